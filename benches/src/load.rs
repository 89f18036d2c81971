//! The load generator. It runs a fixed number of clients, each with a fixed pipeline depth, and records their latencies.
//!
//! One thread drives all clients, because the generator shares the machine's cores with the systems under test. A client writes its
//! requests in one call, and reads all available replies in another. Every reply is checked. A wrong reply stops its client and is
//! reported.

mod client;
mod commands;
mod login;
pub(crate) mod redis_benchmark;

pub(crate) use commands::key_name;
pub(crate) use login::{Login, PASSWORD, add_user};

use crate::cpu::{self, Processes, Times};
use crate::threads::{ThreadUse, Threads};
use client::{Client, SendSchedule};
use commands::Kind;
use hdrhistogram::Histogram;
use redoubt_env::net::tls::TlsNet;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The number of clients that connect at a time. It is below the accept backlog of every server.
const CONNECT_AT_ONCE: usize = 100;
/// How long all clients may take to connect, or to stop.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the clients keep sending after the measurement ends, so that the system is under full load until then.
const OVERTIME: Duration = Duration::from_millis(50);
/// The significant digits of a recorded latency.
const DIGITS: u8 = 3;
/// How many of every ten operations are writes, in a mixed load.
const WRITES_OF_TEN: u64 = 1;

/// The kinds of operations in a load, and their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Test {
    Set,
    Get,
    /// One SET to nine GETs, of the same keys.
    Mix,
    /// One SET to nine GETs of keys that nobody writes.
    Clean,
    /// One SET to 99 GETs, of the same keys.
    MostlyGet,
    /// MULTI, INCR, EXPIRE and EXEC.
    Transaction,
    /// One such transaction to nine GETs of other keys.
    Pool,
    /// Half of the clients add jobs with a transaction, and the others take them with BRPOP.
    Jobs,
}

impl Test {
    /// Picks the next operation from `random`. Returns whether the operation is a write, and its key, which is below `keys`.
    fn draw(self, random: u64, keys: u64) -> (bool, u64) {
        let (selector, key) = (random >> 40, random % keys);
        let writes = selector % 10 < WRITES_OF_TEN;
        match self {
            Test::Set | Test::Transaction | Test::Jobs => (true, key),
            Test::Get => (false, key),
            Test::Mix => (writes, key),
            Test::MostlyGet => (selector.is_multiple_of(100), key),
            Test::Clean | Test::Pool => (writes, if writes { key / 2 } else { keys / 2 + key / 2 }),
        }
    }
}

/// The parameters of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) test: Test,
    pub(crate) clients: usize,
    /// The number of requests that a client sends at once.
    pub(crate) pipeline: usize,
    /// The size of a value.
    pub(crate) bytes: usize,
    /// The total number of operations per second that the clients send. With `None`, each client sends again as soon as it has its replies.
    pub(crate) rate: Option<u32>,
    /// Whether the requests of a load with a rate arrive as a Poisson process. Otherwise they arrive at even intervals.
    pub(crate) is_random: bool,
}

impl Load {
    /// Returns a load without a pipeline or a rate.
    pub(crate) const fn new(test: Test, clients: usize, bytes: usize) -> Load {
        Load {
            test,
            clients,
            pipeline: 1,
            bytes,
            rate: None,
            is_random: false,
        }
    }

    pub(crate) fn pipelined(self, pipeline: usize) -> Load {
        Load { pipeline, ..self }
    }

    pub(crate) const fn at_rate(mut self, rate: u32) -> Load {
        self.rate = Some(rate);
        self
    }

    pub(crate) const fn at_random(mut self, rate: u32) -> Load {
        self.is_random = true;
        self.at_rate(rate)
    }

    /// Returns the load's name for a table.
    pub(crate) fn name(self) -> String {
        let test = match self.test {
            Test::Set => "SET",
            Test::Get => "GET",
            Test::Mix => "1 SET : 9 GET",
            Test::MostlyGet => "1 SET : 99 GET",
            Test::Clean => "1 SET : 9 GET of other keys",
            Test::Transaction => "MULTI, INCR, EXPIRE, EXEC",
            Test::Pool => "1 transaction : 9 GET of other keys",
            Test::Jobs => "jobs",
        };
        let rate = self.rate.map_or(String::new(), |rate| format!(", {rate}/s"));
        let (clients, pipeline, bytes) = (self.clients, self.pipeline, self.bytes);
        format!("{test}, {bytes} B, {clients} clients, pipeline {pipeline}{rate}")
    }
}

/// The system that receives a load.
#[derive(Clone, Copy)]
pub(crate) struct Target {
    pub(crate) address: SocketAddr,
    pub(crate) login: Login,
    /// Whether a client greets the server as redis-py does. It then uses RESP3.
    pub(crate) greets: bool,
    /// Whether a client sends `READONLY` after its login.
    pub(crate) sends_readonly: bool,
    /// The network for clients that use TLS.
    pub(crate) tls: Option<&'static TlsNet>,
    /// Whether a client sends `WAITAOF 1 1` after each pipeline that writes, and waits for its reply.
    pub(crate) waits: bool,
    /// The number of keys.
    pub(crate) keys: u64,
    /// The number of further keys, which don't exist. It must be 0 for a load that writes, and for clients that greet.
    pub(crate) missing_keys: u64,
    /// The keys' numbers, unless they simply count from 0.
    pub(crate) key_numbers: Option<&'static [u64]>,
}

impl Target {
    /// Returns a target on loopback whose clients are anonymous, and whose writes wait for no replica.
    pub(crate) fn local(port: u16, keys: u64) -> Target {
        Target {
            address: local(port),
            login: Login::Anonymous,
            greets: false,
            sends_readonly: false,
            tls: None,
            waits: false,
            keys,
            missing_keys: 0,
            key_numbers: None,
        }
    }

    /// Like [`Target::local`], for a shard that serves only these keys.
    pub(crate) fn with_keys(port: u16, numbers: &'static [u64]) -> Target {
        Target {
            key_numbers: Some(numbers),
            ..Target::local(port, numbers.len() as u64)
        }
    }

    fn key_number(&self, index: u64) -> u64 {
        self.key_numbers.map_or(index, |numbers| numbers[index as usize])
    }

    /// Makes the clients log in as the user that [`add_user`] creates.
    pub(crate) fn logged_in(mut self) -> Target {
        self.login = Login::User;
        self
    }

    pub(crate) fn with_greeting(self, greets: bool) -> Target {
        Target { greets, ..self }
    }
}

/// Returns the loopback address with this port.
pub(crate) fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// The duration of a load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The time before the measurement begins.
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
}

impl Timing {
    pub(crate) const fn without_warm_up(measured: Duration) -> Timing {
        let warm_up = Duration::ZERO;
        Timing { warm_up, measured }
    }
}

/// The result of a load.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    /// The number of completed operations.
    pub(crate) operations: u64,
    /// The same number, including the warm-up and the overtime.
    pub(crate) all_operations: u64,
    pub(crate) seconds: f64,
    /// The latencies of writes, in nanoseconds.
    pub(crate) sets: Histogram<u64>,
    /// The latencies of reads, in nanoseconds.
    pub(crate) gets: Histogram<u64>,
    /// The number of wrong replies and lost connections.
    pub(crate) wrong: u64,
    /// The description of the first such failure.
    pub(crate) first_wrong: Option<String>,
    /// The CPU time of each process, in microseconds per operation.
    pub(crate) cpu: Times,
    /// The resources that each thread used per operation. The busiest thread comes first.
    pub(crate) threads: Vec<ThreadUse>,
}

impl Run {
    /// Returns operations per second.
    pub(crate) fn per_second(&self) -> f64 {
        self.operations as f64 / self.seconds
    }

    /// Returns the latencies of writes and reads together.
    pub(crate) fn latencies(&self) -> Histogram<u64> {
        self.sets.clone() + &self.gets
    }
}

/// Returns the latency at `quantile`, in milliseconds.
pub(crate) fn ms(histogram: &Histogram<u64>, quantile: f64) -> f64 {
    histogram.value_at_quantile(quantile) as f64 / 1e6
}

/// The latencies and failures of all clients of a run.
struct LatencyRecorder {
    sets: Histogram<u64>,
    gets: Histogram<u64>,
    wrong: u64,
    first_wrong: Option<String>,
    /// Whether the clients must stop after their next replies.
    is_over: bool,
}

impl LatencyRecorder {
    fn new() -> Self {
        let histogram = || Histogram::new(DIGITS).expect("a number of digits that there is");
        LatencyRecorder {
            sets: histogram(),
            gets: histogram(),
            wrong: 0,
            first_wrong: None,
            is_over: false,
        }
    }

    fn record_latency(&mut self, kind: Kind, took: Duration) {
        let histogram = match kind {
            Kind::Set => &mut self.sets,
            Kind::Get => &mut self.gets,
        };
        *histogram += took.as_nanos() as u64;
    }

    fn operations(&self) -> u64 {
        self.sets.len() + self.gets.len()
    }

    fn wrong(&mut self, description: String) {
        self.wrong += 1;
        self.first_wrong.get_or_insert(description);
    }
}

/// A set of connected clients.
pub(crate) struct ClientSet(Vec<Client>);

impl ClientSet {
    /// Connects `count` clients, and checks that each is served.
    pub(crate) async fn connect(target: Target, count: usize) -> ClientSet {
        let all = async {
            let (mut clients, mut connecting) = (Vec::with_capacity(count), JoinSet::new());
            for n in 0..count {
                if connecting.len() == CONNECT_AT_ONCE
                    && let Some(client) = connecting.join_next().await
                {
                    clients.push(client.expect("no task fails"));
                }
                connecting.spawn(Client::connect(target, n as u64));
            }
            clients.extend(connecting.join_all().await);
            clients
        };
        let clients = tokio::time::timeout(CLIENT_TIMEOUT, all).await;
        ClientSet(
            clients.unwrap_or_else(|_| panic!("{count} clients are not served within {CLIENT_TIMEOUT:?}")),
        )
    }

    /// Splits off the clients from index `at` on.
    pub(crate) fn split_off(&mut self, at: usize) -> ClientSet {
        ClientSet(self.0.split_off(at))
    }

    /// Starts `load` on all clients for the `period`. With a rate, the clients take turns evenly.
    fn start(
        self,
        load: Load,
        target: Target,
        period: Range<Instant>,
        recorder: &Arc<Mutex<LatencyRecorder>>,
    ) -> JoinSet<Client> {
        let mut working = JoinSet::new();
        for (n, client) in self.0.into_iter().enumerate() {
            let schedule = load.rate.map(|rate| SendSchedule {
                next: period.start + Duration::from_secs_f64(n as f64 / f64::from(rate)),
                interval: Duration::from_secs_f64((load.clients * load.pipeline) as f64 / f64::from(rate)),
            });
            working.spawn(client.run_load(load, target, schedule, period.end, Arc::clone(recorder)));
        }
        working
    }

    /// Runs `load` on all clients, and then closes them. Records the CPU time of `processes` during the measurement.
    pub(crate) async fn run(self, load: Load, target: Target, timing: Timing, processes: &Processes) -> Run {
        self.run_load(load, target, timing, processes, || ()).await.0
    }

    /// Like [`Self::run`], but calls `at_end` when the measurement ends, and returns its result too.
    pub(crate) async fn run_load<T>(
        self,
        load: Load,
        target: Target,
        timing: Timing,
        processes: &Processes,
        at_end: impl FnOnce() -> T,
    ) -> (Run, T) {
        assert_eq!(self.0.len(), load.clients, "the load has as many clients");
        let recorder = Arc::new(Mutex::new(LatencyRecorder::new()));
        let began = Instant::now();
        let end = began + timing.warm_up + timing.measured;
        let working = self.start(load, target, began..end + OVERTIME, &recorder);
        tokio::time::sleep(timing.warm_up).await;
        let lock = || recorder.lock().expect("no client has failed");
        let take_records = || std::mem::replace(&mut *lock(), LatencyRecorder::new());
        let threads = Threads::sample(processes);
        let (before, first) = (cpu::times(processes), Instant::now());
        let warm = take_records();
        tokio::time::sleep_until(end.into()).await;
        let measured = take_records();
        let (seconds, after, end_sample) = (first.elapsed().as_secs_f64(), cpu::times(processes), at_end());
        let operations = measured.operations();
        let threads = Threads::sample(processes).per_operation(&threads, operations);
        let ended = tokio::time::timeout(CLIENT_TIMEOUT, working.join_all()).await;
        ended.unwrap_or_else(|_| panic!("{}: clients wait for answers for {CLIENT_TIMEOUT:?}", load.name()));
        let late = take_records();
        let run = Run {
            operations,
            all_operations: operations + warm.operations() + late.operations(),
            seconds,
            sets: measured.sets,
            gets: measured.gets,
            wrong: warm.wrong + measured.wrong + late.wrong,
            first_wrong: warm.first_wrong.or(measured.first_wrong).or(late.first_wrong),
            cpu: cpu::per_operation(&before, &after, operations),
            threads,
        };
        (run, end_sample)
    }

    /// Runs `load` for as long as `work` takes. Returns the latencies of all operations, and the result of `work`.
    ///
    /// # Errors
    /// When a reply is wrong, or a connection is lost.
    pub(crate) async fn run_during<T>(
        self,
        load: Load,
        target: Target,
        work: impl Future<Output = T>,
    ) -> Result<(Histogram<u64>, T), String> {
        let recorder = Arc::new(Mutex::new(LatencyRecorder::new()));
        let began = Instant::now();
        let never = began + Duration::from_secs(u32::MAX.into());
        let working = self.start(load, target, began..never, &recorder);
        let result = work.await;
        // The slowest operation may still wait for its reply.
        recorder.lock().expect("no client has failed").is_over = true;
        let ended = tokio::time::timeout(CLIENT_TIMEOUT, working.join_all()).await;
        ended.map_err(|_| format!("clients wait for answers for {CLIENT_TIMEOUT:?}"))?;
        let mut recorded = recorder.lock().expect("no client has failed");
        match recorded.first_wrong.take() {
            Some(wrong) => Err(wrong),
            None => Ok((recorded.sets.clone() + &recorded.gets, result)),
        }
    }
}

/// Gives every key of `target` a value of `bytes` bytes.
pub(crate) async fn fill(target: Target, bytes: usize) {
    let mut client = Client::connect(target, 0).await;
    let filled = client.fill(target, bytes).await;
    filled.unwrap_or_else(|error| panic!("keys can't be written: {error}"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Answers `PING` and `SET`, and counts the connections that have closed.
    async fn serve(listener: tokio::net::TcpListener, closed: Arc<AtomicUsize>) {
        while let Ok((mut client, _)) = listener.accept().await {
            let closed = Arc::clone(&closed);
            tokio::spawn(async move {
                let mut reply = "+PONG\r\n";
                while let Ok(1..) = client.read(&mut [0; 1024]).await {
                    client.write_all(reply.as_bytes()).await.unwrap();
                    reply = "+OK\r\n";
                }
                closed.fetch_add(1, Ordering::Relaxed);
            });
        }
    }

    #[tokio::test]
    async fn paced_clients_stay_connected_until_all_is_measured() {
        let listener = tokio::net::TcpListener::bind(local(0)).await.expect("a port");
        let target = Target::local(listener.local_addr().expect("its address").port(), 1);
        let closed = Arc::new(AtomicUsize::new(0));
        tokio::spawn(serve(listener, Arc::clone(&closed)));
        // At this rate, only the first client is scheduled to send before the run ends.
        let load = Load::new(Test::Set, 3, 100).at_rate(1);
        let timing = Timing::without_warm_up(Duration::from_millis(200));
        let client_set = ClientSet::connect(target, load.clients).await;
        let count = || closed.load(Ordering::Relaxed);
        let (run, closed) = client_set.run_load(load, target, timing, &[], count).await;
        assert_eq!((run.first_wrong, closed), (None, 0));
    }

    #[test]
    fn the_clean_test_never_writes_the_keys_that_it_reads() {
        let mut writes = 0;
        for i in 0..10_000_u64 {
            let random = i.wrapping_mul(0x9E37_79B9_7F4A_7C15);
            let (write, key) = Test::Clean.draw(random, 1000);
            assert_eq!(write, key < 500, "key {key}");
            assert!(key < 1000);
            writes += u64::from(write);
        }
        assert!((900..1100).contains(&writes), "{writes} of 10,000");
    }
}
