//! Measures a mirror that is 100 ms away, beside the same source without a mirror. `make bench-regions` provides the namespaces.

use futures_util::future::join_all;
use redoubt_client::TailEvent;
use redoubt_env::Env;
use redoubt_tests::regions::{CLIENTS, Link, ROUND_TRIP, Region, STALE_READS, connect_to};
use redoubt_tests::{Usage, exec, succeeded, tail_of, try_exec, try_query};
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};

const PHASE: Duration = Duration::from_secs(10);
const ABSENCE: Duration = Duration::from_secs(30);
const WRITERS: u32 = 100;
/// The writers together send 10,000 `SET`s a second.
const PACE: Duration = Duration::from_millis(10);
const SWITCHES: usize = 10;
const VALUE: &[u8] = &[b'x'; 100];

pub(crate) async fn run() -> Result<(), String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (link, [mut a, mut b]) = Link::start(dir.path(), 3).await;
    // A compaction would compete for this machine's cores in some phases only.
    let flags = "--editlog-bytes 64MiB --compact-at-bytes 16GiB";
    tokio::join!(a.start_nodes(flags), b.start_nodes(flags));
    a.start_cell(0, "");
    println!("round trip between the regions: {ROUND_TRIP:?}");
    report("SET without a mirror", paced_writes(&a, CLIENTS).await);
    a.add_mirror(&b).await;
    b.start_cell(0, "");
    b.connect(STALE_READS).await;
    let (latencies, delays) = tokio::join!(paced_writes(&a, CLIENTS), mirror_delays(&b));
    report("SET with a mirror", latencies);
    report("from the capture to the mirror's commit", delays);
    let mut pauses = Vec::new();
    for [from, to] in [[&a, &b], [&b, &a]].into_iter().cycle().take(SWITCHES) {
        pauses.push(switch_pause(from, to).await);
    }
    report("pause of a switch", pauses);
    link.set_cut(true);
    report("SET while the mirror is cut off", paced_writes(&a, CLIENTS).await);
    catch_up(&link, &a, &b).await;
    beside_unpaired(&link, &mut a).await;
    Ok(())
}

/// The mirror shares this machine's cores and disk. A journal without a mirror loses as much by that, so it gets the same load at the same time.
async fn beside_unpaired(link: &Link, source: &mut Region) {
    succeeded(source.run_at_nodes("journal create unpaired").await);
    let paired = std::mem::replace(&mut source.journal, "unpaired");
    source.start_cell(1, "");
    source.journal = paired;
    source.connect(CLIENTS + 1).await;
    compare(source, "copies").await;
    link.set_cut(true);
    compare(source, "is cut off").await;
    // This phase shows how much the two journals differ anyway.
    succeeded(source.run("mirror remove").await);
    compare(source, "is removed").await;
}

async fn compare(source: &Region, state: &str) {
    let (with, without) = tokio::join!(paced_writes(source, CLIENTS), paced_writes(source, CLIENTS + 1));
    report(&format!("SET to a journal whose mirror {state}"), with);
    report("  and to a journal without a mirror meanwhile", without);
}

fn report(name: &str, mut times: Vec<Duration>) {
    times.sort();
    let at = |percent: usize| times[(times.len() - 1) * percent / 100];
    println!(
        "{name}: p50 {:.1?}, p99 {:.1?}, max {:.1?} ({} samples)",
        at(50),
        at(99),
        at(100),
        times.len()
    );
}

/// Writes at the fixed pace for ever, and passes the start of each acknowledged write to `on_reply`.
async fn write_paced(region: &Region, port: u16, on_reply: &impl Fn(Instant)) {
    let writer = async |key: u32| {
        let mut ticks = interval_at(Instant::now() + PACE * key / WRITERS, PACE);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            if let Ok(mut conn) = connect_to(&region.address(port)).await {
                loop {
                    ticks.tick().await;
                    let sent = Instant::now();
                    let Ok(()) = try_exec(&mut conn, ("SET", key, VALUE)).await else {
                        break;
                    };
                    on_reply(sent);
                }
            }
            // The first writer finds a new source at once, and the others don't flood a mirror.
            sleep(PACE * (1 + key)).await;
        }
    };
    join_all((0..WRITERS).map(writer)).await;
}

async fn paced_writes(source: &Region, port: u16) -> Vec<Duration> {
    source.connect(port).await;
    let latencies = RefCell::new(Vec::new());
    let _ended = timeout(
        PHASE,
        write_paced(source, port, &|sent| latencies.borrow_mut().push(sent.elapsed())),
    )
    .await;
    latencies.take()
}

/// Returns the age of each transaction when the mirror's leader delivers it.
async fn mirror_delays(mirror: &Region) -> Vec<Duration> {
    let (client, env, mut delays) = (mirror.client(), Env::real(), Vec::new());
    let mut tailer = client.tail_following_leader(tail_of(&client, PHASE).await);
    let reading = async {
        while let Ok(event) = tailer.next().await {
            if let TailEvent::Entry(entry) = event {
                delays.extend((0..entry.groups).map(|_| env.wall().since(entry.captured)));
            }
        }
    };
    let _ended = timeout(PHASE, reading).await;
    delays
}

/// Returns the longest time in which neither region has acknowledged a write.
async fn switch_pause(from: &Region, to: &Region) -> Duration {
    let (last, longest) = (Cell::new(Instant::now()), Cell::new(Duration::ZERO));
    let on_reply = |_| longest.set(longest.get().max(last.replace(Instant::now()).elapsed()));
    let switch = async {
        sleep(PHASE / 10).await;
        succeeded(from.run("mirror switch").await);
        sleep(PHASE / 10).await;
    };
    tokio::select! {
        biased;
        () = switch => {}
        () = write_paced(from, CLIENTS, &on_reply) => {}
        () = write_paced(to, CLIENTS, &on_reply) => {}
    }
    longest.get().max(last.get().elapsed())
}

/// Writes at full speed while the link is cut, and then lets the mirror catch up.
async fn catch_up(link: &Link, source: &Region, mirror: &Region) {
    let (of_source, of_mirror) = (source.client(), mirror.client());
    let (before, copied) = (tail_of(&of_source, PHASE).await, tail_of(&of_mirror, PHASE).await);
    let writer = async |key: u32| {
        let (mut conn, mut batch) = (source.connect(CLIENTS).await, redis::pipe());
        (0..16).for_each(|_| _ = batch.set(key, VALUE));
        while batch.exec_async(&mut conn).await.is_ok() {}
    };
    let _ended = timeout(ABSENCE, join_all((0..WRITERS).map(writer))).await;
    exec(&mut source.connect(CLIENTS).await, ("SET", "last", 1)).await;
    let end = tail_of(&of_source, PHASE).await;
    let nodes = [source, mirror]
        .map(|region| ["node-0", "node-1", "node-2"].map(|name| region.program(name).pid()))
        .concat();
    let memory = || {
        nodes
            .iter()
            .map(|pid| Usage::of_processes(&[*pid]).memory_bytes >> 20)
            .max()
            .unwrap_or(0)
    };
    let (idle, mut peak, mut began) = (memory(), 0, Instant::now());
    link.set_cut(false);
    for poll in 0.. {
        match tail_of(&of_mirror, PHASE).await {
            tail if tail == copied => began = Instant::now(),
            tail if tail >= end => break,
            // Each measurement takes CPU time from the nodes.
            _ if poll % 5 == 0 => peak = peak.max(memory()),
            _ => {}
        }
        sleep(5 * PACE).await;
    }
    let rate = |from, time: Duration| end.since(from).unwrap_or(0) as f64 / 1e6 / time.as_secs_f64();
    let (written, caught_up) = (rate(before, ABSENCE), rate(copied, began.elapsed()));
    println!(
        "the source writes {written:.1} MB/s at full speed, and the mirror catches up at {caught_up:.1} MB/s"
    );
    while try_query(&mut mirror.connect(STALE_READS).await, ("EXISTS", "last")).await != Ok(1) {
        sleep(5 * PACE).await;
    }
    println!(
        "the mirror's server replays the backlog at {:.1} MB/s",
        rate(copied, began.elapsed())
    );
    println!("memory of the largest node: {idle} MiB before, and at most {peak} MiB meanwhile");
}
