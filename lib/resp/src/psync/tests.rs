use super::*;
use crate::testing::encode;
use HandshakeOutcome::{Continue, FullResync, Refused, Retry};
use proptest::prelude::*;
use redoubt_types::LineageStep;

fn id(n: u8) -> ReplId {
    ReplId::from_random([n; 20])
}

/// Returns a lineage in which replid `i` (counted from 0) begins at offset `begins[i]`.
fn lineage(begins: &[u64]) -> Lineage {
    let step = |(from, i): (&u64, u8)| LineageStep {
        replid: id(i),
        from: Offset::new(*from),
        epoch: None,
    };
    Lineage::from_steps(&Vec::from_iter(begins.iter().zip(0..).map(step))).unwrap()
}

fn partial(n: u8, held: u64) -> PsyncAsk {
    PsyncAsk::Partial {
        replid: id(n),
        held: Offset::new(held),
    }
}

fn continues(lineage: &Lineage, tail: u64, begin: u64, ask: &PsyncAsk) -> bool {
    let newest = lineage.last().replid;
    // `base` is the offset of the RDB snapshot that a full sync sends. That offset may lie anywhere between `begin` and `tail`. A replica
    // whose offset is before `base` can still continue.
    let base = Offset::new(begin + tail.saturating_sub(begin) / 2);
    match answer(lineage, Offset::new(tail), Offset::new(begin), base, ask) {
        PsyncAnswer::Continue { replid, from } => {
            assert_eq!(replid, newest);
            assert!(matches!(ask, PsyncAsk::Partial { held, .. } if *held == from));
            true
        }
        PsyncAnswer::FullResync { replid, at } => {
            assert_eq!((replid, at), (newest, base));
            false
        }
    }
}

#[test]
fn a_replica_can_continue_from_both_ends_of_the_stored_stream() {
    let l = lineage(&[0, 150]);
    for (ask, want) in [
        (partial(1, 99), false),
        (partial(1, 100), true),
        (partial(1, 200), true),
        (partial(1, 201), false),
        (partial(2, 150), false),
        (PsyncAsk::Full, false),
    ] {
        assert_eq!(continues(&l, 200, 100, &ask), want, "{ask:?}");
    }
}

#[test]
fn h15_a_replid_is_valid_up_to_its_end_and_is_answered_with_the_newest() {
    // Replid 0 ended at offset 150. Nothing was written under replid 1. Replid 2 is the current one.
    let l = lineage(&[0, 150, 150]);
    for (n, end) in [(0, 150), (1, 150), (2, 200)] {
        assert!(continues(&l, 200, 0, &partial(n, 0)));
        assert!(continues(&l, 200, 0, &partial(n, end)));
        assert!(!continues(&l, 200, 0, &partial(n, end + 1)));
    }
}

#[test]
fn an_empty_journal_continues_a_replica_that_is_at_its_beginning() {
    let l = lineage(&[0]);
    assert!(continues(&l, 0, 0, &partial(0, 0)));
    assert!(!continues(&l, 0, 0, &partial(0, 1)));
    assert!(!continues(&l, 0, 0, &PsyncAsk::Full));
}

proptest! {
    #[test]
    fn a_replica_continues_only_within_the_stored_range_of_its_replid(
        steps in prop::collection::vec(0u64..20, 1..5),
        last_step_len in 0u64..20,
        begin in 0u64..60,
        n in 0u8..6,
        held in prop_oneof![(0u64..120).prop_map(Err), (0usize..3, -1i64..2).prop_map(Ok)],
    ) {
        let mut at = 0;
        let begins: Vec<u64> = steps.iter().enumerate().map(|(i, d)| { at += if i == 0 { 0 } else { *d }; at }).collect();
        let (l, tail) = (lineage(&begins), at + last_step_len);
        // A replica can continue only if its offset is not past the end of replid `n`, and the journal still has all later bytes.
        let next = begins.get(usize::from(n) + 1).copied().unwrap_or(tail);
        let end = begins.get(usize::from(n)).map(|_| next);
        // Half of the cases lie at the boundary of a range, or one byte away from it.
        let held = match held {
            Err(held) => held,
            Ok((edge, by)) => [begin, end.unwrap_or(tail), tail][edge].saturating_add_signed(by),
        };
        let want = end.is_some_and(|end| (begin..=end).contains(&held));
        prop_assert_eq!(continues(&l, tail, begin, &partial(n, held)), want);
    }
}

#[test]
fn replies_and_acknowledgements_have_the_stock_encoding() {
    let line = |answer: PsyncAnswer, psync2| {
        let mut out = BytesMut::new();
        answer.encode(psync2, &mut out);
        String::from_utf8(out.to_vec()).unwrap()
    };
    let (replid, at, hex) = (id(0xab), Offset::new(7), "ab".repeat(20));
    let partial = PsyncAnswer::Continue { replid, from: at };
    assert_eq!(line(partial, true), format!("+CONTINUE {hex}\r\n"));
    assert_eq!(line(partial, false), "+CONTINUE\r\n");
    let full = PsyncAnswer::FullResync { replid, at };
    assert_eq!(line(full, true), format!("+FULLRESYNC {hex} 7\r\n"));
    let mut out = BytesMut::new();
    ack_command(Offset::new(134), &mut out);
    getack(&mut out);
    assert_eq!(
        &out[..],
        b"*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$3\r\n134\r\n*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n"
    );
}

/// Returns the identity of a replica that announces only its port.
fn identity(listening_port: u16) -> ReplicaIdentity {
    ReplicaIdentity {
        auth: None,
        listening_port,
        version: None,
        rdb_only: false,
    }
}

/// Feeds `bytes` to the master's side of the handshake, `piece` bytes at a time.
fn feed_master(bytes: &[u8], piece: usize) -> (Option<PsyncRequest>, String, Vec<u8>) {
    let mut handshake = MasterHandshake::new();
    let (mut input, mut out) = (BytesMut::new(), BytesMut::new());
    let mut request = None;
    for part in bytes.chunks(piece) {
        input.extend_from_slice(part);
        request = request.or_else(|| handshake.feed(&mut input, &mut out).unwrap());
    }
    (request, String::from_utf8(out.to_vec()).unwrap(), input.to_vec())
}

#[test]
fn a_stock_replicas_whole_handshake_is_answered() {
    let replid = "ab".repeat(20);
    let capabilities = "REPLCONF capa eof capa psync2 capa dual-channel capa skip-rdb-checksum";
    let asked = [
        encode(&[
            &["PING"],
            &["AUTH", "x"],
            &["REPLCONF", "listening-port", "7001"],
            &["REPLCONF", "ip-address", "10.0.0.1"],
            &Vec::from_iter(capabilities.split(' ')),
            &["REPLCONF", "version", "9.1.2"],
            &["REPLCONF", "rdb-channel", "1"],
            &["REPLCONF", "capa"],
            &["REPLCONF", "listening-port", "70000"],
        ]),
        b"SYNC\r\n\nINFO\r\n".to_vec(),
        encode(&[
            &["psync", &replid, "135", "FAILOVER"],
            &["PSYNC", &replid, "135"],
            &["REPLCONF", "ACK", "134"],
        ]),
    ]
    .concat();
    for piece in [asked.len(), 1, 7] {
        let (request, replies, rest) = feed_master(&asked, piece);
        assert_eq!(
            request,
            Some(PsyncRequest {
                ask: partial(0xab, 134),
                eof: true,
                psync2: true,
                port: Some(7001),
                ip: Some("10.0.0.1".into()),
                version: Some("9.1.2".into()),
            })
        );
        let want = [
            "+PONG",
            "+OK",
            "+OK",
            "+OK",
            "+OK",
            "+OK",
            "-ERR Unrecognized REPLCONF option",
            "-ERR syntax error",
            "-ERR value is not an integer or out of range",
            "-ERR SYNC is not supported, use PSYNC",
            "-ERR this port serves only replicas, not client commands",
            "-ERR PSYNC takes a replication id and an offset here",
        ];
        assert_eq!(replies, want.map(|line| format!("{line}\r\n")).concat());
        assert_eq!(rest, encode(&[&["REPLCONF", "ACK", "134"]]));
    }
}

#[test]
fn psync_with_an_invalid_position_asks_for_a_full_sync() {
    let replid = "ab".repeat(20);
    let known = replid.as_str();
    for ask in [["?", "-1"], [known, "0"], [known, "-1"], ["abc", "5"], ["?", "5"]] {
        let (request, ..) = feed_master(&encode(&[&["PSYNC", ask[0], ask[1]]]), 1000);
        assert_eq!(request.map(|r| r.ask), Some(PsyncAsk::Full), "{ask:?}");
    }
    let (request, ..) = feed_master(&encode(&[&["PSYNC", &replid, "1"]]), 1000);
    assert_eq!(request.map(|r| r.ask), Some(partial(0xab, 0)));
}

#[test]
fn malformed_or_oversized_requests_are_refused() {
    let feed = |bytes: &[u8]| {
        let (mut input, mut out) = (BytesMut::from(bytes), BytesMut::new());
        MasterHandshake::new().feed(&mut input, &mut out)
    };
    assert!(matches!(feed(b"*1\r\n+x\r\n"), Err(HandshakeError::Protocol(_))));
    assert_eq!(feed(&vec![b'x'; 20_000]), Err(HandshakeError::TooLarge));
    let long_ping = encode(&[&["PING", &"x".repeat(20_000)]]);
    assert_eq!(feed(&long_ping), Err(HandshakeError::TooLarge));
    assert_eq!(feed(b"*1\r\n$500000000\r\n"), Err(HandshakeError::TooLarge));
}

#[test]
fn acknowledgements_are_offsets() {
    let sent = [
        b"\n\n".to_vec(),
        encode(&[
            &["REPLCONF", "ACK", "0"],
            &["replconf", "ack", "134", "FACK", "100"],
            &["REPLCONF", "ACK", "-1"],
            &["REPLCONF", "something", "new"],
            &["REPLCONF", "ACK"],
        ]),
    ]
    .concat();
    for piece in [sent.len(), 1] {
        let (mut acks, mut seen, mut input) = (ReplicaAcks::new(), Vec::new(), BytesMut::new());
        for part in sent.chunks(piece) {
            input.extend_from_slice(part);
            acks.feed(&mut input, |ack| {
                seen.push((ack.offset.get(), ack.durable.map(Offset::get)))
            })
            .unwrap();
        }
        assert_eq!(seen, [(0, None), (134, Some(100))]);
    }
    let mut input = BytesMut::from(&b"SET a b\r\n"[..]);
    let fed = ReplicaAcks::new().feed(&mut input, |_| {});
    assert_eq!(fed, Err(HandshakeError::Unexpected));
}

/// Runs the replica's handshake against `replies`, one per request. Feeds them byte by byte, with newlines between them.
fn run_replica_handshake(
    auth: bool,
    replies: &[&str],
) -> (Vec<String>, Result<Option<HandshakeOutcome>, MasterAnswerError>) {
    let mut identity = identity(7000);
    identity.auth = auth.then(|| Auth {
        user: Some("u".into()),
        password: "p".into(),
    });
    let (mut out, mut input) = (BytesMut::new(), BytesMut::new());
    let mut handshake = ReplicaHandshake::start(identity, id(0xab), Offset::new(134), &mut out);
    let mut sent = Vec::new();
    for reply in replies {
        let request = out.split();
        let command = crate::stream::commands(&request).next().unwrap().unwrap();
        sent.push(String::from_utf8(command.args.join(&b' ')).unwrap());
        for byte in format!("\n\n{reply}\r\n").bytes() {
            input.extend_from_slice(&[byte]);
            match handshake.feed(&mut input, &mut out) {
                Ok(None) => {}
                done => {
                    assert!(out.is_empty());
                    return (sent, done);
                }
            }
        }
    }
    (sent, Ok(None))
}

#[test]
fn the_handshake_asks_for_the_byte_after_the_held_offset() {
    let replid = "ab".repeat(20);
    let other = "cd".repeat(20);
    let replies = ["-NOAUTH x", "+OK", "+OK", "+OK", &format!("+CONTINUE {other}")];
    let (sent, outcome) = run_replica_handshake(true, &replies);
    assert_eq!(
        sent,
        [
            "PING",
            "AUTH u p",
            "REPLCONF listening-port 7000",
            "REPLCONF capa eof capa psync2",
            &format!("PSYNC {replid} 135")
        ]
    );
    let replid = Some(id(0xcd));
    assert_eq!(outcome, Ok(Some(Continue { replid })));
}

#[test]
fn each_reply_of_a_master_maps_to_its_outcome() {
    let other = "cd".repeat(20);
    let full = FullResync {
        replid: id(0xcd),
        offset: Offset::new(7),
    };
    let outcome = |replies: &[&str]| run_replica_handshake(false, replies).1;
    for (reply, want) in [
        ("+CONTINUE", Continue { replid: None }),
        (format!("+FULLRESYNC {other} 7").as_str(), full),
        ("-LOADING x", Retry("LOADING x".into())),
        ("-BUSY x", Retry("BUSY x".into())),
        ("-NOMASTERLINK x", Retry("NOMASTERLINK x".into())),
        ("-ERR x", Refused("ERR x".into())),
        ("-NOPERM x", Refused("NOPERM x".into())),
    ] {
        let result = outcome(&["+PONG", "+OK", "+OK", reply]);
        assert_eq!(result, Ok(Some(want)), "{reply}");
    }
    for reply in [
        "+CONTINUE x",
        "+FULLRESYNC x 7",
        "+FULLRESYNC",
        ":1",
        "",
        "+OK",
        "$5",
    ] {
        // An empty line with CR LF is an error too. Only a bare newline is a keepalive.
        let result = outcome(&["+PONG", "+OK", "+OK", reply]);
        assert!(result.is_err(), "{reply:?}: {result:?}");
    }
    assert_eq!(outcome(&["-LOADING x"]), Ok(Some(Retry("LOADING x".into()))));
    assert!(matches!(outcome(&["-NOAUTH x"]), Ok(Some(Refused(_)))));
    assert_eq!(
        outcome(&["-MISCONF x", "+OK", "+OK", "+CONTINUE"]),
        Ok(Some(Continue { replid: None }))
    );
}

#[test]
fn h24_the_handshake_continues_if_the_master_refuses_the_version_option() {
    for version_reply in ["+OK", "-ERR Unrecognized REPLCONF option: version"] {
        let mut identity = identity(0);
        identity.version = Some("9.1.2".to_owned());
        let mut out = BytesMut::new();
        let mut handshake = ReplicaHandshake::start(identity, id(1), Offset::ZERO, &mut out);
        let replies = format!(
            "+PONG\r\n+OK\r\n+OK\r\n{version_reply}\r\n+FULLRESYNC {} 9\r\n",
            id(2)
        );
        let mut input = BytesMut::from(replies.as_bytes());
        let outcome = handshake.feed(&mut input, &mut out).unwrap();
        let (replid, offset) = (id(2), Offset::new(9));
        assert_eq!(outcome, Some(FullResync { replid, offset }));
        let asked = String::from_utf8(out.to_vec()).unwrap();
        let version = "*3\r\n$8\r\nREPLCONF\r\n$7\r\nversion\r\n$5\r\n9.1.2\r\n";
        assert_eq!(asked.matches(version).count(), 1, "{asked}");
    }
}

#[test]
fn the_stream_after_the_reply_stays_in_the_input() {
    let identity = identity(1);
    let mut out = BytesMut::new();
    let mut handshake = ReplicaHandshake::start(identity, id(1), Offset::ZERO, &mut out);
    let mut input = BytesMut::from(&b"+PONG\r\n+OK\r\n+OK\r\n+CONTINUE\r\n\n*1\r\n$4\r\nPING\r\n"[..]);
    let outcome = handshake.feed(&mut input, &mut out).unwrap();
    assert_eq!(outcome, Some(Continue { replid: None }));
    // Every byte after the reply belongs to the stream, so not even a newline is consumed.
    assert_eq!(&input[..], b"\n*1\r\n$4\r\nPING\r\n");
}

#[test]
fn a_password_is_never_printed() {
    let auth = Auth {
        user: None,
        password: "secret".into(),
    };
    assert!(!format!("{auth:?}").contains("secret"));
}

proptest! {
    #[test]
    fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let mut out = BytesMut::new();
        let _ = MasterHandshake::new().feed(&mut BytesMut::from(&bytes[..]), &mut out);
        let _ = ReplicaAcks::new().feed(&mut BytesMut::from(&bytes[..]), |_| {});
        let identity = identity(1);
        let mut handshake = ReplicaHandshake::start(identity, id(1), Offset::ZERO, &mut out);
        let _ = handshake.feed(&mut BytesMut::from(&bytes[..]), &mut out);
    }
}
