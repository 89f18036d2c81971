//! Plants known bugs, and measures how soon the simulator finds each.

use super::search::in_parallel;
use super::{Run, kind_of, report_of};
use crate::plan::Focus;
use std::num::NonZeroUsize;
use std::time::Instant;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Lines of planted-bugs.txt: a bug, the seed that has found it, and the words of its focus.
    #[arg(required = true)]
    lines: Vec<String>,
    /// Begin at each line's seed, and not at 0.
    #[arg(long)]
    recorded: bool,
    /// The number of seeds after which a bug counts as missed.
    #[arg(long, default_value_t = 500)]
    seeds: u64,
    /// The number of bugs that are searched for at once. [default: the number of cores]
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
}

/// Returns the first of `seeds` that finds `bug`, and its failure.
fn find(bug: &str, focus: &[Focus], mut seeds: impl Iterator<Item = u64>) -> Option<(u64, String)> {
    seeds.find_map(|seed| {
        let run = Run::new(seed, focus);
        let mut command = run.command();
        // The second form plants a pause for `planted::held`. An empty file makes the pause apply to every process.
        command.env("REDOUBT_PLANTED_BUGS", format!("{bug},{bug}=/dev/null"));
        let failure = report_of(command).failure?;
        // A seed that also fails without the bug has not found the bug.
        match run.report().failure {
            Some(failure) => eprintln!("`{}` fails without a bug: {failure}", run.arguments().join(" ")),
            None => return Some((seed, failure)),
        }
        None
    })
}

/// Returns a row of the table, and whether the bug was found.
fn search(line: &str, args: &Args) -> (String, bool) {
    let words = Vec::from_iter(line.split_whitespace());
    let [bug, recorded, words_of_focus @ ..] = &words[..] else {
        return (format!("| {line} | | | | the line names no seed |"), false);
    };
    let parse = |word: &&str| word.parse::<Focus>().expect("the focus is valid");
    let (focus, began) = (Vec::from_iter(words_of_focus.iter().map(parse)), Instant::now());
    let first = recorded.parse().ok().filter(|_| args.recorded).unwrap_or(0);
    let found = find(bug, &focus, first..first + args.seeds);
    let (seeds, failure) = match &found {
        Some((seed, failure)) => (seed - first + 1, kind_of(failure)),
        None => (args.seeds, "**not found**"),
    };
    let (words_of_focus, seconds) = (words_of_focus.join(", "), began.elapsed().as_secs_f64());
    (
        format!("| `{bug}` | {words_of_focus} | {seeds} | {seconds:.0} | {failure} |"),
        found.is_some(),
    )
}

/// Returns whether all bugs were found.
pub(super) fn run(args: &Args) -> bool {
    let mut has_found_all = true;
    println!("| planted bug | focus | seeds | seconds | failure |\n|---|---|---|---|---|");
    let search_line = |number| Some(search(args.lines.get(number as usize)?, args));
    in_parallel(args.jobs, search_line, |(row, is_found)| {
        println!("{row}");
        has_found_all &= is_found;
    });
    has_found_all
}
