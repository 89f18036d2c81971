//! Tests H23: the proxy mends the commands that a server replicates wrongly or answers twice, and their replies stay the same.

mod conditions;
mod lab;
mod scripts;
mod streams;

use lab::{Lab, SOON, replies};
use redoubt_tests::sharded::{CellOptions, Sharded};
use redoubt_tests::{RawClient, connect, exec, stock_server, wait_equal};

/// Creates the key `k`, although its only write fails.
const FAILING_BITFIELD: &str = "BITFIELD k OVERFLOW FAIL INCRBY u8 0 -1";
const VECTORS: &str = "VADD v VALUES 2 1 0 a SETATTR {\"n\":1}|VADD v VALUES 2 1 1 b";
const VECTOR_UPDATE: &str = "VADD v VALUES 2 0 1 a";
const VECTOR_READS: &str = "VEMB v a|VGETATTR v a|VEMB v b|VGETATTR v b|VCARD v|PEXPIRETIME v";

/// Returns the words that `word` makes of the numbers below `count`.
fn words(count: usize, word: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(word)).join(" ")
}

/// Creates the sorted set `z`, whose order by score differs from its order by name.
fn unequal_scores() -> String {
    format!("ZADD z {}", words(400, |n| format!("{} m{n:03}", n * 7919 % 400)))
}

#[tokio::test]
async fn h23_a_bitfield_whose_writes_all_fail_reaches_the_journal() {
    let lab = Lab::start("redis-7.0").await;
    lab.check("", &format!("{FAILING_BITFIELD}|RENAME k x"), "GET x")
        .await;
    let grows = "bitfield k GET i64 0 overflow fail SET u4 #40 16 INCRBY i64 9 9223372036854775807";
    let others = "BITFIELD k OVERFLOW FAIL INCRBY u8 0 1|BITFIELD l OVERFLOW FAIL SET u8 0 1|BITFIELD k OVERFLOW FAIL SET u8 99999999999 1";
    lab.check(
        "SET k 0123456789|RPUSH l a",
        &format!("{grows}|{others}"),
        "GET k",
    )
    .await;
    let streamed = words(3000, |n| format!("SET u8 #{n} 256"));
    lab.check("", &format!("BITFIELD k OVERFLOW FAIL {streamed}"), "STRLEN k")
        .await;

    // The proxy can't match the replies of these clients to their commands.
    for greeting in [
        "CLIENT REPLY ON",
        "HELLO 3|SUBSCRIBE c",
        "SUBSCRIBE c|UNSUBSCRIBE",
    ] {
        let mut clients = lab.clients().await;
        clients.send(greeting).await;
        clients
            .compare(&format!("DEL k|{FAILING_BITFIELD} GET u8 0"))
            .await;
        lab.assert_replicated("").await;
        clients
            .compare("BITFIELD k OVERFLOW FAIL INCRBY i64 0 9007199254740993")
            .await;
    }
}

async fn check_vadd(server: &str) {
    let lab = Lab::start(server).await;
    let others = "VADD v VALUES 2 5 1 b CAS SETATTR {}|VADD v VALUES 2 1 2 c CAS|VADD v VALUES 3 1 2 3 a|VADD v VALUES 2 1 2 a BIN|VADD v x y z";
    lab.check(VECTORS, &format!("{VECTOR_UPDATE}|{others}"), VECTOR_READS)
        .await;
    let alone = "VADD v REDUCE 2 VALUES 4 1 2 3 4 a NOQUANT SETATTR {}|PEXPIREAT v 4000000000000";
    lab.check(alone, "vadd v reduce 2 values 4 4 3 2 9 a NOQUANT", VECTOR_READS)
        .await;
    lab.check("VADD v FP32 aaaabbbb a", "VADD v FP32 bbbbaaaa a", VECTOR_READS)
        .await;
    let streamed = |step| {
        format!(
            "VADD v VALUES 4000 {} a",
            words(4000, |n| format!("0.{:015}", n * step % 97))
        )
    };
    lab.check(&streamed(1), &streamed(5), "VEMB v a").await;
}

#[tokio::test]
async fn h23_a_vadd_of_an_existing_element_reaches_the_journal_of_redis_8_2() {
    check_vadd("redis-8.2.3").await;
}

#[tokio::test]
async fn h23_a_vadd_of_an_existing_element_reaches_the_journal_of_redis_8_8() {
    check_vadd("redis-8.8.0").await;
}

#[tokio::test]
async fn h23_a_sort_with_ties_stores_the_same_list_everywhere() {
    let lab = Lab::start("valkey-9.1.2").await;
    let set = format!("SADD s {}|SET x text EX 900", words(2500, |n| format!("m{n}")));
    lab.check(&set, "SORT s BY w_* ALPHA STORE x", "LLEN x|TTL x")
        .await;
    lab.check(
        &set,
        "SORT s BY w_* ALPHA GET # GET w_* LIMIT 5 9 STORE s",
        "LLEN s",
    )
    .await;
    let empty = "SORT none BY w_* ALPHA STORE x|SORT none BY w_* ALPHA STORE y";
    lab.check(
        &set,
        &format!("SORT x BY w_* ALPHA STORE s|{empty}"),
        "EXISTS x y s",
    )
    .await;
}

#[tokio::test]
async fn h23_a_sort_after_a_tiny_number_does_not_fail_on_a_replica() {
    let lab = Lab::start("redis-7.0").await;
    lab.clients()
        .await
        .compare("RPUSH ids 2.5 1.5|ZADD z 1 a 9 b|RPUSH words a")
        .await;
    // `ZADD` makes the master forget the error of the tiny number, but is not replicated.
    let commands = "MULTI|ZREMRANGEBYSCORE z 4.9E-324 5|ZADD z 9 b|SORT ids STORE x|SORT words STORE x|EXEC";
    lab.clients().await.compare(commands).await;
    lab.assert_replicated("LRANGE x 0 -1").await;
}

#[tokio::test]
async fn h23_a_range_of_names_with_unequal_scores_is_the_same_everywhere() {
    let lab = Lab::start("redis-7.2.4").await;
    let mut client = lab.clients().await.proxied;
    // A plain server's results differ from run to run.
    for n in (0..400).step_by(20) {
        let range = format!("[m{n:03} [m399");
        let commands = format!(
            "{}|ZRANGESTORE x{n} z {range} BYLEX|ZREMRANGEBYLEX z {range}|COPY z z{n}",
            unequal_scores()
        );
        replies(&mut client, &commands).await;
    }
    lab.assert_replicated("").await;
    let commands = "ZRANGESTORE x z (c [a BYLEX REV|ZRANGESTORE y z [x [y BYLEX|ZREMRANGEBYLEX z x y|ZREMRANGEBYLEX z [b [c|ZREMRANGEBYLEX s - +";
    let setup = "ZADD z -inf a 0.1 b 1e300 c inf d|SET s 1|SET y 1";
    lab.check(setup, commands, "ZRANGE x 0 -1 WITHSCORES|ZRANGE z 0 -1|EXISTS y")
        .await;

    let equal_scores = format!("ZADD e {}", words(2000, |n| format!("0 m{n}")));
    lab.clients().await.compare(&equal_scores).await;
    let bytes = lab
        .stream_bytes("ZRANGESTORE x e - + BYLEX|ZREMRANGEBYLEX e - (m9")
        .await;
    assert!(bytes < 300, "{bytes}");
}

#[tokio::test]
async fn h23_a_replica_keeps_the_overdue_field_that_the_master_has_skipped() {
    let lab = Lab::start("valkey-9.1.2").await;
    lab.configure("DEBUG SET-ACTIVE-EXPIRE 0").await;
    let setup = "HSET h overdue 1 live 2|HPEXPIREAT h 4000000000000 FIELDS 1 live|HPEXPIRE h 1 FIELDS 1 overdue|DEBUG SLEEP 0.005";
    // These reads also show the fields that are overdue.
    let reads =
        "HLEN h|HLEN x|PEXPIRETIME x|HPEXPIRETIME x FIELDS 1 live|HPEXPIRETIME h FIELDS 2 overdue live";
    for commands in [
        "HDEL h overdue live",
        "hgetdel h fields 4 overdue live none live",
        "HPERSIST h FIELDS 2 overdue live",
        "HEXPIREAT h 4100000000 GT FIELDS 2 live overdue",
        "HPEXPIRE h 0 FIELDS 2 overdue live",
        "PEXPIREAT h 4200000000000|COPY h x|COPY h x|COPY none x|COPY h h|RPUSH l a|COPY l m",
        "HDEL h overdue none|HPERSIST h FIELDS 3 overdue live|HEXPIRE h x FIELDS 2 overdue live|SET s 1|HDEL s a b",
    ] {
        lab.check(setup, commands, reads).await;
    }
    let renamed = "HDEL h overdue live|RENAME h x";
    lab.check_commands(setup, renamed, reads).await;
    lab.check_one_way(setup, ("AUTH plain secret", renamed), reads)
        .await;
    lab.check_commands(setup, "HDEL h live|SET x 1|COPY h x REPLACE", "HLEN x")
        .await;
    lab.check_one_way(setup, ("", "COPY h x DB 3"), "SELECT 3|HLEN x")
        .await;
}

#[tokio::test]
async fn h23_a_replica_keeps_the_time_to_live_of_a_field_after_hincrbyfloat() {
    let lab = Lab::start("redis-7.4.1").await;
    let setup = "HSET h f 1 text a|HPEXPIREAT h 4000000000123 FIELDS 1 f";
    let commands = "HINCRBYFLOAT h f 0.1|HINCRBYFLOAT h new 1e3|HINCRBYFLOAT h text 1|HINCRBYFLOAT h f x";
    lab.check(setup, commands, "HPEXPIRETIME h FIELDS 2 f new").await;
}

#[tokio::test]
async fn h23_the_removal_of_a_pending_entry_by_xdelex_reaches_the_journal() {
    let lab = Lab::start("redis-8.2.3").await;
    let groups =
        ["g", "h"].map(|group| format!("XGROUP CREATE s {group} 0|XREADGROUP GROUP {group} c STREAMS s >"));
    let setup = format!(
        "XADD s 1 f v|XADD s 2 f v|XADD s 3 f v|XADD s 4 f v|{}|XDEL s 1 2 3|SET k 1",
        groups.join("|")
    );
    let refused = "XDELEX s DELREF IDS 2 3 x|XDELEX s DELREF IDS 2 3 +|XDELEX k DELREF IDS 1 3|XDELEX none DELREF IDS 1 3";
    let commands = format!(
        "XDELEX s DELREF IDS 1 1-0|xdelex s ids 1 8 delref ids 2 2 9|{refused}|XDELEX s DELREF IDS 1 4"
    );
    lab.check(&setup, &commands, "XPENDING s g|XPENDING s h|XLEN s")
        .await;
}

#[tokio::test]
async fn h23_a_word_that_equals_an_option_does_not_fail_on_a_replica_of_redis() {
    let lab = Lab::start("redis-8.8.0").await;
    let commands = "SET a 1 IFEQ get GET|SET b 2 GET IFNE get|SET c 3 IFEQ GET GET KEEPTTL|SET d 4 IFEQ get GET|MSETEX 2 e 5 f 6 EX 1 EX 9000";
    lab.check_commands("MSET a get b x c GET", commands, "MGET a b c d e f")
        .await;
}

#[tokio::test]
async fn h23_a_word_that_equals_an_option_does_not_fail_on_a_replica_of_valkey() {
    let lab = Lab::start("valkey-9.1.2").await;
    let setup = "SET a get|HSET fields f 1|HPEXPIREAT fields 4000000000000 FIELDS 1 f";
    let commands = "SET a 1 IFEQ get GET|MSETEX 1 e 5 PX 1 PX 9000000|HSETEX h EX 1 EX 9000 FIELDS 1 f v|HSETEX nx FNX KEEPTTL FIELDS 1 f v";
    lab.check_commands(setup, commands, "MGET a e|HGET h f|HGET nx f")
        .await;
    let sums = "HINCRBY fields f 2|HINCRBYFLOAT fields f 0.5";
    lab.check_commands(setup, sums, "HGET fields f|HPEXPIRETIME fields FIELDS 1 f")
        .await;
}

#[tokio::test]
async fn a_set_with_get_and_a_malformed_digest_has_one_reply() {
    const ERROR: &str = "-ERR must be exactly 16 hexadecimal characters\r\n";
    let lab = Lab::start("redis-8.8.0").await;
    let mut clients = lab.clients().await;
    clients.compare("SET k old").await;
    let large = "v".repeat(100_000);
    for command in [
        "SET k v IFDEQ bad GET",
        "set k v get ifdne bad EX 9",
        &format!("SET k {large} IFDEQ bad GET"),
    ] {
        let mut client = lab.clients().await.proxied;
        let wanted = format!("{ERROR}+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n{ERROR}$3\r\nold\r\n");
        let commands = format!("{command}|MULTI|{command}|GET k|EXEC");
        assert_eq!(replies(&mut client, &commands).await, wanted);
    }
    let single = "SET a v IFDEQ bad GET|SET b v IFDNE bad GET|SET l v IFDNE bad GET|SET b w IFDNE 0123456789abcdef GET|DELEX b IFDEQ bad";
    lab.check("RPUSH l a", single, "MGET a b").await;
}

#[tokio::test]
async fn h23_a_shard_mends_commands_and_redirects_them() {
    let options = CellOptions::default().server(stock_server("redis-8.8.0"));
    let mut dataset = Sharded::start(2, 2, options).await;
    // The slot of `b` is on the first shard, and the slot of `a` on the second.
    let mut client = RawClient::connect(dataset.port(1).await).await;
    let commands = "VADD {b}v VALUES 2 1 0 e|VADD {b}v VALUES 2 0 1 e|BITFIELD b OVERFLOW FAIL SET u1 0 2|SADD {b}s x y|SORT {b}s BY {b}* ALPHA STORE {b}l";
    assert_eq!(
        replies(&mut client, commands).await,
        ":1\r\n:0\r\n*1\r\n$-1\r\n:2\r\n:2\r\n"
    );
    let moved = replies(&mut client, "GET a").await;
    assert_eq!(replies(&mut client, "VADD a VALUES 2 1 0 e").await, moved);
    let crossing = replies(&mut client, "RENAME b a").await;
    assert_eq!(replies(&mut client, "ZRANGESTORE b a - + BYLEX").await, crossing);

    let standby = dataset.standby(1).await.server_port;
    let mut master = connect(dataset.serving(1).await.server_port).await;
    let mut replica = connect(standby).await;
    exec(&mut replica, "READONLY").await;
    let equal = tokio::time::timeout(SOON, wait_equal(&mut master, &mut replica));
    equal.await.expect("the standby equals the master");
}
