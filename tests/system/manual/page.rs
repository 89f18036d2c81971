//! Finds the code blocks and shell commands of a Markdown page.
//!
//! A block holds commands if its language is `sh`. An indented block, or a block without a language, holds commands if its first word looks
//! like a program or a variable assignment. Give a block of program output the language `text`, so that it is not mistaken for commands.

use std::fs;
use std::path::Path;

/// Returns the root of the repository.
pub(super) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// A code block, without indentation.
pub(super) struct Block {
    /// Empty if the block is indented or unmarked.
    pub(super) language: String,
    pub(super) text: String,
}

pub(super) struct Page {
    /// Relative to the repository.
    pub(super) path: String,
    pub(super) blocks: Vec<Block>,
    /// The blocks' commands, each on one line and without its comment.
    pub(super) commands: Vec<String>,
    /// The code between backticks in the prose.
    pub(super) spans: Vec<String>,
}

impl Page {
    /// Reads the README, the benchmarks' README and all of docs/.
    pub(super) fn all() -> Vec<Page> {
        let list = |dir: String| {
            let entries = fs::read_dir(root().join(&dir)).unwrap();
            entries.map(move |entry| format!("{dir}/{}", entry.unwrap().file_name().to_string_lossy()))
        };
        let (folders, pages): (Vec<_>, Vec<_>) =
            list("docs".to_owned()).partition(|path| root().join(path).is_dir());
        let others = ["README.md", "benches/README.md"].map(str::to_owned);
        let in_folders = folders.into_iter().flat_map(list);
        in_folders
            .chain(pages)
            .chain(others)
            .map(|path| Page::read(&path))
            .collect()
    }

    pub(super) fn read(path: &str) -> Page {
        Page::parse(path, &fs::read_to_string(root().join(path)).unwrap())
    }

    fn parse(path: &str, text: &str) -> Page {
        let (mut blocks, mut spans) = (Vec::new(), Vec::new());
        let mut lines = text.lines().peekable();
        let mut follows_blank = true;
        while let Some(line) = lines.next() {
            if let Some(language) = line.trim().strip_prefix("```") {
                let inside = lines.by_ref().take_while(|line| line.trim() != "```");
                blocks.push(Block::new(language, inside));
            } else if follows_blank && line.starts_with("    ") {
                let rest = std::iter::from_fn(|| lines.next_if(|line| line.starts_with("    ")));
                blocks.push(Block::new("", std::iter::once(line).chain(rest)));
            } else {
                spans.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
            }
            follows_blank = line.trim().is_empty();
        }
        Page {
            path: path.to_owned(),
            commands: blocks.iter().flat_map(Block::commands).collect(),
            blocks,
            spans,
        }
    }
}

impl Block {
    fn new<'a>(language: &str, lines: impl Iterator<Item = &'a str>) -> Block {
        Block {
            language: language.to_owned(),
            text: lines.flat_map(|line| [line.trim(), "\n"]).collect(),
        }
    }

    fn commands(&self) -> Vec<String> {
        let joined = self.text.replace("\\\n", "");
        let lines: Vec<_> = joined
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .map(|line| line.split(" # ").next().unwrap().trim().to_owned())
            .collect();
        match self.language.as_str() {
            "sh" | "bash" | "shell" | "console" => lines,
            "" if lines.first().is_some_and(|line| looks_like_a_command(line)) => lines,
            _ => Vec::new(),
        }
    }
}

fn looks_like_a_command(line: &str) -> bool {
    let word = line.split([' ', '=']).next().unwrap();
    word.chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_./$".contains(c))
}

#[test]
fn commands_are_found_in_every_kind_of_block() {
    let lines = [
        "Run `make up`:\n",
        "    one --flag   # why\n    two \\\n        --more\n",
        "1. A step\n    that goes on:\n",
        "       THREE=3 three\n",
        "    error: a message\n",
        "```sh\n# where\nfour\n```",
        "```\n./five\n```",
        "```text\nsome output\n```",
    ];
    let page = Page::parse("page.md", &lines.join("\n"));
    assert_eq!(
        page.commands,
        ["one --flag", "two --more", "THREE=3 three", "four", "./five"]
    );
    assert_eq!(page.spans, ["make up"]);
}
