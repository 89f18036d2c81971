//! Writes a dataset, and then overwrites its keys.
//!
//! The writes are numbered, and the number alone decides the key and the value. So the benchmark can check a value, or repeat a write on
//! another server. The values are random text, because a server compresses its RDB. The values of [`crate::load`] repeat one byte.

use super::dataset::Dataset;
use crate::load::{key_name, local};
use bytes::BytesMut;
use redoubt_resp::stream::encode_command;
use redoubt_tests::{Random, connect, ensure, query};
use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A prime above every number of keys. Steps of this length visit each key once, before they visit any key again.
const STRIDE: u64 = 2_654_435_761;
/// The number of places in the text at which a value may begin.
const TEXT_STARTS: u64 = 1 << 20;
const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789";
/// At full speed, a batch has this many bytes of values.
const BATCH_BYTES: u64 = 100_000;
/// At full speed, this many batches wait for their replies. The replies fit into a socket's buffer, so sending never blocks for ever.
const BATCHES_IN_FLIGHT: usize = 8;
/// The number of latest writes whose values are checked.
const CHECKED_WRITES: u64 = 500;
const FULL_RATE_FOR: Duration = Duration::from_secs(5);
/// At a fixed rate, the writer pauses this long, and then sends the writes that are due.
const RATE_STEP: Duration = Duration::from_millis(5);
const OK: &[u8] = b"+OK\r\n";

pub(super) struct Writer {
    pub(super) dataset: Dataset,
    /// The port of the proxy that gets the writes.
    pub(super) port: u16,
    text: String,
    sent: Cell<u64>,
}

impl Writer {
    pub(super) fn new(dataset: Dataset, port: u16) -> Writer {
        let mut random = Random::new(1, 0);
        let text = (0..TEXT_STARTS + dataset.value_bytes()).map(|_| char::from(random.pick(LETTERS)));
        Writer {
            dataset,
            port,
            text: text.collect(),
            sent: Cell::new(0),
        }
    }

    /// Returns the number of writes so far.
    pub(super) fn sent(&self) -> u64 {
        self.sent.get()
    }

    fn key(&self, write: u64) -> String {
        let keys = self.dataset.keys();
        key_name((write % keys) * STRIDE % keys)
    }

    fn value(&self, write: u64) -> &str {
        let start = write.wrapping_mul(STRIDE) % TEXT_STARTS;
        &self.text[start as usize..(start + self.dataset.value_bytes()) as usize]
    }

    /// Appends the commands of `writes` to `out`.
    pub(super) fn encode(&self, writes: Range<u64>, out: &mut BytesMut) {
        for write in writes {
            encode_command(
                &[b"SET", self.key(write).as_bytes(), self.value(write).as_bytes()],
                out,
            );
        }
    }

    /// Sends the next `count` writes at full speed, on one connection. Returns when all are acknowledged.
    pub(super) async fn write(&self, count: u64) -> Result<(), String> {
        let (end, batch) = (self.sent() + count, BATCH_BYTES / self.dataset.value_bytes());
        self.run_client(BATCHES_IN_FLIGHT, || batch.min(end - self.sent()))
            .await
    }

    /// Writes at full speed for a while, and returns the writes per second.
    pub(super) async fn full_rate(&self) -> Result<f64, String> {
        let (began, first, batch) = (
            Instant::now(),
            self.sent(),
            BATCH_BYTES / self.dataset.value_bytes(),
        );
        let batch_size = || batch * u64::from(began.elapsed() < FULL_RATE_FOR);
        self.run_client(BATCHES_IN_FLIGHT, batch_size).await?;
        Ok((self.sent() - first) as f64 / began.elapsed().as_secs_f64())
    }

    /// Sends `rate` writes per second, while `goes_on` holds.
    pub(super) async fn write_at(&self, rate: f64, goes_on: impl Fn() -> bool) -> Result<(), String> {
        let (began, first) = (Instant::now(), self.sent());
        while goes_on() {
            tokio::time::sleep(RATE_STEP).await;
            let due = first + (rate * began.elapsed().as_secs_f64()) as u64;
            self.write((due - self.sent()).min(rate as u64)).await?;
        }
        Ok(())
    }

    /// Sends batches of `batch_size()` writes on a new connection, until that size is 0. At most `in_flight_max` batches wait for replies.
    pub(super) async fn run_client(
        &self,
        in_flight_max: usize,
        batch_size: impl Fn() -> u64,
    ) -> Result<(), String> {
        let sent = self.send_batches(in_flight_max, batch_size).await;
        sent.map_err(|e| format!("a write failed: {e}"))
    }

    async fn send_batches(&self, in_flight_max: usize, batch_size: impl Fn() -> u64) -> io::Result<()> {
        let mut stream = TcpStream::connect(local(self.port)).await?;
        stream.set_nodelay(true)?;
        let (mut out, mut replies, mut in_flight) = (BytesMut::new(), Vec::new(), VecDeque::new());
        loop {
            let count = batch_size();
            if count > 0 {
                let first = self.sent.replace(self.sent() + count);
                out.clear();
                self.encode(first..first + count, &mut out);
                stream.write_all(&out).await?;
                in_flight.push_back(count as usize);
                if in_flight.len() < in_flight_max {
                    continue;
                }
            }
            let Some(oldest) = in_flight.pop_front() else {
                return Ok(());
            };
            replies.resize(oldest * OK.len(), 0_u8);
            stream.read_exact(&mut replies).await?;
            if let Some(wrong) = replies.chunks(OK.len()).position(|reply| reply != OK) {
                let reply = String::from_utf8_lossy(&replies[wrong * OK.len()..]);
                return Err(io::Error::other(format!("the reply is {reply:.200}")));
            }
        }
    }

    /// Checks the values of the latest writes, which [`Writer::write`] must have sent.
    pub(super) async fn check_latest_values(&self) -> Result<(), String> {
        let writes = self.sent() - CHECKED_WRITES..self.sent();
        let keys = Vec::from_iter(writes.clone().map(|write| self.key(write)));
        let found: Vec<Option<String>> = query(&mut connect(self.port).await, ("MGET", keys)).await;
        let written = writes.map(|write| Some(self.value(write)));
        let are_kept = found.iter().map(|value| value.as_deref()).eq(written);
        ensure(are_kept, "an acknowledged write is lost".to_owned())
    }
}
