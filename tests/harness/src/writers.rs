//! Runs clients that append unique numbers (*tokens*) to lists, and clients that read those lists. The clients remember which tokens were
//! acknowledged or read.
//!
//! The clients run at full speed while a test waits for [`TokenWriters::wait_for_progress`], and for a moment afterwards. So writes are in
//! flight if the test then causes a fault. At other times each client pauses between commands, to leave the CPU to other tests.

use crate::{ensure, query, try_query};
use redis::aio::MultiplexedConnection;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// How long the clients stay at full speed after a test has waited for them.
const FULL_SPEED_DURATION: Duration = Duration::from_millis(400);
/// The time between two commands of a client that is not running at full speed.
const TICK: Duration = Duration::from_millis(40);

/// The results that the clients of a run recorded.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Tokens that were acknowledged, by list.
    pub acked: BTreeMap<String, Vec<u64>>,
    /// Tokens that some reader saw, by list.
    pub seen: BTreeMap<String, BTreeSet<u64>>,
    /// The number of connections that were closed or refused during a request.
    pub broken: u64,
    /// The longest time between two consecutive acknowledgements, across all clients.
    pub outage: Duration,
}

impl Outcome {
    /// Returns the number of acknowledged tokens.
    pub fn acked_count(&self) -> usize {
        self.acked.values().map(Vec::len).sum()
    }

    /// Asserts that a server holds every token that was acknowledged or read, exactly once and in its client's order.
    ///
    /// # Panics
    /// When a token is missing, duplicated or out of order.
    pub async fn assert_kept_by(&self, conn: &mut MultiplexedConnection) {
        let lists: BTreeSet<&String> = self.acked.keys().chain(self.seen.keys()).collect();
        for list in lists {
            let stored: Vec<u64> = query(conn, ("LRANGE", list, 0, -1)).await;
            assert!(
                stored.windows(2).all(|w| w[0] < w[1]),
                "{list} holds tokens twice or out of order: {stored:?}"
            );
            let stored: BTreeSet<u64> = stored.into_iter().collect();
            let acked = self.acked.get(list).into_iter().flatten();
            let lost: Vec<_> = acked.filter(|t| !stored.contains(t)).collect();
            assert!(lost.is_empty(), "{list}: acknowledged and lost: {lost:?}");
            let seen = self.seen.get(list).into_iter().flatten();
            let dirty: Vec<_> = seen.filter(|t| !stored.contains(t)).collect();
            assert!(dirty.is_empty(), "{list}: seen by a reader and lost: {dirty:?}");
        }
    }
}

/// A set of running clients.
pub struct TokenWriters {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<()>>,
}

/// The state that all clients of a run share.
struct Shared {
    port: u16,
    began: Instant,
    stop: AtomicBool,
    acked: AtomicU64,
    broken: AtomicU64,
    outcome: Mutex<Outcome>,
    last_ack: Mutex<Instant>,
    full_speed_until: Mutex<Instant>,
}

impl Shared {
    fn record_seen(&self, list: &str, tokens: Vec<u64>) {
        let seen = &mut self.outcome.lock().unwrap().seen;
        seen.entry(list.to_owned()).or_default().extend(tokens);
    }

    /// Waits for the next tick, unless the clients run at full speed. All clients wake together, so their writes share a journal entry.
    async fn wait_for_tick(&self) {
        if *self.full_speed_until.lock().unwrap() < Instant::now() {
            let into_tick = self.began.elapsed().as_micros() % TICK.as_micros();
            tokio::time::sleep(TICK - Duration::from_micros(into_tick as u64)).await;
        }
    }
}

impl TokenWriters {
    /// Starts `writers` clients that append tokens, and half as many clients that read. All of them connect to a proxy's `port`.
    pub fn start(port: u16, writers: usize, name: &str) -> TokenWriters {
        let now = Instant::now();
        let shared = Arc::new(Shared {
            port,
            began: now,
            stop: AtomicBool::default(),
            acked: AtomicU64::default(),
            broken: AtomicU64::default(),
            outcome: Mutex::default(),
            last_ack: Mutex::new(now),
            full_speed_until: Mutex::new(now),
        });
        let mut tasks = Vec::new();
        for w in 0..writers {
            tasks.push(tokio::spawn(write(shared.clone(), format!("tokens:{name}:{w}"))));
            if w % 2 == 0 {
                tasks.push(tokio::spawn(read(shared.clone(), format!("tokens:{name}:{w}"))));
            }
        }
        TokenWriters { shared, tasks }
    }

    /// Lets the clients run at full speed from now on, for at least `time`.
    pub fn full_speed_for(&self, time: Duration) {
        let mut until = self.shared.full_speed_until.lock().unwrap();
        *until = (*until).max(Instant::now() + time);
    }

    /// Returns the number of tokens acknowledged so far.
    pub fn acked(&self) -> u64 {
        self.shared.acked.load(Ordering::SeqCst)
    }

    /// Returns [`TokenWriters::acked`] as a function that another task can own.
    pub fn counter(&self) -> impl Fn() -> u64 + Send + 'static {
        let shared = Arc::clone(&self.shared);
        move || shared.acked.load(Ordering::SeqCst)
    }

    /// Returns the number of connections broken so far.
    pub fn broken(&self) -> u64 {
        self.shared.broken.load(Ordering::SeqCst)
    }

    /// Waits until the number of acknowledged tokens has grown by `more`.
    pub async fn wait_for_progress(&self, more: u64, timeout: Duration) {
        let from = self.acked();
        crate::eventually("acknowledged writes", timeout, || {
            self.full_speed_for(FULL_SPEED_DURATION);
            let now = self.acked();
            std::future::ready(ensure(now >= from + more, format!("{now} after {from}")))
        })
        .await;
    }

    /// Lets every client finish its current command, and returns the recorded results.
    pub async fn stop(mut self) -> Outcome {
        self.shared.stop.store(true, Ordering::SeqCst);
        for task in std::mem::take(&mut self.tasks) {
            tokio::time::timeout(Duration::from_secs(120), task)
                .await
                .expect("a client ends")
                .expect("no panic");
        }
        let mut outcome = std::mem::take(&mut *self.shared.outcome.lock().unwrap());
        outcome.broken = self.broken();
        outcome
    }
}

async fn connection(shared: &Shared) -> Option<MultiplexedConnection> {
    while !shared.stop.load(Ordering::SeqCst) {
        match crate::try_connect(shared.port).await {
            Ok(conn) => return Some(conn),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
    None
}

async fn write(shared: Arc<Shared>, list: String) {
    let mut token = 0u64;
    while let Some(mut conn) = connection(&shared).await {
        while !shared.stop.load(Ordering::SeqCst) {
            shared.wait_for_tick().await;
            // Each token is sent only once. A token without a reply may or may not be stored.
            token += 1;
            let pushed: redis::RedisResult<u64> = try_query(&mut conn, ("RPUSH", &list, token)).await;
            if pushed.is_err() {
                shared.broken.fetch_add(1, Ordering::SeqCst);
                break;
            }
            shared.acked.fetch_add(1, Ordering::SeqCst);
            let since = std::mem::replace(&mut *shared.last_ack.lock().unwrap(), Instant::now()).elapsed();
            let mut outcome = shared.outcome.lock().unwrap();
            outcome.outage = outcome.outage.max(since);
            outcome.acked.entry(list.clone()).or_default().push(token);
        }
    }
}

async fn read(shared: Arc<Shared>, list: String) {
    while let Some(mut conn) = connection(&shared).await {
        while !shared.stop.load(Ordering::SeqCst) {
            shared.wait_for_tick().await;
            let newest: redis::RedisResult<Vec<u64>> = try_query(&mut conn, ("LRANGE", &list, -3, -1)).await;
            let Ok(newest) = newest else {
                shared.broken.fetch_add(1, Ordering::SeqCst);
                break;
            };
            shared.record_seen(&list, newest);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}
