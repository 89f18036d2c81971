//! Plants known bugs, and measures how soon the simulator finds each.

use super::search::in_parallel;
use super::{Run, kind_of, report_of};
use crate::plan::Kind;
use clap::ValueEnum;
use std::num::NonZeroUsize;
use std::time::Instant;

/// Each line names a bug, and may name the kinds of fault that its search focuses on.
const BUGS: &str = include_str!("../../planted-bugs.txt");

#[derive(clap::Args)]
pub(crate) struct Args {
    /// A bug, which a space and kinds of fault may follow. [default: the lines of planted-bugs.txt]
    bugs: Vec<String>,
    /// The number of seeds after which a bug counts as missed. The first seed is 0.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The number of bugs that are searched for at once. [default: the number of cores]
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
}

/// Returns the number of seeds that it takes to find `bug`, and the failure.
fn find(bug: &str, focus: &[Kind], seeds: u64) -> Option<(u64, String)> {
    (0..seeds).find_map(|seed| {
        let run = Run::new(seed, focus);
        let mut command = run.command();
        // `planted::held` needs an empty file.
        command.env("REDOUBT_PLANTED_BUGS", format!("{bug},{bug}=/dev/null"));
        let failure = report_of(command).failure?;
        // A seed that also fails without the bug has not found the bug.
        match run.report().failure {
            Some(failure) => eprintln!("`{}` fails without a bug: {failure}", run.arguments().join(" ")),
            None => return Some((seed + 1, failure)),
        }
        None
    })
}

/// Returns whether all bugs were found.
pub(super) fn run(args: &Args) -> bool {
    let mut lines = Vec::from_iter(args.bugs.iter().map(String::as_str));
    if lines.is_empty() {
        lines.extend(
            BUGS.lines()
                .filter(|line| !line.is_empty() && !line.starts_with('#')),
        );
    }
    let search = |number| {
        let line = lines.get(number as usize)?;
        let (bug, kinds) = line.split_once(' ').unwrap_or((line, ""));
        let parse = |kind| Kind::from_str(kind, false).expect("the kind of fault exists");
        let (focus, began) = (
            Vec::from_iter(kinds.split_whitespace().map(parse)),
            Instant::now(),
        );
        Some((
            bug,
            kinds.trim(),
            find(bug, &focus, args.seeds),
            began.elapsed().as_secs_f64(),
        ))
    };
    let mut has_found_all = true;
    println!("| planted bug | focus | seeds | seconds | failure |\n|---|---|---|---|---|");
    in_parallel(args.jobs, search, |(bug, kinds, found, seconds)| {
        has_found_all &= found.is_some();
        let (seeds, failure) = found.unwrap_or((args.seeds, "**not found**".to_owned()));
        println!(
            "| `{bug}` | {kinds} | {seeds} | {seconds:.0} | {} |",
            kind_of(&failure)
        );
    });
    has_found_all
}
