//! Tests that a command is mended whatever its user's rights and its size are, and is refused only when the plain command is.

use super::lab::{Lab, SOON, literal, replies, send};
use super::{FAILING_BITFIELD, VECTOR_READS, VECTOR_UPDATE, VECTORS};
use redoubt_tests::{RawClient, assert_contains, query};

const SETUP: &str = "DEL k x y z s|SADD s a|ZADD z 1 a 2 b 3 c";
/// Commands that a script replaces. Their results do not depend on chance.
const SCRIPTED: &str = "SORT s BY w_* ALPHA STORE x|ZRANGESTORE y z [a [b BYLEX|ZREMRANGEBYLEX z [a [b";

#[tokio::test]
async fn h23_a_user_needs_no_further_right() {
    let lab = Lab::start("redis-8.8.0").await;
    let commands = format!("{SCRIPTED}|{VECTOR_UPDATE}|{FAILING_BITFIELD}");
    let mut clients = lab.clients().await;
    for rules in [
        "~* +@all",
        "~* +@all -@scripting",
        "~* +@all -vrem -del -zrem",
        "~* +@all -@read",
        "~* +@all -sort -vadd -@sortedset",
        "~* +@all -multi",
        "%W~* %R~s %R~z +@all",
        "~x ~v +@all",
        "+@all (~* +@write +vadd)",
    ] {
        lab.clients()
            .await
            .compare(&format!("{SETUP}|DEL v|{VECTORS}"))
            .await;
        // The proxy sees neither this change, nor the reply to the login before the next commands arrive.
        lab.configure(&format!("ACL SETUSER app reset on >secret {rules}"))
            .await;
        clients
            .compare(&format!("AUTH app secret|{commands}|MULTI|{commands}|EXEC"))
            .await;
        lab.assert_replicated(VECTOR_READS).await;
    }
    lab.configure("ACL SETUSER default -eval").await;
    lab.clients()
        .await
        .compare(&format!("AUTH app wrong|{SETUP}|{commands}"))
        .await;
    clients.compare(&format!("RESET|{commands}")).await;
}

#[tokio::test]
async fn h23_a_restricted_user_with_the_rights_is_mended() {
    let lab = Lab::start("redis-8.8.0").await;
    let rules = "on >secret ~v ~k +@all -@dangerous +info";
    let commands =
        format!("{VECTORS}|ACL SETUSER app {rules}|AUTH app secret|{VECTOR_UPDATE}|{FAILING_BITFIELD}");
    let mut clients = lab.clients().await;
    clients.compare(&commands).await;
    lab.assert_replicated(VECTOR_READS).await;
    // These commands make the client share a connection with its group.
    for _ in 0..40 {
        clients.compare("EXISTS k").await;
    }
    clients.compare("VADD v VALUES 2 3 1 a").await;
    lab.assert_replicated(VECTOR_READS).await;
}

#[tokio::test]
async fn h37_a_login_without_a_reply_closes_its_client_before_a_command_that_depends_on_it() {
    let lab = Lab::start("redis-8.8.0").await;
    let mut client = lab.clients().await.proxied;
    // The server omits the error if it has not sent the reply to `INFO` yet.
    let commands = format!("INFO none|AUTH app wrong|{FAILING_BITFIELD}");
    send(&mut client, &commands).await;
    client.read_until_closed(SOON, "the client").await;
    let mut server = lab.cluster.connect("master-1").await;
    assert_eq!(query::<i64>(&mut server, ("EXISTS", "k")).await, 0);
}

#[tokio::test]
async fn h23_a_subscriber_learns_of_each_key_that_a_mended_command_changes() {
    let lab = Lab::with_flags("redis-8.8.0", "--notify-keyspace-events KA").await;
    let (mut clients, mut subscriber) = (lab.clients().await, lab.clients().await.proxied);
    clients.compare(SETUP).await;
    replies(&mut subscriber, "HELLO 3|PSUBSCRIBE __keyspace*").await;
    clients.compare(&format!("{SCRIPTED}|{FAILING_BITFIELD}")).await;
    let events = replies(&mut subscriber, "").await;
    assert_contains(
        &events,
        &[
            ":x\r\n$9\r\nsortstore",
            ":y\r\n$11\r\nzrangestore",
            ":z\r\n",
            ":k\r\n",
        ],
    );
}

#[tokio::test]
async fn h23_keys_are_rewritten_in_the_clients_database_and_before_they_are_copied() {
    let lab = Lab::start("redis-8.8.0").await;
    lab.configure("ACL SETUSER app on >secret ~* +@all -vrem").await;
    let script = format!("EVAL redis.call({}) 1 v", literal(VECTOR_UPDATE));
    for commands in [
        format!("SELECT 2|{VECTORS}|{VECTOR_UPDATE}|RENAME v x"),
        format!("SELECT 2|{VECTORS}|{script}|RENAME v x"),
        format!("MULTI|SELECT 2|{VECTORS}|{VECTOR_UPDATE}|RENAME v y|RENAME y x|EXEC"),
        format!("SELECT 2|{VECTORS}|CLIENT REPLY SKIP|{VECTOR_UPDATE}|PING"),
    ] {
        lab.check_one_way("", ("AUTH app secret", &commands), "SELECT 2|VEMB x a|VEMB v a")
            .await;
    }
}

#[tokio::test]
async fn h23_a_command_of_any_size_is_mended() {
    let lab = Lab::start("redis-8.8.0").await;
    let attribute = format!("{VECTOR_UPDATE} SETATTR \"{}\"", "x".repeat(2_000_000));
    lab.check_one_way(VECTORS, ("", &attribute), "VEMB v a").await;
    let vector = |value| format!("VADD v VALUES 9000 {value} {}a", "1 ".repeat(8999));
    lab.check_one_way(&vector(1), ("", &vector(-1)), "VEMB v a").await;
    let failing = format!("BITFIELD k OVERFLOW FAIL{}", " SET u8 #9 256".repeat(40_000));
    lab.check_one_way("", ("", &failing), "STRLEN k").await;
}

#[tokio::test]
async fn h23_a_full_server_refuses_the_same_commands() {
    let lab = Lab::start("redis-7.0").await;
    let (mut queued, mut direct) = (lab.clients().await, lab.clients().await);
    queued.compare(SETUP).await;
    for client in [&mut queued.proxied, &mut queued.plain] {
        send(client, &format!("MULTI|{SCRIPTED}")).await;
        client
            .expect(&format!("+OK\r\n{}", "+QUEUED\r\n".repeat(3)), SOON)
            .await;
    }
    lab.configure("CONFIG SET maxmemory 1").await;
    queued.compare("EXEC").await;
    direct.compare(&format!("{SCRIPTED}|{FAILING_BITFIELD}")).await;
    lab.configure("CONFIG SET maxmemory 0").await;
    lab.assert_replicated("").await;
}

#[tokio::test]
async fn h23_a_renamed_command_is_not_needed() {
    for name in ["EVAL", "SORT", "ZRANGE"] {
        let lab = Lab::with_flags("redis-7.0", &format!("--rename-command {name} OTHER")).await;
        for commands in [SCRIPTED, &format!("MULTI|{SCRIPTED}|EXEC")] {
            lab.check_one_way(SETUP, ("", commands), "LRANGE x 0 -1|ZCARD y|ZCARD z")
                .await;
        }
    }
}

#[tokio::test]
async fn h23_a_watch_notices_a_mended_command_only_if_it_writes() {
    let lab = Lab::start("redis-7.0").await;
    let (mut watcher, mut writer) = (lab.clients().await, lab.clients().await);
    writer.compare(&format!("{SETUP}|SET k a")).await;
    let without_effect =
        "SORT none BY w_* ALPHA STORE x|ZREMRANGEBYLEX z [x [y|BITFIELD k OVERFLOW FAIL SET u1 0 2";
    for commands in [without_effect, SCRIPTED] {
        watcher.compare("WATCH k x z").await;
        writer.compare(commands).await;
        watcher.compare("MULTI|PING|EXEC").await;
    }
}

#[tokio::test]
async fn h23_monitor_shows_the_mended_command_and_no_question_of_the_proxy() {
    let lab = Lab::start("redis-7.0").await;
    let mut clients = lab.clients().await;
    clients.compare(SETUP).await;
    let mut monitor = RawClient::connect(lab.cluster.port("proxy-1")).await;
    monitor.exchange(&[b"MONITOR"], "+OK\r\n", SOON).await;
    replies(&mut clients.proxied, "SORT s BY w_* ALPHA STORE x").await;
    let mut shown = String::new();
    while !shown.contains("\"ECHO\"") {
        let bytes = monitor.read(SOON).await.filter(|bytes| !bytes.is_empty());
        shown += &String::from_utf8_lossy(&bytes.expect("more lines"));
    }
    assert_contains(
        &shown,
        &["lua] \"SORT\" \"s\" \"BY\" \"w_*\" \"ALPHA\" \"STORE\" \"x\""],
    );
    for hidden in ["COMMAND", "CONFIG", "GETUSER", "scriptingengines"] {
        assert!(!shown.contains(hidden), "{shown}");
    }
}
