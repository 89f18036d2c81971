//! Looks for the fewest faults with which a seed still fails in the same way.

use super::{Run, kind_of};

/// Tries to remove runs of neighbouring `items`, first long runs and then shorter runs. Keeps each removal after which `still_fails` holds.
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
pub(super) fn run(whole: &Run) -> bool {
    let with = |faults: &[usize]| Run {
        faults: Some(faults.to_vec()),
        ..whole.clone()
    };
    let Some(failure) = whole.report().failure else {
        drop(whole.command().status());
        println!("\nseed {} passes", whole.seed);
        return true;
    };
    let (kind, all) = (
        kind_of(&failure),
        Vec::from_iter(whole.plan().1.iter().map(|fault| fault.number)),
    );
    let needed = shrink(all.clone(), |faults| {
        with(faults)
            .report()
            .failure
            .is_some_and(|other| kind_of(&other) == kind)
    });
    drop(with(&needed).command().status());
    println!(
        "\nseed {} fails with {} of its {} faults: {kind}",
        whole.seed,
        needed.len(),
        all.len()
    );
    println!(
        "this trace is from `redoubt-simulator {}`",
        with(&needed).arguments().join(" ")
    );
    false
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
