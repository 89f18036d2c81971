//! Tests the assumption behind held replies, on a stock server without Redoubt. A *barrier* is an `INFO replication`. If a barrier is sent
//! after a reply has arrived, its offset covers every effect that the reply depends on.
//!
//! Many clients send commands of many kinds, each with a unique token, and record each reply when it arrives. One task sends barriers, and
//! each barrier covers the replies recorded before it was sent. Another task acts as a replica and keeps the server's stream. Finally, the
//! test finds each token's transaction in that stream, and checks that it ends at or before the barrier's offset.
#![allow(
    unreachable_pub,
    reason = "part of a test binary; what fails here fails a test"
)]

mod load;
pub mod wire;

use bytes::BytesMut;
use load::{Batch, Effect, When};
use redoubt_env::planted;
use redoubt_resp::info::{FenceAnswer, fence_of, parse_info};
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
use wire::{Stream, Wire};

/// The minimum number of replies that get a barrier.
const REPLIES: usize = 100_000;
/// Enough clients to make every version use its I/O threads.
const CLIENTS: u64 = 64;
/// A timeout that is long enough for any machine.
const IN_TIME: Duration = Duration::from_secs(120);

/// The effects that replies have revealed. Each effect first waits for a barrier, and is then stored with that barrier's offset.
#[derive(Default)]
struct Notes {
    told: Mutex<Vec<Effect>>,
    fenced: Mutex<Vec<(Effect, Offset)>>,
    count: AtomicUsize,
    more: Notify,
    done: AtomicBool,
}

impl Notes {
    fn add(&self, effect: Effect) {
        self.told.lock().unwrap().push(effect);
        self.count.fetch_add(1, Ordering::SeqCst);
        self.more.notify_one();
    }
}

/// Starts the server `program` with I/O threads, and checks the barriers of at least [`REPLIES`] replies.
///
/// # Panics
/// When a barrier's offset is too low, or the server did not use its threads.
pub async fn holds(program: &Path) {
    let args =
        words_of("--io-threads 4 --repl-backlog-size 1gb --repl-backlog-ttl 0 --repl-diskless-sync-delay 0");
    let server = Server::start_program(program, &args).await;
    let mut control = Wire::connect(server.port).await;
    let limit = ["CONFIG", "SET", "client-output-buffer-limit", "replica 0 0 0"];
    control.call(&limit).await;
    let library =
        "#!lua name=lib\nredis.register_function('put', function(k) return redis.call('SET', k[1], 1) end)";
    control.call(&["FUNCTION", "LOAD", library]).await;
    let stream = Stream::attach(server.port, &mut control).await;
    let (replid, _) = control.position().await;

    let (began, notes) = (Instant::now(), Arc::new(Notes::default()));
    let fences = tokio::spawn(fences(server.port, replid, Arc::clone(&notes)));
    let mut news = Wire::connect(server.port).await;
    news.call(&["SUBSCRIBE", "news"]).await;
    let news = tokio::spawn(messages(news, Arc::clone(&notes)));
    let clients = (0..CLIENTS).map(|n| tokio::spawn(client(server.port, n, Arc::clone(&notes))));
    let clients: Vec<_> = clients.collect();
    for client in clients {
        let ended = tokio::time::timeout(IN_TIME, client).await;
        ended.expect("the clients end in time").expect("no panic");
    }
    notes.done.store(true, Ordering::SeqCst);
    notes.more.notify_one();
    fences.await.expect("no panic");
    news.abort();

    let (_, end) = control.position().await;
    let bytes = stream.until(end).await;
    let stats = control.call(&["INFO", "stats"]).await;
    let written = parse_info(stats.as_bytes().unwrap()).number("io_threaded_writes_processed");
    let written = written.expect("the server counts what its threads write");
    let fenced = std::mem::take(&mut *notes.fenced.lock().unwrap());
    let tight = check(&bytes, stream.from, &fenced);
    println!(
        "{} replies fenced, {tight} of them without a byte of slack; {written} writes by I/O threads; {} bytes of \
         stream; {:?}",
        fenced.len(),
        bytes.len(),
        began.elapsed()
    );
    assert!(fenced.len() >= REPLIES, "only {} replies", fenced.len());
    assert!(
        written >= 1000,
        "{written} writes by I/O threads: they were hardly used"
    );
}

/// Starts the server `program`, and sends a barrier while a script keeps it busy. The server must return no offset until the script ends.
///
/// # Panics
/// When the busy server returns an offset.
pub async fn not_while_busy(program: &Path) {
    let server = Server::start_program(program, &["--lua-time-limit", "20"]).await;
    let mut scripts = Wire::connect(server.port).await;
    let mut bytes = BytesMut::new();
    wire::put(&["EVAL", "while true do end", "0"], &mut bytes);
    let mut control = Wire::connect(server.port).await;
    control.call(&["PING"]).await;
    scripts.send(&bytes).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    let answer = control.ask(&["INFO", "replication"]).await;
    assert_eq!(fence_of(&answer), FenceAnswer::Busy, "{answer:?}");
    control.call(&["SCRIPT", "KILL"]).await;
    assert!(scripts.answer().await.as_error().is_some());
    let answer = control.ask(&["INFO", "replication"]).await;
    assert!(
        matches!(fence_of(&answer), FenceAnswer::Master { .. }),
        "{answer:?}"
    );
}

/// Sends barriers, one at a time, whenever recorded effects wait for a barrier.
async fn fences(port: u16, replid: ReplId, notes: Arc<Notes>) {
    let mut wire = Wire::connect(port).await;
    let (_, mut last) = wire.position().await;
    loop {
        // A barrier covers only the effects that were recorded before it was sent.
        let told = std::mem::take(&mut *notes.told.lock().unwrap());
        if told.is_empty() {
            if notes.done.load(Ordering::SeqCst) {
                return;
            }
            notes.more.notified().await;
            continue;
        }
        let answer = wire.ask(&["INFO", "replication"]).await;
        let FenceAnswer::Master { replid: now, offset } = fence_of(&answer) else {
            panic!("{answer:?} is no fence");
        };
        assert_eq!(now, replid);
        let fence = if planted::on("fence_from_before_the_reply") {
            last
        } else {
            offset
        };
        last = offset;
        let mut fenced = notes.fenced.lock().unwrap();
        fenced.extend(told.into_iter().map(|effect| (effect, fence)));
    }
}

/// Records each published message when it arrives.
async fn messages(mut wire: Wire, notes: Arc<Notes>) {
    loop {
        let message = wire.answer().await;
        let token = message.as_array().and_then(|m| m.get(2)?.as_str());
        notes.add(Effect {
            names: &["PUBLISH"],
            token: token.expect("a message").to_owned(),
        });
    }
}

/// Sends batches of a few commands until all clients together have recorded enough replies.
async fn client(port: u16, number: u64, notes: Arc<Notes>) {
    let mut wire = Wire::connect(port).await;
    let waiting = Wire::connect(port).await;
    let (waits, expected) = tokio::sync::mpsc::unbounded_channel();
    let popping = tokio::spawn(pops(waiting, expected, Arc::clone(&notes)));
    let (mut n, mut batches) = (number, 0);
    let mut expiring = VecDeque::new();
    while notes.count.load(Ordering::SeqCst) < REPLIES + 1000 {
        batches += 1;
        let mut batch = Batch::default();
        for _ in 0..1 + (number + batches) % 4 {
            n += 1;
            let token = format!("<{number}.{n}>");
            if Batch::is_awaited(n) {
                waits.send(token.clone()).expect("it is read");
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
        for expected in batch.answers {
            let answer = wire.answer().await;
            let when = expected.effect.as_ref().map(|(when, _)| *when);
            let is = match (&answer, when) {
                (Value::Error(_), Some(When::Error)) => true,
                (Value::Error(_), _) => panic!("{}: {answer:?}", expected.command),
                (Value::Null, Some(When::Nil)) | (_, Some(When::Done)) => true,
                _ => false,
            };
            if let (true, Some((_, effect))) = (is, expected.effect) {
                notes.add(effect);
            }
        }
    }
    drop(waits);
    popping.await.expect("no panic");
}

/// Pops the element that the client pushes for each token.
async fn pops(mut wire: Wire, mut tokens: tokio::sync::mpsc::UnboundedReceiver<String>, notes: Arc<Notes>) {
    while let Some(token) = tokens.recv().await {
        let (bytes, effect) = Batch::waits(&token);
        wire.send(&bytes).await;
        let answer = wire.answer().await;
        assert!(answer.as_array().is_some_and(|a| a.len() == 2), "{answer:?}");
        notes.add(effect);
    }
}

/// Finds each effect in the stream. Returns how many end exactly at their barrier's offset.
///
/// # Panics
/// When an effect is missing, or ends after its barrier's offset.
fn check(stream: &[u8], from: Offset, fenced: &[(Effect, Offset)]) -> usize {
    let (mut ends, mut begin) = (BTreeMap::new(), 0);
    let mut groups = Vec::new();
    let scanned = StreamScanner::default().scan(stream, |group| groups.push(group.end));
    scanned.expect("a replication stream");
    for end in groups {
        for command in commands(&stream[begin..end]) {
            let command = command.expect("a command");
            let name = String::from_utf8_lossy(command.name()).to_ascii_uppercase();
            for token in command.args.iter().filter_map(|arg| token_of(arg)) {
                ends.insert((name.clone(), token.to_owned()), from.advance(end as u64));
            }
        }
        begin = end;
    }
    let mut tight = 0;
    for (effect, fence) in fenced {
        let end = effect
            .names
            .iter()
            .filter_map(|name| ends.get(&((*name).to_owned(), effect.token.clone())))
            .max();
        let end = *end.unwrap_or_else(|| panic!("{effect:?} is not in the stream"));
        assert!(
            end <= *fence,
            "{effect:?} ends at {end}, and the fence that was asked for after its reply is {fence}"
        );
        tight += usize::from(end == *fence);
    }
    tight
}

/// Returns the token in an argument.
fn token_of(arg: &[u8]) -> Option<&str> {
    let begin = arg.iter().position(|b| *b == b'<')?;
    let length = arg[begin..].iter().position(|b| *b == b'>')?;
    std::str::from_utf8(&arg[begin..=begin + length]).ok()
}
