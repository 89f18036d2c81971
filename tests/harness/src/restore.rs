//! Compares the results of `redoubt restore` with an independent replay of the stream.

use crate::{DevCluster, REDIS_SERVER, Random, RecordedStream, format_time, server_summary, summary};
use std::path::Path;

/// Runs `redoubt restore` into a new file. `flag` is the flag that selects the moment, such as `--to-offset`, and `value` is its value.
pub async fn restore(cluster: &DevCluster, flag: &str, value: &str, file: &Path) -> (i32, String, String) {
    let mut args = vec!["restore", flag, value, "--redis-server", REDIS_SERVER];
    args.extend(["--rdb", file.to_str().expect("a path")]);
    cluster.admin(&args).await
}

/// Restores five random points at or after `oldest` into `dir`. The points are selected by offset, by txid or by time. Asserts that each
/// result equals a replay of the stream from its first byte up to that point.
pub async fn assert_any_moment_is_restored(
    cluster: &DevCluster,
    recording: &RecordedStream,
    oldest: u64,
    dir: &Path,
    random: &mut Random,
) {
    let transactions = recording.transactions();
    let first = transactions.partition_point(|(end, _)| *end < oldest);
    for n in 0..5 {
        let transaction_index = first + random.below((transactions.len() - first) as u64) as usize;
        let (end, captured) = transactions[transaction_index];
        let (flag, value, end) = match n {
            0 | 3 => ("--to-offset", end.to_string(), end),
            1 => ("--to-txid", (transaction_index + 1).to_string(), end),
            _ => {
                // The restore ends just before the first transaction with a later timestamp.
                let later = transactions.iter().position(|(_, c)| *c > captured);
                let last = later.unwrap_or(transactions.len()) - 1;
                ("--to-time", format_time(captured), transactions[last].0)
            }
        };
        let file = dir.join(format!("{n}.rdb"));
        let result = restore(cluster, flag, &value, &file).await;
        assert_restored(recording, &format!("{flag} {value}"), result, &file, end).await;
    }
}

/// Asserts that `result` is the output of a successful `redoubt restore`, and that the restored `file` equals a replay of the stream up to
/// `end`.
pub async fn assert_restored(
    recording: &RecordedStream,
    what: &str,
    result: (i32, String, String),
    file: &Path,
    end: u64,
) {
    let (code, out, err) = result;
    assert_eq!(code, 0, "{what}: {out}{err}");
    assert!(out.contains(&format!("up to offset {end} ")), "{what}: {out}");
    let replayed = recording.replay_until(end).await;
    let (restored, expected) = (summary(file), server_summary(&replayed.server).await);
    assert_eq!(
        (restored.digest, restored.keys),
        (expected.digest, expected.keys),
        "{what}"
    );
}
