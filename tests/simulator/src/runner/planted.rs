//! Plants known bugs, and measures how soon the simulator finds each.

use super::search::in_parallel;
use super::{Run, STUCK, kind_of, report_of};
use crate::plan::{Focus, UNFOCUSED_SEED_MIN};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Instant;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Lines of planted-bugs.txt: a bug, the seed that has found it, and the words of its focus.
    #[arg(required = true)]
    lines: Vec<String>,
    /// Begin at each line's seed, and not at 0, or at 1,000,000 if the line has no focus.
    #[arg(long)]
    recorded: bool,
    /// Write the seeds that find the bugs into this file of lines.
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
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
        // A slow machine can make a seed stuck too, so that failure shows no bug.
        let failure = report_of(command).failure.filter(|it| kind_of(it) != STUCK)?;
        // A seed that also fails without the bug has not found the bug.
        match run.report().failure {
            Some(failure) => eprintln!("`{}` fails without a bug: {failure}", run.arguments().join(" ")),
            None => return Some((seed, failure)),
        }
        None
    })
}

/// Returns a row of the table. If the bug was found, also returns the bug and the seed that found it.
fn search(line: &str, args: &Args) -> (String, Option<(String, u64)>) {
    let words = Vec::from_iter(line.split_whitespace());
    let [bug, recorded, words_of_focus @ ..] = &words[..] else {
        return (format!("| {line} | | | | the line names no seed |"), None);
    };
    let parse = |word: &&str| word.parse::<Focus>().expect("the focus is valid");
    let (focus, began) = (Vec::from_iter(words_of_focus.iter().map(parse)), Instant::now());
    let lowest = if focus.is_empty() { UNFOCUSED_SEED_MIN } else { 0 };
    let first = recorded.parse().ok().filter(|_| args.recorded).unwrap_or(lowest);
    let found = find(bug, &focus, first..first + args.seeds);
    let (seeds, failure) = match &found {
        Some((seed, failure)) => (seed - first + 1, kind_of(failure)),
        None => (args.seeds, "**not found**"),
    };
    let (words_of_focus, seconds) = (words_of_focus.join(", "), began.elapsed().as_secs_f64());
    (
        format!("| `{bug}` | {words_of_focus} | {seeds} | {seconds:.0} | {failure} |"),
        found.map(|(seed, _)| ((*bug).to_owned(), seed)),
    )
}

/// Replaces the seed in the line of `bug`.
fn record(file: &Path, bug: &str, seed: u64) {
    let with_seed = |line: &str| match Vec::from_iter(line.splitn(3, ' '))[..] {
        [name, _, ref focus @ ..] if name == bug => {
            [&[name, &seed.to_string()], focus].concat().join(" ") + "\n"
        }
        _ => format!("{line}\n"),
    };
    let text = std::fs::read_to_string(file).expect("the list can be read");
    std::fs::write(file, String::from_iter(text.lines().map(with_seed))).expect("the list can be written");
}

/// Returns whether all bugs were found.
pub(super) fn run(args: &Args) -> bool {
    let mut has_found_all = true;
    println!("| planted bug | focus | seeds | seconds | failure |\n|---|---|---|---|---|");
    let search_line = |number| Some(search(args.lines.get(number as usize)?, args));
    in_parallel(args.jobs, search_line, |(row, found)| {
        println!("{row}");
        has_found_all &= found.is_some();
        if let Some((file, (bug, seed))) = args.record.as_ref().zip(found) {
            record(file, &bug, seed);
        }
    });
    has_found_all
}
