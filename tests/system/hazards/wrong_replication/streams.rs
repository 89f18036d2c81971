//! Tests that a replica gets the deliveries of a consumer group, and the trims that depend on them.

use super::lab::{Lab, literal, replies};
use redoubt_tests::query;

/// Returns the id and the count of each delivery in the stream `key`, and whether the delivery is old.
async fn deliveries(lab: &Lab, server: &str, key: &str) -> Vec<(String, u64, bool)> {
    let mut server = lab.cluster.connect(server).await;
    let pending: Vec<(String, String, u64, u64)> =
        query(&mut server, ("XPENDING", key, "g", "-", "+", 9)).await;
    Vec::from_iter(
        pending
            .into_iter()
            .map(|(id, _, idle, count)| (id, count, idle >= 9_000_000)),
    )
}

async fn check_history(server: &str) {
    let lab = Lab::start(server).await;
    lab.configure("ACL SETUSER reader on >secret ~* +xreadgroup +echo +ping")
        .await;
    let setup = ["s", "t"].map(|key| {
        let entries = (1..5).map(|id| format!("XADD {key} {id} f v|"));
        format!(
            "{}XGROUP CREATE {key} g 0|XREADGROUP GROUP g c STREAMS {key} >|XCLAIM {key} g c 0 1 2 3 4 IDLE 9000000 JUSTID|XDEL {key} 2",
            String::from_iter(entries)
        )
    });
    let read = "XREADGROUP GROUP g c COUNT 3 STREAMS s t 0 >";
    for way in [
        ("", format!("{read}|{read}")),
        ("HELLO 3", format!("MULTI|{read}|{read}|EXEC")),
        (
            "",
            format!(
                "RENAME s r|MULTI|{0}|{0}|RENAME r s|EXEC",
                read.replace(" s ", " r ")
            ),
        ),
        (
            "AUTH reader secret",
            format!("{read}|XREADGROUP GROUP none c STREAMS s 0|{read}"),
        ),
        (
            "",
            format!("EVAL redis.call({0})return(redis.call({0})) 0", literal(read)),
        ),
    ] {
        lab.check_one_way(&setup.join("|"), (way.0, &way.1), "").await;
        let wanted = [
            ("1-0", 3, false),
            ("2-0", 1, true),
            ("3-0", 3, false),
            ("4-0", 1, true),
        ];
        let wanted = wanted.map(|(id, count, is_old)| (id.to_owned(), count, is_old));
        for server in ["master-1", "replica-1"] {
            assert_eq!(deliveries(&lab, server, "s").await, wanted, "{server}: {way:?}");
        }
    }
    let idle = "XACK s g 1 2 3 4";
    lab.clients().await.compare(idle).await;
    assert!(lab.stream_bytes("XREADGROUP GROUP g c STREAMS s 0").await < 50);
}

#[tokio::test]
async fn h23_a_read_of_a_consumers_history_reaches_the_journal_of_redis_7_0() {
    check_history("redis-7.0").await;
}

#[tokio::test]
async fn h23_a_read_of_a_consumers_history_reaches_the_journal_of_redis_7_2() {
    check_history("redis-7.2.4").await;
}

#[tokio::test]
async fn h23_a_read_of_a_consumers_history_reaches_the_journal_of_redis_8_8() {
    check_history("redis-8.8.0").await;
}

#[tokio::test]
async fn h23_a_read_of_a_consumers_history_reaches_the_journal_of_valkey() {
    check_history("valkey-9.1.2").await;
}

#[tokio::test]
async fn h23_an_approximate_trim_of_acknowledged_entries_reaches_the_journal() {
    let lab = Lab::start("redis-8.8.0").await;
    let mut client = lab.clients().await.proxied;
    // Only the entries of the stream's second node are acknowledged.
    let entries = String::from_iter((1..=110).map(|id| format!("XADD s {id} f v|")));
    let ids = String::from_iter((101..=110).map(|id| format!(" {id}")));
    let setup = format!("DEL s|{entries}XGROUP CREATE s g 0|XREADGROUP GROUP g c STREAMS s >|XACK s g{ids}");
    let large = format!("XADD s MINID ~ 200 ACKED 300 f {}", "v".repeat(2_000_000));
    for (command, length) in [
        ("XTRIM s MINID ~ 200 ACKED", 100),
        ("XTRIM s ACKED MAXLEN ~ 0 LIMIT 999", 100),
        (&large, 101),
    ] {
        for command in [
            command,
            &format!("EVAL redis.call({}) 0", literal(&command.replace("vv", ""))),
        ] {
            let replies = replies(&mut client, &format!("{setup}|{command}|XLEN s")).await;
            assert!(replies.ends_with(&format!(":{length}\r\n")), "{command:.99}");
            lab.assert_replicated("XLEN s").await;
        }
    }
}
