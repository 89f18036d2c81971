//! A handover keeps subscribers and readers of streams, and they miss nothing.

use super::{PROXIES, SOON, call, client_of, hand_over, keeping_cells, wait_for_blocked, wait_for_roles};
use futures_util::future::join_all;
use redoubt_tests::{DevCluster, RawClient, exec, query};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Returns the lines that begin with `prefix`, up to the last of `count` such lines.
async fn lines_of(client: &mut RawClient, prefix: &str, count: usize) -> Vec<String> {
    let mut text = String::new();
    loop {
        let lines = Vec::from_iter(
            text.split_inclusive("\r\n")
                .filter(|it| it.starts_with(prefix) && it.ends_with('\n')),
        );
        if lines.len() >= count {
            return Vec::from_iter(lines.iter().map(|line| line.trim_end().to_owned()));
        }
        let bytes = client.read(SOON).await.filter(|bytes| !bytes.is_empty());
        text += str::from_utf8(&bytes.unwrap_or_else(|| panic!("only {} of {count} have come", lines.len())))
            .unwrap();
    }
}

#[tokio::test]
async fn subscribers_get_every_message_and_every_expiry_once() {
    let mut cluster =
        DevCluster::start(keeping_cells().flags("master", "--notify-keyspace-events Ex --hz 100")).await;
    wait_for_roles(&cluster).await;
    let mut subscribers = Vec::new();
    for proxy in PROXIES {
        for (hello, command, name, prefix) in [
            ("HELLO 2", "SUBSCRIBE", "news", "message-"),
            ("HELLO 3", "PSUBSCRIBE", "ne*", "message-"),
            ("HELLO 3", "SSUBSCRIBE", "news", "shard-"),
            ("HELLO 2", "SUBSCRIBE", "__keyevent@0__:expired", "key-"),
        ] {
            let mut client = client_of(&cluster, proxy).await;
            client.replies_to(hello, SOON).await;
            client.send(&[command.as_bytes(), name.as_bytes()]).await;
            lines_of(&mut client, ":1", 1).await;
            subscribers.push((client, prefix));
        }
    }
    let (is_over, mut publisher) = (AtomicBool::new(false), cluster.connect("front-1").await);
    let publish = async {
        let mut count = 0;
        while !is_over.load(Ordering::Relaxed) {
            exec(&mut publisher, ("PUBLISH", "news", format!("message-{count:06}"))).await;
            exec(&mut publisher, ("SPUBLISH", "news", format!("shard-{count:06}"))).await;
            exec(
                &mut publisher,
                ("SET", format!("key-{count:06}"), "", "PX", 1 + count % 50),
            )
            .await;
            count += 1;
        }
        count
    };
    let handovers = async {
        for _ in 0..2 {
            wait_for_roles(&cluster).await;
            hand_over(&cluster).await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        is_over.store(true, Ordering::Relaxed);
    };
    let (count, ()) = tokio::join!(publish, handovers);
    for (mut client, prefix) in subscribers {
        let mut lines = lines_of(&mut client, prefix, count).await;
        if prefix == "key-" {
            lines.sort();
        }
        assert_eq!(
            lines,
            Vec::from_iter((0..count).map(|number| format!("{prefix}{number:06}")))
        );
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_read_at_a_streams_end_gets_the_first_entry_of_the_next_master() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    let [serving, _] = wait_for_roles(&cluster).await;
    let mut producer = cluster.connect(serving.proxy).await;
    exec(&mut producer, ("XADD", "events", "1-0", "n", "old")).await;
    let mut reader = client_of(&cluster, "front-1").await;
    reader
        .send(&[b"XREAD", b"BLOCK", b"0", b"STREAMS", b"events", b"$"])
        .await;
    wait_for_blocked(&cluster, &serving, 1).await;
    // The front repeats the read only after this entry.
    cluster.signal("front-1", rustix::process::Signal::STOP);
    hand_over(&cluster).await;
    query::<String>(&mut producer, ("XADD", "events", "2-0", "n", "new")).await;
    cluster.signal("front-1", rustix::process::Signal::CONT);
    let entries = "*1|*2|$6|events|*1|*2|$3|2-0|*2|$1|n|$3|new|";
    reader.expect(&entries.replace('|', "\r\n"), SOON).await;
    call(&mut reader, "PING", "+PONG\r\n").await;
    cluster.down().await;
}

#[tokio::test]
async fn a_subscriber_that_comes_late_is_closed_and_delays_the_others_briefly() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    let [serving, _] = wait_for_roles(&cluster).await;
    let (mut late, mut publisher) = (
        client_of(&cluster, "front-1").await,
        client_of(&cluster, serving.proxy).await,
    );
    late.subscribe("news", SOON).await;
    cluster.signal("front-1", rustix::process::Signal::STOP);
    hand_over(&cluster).await;
    call(&mut publisher, "PUBLISH news missed", ":0\r\n").await;
    cluster.signal("front-1", rustix::process::Signal::CONT);
    late.assert_closed_without_data(SOON, "a late subscriber").await;
    cluster.down().await;
}

#[tokio::test]
async fn subscribers_get_the_events_of_each_others_reads() {
    let mut cluster = DevCluster::start(keeping_cells().flags("master", "--notify-keyspace-events Em")).await;
    wait_for_roles(&cluster).await;
    let mut clients = Vec::new();
    for proxy in PROXIES.repeat(2) {
        let mut client = client_of(&cluster, proxy).await;
        client
            .replies_to("HELLO 3|SUBSCRIBE __keyevent@0__:keymiss", SOON)
            .await;
        clients.push(client);
    }
    let is_over = AtomicBool::new(false);
    let reads = join_all(clients.iter_mut().map(async |client| {
        let (mut reads, mut text) = (0, String::new());
        while !is_over.load(Ordering::Relaxed) {
            client.send(&[b"GET", b"missing"]).await;
            reads += 1;
            let start = text.len().saturating_sub(2);
            while !text[start..].contains("_\r\n") {
                let bytes = client.read(SOON).await.filter(|bytes| !bytes.is_empty());
                text += str::from_utf8(&bytes.expect("the client is kept")).unwrap();
            }
        }
        (reads, text)
    }));
    let (reads, ()) = tokio::join!(reads, async {
        hand_over(&cluster).await;
        is_over.store(true, Ordering::Relaxed);
    });
    let count: usize = reads.iter().map(|(reads, _)| reads).sum();
    for (client, (_, text)) in clients.iter_mut().zip(reads) {
        let text = text + &client.replies_to("PING", SOON).await;
        assert_eq!(text.matches("\r\nmissing\r\n").count(), count);
    }
    cluster.down().await;
}
