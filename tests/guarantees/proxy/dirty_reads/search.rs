//! Runs a *hunt*: a randomized search for dirty reads. Writers and readers run at full speed while nodes, master and proxy are killed and
//! suspended. No client may read data that the final journal lacks. Also, once any client knows a version of the data, no later read may
//! return an older version. With a second cell, the same holds for the standby's current reads, and the cells take over from each other.
//!
//! The clients work on *registers*. A register is one key, or several keys that are written together. The versions of a register are
//! numbered.
//!
//! | module | job |
//! |---|---|
//! | `shapes` | Defines the registers and their writes |
//! | `reads` | Defines the ways to read a register |
//! | `shared_state` | Decides which versions a read may return |
//! | `clients`, `listeners`, `pool`, `wire` | Write, read and subscribe |
//! | `standby` | Counts the reads that standbys answer |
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
mod pool;
mod reads;
mod shapes;
mod shared_state;
mod standby;
mod wire;

use chaos::Chaos;
use clients::Client;
use redoubt_tests::{DevCluster, Options, Random, ensure, eventually};
use shapes::Shape;
use shared_state::SharedState;
use standby::StandbyReads;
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
    /// Whether there is a second cell. Some clients then read from the standby.
    pub has_standby: bool,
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
    let server = server + &pool::user_flags();
    let mut options = Options::default().restart("300ms").flags("proxy", &proxy);
    if plan.has_standby {
        // The standby's server takes the replica's place.
        options = options
            .cells(2)
            .replicas(0)
            .arg("proxy", "--stale-reads-max-ms=0");
    }
    let mut cluster = DevCluster::start(options.flags("master", &server).flags("replica", &server)).await;
    let state = Arc::new(SharedState::new());
    let proxies = cluster.components_of_kind("proxy");
    let ports = Vec::from_iter(proxies.iter().map(|proxy| cluster.port(&proxy.name)));
    let clients = start(&state, &ports, plan);
    let mut chaos = Chaos::new(Random::new(plan.seed, 0), plan.has_standby);
    let mut standby_reads = plan.has_standby.then(StandbyReads::default);
    let begun = Instant::now();
    let mut wait_for_service = async || {
        progress(&state, &clients, READS_BETWEEN_FAULTS).await;
        if let Some(standby_reads) = &mut standby_reads {
            standby_reads.wait_for_more(&cluster, &state).await;
        }
    };
    wait_for_service().await;
    while chaos.count() < plan.faults || state.reads.load(Ordering::SeqCst) < plan.reads {
        let fault = chaos.next();
        let at = Instant::now();
        chaos.inject(fault, &cluster, &state).await;
        wait_for_service().await;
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
    if let Some(standby_reads) = standby_reads {
        let [own, forwarded] = standby_reads.totals();
        println!("standbys answered at least {own} reads themselves, and sent {forwarded} to the master");
    }
    assert!(load(&state.messages) > 0, "nobody was told of anything");
    cluster.down().await;
}

/// Starts the clients, and spreads them over the proxies' `ports`.
fn start(state: &Arc<SharedState>, ports: &[u16], plan: Plan) -> Vec<JoinHandle<()>> {
    let mut tasks = Vec::new();
    let mut client_number = 0_u64;
    let mut client = |name: String| {
        client_number += 1;
        Client {
            state: Arc::clone(state),
            port: ports[client_number as usize % ports.len()],
            is_standby_reader: false,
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
    for denied in pool::DENIED_COMMANDS {
        let pooled = client(format!("pooled reader without {denied}"));
        tasks.push(tokio::spawn(pooled.read_in_pool(denied)));
    }
    let watching = client("pooled reader with WATCH".to_owned());
    tasks.push(tokio::spawn(watching.read_before_clean_reads()));
    for resp3 in [false, true] {
        let listener = client(format!("listener, RESP3 {resp3}"));
        tasks.push(tokio::spawn(listener.listen(resp3)));
    }
    tasks.push(tokio::spawn(client("waiter".to_owned()).wait_for_entries()));
    // Both cells get these readers, so some are connected when a standby takes over.
    for port in ports.iter().filter(|_| plan.has_standby) {
        let mut reader = |name: &str| Client {
            port: port + standby::PORT_OFFSET,
            is_standby_reader: true,
            ..client(format!("{name} at the standby of port {port}"))
        };
        tasks.push(tokio::spawn(reader("reader").read(1, false)));
        tasks.push(tokio::spawn(reader("pipelining reader").read(120, true)));
        let at_once = reader("reader at once");
        tasks.push(tokio::spawn(at_once.read_after_each_write(false, false)));
    }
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
