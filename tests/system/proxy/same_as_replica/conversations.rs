//! Compares fixed *conversations*. In each one, a new connection writes all its commands before it reads a reply.

use super::differences::Place;
use super::systems::LONG_KEY_BYTES;
use crate::proxy::compare::drive::encode_array;
use crate::proxy::compare::frame;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
/// Larger than the buffers of both sockets of a connection.
const PIPELINE_BYTES: usize = 16_000_000;
const ARGUMENT_BYTES: usize = 2_000_000;
const ARGUMENTS: usize = 1_100_000;

/// Sequences that a random program rarely or never has.
const SMALL: &[&str] = &[
    "AUTH reader pw|GET k|GET h|HGET h f|ACL WHOAMI|MULTI|GET k|EXEC|RESET|HGET h f",
    "AUTH single pw|MULTI|GET k|SCAN 0 MATCH k COUNT 100000|EXEC|RESET|MULTI|GET k|EXEC",
    "MULTI|FCALL get 1 k|FCALL_RO get 1 k|EXEC",
    "SELECT 1|GET s:0|EVAL \"return redis.call('GET', 's:0')\" 0|KEYS *|RESET|DBSIZE",
    "CLIENT SETNAME name|KEYS k|CLIENT GETNAME|CLIENT TRACKING ON|GET k|CLIENT GETNAME",
    "CLIENT TRACKING ON BCAST PREFIX k|CLIENT TRACKINGINFO|GET k|CLIENT TRACKING OFF",
    "CLIENT TRACKING ON OPTIN|CLIENT CACHING YES|CLIENT TRACKINGINFO|GET k|CLIENT TRACKINGINFO",
    "CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type none|CLIENT SETINFO LIB-NAME name|NOSUCH a b",
    "MULTI|GET k|PING|ECHO e|EVAL \"return 1\" 0|EXEC|EXEC|DISCARD",
    "MULTI|GET k|NOSUCH a|EXEC|MULTI|GET|EXEC|MULTI|GET h|GET k|EXEC|MULTI|EXEC",
    "MULTI|CLIENT GETNAME|COMMAND COUNT|EXEC",
    "SUBSCRIBE counted|PUBSUB NUMSUB counted|PUBSUB CHANNELS count*|UNSUBSCRIBE counted|PUBSUB NUMSUB counted",
    "XREAD BLOCK 1 STREAMS x $|XREAD BLOCK 0 STREAMS x 0",
];

/// Sends `commands` and `QUIT`. Returns all replies, except the one to a `HELLO` at the start, which holds the connection's id.
fn converse(port: u16, commands: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_write_timeout(Some(SOON)).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    let mut replies = Vec::new();
    let written = stream
        .write_all(commands)
        .and_then(|()| stream.write_all(b"QUIT\r\n"));
    if let Err(error) = written.and_then(|()| stream.read_to_end(&mut replies)) {
        replies.extend(format!("-the connection has failed: {error}\r\n").bytes());
    }
    if commands.starts_with(b"HELLO 3\r\n") && replies.starts_with(b"%") {
        replies.drain(..frame::parse(&replies).map_or(0, |(_, len)| len));
    }
    replies
}

/// Sends inline commands, which `|` separates. Returns the replies, in which `|` stands for the end of a line.
pub(super) fn replies_to(port: u16, commands: &str) -> String {
    let replies = converse(port, (commands.replace('|', "\r\n") + "\r\n").as_bytes());
    let without_quit = replies.strip_suffix(b"+OK\r\n").unwrap_or(&replies);
    String::from_utf8_lossy(without_quit).replace("\r\n", "|")
}

/// Returns the differences in the small conversations.
pub(super) fn compare_small(place: Place, port: u16, stock_port: u16) -> Vec<String> {
    let in_both_versions = SMALL
        .iter()
        .flat_map(|it| [(*it).to_owned(), format!("HELLO 3|{it}")]);
    Vec::from_iter(in_both_versions.filter_map(|commands| {
        let (ours, stock) = (replies_to(port, &commands), replies_to(stock_port, &commands));
        (ours != stock).then(|| format!("{place:?}: {commands}\n   ours {ours}\n  stock {stock}"))
    }))
}

fn encode(words: &[&str]) -> Vec<u8> {
    encode_array(&Vec::from_iter(words.iter().map(|word| word.as_bytes().to_vec())))
}

/// Returns the name and the commands of each large conversation.
fn large() -> Vec<(&'static str, Vec<u8>)> {
    let (long_key, argument) = ("k".repeat(LONG_KEY_BYTES), "a".repeat(ARGUMENT_BYTES));
    let long_reads = encode(&["GET", &long_key]).repeat(PIPELINE_BYTES / LONG_KEY_BYTES);
    let short_reads = "GET k\r\nHGETALL h\r\nLRANGE l 0 -1\r\nGET absent\r\nMGET k h\r\n".repeat(40);
    let others = "PING\r\nEVAL \"return 1\" 0\r\nMULTI\r\nGET k\r\nEXEC\r\nNOSUCH a\r\n";
    let mixed = (short_reads + others).repeat(50).into_bytes();
    let many_keys = format!(
        "*{}\r\n$6\r\nEXISTS\r\n{}",
        ARGUMENTS + 1,
        "$1\r\nk\r\n".repeat(ARGUMENTS)
    );
    let in_resp3 = |commands: &[u8]| [b"HELLO 3\r\n", commands].concat();
    let transaction = [b"MULTI\r\n", &*encode(&["EXISTS", &argument, "k"]), b"EXEC\r\n"].concat();
    vec![
        ("long reads in RESP3", in_resp3(&long_reads)),
        ("long reads", long_reads),
        ("many short commands in RESP3", in_resp3(&mixed)),
        ("many short commands", mixed),
        ("a long ECHO", encode(&["ECHO", &argument])),
        ("a long key", encode(&["MGET", &argument, "k"])),
        (
            "a script's long argument",
            encode(&["EVAL", "return ARGV", "0", &argument]),
        ),
        (
            "a long script",
            encode(&["SCRIPT", "LOAD", &format!("--{argument}")]),
        ),
        ("a long key in a transaction", transaction),
        ("many keys", many_keys.into_bytes()),
    ]
}

/// Returns the differences in the large conversations.
pub(super) fn compare_large(place: Place, port: u16, stock_port: u16) -> Vec<String> {
    Vec::from_iter(large().into_iter().filter_map(|(name, commands)| {
        let (ours, stock) = (converse(port, &commands), converse(stock_port, &commands));
        assert!(
            stock.ends_with(b"+OK\r\n"),
            "the stock replica has not answered {name}"
        );
        (ours != stock).then(|| {
            let at = ours.iter().zip(&stock).take_while(|(a, b)| a == b).count();
            let [ours, stock] = [&ours, &stock].map(|it| it[at..it.len().min(at + 200)].escape_ascii());
            format!("{place:?}: {name}, from byte {at}\n   ours {ours}\n  stock {stock}")
        })
    }))
}
