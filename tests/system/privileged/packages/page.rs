//! Reads the blocks of commands from a page in docs/. A test takes the blocks of one heading at a time, and fails if the page has a command
//! that the test does not expect.

use super::machine::Machine;
use super::repository;

/// A block of commands.
pub(crate) struct Block {
    heading: String,
    pub(crate) text: String,
}

/// The blocks that no test has taken yet.
pub(crate) struct Page(Vec<Block>);

impl Page {
    pub(crate) fn read(name: &str) -> Page {
        Page::parse(&std::fs::read_to_string(repository().join("docs/setup").join(name)).unwrap())
    }

    fn parse(text: &str) -> Page {
        let (mut blocks, mut heading, mut lines) = (Vec::new(), "", text.lines());
        while let Some(line) = lines.next() {
            assert!(
                !line.starts_with("    "),
                "commands belong in a fenced block: {line}"
            );
            if line.starts_with('#') {
                heading = line.trim_start_matches(['#', ' ']);
            } else if line.trim().starts_with("```") {
                let body: Vec<_> = lines.by_ref().take_while(|line| line.trim() != "```").collect();
                blocks.push(Block {
                    heading: heading.to_owned(),
                    text: body.join("\n"),
                });
            }
        }
        Page(blocks)
    }

    /// Takes all blocks below a heading. There must be exactly `N`.
    pub(crate) fn take<const N: usize>(&mut self, heading: &str) -> [Block; N] {
        let taken: Vec<_>;
        (taken, self.0) = self.0.drain(..).partition(|block| block.heading == heading);
        let count = taken.len();
        taken
            .try_into()
            .unwrap_or_else(|_| panic!("{heading:?} has {count} blocks, and the test knows {N}"))
    }

    pub(crate) fn leave_to_other_tests(&mut self, headings: &[&str]) {
        self.0.retain(|block| !headings.contains(&&*block.heading));
    }

    pub(crate) fn assert_nothing_left(self) {
        let left: Vec<_> = self.0.iter().map(|block| &block.text).collect();
        assert!(left.is_empty(), "no test runs {left:#?}");
    }
}

impl Block {
    /// Returns the block with `example` replaced by `replacement`, as a reader of the manual would fill in a real value.
    pub(crate) fn replace_example(&self, example: &str, replacement: &str) -> Block {
        assert!(self.text.contains(example), "no {example:?} in {}", self.text);
        self.with_text(self.text.replace(example, replacement))
    }

    pub(crate) fn with_text(&self, text: String) -> Block {
        Block {
            heading: self.heading.clone(),
            text,
        }
    }

    /// Returns where the block runs: the words of its first line between `# On` and any comma.
    pub(crate) fn place(&self) -> &str {
        let first = self.text.lines().next().unwrap_or_default();
        let place = first.trim().strip_prefix("# On ");
        let place = place.unwrap_or_else(|| panic!("{first:?} names no hosts"));
        place.split(',').next().unwrap()
    }

    /// Counts the commands. Each command of a list or a pipeline counts.
    pub(crate) fn count_commands(&self) -> usize {
        let text = self.text.replace("\\\n", "").replace("&&", ";");
        let lines = text.lines().filter(|line| !line.trim().starts_with('#'));
        let commands = lines.flat_map(|line| line.split([';', '|']));
        commands.filter(|command| !command.trim().is_empty()).count()
    }

    /// Runs the block once, and returns its output. Every command must succeed. Exported variables persist, as in a shell that stays open.
    pub(crate) fn run(&self, machine: &Machine) -> String {
        machine.run(&format!(
            "set -eo pipefail; touch ~/.exported; . ~/.exported\n{}\nexport -p > ~/.exported",
            self.text
        ))
    }

    /// Records why the block is not run. The block must hold exactly `commands`.
    pub(crate) fn skip(&self, commands: &[&str], reason: &str) {
        let lines: Vec<_> = self.text.lines().collect();
        assert_eq!(
            lines, commands,
            "only the listed commands are excused, because {reason}"
        );
    }
}

#[test]
#[should_panic(expected = "no test runs")]
fn a_command_below_a_new_heading_is_noticed() {
    let mut page = Page::parse("# Old\n```sh\ntrue\n```\n# New\n```sh\nfalse\n```");
    let [_] = page.take("Old");
    page.assert_nothing_left();
}

#[test]
#[should_panic(expected = "has 2 blocks")]
fn a_new_block_below_a_known_heading_is_noticed() {
    let [_] = Page::parse("# Old\n```sh\n# On a\ntrue\n```\n```sh\nfalse\n```").take("Old");
}

#[test]
fn commands_that_share_a_line_are_all_counted() {
    let [block] =
        Page::parse("# Old\n```sh\n# On a\none \\\n  --flag\ntwo && three; four | five\n```").take("Old");
    assert_eq!((block.place(), block.count_commands()), ("a", 5));
}
