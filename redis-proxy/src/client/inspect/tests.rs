use super::*;
use crate::client::faults::Faults;
use crate::client::peers::{OwnConnection, Purpose};
use bytes::BytesMut;
use redoubt_resp::request::{RequestEvent, RequestScanner};
use redoubt_resp::stream::encode_command;

/// Returns the verdict on a command in wire format. The proxy has two connections of its own: 43 from `127.0.0.1:5001`, and the capture
/// link, 44 from `127.0.0.1:5002`.
fn judged_bytes(bytes: &[u8], peers: &Peers) -> Verdict {
    let own = |id, purpose| {
        peers.register(OwnConnection {
            id,
            addr: format!("127.0.0.1:{}", 4958 + id),
            laddr: "127.0.0.1:6379".to_owned(),
            purpose,
        })
    };
    let _own = [own(43, Purpose::Asks), own(44, Purpose::Captures(7001))];
    let (mut scanner, mut input) = (RequestScanner::new(), BytesMut::from(bytes));
    match scanner.next(&mut input) {
        Ok(Some(RequestEvent::Head(head))) => inspect(&head, || scanner.whole_head(), peers),
        other => panic!("no head in {other:?}"),
    }
}

/// Returns the verdict on a command whose arguments are the words of `line`.
fn judged(line: &str) -> Verdict {
    let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    judged_args(&args)
}

fn judged_args(args: &[&[u8]]) -> Verdict {
    judged_by(args, Faults::default())
}

/// Returns the verdict on a command for a server with these faults.
fn judged_by(args: &[&[u8]], faults: Faults) -> Verdict {
    let mut bytes = BytesMut::new();
    encode_command(args, &mut bytes);
    let peers = Peers::default();
    peers.set_faults(faults);
    judged_bytes(&bytes, &peers)
}

fn without_faults() -> Faults {
    Faults {
        late_hpersist: false,
        late_idmp: false,
        hincrbyfloat: false,
    }
}

fn is_refused(line: &str) -> bool {
    matches!(judged(line), Verdict::Refuse(_))
}

#[test]
fn what_would_break_the_promise_is_refused_in_any_case_of_letters() {
    for line in [
        "REPLICAOF NO ONE",
        "replicaof 127.0.0.1 6379",
        "SlaveOf NO ONE",
        "FAILOVER",
        "failover to h 1 force",
        "PSYNC ? -1",
        "SYNC",
        "REPLCONF ACK 0",
        "SHUTDOWN",
        "shutdown NOSAVE",
        "CONFIG REWRITE",
        "config rewrite",
        "CONFIG SET repl-backlog-size 1",
        "CONFIG SET maxmemory 1 REPL-BACKLOG-TTL 1",
        "CONFIG SET a 1 b 2 min-replicas-to-write 1",
        "CONFIG SET a 1 b 2 c 3 d 4 e 5 f 6 g 7 repl-timeout 1",
        "CONFIG SET min-slaves-max-lag 1",
        "CONFIG SET slave-read-only no",
        "CONFIG SET replica-announce-ip x",
        "CONFIG SET client-output-buffer-limit replica",
        "CONFIG SET maxmemory 1 Client-Output-Buffer-Limit SLAVE",
        "CONFIG SET requirepass x",
        "DEBUG POPULATE 5",
        "DEBUG RELOAD",
        "debug change-repl-id",
        "DEBUG SEGFAULT",
        "ACL SETUSER default -@dangerous",
        "acl deluser default",
        "acl deluser bob default",
        "acl deluser a b c d e f g h i j default",
        "ACL LOAD",
        "MIGRATE h 6379 k 0 1000",
        "SCRIPT DEBUG SYNC",
        "script debug sync",
        "CLIENT PAUSE 1000 WRITE x",
        "CLIENT KILL TYPE replica",
        "CLIENT KILL 127.0.0.1:5001",
        "CLIENT KILL ID 43",
        "CLIENT KILL ID 42 43",
        "CLIENT KILL ID 42 ID 43",
        "CLIENT KILL ID 43 ID 42",
        "CLIENT KILL ADDR 127.0.0.1:5001",
        "CLIENT KILL USER default",
        "CLIENT KILL SKIPME no",
        "CLIENT KILL MAXAGE 1 SKIPME yes",
        "CLIENT KILL LADDR 127.0.0.1:6379",
        "CLIENT KILL LADDR 127.0.0.1:6379 USER default TYPE slave SKIPME no MAXAGE 1",
        "CLIENT KILL TYPE normal",
        "CLIENT KILL NOT-ID 42 43",
        "CLIENT KILL NOT-TYPE pubsub",
        "CLIENT KILL NOT-NAME worker",
        "CLIENT KILL DB 0",
        "CLIENT KILL IP 127.0.0.1",
        "CLIENT KILL FLAGS N",
        "client unblock 43 ERROR",
        "CLIENT UNBLOCK 44",
        "CLIENT KILL TYPE pubsub TYPE normal",
        "CLIENT TRACKING ON BCAST PREFIX a PREFIX b PREFIX c REDIRECT 43",
        "MODULE LOAD /x.so",
        "MODULE LOADEX /x.so",
        "module unload x",
        "EVAL redis.set_repl(0) 0",
        "SCRIPT LOAD redis.set_repl(0)",
        "FUNCTION LOAD redis.set_repl(0)",
        "FUNCTION LOAD REPLACE redis.set_repl(0)",
    ] {
        assert!(is_refused(line), "{line}");
    }
}

#[test]
fn users_that_the_proxy_does_not_use_are_the_clients_own_business() {
    let peers = Peers::new("redoubt");
    let refused = |line: &str| {
        matches!(
            judged_bytes(format!("{line}\r\n").as_bytes(), &peers),
            Verdict::Refuse(_)
        )
    };
    let of_default = [
        "ACL SETUSER default on >x",
        "ACL DELUSER bob default",
        "CONFIG SET requirepass x",
        "CLIENT KILL USER default",
    ];
    for line in of_default {
        assert!(!refused(line), "{line}");
    }
    for line in [
        "ACL SETUSER bob on >x",
        "ACL SETUSER",
        "acl deluser bob",
        "ACL LIST",
        "CLIENT KILL USER bob",
    ] {
        assert!(!refused(line) && !is_refused(line), "{line}");
    }
    for line in [
        "ACL SETUSER redoubt off",
        "acl deluser bob redoubt",
        "ACL LOAD",
        "CLIENT KILL USER redoubt",
        "CLIENT KILL USER redoubt SKIPME yes",
        "ACL SETUSER Redoubt on",
    ] {
        // User names are case-sensitive.
        assert_eq!(refused(line), !line.contains("Redoubt"), "{line}");
    }
    // Shared connections use the default user.
    peers.guard("default");
    for line in of_default {
        assert!(refused(line), "{line}");
    }
}

#[test]
fn everything_else_is_the_servers_own_business() {
    for line in [
        "GET replicaof",
        "SET k v",
        "INFO replication",
        "ROLE",
        "MULTI",
        "EXEC",
        "HELLO 3",
        "SUBSCRIBE c",
        "CONFIG",
        "CONFIG GET *",
        "CONFIG RESETSTAT",
        "CONFIG SET maxmemory 100mb",
        "CONFIG SET save 60",
        "CONFIG SET appendonly yes",
        "CONFIG SET a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8",
        "CONFIG SET client-output-buffer-limit normal",
        "CONFIG SET client-output-buffer-limit x",
        "ACL DELUSER a b c d e f g h i j",
        "DEBUG",
        "DEBUG OBJECT k",
        "debug sleep 0.1",
        "DEBUG DIGEST",
        "DEBUG DIGEST-VALUE k",
        "DEBUG SET-ACTIVE-EXPIRE 0",
        "DEBUG STRINGMATCH-LEN 10 x",
        "CLIENT",
        "CLIENT LIST",
        "CLIENT ID",
        "CLIENT NO-EVICT on",
        "CLIENT REPLY OFF",
        "CLIENT KILL 127.0.0.1:5000",
        "CLIENT UNBLOCK 42 TIMEOUT",
        "CLIENT UNBLOCK",
        "CLIENT KILL ID 42",
        // These match none of the proxy's connections, or are malformed.
        "CLIENT KILL ID 99",
        "CLIENT KILL ID x",
        "CLIENT KILL ID -43",
        "CLIENT KILL 1.2.3.4:5",
        "CLIENT KILL ADDR 127.0.0.1:5999",
        "CLIENT KILL TYPE nosuch",
        "CLIENT KILL TYPE normal NOSUCHFILTER 1",
        "CLIENT KILL ID 43 SKIPME",
        "CLIENT KILL ID 43 SKIPME maybe",
        "CLIENT UNBLOCK 99",
        "CLIENT UNBLOCK x",
        "CLIENT TRACKING ON REDIRECT 42",
        // None of the proxy's connections matches all filters.
        "CLIENT KILL TYPE normal NOT-ID 43",
        "CLIENT KILL ID 42 ADDR 127.0.0.1:5000 SKIPME no MAXAGE 1",
        "CLIENT KILL ID 43 TYPE replica",
        "CLIENT KILL TYPE normal LADDR 127.0.0.1:6380",
        "CLIENT KILL NAME worker",
        "CLIENT KILL DB 3 IDLE 60",
        "CLIENT KILL IP 10.0.0.7",
        "CLIENT KILL LIB-NAME old-library",
        "client kill addr 127.0.0.1:5000",
        "CLIENT KILL ID 42 SKIPME no",
        "CLIENT KILL TYPE PubSub SKIPME no",
        "CLIENT KILL USER alice",
        "CLIENT KILL ID 42 LADDR 127.0.0.1:6379",
        "CLIENT KILL",
        "WAIT x 0",
        "MODULE LIST",
        "EVAL return(1) 0",
        "EVAL return(KEYS[1]) 1 set_repl",
        "SCRIPT FLUSH",
        "SCRIPT EXISTS set_repl",
        "FUNCTION LIST",
        "REPLICAOFF x",
    ] {
        assert_eq!(judged(line), Verdict::Forward, "{line}");
    }
    assert_eq!(judged("monitor"), Verdict::ForwardMonitor);
}

#[test]
fn inline_commands_are_judged_as_the_server_reads_them() {
    for line in [
        "shutdown\r\n",
        "\"SHUT\\x44OWN\"\r\n",
        "'shutdown' nosave\n",
        "  config   Rewrite \r\n",
    ] {
        let verdict = judged_bytes(line.as_bytes(), &Peers::default());
        assert!(matches!(verdict, Verdict::Refuse(_)), "{line:?}");
    }
    assert_eq!(
        judged_bytes(b"get shutdown\r\n", &Peers::default()),
        Verdict::Forward
    );
}

#[test]
fn a_script_is_judged_by_all_of_its_code_and_by_nothing_else() {
    let script = format!("{}redis.set_repl(redis.REPL_NONE)", "-- x\n".repeat(500));
    assert!(matches!(
        judged_args(&[b"EVAL", script.as_bytes(), b"0"]),
        Verdict::Refuse(_)
    ));
    let long = "x".repeat(2000);
    assert_eq!(
        judged_args(&[b"EVAL", long.as_bytes(), b"0", script.as_bytes()]),
        Verdict::Forward
    );
    // A script that is too large to hold is judged by its first bytes, as they arrive.
    let verdict = judged_args(&[b"EVAL", script.repeat(50).as_bytes(), b"0"]);
    assert!(matches!(verdict, Verdict::ForwardUnlessSetRepl(_)), "{verdict:?}");
    assert!(names_set_repl(script.as_bytes()));
    assert!(!names_set_repl(b"return redis.replicate_commands()"));
}

#[test]
fn what_lies_beyond_the_inspected_bytes_is_refused() {
    let big = vec![b'x'; 70_000];
    let verdict = judged_args(&[b"CONFIG", b"SET", b"maxmemory", &big, b"repl-backlog-size", b"1"]);
    assert_eq!(verdict, Verdict::Refuse(RefusalCode::UNSEEN));
    // All parameter names are visible.
    assert_eq!(judged_args(&[b"CONFIG", b"SET", b"save", &big]), Verdict::Forward);
    assert_eq!(judged_args(&[b"SET", &big, b"v"]), Verdict::Forward);
    let add: [&[u8]; 5] = [b"XADD", &big, b"*", b"f", b"v"];
    assert_eq!(judged_args(&add), Verdict::Refuse(RefusalCode::UNSEEN));
    assert_eq!(judged_by(&add, without_faults()), Verdict::Forward);
    assert_eq!(
        judged_args(&[&big, b"v"]),
        Verdict::Forward,
        "no command has such a name"
    );
}

#[test]
fn a_refusal_says_what_and_why_on_one_line() {
    assert!(RULES.len() < 100, "a code has two digits");
    for n in 0..=RefusalCode::UNSEEN.get() {
        let text = RefusalCode::new(n).unwrap().text();
        assert!(text.starts_with("ERR "), "{text}");
        assert!(!text.contains(['\r', '\n']), "{text}");
    }
    assert!(RefusalCode::new(RefusalCode::UNSEEN.get() + 1).is_none());
    let Verdict::Refuse(code) = judged("shutdown") else {
        panic!("refused")
    };
    assert!(
        code.text().starts_with("ERR SHUTDOWN is refused by Redoubt: "),
        "{}",
        code.text()
    );
}

#[test]
fn rules_are_written_as_they_are_compared() {
    for rule in RULES {
        assert_eq!(rule.command, rule.command.to_ascii_lowercase());
    }
}

#[test]
fn h23_effects_that_mean_something_else_later_are_refused() {
    for line in [
        "HPERSIST h FIELDS 1 f",
        "HGETEX h persist FIELDS 1 f",
        "XADD s IDMP p 1 * f v",
        "xadd s nomkstream idmpauto p * f v",
        "XADD s MAXLEN ~ 5 LIMIT 9 IDMP p 1 * f v",
        "XADD s MAXLEN 5 IDMPAUTO p * f v",
        "XADD s NOMKSTREAM KEEPREF MINID ~ 1-1 LIMIT 9 IDMP p 1 * f v",
        "HGETEX h FIELDS 1 f PERSIST",
        "HGETEX h FIELDS 9 a b c d e f g h persist persist",
    ] {
        assert!(is_refused(line), "{line}");
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let passes = judged_by(&args, without_faults());
        assert_eq!(passes, Verdict::Forward, "a server without the fault: {line}");
    }
    for line in [
        "XADD s * idmp v",
        "XADD s 1-1 f idmp",
        "XADD s MAXLEN = 5 * idmp 1",
        "XADD s NOMKSTREAM * f v",
        "XADD s * a 1 b 2 c 3 d 4 e 5 idmp 6",
        "HGETEX h FIELDS 9 a b c d e f g h persist",
        "HGETEX h FIELDS 1 persist EX 10",
        "HGETEX h EX 10 FIELDS 1 f",
    ] {
        assert_eq!(judged(line), Verdict::Forward, "{line}");
    }
}

#[test]
fn a_pause_is_the_proxys_to_do_and_a_wrong_one_the_servers_to_tell() {
    for line in ["CLIENT PAUSE 1", "client pause 1 write", "CLIENT UNPAUSE"] {
        assert!(matches!(judged(line), Verdict::Pause(..)), "{line}");
    }
    for line in [
        "CLIENT PAUSE",
        "CLIENT PAUSE x",
        "CLIENT PAUSE 1 x",
        "CLIENT UNPAUSE 1",
    ] {
        assert_eq!(judged(line), Verdict::Forward, "{line}");
    }
}
