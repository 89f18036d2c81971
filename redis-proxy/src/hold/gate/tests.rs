use super::*;
use proptest::prelude::*;

fn at(ms: u64) -> BootTime {
    BootTime::new(Duration::from_millis(ms))
}

fn off(n: u64) -> Offset {
    Offset::new(n)
}

/// Returns a gate with one batch, whose barrier returned `point` at `ms`.
fn gate_with(committed: u64, lease_until: u64, point: u64, ms: u64) -> (Gate, BatchId) {
    let mut gate = Gate::before(Horizon::new(off(committed), at(lease_until)));
    let batch = gate.join().batch();
    assert_eq!(gate.seal(), Some(batch));
    gate.fenced(batch, off(point), at(ms), Round::default()).unwrap();
    (gate, batch)
}

fn is_released(gate: &Gate, batch: BatchId) -> bool {
    batch < gate.released_end()
}

#[test]
fn a_reply_waits_until_its_fence_point_is_committed() {
    let (mut gate, batch) = gate_with(99, 1000, 100, 10);
    assert!(!is_released(&gate, batch));
    gate.committed(off(99));
    assert!(!is_released(&gate, batch));
    gate.committed(off(100));
    assert!(is_released(&gate, batch));
}

#[test]
fn nothing_is_released_before_its_fence_is_received() {
    let mut gate = Gate::before(Horizon::new(off(500), at(1000)));
    let batch = gate.join().batch();
    gate.committed(off(600));
    gate.lease(at(2000));
    gate.round(at(1500));
    assert!(!is_released(&gate, batch));
    assert_eq!(gate.seal(), Some(batch));
    gate.committed(off(700));
    assert!(!is_released(&gate, batch));
}

#[test]
fn replies_that_come_after_the_fence_was_sent_wait_for_the_next_one() {
    let mut gate = Gate::before(Horizon::new(off(500), at(1000)));
    let first = gate.join().batch();
    assert_eq!(gate.seal(), Some(first));
    let second = gate.join().batch();
    assert_ne!(first, second);
    assert_eq!(gate.seal(), None, "one fence is outstanding at most");
    gate.fenced(first, off(100), at(1), Round::default()).unwrap();
    assert!(is_released(&gate, first));
    assert!(!is_released(&gate, second));
    assert_eq!(gate.seal(), Some(second));
}

#[test]
fn an_empty_batch_is_not_fenced() {
    let mut gate = Gate::before(Horizon::new(off(0), at(1000)));
    assert_eq!(gate.seal(), None);
}

#[test]
fn a_fence_point_that_goes_back_is_an_error() {
    let (mut gate, _) = gate_with(0, 1000, 100, 1);
    let batch = gate.join().batch();
    gate.seal().unwrap();
    assert_eq!(
        gate.fenced(batch, off(99), at(2), Round::default()),
        Err(FenceWentBack {
            last: off(100),
            now: off(99)
        })
    );
}

#[test]
fn h14_a_fence_received_past_the_lease_releases_nothing() {
    let (mut gate, batch) = gate_with(0, 1000, 100, 1000);
    gate.committed(off(100));
    assert!(
        !is_released(&gate, batch),
        "committed, but the lease had lapsed when the fence came"
    );
}

#[test]
fn h14_a_round_under_way_when_the_fence_came_proves_nothing() {
    let (mut gate, batch) = gate_with(100, 1000, 100, 5000);
    gate.round(at(4999));
    assert!(!is_released(&gate, batch));
    gate.round(at(5000));
    assert!(
        !is_released(&gate, batch),
        "an equal reading may be of a round that was sent first"
    );
    gate.round(at(5001));
    assert!(is_released(&gate, batch));
}

#[test]
fn h14_lapsed_is_not_fenced_the_reply_leaves_after_a_renewal() {
    let (mut gate, batch) = gate_with(100, 1000, 100, 5000);
    assert!(!is_released(&gate, batch));
    gate.lease(at(5001));
    assert!(is_released(&gate, batch));
}

#[test]
fn h14_a_renewal_that_ended_before_the_fence_came_proves_nothing() {
    let (mut gate, batch) = gate_with(100, 1000, 100, 5000);
    gate.lease(at(5000));
    assert!(!is_released(&gate, batch));
}

#[test]
fn h14_the_process_may_sleep_between_the_release_and_the_write() {
    // The reply is released during the lease, and may be delivered later. A lapse of the lease does not undo a release.
    let (gate, batch) = gate_with(100, 1000, 100, 999);
    assert!(is_released(&gate, batch));
}

#[test]
fn a_long_outage_costs_bounded_memory_and_delays_nothing_but_the_newest() {
    let mut gate = Gate::before(Horizon::new(off(0), at(1000)));
    let batches = 2 * HOLD_BATCHES_MAX as u64;
    for n in 1..=batches {
        let batch = gate.join().batch();
        gate.seal().unwrap();
        gate.fenced(batch, off(n), at(1), Round::default()).unwrap();
    }
    assert_eq!(gate.committed.waiting.len(), HOLD_BATCHES_MAX);
    gate.committed(off(100));
    assert_eq!(gate.released_end().get(), 100);
    gate.committed(off(batches - 1));
    assert_eq!(gate.released_end().get(), HOLD_BATCHES_MAX as u64 - 1);
    gate.committed(off(batches));
    assert_eq!(gate.released_end().get(), batches);
}

#[test]
fn a_long_outage_delays_no_clean_read() {
    let mut gate = Gate::before(Horizon::new(off(0), at(1000)));
    let mut previous = None;
    for n in 1..=2 * HOLD_BATCHES_MAX as u64 {
        let (ticket, batch) = (gate.join(), gate.seal_now());
        gate.fenced(batch, off(n), at(1), Round::default()).unwrap();
        gate.follow(gate.horizon(), off(n - 1), Round::default());
        assert!(!gate.released().clean_reads(ticket));
        assert!(
            previous
                .replace(ticket)
                .is_none_or(|read| gate.released().clean_reads(read))
        );
    }
}

/// An event in the life of a cell on a virtual machine.
#[derive(Clone, Debug)]
enum Fate {
    /// A read is executed, and its barrier is answered at once.
    Read,
    /// The lease is renewed, unless another writer has come.
    Renew,
    /// A quorum round begins. It ends with the next `Answer`.
    Ask,
    /// The round in flight reaches the journal.
    Answer,
    /// Another cell asks for the lease.
    Claim,
    Time(u64),
    /// The machine is paused, and its clock with it.
    Pause(u64),
}

/// How long a lease lasts by the journal's clock.
const LEASE: u64 = 100;

proptest! {
    #[test]
    fn h14_no_read_of_the_past_leaves_though_the_clock_stood_still(
        fates in prop::collection::vec(prop_oneof![
            3 => Just(Fate::Read),
            2 => Just(Fate::Renew),
            2 => Just(Fate::Ask),
            2 => Just(Fate::Answer),
            2 => Just(Fate::Claim),
            2 => (1u64..30).prop_map(Fate::Time),
            2 => (1u64..300).prop_map(Fate::Pause),
        ], 0..60),
    ) {
        let mut gate = Gate::before(Horizon::by_rounds(off(0)));
        // The real time, and how much of it the cell's clock has missed.
        let (mut time, mut lost) = (1000u64, 0u64);
        let (mut lease_end, mut taken) = (time + LEASE, false);
        let mut asked: Option<BootTime> = None;
        // Whether each batch was executed before another writer came.
        let mut present = Vec::new();
        for fate in fates {
            let clock = at(time - lost);
            match fate {
                Fate::Read => {
                    let batch = gate.join().batch();
                    gate.seal();
                    gate.fenced(batch, off(0), clock, Round::default()).unwrap();
                    present.push(!taken);
                }
                Fate::Renew if !taken => {
                    lease_end = time + LEASE;
                    gate.lease(clock.plus(Duration::from_millis(LEASE * 9 / 10)));
                    gate.round(clock);
                }
                Fate::Ask => asked = asked.or(Some(clock)),
                Fate::Answer => if let Some(sent) = asked.take() && !taken {
                    gate.round(sent);
                },
                Fate::Claim => taken |= time >= lease_end,
                Fate::Renew => {}
                Fate::Time(passed) => time += passed,
                Fate::Pause(passed) => (time, lost) = (time + passed, lost + passed),
            }
            let released = &present[..gate.released_end().get() as usize];
            prop_assert!(released.iter().all(|present| *present), "{released:?} were released");
        }
    }
}

#[test]
fn without_a_lease_to_believe_a_read_leaves_after_the_next_round() {
    let mut gate = Gate::before(Horizon::by_rounds(off(0)));
    gate.lease(at(5000));
    let batch = gate.join().batch();
    gate.seal().unwrap();
    gate.fenced(batch, off(0), at(10), Round::default()).unwrap();
    assert!(!is_released(&gate, batch), "the lease says nothing");
    gate.round(at(10));
    assert!(!is_released(&gate, batch), "it may have been asked first");
    gate.round(at(11));
    assert!(is_released(&gate, batch));
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_a_lease_that_is_believed_by_a_clock_that_stood_still() {
    planted::assert_catches(
        "h14_no_read_of_the_past_leaves_though_the_clock_stood_still",
        "h14_quorum_reads_by_lease",
    );
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_a_round_that_began_before_the_fence() {
    planted::assert_catches(
        "h14_a_round_under_way_when_the_fence_came_proves_nothing",
        "h14_round_any_time",
    );
}
