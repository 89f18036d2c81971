//! Measures a node's start-up time, memory and open files for journals of several sizes.

use crate::nodes::{Nodes, drive, entry};
use crate::targets::markdown;
use redoubt_client::{Client, TailEvent};
use redoubt_tests::{free_base, memory};
use redoubt_types::Offset;
use std::time::{Duration, Instant};

/// The default size of the largest journal, in GiB.
const DEFAULT_GIB: u64 = 10;
/// The number of entries in the journal of small entries.
const SMALL_ENTRIES: u64 = 5_000_000;
const SMALL_BYTES: usize = 128;
const LARGE_BYTES: usize = 64 << 10;
const DEPTH: usize = 64;

/// Runs the benchmark and prints the table.
pub(crate) async fn run(gib: Option<u64>) {
    let gib = gib.unwrap_or(DEFAULT_GIB);
    let mut table = markdown(
        "journal | opened after s | memory MiB | open files | read to its end at MB/s | memory then MiB | most MiB",
    );
    let large = (1 << 30) / LARGE_BYTES as u64;
    let small = SMALL_ENTRIES / 5;
    for (name, bytes, counts) in [
        ("entries of 64 KiB", LARGE_BYTES, [large, (gib - 1) * large]),
        ("entries of 128 B", SMALL_BYTES, [small, SMALL_ENTRIES - small]),
    ] {
        let mut nodes = Nodes::start(1, free_base()).await;
        let mut total = 0;
        for count in counts {
            let mut writer = nodes.writer().await;
            let stats = drive(&mut writer, &entry(bytes), DEPTH, |sent, _| sent >= count).await;
            total += count;
            let per_second = stats.entries as f64 / stats.seconds;
            eprintln!("{count} {name} more, {per_second:.0} a second");
            drop(writer);
            nodes.stop().await;
            nodes.drop_page_cache();
            let began = Instant::now();
            nodes.boot();
            let client = nodes.client();
            let expected_tail = total * entry(bytes).len() as u64;
            let open_seconds = seconds_to_open(&client, &nodes.endpoints()[0], expected_tail, began).await;
            let pid = nodes.processes()[0].1;
            let fresh = mib(memory(pid, "VmRSS"));
            let files = std::fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
            let reading = Instant::now();
            read_all(&client, expected_tail).await;
            let rate = expected_tail as f64 / reading.elapsed().as_secs_f64() / 1e6;
            table.add_row([
                format!("{total} {name}, {:.2} GB", expected_tail as f64 / 1e9),
                format!("{open_seconds:.2}"),
                format!("{fresh:.0}"),
                files.to_string(),
                format!("{rate:.0}"),
                format!("{:.0}", mib(memory(pid, "VmRSS"))),
                format!("{:.0}", mib(memory(pid, "VmHWM"))),
            ]);
            eprintln!("{table}");
        }
        nodes.stop().await;
    }
    println!("{table}");
}

/// Returns the seconds from `began` until the node reports its whole journal.
async fn seconds_to_open(client: &Client, endpoint: &str, tail: u64, began: Instant) -> f64 {
    loop {
        if let Ok(found) = client.describe_node(endpoint, false).await
            && found.position.tail.get() >= tail
        {
            return began.elapsed().as_secs_f64();
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Reads the journal from its beginning, like a follower that is far behind.
async fn read_all(client: &Client, tail: u64) {
    let mut tailer = client.tail(Offset::ZERO, false);
    let mut at = 0;
    while at < tail {
        match tailer.next().await {
            Ok(TailEvent::Entry(entry)) => at = entry.start.get() + entry.bytes.len() as u64,
            Ok(TailEvent::Lineage(_) | TailEvent::Mark { .. }) => {}
            other => panic!("the tail ended at {at} of {tail}: {other:?}"),
        }
    }
}

/// Converts bytes to MiB.
pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
