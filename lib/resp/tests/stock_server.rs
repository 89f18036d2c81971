//! Checks what this crate's state machines assume about Redis. The tests run a real redis-server on the loopback interface.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a test outside of any cluster: it talks to a real process"
)]

use bytes::{Bytes, BytesMut};
use redoubt_rdb::empty_rdb;
use redoubt_resp::command_table::CommandTable;
use redoubt_resp::info::{Role, parse_replication, parse_server};
use redoubt_resp::psync::{
    HandshakeOutcome, MasterHandshake, PsyncAnswer, PsyncAsk, PsyncRequest, ReplicaAcks, ReplicaHandshake,
    ReplicaIdentity,
};
use redoubt_resp::reply::{ReplyRewriter, Value, parse_frame};
use redoubt_resp::request::{RequestEvent, RequestScanner};
use redoubt_resp::stream::encode_command;
use redoubt_test_server::commands::{replies, sample_commands, tested_servers};
use redoubt_test_server::{REDIS_SERVER, ServerProcess};
use redoubt_types::{Offset, ReplId};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// A redis-server that is killed on drop.
struct Server(ServerProcess);

impl Server {
    fn start(args: &[&str]) -> Server {
        Server(ServerProcess::start(REDIS_SERVER, args, None))
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(("127.0.0.1", self.0.port)).unwrap();
        stream.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
        stream
    }

    fn call(&self, args: &[&str]) -> Value {
        let args: Vec<&[u8]> = args.iter().map(|a| a.as_bytes()).collect();
        let mut out = BytesMut::new();
        encode_command(&args, &mut out);
        let mut stream = self.connect();
        stream.write_all(&out).unwrap();
        let mut input = BytesMut::new();
        loop {
            if let Some((value, _)) = parse_frame(&input).unwrap() {
                return value;
            }
            read_more(&mut stream, &mut input);
        }
    }

    fn replication(&self) -> redoubt_resp::info::ReplicationInfo {
        let reply = self.call(&["INFO", "replication"]);
        parse_replication(reply.as_bytes().unwrap()).unwrap()
    }
}

/// Reads the available bytes, at least one.
fn read_more(stream: &mut TcpStream, input: &mut BytesMut) {
    let mut buffer = [0; 4096];
    let n = stream.read(&mut buffer).unwrap();
    let received = input.escape_ascii();
    assert!(n > 0, "the server closed the connection after {received}");
    input.extend_from_slice(&buffer[..n]);
}

/// Accepts a replica and runs the master's side of the handshake.
fn accept(listener: &TcpListener) -> (TcpStream, PsyncRequest) {
    let (mut stream, _) = listener.accept().unwrap();
    stream.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
    let (mut handshake, mut input, mut out) = (MasterHandshake::new(), BytesMut::new(), BytesMut::new());
    loop {
        let request = handshake.feed(&mut input, &mut out).unwrap();
        stream.write_all(&out.split()).unwrap();
        if let Some(request) = request {
            assert!(input.is_empty());
            return (stream, request);
        }
        read_more(&mut stream, &mut input);
    }
}

/// Reads acknowledgements until one has `offset`.
fn await_ack(stream: &mut TcpStream, offset: Offset) {
    let (mut acks, mut input, mut last) = (ReplicaAcks::new(), BytesMut::new(), None);
    while last != Some(offset) {
        read_more(stream, &mut input);
        acks.feed(&mut input, |ack| last = Some(ack.offset)).unwrap();
        assert!(last <= Some(offset), "{last:?} was acknowledged of {offset}");
    }
}

/// Sends a PSYNC to a server, and returns the handshake's outcome.
fn ask_for_stream(server: &Server, replid: ReplId, held: Offset) -> HandshakeOutcome {
    let mut stream = server.connect();
    let (mut input, mut out) = (BytesMut::new(), BytesMut::new());
    let identity = ReplicaIdentity {
        auth: None,
        listening_port: 7,
        version: None,
        rdb_only: false,
    };
    let mut handshake = ReplicaHandshake::start(identity, replid, held, &mut out);
    loop {
        stream.write_all(&out.split()).unwrap();
        read_more(&mut stream, &mut input);
        if let Some(outcome) = handshake.feed(&mut input, &mut out).unwrap() {
            return outcome;
        }
    }
}

#[test]
fn a_stock_replica_syncs_resumes_and_keeps_its_offset_when_promoted() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let master_port = listener.local_addr().unwrap().port().to_string();
    let server = Server::start(&["--replicaof", "127.0.0.1", &master_port]);
    let replid = ReplId::from_random([0x5a; 20]);

    // The replica is empty. Send the empty RDB at offset 0. The RDB is prefixed with its length (`$len`), so the replication stream may
    // follow at once.
    let (mut link, request) = accept(&listener);
    assert_eq!(request.ask, PsyncAsk::Full);
    assert!(request.eof && request.psync2);
    assert_eq!(request.port, Some(server.0.port));
    let mut out = BytesMut::new();
    let at = Offset::ZERO;
    PsyncAnswer::FullResync { replid, at }.encode(request.psync2, &mut out);
    out.extend_from_slice(format!("${}\r\n", empty_rdb().len()).as_bytes());
    out.extend_from_slice(empty_rdb());
    let mut first = BytesMut::new();
    encode_command(&[b"SELECT", b"3"], &mut first);
    encode_command(&[b"SET", b"k", b"v"], &mut first);
    out.extend_from_slice(&first);
    link.write_all(&out).unwrap();
    let held = Offset::new(first.len() as u64);
    await_ack(&mut link, held);
    let info = server.replication();
    assert_eq!((info.role, info.replid), (Role::Replica, replid));
    assert_eq!((info.offset, info.slave_repl_offset), (held, Some(held)));
    assert!(info.link_up && !info.sync_in_progress);

    // After a broken link, the replica asks for the first byte that it lacks.
    drop(link);
    let (mut link, request) = accept(&listener);
    assert_eq!(request.ask, PsyncAsk::Partial { replid, held });
    let mut out = BytesMut::new();
    PsyncAnswer::Continue { replid, from: held }.encode(request.psync2, &mut out);
    let mut second = BytesMut::new();
    encode_command(&[b"APPEND", b"k", b"w"], &mut second);
    out.extend_from_slice(&second);
    link.write_all(&out).unwrap();
    let held = held.advance(second.len() as u64);
    await_ack(&mut link, held);

    // After a promotion the server has a new replid, and the old one stays valid up to exactly this offset.
    assert_eq!(server.call(&["REPLICAOF", "NO", "ONE"]).as_str(), Some("OK"));
    let info = server.replication();
    assert_eq!((info.role, info.offset), (Role::Master, held));
    assert_eq!((info.replid2, info.second_offset), (Some(replid), Some(held)));
    let promoted = HandshakeOutcome::Continue {
        replid: Some(info.replid),
    };
    assert_eq!(ask_for_stream(&server, replid, held), promoted);
    assert_eq!(ask_for_stream(&server, replid, Offset::ZERO), promoted);
    let beyond = ask_for_stream(&server, replid, held.advance(1));
    assert!(matches!(beyond, HandshakeOutcome::FullResync { .. }));
    let server_info = server.call(&["INFO"]);
    let server_info = parse_server(server_info.as_bytes().unwrap()).unwrap();
    assert_eq!(server_info.tcp_port, Some(server.0.port));
    assert_eq!(server_info.unexpected_error_replies, Some(0));
    assert!(server_info.version >= (7, 0, 0) && !server_info.loading);
}

#[test]
fn a_refusal_arrives_in_order_and_aborts_its_transaction() {
    let server = Server::start(&[]);
    let mut stream = server.connect();
    let mut sent = BytesMut::new();
    for command in "SET k v; rdbt:1 x y; MULTI; GET k; rdbt:2; EXEC; nothing; GET k".split("; ") {
        encode_command(&Vec::from_iter(command.split(' ').map(str::as_bytes)), &mut sent);
    }
    stream.write_all(&sent).unwrap();
    let mut rewriter = ReplyRewriter::new("rdbt:");
    let (mut out, mut frames) = (BytesMut::new(), 0);
    while frames < 8 {
        let mut input = BytesMut::new();
        read_more(&mut stream, &mut input);
        let refusal = |code: &[u8]| Some(Bytes::from([b"-ERR refused ", code].concat()));
        rewriter
            .rewrite(&input, &mut out, refusal, |_| frames += 1)
            .unwrap();
    }
    let want = "+OK\r\n-ERR refused 1\r\n+OK\r\n+QUEUED\r\n-ERR refused 2\r\n\
        -EXECABORT Transaction discarded because of previous errors.\r\n\
        -ERR unknown command 'nothing', with args beginning with: \r\n$1\r\nv\r\n";
    assert_eq!(std::str::from_utf8(&out).unwrap(), want);
}

/// Returns the number of commands that the scanner finds in `bytes`, and its error.
fn count_commands(bytes: &[u8]) -> (usize, Option<String>) {
    let (mut scanner, mut input, mut commands) = (RequestScanner::new(), BytesMut::from(bytes), 0);
    loop {
        match scanner.next(&mut input) {
            Ok(Some(RequestEvent::Body { last, .. })) => commands += usize::from(last),
            Ok(Some(RequestEvent::Head(_))) => {}
            Ok(None) => return (commands, None),
            Err(e) => return (commands, Some(format!("ERR {e}"))),
        }
    }
}

#[test]
fn the_scanner_sees_the_commands_and_the_errors_that_the_server_sees() {
    let server = Server::start(&[]);
    let long = |kind: &str| [kind.as_bytes(), &vec![b'1'; 70_000]].concat();
    let cases: Vec<Vec<u8>> = vec![
        b"PING\r\n\r\n*0\r\n*-1\r\n*-7\r\n\n   \nPING\n*1\r\n$4\r\nPING\r\n\"PING\"\r\n'PI\"N'G\r\n".to_vec(),
        b"PING \"\\x41\\n\"\r\nPING a b c\r\n\x0bPING\r\n".to_vec(),
        b"PING\r\n*x\r\n".to_vec(),
        b"PING\r\n*03\r\n".to_vec(),
        b"*\r\n".to_vec(),
        b"*3000000000\r\n".to_vec(),
        b"*1\r\n$x\r\n".to_vec(),
        b"*1\r\n$-1\r\n".to_vec(),
        b"*1\r\n$8589934593\r\n".to_vec(),
        b"*1\r\nxyz\r\n".to_vec(),
        b"PING \"a\r\n".to_vec(),
        b"PING 'a'b\r\n".to_vec(),
        long("*"),
        long("*1\r\n$"),
        long(""),
    ];
    for bytes in cases {
        let shown = bytes[..bytes.len().min(60)].escape_ascii().to_string();
        let (commands, error) = count_commands(&bytes);
        let mut stream = server.connect();
        stream.write_all(&bytes).unwrap();
        if error.is_none() {
            // The reply to a final command shows that the server has read everything.
            stream.write_all(b"ECHO the-end\r\n").unwrap();
        }
        let (mut input, mut replies, mut server_error) = (BytesMut::new(), 0, None);
        loop {
            while let Some((value, used)) = parse_frame(&input).unwrap() {
                let _ = input.split_to(used);
                match value.as_error() {
                    Some(text) if text.starts_with("ERR Protocol error") => {
                        server_error = Some(text.to_owned())
                    }
                    _ => replies += 1,
                }
                if value.as_str() == Some("the-end") {
                    replies -= 1;
                    server_error = Some(String::new());
                }
            }
            if server_error.is_some() {
                break;
            }
            read_more(&mut stream, &mut input);
        }
        assert_eq!(replies, commands, "{shown}");
        assert_eq!(server_error, Some(error.unwrap_or_default()), "{shown}");
    }
}

/// Compares the keys that `table` finds in `words` with the server's reply to `COMMAND GETKEYS`. Returns whether the table knows the keys.
fn compare_keys(table: &CommandTable, words: &[String], reply: &Value, program: &str) -> bool {
    let args = Vec::from_iter(words.iter().map(String::as_bytes));
    // The server also calls a `PFMERGE` invalid that has only its destination.
    let is_invalid = reply
        .as_error()
        .is_some_and(|error| error.contains("Invalid arguments"));
    let Some(keys) = table.keys_of(&args).filter(|_| !is_invalid) else {
        return false;
    };
    let found = Vec::from_iter(keys.iter().map(|key| key.name));
    // The server answers with an error if a command has no keys.
    let expected = Vec::from_iter(
        reply
            .as_array()
            .unwrap_or_default()
            .iter()
            .filter_map(Value::as_bytes),
    );
    assert!(found == expected, "{program}: {words:?}: {reply:?}");
    if let Some(first) = expected.first() {
        let positions = &table.find(args[0], args[1]).unwrap().keys;
        assert_eq!(
            positions.first(args[1..].iter().copied()),
            Some(*first),
            "{program}: {words:?}"
        );
        let args = Vec::from_iter(words.iter().cloned().map(Bytes::from));
        let leading = positions.leading(&args, args.len());
        assert!(
            !leading.is_empty() && leading == expected[..leading.len()],
            "{program}: {words:?}: {leading:?}"
        );
    }
    !found.is_empty()
}

#[test]
fn the_command_table_finds_the_keys_that_each_server_finds() {
    for (program, server) in tested_servers() {
        let parse = |line| parse_frame(&replies(&server, line)).unwrap().unwrap().0;
        let table = CommandTable::from_reply(&parse("COMMAND\r\n"));
        let mut unknown = Vec::new();
        for name in parse("COMMAND LIST\r\n").as_array().unwrap() {
            let command = table.get(name.as_bytes().unwrap()).unwrap();
            let mut samples = sample_commands(&command.name);
            samples.retain(|words| command.accepts(words.len()) && !command.has_subcommands);
            let lines = samples
                .iter()
                .map(|words| format!("COMMAND GETKEYS {}\r\n", words.join(" ")));
            let bytes = replies(&server, &String::from_iter(lines));
            let (mut at, mut has_keys, mut is_known) = (0, false, false);
            for words in &samples {
                let (reply, length) = parse_frame(&bytes[at..]).unwrap().unwrap();
                at += length;
                has_keys |= reply.as_array().is_some_and(|keys| !keys.is_empty());
                is_known |= compare_keys(&table, words, &reply, &program);
            }
            if has_keys && !is_known {
                unknown.push(&command.name);
            }
        }
        unknown.sort_unstable();
        // The specifications of these commands are incomplete.
        assert_eq!(unknown, ["migrate", "sort_ro"], "{program}");
    }
}
