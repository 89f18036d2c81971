//! Holds a move at one step, and acts there. The key `b` is in the moving slot 3300, and `c` stays on the source.

use super::{PATIENCE, SOON, ask, refusal};
use redoubt_client::Freshness;
use redoubt_shards::{Change, DropCause};
use redoubt_tests::sharded::{CellOptions, Move, Sharded};
use redoubt_tests::{LONG_LEASE, PausePoint, RawClient, config_set, connect, exec, query, wait_for_log};
use redoubt_types::WallTime;
use rustix::process::Signal;
use std::time::Duration;

catches! {
    catches_s06_asking_is_forwarded => s06_a_frozen_slot_takes_no_write_while_other_slots_do,
    catches_s07_no_copy_after_the_freeze => s07_s08_the_last_changes_reach_the_target,
    catches_s08_flush_is_ignored => s08_a_flush_on_the_source_drops_the_move,
    catches_s09_target_ignores_lost_copies => s09_a_flush_on_the_target_drops_the_move,
    catches_s10_timeout_ends_the_freeze => s10_the_freeze_lasts_while_the_outcome_is_unknown,
    catches_s11_target_gives_up_alone => s11_a_restarted_target_keeps_its_copies,
    catches_s12_link_outlives_its_move => s12_a_late_copy_changes_nothing,
    catches_s13_caches_stay => s13_a_caching_client_is_closed_before_the_target_serves,
    catches_s14_takes_at_once => s14_the_target_waits_for_the_clock_of_the_source,
}

const BRIEFLY: Duration = Duration::from_millis(300);

pub(super) struct HeldMove {
    dataset: Sharded,
    pause: PausePoint,
    opened: Move,
    pub(super) source: u16,
    pub(super) target: u16,
}

impl HeldMove {
    pub(super) async fn at(step: &str) -> HeldMove {
        HeldMove::with(step, CellOptions::default()).await
    }

    /// Like [`HeldMove::at`], but only the move can close a caching client.
    async fn with_long_lease(step: &str) -> HeldMove {
        HeldMove::with(step, CellOptions::default().flags("proxy", LONG_LEASE)).await
    }

    async fn with(step: &str, options: CellOptions) -> HeldMove {
        let pause = PausePoint::new(step);
        let dataset = Sharded::start(2, 1, options.bugs(pause.planted())).await;
        let (source, target) = (dataset.port(1).await, dataset.port(2).await);
        ask::<()>(source, "MSET b old {b}2 old").await;
        pause.hold();
        let opened = dataset.open_move(1, 2, "3300,7000").await;
        wait_for_log("held at", SOON, || dataset.cells[0].proxy.log()).await;
        HeldMove {
            dataset,
            pause,
            opened,
            source,
            target,
        }
    }

    pub(super) async fn finish(&self) -> Result<(), String> {
        self.pause.release();
        let moved = self.dataset.wait_for_move(self.opened).await;
        moved.map_err(|dropped| dropped.why)?;
        // The records change before the target's server does. This client follows redirections until the server has the slot.
        self.dataset.client().exec(&["EXISTS", "b"]).await;
        Ok(())
    }

    fn moved(&self) -> String {
        format!("-MOVED 3300 127.0.0.1:{}\r\n", self.target)
    }
}

#[tokio::test]
async fn s06_a_frozen_slot_takes_no_write_while_other_slots_do() {
    let held = HeldMove::at("pause_before_give").await;
    for line in [
        "CLUSTER SETSLOT 3300 STABLE",
        "CLUSTER RESET",
        "RESTORE-ASKING b 0 x",
        "CONFIG SET cluster-node-timeout 1",
    ] {
        assert!(
            refusal(held.source, line).await.contains("refused by Redoubt"),
            "{line}"
        );
    }
    let mut client = RawClient::connect(held.source).await;
    client.exchange(&[b"ASKING"], "+OK\r\n", PATIENCE).await;
    client.send(&[b"SET", b"b", b"new"]).await;
    ask::<()>(held.source, "SET c 1").await;
    client.assert_silent(BRIEFLY, "during the freeze").await;
    held.finish().await.unwrap();
    client.expect(&held.moved(), PATIENCE).await;
}

#[tokio::test]
async fn s07_s08_the_last_changes_reach_the_target() {
    let held = HeldMove::at("pause_before_freeze").await;
    // The first transaction is larger than an entry. The command table does not show the keys of `SORT`.
    let (large, list) = (
        "x".repeat(3 << 20),
        redoubt_tests::sharded::key_in_slot(7000, "list"),
    );
    for line in [
        &format!("SET b {large} EX 1000"),
        "DEL {b}2",
        &format!("RPUSH {list} 2 1"),
        &format!("SORT {list} STORE {list}2"),
    ] {
        ask::<()>(held.source, line).await;
    }
    let expiry: u64 = ask(held.source, "PEXPIRETIME b").await;
    held.finish().await.unwrap();
    assert!(ask::<(String, Option<String>)>(held.target, "MGET b {b}2").await == (large, None));
    assert_eq!(ask::<u64>(held.target, "PEXPIRETIME b").await, expiry);
    assert_eq!(
        ask::<Vec<u64>>(held.target, &format!("LRANGE {list}2 0 -1")).await,
        [1, 2]
    );
    assert_eq!(ask::<u64>(held.source, "DBSIZE").await, 0);
}

#[tokio::test]
async fn s08_a_flush_on_the_source_drops_the_move() {
    let held = HeldMove::at("pause_before_freeze").await;
    ask::<()>(held.source, "FLUSHALL").await;
    assert!(held.finish().await.unwrap_err().contains("flushed data-1"));
    assert_eq!(ask::<u64>(held.target, "DBSIZE").await, 0);
}

#[tokio::test]
async fn s09_a_flush_on_the_target_drops_the_move() {
    let held = HeldMove::at("pause_before_freeze").await;
    ask::<()>(held.target, "FLUSHALL").await;
    assert!(held.finish().await.unwrap_err().contains("flushed data-2"));
    assert_eq!(held.dataset.client().query::<String>(&["GET", "b"]).await, "old");
}

#[tokio::test]
async fn s09_a_target_that_evicts_or_is_too_small_gets_no_slots() {
    let held = HeldMove::at("pause_before_freeze").await;
    for line in [
        "CONFIG SET maxmemory-policy allkeys-random maxmemory 1",
        "PING",
        "CONFIG SET maxmemory 5mb",
    ] {
        ask::<()>(held.target, line).await;
    }
    assert!(held.finish().await.unwrap_err().contains("is evicting"));
    held.dataset
        .client()
        .exec(&["SETRANGE", "b", "6000000", "x"])
        .await;
    let (before, opened) = (
        held.dataset.record(2).await,
        held.dataset.open_move(1, 2, "3300").await,
    );
    let dropped = held.dataset.wait_for_move(opened).await.unwrap_err();
    assert!(
        dropped.cause == DropCause::Refused && dropped.why.contains("raise its maxmemory"),
        "{dropped:?}"
    );
    assert_eq!(held.dataset.record(2).await, before);
}

#[tokio::test]
async fn s10_the_freeze_lasts_while_the_outcome_is_unknown() {
    let held = HeldMove::at("pause_before_give").await;
    let (node, mut client) = (
        held.dataset.nodes.program(0),
        RawClient::connect(held.source).await,
    );
    node.signal(Signal::STOP);
    held.pause.release();
    tokio::time::sleep(Duration::from_millis(2500)).await;
    client.send(&[b"SET", b"b", b"new"]).await;
    client.assert_silent(BRIEFLY, "without the journal").await;
    node.signal(Signal::CONT);
    client.expect_prefix("-", PATIENCE).await;
    held.dataset.wait_for_move(held.opened).await.unwrap();
    assert_eq!(ask::<String>(held.target, "GET b").await, "old");
}

#[tokio::test]
async fn s11_a_restarted_target_keeps_its_copies() {
    let mut held = HeldMove::at("pause_before_give").await;
    held.dataset.cell(2, 1).kill().await;
    held.dataset.cell(2, 1).start().await;
    held.dataset.serving(2).await;
    tokio::time::sleep(BRIEFLY).await;
    assert!(held.dataset.record(2).await.incoming.is_some());
    held.finish().await.unwrap();
    assert_eq!(held.dataset.client().query::<String>(&["GET", "b"]).await, "old");
}

#[tokio::test]
async fn s12_a_late_copy_changes_nothing() {
    let dataset = Sharded::start(2, 1, CellOptions::default()).await;
    let map = dataset
        .journal(2)
        .slot_map(Freshness::Any, PATIENCE)
        .await
        .unwrap();
    let (secret, target) = (
        map.shards[1].record.master.clone().unwrap().secret,
        dataset.port(2).await,
    );
    let mut stranger = RawClient::connect(target).await;
    stranger.send(&[b"REDOUBT-SHARD", &[b'0'; 32]]).await;
    stranger
        .assert_closed_without_data(PATIENCE, "without the secret")
        .await;
    // The test acts as a former source, whose move is dropped.
    let mut link = RawClient::connect(target).await;
    let answer = format!("*2\r\n$13\r\nREDOUBT-SHARD\r\n$32\r\n{}\r\n", &secret[32..]);
    link.exchange(&[b"REDOUBT-SHARD", &secret.as_bytes()[..32]], &answer, PATIENCE)
        .await;
    link.exchange(&[b"OFFER"], "*2\r\n$2\r\nOK\r\n$9\r\nunlimited\r\n", PATIENCE)
        .await;
    link.exchange(
        &[b"ACCEPT", b"data-1", b"1", b"3300"],
        "*1\r\n$2\r\nOK\r\n",
        PATIENCE,
    )
    .await;
    dataset.wait_for_record(2, |record| !record.is_moving()).await;
    dataset.move_slots(1, 2, "3300").await;
    dataset.client().exec(&["SET", "b", "new"]).await;
    link.send(&[b"KEYS", b"b", b"0", b""]).await;
    link.assert_closed_without_data(PATIENCE, "after its move").await;
    assert_eq!(ask::<String>(target, "GET b").await, "new");
}

#[tokio::test]
async fn s13_a_caching_client_is_closed_before_the_target_serves() {
    let held = HeldMove::with_long_lease("pause_before_freeze").await;
    let mut cache = RawClient::connect(held.source).await;
    cache
        .exchange(&[b"CLIENT", b"TRACKING", b"ON"], "+OK\r\n", PATIENCE)
        .await;
    cache.exchange(&[b"GET", b"{b}3"], "$-1\r\n", PATIENCE).await;
    held.finish().await.unwrap();
    cache.assert_closed_without_data(BRIEFLY, "after the move").await;
}

#[tokio::test]
async fn s13_no_invalidation_waits_behind_a_delayed_reply() {
    let held = HeldMove::with_long_lease("pause_before_give").await;
    let mut cache = RawClient::connect(held.source).await;
    cache
        .exchange(&[b"CLIENT", b"TRACKING", b"ON"], "+OK\r\n", PATIENCE)
        .await;
    cache.exchange(&[b"GET", b"c"], "$-1\r\n", PATIENCE).await;
    cache.send(&[b"GET", b"b"]).await;
    cache.assert_closed_without_data(SOON, "during the freeze").await;
}

#[tokio::test]
async fn large_keys_move_in_small_messages_and_a_limit_ends_no_session() {
    let dataset = Sharded::start(
        2,
        1,
        CellOptions::default().flags("server", "--rdbcompression no"),
    )
    .await;
    let (mut source, mut target) = (dataset.connect(1).await, dataset.connect(2).await);
    for key in ["{b}1", "{b}2", "{b}3", "{b}4"] {
        exec(&mut source, ("SETRANGE", key, 1_500_000, "x")).await;
    }
    let try_move = || async { dataset.wait_for_move(dataset.open_move(1, 2, "3300").await).await };
    let mut server = connect(dataset.cells[0].server_port).await;
    config_set(&mut server, "client-output-buffer-limit", "normal 1mb 0 0").await;
    assert!(
        try_move()
            .await
            .unwrap_err()
            .why
            .contains("a request to the server failed")
    );
    config_set(&mut server, "client-output-buffer-limit", "normal 4mb 0 0").await;
    let mut server = connect(dataset.cells[1].server_port).await;
    for name in ["proto-max-bulk-len", "client-query-buffer-limit"] {
        config_set(&mut server, name, "1mb").await;
        assert!(try_move().await.unwrap_err().why.contains(name));
        config_set(&mut server, name, "4mb").await;
    }
    try_move().await.unwrap();
    assert_eq!(query::<u64>(&mut source, "DBSIZE").await, 0);
    assert_eq!(query::<u64>(&mut target, "DBSIZE").await, 4);
}

#[tokio::test]
async fn s14_the_target_waits_for_the_clock_of_the_source() {
    let held = HeldMove::at("pause_before_give").await;
    let (record, env) = (held.dataset.record(1).await, redoubt_env::Env::real());
    // The test commits Give for a source whose clock is ahead.
    let (epoch, frozen_at) = (
        record.master.map(|master| master.epoch),
        WallTime::from_ms(env.wall().ms() + 2000),
    );
    held.dataset
        .journal(1)
        .change_shard(epoch, record.revision, &Change::Give(frozen_at), PATIENCE)
        .await
        .unwrap();
    held.dataset
        .wait_for_record(2, |record| record.slots.contains(3300))
        .await;
    assert!(env.wall() >= frozen_at);
}
