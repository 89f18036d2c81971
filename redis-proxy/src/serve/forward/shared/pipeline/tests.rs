use super::*;
use crate::session::hold::{FakeSession, Round};
use crate::test_support::{at, head, offset};
use proptest::prelude::*;
use redoubt_types::Offset;
use std::collections::BTreeMap;
use std::sync::LazyLock;

fn slot(n: usize) -> ClientKey {
    ClientKey { key: n, id: n as u64 }
}

/// A server's reply to a barrier.
static BARRIER: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let id = "0".repeat(39) + "1";
    let text = format!(
        "# Replication\r\nrole:master\r\nconnected_slaves:0\r\nmaster_failover_state:no-failover\r\n\
         master_replid:{id}\r\nmaster_replid2:{}\r\nmaster_repl_offset:7\r\nsecond_repl_offset:-1\r\n\
         repl_backlog_active:1\r\nrepl_backlog_size:1048576\r\nrepl_backlog_first_byte_offset:1\r\n\
         repl_backlog_histlen:7\r\n",
        "0".repeat(40)
    );
    format!("${}\r\n{text}\r\n", text.len()).into_bytes()
});

fn pipeline() -> Pipeline {
    Pipeline::new(ReleasePoint::by_rounds(Offset::ZERO))
}

/// Applies this progress, and returns the clients that have released replies.
fn release(pipeline: &mut Pipeline, point: ReleasePoint, indexed: u64) -> Vec<ClientKey> {
    pipeline.gate.follow(point, offset(indexed), Round::default());
    std::iter::from_fn(|| pipeline.next_released()).collect()
}

/// Feeds `bytes`, received at `ms`, to the outboxes of the clients.
fn deliver(pipeline: &mut Pipeline, bytes: &[u8], ms: u64, outboxes: &mut [Outbox]) {
    let put = |arrived: Received<'_>| {
        if let Received::Reply(piece) = arrived {
            piece.add_to_outbox(&mut outboxes[piece.slot().key]);
        }
    };
    pipeline.received(bytes, at(ms), put).unwrap();
}

/// Calls `take` with a piece of the reply to a plain command.
pub(in crate::serve::forward::shared) fn with_piece(
    ticket: Ticket,
    bytes: &[u8],
    ends: bool,
    take: impl FnOnce(Piece<'_>),
) {
    let sent = &Sent {
        slot: slot(0),
        ticket,
        kind: RequestKind::Command,
        reads: None,
    };
    take(Piece {
        sent,
        received: at(1),
        bytes,
        ends,
    });
}

fn seal(pipeline: &mut Pipeline) -> BatchId {
    pipeline.seal(Mark::default(), &mut BytesMut::new())
}

/// Returns the server's replies at the end of batch `n`.
fn barrier_replies(n: u64) -> Vec<u8> {
    let number = format!("{n} redoubt");
    [format!("${}\r\n{number}\r\n", number.len()).as_bytes(), &BARRIER].concat()
}

/// A client's key, the number of a batch, and bytes.
type ClientReply = (usize, u64, Vec<u8>);

/// Feeds `bytes` in pieces of `cut` bytes. Returns each client's bytes with their batch, and the barriers.
fn feed(pipeline: &mut Pipeline, bytes: &[u8], cut: usize) -> (Vec<ClientReply>, Vec<BatchId>) {
    let (mut replies, mut barriers) = (Vec::new(), Vec::new());
    for piece in bytes.chunks(cut) {
        pipeline
            .received(piece, at(1), |arrived| match arrived {
                Received::Reply(piece) => replies.push((
                    piece.slot().key,
                    piece.sent.ticket.batch().get(),
                    piece.bytes.to_vec(),
                )),
                Received::Barrier(id, value, _) => {
                    assert!(
                        value.as_error().is_some()
                            || classify_barrier_reply(&value) != BarrierReply::Malformed
                    );
                    barriers.push(id);
                }
            })
            .unwrap();
    }
    (replies, barriers)
}

/// Feeds `replies`, and then the replies that end batch `n`.
fn answer(pipeline: &mut Pipeline, replies: &[u8], n: u64) -> (Vec<ClientReply>, Vec<BatchId>) {
    feed(pipeline, &[replies, &barrier_replies(n)].concat(), 100)
}

/// Records that the barrier of batch `id` returned the offset `end` at `ms`.
fn record(pipeline: &mut Pipeline, id: BatchId, end: u64, ms: u64) {
    let recorded = pipeline
        .gate
        .on_barrier_reply(id, offset(end), at(ms), Round::default());
    recorded.unwrap();
}

#[test]
fn batch_is_released_only_once_its_barrier_offset_is_committed() {
    let mut pipeline = pipeline();
    pipeline.send(slot(7), None);
    let id = seal(&mut pipeline);
    assert_eq!(pipeline.batches_in_flight(), 1);
    let (replies, barriers) = answer(&mut pipeline, b"+OK\r\n", 0);
    assert_eq!(replies, [(7, 0, b"+OK\r\n".to_vec())]);
    assert_eq!((barriers, pipeline.batches_in_flight()), (vec![id], 0));
    let mut point = ReleasePoint::new(offset(9), at(100));
    assert_eq!(release(&mut pipeline, point, 0), [], "it has no fence point");
    assert!(pipeline.wants_barrier());
    record(&mut pipeline, id, 10, 1);
    assert!(!pipeline.wants_barrier());
    assert_eq!(release(&mut pipeline, point, 0), [], "it is not committed");
    point.commit(offset(10));
    assert_eq!(release(&mut pipeline, point, 0), [slot(7)]);
    assert!(id < pipeline.gate.released_end());
    assert!(!pipeline.is_holding());
}

#[test]
fn h14_a_batch_whose_barrier_came_after_the_lease_is_held() {
    let mut pipeline = pipeline();
    pipeline.send(slot(1), None);
    let id = seal(&mut pipeline);
    answer(&mut pipeline, b"+OK\r\n", 0);
    record(&mut pipeline, id, 10, 100);
    let mut point = ReleasePoint::new(offset(10), at(100));
    assert_eq!(release(&mut pipeline, point, 0), []);
    point.extend(at(101));
    assert_eq!(release(&mut pipeline, point, 0), [slot(1)]);
}

#[test]
fn h25_later_barrier_covers_a_refused_barrier() {
    let mut pipeline = pipeline();
    pipeline.send(slot(1), None);
    let busy = seal(&mut pipeline);
    answer(&mut pipeline, b"+OK\r\n", 0);
    pipeline.send(slot(2), None);
    let later = seal(&mut pipeline);
    let point = ReleasePoint::new(offset(10), at(100));
    assert!(busy < later && pipeline.wants_barrier());
    answer(&mut pipeline, b"+OK\r\n", 1);
    record(&mut pipeline, later, 10, 1);
    assert_eq!(release(&mut pipeline, point, 0), [slot(1), slot(2)]);
}

#[test]
fn decreasing_barrier_offset_is_an_error() {
    let mut pipeline = pipeline();
    for point in [10, 9] {
        pipeline.send(slot(1), None);
        let id = seal(&mut pipeline);
        answer(&mut pipeline, b"+OK\r\n", 10 - point);
        let recorded = pipeline
            .gate
            .on_barrier_reply(id, offset(point), at(1), Round::default());
        assert_eq!(recorded.is_ok(), point == 10);
    }
}

#[test]
fn extra_reply_discards_all_replies_since_the_last_barrier() {
    let mut pipeline = pipeline();
    let mut ids = Vec::new();
    for n in 1..=3 {
        pipeline.send(slot(n), None);
        ids.push(seal(&mut pipeline));
    }
    let point = ReleasePoint::new(offset(10), at(100));
    answer(&mut pipeline, b"+OK\r\n", 0);
    record(&mut pipeline, ids[0], 10, 1);
    // The second client's command is answered twice.
    let shifted = [
        b"+one\r\n+two\r\n",
        &barrier_replies(1)[..],
        b"+three\r\n",
        &barrier_replies(2),
    ]
    .concat();
    let result = pipeline.received(&shifted, at(1), |arrived| {
        assert!(matches!(arrived, Received::Reply(piece) if piece.slot() == slot(2)));
    });
    assert!(matches!(result, Err(OutOfStep::NoBarrier)), "{result:?}");
    assert_eq!(pipeline.discard_since_barrier(), [slot(2)]);
    pipeline.connection_lost();
    let again = seal(&mut pipeline);
    feed(&mut pipeline, &barrier_replies(3), 100);
    record(&mut pipeline, again, 10, 1);
    assert_eq!(release(&mut pipeline, point, 0), [slot(1)]);
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_replies_that_reach_the_wrong_client() {
    redoubt_env::planted::assert_catches(
        "extra_reply_discards_all_replies_since_the_last_barrier",
        "out_of_step_goes_on",
    );
}

#[test]
fn extra_error_releases_nothing_and_the_shift_is_detected() {
    let mut pipeline = pipeline();
    for n in 1..=2 {
        pipeline.send(slot(n), None);
        seal(&mut pipeline);
    }
    // The first client's command is answered twice, the second time with an error.
    let shifted = [
        b"+one\r\n-BUSY\r\n",
        &barrier_replies(0)[..],
        b"+two\r\n",
        &barrier_replies(1),
    ]
    .concat();
    let result = pipeline.received(&shifted, at(1), |_| {});
    assert!(matches!(result, Err(OutOfStep::NoBarrier)), "{result:?}");
    assert_eq!(pipeline.discard_since_barrier(), [slot(1)]);
    assert_eq!(
        release(&mut pipeline, ReleasePoint::new(offset(10), at(100)), 0),
        []
    );
}

#[test]
fn shift_hidden_by_errors_is_detected_at_the_next_barrier() {
    let mut pipeline = pipeline();
    (1..=2).for_each(|n| pipeline.send(slot(n), None));
    seal(&mut pipeline);
    // The first client's command gets extra replies. The pipeline then reads two errors where it expects the batch's number and the
    // barrier's reply. The remaining bytes look like the reply to the next barrier.
    let shifted = [b"+one\r\n+two\r\n-BUSY\r\n-BUSY\r\n", &barrier_replies(0)[..]].concat();
    let end = shifted.len() - barrier_replies(0).len();
    let (_, barriers) = feed(&mut pipeline, &shifted[..end], 100);
    assert_eq!(barriers.len(), 1, "it was refused");
    seal(&mut pipeline);
    let result = pipeline.received(&barrier_replies(0), at(1), |_| {});
    assert!(matches!(result, Err(OutOfStep::NoBarrier)), "{result:?}");
    assert_eq!(pipeline.discard_since_barrier(), [slot(1), slot(2)]);
}

#[test]
fn hold_time_starts_when_the_reply_arrives() {
    let mut pipeline = pipeline();
    (1..=2).for_each(|n| pipeline.send(slot(n), None));
    seal(&mut pipeline);
    let mut outboxes: [Outbox; 3] = Default::default();
    deliver(&mut pipeline, b"+OK\r\n", 1, &mut outboxes);
    for (part, ms) in [(&b"+O"[..], 50), (b"K\r\n", 60)] {
        deliver(&mut pipeline, part, ms, &mut outboxes);
        assert_eq!(
            outboxes.each_ref().map(Outbox::held_since),
            [None, Some(at(1)), Some(at(50))]
        );
    }
}

#[test]
fn busy_refusals_wait_only_for_earlier_replies() {
    const BUSY: &[u8] = b"-BUSY x\r\n";
    let (mut pipeline, mut outboxes) = (pipeline(), [Outbox::default()]);
    (0..2).for_each(|_| pipeline.send(slot(0), None));
    pipeline.send_script(slot(0));
    pipeline.send(slot(0), None);
    let id = seal(&mut pipeline);
    for part in BUSY.repeat(4).chunks(4) {
        deliver(&mut pipeline, part, 1, &mut outboxes);
    }
    let ([mut outbox], none) = (outboxes, pipeline.released());
    let mut early = FakeSession::default();
    assert_eq!(outbox.release(&none, &early), b"", "the server may give fences");
    early.is_busy = true;
    outbox.refuse(b"-BUSY own\r\n");
    assert_eq!(
        outbox.release(&none, &early),
        BUSY.repeat(2),
        "a script may say so"
    );
    record(&mut pipeline, id, 0, 1);
    release(&mut pipeline, ReleasePoint::new(offset(0), at(100)), 0);
    assert_eq!(
        outbox.release(&pipeline.released(), &early).len(),
        4 * BUSY.len() + 11
    );
    outbox.refuse(b"-BUSY own\r\n");
    assert!(!outbox.has_held());
}

#[test]
fn unrequested_reply_is_an_error() {
    let mut pipeline = pipeline();
    assert!(pipeline.received(b"+OK\r\n", at(1), |_| {}).is_err());
}

#[test]
fn replies_of_a_lost_connection_wait_for_a_new_barrier() {
    let mut pipeline = pipeline();
    pipeline.send(slot(1), None);
    seal(&mut pipeline);
    feed(&mut pipeline, b"+OK\r\n$4\r\nin", 100);
    pipeline.connection_lost();
    assert!(pipeline.wants_barrier());
    assert_eq!(pipeline.batches_in_flight(), 0);
    let point = ReleasePoint::new(offset(10), at(100));
    assert_eq!(release(&mut pipeline, point, 0), []);
    let id = seal(&mut pipeline);
    let (replies, barriers) = feed(&mut pipeline, &barrier_replies(1), 100);
    assert_eq!((replies.len(), &barriers), (0, &vec![id]));
    record(&mut pipeline, id, 10, 1);
    assert_eq!(release(&mut pipeline, point, 0), [slot(1)]);
}

#[test]
fn h21_reads_wait_until_their_barrier_offset_is_indexed() {
    let mut pipeline = pipeline();
    pipeline.send(slot(1), None);
    pipeline.send_read(slot(2), ReadKeys::of(&head("GET k")).unwrap());
    let early = pipeline.gate.join();
    let first = seal(&mut pipeline);
    let late = pipeline.gate.join();
    pipeline.send(slot(3), None);
    let second = seal(&mut pipeline);
    let point = ReleasePoint::new(offset(5), at(100));
    answer(&mut pipeline, b"+OK\r\n+B\r\n", 0);
    assert_eq!(release(&mut pipeline, point, 1000), [], "it has no fence point");
    pipeline.gate.follow(point, offset(9), Round::default());
    record(&mut pipeline, first, 10, 1);
    assert_eq!(release(&mut pipeline, point, 9), []);
    assert!(pipeline.wants_index());
    assert_eq!(release(&mut pipeline, point, 10), [slot(2)], "only the reader");
    assert!(!pipeline.wants_index());
    let released = pipeline.released();
    assert!(released.clean_reads(early) && !released.all(early) && !released.clean_reads(late));
    answer(&mut pipeline, b"+OK\r\n", 1);
    record(&mut pipeline, second, 20, 1);
    assert!(!pipeline.wants_index(), "no read waits for it");
    assert_eq!(release(&mut pipeline, point, 20), [], "nobody there reads");
    let mut later = point;
    later.commit(offset(20));
    assert_eq!(release(&mut pipeline, later, 20).len(), 3);
    assert!(pipeline.released().all(late));
}

#[test]
fn h14_clean_reads_need_a_valid_lease() {
    let keys = ReadKeys::of(&head("GET k")).unwrap();
    let mut pipeline = pipeline();
    pipeline.send_read(slot(2), keys);
    let id = seal(&mut pipeline);
    answer(&mut pipeline, b"+B\r\n", 0);
    record(&mut pipeline, id, 10, 100);
    let mut point = ReleasePoint::new(offset(5), at(100));
    assert_eq!(release(&mut pipeline, point, 10), []);
    point.extend(at(101));
    assert_eq!(release(&mut pipeline, point, 10), [slot(2)]);
}

proptest! {
    /// Each client gets its own replies, whole, in order and in the batch of their commands. This holds for any replies, however they are
    /// split.
    #[test]
    fn each_client_gets_its_own_replies(
        batches in prop::collection::vec(prop::collection::vec((0usize..5, 0usize..40, any::<bool>()), 0..8), 1..8),
        cut in 1usize..70,
    ) {
        let mut pipeline = pipeline();
        let (mut wire, mut want) = (Vec::new(), BTreeMap::<usize, Vec<u8>>::new());
        let mut batch_of = BTreeMap::<usize, Vec<u64>>::new();
        for (batch, commands) in batches.iter().enumerate() {
            for (n, (client, len, replaced)) in commands.iter().enumerate() {
                let reply = format!("*2\r\n${len}\r\n{}\r\n:{batch}{n}\r\n", "x".repeat(*len));
                wire.extend_from_slice(reply.as_bytes());
                let replacement = replaced.then(|| Bytes::from(format!("+instead {batch} {n}\r\n")));
                want.entry(*client).or_default().extend_from_slice(replacement.as_deref().unwrap_or(reply.as_bytes()));
                batch_of.entry(*client).or_default().push(batch as u64);
                pipeline.send(slot(*client), replacement);
            }
            seal(&mut pipeline);
            wire.extend_from_slice(&barrier_replies(batch as u64));
        }
        let (replies, barriers) = feed(&mut pipeline, &wire, cut);
        prop_assert_eq!(barriers.len(), batches.len());
        let (mut got, mut got_in) = (BTreeMap::<usize, Vec<u8>>::new(), BTreeMap::<usize, Vec<u64>>::new());
        for (client, batch, bytes) in replies {
            got.entry(client).or_default().extend(bytes);
            got_in.entry(client).or_default().push(batch);
        }
        batch_of.values_mut().chain(got_in.values_mut()).for_each(Vec::dedup);
        prop_assert_eq!(got, want);
        prop_assert_eq!(got_in, batch_of);
    }
}
