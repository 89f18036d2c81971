use super::*;
use crate::cell::shard::routes::health::tests::{at, live, report};
use crate::cell::shard::routes::tests::{begin, change, move_steps, two_shards};
use futures_util::FutureExt;
use redoubt_shards::{Slots, slot_of};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

fn connect(routes: &watch::Sender<Routes>, buffer_bytes: usize) -> (Redirecting, DuplexStream) {
    let (conn, client) = tokio::io::duplex(buffer_bytes);
    let conn = Redirecting::new(
        Box::new(conn),
        Env::real(),
        routes.subscribe(),
        PortKind::Plain,
        false,
    );
    (conn, client)
}

/// Closes `conn`, and returns all that its client has got.
async fn received(conn: Redirecting, mut client: DuplexStream) -> String {
    drop(conn);
    let mut received = String::new();
    client.read_to_string(&mut received).await.unwrap();
    received
}

/// Returns the routes of a master that has frozen slot 0.
fn frozen() -> watch::Sender<Routes> {
    let mut routes = two_shards();
    (routes.frozen, routes.open) = (Slots::from_iter([0]), (1..10).collect());
    watch::Sender::new(routes)
}

/// Returns a `sunsubscribe` for a channel in `slot`. `kind` is the frame's type.
fn unsubscribed(kind: char, slot: u16) -> String {
    let mut names = (0..u32::MAX).map(|number| number.to_string());
    let name = names.find(|name| slot_of(name.as_bytes()) == slot).unwrap();
    format!(
        "{kind}3\r\n$12\r\nsunsubscribe\r\n${}\r\n{name}\r\n:0\r\n",
        name.len()
    )
}

/// Returns `None` if the write waits, and otherwise whether it has succeeded. The runtime's budget never makes it wait.
fn try_write(conn: &mut Redirecting, text: &str) -> Option<bool> {
    let write = tokio::task::coop::unconstrained(conn.write_all(text.as_bytes()));
    write.now_or_never().map(|written| written.is_ok())
}

#[tokio::test]
async fn a_pipeline_waits_only_once_for_a_stuck_move() {
    let routes = frozen();
    routes.send_modify(|routes| routes.frozen = (0..2).collect());
    let (mut conn, client) = connect(&routes, 1000);
    conn.wait_max = Duration::ZERO;
    conn.write_all(b"-MOVED 0 x:9\r\n").await.unwrap();
    conn.wait_max = WAIT_MAX;
    assert_eq!(
        try_write(&mut conn, "-MOVED 10 x:9\r\n-MOVED 1 x:9\r\n"),
        Some(true)
    );
    let expected = format!("{NOT_SERVED}-MOVED 10 ::2:2\r\n{NOT_SERVED}");
    assert_eq!(received(conn, client).await, expected);
}

#[tokio::test]
async fn only_whole_replies_are_rewritten_however_the_bytes_are_split() {
    let routes = watch::Sender::new(two_shards());
    let rest = "$13\r\n-MOVED 10 x:9\r\n-MOVE\r\n*3\r\n:1\r\n:2\r\n-MOVED 10 x:9\r\n";
    let replies = format!("+OK\r\n-MOVED 10 x:9\r\n-MOVED 20 x:9\r\n{rest}");
    for (buffer_bytes, write_bytes) in (1..100).flat_map(|bytes| [(bytes, 1000), (1000, bytes)]) {
        let (mut conn, mut client) = connect(&routes, buffer_bytes);
        let chunks = replies.as_bytes().chunks(write_bytes);
        let write = async move {
            for chunk in chunks {
                conn.write_all(chunk).await.unwrap();
            }
        };
        let mut received = String::new();
        let ((), read) = tokio::join!(write, client.read_to_string(&mut received));
        read.unwrap();
        assert_eq!(received, format!("+OK\r\n-MOVED 10 ::2:2\r\n{NOT_SERVED}{rest}"));
    }
}

#[tokio::test]
async fn a_client_is_sent_to_its_kind_of_port() {
    let mut routes = two_shards();
    let cells = vec![report("[::2]:1", "[::2]:2", 0, 0)];
    routes.update_health(&[live(2, Some(true), cells)], at(0));
    let routes = watch::Sender::new(routes);
    for (port, number) in [(PortKind::Plain, 1), (PortKind::Tls, 2)] {
        let (mut conn, client) = connect(&routes, 1000);
        conn.port = port;
        assert_eq!(try_write(&mut conn, "-MOVED 10 x:9\r\n"), Some(true));
        assert_eq!(
            received(conn, client).await,
            format!("-MOVED 10 ::2:{number}\r\n")
        );
    }
}

#[tokio::test]
async fn a_standby_redirects_to_the_next_master_unless_it_forwards() {
    let (routes, moved) = (watch::Sender::new(two_shards()), "-MOVED 0 :0\r\n");
    routes.send_modify(|routes| routes.sessions = 0);
    let (mut conn, client) = connect(&routes, 1000);
    assert_eq!(try_write(&mut conn, moved), None);
    routes.send_modify(|routes| begin(routes, 1, 2, "b:1"));
    assert_eq!(try_write(&mut conn, moved), Some(true));
    conn.forwards = true;
    assert_eq!(try_write(&mut conn, moved), Some(true));
    assert_eq!(received(conn, client).await, format!("-MOVED 0 b:1\r\n{moved}"));
}

#[tokio::test]
async fn a_sunsubscribe_waits_for_the_new_owner_wherever_it_is_split() {
    for frame in [unsubscribed('*', 0), unsubscribed('>', 0)] {
        for (first, second) in (0..frame.len()).map(|at| frame.split_at(at)) {
            let routes = frozen();
            let (mut conn, client) = connect(&routes, 1000);
            assert_eq!(try_write(&mut conn, &format!("+OK\r\n{first}")), Some(true));
            for (number, step) in move_steps() {
                routes.send_modify(|routes| change(routes, number, step));
                assert_eq!(try_write(&mut conn, second), None);
            }
            routes.send_modify(|routes| routes.frozen = Slots::default());
            assert_eq!(try_write(&mut conn, second), Some(true));
            assert_eq!(received(conn, client).await, format!("+OK\r\n{frame}"));
        }
    }
}

#[tokio::test]
async fn other_slots_and_similar_values_do_not_wait() {
    let (routes, frame) = (frozen(), unsubscribed('*', 0));
    let replies = [
        unsubscribed('*', 1),
        "*3\r\n$12\r\nsunsubscribe\r\n$-1\r\n:0\r\n".to_owned(),
        frame.replace(":0\r\n", "$1\r\n0\r\n"),
        format!("${}\r\n{frame}\r\n", frame.len()),
        format!("*1\r\n{frame}"),
    ];
    let (mut conn, client) = connect(&routes, 1000);
    assert_eq!(try_write(&mut conn, &replies.concat()), Some(true));
    assert_eq!(received(conn, client).await, replies.concat());
}

#[tokio::test]
async fn a_subscriber_is_closed_if_its_slot_gets_no_new_owner() {
    let (routes, frame) = (frozen(), unsubscribed('>', 0));
    let (mut conn, client) = connect(&routes, 1000);
    conn.wait_max = Duration::ZERO;
    assert!(conn.write_all(frame.as_bytes()).await.is_err());
    assert_eq!(received(conn, client).await, "");

    let (mut conn, client) = connect(&routes, 1000);
    assert_eq!(try_write(&mut conn, &frame), None);
    // The move is dropped.
    routes.send_replace(two_shards());
    assert_eq!(try_write(&mut conn, &frame), Some(false));
    assert_eq!(received(conn, client).await, "");
}

#[tokio::test]
async fn s13_no_invalidation_waits_behind_a_sunsubscribe() {
    let routes = frozen();
    let (mut conn, _client) = connect(&routes, 1000);
    let mut unsent = unsubscribed('>', 0) + &"+OK\r\n".repeat(20) + ">2\r\n$10\r\ninvali";
    assert_eq!(try_write(&mut conn, &unsent), None);
    unsent += "date\r\n_\r\n";
    assert_eq!(try_write(&mut conn, &unsent), Some(false));
}
