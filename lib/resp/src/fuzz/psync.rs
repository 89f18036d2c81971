//! Fuzzes both sides of the replication handshake, and the INFO parser.

use super::{SplitInput, parse_both_ways};
use crate::info::{BarrierReply, classify_barrier_reply, parse_info, parse_replication, parse_server};
use crate::psync::{
    Ack, Auth, HandshakeOutcome, MasterHandshake, PsyncRequest, ReplicaAcks, ReplicaHandshake,
    ReplicaIdentity,
};
use crate::reply::Value;
use bytes::BytesMut;
use redoubt_types::limits::{HANDSHAKE_REQUEST_BYTES_MAX, LINE_BYTES_MAX};
use redoubt_types::{Offset, ReplId};

/// Runs one input. Its first byte selects the parser.
pub(super) fn run(input: &[u8]) {
    let Some((parser_choice, input)) = input.split_first() else {
        return;
    };
    let Some(split) = SplitInput::decode(input) else {
        return;
    };
    // The result normally does not depend on how the input is split. The exception is an oversized line of spaces, which the parser refuses
    // only while the line is incomplete. So do not compare the results for large inputs.
    let is_small = split.bytes.len() <= HANDSHAKE_REQUEST_BYTES_MAX;
    match parser_choice % 4 {
        0 | 2 if !is_small => {
            run_master_side(split.pieces());
            acks(split.pieces());
        }
        0 => drop(parse_both_ways(&split, run_master_side)),
        1 => drop(parse_both_ways(&split, run_replica_side)),
        2 => drop(parse_both_ways(&split, acks)),
        _ => check_info(&split.bytes),
    }
}

/// Parses a replica's requests. Returns its PSYNC request, the replies to it, and the unconsumed input.
fn run_master_side<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> Option<(Option<PsyncRequest>, BytesMut, Option<BytesMut>)> {
    let mut handshake = MasterHandshake::new();
    let (mut input, mut out, mut request) = (BytesMut::new(), BytesMut::new(), None);
    for piece in pieces {
        input.extend_from_slice(piece);
        if request.is_none() {
            request = handshake.feed(&mut input, &mut out).ok()?;
            assert!(request.is_some() || input.len() <= HANDSHAKE_REQUEST_BYTES_MAX);
        }
    }
    let rest = request.is_some().then_some(input);
    Some((request, out, rest))
}

/// Parses a master's replies. Returns the outcome, the requests that were sent, and the beginning of the stream.
fn run_replica_side<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> (Option<Option<HandshakeOutcome>>, BytesMut, Option<BytesMut>) {
    let identity = ReplicaIdentity {
        auth: Some(Auth {
            user: None,
            password: "p".to_owned(),
        }),
        listening_port: 7000,
        version: None,
        rdb_only: false,
    };
    let (mut input, mut out, mut outcome) = (BytesMut::new(), BytesMut::new(), None);
    let held = Offset::new(99);
    let mut handshake = ReplicaHandshake::start(identity, ReplId::from_random([1; 20]), held, &mut out);
    for piece in pieces {
        input.extend_from_slice(piece);
        if outcome.is_none() {
            outcome = match handshake.feed(&mut input, &mut out) {
                Ok(outcome) => outcome,
                Err(e) => {
                    assert!(e.line.len() <= 128);
                    return (None, out, None);
                }
            };
            assert!(outcome.is_some() || input.len() <= LINE_BYTES_MAX);
        }
    }
    let rest = outcome.is_some().then_some(input);
    (Some(outcome), out, rest)
}

/// Returns a replica's acknowledgements, and whether an error follows.
fn acks<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> (Vec<Ack>, bool) {
    let (mut acks, mut input, mut received) = (ReplicaAcks::new(), BytesMut::new(), Vec::new());
    for piece in pieces {
        input.extend_from_slice(piece);
        if acks.feed(&mut input, |ack| received.push(ack)).is_err() {
            return (received, true);
        }
    }
    (received, false)
}

fn check_info(bytes: &[u8]) {
    for (name, value) in parse_info(bytes).fields() {
        assert!(!name.contains(&b'\n') && !value.contains(&b'\n'));
    }
    let _ = parse_server(bytes);
    let parsed = parse_replication(bytes);
    if let Ok(replication) = &parsed
        && let (Some(_), Some(second)) = (&replication.replid2, replication.second_offset)
    {
        assert!(second.get() < i64::MAX as u64);
    }
    // The reply must count as a valid barrier reply if and only if it contains the role, the replid and the offset.
    let is_barrier_reply = matches!(
        classify_barrier_reply(&Value::Bulk(bytes.to_vec().into())),
        BarrierReply::Master { .. } | BarrierReply::NotMaster
    );
    assert_eq!(is_barrier_reply, parsed.is_ok());
}

fn seed(parser_choice: u8, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    [vec![parser_choice], super::seed(bytes)].concat()
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let id = "0123456789abcdef0123456789abcdef01234567";
    vec![
        seed(
            0,
            format!(
                "*1\r\n$4\r\nPING\r\n*3\r\n$8\r\nREPLCONF\r\n$14\r\nlistening-port\r\n$4\r\n6380\r\n*5\r\n$8\r\nREPLCONF\r\n\
                 $4\r\ncapa\r\n$3\r\neof\r\n$4\r\ncapa\r\n$6\r\npsync2\r\n*3\r\n$5\r\nPSYNC\r\n$40\r\n{id}\r\n$3\r\n100\r\nrest"
            ),
        ),
        seed(
            0,
            "REPLCONF version 9.1.2 ip-address ::1\r\nREPLCONF x\r\nSYNC\r\nPSYNC ? -1\r\n",
        ),
        seed(0, b"*2\r\n$4\r\nAUTH\r\n$17000\r\n\xf5\x22p\r\nPSYNC ? -1\r\n"),
        seed(
            1,
            format!(
                "\n\n-NOAUTH Authentication required.\r\n+OK\r\n+OK\r\n+OK\r\n\n+CONTINUE {id}\r\n*1\r\n"
            ),
        ),
        seed(
            1,
            format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+FULLRESYNC {id} 12\r\n$0\r\n"),
        ),
        seed(1, "+PONG\r\n+OK\r\n+OK\r\n+OK\r\n-NOMASTERLINK Can't SYNC\r\n"),
        seed(1, b"\xf5\xa0+"),
        seed(
            2,
            "*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$3\r\n100\r\n\n*5\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$2\r\n-1\r\n$4\r\nFACK\r\n$1\r\n7\r\n",
        ),
        seed(
            3,
            format!(
                "# Replication\r\nrole:master\r\nconnected_slaves:1\r\nslave0:ip=::1,port=1\r\nmaster_replid:{id}\r\n\
                 master_replid2:{id}\r\nmaster_repl_offset:1234\r\nsecond_repl_offset:1235\r\nrepl_backlog_active:1\r\n\
                 repl_backlog_size:1048576\r\nrepl_backlog_first_byte_offset:1\r\nrepl_backlog_histlen:1234\r\n"
            ),
        ),
        seed(
            3,
            format!(
                "redis_version:7.0.15\r\nvalkey_version:8.1.0-rc1\r\nrun_id:{id}\r\ntcp_port:1\r\nrole:slave\r\nloading:0\r\n"
            ),
        ),
    ]
}
