//! Tests that real client libraries work through the proxy as they do with Redis, and lose nothing when the proxy or the journal's leader
//! is killed. The programs in `tests/clients/` check their own replies. These tests then rebuild a server from the journal alone, and check
//! the programs' data in that server.

use crate::support::LONG_LEASE;
use redoubt_tests::{ClientProgram, DevCluster, Options, exec, query, wait_equal};
use std::time::Duration;

/// The longest time that a test waits for a client program to print something.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long 1,000 jobs may take after the last kill, on a busy machine.
const WORK_TIMEOUT: Duration = Duration::from_secs(150);

/// Asserts that the journal holds exactly the master's data.
async fn assert_journal_matches_master(cluster: &DevCluster) {
    let rebuilt = cluster.rebuild_new_server().await;
    let mut master = cluster.connect("master-1").await;
    wait_equal(&mut master, &mut rebuilt.connect().await).await;
}

/// Runs a program that exercises a library. When the program prints `writing`, the proxy is killed and restarted.
async fn exercise_library(cluster: &DevCluster, program: &str, args: &[&str], parts: &[&str]) {
    let port = cluster.port("proxy-1").to_string();
    let mut client = ClientProgram::start(program, &[&[port.as_str()], args].concat());
    let (last, before) = parts.split_last().expect("parts");
    assert_eq!(client.wait_for_line("writing", SILENCE_TIMEOUT).await, before);
    cluster.kill_all(&["proxy-1"]).await;
    client.input("killed").await;
    assert_eq!(client.wait_for_exit(SILENCE_TIMEOUT).await, [*last]);
    assert_journal_matches_master(cluster).await;
}

#[tokio::test]
async fn redis_py_is_served_as_by_redis() {
    const PARTS: [&str; 14] = [
        "values",
        "pipelines",
        "transactions",
        "pub_sub",
        "sharded_pub_sub",
        "blocking_pops",
        "scripts",
        "functions",
        "streams",
        "scans",
        "invalidations",
        "threads",
        "tasks",
        "through_a_kill",
    ];
    let mut cluster = DevCluster::start(Options::default().flags("proxy", LONG_LEASE)).await;
    for protocol in ["2", "3"] {
        exercise_library(&cluster, "redis_py.py", &[protocol], &PARTS).await;
        let mut master = cluster.connect("proxy-1").await;
        exec(&mut master, "FLUSHALL").await;
    }
    cluster.down().await;
}

#[tokio::test]
async fn ioredis_is_served_as_by_redis() {
    const PARTS: [&str; 10] = [
        "values",
        "pipelines",
        "auto_pipelining",
        "transactions",
        "pub_sub",
        "blocking_pops",
        "scripts",
        "streams",
        "scans",
        "through_a_kill",
    ];
    let mut cluster = DevCluster::start(Options::default().flags("proxy", LONG_LEASE)).await;
    exercise_library(&cluster, "ioredis.cjs", &[], &PARTS).await;
    cluster.down().await;
}

#[tokio::test]
async fn node_redis_is_served_as_by_redis() {
    const PARTS: [&str; 6] = [
        "values",
        "auto_pipelining",
        "transactions",
        "pub_sub",
        "client_side_cache",
        "through_a_kill",
    ];
    let mut cluster = DevCluster::start(Options::default().flags("proxy", LONG_LEASE)).await;
    exercise_library(&cluster, "node_redis.cjs", &[], &PARTS).await;
    cluster.down().await;
}

/// Waits until a queue program has completed its 1,000 jobs. Returns how many jobs it ran twice, and how many errors it got.
async fn wait_for_jobs(program: ClientProgram) -> (u64, u64) {
    let lines = program.wait_for_exit(WORK_TIMEOUT).await;
    let [done, repeated, errors] = lines.as_slice() else {
        panic!("it says {lines:?}");
    };
    assert_eq!(done, "1000 completed");
    let number = |line: &str, suffix: &str| line.strip_suffix(suffix).and_then(|n| n.parse().ok());
    let repeated = number(repeated, " processed again").unwrap_or_else(|| panic!("{repeated}"));
    (
        repeated,
        number(errors, " errors").unwrap_or_else(|| panic!("{errors}")),
    )
}

/// Kills the journal's leader twice while a program works.
async fn kill_leaders(cluster: &DevCluster, work: &mut ClientProgram) {
    for milestone in ["a third", "two thirds"] {
        let leader = cluster.leader().await;
        work.wait_for_line(milestone, SILENCE_TIMEOUT).await;
        let old = cluster.kill(&leader);
        work.input("done").await;
        cluster.wait_for_restart(&leader, old).await;
    }
}

/// Returns the members of a sorted set in a server rebuilt from the journal alone.
async fn members_in_the_journal(cluster: &DevCluster, key: &str) -> Vec<String> {
    let rebuilt = cluster.rebuild_new_server().await;
    let mut members: Vec<String> = query(&mut rebuilt.connect().await, ("ZRANGE", key, 0, -1)).await;
    members.sort();
    members
}

fn job_ids() -> Vec<String> {
    let mut ids: Vec<String> = (0..1000).map(|n| format!("job-{n}")).collect();
    ids.sort();
    ids
}

#[tokio::test]
async fn bullmq_loses_no_job_when_the_journals_leader_is_killed() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let mut work = ClientProgram::start("bullmq.cjs", &[&cluster.port("proxy-1").to_string(), "30000"]);
    kill_leaders(&cluster, &mut work).await;
    // The outage only delays replies. No connection is lost, so no job runs twice.
    assert_eq!(wait_for_jobs(work).await, (0, 0));
    assert_eq!(
        members_in_the_journal(&cluster, "bull:work:completed").await,
        job_ids()
    );
    cluster.down().await;
}

#[tokio::test]
async fn rq_loses_no_job_when_the_journals_leader_is_killed() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let mut work = ClientProgram::start("rq_jobs.py", &[&cluster.port("proxy-1").to_string()]);
    kill_leaders(&cluster, &mut work).await;
    assert_eq!(wait_for_jobs(work).await, (0, 0));
    assert_eq!(
        members_in_the_journal(&cluster, "rq:finished:work").await,
        job_ids()
    );
    cluster.down().await;
}

#[tokio::test]
async fn bullmq_loses_no_job_when_almost_everything_is_killed() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let mut work = ClientProgram::start("bullmq.cjs", &[&cluster.port("proxy-1").to_string(), "5000"]);
    for milestone in ["a third", "two thirds"] {
        let leader = cluster.leader().await;
        let follower = cluster.other_nodes(&leader).remove(0);
        work.wait_for_line(milestone, SILENCE_TIMEOUT).await;
        let mut killed = Vec::new();
        let mut kill = |name: &str| killed.push((name.to_owned(), cluster.kill(name)));
        kill(&leader);
        kill(&follower);
        // The master keeps executing writes although the journal has no quorum. These new writes exist only in the memory of the master and
        // of the proxy.
        tokio::time::sleep(Duration::from_millis(500)).await;
        kill("master-1");
        kill("proxy-1");
        work.input("done").await;
        for (name, pid) in killed {
            cluster.wait_for_restart(&name, pid).await;
        }
    }
    let (repeated, errors) = wait_for_jobs(work).await;
    println!("{repeated} jobs were run again, {errors} errors were met");
    assert_eq!(
        members_in_the_journal(&cluster, "bull:work:completed").await,
        job_ids()
    );
    cluster.down().await;
}
