//! Tests the assumption on which the proxy's holding of replies is based. The test uses a stock server without Redoubt.
//!
//! A *barrier* is an `INFO replication` command, which returns the server's replication offset. An *effect* is a command in the replication
//! stream. The assumption is this: if a barrier is sent after a reply has arrived, the barrier's offset covers every effect that the reply
//! depends on.
//!
//! Many clients send commands of many kinds, and each command contains a unique token. The clients record each reply when it arrives. One
//! task sends barriers, and each barrier covers the replies that were recorded before the barrier was sent. Another task acts as a replica
//! and keeps the server's stream. Finally, the test finds each token's transaction in that stream, and checks that the transaction ends at
//! or before the barrier's offset.
#![allow(
    unreachable_pub,
    reason = "part of a test binary; what fails here fails a test"
)]

mod load;
pub mod wire;

use bytes::BytesMut;
use load::{Batch, Effect, RevealingReply};
use redoubt_env::planted;
use redoubt_resp::info::{BarrierReply, classify_barrier_reply, parse_info};
use redoubt_resp::reply::Value;
use redoubt_resp::stream::{StreamScanner, commands};
use redoubt_tests::{Server, words_of};
use redoubt_types::{Offset, ReplId};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use wire::{ReplicationStream, RespConnection};

/// The minimum number of replies that the test checks against a barrier.
const REPLIES: usize = 100_000;
/// The number of clients. It is high enough that every server version uses its I/O threads.
const CLIENTS: u64 = 64;
/// A timeout that is long enough for any machine.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(120);

/// The effects that replies have revealed. Each effect first waits for a barrier, and is then stored with that barrier's offset.
#[derive(Default)]
struct RevealedEffects {
    awaiting_barrier: Mutex<Vec<Effect>>,
    with_barrier: Mutex<Vec<(Effect, Offset)>>,
    count: AtomicUsize,
    new_effect: Notify,
    done: AtomicBool,
}

impl RevealedEffects {
    fn add(&self, effect: Effect) {
        self.awaiting_barrier.lock().unwrap().push(effect);
        self.count.fetch_add(1, Ordering::SeqCst);
        self.new_effect.notify_one();
    }
}

/// Starts the server `program` with I/O threads, and checks the barriers of at least [`REPLIES`] replies.
///
/// # Panics
/// When a barrier's offset is too low, or the server did not use its threads.
pub async fn assert_barriers_cover_replies(program: &Path) {
    let args =
        words_of("--io-threads 4 --repl-backlog-size 1gb --repl-backlog-ttl 0 --repl-diskless-sync-delay 0");
    let server = Server::start_program(program, &args).await;
    let mut control = RespConnection::connect(server.port).await;
    let limit = ["CONFIG", "SET", "client-output-buffer-limit", "replica 0 0 0"];
    control.call(&limit).await;
    let library =
        "#!lua name=lib\nredis.register_function('put', function(k) return redis.call('SET', k[1], 1) end)";
    control.call(&["FUNCTION", "LOAD", library]).await;
    let stream = ReplicationStream::attach(server.port, &mut control).await;
    let (replid, _) = control.position().await;

    let (began, revealed) = (Instant::now(), Arc::new(RevealedEffects::default()));
    let barrier_task = tokio::spawn(send_barriers(server.port, replid, Arc::clone(&revealed)));
    let mut subscriber = RespConnection::connect(server.port).await;
    subscriber.call(&["SUBSCRIBE", "news"]).await;
    let subscriber = tokio::spawn(record_messages(subscriber, Arc::clone(&revealed)));
    let clients = (0..CLIENTS).map(|n| tokio::spawn(client(server.port, n, Arc::clone(&revealed))));
    let clients: Vec<_> = clients.collect();
    for client in clients {
        let ended = tokio::time::timeout(CLIENT_TIMEOUT, client).await;
        ended.expect("the clients end in time").expect("no panic");
    }
    revealed.done.store(true, Ordering::SeqCst);
    revealed.new_effect.notify_one();
    barrier_task.await.expect("no panic");
    subscriber.abort();

    let (_, end) = control.position().await;
    let bytes = stream.bytes_until(end).await;
    let stats = control.call(&["INFO", "stats"]).await;
    let written = parse_info(stats.as_bytes().unwrap()).number("io_threaded_writes_processed");
    let written = written.expect("the server counts what its threads write");
    let with_barrier = std::mem::take(&mut *revealed.with_barrier.lock().unwrap());
    let exact_matches = check_effects(&bytes, stream.from, &with_barrier);
    println!(
        "{} replies fenced, {exact_matches} of them without a byte of slack; {written} writes by I/O threads; {} bytes of \
         stream; {:?}",
        with_barrier.len(),
        bytes.len(),
        began.elapsed()
    );
    assert!(
        with_barrier.len() >= REPLIES,
        "only {} replies",
        with_barrier.len()
    );
    assert!(
        written >= 1000,
        "{written} writes by I/O threads: they were hardly used"
    );
}

/// Starts the server `program`, and sends a barrier while a script keeps it busy. The server must return no offset until the script ends.
///
/// # Panics
/// When the busy server returns an offset.
pub async fn assert_no_offset_while_busy(program: &Path) {
    let server = Server::start_program(program, &["--lua-time-limit", "20"]).await;
    let mut scripts = RespConnection::connect(server.port).await;
    let mut bytes = BytesMut::new();
    redoubt_tests::encode_args(&["EVAL", "while true do end", "0"], &mut bytes);
    let mut control = RespConnection::connect(server.port).await;
    control.call(&["PING"]).await;
    scripts.send(&bytes).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    let reply = control.try_call(&["INFO", "replication"]).await;
    assert_eq!(classify_barrier_reply(&reply), BarrierReply::Busy, "{reply:?}");
    control.call(&["SCRIPT", "KILL"]).await;
    assert!(scripts.read_reply().await.as_error().is_some());
    let reply = control.try_call(&["INFO", "replication"]).await;
    assert!(
        matches!(classify_barrier_reply(&reply), BarrierReply::Master { .. }),
        "{reply:?}"
    );
}

/// Sends barriers, one at a time, whenever recorded effects wait for a barrier.
async fn send_barriers(port: u16, replid: ReplId, revealed: Arc<RevealedEffects>) {
    let mut wire = RespConnection::connect(port).await;
    let (_, mut last) = wire.position().await;
    loop {
        // A barrier covers only the effects that were recorded before it was sent.
        let awaiting_barrier = std::mem::take(&mut *revealed.awaiting_barrier.lock().unwrap());
        if awaiting_barrier.is_empty() {
            if revealed.done.load(Ordering::SeqCst) {
                return;
            }
            revealed.new_effect.notified().await;
            continue;
        }
        let reply = wire.try_call(&["INFO", "replication"]).await;
        let BarrierReply::Master { replid: now, offset } = classify_barrier_reply(&reply) else {
            panic!("{reply:?} is no fence");
        };
        assert_eq!(now, replid);
        let barrier_offset = if planted::on("fence_from_before_the_reply") {
            last
        } else {
            offset
        };
        last = offset;
        let mut with_barrier = revealed.with_barrier.lock().unwrap();
        with_barrier.extend(
            awaiting_barrier
                .into_iter()
                .map(|effect| (effect, barrier_offset)),
        );
    }
}

/// Records each published message when it arrives.
async fn record_messages(mut wire: RespConnection, revealed: Arc<RevealedEffects>) {
    loop {
        let message = wire.read_reply().await;
        let token = message.as_array().and_then(|m| m.get(2)?.as_str());
        revealed.add(Effect {
            names: &["PUBLISH"],
            token: token.expect("a message").to_owned(),
        });
    }
}

/// Sends batches of a few commands until all clients together have recorded enough replies.
async fn client(port: u16, number: u64, revealed: Arc<RevealedEffects>) {
    let mut wire = RespConnection::connect(port).await;
    let waiting = RespConnection::connect(port).await;
    let (awaited_tokens, expected) = tokio::sync::mpsc::unbounded_channel();
    let popping = tokio::spawn(pop_elements(waiting, expected, Arc::clone(&revealed)));
    let (mut n, mut batches) = (number, 0);
    let mut expiring = VecDeque::new();
    while revealed.count.load(Ordering::SeqCst) < REPLIES + 1000 {
        batches += 1;
        let mut batch = Batch::default();
        for _ in 0..1 + (number + batches) % 4 {
            n += 1;
            let token = format!("<{number}.{n}>");
            if Batch::is_awaited(n) {
                awaited_tokens.send(token.clone()).expect("it is read");
            }
            let old = (Batch::expires(n) && expiring.len() > 2)
                .then(|| expiring.pop_front())
                .flatten();
            batch.add(n, &token, old.as_deref());
            if Batch::expires(n) {
                expiring.push_back(token);
            }
        }
        wire.send(&batch.bytes).await;
        for expected in batch.replies {
            let reply = wire.read_reply().await;
            let when = expected.effect.as_ref().map(|(when, _)| *when);
            let reveals_effect = match (&reply, when) {
                (Value::Error(_), Some(RevealingReply::Error)) => true,
                (Value::Error(_), _) => panic!("{}: {reply:?}", expected.command),
                (Value::Null, Some(RevealingReply::Nil)) | (_, Some(RevealingReply::Success)) => true,
                _ => false,
            };
            if let (true, Some((_, effect))) = (reveals_effect, expected.effect) {
                revealed.add(effect);
            }
        }
    }
    drop(awaited_tokens);
    popping.await.expect("no panic");
}

/// Pops the element that the client pushes for each token.
async fn pop_elements(
    mut wire: RespConnection,
    mut tokens: tokio::sync::mpsc::UnboundedReceiver<String>,
    revealed: Arc<RevealedEffects>,
) {
    while let Some(token) = tokens.recv().await {
        let (bytes, effect) = Batch::blocking_pop(&token);
        wire.send(&bytes).await;
        let reply = wire.read_reply().await;
        assert!(reply.as_array().is_some_and(|a| a.len() == 2), "{reply:?}");
        revealed.add(effect);
    }
}

/// Finds each effect in the stream. Returns how many end exactly at their barrier's offset.
///
/// # Panics
/// When an effect is missing, or ends after its barrier's offset.
fn check_effects(stream: &[u8], from: Offset, with_barrier: &[(Effect, Offset)]) -> usize {
    let (mut ends, mut begin) = (BTreeMap::new(), 0);
    let mut transaction_ends = Vec::new();
    let scanned = StreamScanner::default().scan(stream, |transaction| transaction_ends.push(transaction.end));
    scanned.expect("a replication stream");
    for end in transaction_ends {
        for command in commands(&stream[begin..end]) {
            let command = command.expect("a command");
            let name = String::from_utf8_lossy(command.name()).to_ascii_uppercase();
            for token in command.args.iter().filter_map(|arg| token_of(arg)) {
                ends.insert((name.clone(), token.to_owned()), from.advance(end as u64));
            }
        }
        begin = end;
    }
    let mut exact_matches = 0;
    for (effect, barrier_offset) in with_barrier {
        let end = effect
            .names
            .iter()
            .filter_map(|name| ends.get(&((*name).to_owned(), effect.token.clone())))
            .max();
        let end = *end.unwrap_or_else(|| panic!("{effect:?} is not in the stream"));
        assert!(
            end <= *barrier_offset,
            "{effect:?} ends at {end}, and the fence that was asked for after its reply is {barrier_offset}"
        );
        exact_matches += usize::from(end == *barrier_offset);
    }
    exact_matches
}

/// Returns the token that `arg` contains, if any.
fn token_of(arg: &[u8]) -> Option<&str> {
    let begin = arg.iter().position(|b| *b == b'<')?;
    let length = arg[begin..].iter().position(|b| *b == b'>')?;
    std::str::from_utf8(&arg[begin..=begin + length]).ok()
}
