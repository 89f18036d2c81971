//! Looks for the fewest faults with which a seed still fails in the same way.

use super::{kind_of, report_of, trace_command};
use crate::plan;

/// Removes ever smaller runs of `items` while `still_fails` holds.
fn shrink(mut items: Vec<usize>, mut still_fails: impl FnMut(&[usize]) -> bool) -> Vec<usize> {
    let mut run = items.len();
    while run > 0 {
        let (len, mut at) = (items.len(), 0);
        while at < items.len() {
            let rest = [&items[..at], &items[items.len().min(at + run)..]].concat();
            match still_fails(&rest) {
                true => items = rest,
                false => at += run,
            }
        }
        // One removal changes the timing of everything after it, so a fault that was needed before may not be needed now.
        run = if run == 1 && items.len() < len { 1 } else { run / 2 };
    }
    items
}

/// Returns whether the seed passes.
pub(super) fn run(seed: u64) -> bool {
    let all = Vec::from_iter(plan::of(seed).1.iter().map(|fault| fault.number));
    let failure_with = |faults: &[usize]| report_of(trace_command(seed, Some(faults))).failure;
    let failure = failure_with(&all);
    let needed = match &failure {
        Some(failure) => shrink(all.clone(), |faults| {
            failure_with(faults).is_some_and(|other| kind_of(&other) == kind_of(failure))
        }),
        None => all.clone(),
    };
    drop(trace_command(seed, Some(&needed)).status());
    let list = Vec::from_iter(needed.iter().map(usize::to_string)).join(" ");
    match &failure {
        Some(failure) => println!(
            "\nseed {seed} fails with {} of its {} faults: {}\nthis trace is from `redoubt-simulator trace {seed} --faults {list}`",
            needed.len(),
            all.len(),
            kind_of(failure),
        ),
        None => println!("\nseed {seed} passes"),
    }
    failure.is_none()
}

#[cfg(test)]
mod tests {
    use super::shrink;

    #[test]
    fn only_the_needed_items_remain() {
        let needs =
            |needed: &'static [usize]| move |items: &[usize]| needed.iter().all(|it| items.contains(it));
        assert_eq!(shrink((0..20).collect(), needs(&[3, 4, 17])), [3, 4, 17]);
        assert!(shrink((0..5).collect(), needs(&[])).is_empty());
    }
}
