//! Runs a fixed sequence of storage actions, called the *history*, many times. In each run, one file system call fails. Acknowledged data
//! must survive, the vote must never revert, failed operations must report an error, and nothing may panic.

use super::history::Action;
use super::world::Simulation;
use super::*;
use redoubt_env::sim_files::{Call, Fault};
use std::collections::BTreeMap;

/// Returns a history with every kind of event: a first start, a bootstrap, votes, appends, new editlogs, truncations, marks, a clean close,
/// a restart with a torn end, and a restart without a torn end. The history also corrupts a record and repairs it. The repair writes a
/// *patch*, a file that replaces the corrupt record, and the storage then restarts with that patch. Merges run before and after the repair.
fn history() -> Vec<Action> {
    use Action::{Close, Identity, Idle, Kill, Merge, ProcessBatch, Read, Vote};
    let grow = |times: usize| {
        let act = |i| [Action::append(&[700, 10 * i, 2000], i == 1), ProcessBatch];
        (0..times).flat_map(act).collect::<Vec<_>>()
    };
    let torn = [
        Action::append(&[900, 900, 900], true),
        // Kill the process during the write, so that only a prefix is in the page cache.
        Action::PowerOffAfter { calls: 0, kill: true },
        ProcessBatch,
    ];
    let parts: [&[Action]; 10] = [
        &[Identity, ProcessBatch, Vote, ProcessBatch],
        &grow(8),
        &[
            Action::Commit { upto: 8 },
            Action::Truncate { keep: 10 },
            ProcessBatch,
        ],
        &[Action::append(&[20_000], true), Vote, ProcessBatch, Read],
        &[Idle, Vote, Action::append(&[30; 5], true), Close],
        &[Merge, Read],
        &grow(3),
        &torn,
        // Corrupt a record in the first editlog. That editlog is chosen because sealed editlogs follow it.
        &[Action::Rot { record: 4, byte: 70 }, Read, Vote],
        &[Action::append(&[100], true), Idle, Read, Kill],
    ];
    let mut history = parts.concat();
    history.extend(grow(8));
    history.extend([Merge, Read, Vote, ProcessBatch, Kill, Read]);
    history
}

/// Runs the history on a new disk. `fail` gives the number of the call that fails, its fault, and whether the process is then killed
/// (`true`) or the power is cut (`false`).
fn run_history(seed: u64, fail: Option<(u64, Fault, bool)>) -> Simulation {
    let mut world = Simulation::new(SimFiles::new(seed), seed);
    if let Some((nth, fault, kill)) = fail {
        world.fail(nth, fault, kill);
    }
    if let Err(why) = world.run(&history()) {
        panic!("seed {seed}, {fail:?}, {:?}: {why}", world.files().failed_calls());
    }
    world
}

/// Makes each call of the history fail with `fault`: once with a power cut, and once with a killed process. Does this for two seeds.
fn each_call_fails(fault: Fault) {
    let mut failed: BTreeMap<Call, u32> = BTreeMap::new();
    // Use seeds for which the interrupted write leaves a torn end.
    for seed in (0..).filter(|seed| run_history(*seed, None).cuts > 0).take(2) {
        let fault_free = run_history(seed, None);
        assert_eq!(
            (fault_free.healed, fault_free.refused),
            (1, 0),
            "it is to be repaired once"
        );
        assert_eq!(
            (fault_free.merges, fault_free.merged_again),
            (2, 1),
            "merged, and merged again"
        );
        for nth in 1..=fault_free.files().all_calls() {
            for kill in [false, true] {
                let world = run_history(seed, Some((nth, fault, kill)));
                let calls = world.files().failed_calls();
                assert_eq!(calls.len(), 1, "call {nth} is made in every life");
                *failed.entry(calls[0]).or_default() += 1;
            }
        }
    }
    println!(
        "{} calls were made to fail: {failed:?}",
        failed.values().sum::<u32>()
    );
    // Each of the 11 kinds of call has failed.
    assert_eq!(failed.len(), 11, "{failed:?}");
}

#[test]
fn every_call_may_fail_once_without_losing_acknowledged_data() {
    each_call_fails(Fault::Io);
}

#[test]
fn every_call_may_find_no_space_once_without_losing_acknowledged_data() {
    each_call_fails(Fault::NoSpace);
}
