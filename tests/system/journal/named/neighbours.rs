//! Tests that problems in one journal do not delay the other journals on the same nodes.

use super::load::{Load, WriteSettings};
use super::{SMALL_FILES, SOON};
use redoubt_proto::v1::{self, journal_client::JournalClient, tail_response::Event};
use redoubt_tests::{
    Cell, NodeSet, TokenWriters, ensure, eventually, find_in_dir, flip_bit, redoubt, tail_of,
};
use redoubt_types::Quota;
use std::time::{Duration, Instant};
use tonic::Streaming;

const BYSTANDER: &str = "bystander";

/// A healthy journal under steady load, with a raw gRPC tail stream from each node. The streams bypass the client library, because the
/// library would reconnect and so hide a broken stream.
struct Bystander {
    load: Load,
    tails: Vec<Streaming<v1::TailResponse>>,
}

impl Bystander {
    async fn start(nodes: &NodeSet) -> Bystander {
        let load = Load::start(nodes, BYSTANDER, WriteSettings::STEADY);
        Bystander {
            load,
            tails: raw_tail_streams(nodes, BYSTANDER).await,
        }
    }

    /// Asserts that new writes are acknowledged, and that every node delivers them on its original stream.
    async fn assert_undisturbed(&mut self, nodes: &NodeSet) {
        self.load.progress().await;
        let end = tail_of(&nodes.client(BYSTANDER), SOON).await.get();
        for (node, tail) in self.tails.iter_mut().enumerate() {
            let read = async {
                loop {
                    match next_event(tail).await {
                        Ok(Event::Entry(found)) if found.entry.as_ref().unwrap().start >= end => return,
                        Ok(_) => {}
                        Err(e) => panic!("the bystander's stream from node {node} broke: {e}"),
                    }
                }
            };
            tokio::time::timeout(SOON, read)
                .await
                .expect("the bystander's stream goes on");
        }
    }
}

/// Opens a tail at each node, and reads only its first event.
async fn raw_tail_streams(nodes: &NodeSet, journal: &str) -> Vec<Streaming<v1::TailResponse>> {
    let open = |node| async move {
        let client = JournalClient::connect(format!("http://{}", nodes.address(node))).await;
        let request = v1::TailRequest {
            journal: journal.to_owned(),
            follow: true,
            ..Default::default()
        };
        let tail = client.map_err(|e| e.to_string())?.tail(request).await;
        let mut tail = tail.map_err(|e| e.to_string())?.into_inner();
        next_event(&mut tail).await.map(|_| tail)
    };
    futures_util::future::join_all((0..3).map(|node| eventually("a tail", SOON, move || open(node)))).await
}

async fn next_event(tail: &mut Streaming<v1::TailResponse>) -> Result<Event, String> {
    match tail
        .message()
        .await
        .map_err(|e| e.to_string())?
        .and_then(|message| message.event)
    {
        Some(Event::Refused(refusal)) => Err(refusal.message),
        event => event.ok_or_else(|| "it ended".to_owned()),
    }
}

/// Waits until `flood` has stopped at the disk quota.
async fn wait_until_full(nodes: &NodeSet, journal: &str, flood: &Load, quota_bytes: u64) {
    eventually("a journal at its quota", SOON, || async {
        let before = flood.acknowledged();
        let written = (before * WriteSettings::FLOOD.padding_bytes) as u64;
        // The append that reaches the quota is still accepted.
        assert!(
            written < quota_bytes + WriteSettings::FLOOD.padding_bytes as u64,
            "{written} bytes passed a quota of {quota_bytes}"
        );
        tokio::time::sleep(Duration::from_secs(1)).await;
        nodes.ensure_full(journal, quota_bytes).await?;
        ensure(flood.acknowledged() == before, "the writes go on".to_owned())
    })
    .await;
}

#[tokio::test]
async fn quotas_and_stalled_readers_hold_up_only_their_own_journal() {
    let nodes = NodeSet::start(SMALL_FILES).await;
    // Node 1 leads the first, the fourth and the seventh of these journals.
    nodes
        .create(&[BYSTANDER, "b", "c", "full", "e", "f", "limited"])
        .await;
    let (disk, rate) = (Quota::DISK_BYTES_MIN, Quota::BYTES_PER_SECOND_MIN);
    nodes.set_quota("full", Some(disk), None).await;
    nodes.set_quota("limited", None, Some(rate)).await;
    nodes.wait_for_spread_leaders().await;
    let mut bystander = Bystander::start(&nodes).await;

    let began = Instant::now();
    let limited = Load::start(&nodes, "limited", WriteSettings::FLOOD);
    // These readers never read, and the writes are far larger than their flow control windows.
    let _stalled = raw_tail_streams(&nodes, "full").await;
    let flood = Load::start(&nodes, "full", WriteSettings::FLOOD);
    wait_until_full(&nodes, "full", &flood, disk).await;
    bystander.assert_undisturbed(&nodes).await;

    eventually("the trouble in the list", SOON, || async {
        let (_, out, _) = redoubt(&["journal", "list", "--endpoints", &nodes.endpoints()]).await;
        out.contains("reached its disk quota").then_some(()).ok_or(out)
    })
    .await;

    let raised = disk + disk / 4;
    nodes.set_quota("full", Some(raised), None).await;
    flood.progress().await;
    wait_until_full(&nodes, "full", &flood, raised).await;
    flood.assert_kept(&nodes).await;

    // A cell with a replica can compact the journal. Only the quota can trigger this compaction: no command requests one, and the default
    // retention would keep everything.
    let cell = Cell::start(&nodes, "full").await;
    let _replica = cell.start_replica().await;
    let tokens = TokenWriters::start(cell.port, 1, "full");
    tokens.wait_for_progress(20, SOON).await;
    tokens.stop().await;
    eventually("a base", SOON, || async {
        nodes
            .client("full")
            .describe(SOON)
            .await
            .unwrap()
            .base
            .ok_or("there is none")
    })
    .await;
    bystander.assert_undisturbed(&nodes).await;

    // A slow machine writes less, so slowness can't make this check fail. The 10 extra seconds allow for the first burst of writes.
    let written = (limited.acknowledged() * WriteSettings::FLOOD.padding_bytes) as u64;
    let allowed = rate * (began.elapsed().as_secs() + 10);
    assert!(
        written <= allowed,
        "{written} bytes passed a rate that allows {allowed}"
    );
    limited.assert_kept(&nodes).await;
    bystander.load.assert_kept(&nodes).await;
}

#[tokio::test]
async fn a_rotten_or_unopenable_journal_holds_up_no_other() {
    let flags = "--editlog-bytes 64KiB --named-editlog-bytes 64KiB --merge-bytes 0 --scrub-every 1";
    let mut nodes = NodeSet::start(flags).await;
    nodes.create(&[BYSTANDER, "rotten", "closed"]).await;
    eventually("all copies", SOON, || nodes.all_copies_vote()).await;
    let closed = Load::start(&nodes, "closed", WriteSettings::STEADY);
    closed.progress().await;

    // Replace the identity file of one copy with a directory, so that the node can't open this copy.
    let (identity, saved) = (
        nodes.copy_dir(1, "closed").await.join("identity"),
        nodes.dir().join("saved"),
    );
    nodes.stop(1).await;
    std::fs::rename(&identity, &saved).unwrap();
    std::fs::create_dir(&identity).unwrap();
    nodes.start_node(1);
    eventually("a copy in trouble", SOON, || async {
        let listed = nodes.listed_journal(1, "closed").await?;
        ensure(
            listed.copy.is_none() && listed.trouble.contains("identity"),
            format!("{listed:?}"),
        )
    })
    .await;
    let mut bystander = Bystander::start(&nodes).await;
    bystander.assert_undisturbed(&nodes).await;
    closed.progress().await;

    for journal in ["rotten", "default"] {
        let load = Load::start(
            &nodes,
            journal,
            WriteSettings {
                padding_bytes: 10_000,
                ..WriteSettings::STEADY
            },
        );
        let client = nodes.client_at(1, journal);
        eventually("sealed editlogs", SOON, || async {
            let tail = nodes
                .listed_journal(1, journal)
                .await?
                .copy
                .map_or(0, |copy| copy.tail);
            ensure(tail > 200_000, format!("the tail is {tail}"))
        })
        .await;
        let (file, at) = find_in_dir(
            &nodes.copy_dir(1, journal).await,
            format!("{journal}#1#").as_bytes(),
        );
        flip_bit(&file, at + 100);
        eventually(&format!("the repair of {journal}"), SOON, || async {
            match client.status().await.remove(0).1 {
                Ok(status) if status.disk.ranges_repaired > 0 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        bystander.assert_undisturbed(&nodes).await;
        load.progress().await;
        load.assert_kept(&nodes).await;
    }
    bystander.load.assert_kept(&nodes).await;

    nodes.stop(1).await;
    std::fs::remove_dir(&identity).unwrap();
    std::fs::rename(&saved, &identity).unwrap();
    nodes.start_node(1);
    closed.assert_kept(&nodes).await;
}
