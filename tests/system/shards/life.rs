//! Tests the compaction, archive, export, restore and adoption of a sharded dataset.

mod adoption;
mod bases;
mod restore;
mod restore_in_use;

use super::{assert_fails, run};
use redoubt_rdb::Summary;
use redoubt_tests::sharded::{Sharded, key_in_slot};
use redoubt_tests::{Server, exec, server_summary, summary, words_of};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
/// With two shards: a slot that the tests move, another slot of the first shard, and a slot of the second.
const SLOTS: [u16; 3] = [5, 500, 16000];
const EACH_TYPE: &str =
    "SET s 1|SET ttl v PXAT 99999999999999|RPUSH l a b|SADD set a|ZADD z 1 a|HSET h f v|XADD x 1-1 f v";

async fn assert_refused(dataset: &Sharded, line: &str, reason: &str) {
    assert_fails(dataset, line, 1, reason).await;
}

/// Runs `commands` in each of [`SLOTS`], on the dataset and on a plain server. Returns the plain server's content.
async fn write(dataset: &Sharded, plain: &Server, commands: &str) -> Summary {
    let (mut client, mut conn) = (dataset.client(), plain.connect().await);
    for words in commands.split('|').map(words_of) {
        for slot in SLOTS {
            let command = (words[0], key_in_slot(slot, words[1]), &words[2..]);
            client.exec(&command).await;
            exec(&mut conn, &command).await;
        }
    }
    server_summary(plain).await
}

/// Asserts that `redoubt shards export` writes exactly `expected`, and leaves no other file. Returns its stdout.
async fn assert_exports(dataset: &Sharded, args: &str, expected: &Summary) -> String {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("export.rdb");
    let out = run(dataset, &format!("shards export {args} {}", file.display())).await;
    let found = summary(&file);
    assert_eq!(
        (found.keys, found.meaning),
        (expected.keys, expected.meaning),
        "{args}: {out}"
    );
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    out
}
