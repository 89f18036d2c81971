use super::*;
use crate::serve::inspect::pause::PauseKind;
use crate::session::hold::{Hold, ServerCommands};
use crate::session::upstream::protected_connections::Peers;
use crate::test_support::{at, entry};
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_types::Offset;
use std::time::Duration;

const PREFIX: &str = "REDOUBT-REFUSED-0123456789abcdef-";
const LEASE: Duration = Duration::from_secs(30);

/// A connection's replies, with its commands.
struct Exchange(Replies, Requests);

impl std::ops::Deref for Exchange {
    type Target = Replies;

    fn deref(&self) -> &Replies {
        &self.0
    }
}

impl std::ops::DerefMut for Exchange {
    fn deref_mut(&mut self) -> &mut Replies {
        &mut self.0
    }
}

/// Returns a connection that has sent commands which can do anything.
fn replies() -> (Exchange, Hold) {
    replies_to(&"EVAL x 0\n".repeat(9))
}

fn replies_to(commands: &str) -> (Exchange, Hold) {
    let (env, mut requests) = (Env::real(), Requests::new(Peers::default(), PREFIX.into()));
    let hold = Hold::new(Offset::ZERO, env.now().plus(LEASE), env);
    let table =
        [("get", "readonly"), ("set", "write"), ("eval", "")].map(|(name, flags)| entry(name, flags, 1, &[]));
    requests.know_server(Some(ServerCommands::of(&Value::Array(table.into())).into()));
    requests.pass(&mut commands.into(), &mut BytesMut::new(), usize::MAX);
    // This gives each reply its proof.
    requests.pairing.is_queueing = true;
    (Exchange(Replies::new(hold.waiter(), PREFIX), requests), hold)
}

fn try_receive(Exchange(replies, requests): &mut Exchange, bytes: &[u8], ms: u64) -> Result<(), BadReplies> {
    replies.tail(bytes.len()).put_slice(bytes);
    replies.received(bytes.len(), at(ms), requests, None::<fn(u64, bool, bool)>)
}

fn receive(exchange: &mut Exchange, bytes: &[u8], ms: u64) {
    try_receive(exchange, bytes, ms).unwrap();
}

async fn answer_barrier(hold: &Hold, offset: u64) {
    let batch = hold.next_batch().await;
    hold.on_barrier_reply(batch, Offset::new(offset)).unwrap();
}

fn commit(hold: &Hold, end: u64) {
    hold.on_appended(Offset::new(end), BootTime::default(), true, LEASE, Duration::ZERO);
}

#[tokio::test]
async fn bytes_leave_in_order_as_their_pieces_are_released() {
    let (mut replies, hold) = replies();
    receive(&mut replies, b"+OK\r\n", 1);
    answer_barrier(&hold, 10).await;
    receive(&mut replies, b":7\r\n", 2);
    receive(&mut replies, b":8\r\n", 3);
    answer_barrier(&hold, 20).await;
    assert_eq!(replies.released(), b"");
    assert_eq!(replies.held_since(), Some(at(1)));
    commit(&hold, 10);
    assert_eq!(replies.released(), b"+OK\r\n");
    assert_eq!(replies.held_since(), Some(at(2)));
    replies.written(2);
    assert_eq!(replies.released(), b"K\r\n");
    commit(&hold, 20);
    assert_eq!(replies.released(), b"K\r\n:7\r\n:8\r\n");
    replies.written(11);
    assert!(replies.is_empty());
}

#[tokio::test]
async fn a_markers_error_becomes_the_refusals_text_however_it_is_cut() {
    let raw = format!("+OK\r\n-ERR unknown command '{PREFIX}06', with args beginning with: \r\n:5\r\n");
    let want = format!("+OK\r\n-{}\r\n:5\r\n", RefusalCode::new(6).unwrap().text());
    for cut in 1..raw.len() {
        let (mut replies, hold) = replies();
        replies.expect_markers(1);
        for piece in raw.as_bytes().chunks(cut) {
            receive(&mut replies, piece, 1);
        }
        answer_barrier(&hold, 0).await;
        assert_eq!(replies.released(), want.as_bytes(), "cut {cut}");
        assert_eq!(replies.markers, 0);
    }
}

#[tokio::test]
async fn marker_text_inside_a_value_is_unchanged() {
    let text = format!("-ERR unknown command '{PREFIX}06'");
    let raw = format!("${}\r\n{text}\r\n", text.len());
    let (mut replies, hold) = replies();
    replies.expect_markers(1);
    receive(&mut replies, raw.as_bytes(), 1);
    answer_barrier(&hold, 0).await;
    assert_eq!(replies.released(), raw.as_bytes());
}

#[tokio::test]
async fn a_line_of_our_own_waits_like_any_reply() {
    let (mut replies, hold) = replies();
    receive(&mut replies, b"+OK\r\n", 1);
    replies.append_line("-ERR bad", BootTime::default());
    assert_eq!(replies.released(), b"");
    answer_barrier(&hold, 0).await;
    assert_eq!(replies.released(), b"+OK\r\n-ERR bad\r\n");
}

#[tokio::test]
async fn there_is_no_space_past_the_bound() {
    let (mut replies, _hold) = replies();
    assert!(replies.has_space());
    let big = format!("${}\r\n", CLIENT_HELD_BYTES_MAX);
    receive(&mut replies, big.as_bytes(), 1);
    assert!(replies.has_space());
    receive(&mut replies, &vec![b'x'; CLIENT_HELD_BYTES_MAX], 1);
    assert!(!replies.has_space());
}

#[tokio::test]
async fn invalid_reply_is_an_error() {
    let (mut replies, _hold) = replies();
    assert!(try_receive(&mut replies, b"oops", 0).is_err());
}

#[tokio::test]
async fn allowed_pause_is_reported_once_and_answered_with_ok() {
    let (mut replies, hold) = replies();
    replies.expect_markers(2);
    let line = format!("-ERR Unknown client type '{PREFIX}pause-write-100'\r\n");
    let (front, back) = line.split_at(40);
    receive(&mut replies, front.as_bytes(), 1);
    assert!(replies.take_asked().is_empty());
    receive(&mut replies, back.as_bytes(), 2);
    receive(&mut replies, b"-NOPERM no\r\n-ERR Unknown client type 'x'\r\n", 3);
    let asked = replies.take_asked();
    assert_eq!(asked, [PauseRequest::Pause(PauseKind::Write, 100)]);
    assert!(replies.take_asked().is_empty());
    answer_barrier(&hold, 0).await;
    assert_eq!(
        replies.released(),
        b"+OK\r\n-NOPERM no\r\n-ERR Unknown client type 'x'\r\n"
    );
}

#[tokio::test]
async fn hidden_monitor_lines_are_not_held() {
    let (mut replies, hold) = replies();
    receive(&mut replies, b"+O", 1);
    replies.expect_monitor(false);
    receive(&mut replies, b"K\r\n", 1);
    answer_barrier(&hold, 0).await;
    assert_eq!(replies.released(), b"+OK\r\n");
    replies.written(5);
    let own = b"+1700000000.123456 [0 127.0.0.1:5000] \"INFO\" \"replication\" \"redoubt\"\r\n";
    receive(&mut replies, &own[..30], 2);
    receive(&mut replies, &own[30..], 3);
    assert!(replies.is_empty() && replies.held_since().is_none());
    let theirs = b"+1700000000.123456 [0 127.0.0.1:5000] \"GET\" \"k\"\r\n";
    receive(&mut replies, theirs, 4);
    answer_barrier(&hold, 0).await;
    assert_eq!(replies.released(), theirs);
}

const BUSY: &str = "-BUSY Redis is busy running a script.\r\n";
const INVALIDATION: &str = ">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n";

#[tokio::test]
async fn a_busy_servers_refusals_leave_in_order_however_they_are_cut() {
    let raw = [BUSY, "+OK\r\n", BUSY].concat();
    for cut in 1..raw.len() {
        let (mut replies, hold) = replies_to("GET k\nSET k v\nGET k\n");
        for piece in raw.as_bytes().chunks(cut) {
            receive(&mut replies, piece, 1);
        }
        assert_eq!(replies.released(), b"", "it is not known to be busy");
        hold.server_is_busy("BUSY", hold.busy_tracker().times_free(), BootTime::default());
        assert_eq!(replies.released(), BUSY.as_bytes(), "cut {cut}: a write waits");
        hold.busy_tracker().on_free();
        answer_barrier(&hold, 0).await;
        assert_eq!(replies.released(), raw.as_bytes(), "cut {cut}");
    }
}

#[tokio::test]
async fn outdated_busy_reply_is_ignored() {
    let (_, hold) = replies();
    let asked = hold.busy_tracker().times_free();
    hold.busy_tracker().on_free();
    hold.server_is_busy("BUSY", asked, BootTime::default());
    assert!(!hold.is_busy());
    hold.server_is_busy("BUSY", hold.busy_tracker().times_free(), BootTime::default());
    assert!(hold.is_busy());
}

#[tokio::test]
async fn invalidation_waits_for_earlier_replies_and_write_for_caching_clients() {
    let (mut replies, hold) = replies_to("GET k\nSET k v\n");
    let cache = hold.cache();
    receive(&mut replies, b"$1\r\nv\r\n", 1);
    receive(&mut replies, INVALIDATION.as_bytes(), 1);
    assert_eq!(replies.released(), b"", "the old value would be cached for good");
    answer_barrier(&hold, 0).await;
    assert_eq!(
        replies.released(),
        ["$1\r\nv\r\n", INVALIDATION].concat().as_bytes()
    );
    replies.written(7 + INVALIDATION.len());
    receive(&mut replies, b"+OK\r\n", 1);
    answer_barrier(&hold, 0).await;
    assert_eq!(replies.released(), b"", "somebody has the old value");
    drop(cache);
    let hold_clone = hold.clone();
    let env = Env::real();
    let _notifier = env.spawn(async move { hold_clone.run_invalidation_rounds().await });
    let released = async {
        while replies.released().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    env.timeout(Duration::from_secs(10), released).await.unwrap();
    assert_eq!(replies.released(), b"+OK\r\n");
}

#[tokio::test]
async fn invalidation_counts_as_delivered_only_after_earlier_reads_commit() {
    let (mut replies, hold) = replies_to("SET k v\nGET k\n");
    let _cache = hold.cache();
    receive(&mut replies, b"+OK\r\n", 1);
    answer_barrier(&hold, 0).await;
    receive(&mut replies, b"$1\r\nv\r\n", 1);
    receive(&mut replies, INVALIDATION.as_bytes(), 1);
    answer_barrier(&hold, 50).await;
    let round = hold.begin_round();
    assert!(
        !replies.has_delivered_invalidations(round),
        "a read waits for its commit"
    );
    commit(&hold, 50);
    assert!(replies.has_delivered_invalidations(round));
}

#[tokio::test]
async fn an_invalidation_of_any_size_waits_for_nothing_however_it_is_cut() {
    let key = "k".repeat(3 * PARTIAL_BYTES_MAX);
    let large = format!(">2\r\n$10\r\ninvalidate\r\n*1\r\n${}\r\n{key}\r\n", key.len());
    for cut in [40, PARTIAL_BYTES_MAX + 1, large.len()] {
        let (mut replies, hold) = replies();
        let _cache = hold.cache();
        for piece in large.as_bytes().chunks(cut) {
            receive(&mut replies, piece, 1);
        }
        assert_eq!(replies.released().len(), large.len(), "cut {cut}");
        assert!(replies.has_delivered_invalidations(hold.begin_round()));
    }
}

#[tokio::test]
async fn only_the_blocked_commands_unblock_error_is_dropped_however_it_is_cut() {
    const ERROR: &str = "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
    // A script may return the same error, and the blocked command may get its element first.
    for (last, shown) in [(ERROR, ""), ("*1\r\n$1\r\nj\r\n", "*1\r\n$1\r\nj\r\n")] {
        let raw = format!("{ERROR}{last}");
        for cut in 1..raw.len() {
            let (mut replies, hold) = replies();
            replies.drop_last_reply(2, b"-UNBLOCKED");
            receive(&mut replies, &raw.as_bytes()[..cut], 1);
            receive(&mut replies, &raw.as_bytes()[cut..], 1);
            answer_barrier(&hold, 0).await;
            assert_eq!(replies.released(), format!("{ERROR}{shown}").as_bytes(), "{cut}");
            assert_eq!(
                (replies.has_last_reply(), replies.has_held()),
                (shown.is_empty(), false)
            );
        }
    }
}
