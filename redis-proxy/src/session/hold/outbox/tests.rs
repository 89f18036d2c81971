use super::*;
use crate::session::hold::invalidations::Caches;
use crate::session::hold::{BatchId, Gate, ReleasePoint, Round};
use crate::test_support::{at, offset};
use bytes::Bytes;
use proptest::prelude::*;
use redoubt_resp::request::RequestHead;
use std::sync::Arc;

/// A stand-in for the session that an outbox queries.
#[derive(Default)]
pub(crate) struct FakeSession {
    pub(crate) is_busy: bool,
    /// The key and the end offset of each indexed effect.
    effects: Vec<(u8, u64)>,
}

impl EarlyRelease for FakeSession {
    fn server_is_busy(&self) -> bool {
        self.is_busy
    }

    fn are_clean(&self, keys: &ReadKeys, committed: Offset) -> bool {
        let mut uncommitted = self.effects.iter().filter(|(_, end)| offset(*end) > committed);
        uncommitted.all(|(key, _)| Reply::Read(*key).kind().reads != Some(*keys))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    Write(u8),
    Read(u8),
    /// A read of unknown keys.
    Scan,
    Refusal,
    Invalidation(Invalidates),
}

impl Reply {
    fn kind(self) -> ReplyKind {
        let mut kind = ReplyKind::default();
        match self {
            Reply::Write(_) => kind.answered.changes = true,
            Reply::Read(key) => {
                let args = vec![Bytes::from_static(b"GET"), vec![key].into()];
                kind.reads = ReadKeys::of(&RequestHead::new(args, 2));
            }
            Reply::Scan => {}
            Reply::Refusal => kind.answered.reveals_nothing = true,
            Reply::Invalidation(certainty) => kind.invalidates = Some(certainty),
        }
        kind
    }

    fn hold(self, byte: u8, gate: &mut Gate, outbox: &mut Outbox) {
        outbox.receive(&[byte], at(1));
        outbox.hold(1, gate.join(), self.kind(), at(1));
    }
}

#[test]
fn h21_a_clean_read_leaves_early_but_in_order() {
    let mut gate = Gate::before(ReleasePoint::new(offset(0), at(100)));
    let mut outbox = Outbox::default();
    let early = FakeSession {
        is_busy: false,
        effects: vec![(1, 5), (2, 10)],
    };
    Reply::Read(0).hold(b'A', &mut gate, &mut outbox);
    Reply::Read(1).hold(b'B', &mut gate, &mut outbox);
    Reply::Write(2).hold(b'w', &mut gate, &mut outbox);
    let first = gate.seal_now();
    Reply::Read(0).hold(b'C', &mut gate, &mut outbox);
    let second = gate.seal_now();
    gate.follow(gate.release_point(), offset(20), Round::default());
    assert_eq!(outbox.release(&gate.released(), &early), b"", "it has no fence");
    gate.on_barrier_reply(first, offset(10), at(1), Round::default())
        .unwrap();
    gate.on_barrier_reply(second, offset(20), at(1), Round::default())
        .unwrap();
    assert_eq!(outbox.release(&gate.released(), &early), b"A", "B is not clean");
    gate.committed(offset(5));
    assert_eq!(outbox.release(&gate.released(), &early), b"AB", "a write waits");
    gate.committed(offset(10));
    assert_eq!(outbox.release(&gate.released(), &early), b"ABwC");
    outbox.written(1);
    assert_eq!(&outbox.take_released()[..], b"BwC");
}

#[test]
fn an_idle_client_keeps_only_a_small_buffer() {
    for (len, is_kept) in [(100, true), (1000, false)] {
        let mut outbox = Outbox::default();
        outbox.refuse(&vec![0; len]);
        outbox.written(len - 1);
        outbox.shrink(256);
        outbox.written(1);
        outbox.shrink(256);
        assert_eq!(outbox.bytes.try_reclaim(1), is_kept);
    }
}

#[derive(Clone, Copy, Debug)]
enum Event {
    /// The server executes a command of this client.
    Reply(usize, Reply),
    /// Seals the open batch. If the flag is true, the batch is sealed the way a shared connection does it. Otherwise it is sealed the way
    /// the barrier task does it.
    Seal(bool),
    /// The oldest barrier is answered. The flag says whether any client uses client-side caching.
    BarrierReply(bool),
    /// The oldest barrier is refused or lost.
    BarrierLost,
    Commit(u64),
    Index(u64),
    Lease(u64),
    Round {
        ago: u64,
    },
    ConfirmRound,
    Busy(bool),
    Time(u64),
}

fn reply() -> impl Strategy<Value = Reply> {
    prop_oneof![
        2 => (0u8..3).prop_map(Reply::Write),
        4 => (0u8..3).prop_map(Reply::Read),
        1 => Just(Reply::Scan),
        1 => Just(Reply::Refusal),
        1 => Just(Reply::Invalidation(Invalidates::Surely)),
        1 => Just(Reply::Invalidation(Invalidates::Maybe)),
    ]
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        8 => (0..CLIENTS, reply()).prop_map(|(client, reply)| Event::Reply(client, reply)),
        4 => any::<bool>().prop_map(Event::Seal),
        4 => any::<bool>().prop_map(Event::BarrierReply),
        1 => Just(Event::BarrierLost),
        1 => (1u64..4).prop_map(Event::Commit),
        2 => (1u64..4).prop_map(Event::Index),
        1 => (0u64..30).prop_map(Event::Lease),
        1 => (0u64..10).prop_map(|ago| Event::Round { ago }),
        2 => Just(Event::ConfirmRound),
        1 => any::<bool>().prop_map(Event::Busy),
        2 => (0u64..10).prop_map(Event::Time),
    ]
}

const CLIENTS: usize = 4;

/// A model of the protocol's rule for releasing replies. The model decides for each reply separately, and has no batches.
#[derive(Default)]
struct Model {
    now: u64,
    /// The key and the end offset of each effect. Each effect is one byte long.
    stream: Vec<(u8, u64)>,
    committed: u64,
    indexed: u64,
    /// The end time of each trusted lease, and the start time of each quorum round.
    sole_until: Vec<u64>,
    confirmed_round: Round,
    is_busy: bool,
    /// Each reply, and the server's offset after its command.
    replies: Vec<(Reply, u64)>,
    /// For each reply, the first answered barrier that was sent after the reply. An item holds the barrier's offset, the time of its
    /// answer, and the newest round of invalidations at that time. Caching clients must confirm that round before a write's reply leaves.
    barriers: Vec<(u64, u64, Round)>,
}

impl Model {
    fn is_dirty(&self, key: u8, end: u64) -> bool {
        (self.committed..end).any(|n| self.stream[n as usize].0 == key)
    }

    fn may_leave(&self, n: usize) -> bool {
        let (reply, _) = self.replies[n];
        let by_barrier = self.barriers.get(n).is_some_and(|&(point, at, round)| {
            let is_committed = point <= self.committed;
            let is_ready = match reply {
                Reply::Write(_) => is_committed && round <= self.confirmed_round,
                Reply::Read(key) => {
                    is_committed || (point <= self.indexed && !self.is_dirty(key, self.indexed))
                }
                _ => is_committed,
            };
            is_ready && self.sole_until.iter().any(|until| at < *until)
        });
        by_barrier
            || reply == Reply::Invalidation(Invalidates::Surely)
            || (reply == Reply::Refusal && self.is_busy)
    }

    /// The property that the rule must guarantee.
    fn shows_only_committed_data(&self, n: usize) -> bool {
        match self.replies[n] {
            (Reply::Refusal | Reply::Invalidation(Invalidates::Surely), _) => true,
            (Reply::Read(key), end) => !self.is_dirty(key, end),
            (_, end) => end <= self.committed,
        }
    }
}

proptest! {
    // The runs with planted bugs fail on purpose, and must leave no seeds behind.
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_outbox_releases_exactly_the_replies_that_the_rule_allows(by_lease: bool, events in prop::collection::vec(event(), 0..200)) {
        let release_point = if by_lease { ReleasePoint::new(offset(0), at(0)) } else { ReleasePoint::by_rounds(offset(0)) };
        let (mut gate, mut model) = (Gate::before(release_point), Model::default());
        let mut clients: [(Outbox, VecDeque<usize>); CLIENTS] = Default::default();
        let caches = Arc::<Caches>::default();
        let (_cache, mut rounds) = (caches.join(), VecDeque::new());
        // Unanswered barriers: the batch, the number of replies before the barrier, and its offset.
        let mut sent = VecDeque::<(BatchId, usize, u64)>::new();
        for event in events {
            let written = model.stream.len() as u64;
            match event {
                Event::Reply(client, reply) => {
                    if let Reply::Write(key) = reply {
                        model.stream.push((key, written + 1));
                    }
                    let (outbox, pending_replies) = &mut clients[client];
                    reply.hold(model.replies.len() as u8, &mut gate, outbox);
                    pending_replies.push_back(model.replies.len());
                    model.replies.push((reply, model.stream.len() as u64));
                }
                Event::Seal(is_shared) => {
                    let batch = if is_shared { Some(gate.seal_now()) } else { gate.seal() };
                    sent.extend(batch.map(|batch| (batch, model.replies.len(), written)));
                }
                Event::BarrierReply(has_caches) => if let Some((batch, replies, point)) = sent.pop_front() {
                    let round = has_caches.then(|| caches.begin_round());
                    rounds.extend(round);
                    model.barriers.resize(replies, (point, model.now, *rounds.back().unwrap_or(&model.confirmed_round)));
                    gate.on_barrier_reply(batch, offset(point), at(model.now), round.unwrap_or_default()).unwrap();
                },
                Event::BarrierLost => drop(sent.pop_front()),
                Event::Commit(more) => {
                    model.committed = model.indexed.min(model.committed + more);
                    gate.committed(offset(model.committed));
                }
                Event::Index(more) => {
                    model.indexed = written.min(model.indexed + more);
                    gate.follow(gate.release_point(), offset(model.indexed), model.confirmed_round);
                }
                Event::Lease(lasts) => {
                    model.sole_until.extend(by_lease.then_some(model.now + lasts));
                    gate.lease(at(model.now + lasts));
                }
                Event::Round { ago } => {
                    model.sole_until.push(model.now.saturating_sub(ago));
                    gate.round(at(model.now.saturating_sub(ago)));
                }
                Event::ConfirmRound => {
                    model.confirmed_round = rounds.pop_front().unwrap_or(model.confirmed_round);
                    let foreseen = gate.released_after(model.confirmed_round);
                    gate.confirmed_round(model.confirmed_round);
                    prop_assert_eq!(gate.released(), foreseen);
                }
                Event::Busy(is_busy) => model.is_busy = is_busy,
                Event::Time(passed) => model.now += passed,
            }
            let early = FakeSession { is_busy: model.is_busy, effects: model.stream[..model.indexed as usize].to_vec() };
            for (outbox, pending_replies) in &mut clients {
                let want: Vec<u8> = pending_replies.iter().take_while(|n| model.may_leave(**n)).map(|n| *n as u8).collect();
                prop_assert_eq!(outbox.release(&gate.released(), &early), &want);
                prop_assert!(pending_replies.drain(..want.len()).all(|n| model.shows_only_committed_data(n)));
                outbox.written(want.len());
            }
        }
    }

    #[test]
    fn a_crowded_outbox_merges_pieces_and_releases_none_earlier(
        replies in prop::collection::vec(reply(), 2..4),
        (end, invalidated_end, reads_end) in (0u64..2, 0u64..2, 0u64..2),
        is_busy: bool,
    ) {
        let mut gate = Gate::before(ReleasePoint::by_rounds(offset(0)));
        let (mut crowded, mut uncrowded) = (Outbox::default(), Outbox::default());
        let crowd = CLIENT_HELD_PIECES_MAX / 2 - 1;
        for n in 0..crowd {
            // These pieces can be released at once. Each piece differs from its neighbours, so that the outbox does not merge them.
            let mut kind = Reply::Invalidation(Invalidates::Surely).kind();
            kind.answered.changes = n % 2 == 0;
            crowded.receive(b"i", at(1));
            crowded.hold(1, gate.join(), kind, at(1));
        }
        for reply in replies {
            reply.hold(0, &mut gate, &mut crowded);
            reply.hold(0, &mut gate, &mut uncrowded);
        }
        prop_assert_eq!(crowded.pieces(), crowd + 1);
        let (released, early) = (Released { end, invalidated_end, reads_end, committed: offset(0) }, FakeSession { is_busy, effects: vec![(0, 1)] });
        prop_assert!(crowded.release(&released, &early).len() - crowd <= uncrowded.release(&released, &early).len());
        prop_assert!(crowded.has_invalidations() || !uncrowded.has_invalidations());
        crowded.release(&Released { end: 1, invalidated_end: 1, ..released }, &early);
        prop_assert!(!crowded.has_held() && !crowded.has_invalidations());
    }
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_replies_that_leave_too_early() {
    for bug in [
        "hold_no_hold",
        "hold_seal_at_answer",
        "h14_release_without_lease",
        "h21_capture_is_not_awaited",
    ] {
        redoubt_env::planted::assert_catches(
            "the_outbox_releases_exactly_the_replies_that_the_rule_allows",
            bug,
        );
    }
}
