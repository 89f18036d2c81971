//! Tests commands that a shard gets more than once: the pages of a scan, and a change that a client sends to every node.

use crate::support::LONG_LEASE;
use futures_util::future::join_all;
use redis::aio::MultiplexedConnection;
use redoubt_tests::sharded::{CellOptions, Sharded};
use redoubt_tests::{assert_contains, connect, exec, query, try_connect_as, try_exec, words_of};
use std::collections::BTreeSet;

const NAMES: usize = 2000;

type Page = (u64, Vec<String>);

/// A client's progress through one scan.
struct Scan {
    /// The words before the cursor.
    command: &'static [&'static str],
    in_transaction: bool,
    cursor: u64,
    seen: BTreeSet<String>,
}

impl Scan {
    async fn read_page(&mut self, conn: &mut MultiplexedConnection) {
        let request = (self.command, self.cursor, "MATCH", "{a}*", "COUNT", 100);
        let page: Page = if self.in_transaction {
            exec(conn, "MULTI").await;
            exec(conn, "PING").await;
            exec(conn, request).await;
            query::<(String, Page)>(conn, "EXEC").await.1
        } else {
            query(conn, request).await
        };
        assert!(page.0 < 1 << 53, "JavaScript would round the cursor {}", page.0);
        self.cursor = page.0;
        self.seen.extend(page.1);
    }
}

/// Starts a shard with two cells, and reads half of its keys and half of a set's members.
async fn begin_scans(options: CellOptions) -> (Sharded, Vec<Scan>) {
    let dataset = Sharded::start(1, 2, options).await;
    let mut conn = dataset.connect(1).await;
    let names = Vec::from_iter((0..NAMES).map(|n| format!("{{a}}{n}")));
    let pairs = Vec::from_iter(names.iter().map(|name| (name, 1)));
    exec(&mut conn, ("MSET", pairs)).await;
    exec(&mut conn, ("SADD", "set", &names)).await;
    let kinds: [(&'static [&'static str], bool); 3] =
        [(&["SCAN"], false), (&["SCAN"], true), (&["SSCAN", "set"], false)];
    let mut scans = Vec::new();
    for (command, in_transaction) in kinds {
        let mut scan = Scan {
            command,
            in_transaction,
            cursor: 0,
            seen: BTreeSet::new(),
        };
        while scan.seen.len() < NAMES / 2 {
            scan.read_page(&mut conn).await;
        }
        assert_ne!(scan.cursor, 0);
        scans.push(scan);
    }
    (dataset, scans)
}

async fn assert_nothing_is_missed(dataset: &Sharded, scans: Vec<Scan>) {
    let mut conn = dataset.connect(1).await;
    for mut scan in scans {
        for _ in 0..NAMES {
            scan.read_page(&mut conn).await;
            if scan.cursor == 0 {
                break;
            }
        }
        assert_eq!((scan.cursor, scan.seen.len()), (0, NAMES), "{:?}", scan.command);
    }
}

#[tokio::test]
async fn a_scan_across_a_handover_misses_nothing() {
    let (mut dataset, scans) = begin_scans(CellOptions::default().flags("proxy", LONG_LEASE)).await;
    let standby = dataset.standby(1).await.name.clone();
    dataset.nodes.hand_over("data-1", Some(&standby)).await;
    assert_eq!(dataset.serving(1).await.name, standby);
    assert_nothing_is_missed(&dataset, scans).await;
}

#[tokio::test]
async fn a_scan_across_a_kill_misses_nothing() {
    let (mut dataset, scans) = begin_scans(CellOptions::default()).await;
    dataset.serving(1).await.kill().await;
    assert_nothing_is_missed(&dataset, scans).await;
}

#[tokio::test]
async fn every_node_accepts_a_change_of_password_but_no_wrong_removal() {
    let mut dataset = Sharded::start(1, 2, CellOptions::default().flags("proxy", LONG_LEASE)).await;
    let master = dataset.port(1).await;
    let standby = dataset.standby(1).await.port;
    let send = async |port: u16, line: &str| try_exec(&mut connect(port).await, words_of(line)).await;
    send(master, "ACL SETUSER app on +@all >p0").await.unwrap();
    for port in [master, standby] {
        send(port, "ACL SETUSER app >p1 <p0").await.unwrap();
    }
    for port in [standby, master] {
        send(port, "ACL SETUSER app >p2 <p1").await.unwrap();
    }
    let at_once = [master, standby, master].map(|port| send(port, "ACL SETUSER app >p3 <p2"));
    for reply in join_all(at_once).await {
        reply.unwrap();
    }
    for port in [master, standby] {
        let error = send(port, "ACL SETUSER app >p4 <wrong").await.unwrap_err();
        assert_contains(&error.to_string(), &["'<wrong'", "does not exist"]);
    }
    for password in ["p0", "p1", "p2", "p3", "p4"] {
        let login = try_connect_as(master, "app", password).await;
        assert_eq!(login.is_ok(), password == "p3", "{password}");
    }

    send(master, "ACL SETUSER app nopass").await.unwrap();
    send(master, "ACL SETUSER app <p3").await.unwrap_err();
    assert!(try_connect_as(master, "app", "anything").await.is_ok());
}
