//! Tests the adoption of a master that real Sentinels manage. Whatever they do, no write that a proxy has acknowledged is lost, and no cell
//! serves a write that the journal lacks.

use super::managed::Managed;
use super::{SOON, connect_when_serving};
use redoubt_tests::{
    TokenWriters, assert_contains, connect, ensure, eventually, query, run_commands, try_connect, try_exec,
    try_query, wait_for_log, wait_for_successor,
};

/// Adopts the master, and starts to write through the standby's proxy.
async fn adopt_under_writes(managed: &Managed) -> TokenWriters {
    managed.adopt().await;
    let writers = TokenWriters::start(managed.proxies[1].1, 2, "proxied");
    writers.wait_for_progress(20, SOON).await;
    writers
}

/// Writes a key that must never appear behind a proxy.
async fn write_foreign_key(port: u16) {
    eventually("a direct write", SOON, || async {
        try_exec(&mut try_connect(port).await?, ("SET", "foreign", 1)).await
    })
    .await;
}

async fn assert_serves_all(managed: &Managed, cell: &str, writers: TokenWriters) {
    managed.wait_until_serving(cell).await;
    assert_keeps_all(managed, writers).await;
}

async fn assert_keeps_all(managed: &Managed, writers: TokenWriters) {
    writers.wait_for_progress(20, SOON).await;
    let outcome = writers.stop().await;
    for (_, port) in &managed.proxies {
        let mut client = connect_when_serving(*port).await;
        outcome.assert_kept_by(&mut client).await;
        assert!(!query::<bool>(&mut client, ("EXISTS", "foreign")).await);
    }
}

async fn wait_for_check(managed: &Managed, code: i32, text: &str) {
    let line = format!("adopt 127.0.0.1:{} --check", managed.master.port);
    eventually(text, SOON, || async {
        let (found, printed) = managed.redoubt(&line).await;
        ensure(
            found == code && printed.contains(text),
            format!("{found}: {printed}"),
        )
    })
    .await;
}

/// This test is slow because each of its eight checks waits for the Sentinels' announcements.
#[tokio::test]
async fn adopt_names_the_sentinels_and_its_check_leads_to_the_handover() {
    let managed = Managed::start("").await;
    let master = format!("127.0.0.1:{}", managed.master.port);
    for other in [managed.sentinels[0].port, managed.replicas[0].port] {
        let (code, printed) = managed.redoubt(&format!("adopt 127.0.0.1:{other}")).await;
        assert!(code == 1 && printed.contains(&master), "{printed}");
    }
    wait_for_check(&managed, 1, "The journal has no dataset yet").await;
    eventually("the verdict says what the cells wait for", SOON, || async {
        let verdict = managed.redoubt("health").await.1;
        ensure(verdict.contains("waits for an adoption"), verdict)
    })
    .await;

    let printed = managed.adopt().await;
    let replica = format!("127.0.0.1:{}", managed.replicas[1].port);
    assert_contains(&printed, &["as `orders`", &replica]);
    let settings = managed.redoubt("settings list").await.1;
    assert!(
        settings.contains("save 900 1") && !settings.contains("replica"),
        "{settings}"
    );
    for sentinel in &managed.sentinels {
        wait_for_check(&managed, 1, "They can fail over").await;
        let prefix = format!("redis-cli -h 127.0.0.1 -p {} ", sentinel.port);
        let command = printed.lines().find_map(|line| line.trim().strip_prefix(&prefix));
        sentinel.tell(command.unwrap()).await;
    }

    // Both clients come from the proxy's host.
    let mut moved = connect_when_serving(managed.proxies[0].1).await;
    run_commands(&mut moved, "WATCH key").await;
    let mut direct = connect(managed.master.port).await;
    run_commands(&mut direct, "GET key").await;
    wait_for_check(
        &managed,
        1,
        "127.0.0.1 as user default (connections: 1, last command: get)",
    )
    .await;
    drop(direct);
    wait_for_check(&managed, 0, "It is safe to hand over").await;

    managed.sentinels[2].tell("ACL SETUSER default >secret").await;
    wait_for_check(&managed, 2, "sends no password").await;
    wait_for_successor(&managed.journal.client(), Some("b"), SOON).await;
    assert_eq!(managed.redoubt("failover").await.0, 0);
    wait_for_check(&managed, 1, "nothing to hand over").await;
}

#[tokio::test]
async fn sentinels_replace_the_living_master_and_make_it_a_replica() {
    let managed = Managed::start("").await;
    let writers = adopt_under_writes(&managed).await;
    let (sentinel, old) = (&managed.sentinels[0], managed.master.port);
    sentinel.tell("SENTINEL failover orders").await;
    let new = sentinel.wait_for_master(|port| port != old).await;
    write_foreign_key(new).await;
    assert_serves_all(&managed, "b", writers).await;
}

#[tokio::test]
async fn a_demoted_master_that_is_promoted_again_loses_its_own_writes() {
    let managed = Managed::start("--min-replicas-to-write 0").await;
    let writers = adopt_under_writes(&managed).await;
    for sentinel in &managed.sentinels {
        sentinel.tell("SENTINEL SET orders quorum 99").await;
    }
    wait_for_successor(&managed.journal.client(), Some("b"), SOON).await;
    assert_eq!(managed.redoubt("failover").await.0, 0);
    let (old, log) = (managed.master.port, || managed.proxies[0].0.log());
    wait_for_log("\"b\" holds the lease", SOON, log).await;
    // A Sentinel's promotion. A real one would choose this server only by chance.
    let mut promotion = redis::pipe();
    promotion.cmd("SLAVEOF").arg(&["NO", "ONE"]).ignore();
    promotion.cmd("CLIENT").arg(&["KILL", "TYPE", "normal"]).ignore();
    promotion.cmd("SET").arg("foreign").arg(1).ignore();
    promotion
        .query_async::<()>(&mut connect(old).await)
        .await
        .unwrap();
    eventually("the old master follows the journal again", SOON, || async {
        let mut conn = connect(old).await;
        let is_foreign = try_query::<bool>(&mut conn, ("EXISTS", "foreign")).await;
        ensure(matches!(is_foreign, Ok(false)), format!("{is_foreign:?}"))
    })
    .await;
    eventually("the handover back", SOON, || async {
        let (code, printed) = managed.redoubt("failover --to a").await;
        ensure(code == 0, printed)
    })
    .await;
    assert_serves_all(&managed, "a", writers).await;
}

/// This test is slow because a Sentinel waits 3 s for the dead master, and the standby waits for the lease.
#[tokio::test]
async fn sentinels_that_promote_the_proxy_change_nothing() {
    let mut managed = Managed::start("").await;
    let writers = adopt_under_writes(&managed).await;
    managed.replicas.clear();
    managed.master.kill();
    let proxy = managed.proxies[0].1;
    managed.sentinels[0].wait_for_master(|port| port == proxy).await;
    assert_serves_all(&managed, "b", writers).await;
}

/// Restarts the old master as a master, with the files that `flags` and `command` have made.
async fn restart_the_old_master(flags: &str, command: &str) {
    let mut managed = Managed::start(flags).await;
    let writers = adopt_under_writes(&managed).await;
    let old = managed.master.port;
    run_commands(&mut connect(old).await, command).await;
    writers.wait_for_progress(20, SOON).await;
    let journal = managed.journal.client();
    let epoch = journal.describe(SOON).await.unwrap().writer.epoch;
    managed.master.respawn(&Vec::from_iter(flags.split_whitespace()));
    eventually("the old master gets a write, or is a replica", SOON, || async {
        match try_exec(&mut try_connect(old).await?, ("SET", "foreign", 1)).await {
            Err(error) if error.code() == Some("READONLY") => Ok(()),
            result => result,
        }
    })
    .await;
    // The standby first waits for the adopted server's cell. That cell serves again if its server gets the journal's data in that time.
    eventually("the next session", SOON, || async {
        let writer = journal.describe(SOON).await.unwrap().writer;
        ensure(writer.epoch > epoch && writer.serves(), writer.holder_name)
    })
    .await;
    assert_keeps_all(&managed, writers).await;
}

#[tokio::test]
async fn the_old_master_restarts_empty() {
    restart_the_old_master("", "PING").await;
}

#[tokio::test]
async fn the_old_master_restarts_from_an_older_rdb() {
    restart_the_old_master("", "SAVE").await;
}

#[tokio::test]
async fn the_old_master_restarts_from_its_aof() {
    restart_the_old_master("--appendonly yes", "PING").await;
}
