use super::*;
use crate::protocol::receipt::tests::{KEY, reply};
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
    Pipeline::new(ReleasePoint::by_rounds(Offset::ZERO), KEY)
}

/// Applies this progress, and returns the clients that have released replies.
fn release(pipeline: &mut Pipeline, point: ReleasePoint, indexed: u64) -> Vec<ClientKey> {
    pipeline.gate.follow(point, offset(indexed), Round::default());
    std::iter::from_fn(|| pipeline.next_released()).collect()
}

/// The clients of a pipeline, as a worker treats them.
#[derive(Default)]
struct Clients {
    outboxes: [Outbox; 8],
    /// Each proven reply, with its client's key and the number of its batch.
    replies: Vec<ClientReply>,
    closed: Vec<usize>,
    /// The answered barriers, each with whether it has an offset.
    barriers: Vec<(BatchId, bool)>,
}

impl Clients {
    /// Takes the server's `bytes`, which arrive at `ms`.
    fn receive(&mut self, pipeline: &mut Pipeline, bytes: &[u8], ms: u64) {
        pipeline.received(bytes, |item| match item {
            Received::Barrier(id, value, _) => self.barriers.push((id, value.as_error().is_none())),
            Received::Client(ClientKey { key, .. }, _) if self.closed.contains(&key) => {}
            Received::Client(ClientKey { key, .. }, event) => match (event, &mut self.outboxes[key]) {
                (ClientEvent::Piece(bytes, _), outbox) => outbox.receive(bytes, at(ms)),
                (ClientEvent::Proven(reply), outbox) => {
                    let (batch, len) = (reply.0.ticket.batch().get(), reply.0.len);
                    self.replies.push((key, batch, outbox.incoming()[..len].to_vec()));
                    reply.hold_in(outbox, at(ms));
                }
                (ClientEvent::Retracted, outbox) => outbox.truncate_incoming(0),
                (ClientEvent::Miscounted, _) => self.closed.push(key),
            },
        });
    }

    /// Returns new clients that have taken `bytes` in pieces of `cut` bytes.
    fn after(pipeline: &mut Pipeline, bytes: &[u8], cut: usize) -> Self {
        let mut clients = Clients::default();
        bytes
            .chunks(cut)
            .for_each(|piece| clients.receive(pipeline, piece, 1));
        clients
    }

    /// Returns the proven replies in the form `1:+OK`.
    fn shown(&self) -> Vec<String> {
        let show = |(key, _, bytes): &ClientReply| format!("{key}:{}", bytes.trim_ascii_end().escape_ascii());
        self.replies.iter().map(show).collect()
    }
}

/// Returns the proof for a plain command's reply of `len` bytes.
pub(in crate::serve::forward::shared) fn proven(ticket: Ticket, len: usize) -> ProvenReply {
    ProvenReply(Sent {
        slot: slot(0),
        ticket,
        kind: RequestKind::Command,
        reads: None,
        len,
    })
}

fn seal(pipeline: &mut Pipeline) -> BatchId {
    pipeline.seal(Mark::default(), &mut BytesMut::new())
}

/// Returns the server's replies at the end of a batch whose receipt has the number `n`.
fn barrier_replies(n: u64) -> Vec<u8> {
    [reply(n, Form::Echo).as_bytes(), &BARRIER].concat()
}

/// A client's key, the number of a batch, and bytes.
type ClientReply = (usize, u64, Vec<u8>);

/// Feeds `bytes` in pieces of `cut` bytes. Returns each client's bytes with their batch, and the barriers.
fn feed(pipeline: &mut Pipeline, bytes: &[u8], cut: usize) -> (Vec<ClientReply>, Vec<BatchId>) {
    let clients = Clients::after(pipeline, bytes, cut);
    assert_eq!(clients.closed, [0; 0]);
    (
        clients.replies,
        clients.barriers.iter().map(|(id, _)| *id).collect(),
    )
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
fn h37_a_miscounted_batch_closes_its_clients_and_the_next_batch_goes_on() {
    let imitation = format!(
        "+two\r\n+more\r\n$9\r\n1 redoubt\r\n{}",
        str::from_utf8(&BARRIER).unwrap()
    );
    let faults = [
        "+two\r\n",
        "+two\r\n+more\r\n+three\r\n",
        "+two\r\n+more\r\n-BUSY\r\n",
        "*2\r\n+two\r\n",
        &imitation,
    ];
    for (fault, cut) in faults
        .into_iter()
        .flat_map(|fault| (1..70).map(move |cut| (fault, cut)))
    {
        let mut pipeline = pipeline();
        for batch in [&[1][..], &[2, 3], &[4]] {
            batch.iter().for_each(|n| pipeline.send(slot(*n), None));
            seal(&mut pipeline);
        }
        let batches = (0..).zip(["+one\r\n", fault, "+four\r\n"]);
        let wire =
            Vec::from_iter(batches.flat_map(|(n, replies)| [replies.into(), barrier_replies(n)].concat()));
        let clients = Clients::after(&mut pipeline, &wire, cut);
        assert_eq!(clients.shown(), ["1:+one", "4:+four"], "{fault:?}, cut {cut}");
        assert_eq!(clients.closed, [2, 3]);
        assert_eq!(clients.barriers.len(), 3);
    }
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_replies_that_reach_the_wrong_client() {
    redoubt_env::planted::assert_catches(
        "h37_a_miscounted_batch_closes_its_clients_and_the_next_batch_goes_on",
        "out_of_step_goes_on",
    );
}

#[test]
fn h37_a_scripts_error_closes_only_its_own_client() {
    let errors = [
        "-ERR 12\r script\r\n",
        "-ERR a\r\nb\r\n",
        "-ERR a\r\n$999\r\n",
        "-ERR a\r\n-BUSY\r\n+forged\r\n",
        "-ERR a\r\n-BUSY\r\n+forged\r\n-BUSY\r\n-BUSY\r\n",
    ];
    for (error, cut) in errors
        .into_iter()
        .flat_map(|error| (1..70).map(move |cut| (error, cut)))
    {
        let mut pipeline = pipeline();
        pipeline.send(slot(1), None);
        for n in 2..=3 {
            pipeline.ask_for_receipt(&mut BytesMut::new());
            pipeline.send_script(slot(n));
        }
        let id = seal(&mut pipeline);
        let [first, second] = [0, 1].map(|number| reply(number, Form::Echo));
        let replies = format!("+one\r\n{first}{error}{second}+three\r\n");
        let clients = Clients::after(&mut pipeline, &[replies.into(), barrier_replies(2)].concat(), cut);
        assert_eq!(clients.shown(), ["1:+one", "3:+three"], "{error:?}, cut {cut}");
        assert_eq!((clients.closed, clients.barriers), (vec![2], vec![(id, true)]));
    }
}

#[test]
fn h37_a_busy_servers_refusals_count_only_after_a_receipt_that_it_cannot_refuse() {
    for (refusals, proven, closed) in [(4, 2, 0), (3, 0, 2), (5, 0, 2)] {
        let (mut pipeline, mut output) = (pipeline(), BytesMut::new());
        (1..=2).for_each(|n| pipeline.send(slot(n), None));
        let id = seal(&mut pipeline);
        let mut clients = Clients::after(&mut pipeline, &b"-BUSY x\r\n".repeat(refusals), 100);
        assert!(clients.replies.is_empty() && clients.barriers.is_empty());
        (0..2).for_each(|_| pipeline.resolve_doubt(&mut output));
        assert_eq!(output.iter().filter(|byte| **byte == b'*').count(), 1);
        clients.receive(&mut pipeline, reply(1, Form::Unknown).as_bytes(), 1);
        assert_eq!((clients.replies.len(), clients.closed.len()), (proven, closed));
        assert_eq!(clients.barriers, [(id, false)]);
    }
}

#[test]
fn hold_time_starts_when_the_reply_arrives() {
    let mut pipeline = pipeline();
    (1..=2).for_each(|n| pipeline.send(slot(n), None));
    seal(&mut pipeline);
    let mut clients = Clients::after(&mut pipeline, b"+OK\r\n", 100);
    for (part, ms) in [(&b"+O"[..], 50), (b"K\r\n", 60)] {
        clients.receive(&mut pipeline, part, ms);
        assert_eq!(
            clients.outboxes.each_ref().map(Outbox::held_since)[..3],
            [None, Some(at(1)), Some(at(50))]
        );
    }
}

#[test]
fn busy_refusals_wait_only_for_earlier_replies() {
    const BUSY: &[u8] = b"-BUSY x\r\n";
    let mut pipeline = pipeline();
    (0..2).for_each(|_| pipeline.send(slot(0), None));
    pipeline.send_script(slot(0));
    pipeline.send(slot(0), None);
    let id = seal(&mut pipeline);
    let wire = [BUSY.repeat(4), reply(0, Form::Echo).into()].concat();
    let ([mut outbox, ..], none) = (
        Clients::after(&mut pipeline, &wire, 4).outboxes,
        pipeline.released(),
    );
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
fn an_unrequested_reply_is_skipped() {
    let mut pipeline = pipeline();
    feed(&mut pipeline, b"+OK\r\n", 100);
    pipeline.resolve_doubt(&mut BytesMut::new());
    pipeline.send(slot(1), None);
    seal(&mut pipeline);
    let (replies, _) = answer(&mut pipeline, (reply(0, Form::Unknown) + ":1\r\n").as_bytes(), 1);
    assert_eq!(replies, [(1, 0, b":1\r\n".to_vec())]);
}

#[test]
fn proven_replies_of_a_lost_connection_wait_for_a_new_barrier() {
    let mut pipeline = pipeline();
    pipeline.send(slot(1), None);
    seal(&mut pipeline);
    feed(
        &mut pipeline,
        format!("+OK\r\n{}$4\r\nin", reply(0, Form::Echo)).as_bytes(),
        100,
    );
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
