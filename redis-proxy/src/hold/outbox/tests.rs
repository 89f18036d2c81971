use super::*;
use crate::hold::caches::Caches;
use crate::hold::{BatchId, Gate, Horizon, Round};
use bytes::Bytes;
use proptest::prelude::*;
use redoubt_resp::request::RequestHead;
use std::sync::Arc;
use std::time::Duration;

/// A stand-in for the session that an outbox queries.
#[derive(Default)]
pub(crate) struct Early {
    pub(crate) is_busy: bool,
    /// The key and the end of each indexed effect.
    effects: Vec<(u8, u64)>,
}

impl EarlyRelease for Early {
    fn server_is_busy(&self) -> bool {
        self.is_busy
    }

    fn are_clean(&self, keys: &ReadKeys, committed: Offset) -> bool {
        let mut uncommitted = self.effects.iter().filter(|(_, end)| off(*end) > committed);
        uncommitted.all(|(key, _)| Reply::Read(*key).kind().reads != Some(*keys))
    }
}

fn at(ms: u64) -> BootTime {
    BootTime::new(Duration::from_millis(ms))
}

fn off(n: u64) -> Offset {
    Offset::new(n)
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
                kind.reads = ReadKeys::of(&RequestHead { args, arg_count: 2 });
            }
            Reply::Scan => {}
            Reply::Refusal => kind.answered.reveals_nothing = true,
            Reply::Invalidation(how) => kind.invalidates = Some(how),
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
    let (mut gate, mut outbox) = (Gate::before(Horizon::new(off(0), at(100))), Outbox::default());
    let early = Early {
        is_busy: false,
        effects: vec![(1, 5), (2, 10)],
    };
    Reply::Read(0).hold(b'A', &mut gate, &mut outbox);
    Reply::Read(1).hold(b'B', &mut gate, &mut outbox);
    Reply::Write(2).hold(b'w', &mut gate, &mut outbox);
    let first = gate.seal_now();
    Reply::Read(0).hold(b'C', &mut gate, &mut outbox);
    let second = gate.seal_now();
    gate.follow(gate.horizon(), off(20), Round::default());
    assert_eq!(outbox.release(&gate.released(), &early), b"", "it has no fence");
    gate.fenced(first, off(10), at(1), Round::default()).unwrap();
    gate.fenced(second, off(20), at(1), Round::default()).unwrap();
    assert_eq!(outbox.release(&gate.released(), &early), b"A", "B is not clean");
    gate.committed(off(5));
    assert_eq!(outbox.release(&gate.released(), &early), b"AB", "a write waits");
    gate.committed(off(10));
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
    /// Seals the open batch: as a shared connection does if the flag is true, and otherwise as the barrier task does.
    Seal(bool),
    /// The oldest barrier is answered. The flag says whether any client caches.
    Fence(bool),
    /// The oldest barrier is refused or lost.
    NoFence,
    Commit(u64),
    Index(u64),
    Lease(u64),
    Round {
        ago: u64,
    },
    Hear,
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
        4 => any::<bool>().prop_map(Event::Fence),
        1 => Just(Event::NoFence),
        1 => (1u64..4).prop_map(Event::Commit),
        2 => (1u64..4).prop_map(Event::Index),
        1 => (0u64..30).prop_map(Event::Lease),
        1 => (0u64..10).prop_map(|ago| Event::Round { ago }),
        2 => Just(Event::Hear),
        1 => any::<bool>().prop_map(Event::Busy),
        2 => (0u64..10).prop_map(Event::Time),
    ]
}

const CLIENTS: usize = 4;

/// The protocol's rule, stated for single replies and without batches.
#[derive(Default)]
struct Model {
    now: u64,
    /// The key and the end offset of each effect. Each effect is one byte long.
    stream: Vec<(u8, u64)>,
    committed: u64,
    indexed: u64,
    /// The end time of each trusted lease, and the start time of each quorum round.
    sole_until: Vec<u64>,
    heard: Round,
    is_busy: bool,
    /// Each reply, and the server's offset after its command.
    replies: Vec<(Reply, u64)>,
    /// For each reply, the first answered barrier that was sent after it: offset, time, and the newest round of caching clients.
    fences: Vec<(u64, u64, Round)>,
}

impl Model {
    fn is_dirty(&self, key: u8, end: u64) -> bool {
        (self.committed..end).any(|n| self.stream[n as usize].0 == key)
    }

    fn may_leave(&self, n: usize) -> bool {
        let (reply, _) = self.replies[n];
        let by_fence = self.fences.get(n).is_some_and(|&(point, at, round)| {
            let is_committed = point <= self.committed;
            let is_ready = match reply {
                Reply::Write(_) => is_committed && round <= self.heard,
                Reply::Read(key) => {
                    is_committed || (point <= self.indexed && !self.is_dirty(key, self.indexed))
                }
                _ => is_committed,
            };
            is_ready && self.sole_until.iter().any(|until| at < *until)
        });
        by_fence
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
    fn releases_exactly_what_the_rule_allows(by_lease: bool, events in prop::collection::vec(event(), 0..200)) {
        let horizon = if by_lease { Horizon::new(off(0), at(0)) } else { Horizon::by_rounds(off(0)) };
        let (mut gate, mut model) = (Gate::before(horizon), Model::default());
        let mut clients: [(Outbox, VecDeque<usize>); CLIENTS] = Default::default();
        let caches = Arc::<Caches>::default();
        let (_cache, mut rounds) = (caches.join(), VecDeque::new());
        // Unanswered barriers: the batch, the number of replies before the barrier, and its offset.
        let mut sent = VecDeque::<(BatchId, usize, u64)>::new();
        for event in events {
            let offset = model.stream.len() as u64;
            match event {
                Event::Reply(client, reply) => {
                    if let Reply::Write(key) = reply {
                        model.stream.push((key, offset + 1));
                    }
                    let (outbox, owed) = &mut clients[client];
                    reply.hold(model.replies.len() as u8, &mut gate, outbox);
                    owed.push_back(model.replies.len());
                    model.replies.push((reply, model.stream.len() as u64));
                }
                Event::Seal(is_shared) => {
                    let batch = if is_shared { Some(gate.seal_now()) } else { gate.seal() };
                    sent.extend(batch.map(|batch| (batch, model.replies.len(), offset)));
                }
                Event::Fence(has_caches) => if let Some((batch, replies, point)) = sent.pop_front() {
                    let round = has_caches.then(|| caches.begin());
                    rounds.extend(round);
                    model.fences.resize(replies, (point, model.now, *rounds.back().unwrap_or(&model.heard)));
                    gate.fenced(batch, off(point), at(model.now), round.unwrap_or_default()).unwrap();
                },
                Event::NoFence => drop(sent.pop_front()),
                Event::Commit(more) => {
                    model.committed = model.indexed.min(model.committed + more);
                    gate.committed(off(model.committed));
                }
                Event::Index(more) => {
                    model.indexed = offset.min(model.indexed + more);
                    gate.follow(gate.horizon(), off(model.indexed), model.heard);
                }
                Event::Lease(lasts) => {
                    model.sole_until.extend(by_lease.then_some(model.now + lasts));
                    gate.lease(at(model.now + lasts));
                }
                Event::Round { ago } => {
                    model.sole_until.push(model.now.saturating_sub(ago));
                    gate.round(at(model.now.saturating_sub(ago)));
                }
                Event::Hear => {
                    model.heard = rounds.pop_front().unwrap_or(model.heard);
                    let foreseen = gate.released_after(model.heard);
                    gate.heard(model.heard);
                    prop_assert_eq!(gate.released(), foreseen);
                }
                Event::Busy(is_busy) => model.is_busy = is_busy,
                Event::Time(passed) => model.now += passed,
            }
            let early = Early { is_busy: model.is_busy, effects: model.stream[..model.indexed as usize].to_vec() };
            for (outbox, owed) in &mut clients {
                let want: Vec<u8> = owed.iter().take_while(|n| model.may_leave(**n)).map(|n| *n as u8).collect();
                prop_assert_eq!(outbox.release(&gate.released(), &early), &want);
                prop_assert!(owed.drain(..want.len()).all(|n| model.shows_only_committed_data(n)));
                outbox.written(want.len());
            }
        }
    }

    #[test]
    fn a_crowded_outbox_merges_pieces_and_releases_none_earlier(
        replies in prop::collection::vec(reply(), 2..4),
        (end, told_end, reads_end) in (0u64..2, 0u64..2, 0u64..2),
        is_busy: bool,
    ) {
        let mut gate = Gate::before(Horizon::by_rounds(off(0)));
        let (mut crowded, mut roomy) = (Outbox::default(), Outbox::default());
        let crowd = CLIENT_HELD_PIECES_MAX / 2 - 1;
        for n in 0..crowd {
            // These pieces wait for nothing. Each differs from its neighbours, so that they are not merged.
            let mut kind = Reply::Invalidation(Invalidates::Surely).kind();
            kind.answered.changes = n % 2 == 0;
            crowded.receive(b"i", at(1));
            crowded.hold(1, gate.join(), kind, at(1));
        }
        for reply in replies {
            reply.hold(0, &mut gate, &mut crowded);
            reply.hold(0, &mut gate, &mut roomy);
        }
        prop_assert_eq!(crowded.pieces(), crowd + 1);
        let (released, early) = (Released { end, told_end, reads_end, committed: off(0) }, Early { is_busy, effects: vec![(0, 1)] });
        prop_assert!(crowded.release(&released, &early).len() - crowd <= roomy.release(&released, &early).len());
        prop_assert!(crowded.has_invalidations() || !roomy.has_invalidations());
        crowded.release(&Released { end: 1, told_end: 1, ..released }, &early);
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
        redoubt_env::planted::assert_catches("releases_exactly_what_the_rule_allows", bug);
    }
}
