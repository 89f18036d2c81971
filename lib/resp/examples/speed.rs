//! Measures the scanners on pipelined small SETs and their replies. It prints MB/s and nanoseconds per command for each scanner. Run it
//! with `cargo run --release -p redoubt-resp --example speed`.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a stopwatch on a single thread"
)]

use bytes::BytesMut;
use redoubt_resp::reply::{ReplyRewriter, ReplyScanner};
use redoubt_resp::request::{RequestEvent, RequestScanner};
use redoubt_resp::stream::{StreamScanner, commands, encode_command};
use std::hint::black_box;
use std::time::Instant;

/// Commands in one round.
const COMMANDS: usize = 100_000;
const ROUNDS: u32 = 20;
/// Bytes of one read from a socket.
const CHUNK: usize = 64 * 1024;

fn measure(name: &str, bytes: &[u8], mut round: impl FnMut(&[u8]) -> usize) {
    let mut best = f64::MAX;
    for _ in 0..ROUNDS {
        let begin = Instant::now();
        let seen = black_box(round(black_box(bytes)));
        best = best.min(begin.elapsed().as_secs_f64());
        assert_eq!(seen, COMMANDS, "{name}");
    }
    let (rate, ns) = (bytes.len() as f64 / 1e6 / best, best * 1e9 / COMMANDS as f64);
    println!("{name:<44} {rate:>7.0} MB/s {ns:>6.1} ns each");
}

fn count_requests(input: &[u8], chunk: usize) -> usize {
    let mut scanner = RequestScanner::new();
    let mut buffer = BytesMut::with_capacity(chunk);
    let mut ended = 0;
    for part in input.chunks(chunk) {
        buffer.extend_from_slice(part);
        while let Some(event) = scanner.next(&mut buffer).unwrap() {
            match event {
                RequestEvent::Head(head) => drop(black_box(head)),
                RequestEvent::Body { bytes, last } => {
                    black_box(bytes);
                    ended += usize::from(last);
                }
            }
        }
    }
    ended
}

fn main() {
    for size in [3, 100, 4096] {
        let (mut sets, value) = (BytesMut::new(), vec![b'x'; size]);
        for i in 0..COMMANDS {
            encode_command(&[b"SET", format!("key:{i:012}").as_bytes(), &value], &mut sets);
        }
        measure(&format!("stream, SET of {size} B"), &sets, |bytes| {
            let (mut scanner, mut transactions) = (StreamScanner::default(), 0);
            for part in bytes.chunks(CHUNK) {
                scanner.scan(part, |_| transactions += 1).unwrap();
            }
            transactions
        });
        measure(&format!("stream::commands, SET of {size} B"), &sets, |bytes| {
            commands(bytes).count()
        });
        for chunk in [CHUNK, 2048] {
            let name = format!("request, SET of {size} B, {} KiB reads", chunk / 1024);
            measure(&name, &sets, |bytes| count_requests(bytes, chunk));
        }
    }
    let oks = b"+OK\r\n".repeat(COMMANDS);
    let bulks = format!("$100\r\n{}\r\n", "x".repeat(100)).repeat(COMMANDS);
    for (name, bytes) in [("+OK", &oks[..]), ("bulk of 100 B", bulks.as_bytes())] {
        measure(&format!("reply, {name}"), bytes, |bytes| {
            let (mut scanner, mut frames) = (ReplyScanner::new(), 0);
            for part in bytes.chunks(CHUNK) {
                scanner.scan(part, |_| frames += 1).unwrap();
            }
            frames
        });
        measure(&format!("reply rewritten, {name}"), bytes, |bytes| {
            let (mut rewriter, mut frames) = (ReplyRewriter::new("rdbt:"), 0);
            let mut out = BytesMut::with_capacity(CHUNK);
            for part in bytes.chunks(CHUNK) {
                out.clear();
                rewriter
                    .rewrite(part, &mut out, |_| None, |_| frames += 1)
                    .unwrap();
            }
            frames
        });
    }
}
