use super::*;
use crate::test_support::{at, offset};
use proptest::prelude::*;

/// Returns a gate with one batch, whose barrier returned the offset `point` at the time `ms`.
fn gate_with(committed: u64, lease_until: u64, point: u64, ms: u64) -> (Gate, BatchId) {
    let mut gate = Gate::before(ReleasePoint::new(offset(committed), at(lease_until)));
    let batch = gate.join().batch();
    assert_eq!(gate.seal(), Some(batch));
    answer(&mut gate, batch, point, ms);
    (gate, batch)
}

/// Records that the barrier of `batch` returned the offset `end` at the time `ms`.
fn answer(gate: &mut Gate, batch: BatchId, end: u64, ms: u64) {
    let recorded = gate.on_barrier_reply(batch, offset(end), at(ms), Round::default());
    recorded.unwrap();
}

fn is_released(gate: &Gate, batch: BatchId) -> bool {
    batch < gate.released_end()
}

#[test]
fn a_reply_waits_until_its_barrier_offset_is_committed() {
    let (mut gate, batch) = gate_with(99, 1000, 100, 10);
    assert!(!is_released(&gate, batch));
    gate.committed(offset(99));
    assert!(!is_released(&gate, batch));
    gate.committed(offset(100));
    assert!(is_released(&gate, batch));
}

#[test]
fn nothing_is_released_before_its_barrier_is_received() {
    let mut gate = Gate::before(ReleasePoint::new(offset(500), at(1000)));
    let batch = gate.join().batch();
    gate.committed(offset(600));
    gate.lease(at(2000));
    gate.round(at(1500));
    assert!(!is_released(&gate, batch));
    assert_eq!(gate.seal(), Some(batch));
    gate.committed(offset(700));
    assert!(!is_released(&gate, batch));
}

#[test]
fn replies_after_a_sent_barrier_wait_for_the_next_barrier() {
    let mut gate = Gate::before(ReleasePoint::new(offset(500), at(1000)));
    let first = gate.join().batch();
    assert_eq!(gate.seal(), Some(first));
    let second = gate.join().batch();
    assert_ne!(first, second);
    assert_eq!(gate.seal(), None, "one fence is outstanding at most");
    answer(&mut gate, first, 100, 1);
    assert!(is_released(&gate, first));
    assert!(!is_released(&gate, second));
    assert_eq!(gate.seal(), Some(second));
}

#[test]
fn an_empty_batch_gets_no_barrier() {
    let mut gate = Gate::before(ReleasePoint::new(offset(0), at(1000)));
    assert_eq!(gate.seal(), None);
}

#[test]
fn a_barrier_offset_that_goes_back_is_an_error() {
    let (mut gate, _) = gate_with(0, 1000, 100, 1);
    let batch = gate.join().batch();
    gate.seal().unwrap();
    let recorded = gate.on_barrier_reply(batch, offset(99), at(2), Round::default());
    let (last, now) = (offset(100), offset(99));
    assert_eq!(recorded, Err(BarrierWentBack { last, now }));
}

#[test]
fn h14_a_barrier_received_past_the_lease_releases_nothing() {
    let (mut gate, batch) = gate_with(0, 1000, 100, 1000);
    gate.committed(offset(100));
    assert!(
        !is_released(&gate, batch),
        "committed, but the lease had lapsed when the fence came"
    );
}

#[test]
fn h14_a_round_under_way_when_the_barrier_came_proves_nothing() {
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
fn h14_a_reply_leaves_once_a_lapsed_lease_is_renewed() {
    let (mut gate, batch) = gate_with(100, 1000, 100, 5000);
    assert!(!is_released(&gate, batch));
    gate.lease(at(5001));
    assert!(is_released(&gate, batch));
}

#[test]
fn h14_a_renewal_that_ended_before_the_barrier_came_proves_nothing() {
    let (mut gate, batch) = gate_with(100, 1000, 100, 5000);
    gate.lease(at(5000));
    assert!(!is_released(&gate, batch));
}

#[test]
fn h14_the_process_may_sleep_between_the_release_and_the_write() {
    // The gate releases the reply while the lease is valid. The reply may still be delivered after the lease has expired, because the
    // expiry does not undo a release.
    let (gate, batch) = gate_with(100, 1000, 100, 999);
    assert!(is_released(&gate, batch));
}

#[test]
fn a_long_outage_costs_bounded_memory_and_delays_nothing_but_the_newest() {
    let mut gate = Gate::before(ReleasePoint::new(offset(0), at(1000)));
    let batches = 2 * HOLD_BATCHES_MAX as u64;
    for n in 1..=batches {
        let batch = gate.join().batch();
        gate.seal().unwrap();
        answer(&mut gate, batch, n, 1);
    }
    assert_eq!(gate.committed.waiting.len(), HOLD_BATCHES_MAX);
    gate.committed(offset(100));
    assert_eq!(gate.released_end().get(), 100);
    gate.committed(offset(batches - 1));
    assert_eq!(gate.released_end().get(), HOLD_BATCHES_MAX as u64 - 1);
    gate.committed(offset(batches));
    assert_eq!(gate.released_end().get(), batches);
}

#[test]
fn a_long_outage_delays_no_clean_read() {
    let mut gate = Gate::before(ReleasePoint::new(offset(0), at(1000)));
    let mut previous = None;
    for n in 1..=2 * HOLD_BATCHES_MAX as u64 {
        let (ticket, batch) = (gate.join(), gate.seal_now());
        answer(&mut gate, batch, n, 1);
        gate.follow(gate.release_point(), offset(n - 1), Round::default());
        assert!(!gate.released().clean_reads(ticket));
        assert!(previous.is_none_or(|read| gate.released().clean_reads(read)));
        previous = Some(ticket);
    }
}

/// An event in the life of a cell on a virtual machine.
#[derive(Clone, Debug)]
enum CellEvent {
    /// A read is executed, and its barrier is answered at once.
    Read,
    /// The lease is renewed, unless another writer has taken over.
    Renew,
    /// A quorum round begins. It ends with the next `ConfirmRound`.
    SendRound,
    /// The round in flight reaches the journal.
    ConfirmRound,
    /// Another cell asks for the lease.
    Claim,
    Time(u64),
    /// The virtual machine is paused, so its clock stops too.
    Pause(u64),
}

/// How long a lease lasts by the journal's clock.
const LEASE: u64 = 100;

proptest! {
    #[test]
    fn h14_no_stale_read_leaves_although_the_clock_stood_still(
        events in prop::collection::vec(prop_oneof![
            3 => Just(CellEvent::Read),
            2 => Just(CellEvent::Renew),
            2 => Just(CellEvent::SendRound),
            2 => Just(CellEvent::ConfirmRound),
            2 => Just(CellEvent::Claim),
            2 => (1u64..30).prop_map(CellEvent::Time),
            2 => (1u64..300).prop_map(CellEvent::Pause),
        ], 0..60),
    ) {
        let mut gate = Gate::before(ReleasePoint::by_rounds(offset(0)));
        // `time` is the real time. `lost` is the total time that the cell's clock has missed during pauses.
        let (mut time, mut lost) = (1000u64, 0u64);
        let (mut lease_end, mut is_taken_over) = (time + LEASE, false);
        let mut round_sent_at: Option<BootTime> = None;
        // For each batch, whether it was executed before another writer took over.
        let mut is_current = Vec::new();
        for event in events {
            let clock = at(time - lost);
            match event {
                CellEvent::Read => {
                    let batch = gate.join().batch();
                    gate.seal();
                    gate.on_barrier_reply(batch, offset(0), clock, Round::default()).unwrap();
                    is_current.push(!is_taken_over);
                }
                CellEvent::Renew if !is_taken_over => {
                    lease_end = time + LEASE;
                    gate.lease(clock.plus(Duration::from_millis(LEASE * 9 / 10)));
                    gate.round(clock);
                }
                CellEvent::SendRound => round_sent_at = round_sent_at.or(Some(clock)),
                CellEvent::ConfirmRound => if let Some(sent) = round_sent_at.take() && !is_taken_over {
                    gate.round(sent);
                },
                CellEvent::Claim => is_taken_over |= time >= lease_end,
                CellEvent::Renew => {}
                CellEvent::Time(passed) => time += passed,
                CellEvent::Pause(passed) => (time, lost) = (time + passed, lost + passed),
            }
            let released = &is_current[..gate.released_end().get() as usize];
            prop_assert!(released.iter().all(|is_current| *is_current), "{released:?} were released");
        }
    }
}

#[test]
fn without_a_trusted_lease_a_read_leaves_after_the_next_round() {
    let mut gate = Gate::before(ReleasePoint::by_rounds(offset(0)));
    gate.lease(at(5000));
    let batch = gate.join().batch();
    gate.seal().unwrap();
    answer(&mut gate, batch, 0, 10);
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
        "h14_no_stale_read_leaves_although_the_clock_stood_still",
        "h14_quorum_reads_by_lease",
    );
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_a_round_that_began_before_the_barrier() {
    planted::assert_catches(
        "h14_a_round_under_way_when_the_barrier_came_proves_nothing",
        "h14_round_any_time",
    );
}
