//! Makes each file system call of a storage's whole history fail once. Acknowledged data must survive, the vote must never revert, failed
//! operations must report an error, and nothing may panic.

use super::history::Act;
use super::world::World;
use super::*;
use redoubt_env::sim_files::{Call, Fault};
use std::collections::BTreeMap;

fn append(sizes: &[usize], new_term: bool) -> Act {
    Act::Append {
        sizes: sizes.to_vec(),
        new_term,
    }
}

/// Returns a history with every kind of event: a first start, a bootstrap, votes, appends, rolls, truncations, marks, a clean close, starts
/// with and without a torn end, corruption, its repair, a start with the patch, and merges before and after.
fn life() -> Vec<Act> {
    let grow = |times: usize| {
        let act = |i| [append(&[700, 10 * i, 2000], i == 1), Act::Turn];
        (0..times).flat_map(act).collect::<Vec<_>>()
    };
    let torn = [
        append(&[900, 900, 900], true),
        // Kill the process during the write, so that only a prefix is in the page cache.
        Act::PowerOffAfter { calls: 0, kill: true },
        Act::Turn,
    ];
    let parts: [&[Act]; 10] = [
        &[Act::Identity, Act::Turn, Act::Vote, Act::Turn],
        &grow(8),
        &[Act::Commit { upto: 8 }, Act::Truncate { keep: 10 }, Act::Turn],
        &[append(&[20_000], true), Act::Vote, Act::Turn, Act::Read],
        &[Act::Idle, Act::Vote, append(&[30; 5], true), Act::Close],
        &[Act::Merge, Act::Read],
        &grow(3),
        &torn,
        // Corrupt the first editlog, so that sealed ones follow it.
        &[Act::Rot { record: 4, byte: 70 }, Act::Read, Act::Vote],
        &[append(&[100], true), Act::Idle, Act::Read, Act::Kill],
    ];
    let mut life = parts.concat();
    life.extend(grow(8));
    life.extend([Act::Merge, Act::Read, Act::Vote, Act::Turn, Act::Kill, Act::Read]);
    life
}

/// Runs the history on a new disk. `fail` gives the number of the call that fails, its fault, and whether the process is then killed
/// (`true`) or the power is cut (`false`).
fn live(seed: u64, fail: Option<(u64, Fault, bool)>) -> World {
    let mut world = World::new(SimFiles::new(seed), seed);
    if let Some((nth, fault, kill)) = fail {
        world.fail(nth, fault, kill);
    }
    if let Err(why) = world.run(&life()) {
        panic!("seed {seed}, {fail:?}, {:?}: {why}", world.files().failed_calls());
    }
    world
}

/// In two histories, makes each call fail with `fault`: once with a power cut, and once with a killed process.
fn each_call_fails(fault: Fault) {
    let mut failed: BTreeMap<Call, u32> = BTreeMap::new();
    // Use seeds for which the interrupted write leaves a torn end.
    for seed in (0..).filter(|seed| live(*seed, None).cuts > 0).take(2) {
        let whole = live(seed, None);
        assert_eq!((whole.healed, whole.refused), (1, 0), "it is to be repaired once");
        assert_eq!(
            (whole.merges, whole.merged_again),
            (2, 1),
            "merged, and merged again"
        );
        for nth in 1..=whole.files().all_calls() {
            for kill in [false, true] {
                let world = live(seed, Some((nth, fault, kill)));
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
fn every_call_may_fail_once_and_nothing_answered_is_lost() {
    each_call_fails(Fault::Io);
}

#[test]
fn every_call_may_find_no_room_once_and_nothing_answered_is_lost() {
    each_call_fails(Fault::NoSpace);
}
