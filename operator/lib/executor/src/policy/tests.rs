use super::*;
use Weight::{Critical, High, Low, Normal};
use proptest::prelude::*;

fn command(weight: Weight) -> Command {
    Command::new(weight, "a1", "restart orders")
}

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

#[test]
fn timeouts_match_the_formula() {
    let policy = RetryPolicy::new(&ExecutorFlags::default());
    // Each row holds a command, the number of times that it has already failed, the load, and the expected timeout in milliseconds.
    let rows = [
        (command(Low), 0, 0, 2000),
        (command(Normal), 0, 0, 3000),
        (command(High), 0, 0, 4000),
        (command(Critical), 0, 0, 5000),
        (command(Critical), 1, 0, 7500),
        (command(Critical), 1, 100, 15_000),
        (command(Critical), u32::MAX, 100, 40_000),
        (command(Normal).lasting(ms(60_000)), 0, 0, 63_000),
        (command(Low).once(), 0, 50, 3000),
        (command(Low).once(), 2, 0, 4500),
        (command(Low).once(), u32::MAX, 100, 5000),
    ];
    for (command, failures, load, expected) in rows {
        let timeout = policy.timeout(&command, failures, load);
        assert_eq!(timeout, ms(expected), "{command:?}, {failures}, {load}");
    }
}

#[test]
fn each_weight_has_its_time_limit_and_pauses() {
    let policy = RetryPolicy::new(&ExecutorFlags::default());
    // Each row holds a command, its time limit, and the pauses between its tries.
    let rows: [(_, _, &[u128]); 6] = [
        (command(Low).once(), 5500, &[]),
        (command(Low), 16_000, &[250, 500]),
        (command(Low).lasting(ms(60_000)), 76_000, &[250, 500]),
        (command(Normal), 24_000, &[250, 500, 1000]),
        (command(High), 32_000, &[250, 500, 1000, 2000]),
        (command(Critical), 40_000, &[250, 500, 1000, 2000, 4000]),
    ];
    for (command, limit, expected) in rows {
        assert_eq!(policy.time_limit(&command), ms(limit), "{command:?}");
        let pauses = (1..100).map_while(|tries| policy.pause(&command, tries, ms(limit)));
        let pauses: Vec<_> = pauses.map(|pause| pause.as_millis()).collect();
        assert_eq!(pauses, expected);
    }
}

prop_compose! {
    fn policies()(timeout in 1..10_000_u64, limit in 1..3_600_000_u64, tries in 1..=100_u32) -> RetryPolicy {
        RetryPolicy { timeout: ms(timeout), time_limit: ms(limit), tries }
    }
}

proptest! {
    #[test]
    fn timeouts_grow_with_weight_try_and_load_up_to_the_limit(
        policy in policies(), rank in 0..3_usize, failures in 0..20_u32, load in 0..100_u8, is_poll: bool,
    ) {
        let [light, heavy] = [rank, rank + 1].map(|rank| Command { is_poll, ..command(Weight::ALL[rank]) });
        let timeout = policy.timeout(&light, failures, load);
        let longest = policy.timeout(&light, u32::MAX, 100);
        prop_assert!(!timeout.is_zero() && longest <= policy.time_limit(&light));
        prop_assert!(policy.timeout(&heavy, failures, load) > timeout);
        for next in [policy.timeout(&light, failures + 1, load), policy.timeout(&light, failures, load + 1)] {
            prop_assert!(next == longest || (timeout < next && next < longest));
        }
    }

    #[test]
    fn retries_stop_at_the_time_limit_or_the_try_limit(
        policy in policies(), tries in 1..120_u32, left in 0..10_000_u64,
    ) {
        match policy.pause(&command(Low), tries, ms(left)) {
            Some(pause) => prop_assert!(tries < policy.tries && PAUSE_MIN <= pause && pause < ms(left)),
            None => prop_assert!(tries >= policy.tries || ms(left) <= PAUSE_MAX),
        }
    }
}
