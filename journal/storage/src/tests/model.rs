//! Checks random histories against a model. Any call may fail, and the power may be cut at any time. Acknowledged data must survive,
//! truncated records must stay gone, and the vote must never revert.

use super::history::Action;
use super::world::Simulation;
use super::*;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use redoubt_env::sim_files::{Call, Fault};

fn act() -> impl Strategy<Value = Action> {
    let size = prop_oneof![6 => 0usize..200, 3 => 200usize..3000, 1 => 3000usize..20_000];
    let fault = prop_oneof![Just(Fault::Io), Just(Fault::NoSpace), Just(Fault::Quota)];
    prop_oneof![
        20 => (prop::collection::vec(size, 1..6), prop::bool::weighted(0.15))
            .prop_map(|(sizes, new_term)| Action::Append { sizes, new_term }),
        4 => (0u64..=16).prop_map(|keep| Action::Truncate { keep }),
        4 => Just(Action::Vote),
        1 => Just(Action::Identity),
        4 => (0u64..=16).prop_map(|upto| Action::Commit { upto }),
        16 => Just(Action::ProcessBatch),
        4 => Just(Action::Idle),
        4 => Just(Action::Read),
        2 => Just(Action::Kill),
        2 => any::<u64>().prop_map(|seed| Action::PowerCut { seed }),
        6 => (0u64..25, any::<bool>()).prop_map(|(calls, kill)| Action::PowerOffAfter { calls, kill }),
        6 => (1u64..40, fault, any::<bool>()).prop_map(|(nth, fault, kill)| Action::Fail { nth, fault, kill }),
        2 => (0u64..40_000).prop_map(|free| Action::Full { free }),
        2 => Just(Action::Close),
        2 => (any::<usize>(), any::<u64>()).prop_map(|(record, byte)| Action::Rot { record, byte }),
        6 => Just(Action::Merge),
        2 => Just(Action::RollEarly),
        3 => (0u64..=16, any::<bool>()).prop_map(|(upto, at_a_file)| Action::Trim { upto, at_a_file }),
        3 => Just(Action::RemoveTrimmed),
        6 => Just(Action::MakeSpare),
    ]
}

fn acts() -> impl Strategy<Value = Vec<Action>> {
    prop::collection::vec(act(), 1..60)
}

proptest! {
    #[test]
    fn acknowledged_data_survives_every_random_history(seed: u64, acts in acts()) {
        let mut world = Simulation::new(SimFiles::new(seed), seed);
        if let Err(why) = world.run(&acts) {
            return Err(TestCaseError::fail(why));
        }
    }
}

#[test]
fn the_model_detects_a_sync_that_does_nothing() {
    let mut runner = TestRunner::deterministic();
    let noticed = (0..200).filter(|seed| {
        let acts = acts().new_tree(&mut runner).unwrap().current();
        let mut world = Simulation::new(SimFiles::with_noop_sync(*seed), *seed);
        world.run(&acts).is_err()
    });
    let noticed = noticed.count();
    assert!(noticed > 50, "only {noticed} of 200 histories noticed");
}

/// A spare is a file that is prepared to become the next editlog. While the storage starts, the disk refuses space for a spare. Then the
/// disk also fails the call that frees the partial allocation. The storage discards the spare and continues to start.
#[test]
fn a_start_goes_on_without_a_spare_that_fails_twice() {
    let fail = Action::Fail {
        nth: 21,
        fault: Fault::Io,
        kill: false,
    };
    let acts = [
        Action::PowerOffAfter {
            calls: 8,
            kill: false,
        },
        fail.clone(),
        Action::append(&[0], false),
        Action::ProcessBatch,
        fail,
        Action::MakeSpare,
        Action::Idle,
    ];
    let mut world = Simulation::new(SimFiles::new(0), 0);
    let outcome = world.run(&acts);
    assert_eq!(world.files().failed_calls(), [Call::Allocate, Call::Write]);
    let is_spare = |path: &PathBuf| path.to_string_lossy().contains("spare-");
    assert!(!world.files().paths().iter().any(is_spare));
    assert_eq!(outcome, Ok(()));
}

#[test]
fn a_log_closes_on_a_disk_that_has_no_space_for_its_last_mark() {
    let acts = [
        Action::Full { free: 4096 },
        Action::append(&[2281, 2641], false),
        Action::Close,
        Action::Commit { upto: 8 },
        Action::Close,
    ];
    let seed = 13_530_413_926_252_167_086;
    assert_eq!(Simulation::new(SimFiles::new(seed), seed).run(&acts), Ok(()));
}

/// While the storage starts, the disk refuses more space for a spare that is nearly complete. The storage normally keeps such a spare,
/// because the spare is still usable. But here the disk also fails the call that frees the partial allocation, as in
/// `a_start_goes_on_without_a_spare_that_fails_twice`. So the storage discards the spare.
#[test]
fn a_start_discards_a_usable_spare_that_the_disk_can_not_change() {
    let fail = |nth, fault| Action::Fail {
        nth,
        fault,
        kill: false,
    };
    let append = |sizes: &[usize]| Action::append(sizes, false);
    let acts = [
        fail(1, Fault::Io),
        Action::MakeSpare,
        append(&[0]),
        Action::Close,
        fail(25, Fault::NoSpace),
        Action::Read,
        append(&[313, 7545]),
        append(&[121, 0]),
        fail(26, Fault::Io),
        Action::ProcessBatch,
        Action::MakeSpare,
        Action::Read,
        append(&[0]),
        Action::Kill,
    ];
    let seed = 43_458_665_893_895_397;
    let mut world = Simulation::new(SimFiles::new(seed), seed);
    let outcome = world.run(&acts);
    let failed = world.files().failed_calls();
    assert!(failed.ends_with(&[Call::Allocate, Call::Write]));
    assert_eq!(outcome, Ok(()));
}
