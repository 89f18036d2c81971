//! Tests that a former master becomes a replica again. Before that, the proxy must save the master's writes that never reached the journal.

use super::planned::cells::{steady_cells, wait_for_roles};
use crate::support::LONG_LEASE;
use redoubt_tests::{
    DevCluster, Options, RawClient, Server, connect, ensure, eventually, query, stock_server, wait_equal,
    words_of,
};
use rustix::process::Signal;
use std::future::ready;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);
const KEPT: &str = "its dataset is saved at this path";

async fn run(port: u16, line: &str) -> redis::Value {
    query(&mut connect(port).await, words_of(line)).await
}

#[tokio::test]
async fn a_former_masters_unjournaled_writes_are_saved_despite_failed_demotions() {
    // This server sends a hash field's time to live only to a replica that has announced its version.
    let valkey = stock_server("valkey-9.1.2");
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0).server(&valkey)).await;
    run(cluster.port("proxy-1"), "SET acknowledged 1").await;
    let proxy = cluster.describe(SOON).await.writer.holder_name;
    let other = if proxy == "proxy-1" { "proxy-2" } else { "proxy-1" };
    let server_of = |proxy: &str| cluster.port(&proxy.replace("proxy", "master"));
    let former = server_of(&proxy);
    cluster.dev("stop", &proxy).await;
    run(cluster.port(other), "SET later 1").await;
    run(former, "HSETEX unacknowledged EX 3600 FIELDS 1 field value").await;

    run(former, "ACL SETUSER default -replicaof").await;
    cluster.dev("start", &proxy).await;
    let log = eventually("a second attempt", SOON, || {
        let log = cluster.log(&proxy);
        ready(if log.matches(KEPT).count() >= 2 {
            Ok(log)
        } else {
            Err(log)
        })
    })
    .await;
    assert!(!log.contains("are lost") && !log.contains("can't save"), "{log}");
    run(former, "ACL SETUSER default +replicaof").await;
    wait_equal(&mut connect(server_of(other)).await, &mut connect(former).await).await;
    assert_eq!(run(former, "EXISTS unacknowledged").await, redis::Value::Int(0));

    let log_line = log.lines().find(|line| line.contains(KEPT)).unwrap();
    let path = log_line.split(' ').find_map(|word| word.strip_prefix("path="));
    let path = cluster.dir.join(&proxy).join(path.unwrap());
    let dir = path.parent().unwrap().to_str().unwrap();
    let name = path.file_name().unwrap().to_str().unwrap();
    let saved = Server::start_program(&valkey, &["--dir", dir, "--dbfilename", name]).await;
    let both = run(saved.port, "EXISTS acknowledged unacknowledged").await;
    assert_eq!(both, redis::Value::Int(2));
}

#[tokio::test]
async fn compaction_finds_no_fault_in_the_consumer_groups_of_a_former_master() {
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0).flags("proxy", LONG_LEASE)).await;
    for line in [
        "XADD jobs 1-1 a 1",
        "XGROUP CREATE jobs g 0",
        "XREADGROUP GROUP g busy STREAMS jobs >",
        "XREADGROUP GROUP g idle STREAMS jobs >",
        "XREADGROUP GROUP g busy STREAMS jobs 0",
    ] {
        run(cluster.port("proxy-1"), line).await;
    }
    let journal = cluster.journal();
    let former = journal.describe(SOON).await.unwrap().writer.holder_name;
    eventually("a standby that is fit", SOON, || journal.hand_over(None, SOON)).await;
    // A handover demotes the former master without a full sync, so that server keeps its own state of the consumer group.
    let former = cluster.component(&former.replace("proxy", "master")).address;
    eventually("a former master that is the only replica", SOON, || async {
        let nodes = journal.status().await.into_iter();
        let reports = nodes
            .filter_map(|(_, status)| status.ok())
            .flat_map(|status| status.replicas);
        let replicas: Vec<_> = reports
            .map(|(_, report, _)| (report.address, report.state))
            .collect();
        let follows = replicas == vec![(former.clone(), "online".to_owned()); 3];
        follows.then_some(()).ok_or(format!("{replicas:?}"))
    })
    .await;
    let port = former.rsplit(':').next().unwrap().parse().unwrap();
    run(port, "CONFIG SET repl-diskless-sync-delay 0").await;
    cluster.compact().await;
    let logs = cluster.log("replay-1") + &cluster.log("replay-2");
    assert!(!logs.contains("differs"), "{logs}");
}

/// This test takes about 10 s. The proxy first waits 5 s for the reply to a barrier, and only then starts to count the time set by
/// `--release-deadline-ms`.
#[tokio::test]
async fn a_busy_master_is_replaced_only_after_the_release_deadline() {
    let options = Options::default()
        .cells(2)
        .replicas(0)
        .arg("proxy", "--release-deadline-ms=1000");
    let cluster = DevCluster::start(options).await;
    run(cluster.port("proxy-1"), "CONFIG SET busy-reply-threshold 600000").await;
    let proxy = cluster.describe(SOON).await.writer.holder_name;
    let mut script = RawClient::connect(cluster.port(&proxy)).await;
    script.send(&[b"EVAL", b"while true do end", b"0"]).await;
    let log = eventually("the end of the session", SOON, || async {
        let log = cluster.log(&proxy);
        log.contains("the session ended")
            .then_some(log)
            .ok_or("it serves")
    })
    .await;
    cluster.kill(&proxy.replace("proxy", "master"));
    assert!(log.contains("it has not answered for"), "{log}");
}

#[tokio::test]
async fn a_master_that_hangs_is_replaced_and_returns_as_a_replica() {
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0)).await;
    run(cluster.port("proxy-1"), "SET acknowledged 1").await;
    let journal = cluster.journal();
    let writer = async || journal.describe(SOON).await.unwrap().writer.holder_name;
    let proxy = writer().await;
    let hung = proxy.replace("proxy", "master");
    cluster.signal(&hung, Signal::STOP);
    let other = eventually("a takeover", SOON, || async {
        let now = writer().await;
        if now == proxy || now.is_empty() {
            Err(now)
        } else {
            Ok(now)
        }
    })
    .await;
    let log = cluster.log(&proxy);
    assert!(log.contains("it neither answers nor uses CPU time"), "{log}");
    assert_eq!(
        run(cluster.port(&other), "INCR acknowledged").await,
        redis::Value::Int(2)
    );

    cluster.signal(&hung, Signal::CONT);
    let master = cluster.port(&other.replace("proxy", "master"));
    wait_equal(&mut connect(master).await, &mut cluster.connect(&hung).await).await;
}

#[tokio::test]
async fn a_clean_stop_saves_nothing_although_keys_expire() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    let fill = "for i = 1, 5000 do redis.call('SET', 'session:' .. i, '', 'PX', i) end";
    query::<()>(&mut cluster.connect(serving.proxy).await, ("EVAL", fill, 0)).await;
    cluster.dev("stop", serving.proxy).await;
    run(cluster.port(standby.proxy), "SET later 1").await;
    // The server expires keys ten times a second.
    tokio::time::sleep(Duration::from_millis(300)).await;
    cluster.dev("start", serving.proxy).await;
    wait_for_roles(&cluster).await;
    let log = cluster.log(serving.proxy);
    assert!(!log.contains(KEPT), "{log}");
    cluster.down().await;
}

#[tokio::test]
async fn a_few_saved_files_are_kept_and_the_verdict_names_those_that_may_hold_acknowledged_writes() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    cluster.dev("stop", serving.proxy).await;
    let dir = cluster.dir.join(serving.proxy);
    let unacknowledged =
        [1, 2, 3].map(|offset| dir.join(format!("aside-{offset}-0a0a0a0a-unacknowledged.rdb")));
    let doubtful = dir.join("aside-0-0b0b0b0b.rdb");
    for path in unacknowledged.iter().chain([&doubtful]) {
        std::fs::write(path, "").unwrap();
    }
    run(cluster.port(standby.proxy), "SET later 1").await;
    run(cluster.port(serving.server), "SET unacknowledged 1").await;
    cluster.dev("start", serving.proxy).await;
    wait_for_roles(&cluster).await;
    assert!(cluster.log(serving.proxy).contains(KEPT));
    assert_eq!(unacknowledged.map(|path| path.exists()), [false, true, true]);
    for is_named in [true, false] {
        eventually("the verdict", SOON, || async {
            let (_, out, _) = cluster.admin(&["health"]).await;
            let names = |text: &str| out.contains(text) == is_named;
            ensure(
                names("a saved file") && names(&format!("restore --saved {}", doubtful.display())),
                out.clone(),
            )
        })
        .await;
        assert_eq!(std::fs::remove_file(&doubtful).is_ok(), is_named);
    }
    cluster.down().await;
}
