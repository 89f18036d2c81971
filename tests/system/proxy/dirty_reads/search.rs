//! Runs a *hunt*: a randomized search for dirty reads. Writers and readers run at full speed while nodes, master and proxy are killed and
//! suspended. No client may read data that the final journal lacks. Also, once any client knows a version of the data, no later read may
//! return an older version.
//!
//! The clients work on *registers*. A register is one key, or several keys that are written together. The versions of a register are
//! numbered.
//!
//! | module | job |
//! |---|---|
//! | `shapes` | Defines the registers and their writes |
//! | `reads` | Defines the ways to read a register |
//! | `shared_state` | Decides which versions a read may return |
//! | `clients`, `listeners`, `wire` | Write, read and subscribe |
//! | `chaos` | Injects faults |
//! | `journal` | Checks the final journal |
//!
//! The seed determines all random choices, but not their timing.
#![allow(
    unreachable_pub,
    reason = "part of a test binary; what fails here fails a test"
)]

mod chaos;
mod clients;
mod journal;
mod listeners;
mod reads;
mod shapes;
mod shared_state;
mod wire;

use chaos::Chaos;
use clients::Client;
use redoubt_tests::{DevCluster, Options, Random, ensure, eventually};
use shapes::Shape;
use shared_state::SharedState;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// The number of databases on each server. A register that is flushed or swapped gets its own databases, which are never reused.
const DATABASES: u64 = 4096;
/// The time allowed for an outage, a failover and a few thousand operations on two shared cores.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// The number of reads that must be answered between two faults.
const READS_BETWEEN_FAULTS: u64 = 8_000;
/// The registers of each busy writer. Busy writers never pause.
const BUSY_WRITERS: [&[Shape]; 6] = [
    &[Shape::Text, Shape::Text],
    &[Shape::Hash, Shape::Sorted],
    &[Shape::List, Shape::Set],
    &[Shape::Stream, Shape::Count],
    &[Shape::MultiKey, Shape::Deadline],
    &[Shape::Flush, Shape::Swap, Shape::Moved],
];
/// The registers of each calm writer. Calm writers pause, so their keys stay unchanged for a while.
const CALM_WRITERS: [&[Shape]; 4] = [
    &[Shape::Text, Shape::Hash, Shape::List, Shape::Set, Shape::Sorted],
    &[Shape::Stream, Shape::Count, Shape::MultiKey, Shape::Deadline],
    &[Shape::Flush, Shape::Swap, Shape::Moved],
    &[Shape::Notification, Shape::MultiKey],
];

/// The settings of a hunt.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The seed for all random choices.
    pub seed: u64,
    /// The minimum number of reads.
    pub reads: u64,
    /// The minimum number of faults.
    pub faults: u64,
    /// Whether clients share connections to the server.
    pub shared: bool,
    /// Whether some writes may touch any key, as FLUSHDB does. The proxy then holds every read until a commit.
    pub has_whole_db_writes: bool,
}

/// Runs a hunt and prints its statistics.
///
/// # Panics
/// At the first read that breaks a guarantee.
pub async fn hunt(plan: Plan) {
    println!("{plan:?}");

    // The proxy can prove that a read is current by its lease or by a quorum, and the hunts cover both ways. With the lease, a read needs
    // no quorum round if its keys have no uncommitted writes. The reply then leaves as early as possible.
    let reads = if plan.shared { "lease" } else { "quorum" };
    let proxy = format!("--shared-upstream={} --reads={reads}", plan.shared);
    let server = format!("--databases {DATABASES} --notify-keyspace-events Kg$x");
    let options = Options::default().restart("300ms").flags("proxy", &proxy);
    let mut cluster = DevCluster::start(options.flags("master", &server).flags("replica", &server)).await;
    let state = Arc::new(SharedState::new());
    let clients = start(&state, cluster.port("proxy-1"), plan);
    let mut chaos = Chaos::new(Random::new(plan.seed, 0));
    let begun = Instant::now();
    progress(&state, &clients, READS_BETWEEN_FAULTS).await;
    while chaos.count() < plan.faults || state.reads.load(Ordering::SeqCst) < plan.reads {
        let fault = chaos.next();
        let at = Instant::now();
        chaos.inject(fault, &cluster).await;
        progress(&state, &clients, READS_BETWEEN_FAULTS).await;
        if plan.reads > 1_000_000 {
            let reads = state.reads.load(Ordering::SeqCst);
            eprintln!(
                "{:.0?}: {reads} reads; {fault:?}, for {:.1?}",
                begun.elapsed(),
                at.elapsed()
            );
        }
    }
    state.stop_clients();
    for client in clients {
        let ended = tokio::time::timeout(RECOVERY_TIMEOUT * 2, client).await;
        ended.expect("a client ends").expect("no panic");
    }
    let took = begun.elapsed();
    assert_eq!(state.failure(), None);
    let held = journal::assert_holds_all(&cluster.journal(), &state).await;
    let load = |count: &std::sync::atomic::AtomicU64| count.load(Ordering::SeqCst);
    println!(
        "{} reads in {took:.0?} ({:.0} a second), which showed {} versions; {} messages and notifications; {} versions \
         acknowledged, {held} in the journal; {} connections closed; {:?}",
        load(&state.reads),
        load(&state.reads) as f64 / took.as_secs_f64(),
        load(&state.versions_shown),
        load(&state.messages),
        load(&state.writes),
        load(&state.closed),
        chaos.counts_by_kind(),
    );
    assert!(load(&state.messages) > 0, "nobody was told of anything");
    cluster.down().await;
}

fn start(state: &Arc<SharedState>, port: u16, plan: Plan) -> Vec<JoinHandle<()>> {
    let mut tasks = Vec::new();
    let mut client_number = 0;
    let mut client = |name: String| {
        client_number += 1;
        Client {
            state: Arc::clone(state),
            port,
            rng: Random::new(plan.seed, client_number),
            name,
        }
    };
    let wanted = |shapes: &[Shape]| -> Vec<Shape> {
        let affects_whole_db = |shape: &Shape| matches!(shape, Shape::Flush | Shape::Swap);
        shapes
            .iter()
            .filter(|s| plan.has_whole_db_writes || !affects_whole_db(s))
            .copied()
            .collect()
    };
    for shapes in BUSY_WRITERS {
        let writer = client(format!("busy writer of {shapes:?}"));
        tasks.push(tokio::spawn(writer.write(wanted(shapes), 0)));
    }
    for shapes in CALM_WRITERS {
        let writer = client(format!("calm writer of {shapes:?}"));
        tasks.push(tokio::spawn(writer.write(wanted(shapes), 30)));
    }
    for n in 0..10u64 {
        // A few readers send one command at a time. Most use deep pipelines, which keep the proxy busy.
        let pipeline_len_max = if n < 3 { 1 } else { 120 };
        let reader = client(format!("reader {n}"));
        tasks.push(tokio::spawn(reader.read(pipeline_len_max, n % 3 == 0)));
    }
    for n in 0..6 {
        let reader = client(format!("reader at once {n}"));
        tasks.push(tokio::spawn(reader.read_after_each_write(n < 2, false)));
        let plain = client(format!("plain reader at once {n}"));
        tasks.push(tokio::spawn(plain.read_after_each_write(n < 2, true)));
    }
    for resp3 in [false, true] {
        let listener = client(format!("listener, RESP3 {resp3}"));
        tasks.push(tokio::spawn(listener.listen(resp3)));
    }
    tasks.push(tokio::spawn(client("waiter".to_owned()).wait_for_entries()));
    tasks
}

/// Waits until both reads and writes have made progress.
async fn progress(state: &SharedState, clients: &[JoinHandle<()>], more: u64) {
    let now = || [&state.reads, &state.writes].map(|count| count.load(Ordering::SeqCst));
    let from = now();
    eventually("service", RECOVERY_TIMEOUT, || {
        if let Some(reason) = state.failure() {
            panic!("{reason}");
        }
        assert!(
            !clients.iter().any(JoinHandle::is_finished),
            "a client has panicked"
        );
        let [reads, writes] = now();
        let has_progressed = reads >= from[0] + more && writes >= from[1] + 300;
        std::future::ready(ensure(
            has_progressed,
            format!("{reads} reads and {writes} writes after {from:?}"),
        ))
    })
    .await;
}
