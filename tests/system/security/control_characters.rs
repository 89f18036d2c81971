//! Tests that a command escapes any text that comes from a peer. Such text must not be able to control the terminal, or to forge a line of
//! output.

use redoubt_client::{Cell, ReplicaReport};
use redoubt_tests::{NodeSet, redoubt};
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{CellDetails, HolderId, Offset, ReplId};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
const TEXT: &str = "a\x1b[2J\u{9b}\r\nforged";

#[tokio::test]
async fn commands_show_the_control_characters_of_a_peer_escaped() {
    let nodes = NodeSet::start("--editlog-bytes 4MiB --reserve-bytes 8MiB").await;
    let (journal, endpoints) = (nodes.client("default"), nodes.endpoints());
    let holder = HolderId::new(1).unwrap();
    let acquired = journal.acquire_at(holder, (TEXT, TEXT), 2 * SOON, SOON).await;
    acquired.unwrap();
    let cell = Cell {
        name: TEXT.to_owned(),
        holder: HolderId::new(2).unwrap(),
        address: TEXT.to_owned(),
        offset: Offset::ZERO,
        unfit: TEXT.to_owned(),
        server: TEXT.to_owned(),
        settings: vec![format!("{TEXT}={TEXT}")],
        details: CellDetails {
            warnings: vec![Warning::new(Topic::Setting, TEXT, TEXT)],
            ..Default::default()
        },
        upstream: None,
        sentinel: TEXT.to_owned(),
        stale_reads: TEXT.to_owned(),
        tls_address: TEXT.to_owned(),
        tls_sentinel: TEXT.to_owned(),
        tls_stale_reads: TEXT.to_owned(),
    };
    let replicas = [ReplicaReport {
        address: TEXT.to_owned(),
        acked: Offset::ZERO,
        sent: Offset::ZERO,
        replid: ReplId::from_random([1; 20]),
        state: TEXT.to_owned(),
        full_syncs: 0,
    }];

    for command in [
        "status",
        "status --output json",
        "events",
        "journal list",
        "failover",
    ] {
        journal.report_cell(&cell, SOON).await.unwrap();
        journal.report_replay(TEXT, &replicas, &[], &[]).await;
        let words: Vec<_> = command.split(' ').chain(["--endpoints", &endpoints]).collect();
        let (_, out, err) = redoubt(&words).await;
        let shown = out + &err;
        assert!(
            !shown.contains(|c: char| c.is_control() && c != '\n'),
            "{command}: {shown:?}"
        );
        assert!(shown.contains(r"u000aforged"), "{command}: {shown:?}");
        assert_eq!(
            shown.matches("forged").count(),
            shown.matches("u000aforged").count(),
            "{command}: {shown:?}"
        );
    }
}
