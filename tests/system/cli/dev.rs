//! Tests `redoubt dev up` and `down`. A clean restart needs no full sync, and a directory can be reused after its supervisor was killed.
//! Other tools can rely on cluster.json and on the error messages.

use redoubt_tests::{
    DevCluster, Options, Program, Server, TokenWriters, assert_catches, assert_contains, connect, ensure,
    eventually, exec, free_base, query, redoubt, run_commands, wait_equal, wait_for_link, write_all_types,
};
use std::collections::BTreeSet;
use std::net::TcpListener;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

/// Asserts that the master and the replica equal `before`, and that the proxy serves this data.
async fn assert_data_intact(cluster: &DevCluster, before: &Server) {
    let mut before = before.connect().await;
    let mut master = cluster.connect("master-1").await;
    wait_equal(&mut master, &mut before).await;
    wait_equal(&mut cluster.connect("replica-1").await, &mut before).await;
    let mut proxy = cluster.connect("proxy-1").await;
    let ttl: i64 = query(&mut proxy, ("TTL", "ttl")).await;
    assert!((1..=5000).contains(&ttl), "{ttl}");
    let called: i64 = query(&mut proxy, ("FCALL", "f", 0)).await;
    assert_eq!(called, 1);
}

/// Returns the replay's log since its last start.
fn replay_log(cluster: &DevCluster) -> String {
    let log = cluster.log("replay-1");
    let (_, last) = log
        .rsplit_once("redoubt dev up starts")
        .expect("a start in the log");
    last.to_owned()
}

/// Asserts that, in the current run, the replay gave each of `names` a partial sync, and gave no full sync.
fn assert_partial_syncs(cluster: &DevCluster, names: &[&str]) {
    let log = replay_log(cluster);
    assert!(!log.contains("full sync"), "somebody was synced anew:\n{log}");
    for name in names {
        let address = cluster.component(name).address;
        let expected_line = format!("continue address={address:?}");
        assert!(
            log.contains(&expected_line),
            "{name} did not ask to continue:\n{log}"
        );
    }
}

#[tokio::test]
async fn a_clean_restart_under_load_needs_no_full_sync() {
    let mut cluster = DevCluster::start(Options::default()).await;
    write_all_types(&mut cluster.connect("proxy-1").await).await;
    for round in 0..2 {
        let mut proxy = cluster.connect("proxy-1").await;
        // A deletion after the proxy's stop would put the master ahead of the journal.
        run_commands(
            &mut cluster.connect("master-1").await,
            "DEBUG SET-ACTIVE-EXPIRE 0",
        )
        .await;
        run_commands(&mut proxy, "SET short v PX 1500|INCR counter").await;
        // The clients are still writing when the cluster stops.
        let tokens = TokenWriters::start(cluster.port("proxy-1"), 4, &format!("stop{round}"));
        tokens.wait_for_progress(200, SOON).await;
        let before_down = tokens.acked();
        cluster.down().await;
        assert!(tokens.acked() >= before_down);
        tokio::time::sleep(Duration::from_millis(1500)).await;
        cluster.up().await;
        // The clients reconnect to the same address and continue.
        tokens.wait_for_progress(50, SOON).await;
        let outcome = tokens.stop().await;
        assert_partial_syncs(&cluster, &["master-1", "replica-1"]);
        let mut proxy = cluster.connect("proxy-1").await;
        outcome.assert_kept_by(&mut proxy).await;
        let key_exists: bool = query(&mut proxy, ("EXISTS", "short")).await;
        assert!(!key_exists, "a key outlived its time because nobody ran");
        assert_data_intact(&cluster, &cluster.rebuild_new_server().await).await;
    }

    let mut proxy = cluster.connect("proxy-1").await;
    let counter: i64 = query(&mut proxy, ("GET", "counter")).await;
    assert_eq!(counter, 8);
    cluster.down().await;
}

#[test]
fn catches_servers_that_are_stopped_without_a_save() {
    assert_catches("a_clean_restart_under_load_needs_no_full_sync", "stop_kills");
}

#[tokio::test]
async fn a_restart_without_writes_changes_nothing() {
    let mut cluster = DevCluster::start(Options::default()).await;
    write_all_types(&mut cluster.connect("proxy-1").await).await;
    let before = cluster.rebuild_new_server().await;
    for _ in 0..2 {
        cluster.down().await;
        cluster.up().await;
        assert_data_intact(&cluster, &before).await;
        assert_partial_syncs(&cluster, &["master-1", "replica-1"]);
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_directory_whose_supervisor_was_killed_can_be_used_again() {
    let mut cluster = DevCluster::start(Options::default()).await;
    write_all_types(&mut cluster.connect("proxy-1").await).await;
    for _ in 0..2 {
        let before = cluster.components().unwrap();
        let tokens = TokenWriters::start(cluster.port("proxy-1"), 4, "orphans");
        tokens.wait_for_progress(100, SOON).await;
        cluster.kill_supervisor().await;
        assert!(
            before.iter().all(|c| is_running(c.pid.unwrap())),
            "the components ended with their supervisor"
        );
        // The components keep serving without a supervisor.
        tokens.wait_for_progress(100, SOON).await;
        cluster.up().await;
        for c in &before {
            assert!(
                !is_running(c.pid.unwrap()),
                "{} of the dead supervisor still runs",
                c.name
            );
            let expected_text = format!("{} (pid {})", c.name, c.pid.unwrap());
            assert!(
                cluster.supervisor_log().contains(&expected_text),
                "nobody said that {expected_text} was ended"
            );
        }
        tokens.wait_for_progress(50, SOON).await;
        let outcome = tokens.stop().await;
        // The orphaned components were also stopped cleanly.
        assert_partial_syncs(&cluster, &["master-1", "replica-1"]);
        outcome
            .assert_kept_by(&mut cluster.connect("proxy-1").await)
            .await;
        let mut proxy = cluster.connect("proxy-1").await;
        exec(&mut proxy, ("DEL", "tokens:orphans:0")).await;
        for w in 1..4 {
            let list = format!("tokens:orphans:{w}");
            exec(&mut proxy, ("DEL", list)).await;
        }
        assert_data_intact(&cluster, &cluster.rebuild_new_server().await).await;
    }

    // `dev down` also stops orphaned components.
    let before = cluster.components().unwrap();
    cluster.kill_supervisor().await;
    let dir = cluster.dir.to_string_lossy().into_owned();
    let (code, out, err) = redoubt(&["dev", "down", "--dir", &dir]).await;
    assert_eq!(code, 0, "{out}{err}");
    assert!(before.iter().all(|c| !is_running(c.pid.unwrap())), "{out}{err}");
    assert!(
        cluster.components().is_none(),
        "cluster.json speaks of what has ended"
    );
}

/// Whether the process exists and is no zombie.
fn is_running(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    let is_zombie = |stat: &str| {
        let state = stat.rsplit_once(')').map(|(_, rest)| rest.trim_start());
        state.is_some_and(|state| state.starts_with('Z'))
    };
    stat.is_ok_and(|stat| !is_zombie(&stat))
}

#[tokio::test]
async fn cluster_json_lists_the_running_components() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let components = cluster.components().unwrap();
    let shown: Vec<_> = components
        .iter()
        .map(|c| (c.name.as_str(), c.kind.as_str()))
        .collect();
    let wanted = [
        ("journal-1", "journal"),
        ("journal-2", "journal"),
        ("journal-3", "journal"),
        ("master-1", "master"),
        ("replica-1", "replica"),
        ("proxy-1", "proxy"),
        ("replay-1", "replay"),
    ];
    assert_eq!(shown, wanted);
    for c in &components {
        assert!(is_running(c.pid.unwrap()), "{c:?}");
        assert!(
            std::path::Path::new(&c.log).starts_with(cluster.dir.join(&c.name).canonicalize().unwrap()),
            "{c:?} does not lie under DIR/NAME"
        );
        let reached = tokio::net::TcpStream::connect(&c.address).await;
        assert!(reached.is_ok(), "{c:?}");
    }
    let pids: BTreeSet<u32> = components.iter().filter_map(|c| c.pid).collect();
    assert_eq!(pids.len(), components.len());

    // cluster.json is updated when a component stops, and when it starts again.
    let others = |except: &str| {
        let all = cluster.components().unwrap();
        all.into_iter()
            .filter(|c| c.name != except)
            .map(|c| (c.name, c.pid))
            .collect::<Vec<_>>()
    };
    for name in ["replica-1", "journal-2", "proxy-1"] {
        let before = others(name);
        let pid = cluster.component(name).pid.unwrap();
        cluster.dev("stop", name).await;
        assert_eq!(cluster.component(name).pid, None);
        assert!(!is_running(pid));
        tokio::time::sleep(Duration::from_millis(1500)).await;
        assert_eq!(cluster.component(name).pid, None, "what was stopped stays down");
        cluster.dev("start", name).await;
        let new = cluster
            .component(name)
            .pid
            .expect("a process, as soon as start has been answered");
        assert!(new != pid && is_running(new));
        assert_eq!(others(name), before, "the others were not touched");
    }
    let killed = cluster.kill("replay-1");
    cluster.wait_for_restart("replay-1", killed).await;

    let mut proxy = cluster.connect("proxy-1").await;
    run_commands(&mut proxy, "SET k v").await;
    let mut master = cluster.connect("master-1").await;
    wait_equal(&mut master, &mut cluster.connect("replica-1").await).await;
    cluster.down().await;
}

#[tokio::test]
async fn a_read_replica_can_be_added_and_is_kept_across_a_restart() {
    let mut cluster = DevCluster::start(Options::default().replicas(0)).await;
    let reads = cluster.port("proxy-1") + 14;
    cluster.down().await;
    let dir = cluster.dir.to_string_lossy().into_owned();
    let args = ["dev", "up", "--dir", &dir, "--replicas=0", "--read-replicas=1"];
    let supervisor = Program::start("redoubt", &args, &cluster.dir.with_extension("log"));
    let line = format!("The read replica proxy-2 of journal default serves reads at 127.0.0.1:{reads}");
    eventually("the read replica's address", SOON, || {
        let log = supervisor.log();
        std::future::ready(ensure(log.contains(&line), log))
    })
    .await;
    assert!(supervisor.stop().await.success());

    cluster.up().await;
    let (mut writer, mut reader) = (cluster.connect("proxy-1").await, connect(reads).await);
    for _ in 0..20 {
        let written: i64 = query(&mut writer, ("INCR", "n")).await;
        let read: i64 = query(&mut reader, ("GET", "n")).await;
        assert_eq!(read, written);
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_killed_component_stays_down_if_restarts_are_disabled() {
    let options = Options::default().restart("never");
    let mut cluster = DevCluster::start(options).await;
    cluster.kill("replica-1");
    eventually("a dead component's pid is null", SOON, || {
        let pid = cluster.component("replica-1").pid;
        std::future::ready(ensure(pid.is_none(), format!("{pid:?}")))
    })
    .await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(cluster.component("replica-1").pid, None);
    run_commands(&mut cluster.connect("proxy-1").await, "SET k v").await;
    cluster.dev("start", "replica-1").await;
    wait_for_link(cluster.port("replica-1"), SOON).await;
    cluster.down().await;
}

#[tokio::test]
async fn the_supervisor_refuses_invalid_commands_with_an_explanation() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let dir = cluster.dir.to_string_lossy().into_owned();
    let before = cluster.components().unwrap();

    let (code, _, err) = redoubt(&["dev", "up", "--dir", &dir]).await;
    assert_eq!(code, 1, "{err}");
    assert_contains(&err, &[&dir, "is in use by process"]);
    assert!(err.contains("redoubt dev down"), "it says what to do: {err}");

    let (code, _, err) = redoubt(&["dev", "stop", "journal-9", "--dir", &dir]).await;
    assert_eq!(code, 1, "{err}");
    assert!(err.contains("journal-9") && err.contains("journal-3"), "{err}");

    let after = cluster.components().unwrap();
    assert_eq!(format!("{before:?}"), format!("{after:?}"), "nobody was touched");
    run_commands(&mut cluster.connect("proxy-1").await, "SET k v").await;
    cluster.down().await;

    // No supervisor runs now.
    let (code, _, err) = redoubt(&["dev", "start", "journal-1", "--dir", &dir]).await;
    assert_eq!(code, 1, "{err}");
    assert_contains(&err, &["no cluster runs in", "redoubt dev up"]);
    // The cluster's original settings can't be changed.
    let (code, _, err) = redoubt(&["dev", "up", "--dir", &dir, "--journals", "5"]).await;
    assert_eq!(code, 1, "{err}");
    assert!(err.contains("--journals 3"), "{err}");
}

#[tokio::test]
async fn a_taken_port_is_named_before_anything_is_started() {
    for (offset, name) in [
        (0, "proxy-1"),
        (102, "journal-2"),
        (201, "master-1"),
        (301, "replay-1"),
    ] {
        let base = free_base();
        let _taken = TcpListener::bind(("127.0.0.1", base + offset)).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("cluster");
        let shown = dir.to_string_lossy().into_owned();
        let (code, _, err) = redoubt(&["dev", "up", "--dir", &shown, "--port-base", &base.to_string()]).await;
        assert_eq!(code, 1, "{err}");
        let expected_text = format!(
            "port {}, which {name} needs, is taken by process {}",
            base + offset,
            std::process::id()
        );
        assert!(err.contains(&expected_text), "{err}");
        assert!(!dir.join("journal-1").exists(), "something was started");
        assert!(!dir.join("cluster.json").exists());
    }
}
