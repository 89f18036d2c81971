//! Tests that nodes trim their logs below a base, and only below a base that they hold.

use super::*;
use crate::cluster;
use redoubt_journal::compaction::Retention;
use redoubt_proto::v1;
use redoubt_types::warning::{Topic, Warning};

/// A retention that keeps no history for restores.
const NO_RETENTION: Retention = Retention {
    age: Duration::ZERO,
    bytes: 0,
};
/// More than half of an editlog, so that each entry of this size needs its own editlog.
const LARGE_BYTES: usize = 700 * 1024;

/// Appends an entry as a writer must: a large entry can outlast an election timeout on a busy disk, and then another node leads.
async fn append_at_leader(trio: &Trio, leader: &mut usize, request: v1::AppendRequest) {
    let appending = async {
        loop {
            let node = &trio.nodes[*leader];
            if tokio::net::TcpStream::connect(&node.address).await.is_ok() {
                match outcome(&send(node, vec![request.clone()]).await[0]) {
                    Ok(_) => return,
                    Err(v1::Reason::NotReady | v1::Reason::NotLeader) => {}
                    Err(reason) => panic!("the entry is refused: {reason:?}"),
                }
            }
            *leader = (*leader + 1) % trio.nodes.len();
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    };
    within("an append", appending).await.unwrap();
}

/// Appends `count` large transactions after `stream`. Returns the leader.
async fn write_large(trio: &mut Trio, stream: &mut Vec<u8>, count: usize) -> usize {
    let (mut leader, grant) = trio.acquire(7).await;
    for _ in 0..count {
        let value = vec![b'x'; LARGE_BYTES];
        let mut payload = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${LARGE_BYTES}\r\n").into_bytes();
        payload.extend_from_slice(&value);
        payload.extend_from_slice(b"\r\n");
        let chain = Chain::EMPTY.extend(stream);
        let request = append(grant.epoch, REPLID, stream.len() as u64, chain, &payload);
        append_at_leader(trio, &mut leader, request).await;
        stream.extend_from_slice(&payload);
    }
    leader
}

/// Returns the base at the end of `stream`, which has `transactions` transactions.
fn base_at_end(stream: &[u8], transactions: usize, rdb: &[u8]) -> Base {
    Base {
        name: BaseName {
            at: Offset::new(stream.len() as u64),
            checksum: BaseChecksum::default().extend(rdb).get(),
        },
        groups: transactions as u64,
        db: Db::new(0),
        chain: Chain::EMPTY.extend(stream),
        captured: Env::real().wall(),
        ..base(SELECT, 1, rdb)
    }
}

async fn beginning(client: &Client, node: &RunningNode) -> u64 {
    describe(client, node).await.beginning.get()
}

/// Waits until the node has trimmed its log. Returns the new beginning.
async fn wait_for_trim(client: &Client, node: &RunningNode) -> u64 {
    let trimmed = || async {
        let at = beginning(client, node).await;
        ensure(at > 0, &node.address).map(|()| at)
    };
    eventually("a trim", SOON, trimmed).await
}

fn log_bytes(trio: &Trio, i: usize) -> u64 {
    let all = std::fs::read_dir(trio.dirs[i].path()).unwrap();
    let editlogs = all
        .map(|e| e.unwrap())
        .filter(|e| e.file_name().to_string_lossy().starts_with("editlog"));
    let bytes = editlogs.map(|e| match e.metadata() {
        Ok(file) => file.len(),
        // A trim may remove a file after it is listed.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0,
        Err(error) => panic!("{}: {error}", e.path().display()),
    });
    bytes.sum()
}

/// Asserts that every node serves the stream after the base, and refuses offsets before its beginning.
async fn assert_serves_after_base(trio: &Trio, client: &Client, at: u64, stream: &[u8]) {
    for node in &trio.nodes {
        let rest = cluster::bytes(&cluster::tail(node, at).await);
        // The entry that holds the first byte is sent whole.
        assert!(
            stream.ends_with(&rest) && rest.len() as u64 >= stream.len() as u64 - at,
            "{}",
            node.address
        );
        let events = cluster::tail(node, 0).await;
        let refused = match events.first().and_then(|e| e.event.as_ref()) {
            Some(redoubt_proto::v1::tail_response::Event::Refused(r)) => r.reason(),
            other => panic!("{other:?}"),
        };
        assert_eq!(refused, redoubt_proto::v1::Reason::BeforeBeginning);
        assert!(beginning(client, node).await <= at);
    }
}

#[tokio::test]
async fn nodes_trim_below_a_base_and_keep_the_rest_across_restarts() {
    let mut trio = Trio::start_with(NO_RETENTION).await;
    let mut stream = Vec::new();
    write_large(&mut trio, &mut stream, 8).await;
    let (client, bytes) = (client(&trio), rdb(1));
    let first = base_at_end(&stream, 8, &bytes);
    let at = first.at().get();
    write_large(&mut trio, &mut stream, 2).await;
    put_all(&client, &trio, &first, &bytes).await;
    client.commit_base(&first, None, DEADLINE).await.unwrap();
    for node in &trio.nodes {
        let begins = wait_for_trim(&client, node).await;
        assert!(
            begins <= at && begins > at - 2 * LARGE_BYTES as u64,
            "{begins} of {at}"
        );
    }
    assert_serves_after_base(&trio, &client, at, &stream).await;
    let are_removed = || async {
        // Before the trim, ten large entries took ten editlogs.
        let left: Vec<_> = (0..3).map(|i| log_bytes(&trio, i)).collect();
        ensure(
            left.iter().all(|bytes| *bytes <= 6 << 20),
            format!("{left:?} bytes are left"),
        )
    };
    eventually("the removal of the editlogs", SOON, are_removed).await;
    trio.restart_each().await;
    assert_serves_after_base(&trio, &client, at, &stream).await;
    write_large(&mut trio, &mut stream, 3).await;
    assert_serves_after_base(&trio, &client, at, &stream).await;
    // The next base trims the log again.
    let newer = rdb(3);
    let second = base_at_end(&stream, 13, &newer);
    put_all(&client, &trio, &second, &newer).await;
    client
        .commit_base(&second, Some(first.name), DEADLINE)
        .await
        .unwrap();
    wait_until_all_hold(&client, &trio, &second).await;
    for i in 0..3 {
        let is_trimmed = || async {
            let files: Vec<_> = std::fs::read_dir(trio.dirs[i].path().join("bases"))
                .unwrap()
                .collect();
            let begins = beginning(&client, &trio.nodes[i]).await;
            ensure(begins > at && files.len() == 2, format!("n{i} keeps {files:?}"))
        };
        eventually("the second trim", SOON, is_trimmed).await;
    }
}

#[tokio::test]
async fn h04_a_log_is_trimmed_although_every_file_begins_inside_a_transaction() {
    let mut trio = Trio::start_with(NO_RETENTION).await;
    let (mut leader, grant) = trio.acquire(7).await;
    let value = "x".repeat(3 * LARGE_BYTES);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len()).into_bytes();
    // The first and last fragments of a transaction are small, and fit into the current editlog file. Only the large fragments between them
    // need a new file. So each new file begins in the middle of a transaction.
    let fragments = || std::iter::once(&set[..20]).chain(set[20..].chunks(LARGE_BYTES));
    let (mut stream, mut requests) = (Vec::new(), Vec::new());
    // The fourth transaction stays unfinished, as on a full disk.
    for fragment in (0..4).flat_map(|_| fragments()).take(19) {
        let chain = Chain::EMPTY.extend(&stream);
        requests.push(append(grant.epoch, REPLID, stream.len() as u64, chain, fragment));
        stream.extend_from_slice(fragment);
    }
    for request in requests {
        append_at_leader(&trio, &mut leader, request).await;
    }
    let (client, bytes) = (client(&trio), rdb(1));
    let base = base_at_end(&stream[..3 * set.len()], 3, &bytes);
    put_all(&client, &trio, &base, &bytes).await;
    client.commit_base(&base, None, DEADLINE).await.unwrap();
    for node in &trio.nodes {
        assert_eq!(wait_for_trim(&client, node).await, base.at().get());
    }

    // The fragments after the trim point survive a restart, and the writer finishes their transaction.
    trio.restart_each().await;
    let mut appender = client.appender(redoubt_client::AppendStart {
        epoch: redoubt_types::Epoch::new(grant.epoch).unwrap(),
        replid: REPLID.parse().unwrap(),
        start: Offset::new(stream.len() as u64),
        chain: Chain::EMPTY.extend(&stream),
    });
    let last = fragments().last().unwrap();
    appender.push(Bytes::copy_from_slice(last), WallTime::from_ms(1));
    appender.next().await.unwrap();
    stream.extend_from_slice(last);
    assert_serves_after_base(&trio, &client, base.at().get(), &stream).await;
}

#[tokio::test]
async fn h19_a_node_trims_nothing_for_ten_seconds_after_a_warning_that_the_base_does_not_load() {
    let (mut trio, mut stream) = (Trio::start_with(NO_RETENTION).await, Vec::new());
    write_large(&mut trio, &mut stream, 4).await;
    let (client, bytes, env) = (client(&trio), rdb(1), Env::real());
    let base = base_at_end(&stream, 4, &bytes);
    write_large(&mut trio, &mut stream, 1).await;
    put_all(&client, &trio, &base, &bytes).await;
    let (warnings, began) = ([Warning::new(Topic::BadBase, "a key", "Mend it.")], env.now());
    eventually("the warning on each node", SOON, || async {
        client.report_replay("a", &[], &[], &warnings).await;
        let statuses = client.status().await.into_iter().flat_map(|(_, status)| status);
        let warned = statuses.filter(|it| !it.vitals.replay_warnings.is_empty());
        ensure(warned.count() == 3, "not yet")
    })
    .await;
    client.commit_base(&base, None, DEADLINE).await.unwrap();
    eventually("a trim", DEADLINE, || async {
        ensure(beginning(&client, &trio.nodes[0]).await > 0, "none")
    })
    .await;
    assert!(env.now().since(began) >= Duration::from_secs(10));
}

#[tokio::test]
async fn a_node_that_missed_a_trim_gets_the_state_and_the_base() {
    let mut trio = Trio::start_with(NO_RETENTION).await;
    let mut stream = Vec::new();
    let leader = write_large(&mut trio, &mut stream, 2).await;
    let stopped_node = (leader + 1) % 3;
    trio.nodes[stopped_node].stop().await;
    write_large(&mut trio, &mut stream, 6).await;
    let (client, bytes) = (client(&trio), rdb(1));
    let base = base_at_end(&stream, 8, &bytes);
    write_large(&mut trio, &mut stream, 2).await;
    for i in (0..3).filter(|i| *i != stopped_node) {
        put(&client, &trio.nodes[i], &base, &bytes).await.unwrap();
    }
    client.commit_base(&base, None, DEADLINE).await.unwrap();
    for i in (0..3).filter(|i| *i != stopped_node) {
        wait_for_trim(&client, &trio.nodes[i]).await;
    }
    trio.start_again(stopped_node).await;
    wait_until_all_hold(&client, &trio, &base).await;
    assert_serves_after_base(&trio, &client, base.at().get(), &stream).await;
    // The node also restarts from its own disk, and then forms a majority with one other node.
    trio.nodes[stopped_node].stop().await;
    trio.start_again(stopped_node).await;
    trio.nodes[leader].stop().await;
    write_large(&mut trio, &mut stream, 2).await;
    trio.start_again(leader).await;
    wait_until_all_hold(&client, &trio, &base).await;
    assert_serves_after_base(&trio, &client, base.at().get(), &stream).await;
}

/// Whether a file of the log of node `i` holds `value`.
fn log_holds(trio: &Trio, i: usize, value: &[u8]) -> bool {
    let files = std::fs::read_dir(trio.dirs[i].path()).unwrap();
    let mut contents = files.flat_map(|file| std::fs::read(file?.path()));
    contents.any(|content| content.windows(value.len()).any(|bytes| bytes == value))
}

/// The follower gets the write and the later `PING` together. All nodes restart between the second write and its `PING`. No entry follows
/// the third write, and only a renewal of the lease confirms its age.
#[tokio::test]
async fn an_expired_write_leaves_the_log_despite_downtime_restarts_and_silence() {
    const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
    const DAY_MS: u64 = 24 * 3600 * 1000;
    let mut trio = Trio::start().await;
    let (mut leader, grant) = trio.acquire(7).await;
    let (client, bytes) = (client(&trio), rdb(1));
    let (mut stream, mut previous) = (Vec::new(), None);
    let entry = |stream: &mut Vec<u8>, payload: &[u8], day: u64| {
        let chain = Chain::EMPTY.extend(stream);
        let mut request = append(grant.epoch, REPLID, stream.len() as u64, chain, payload);
        request.entry.as_mut().unwrap().captured_wall_ms = day * DAY_MS;
        stream.extend_from_slice(payload);
        request
    };
    let follower = (leader + 1) % 3;
    trio.nodes[follower].stop().await;
    for round in 0..3_u64 {
        let secret = format!("secret-{round}");
        let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$8\r\n{secret}\r\n");
        append_at_leader(&trio, &mut leader, entry(&mut stream, set.as_bytes(), round + 1)).await;
        assert!((0..3).any(|i| log_holds(&trio, i, secret.as_bytes())));
        let base = Base {
            captured: WallTime::from_ms((round + 1) * DAY_MS),
            ..base_at_end(&stream, 2 * round as usize + 1, &bytes)
        };
        if round == 1 {
            trio.restart_each().await;
        }
        if round < 2 {
            append_at_leader(&trio, &mut leader, entry(&mut stream, PING, round + 2)).await;
        }
        if round == 2 {
            let renewal = v1::RenewWriterRequest {
                journal: "default".into(),
                epoch: grant.epoch,
                holder: 7,
                sent_wall_ms: (round + 2) * DAY_MS,
                ..Default::default()
            };
            let address = format!("http://{}", trio.nodes[leader].address);
            let mut node = v1::journal_client::JournalClient::connect(address).await.unwrap();
            assert_eq!(
                node.renew_writer(renewal).await.unwrap().into_inner().refused,
                None
            );
        }
        if round == 0 {
            trio.start_again(follower).await;
        }
        // A read up to the confirmed tail shows that the node has applied the base's offset.
        for node in &trio.nodes {
            cluster::tail(node, base.at().get() - set.len() as u64).await;
        }
        put_all(&client, &trio, &base, &bytes).await;
        client.commit_base(&base, previous, DEADLINE).await.unwrap();
        previous = Some(base.name);
        let gone = within("the removal of the write", async {
            while (0..3).any(|i| log_holds(&trio, i, secret.as_bytes())) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        assert_eq!(gone.await, Ok(()), "round {round}");
    }
}

#[tokio::test]
async fn h19_a_node_trims_nothing_below_a_base_that_it_does_not_hold() {
    let mut trio = Trio::start_with(NO_RETENTION).await;
    let mut stream = Vec::new();
    let leader = write_large(&mut trio, &mut stream, 6).await;
    let (client, bytes) = (client(&trio), rdb(1));
    let base = base_at_end(&stream, 6, &bytes);
    let stopped_node = (leader + 1) % 3;
    trio.assert_all_serve(&stream).await;
    trio.nodes[stopped_node].stop().await;
    for i in (0..3).filter(|i| *i != stopped_node) {
        put(&client, &trio.nodes[i], &base, &bytes).await.unwrap();
    }
    client.commit_base(&base, None, DEADLINE).await.unwrap();
    for i in (0..3).filter(|i| *i != stopped_node) {
        wait_for_trim(&client, &trio.nodes[i]).await;
    }
    // Both holders stop before they lose the base. Otherwise the first holder could fetch the base from the second.
    trio.stop_all().await;
    for i in (0..3).filter(|i| *i != stopped_node) {
        std::fs::remove_dir_all(trio.dirs[i].path().join("bases")).unwrap();
        trio.start_again(i).await;
    }
    trio.start_again(stopped_node).await;
    let knows_base = || async {
        let d = describe(&client, &trio.nodes[stopped_node]).await;
        d.base.ok_or("the node knows no base")
    };
    eventually("the news of the base", SOON, knows_base).await;
    // Wait long enough for the node to check its bases several times.
    for _ in 0..12 {
        tokio::time::sleep(Duration::from_millis(250)).await;
        let d = describe(&client, &trio.nodes[stopped_node]).await;
        assert_eq!((d.beginning, d.holds_base), (Offset::ZERO, false));
    }
    assert!(cluster::bytes(&cluster::tail(&trio.nodes[stopped_node], 0).await) == stream);
}
