//! Tests the guarantees of [`LinkPlan`] over random lineages and entry boundaries.

use super::plan::{LinkAction, LinkPlan, PlanError};
use bytes::Bytes;
use proptest::prelude::*;
use redoubt_types::{Epoch, Lineage, LineageStep, Offset, ReplId};

fn replid(n: usize) -> ReplId {
    ReplId::from_random([n as u8; 20])
}

fn step(n: usize, from: u64) -> LineageStep {
    LineageStep {
        replid: replid(n),
        from: Offset::new(from),
        epoch: Epoch::new(n as u64),
    }
}

fn lineage(steps: &[LineageStep]) -> Lineage {
    Lineage::from_steps(steps).unwrap()
}

/// An event that a link receives from its *tail*, the subscription through which the link reads the journal.
#[derive(Clone, Debug)]
enum Event {
    Entry(Offset, Bytes, ReplId),
    Step(LineageStep),
}

/// One test case. It holds a journal's history and the point in that history at which a link's PSYNC was answered. It also holds the
/// lineage that the link's tail started with.
#[derive(Clone, Debug)]
struct Case {
    stream: Vec<u8>,
    steps: Vec<LineageStep>,
    /// The number of lineage steps that were known when PSYNC was answered.
    steps_at_psync: usize,
    /// The number of lineage steps that the tail started with. It may be lower than `steps_at_psync` (on a lagging node), or higher.
    steps_at_tail_start: usize,
    from: u64,
    events: Vec<Event>,
}

impl Case {
    fn end(&self) -> u64 {
        self.steps
            .get(self.steps_at_psync)
            .map_or(self.stream.len() as u64, |s| s.from.get())
    }
}

prop_compose! {
    fn cases()(
        lengths in prop::collection::vec(prop_oneof![Just(0u64), 0..30u64], 1..7),
        answered in any::<prop::sample::Index>(),
        steps_at_tail_start in any::<prop::sample::Index>(),
        within in any::<prop::sample::Index>(),
        cuts in prop::collection::vec(1..12u64, 1..40),
        repeat_steps in any::<bool>(),
    ) -> Case {
        // Epoch i wrote `lengths[i]` bytes, possibly none.
        let mut steps = Vec::new();
        let mut total = 0;
        for (i, n) in lengths.iter().enumerate() {
            steps.push(step(i, total));
            total += n;
        }
        let stream: Vec<u8> = (0..total).map(|i| (i * 7 + i / 251) as u8).collect();
        let answered = 1 + answered.index(steps.len());
        let steps_at_tail_start = 1 + steps_at_tail_start.index(steps.len());
        // Choose the replica's offset. The replica was not ahead of the journal when PSYNC was answered. So the offset is at most the end
        // of the replid that was newest at that time.
        let end = steps.get(answered).map_or(total, |s| s.from.get());
        let from = within.index(end as usize + 1) as u64;
        let mut events = Vec::new();
        let mut cuts = cuts.iter().cycle();
        for (i, s) in steps.iter().enumerate() {
            let known = i < steps_at_tail_start && !repeat_steps;
            if !known && s.from.get() >= from {
                events.push(Event::Step(*s));
            }
            let (mut at, epoch_end) = (s.from.get(), s.from.get() + lengths[i]);
            while at < epoch_end {
                let next = (at + cuts.next().copied().unwrap_or(1)).min(epoch_end);
                let start = at.max(from);
                if start < next {
                    let bytes = Bytes::copy_from_slice(&stream[start as usize..next as usize]);
                    events.push(Event::Entry(Offset::new(start), bytes, s.replid));
                }
                at = next;
            }
        }
        Case { stream, steps, steps_at_psync: answered, steps_at_tail_start, from, events }
    }
}

/// Feeds the events to a plan, as a link does. Returns the bytes to send and the plan's last decision.
fn run(case: &Case, limit: Option<Offset>) -> (Vec<u8>, LinkAction) {
    let mut plan = LinkPlan::new(
        lineage(&case.steps[..case.steps_at_psync]),
        Offset::new(case.from),
        limit,
    );
    let mut sent = Vec::new();
    let mut action = plan
        .learn_lineage(&lineage(&case.steps[..case.steps_at_tail_start]))
        .unwrap();
    for event in &case.events {
        if action != LinkAction::Continue {
            break;
        }
        action = match event {
            Event::Step(s) => plan.learn_step(s).unwrap(),
            Event::Entry(start, bytes, replid) => {
                sent.extend_from_slice(&plan.sendable_part(*start, bytes.clone(), *replid).unwrap());
                plan.next_action().unwrap()
            }
        };
    }
    assert_eq!(plan.position(), Offset::new(case.from + sent.len() as u64));
    (sent, action)
}

proptest! {
    #[test]
    fn h15_a_link_is_fed_to_exactly_the_end_of_its_replid_and_then_closed(case in cases()) {
        let (sent, action) = run(&case, None);
        prop_assert_eq!(&sent[..], &case.stream[case.from as usize..case.end() as usize]);
        match case.steps.get(case.steps_at_psync) {
            None => prop_assert_eq!(action, LinkAction::Continue),
            Some(successor) => match action {
                LinkAction::Ended(s) => prop_assert_eq!(s.from, successor.from),
                other => prop_assert!(false, "not closed but {:?}", other),
            },
        }
    }

    #[test]
    fn a_limited_link_stops_at_its_limit(case in cases(), limit in any::<prop::sample::Index>()) {
        let bytes_left = case.end() - case.from;
        let limit = case.from + limit.index(bytes_left as usize + 1) as u64;
        let (sent, action) = run(&case, Some(Offset::new(limit)));
        prop_assert_eq!(&sent[..], &case.stream[case.from as usize..limit as usize]);
        if limit < case.end() {
            prop_assert_eq!(action, LinkAction::Idle);
        }
    }

    #[test]
    fn h15_a_replica_follows_all_promotions_by_reconnecting(case in cases()) {
        // Each link uses the replid that is newest when it connects. Together, the links deliver the whole stream.
        let (mut at, mut received) = (case.from, Vec::new());
        for answered in case.steps_at_psync..=case.steps.len() {
            let events = case.events.iter().filter_map(|e| match e {
                Event::Step(s) => Some(Event::Step(*s)),
                Event::Entry(start, bytes, replid) => {
                    let end = start.get() + bytes.len() as u64;
                    let skip = at.saturating_sub(start.get()).min(bytes.len() as u64);
                    (end > at).then(|| Event::Entry(start.advance(skip), bytes.slice(skip as usize..), *replid))
                }
            });
            let link = Case { steps_at_psync: answered, from: at, steps_at_tail_start: case.steps_at_tail_start.max(answered), events: events.collect(), ..case.clone() };
            let (sent, _) = run(&link, None);
            at += sent.len() as u64;
            received.extend(sent);
        }
        prop_assert_eq!(&received[..], &case.stream[case.from as usize..]);
    }
}

#[test]
fn h15_a_promotion_before_the_tail_starts_ends_the_link_there() {
    // PSYNC is answered under replid 1 at offset 10. When the link's tail starts, the lineage already contains replids 2 and 3. Both begin
    // at offset 12, so no bytes were written under replid 2.
    let mut plan = LinkPlan::new(lineage(&[step(0, 0), step(1, 4)]), Offset::new(10), None);
    let newer = lineage(&[step(0, 0), step(1, 4), step(2, 12), step(3, 12)]);
    assert_eq!(plan.learn_lineage(&newer), Ok(LinkAction::Continue));
    assert_eq!(
        plan.sendable_part(Offset::new(10), Bytes::from_static(b"ab"), replid(1))
            .unwrap(),
        "ab"
    );
    assert_eq!(plan.next_action(), Ok(LinkAction::Ended(step(2, 12))));
}

#[test]
fn h15_bytes_of_an_unannounced_replid_are_not_sent() {
    let mut plan = LinkPlan::new(lineage(&[step(0, 0)]), Offset::new(10), None);
    let refused = plan.sendable_part(Offset::new(10), Bytes::from_static(b"ab"), replid(1));
    assert_eq!(
        refused,
        Err(PlanError::UnknownReplid {
            start: Offset::new(10),
            replid: replid(1)
        })
    );
    assert_eq!(plan.position(), Offset::new(10));
}

#[test]
fn a_late_lineage_step_is_an_error() {
    let mut plan = LinkPlan::new(lineage(&[step(0, 0)]), Offset::ZERO, None);
    plan.sendable_part(Offset::ZERO, Bytes::from_static(b"abcd"), replid(0))
        .unwrap();
    assert!(matches!(
        plan.learn_step(&step(1, 3)),
        Err(PlanError::LateStep { .. })
    ));
}

#[test]
fn a_gap_is_refused() {
    let mut plan = LinkPlan::new(lineage(&[step(0, 0)]), Offset::ZERO, None);
    assert!(matches!(
        plan.sendable_part(Offset::new(1), Bytes::from_static(b"x"), replid(0)),
        Err(PlanError::Gap { .. })
    ));
}

#[test]
fn an_older_lineage_changes_nothing() {
    let mut plan = LinkPlan::new(lineage(&[step(0, 0), step(1, 4)]), Offset::new(4), None);
    assert_eq!(
        plan.learn_lineage(&lineage(&[step(0, 0)])),
        Ok(LinkAction::Continue)
    );
    assert_eq!(plan.learn_step(&step(1, 4)), Ok(LinkAction::Continue));
}
