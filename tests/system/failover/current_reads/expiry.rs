//! On every supported server, a standby's clock hides no key or field whose deadline the master has extended (H34).

use super::{Cells, SOON};
use futures_util::future::join_all;
use redoubt_tests::sharded::CellOptions;
use redoubt_tests::{
    RawClient, assert_catches, connect, ensure, eventually, query, stock_server, try_query, wait_for_value,
    words_of,
};
use std::time::Duration;

/// Suspends the master's proxy, and lets the master extend the deadlines of `k` and of the field `f` of `h`. So the journal lacks these
/// extensions. Returns once the standby's server hides both.
async fn extend_deadlines_without_a_commit(cells: &Cells, has_field_deadlines: bool) {
    let (mut proxy, mut server) = (
        connect(cells.master.port).await,
        connect(cells.master.server_port).await,
    );
    let mut ms = 200_u64;
    loop {
        let mut writes = redis::pipe();
        writes.pset_ex("k", "v", ms).hset("h", "f", "v");
        if has_field_deadlines {
            writes.cmd("HPEXPIRE").arg(("h", ms, "FIELDS", 1, "f"));
        }
        writes.set("ms", ms).exec_async(&mut proxy).await.unwrap();
        cells.master.proxy.pause();
        let mut is_in_time: bool = query(&mut server, words_of("PEXPIRE k 600000")).await;
        if has_field_deadlines {
            is_in_time &=
                query::<Vec<i64>>(&mut server, words_of("HPEXPIRE h 600000 FIELDS 1 f")).await == [1];
        }
        if is_in_time {
            break;
        }
        cells.master.proxy.resume();
        ms *= 2;
    }
    let replica = connect(cells.standby.server_port).await;
    wait_for_value(&replica, "ms", &ms.to_string(), SOON).await;
    eventually("a hidden key and field", SOON, || async {
        let key = try_query::<bool>(&mut replica.clone(), ("EXISTS", "k")).await;
        let field = try_query::<bool>(&mut replica.clone(), ("HEXISTS", "h", "f")).await;
        let is_hidden = key == Ok(false) && field == Ok(!has_field_deadlines);
        ensure(is_hidden, format!("{key:?} {field:?}"))
    })
    .await;
}

async fn check_expiry(options: CellOptions, has_field_deadlines: bool) {
    let cells = Cells::start(options, "").await;
    let mut writer = RawClient::connect(cells.master.port).await;
    writer
        .assert_replies("SET other o|HSET h g w", "+OK|:1|", SOON)
        .await;
    cells
        .assert_own_replies("HMGET h g f|HGET absent f", "*2|$1|w|$-1|$-1|")
        .await;
    extend_deadlines_without_a_commit(&cells, has_field_deadlines).await;

    let mut reads = vec![
        ("GET k", "$1|v|"),
        ("MGET other k", "*2|$1|o|$1|v|"),
        ("EXISTS other k", ":2|"),
        ("TYPE k", "+string|"),
    ];
    reads.extend(has_field_deadlines.then_some(("HMGET h g f", "*2|$1|w|$1|v|")));
    let mut clients = Vec::new();
    for (command, _) in &reads {
        let mut client = RawClient::connect(cells.port).await;
        client.send_bytes(format!("{command}\r\n").as_bytes()).await;
        clients.push(client);
    }
    // The master is silent, so only the standby can answer. It must do so for absent keys, and must not for hidden ones.
    cells
        .assert_own_replies("GET absent|MGET other absent", "$-1|*2|$1|o|$-1|")
        .await;
    let waiting = clients.iter_mut().zip(&reads);
    join_all(waiting.map(|(client, (command, _))| client.assert_silent(Duration::from_millis(200), command)))
        .await;
    cells.master.proxy.resume();
    for (client, (_, expected)) in clients.iter_mut().zip(&reads) {
        client.expect(&expected.replace('|', "\r\n"), SOON).await;
    }
    cells.assert_own_replies("GET k", "$1|v|").await;
}

#[tokio::test]
async fn h34_no_extended_key_is_missing_on_redis_7_0() {
    check_expiry(CellOptions::default(), false).await;
}

#[test]
fn catches_h34_hidden_key_counts_as_missing() {
    assert_catches(
        "h34_no_extended_key_is_missing_on_redis_7_0",
        "h34_hidden_key_counts_as_missing",
    );
}

/// Defines a test for each server. The flag says whether the fields of its hashes can expire.
macro_rules! expiry_tests {
    ($($test:ident: $server:literal, $has_field_deadlines:literal;)*) => {$(
        #[tokio::test]
        async fn $test() {
            check_expiry(CellOptions::default().server(stock_server($server)), $has_field_deadlines).await;
        }
    )*};
}

expiry_tests! {
    h34_no_extended_key_is_missing_on_redis_7_2: "redis-7.2.4", false;
    h34_no_extended_key_is_missing_on_redis_7_4: "redis-7.4.1", true;
    h34_no_extended_key_is_missing_on_redis_8_2: "redis-8.2.3", true;
    h34_no_extended_key_is_missing_on_redis_8_6: "redis-8.6.2", true;
    h34_no_extended_key_is_missing_on_redis_8_8: "redis-8.8.0", true;
    h34_no_extended_key_is_missing_on_valkey_8_1: "valkey-8.1.8", false;
    h34_no_extended_key_is_missing_on_valkey_9_1: "valkey-9.1.2", true;
}
