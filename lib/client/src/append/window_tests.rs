//! Tests the append window against a model of the journal's admission. The model simulates lost requests and responses, leader changes,
//! late requests from broken streams, deposed leaders and a takeover by another writer.

use super::window::StreamEnd::{CheckQuorum, Fault, Final, Resend};
use super::window::{AppendResponse, OutgoingEntry, Window};
use crate::error::AppendError;
use crate::reason::Reason::{
    self, Checksum, Fenced, Framing, Invalid, Lineage, Mismatch, NotLeader, NotReady,
};
use crate::refusal::Refusal;
use bytes::Bytes;
use proptest::prelude::*;
use redoubt_types::{BootTime, Chain, Db, Offset, Position, WallTime, payload_crc};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

fn at(ms: u64) -> BootTime {
    BootTime::new(Duration::from_millis(ms))
}

fn refused(id: u64, reason: Reason, position: Option<Position>) -> AppendResponse {
    let mut refused = Refusal::new(reason, reason.to_string());
    refused.position = position;
    AppendResponse::Refused { id, refused }
}

/// Admits or refuses entries in log order, as the journal's state machine does.
#[derive(Default)]
struct Model {
    fenced: bool,
    bytes: Vec<u8>,
    chain: Chain,
    boundaries: Vec<(Offset, Chain)>,
}

impl Model {
    fn end(&self) -> Offset {
        Offset::new(self.bytes.len() as u64)
    }

    fn position(&self) -> Position {
        position_at(self.end().get(), self.chain)
    }

    fn apply(&mut self, e: &OutgoingEntry) -> AppendResponse {
        let id = e.id;
        if self.fenced {
            return refused(id, Fenced, Some(self.position()));
        }
        assert_eq!(payload_crc(&e.payload), e.crc);
        let end = e.start.advance(e.payload.len() as u64);
        let duplicate = if (e.start, e.chain) == (self.end(), self.chain) {
            self.chain = self.chain.extend(&e.payload);
            self.bytes.extend_from_slice(&e.payload);
            self.boundaries.push((self.end(), self.chain));
            false
        } else if self.boundaries.contains(&(end, e.chain.extend(&e.payload))) {
            true
        } else {
            return refused(id, Mismatch, Some(self.position()));
        };
        AppendResponse::Admitted {
            id,
            end,
            tail: self.end(),
            duplicate,
        }
    }
}

/// The window, the model and the messages in flight between them. Messages keep their order only within one stream.
struct Simulation {
    window: Window,
    model: Model,
    now: u64,
    pushed: Vec<u8>,
    /// The current stream's number. Responses on older streams are lost.
    stream: u64,
    /// The requests that were sent and not yet proposed, by stream number.
    requests: BTreeMap<u64, VecDeque<OutgoingEntry>>,
    /// The requests that were proposed and not yet applied, each with its stream number.
    log: VecDeque<(u64, OutgoingEntry)>,
    /// The current stream's responses in order. `None` means that the request is not decided yet.
    responses: VecDeque<(u64, Option<AppendResponse>)>,
    sent_at: BTreeMap<u64, u64>,
    taken_over_at: Option<Offset>,
    final_error: Option<AppendError>,
}

impl Simulation {
    fn new() -> Self {
        let mut window = Window::new(Offset::ZERO, Chain::EMPTY);
        window.on_stream_opened();
        Simulation {
            window,
            model: Model::default(),
            now: 0,
            pushed: Vec::new(),
            stream: 0,
            requests: BTreeMap::new(),
            log: VecDeque::new(),
            responses: VecDeque::new(),
            sent_at: BTreeMap::new(),
            taken_over_at: None,
            final_error: None,
        }
    }

    fn push(&mut self, n: u8) {
        let payload: Vec<u8> = (0..=n % 9).map(|i| n.wrapping_mul(31).wrapping_add(i)).collect();
        self.pushed.extend_from_slice(&payload);
        self.window.push(Bytes::from(payload), WallTime::default());
    }

    fn send(&mut self) {
        if let Some(next) = self.window.next_to_send(at(self.now)) {
            self.sent_at.insert(next.id, self.now);
            self.responses.push_back((next.id, None));
            self.requests.entry(self.stream).or_default().push_back(next);
        }
    }

    fn queue_response(&mut self, stream: u64, id: u64, response: AppendResponse) {
        if stream == self.stream
            && let Some(slot) = self.responses.iter_mut().find(|(i, a)| *i == id && a.is_none())
        {
            slot.1 = Some(response);
        }
    }

    /// Makes a leader propose or refuse the next request of `stream`.
    fn deliver(&mut self, stream: u64, refuse: Option<(Reason, Option<Position>)>) {
        let Some(request) = self.requests.get_mut(&stream).and_then(VecDeque::pop_front) else {
            return;
        };
        match refuse {
            Some((reason, position)) => {
                self.queue_response(stream, request.id, refused(request.id, reason, position))
            }
            None => self.log.push_back((stream, request)),
        }
    }

    fn apply(&mut self) {
        if let Some((stream, request)) = self.log.pop_front() {
            let response = self.model.apply(&request);
            self.queue_response(stream, request.id, response);
        }
    }

    fn break_stream(&mut self) {
        self.stream += 1;
        self.responses.clear();
        self.sent_at.clear();
        self.window.on_stream_opened();
    }

    fn take_response(&mut self) {
        let Some((id, Some(response))) = self.responses.front().cloned() else {
            return;
        };
        self.responses.pop_front();
        let admitted = match &response {
            AppendResponse::Admitted { end, duplicate, .. } => Some((*end, *duplicate)),
            AppendResponse::Refused { .. } => None,
        };
        let before = self.window.committed();
        match self.window.on_response(response) {
            Ok(appended) => {
                assert_eq!(Some((appended.end, appended.duplicate)), admitted);
                assert_eq!(
                    appended.sent_at,
                    at(self.sent_at[&id]),
                    "of the attempt that was answered"
                );
                assert_eq!(self.window.committed(), appended.end);
            }
            Err(Resend(_)) => self.break_stream(),
            Err(CheckQuorum(_)) => {
                // Ask the quorum. Retrying is hopeless only if another writer has written.
                if self.window.is_retry_useless(&self.model.position()) {
                    assert!(self.model.fenced, "nobody else wrote");
                    self.final_error = Some(AppendError::Fenced(String::new()));
                }
                self.break_stream();
            }
            Err(Final(error)) => {
                assert!(
                    matches!(error, AppendError::Fenced(_)) && self.model.fenced,
                    "{error:?}"
                );
                self.final_error = Some(error);
            }
            Err(Fault(fault)) => {
                panic!("an honest node was taken for a broken one: {}", fault.text)
            }
        }
        if admitted.is_none() {
            assert_eq!(self.window.committed(), before, "a refusal commits nothing");
        }
    }

    fn step(&mut self, action: u8, n: u8) {
        self.now += 1;
        match action {
            0..=3 => self.push(n),
            4..=8 => self.send(),
            9..=12 => self.deliver(self.stream, None),
            13..=16 => self.apply(),
            17..=20 => self.take_response(),
            // A request from a broken stream is proposed late.
            21 => self.deliver(self.stream.saturating_sub(1 + u64::from(n % 3)), None),
            22 => self.deliver(self.stream, Some((NotReady, None))),
            23 => self.deliver(self.stream, Some((NotLeader, None))),
            // A leader has not yet noticed that it was deposed. It refuses the request, and reports a position that is behind the quorum's
            // position.
            24 => {
                let stale = Position {
                    tail: Offset::ZERO,
                    pending_end: Offset::ZERO,
                    ..self.model.position()
                };
                self.deliver(self.stream, Some((Mismatch, Some(stale))));
            }
            25 => self.break_stream(),
            // The leader changes: a suffix of its log is lost, and so are all its streams.
            26 => {
                let kept = self.log.len().saturating_sub(usize::from(n % 8));
                self.log.truncate(kept);
                self.requests.clear();
                self.break_stream();
            }
            _ if n < 8 && !self.model.fenced => self.take_over(),
            _ => {}
        }
        let admitted = self.taken_over_at.unwrap_or(self.model.end());
        let committed = self.window.committed();
        assert!(committed <= admitted, "{committed} > {admitted}");
    }

    /// Another writer takes over, and writes.
    fn take_over(&mut self) {
        self.taken_over_at = Some(self.model.end());
        self.model.fenced = true;
        self.model.bytes.extend_from_slice(&[0xff; 1000]);
    }

    /// Delivers all messages until every entry is answered.
    fn settle(&mut self) {
        for _ in 0..100_000 {
            if self.window.is_empty() || self.final_error.is_some() {
                return;
            }
            self.now += 1;
            self.send();
            self.deliver(self.stream, None);
            self.apply();
            self.take_response();
        }
        panic!("the window never emptied: committed {}", self.window.committed());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    #[test]
    fn h02_every_pushed_byte_is_admitted_exactly_once_and_in_order(
        steps in prop::collection::vec((0u8..27, any::<u8>()), 0..600),
    ) {
        let mut simulation = Simulation::new();
        for (action, n) in steps {
            simulation.step(action, n);
        }
        simulation.settle();
        prop_assert_eq!(&simulation.model.bytes, &simulation.pushed);
        prop_assert_eq!(simulation.window.committed(), simulation.model.end());
    }

    #[test]
    fn h02_a_fenced_writer_never_counts_another_writers_bytes_as_committed(
        steps in prop::collection::vec((0u8..28, any::<u8>()), 0..400),
    ) {
        let mut simulation = Simulation::new();
        for (action, n) in steps {
            if simulation.final_error.is_some() {
                break;
            }
            simulation.step(action, n);
        }
        simulation.settle();
        match simulation.taken_over_at {
            Some(end) => {
                let end = end.get() as usize;
                prop_assert_eq!(&simulation.model.bytes[..end], &simulation.pushed[..end]);
                prop_assert!(simulation.window.committed().get() as usize <= end);
            }
            None => prop_assert_eq!(&simulation.model.bytes, &simulation.pushed),
        }
    }
}

/// Returns a window with two entries, `ab` and `cd`, sent on its first stream.
fn window_with_two_sent() -> Window {
    let mut window = Window::new(Offset::new(10), Chain::EMPTY);
    window.push(Bytes::from_static(b"ab"), WallTime::default());
    window.push(Bytes::from_static(b"cd"), WallTime::default());
    window.on_stream_opened();
    assert_eq!(window.next_to_send(at(1)).unwrap().id, 1);
    assert_eq!(window.next_to_send(at(2)).unwrap().id, 2);
    window
}

fn position_at(pending_end: u64, pending_chain: Chain) -> Position {
    Position {
        tail: Offset::new(pending_end),
        tail_chain: pending_chain,
        pending_end: Offset::new(pending_end),
        pending_chain,
        groups: 0,
        db: Db::default(),
    }
}

#[test]
fn catches_a_refusal_that_counts_as_a_commit() {
    redoubt_env::planted::assert_catches(
        "h02_the_tail_in_a_refusal_commits_nothing",
        "h02_refusal_releases",
    );
}

#[test]
fn h02_the_tail_in_a_refusal_commits_nothing() {
    let mut window = window_with_two_sent();
    let beyond = position_at(500, Chain::from_u64(7));
    for reason in [Mismatch, Lineage, NotReady, Checksum] {
        let outcome = window.on_response(refused(1, reason, Some(beyond)));
        assert!(outcome.is_err(), "{reason}: {outcome:?}");
        assert_eq!(window.committed(), Offset::new(10));
        window.on_stream_opened();
        window.next_to_send(at(3)).unwrap();
    }
}

#[test]
fn a_mismatched_entry_is_resent_alone_twice_before_the_quorum_decides() {
    let mut window = window_with_two_sent();
    let foreign_position = position_at(500, Chain::from_u64(7));
    let mismatch = || refused(1, Mismatch, Some(foreign_position));
    for _ in 0..2 {
        let outcome = window.on_response(mismatch());
        assert!(matches!(outcome, Err(Resend(_))));
        window.on_stream_opened();
        let again = window.next_to_send(at(5)).unwrap();
        assert_eq!(
            (again.start, &again.payload[..]),
            (Offset::new(10), &b"ab"[..]),
            "the same cut"
        );
        assert_eq!(window.next_to_send(at(5)), None, "nothing else is in flight");
    }
    let outcome = window.on_response(mismatch());
    assert!(matches!(outcome, Err(CheckQuorum(_))));
    assert!(window.is_retry_useless(&foreign_position));
    let (ab, abcd) = (Chain::EMPTY.extend(b"ab"), Chain::EMPTY.extend(b"abcd"));
    for own_position in [
        position_at(10, Chain::EMPTY),
        position_at(12, ab),
        position_at(14, abcd),
    ] {
        assert!(!window.is_retry_useless(&own_position), "{own_position:?}");
    }
    window.on_stream_opened();
    window.next_to_send(at(9)).unwrap();
    let admitted = AppendResponse::Admitted {
        id: 1,
        end: Offset::new(12),
        tail: Offset::new(12),
        duplicate: true,
    };
    assert!(matches!(window.on_response(admitted), Ok(a) if a.sent_at == at(9) && a.duplicate));
    assert_eq!(
        window.next_to_send(at(9)).unwrap().id,
        2,
        "the window is open again"
    );
}

#[test]
fn an_invalid_entry_ends_the_stream_after_two_resends() {
    for reason in [Framing, Lineage, Checksum, Invalid] {
        let mut window = window_with_two_sent();
        for _ in 0..2 {
            let outcome = window.on_response(refused(1, reason, None));
            assert!(matches!(outcome, Err(Resend(_))), "{reason}");
            window.on_stream_opened();
            window.next_to_send(at(5)).unwrap();
        }
        let outcome = window.on_response(refused(1, reason, None));
        assert!(
            matches!(&outcome, Err(Final(AppendError::Refused { reason: r, .. })) if *r == reason),
            "{outcome:?}"
        );
    }
}

#[test]
fn unexpected_responses_are_protocol_violations() {
    let admitted = |id, end| AppendResponse::Admitted {
        id,
        end: Offset::new(end),
        tail: Offset::new(end),
        duplicate: false,
    };
    for wrong in [admitted(2, 14), admitted(1, 14), admitted(9, 12)] {
        let mut window = window_with_two_sent();
        let outcome = window.on_response(wrong);
        assert!(matches!(outcome, Err(Fault(_))));
        assert_eq!(window.committed(), Offset::new(10));
    }
    let mut window = window_with_two_sent();
    window.on_stream_opened();
    let outcome = window.on_response(admitted(1, 12));
    assert!(matches!(outcome, Err(Fault(_))), "not sent on this stream");
}
