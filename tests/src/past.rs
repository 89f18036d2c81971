//! Compares the results of `redoubt restore` with an independent replay of the stream.

use crate::{Aside, DevCluster, Dice, REDIS_SERVER, held, shown, summary};
use std::path::Path;

/// Runs `redoubt restore` into a new file. `to` is the flag that selects the moment, such as `--to-offset`, and `value` is its value.
pub async fn restore(cluster: &DevCluster, to: &str, value: &str, file: &Path) -> (i32, String, String) {
    let (endpoints, file) = (cluster.endpoints().join(","), file.to_string_lossy().into_owned());
    let args = [
        "restore",
        "--endpoints",
        &endpoints,
        to,
        value,
        "--rdb",
        &file,
        "--redis-server",
        REDIS_SERVER,
    ];
    cluster.redoubt(&args).await
}

/// Restores five random points at or after `oldest` into `dir`, by offset, txid and time. Asserts that each result equals a replay from the
/// first byte up to that point.
pub async fn assert_any_moment_is_restored(
    cluster: &DevCluster,
    aside: &Aside,
    oldest: u64,
    dir: &Path,
    dice: &mut Dice,
) {
    let groups = aside.groups();
    let first = groups.partition_point(|(end, _)| *end < oldest);
    for n in 0..5 {
        let group = first + dice.roll((groups.len() - first) as u64) as usize;
        let (end, captured) = groups[group];
        let (to, value, end) = match n {
            0 | 3 => ("--to-offset", end.to_string(), end),
            1 => ("--to-txid", (group + 1).to_string(), end),
            _ => {
                // The restore ends just before the first transaction with a later timestamp.
                let later = groups.iter().position(|(_, c)| *c > captured);
                let last = later.unwrap_or(groups.len()) - 1;
                ("--to-time", shown(captured), groups[last].0)
            }
        };
        let file = dir.join(format!("{n}.rdb"));
        let result = restore(cluster, to, &value, &file).await;
        assert_restored(aside, &format!("{to} {value}"), result, &file, end).await;
    }
}

/// Asserts that `redoubt restore` succeeded with `result`, and that its `file` equals a replay of the stream up to `end`.
pub async fn assert_restored(
    aside: &Aside,
    what: &str,
    result: (i32, String, String),
    file: &Path,
    end: u64,
) {
    let (code, out, err) = result;
    assert_eq!(code, 0, "{what}: {out}{err}");
    assert!(out.contains(&format!("up to offset {end} ")), "{what}: {out}");
    let replayed = aside.replayed(Path::new(REDIS_SERVER), end).await;
    let (made, expected) = (summary(file), held(&replayed.server).await);
    assert_eq!(
        (made.digest, made.keys),
        (expected.digest, expected.keys),
        "{what}"
    );
}
