use super::*;
use crate::serve::accept::client_limit::ClientLimit;
use crate::serve::accept::thread_choice::ThreadLoads;
use crate::serve::forward::shared::pipeline::tests::proven;
use crate::session::hold::{FakeSession, Gate, ReleasePoint, Round};
use crate::test_support::{command, encoded, short_entry};
use proptest::prelude::*;
use redoubt_resp::reply::Value;
use redoubt_types::Offset;
use redoubt_types::limits::SHARED_CLIENT_REPLY_BYTES_MAX;
use std::time::Duration;

/// Returns the command table of a server that knows SET, GET, EVAL, BLPOP, QUIT and HPERSIST.
fn plain() -> ShareableCommands {
    ShareableCommands::from_command_reply(&Value::Array(vec![
        short_entry("set", "write"),
        short_entry("get", "readonly"),
        short_entry("eval", "noscript"),
        short_entry("blpop", "blocking"),
        short_entry("quit", "fast"),
        short_entry("hpersist", "write"),
    ]))
}

fn client() -> SharedClient {
    let slot = ClientKey { key: 0, id: 0 };
    let (conn, _) = tokio::io::duplex(1);
    let permit = ClientLimit::new(1).try_admit(ThreadLoads::new(1, 1).assign());
    let arrival = IncomingClient::new(Box::new(conn), String::new(), permit.unwrap());
    SharedClient::new(slot, arrival, Arc::default())
}

fn take(client: &mut SharedClient, plain: &ShareableCommands) -> ParseOutcome {
    client.take_command(plain, &Peers::default(), None, None)
}

/// Feeds `input` to a client in pieces of `cut` bytes. Returns each command that would go to the server, together with a flag that says
/// whether the proxy replaces that command's reply.
fn take_all(input: &[u8], cut: usize) -> (Vec<(Bytes, bool)>, AfterReplies) {
    take_all_after_peeks(input, cut, false)
}

/// Works like `take_all`. If `peeks` is true, it also calls `peek_command` before it takes the commands of each piece.
fn take_all_after_peeks(input: &[u8], cut: usize, peeks: bool) -> (Vec<(Bytes, bool)>, AfterReplies) {
    let (mut client, plain, mut out) = (client(), plain(), Vec::new());
    for piece in input.chunks(cut) {
        client.arrival.input.extend_from_slice(piece);
        if peeks {
            client.peek_command(&plain);
        }
        while let ParseOutcome::Command(bytes, replacement, _) = take(&mut client, &plain) {
            out.push((bytes, replacement.is_some()));
        }
    }
    (out, client.after_replies)
}

/// Returns the arguments of the command in `bytes`. Returns `None` unless `bytes` hold exactly one command that all servers parse in the
/// same way.
fn one_command(mut bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    fn header(bytes: &mut &[u8], kind: u8) -> Option<usize> {
        let end = bytes.windows(2).position(|w| w == b"\r\n")?;
        let digits = bytes[..end].strip_prefix(&[kind])?;
        let plain = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
        *bytes = &bytes[end + 2..];
        plain
            .then(|| std::str::from_utf8(digits).ok()?.parse().ok())
            .flatten()
    }
    let count = header(&mut bytes, b'*')?;
    let mut args = Vec::new();
    for _ in 0..count {
        let len = header(&mut bytes, b'$')?;
        let rest = bytes.get(len..)?.strip_prefix(b"\r\n")?;
        args.push(bytes[..len].to_vec());
        bytes = rest;
    }
    (bytes.is_empty() && count > 0).then_some(args)
}

#[test]
fn plain_commands_are_forwarded_unchanged() {
    let (set, get) = (encoded("SET k v"), encoded("get k"));
    let (out, after_replies) = take_all(&[&set[..], &get[..]].concat(), 3);
    assert_eq!(out, [(Bytes::from(set), false), (Bytes::from(get), false)]);
    assert!(matches!(after_replies, AfterReplies::Stays));
}

#[test]
fn proxy_answers_refused_commands_quit_and_protocol_errors() {
    for refused in [
        encoded("HPERSIST h FIELDS 1 f"),
        encoded("EVAL redis.set_repl(0) 0"),
        encoded("QUIT"),
        b"*1\r\n$-3\r\n".to_vec(),
    ] {
        let (out, _) = take_all(&refused, 1000);
        assert_eq!(
            out,
            [(Bytes::from_static(STAND_IN), true)],
            "{:?}",
            refused.escape_ascii()
        );
    }
}

#[test]
fn client_stops_before_a_command_that_needs_a_dedicated_connection() {
    for (first, rest) in [
        (encoded("BLPOP l 0"), "BLPOP"),
        (b"GET k\r\n".to_vec(), "GET"),
        (command(&[b"SET", b"k", &[b'x'; 100_000]]), "SET"),
    ] {
        let input = [encoded("GET k"), first, encoded("GET k")].concat();
        let (out, after_replies) = take_all(&input, 1000);
        assert_eq!(out.len(), 1);
        assert!(
            matches!(after_replies, AfterReplies::Moves(Some(head)) if head.is(0, rest)),
            "{rest}"
        );
    }
}

#[test]
fn peek_detects_that_a_client_must_move() {
    let (mut client, plain) = (client(), plain());
    client.arrival.input.extend_from_slice(&encoded("GET k"));
    client.arrival.input.extend_from_slice(&encoded("BLPOP l 0"));
    client.peek_command(&plain);
    client.peek_command(&plain);
    assert!(
        matches!(client.after_replies, AfterReplies::Stays),
        "a plain command is before it"
    );
    assert!(matches!(take(&mut client, &plain), ParseOutcome::Command(..)));
    client.peek_command(&plain);
    assert!(client.may_detach(false));
    assert!(matches!(client.after_replies, AfterReplies::Moves(Some(head)) if head.is(0, "BLPOP")));
}

/// Releases the open batch.
fn release(gate: &mut Gate, client: &mut SharedClient) {
    let batch = gate.seal_now();
    gate.on_barrier_reply(batch, Offset::ZERO, BootTime::default(), Round::default())
        .unwrap();
    client.outbox.release(&gate.released(), &FakeSession::default());
}

#[test]
fn client_with_large_replies_moves_once_all_are_released() {
    let release_point = ReleasePoint::new(Offset::ZERO, BootTime::new(Duration::from_secs(1)));
    let (mut client, mut gate) = (client(), Gate::before(release_point));
    client.unanswered = 2;
    let large = [b'x'; SHARED_CLIENT_REPLY_BYTES_MAX];
    let now = BootTime::default();
    client.receive(&large, false, now);
    assert!(matches!(client.after_replies, AfterReplies::Stays));
    client.receive(b"x", true, now);
    client.hold(proven(gate.join(), large.len() + 1), now);
    assert!(matches!(client.after_replies, AfterReplies::Moves(None)));
    assert!(matches!(take(&mut client, &plain()), ParseOutcome::Stopped));
    release(&mut gate, &mut client);
    assert!(!client.may_detach(false), "an answer is missing");
    client.receive(b"+OK\r\n", true, now);
    assert!(!client.may_detach(false), "an answer is not proven");
    client.hold(proven(gate.join(), 5), now);
    assert!(!client.may_detach(false), "an answer is held");
    release(&mut gate, &mut client);
    assert!(client.may_detach(false));
    assert_eq!(client.outbox.take_released().len(), large.len() + 6);
}

/// Generates a series of commands, and sometimes corrupts it. Only some of the commands may use a shared connection.
fn hostile() -> impl Strategy<Value = Vec<u8>> {
    let arg = prop_oneof![
        Just(b"k".to_vec()),
        prop::collection::vec(any::<u8>(), 0..20),
        Just(b"\r\n*1\r\n$8\r\nFLUSHALL\r\n".to_vec()),
    ];
    let name = prop::sample::select(vec!["SET", "get", "EVAL", "BLPOP", "QUIT", "HPERSIST", "NOSUCH"]);
    let good = (name, prop::collection::vec(arg, 0..4)).prop_map(|(name, args)| {
        let mut all = vec![name.as_bytes()];
        all.extend(args.iter().map(Vec::as_slice));
        command(&all)
    });
    let bad = prop_oneof![
        prop::collection::vec(any::<u8>(), 0..30),
        Just(b"GET k\r\n".to_vec()),
        Just(b"*2\r\n$3\r\nGET\r\n$1\r\nkk\r\n".to_vec()),
        Just(b"*2\r\n$3\r\nGET\r\n$+1\r\nk\r\n".to_vec()),
        Just(b"*2\n$3\r\nGET\r\n$1\r\nk\r\n".to_vec()),
        Just(b"*-1\r\n".to_vec()),
        Just(b"*0\r\n\r\n".to_vec()),
    ];
    let pieces = prop::collection::vec(prop_oneof![4 => good, 1 => bad], 1..8);
    let flip = prop::option::of((any::<prop::sample::Index>(), any::<u8>()));
    (pieces, flip).prop_map(|(pieces, flip)| {
        let mut bytes = pieces.concat();
        if let (Some((at, byte)), false) = (flip, bytes.is_empty()) {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        bytes
    })
}

proptest! {
    /// For any input, the shared connection gets only whole commands that are allowed on it, and that no server could misread. The result
    /// does not depend on how the bytes were split.
    #[test]
    fn a_hostile_neighbour_sends_nothing_but_whole_commands(input in hostile(), cut in 1usize..50) {
        let (out, _) = take_all(&input, cut);
        for (bytes, _) in &out {
            let args = one_command(bytes);
            prop_assert!(args.is_some(), "{}", bytes.escape_ascii());
            let name = args.unwrap()[0].to_ascii_lowercase();
            prop_assert!([&b"set"[..], b"get", b"eval", b"ping"].contains(&&name[..]), "{}", name.escape_ascii());
        }
        prop_assert_eq!(&out, &take_all(&input, usize::MAX).0);
        prop_assert_eq!(out, take_all_after_peeks(&input, cut, true).0);
    }
}
