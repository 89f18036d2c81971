//! A disk error is fatal: the node stops writing, and exits with the cause. After a restart it has everything that it acknowledged.

use crate::cluster::power::SimNode;
use crate::cluster::writer::{Written, acquire, bootstrap, load, read_journal, within};
use crate::cluster::{REPLID, append, outcome};
use futures_util::{StreamExt, stream};
use redoubt_env::ports::free_address;
use redoubt_env::sim_files::{Call, Fault, SimFiles};
use redoubt_journal::config::NodeError;
use redoubt_journal::storage::Options;
use redoubt_proto::v1::journal_client::JournalClient;
use redoubt_types::Chain;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Asserts that the journal holds the bytes that the writer sent. Bytes may be missing at the end, but only if they were never
/// acknowledged.
async fn assert_journal_matches(addresses: &[String], written: &Written) {
    let (_, grant) = within("a writer's return", acquire(addresses, 2)).await.unwrap();
    let tail = grant.position.unwrap().tail as usize;
    let served = within("a tail", read_journal(addresses)).await.unwrap();
    assert!(
        written.acked > 0 && tail >= written.acked,
        "{tail} of {}",
        written.acked
    );
    assert!(served == written.sent[..tail], "other bytes than were sent");
}

#[tokio::test]
async fn a_failed_write_or_sync_ends_the_node() {
    for (call, fault, verb) in [(Call::Sync, Fault::Io, "sync"), (Call::Write, Fault::Io, "write")] {
        let files = SimFiles::new(1);
        let mut node = SimNode::new("n1", files.clone());
        // Make the editlog and its first zeros large enough for all writes of this test. The node then prepares no spare editlog and writes
        // no further zeros during the test, so the fault hits a write or sync of records.
        node.storage.editlog_bytes = Options::default().editlog_bytes;
        node.storage.zero_ahead_bytes = 4 << 20;
        node.boot();
        let addresses = [node.address.clone()];
        within("bootstrap", bootstrap(&addresses)).await.unwrap();
        let (leader, grant) = within("a writer", acquire(&addresses, 1)).await.unwrap();
        let mut written = Written::default();
        let syncs = files.calls(Call::Sync);
        let inject_fault = async {
            while files.calls(Call::Sync) < syncs + 10 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            files.fail_nth(call, 1, fault);
            std::future::pending().await
        };
        let loading = load(&leader, grant.epoch, &mut written, inject_fault);
        within("an end of the answers", loading).await.unwrap();
        let error = within("the node's end", node.wait_for_exit()).await.unwrap();
        assert!(matches!(error, NodeError::Storage(_)), "{error:?}");
        let begins =
            format!("the storage failed and accepts no more writes: could not {verb} /data/editlog-");
        assert!(error.to_string().starts_with(&begins), "{error}");
        files.power_cut(7);
        node.boot();
        assert_journal_matches(&addresses, &written).await;
        node.power_cut(8);
    }
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_an_fsync_that_is_tried_again() {
    redoubt_env::planted::assert_catches("a_failed_write_or_sync_ends_the_node", "fsync_retried");
}

/// Starts a real node process whose files are limited to `blocks` blocks of 512 bytes.
fn start_node_process(dir: &Path, address: &str, blocks: &str) -> Child {
    // With SIGXFSZ ignored, a write past the limit returns an error and does not kill the process.
    let script = format!("trap '' XFSZ; ulimit -f {blocks}; exec \"$@\"");
    Command::new("sh")
        .args(["-c", &script, "sh", env!("CARGO_BIN_EXE_redoubt-journal")])
        .args(["--name", "n1", "--listen", address, "--dir"])
        .arg(dir)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

#[tokio::test]
async fn a_node_process_exits_with_an_error_when_a_write_fails() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = [free_address()];
    // The limit is slightly more than the size of a new editlog.
    let child = start_node_process(dir.path(), &addresses[0], "2100");
    within("bootstrap", bootstrap(&addresses)).await.unwrap();
    let (leader, grant) = within("a writer", acquire(&addresses, 1)).await.unwrap();
    let mut written = Written::default();
    let loading = load(&leader, grant.epoch, &mut written, std::future::pending());
    within("an end of the answers", loading).await.unwrap();
    let output = child.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    let last = stderr.lines().last().unwrap();
    assert!(
        last.contains("the storage failed and accepts no more writes: could not"),
        "{stderr}"
    );

    let mut child = start_node_process(dir.path(), &addresses[0], "unlimited");
    assert_journal_matches(&addresses, &written).await;
    child.kill().unwrap();
    child.wait().unwrap();
}

#[tokio::test]
async fn the_followers_commit_while_the_leaders_sync_hangs() {
    const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
    let mut nodes = ["n0", "n1", "n2"].map(|name| SimNode::new(name, SimFiles::new(1)));
    let addresses = nodes.each_ref().map(|node| node.address.clone());
    nodes.iter_mut().for_each(SimNode::boot);
    within("bootstrap", bootstrap(&addresses)).await.unwrap();
    let (leader, grant) = within("a writer", acquire(&addresses, 1)).await.unwrap();
    let at = addresses.iter().position(|address| *address == leader).unwrap();
    let hanging = nodes[at].files.hold_syncs(1);
    let mut client = JournalClient::connect(format!("http://{leader}")).await.unwrap();
    let request = append(grant.epoch, REPLID, 0, Chain::EMPTY, PING);
    let requests = stream::iter([request]).chain(stream::pending());
    let mut responses = client.append(requests).await.unwrap().into_inner();
    let response = within("the acknowledgement", responses.message()).await.unwrap();
    let (end, _) = outcome(&response.unwrap().unwrap()).unwrap();
    assert_eq!(end, PING.len() as u64);
    drop(hanging);
    nodes.iter_mut().for_each(|node| node.power_cut(0));
}
