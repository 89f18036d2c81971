use super::*;
use crate::session::upstream::protected_connections::{OwnConnection, Purpose};
use crate::session::upstream::server_bugs::ServerFaults;
use crate::test_support::command;
use CommandAction::{Forward, Refuse};
use bytes::BytesMut;
use redoubt_resp::request::{RequestEvent, RequestScanner};

/// Returns the action for a command in wire format. The proxy has two connections of its own. One has client id 43 and the address
/// `127.0.0.1:5001`. The other is the capture link, with client id 44 and the address `127.0.0.1:5002`.
fn inspect_bytes(bytes: &[u8], peers: &Peers) -> CommandAction {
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

/// Returns the action for a command whose arguments are the words of `line`.
fn inspect_line(line: &str) -> CommandAction {
    let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    inspect_args(&args)
}

fn inspect_args(args: &[&[u8]]) -> CommandAction {
    inspect_with_faults(args, ServerFaults::default())
}

/// Returns the action for a command, on a server with these faults.
fn inspect_with_faults(args: &[&[u8]], faults: ServerFaults) -> CommandAction {
    let peers = Peers::default();
    peers.set_server(faults, false);
    inspect_bytes(&command(args), &peers)
}

fn without_faults() -> ServerFaults {
    ServerFaults::from_iter([])
}

fn is_refused(line: &str) -> bool {
    matches!(inspect_line(line), Refuse(_))
}

#[test]
fn unsafe_commands_are_refused_in_any_letter_case() {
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
        // The word between the two spaces is an empty name.
        "CLIENT KILL NOT-NAME  TYPE replica",
        "CLIENT KILL NOT-LIB-NAME  TYPE normal",
        "CLIENT KILL NOT-LIB-VER  ID 43",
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
        "EVAL_RO redis.set_repl(0) 0",
        "SCRIPT LOAD redis.set_repl(0)",
        "FUNCTION LOAD redis.set_repl(0)",
        "FUNCTION LOAD REPLACE redis.set_repl(0)",
    ] {
        assert!(is_refused(line), "{line}");
    }
}

#[test]
fn clients_may_change_users_that_the_proxy_does_not_use() {
    let peers = Peers::new("redoubt");
    let refused = |line: &str| matches!(inspect_bytes(format!("{line}\r\n").as_bytes(), &peers), Refuse(_));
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
fn safe_commands_are_forwarded() {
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
        assert_eq!(inspect_line(line), Forward, "{line}");
    }
    assert_eq!(inspect_line("monitor"), CommandAction::ForwardMonitor);
}

#[test]
fn inline_commands_are_judged_as_the_server_reads_them() {
    for line in [
        "shutdown\r\n",
        "\"SHUT\\x44OWN\"\r\n",
        "'shutdown' nosave\n",
        "  config   Rewrite \r\n",
    ] {
        let action = inspect_bytes(line.as_bytes(), &Peers::default());
        assert!(matches!(action, Refuse(_)), "{line:?}");
    }
    assert_eq!(inspect_bytes(b"get shutdown\r\n", &Peers::default()), Forward);
}

#[test]
fn a_script_is_judged_by_all_of_its_code_and_by_nothing_else() {
    let script = format!("{}redis.set_repl(redis.REPL_NONE)", "-- x\n".repeat(500));
    assert!(matches!(
        inspect_args(&[b"EVAL", script.as_bytes(), b"0"]),
        Refuse(_)
    ));
    let long = "x".repeat(2000);
    assert_eq!(
        inspect_args(&[b"EVAL", long.as_bytes(), b"0", script.as_bytes()]),
        Forward
    );
    // This script is too large to parse as an argument. The caller must search it for `set_repl` as it arrives.
    let action = inspect_args(&[b"EVAL", script.repeat(50).as_bytes(), b"0"]);
    assert!(
        matches!(action, CommandAction::ForwardUnlessSetRepl(_)),
        "{action:?}"
    );
    assert!(names_set_repl(script.as_bytes()));
    assert!(!names_set_repl(b"return redis.replicate_commands()"));
}

#[test]
fn command_is_refused_if_its_deciding_argument_is_not_visible() {
    let big = vec![b'x'; 70_000];
    let action = inspect_args(&[b"CONFIG", b"SET", b"maxmemory", &big, b"repl-backlog-size", b"1"]);
    assert_eq!(action, Refuse(RefusalCode::UNSEEN));
    // All parameter names are visible.
    assert_eq!(inspect_args(&[b"CONFIG", b"SET", b"save", &big]), Forward);
    assert_eq!(inspect_args(&[b"SET", &big, b"v"]), Forward);
    let add: [&[u8]; 5] = [b"XADD", &big, b"*", b"f", b"v"];
    assert_eq!(inspect_args(&add), Refuse(RefusalCode::UNSEEN));
    assert_eq!(inspect_with_faults(&add, without_faults()), Forward);
    assert_eq!(inspect_args(&[&big, b"v"]), Forward, "no command has such a name");
}

#[test]
fn refusal_names_the_command_and_reason_in_a_single_line() {
    assert!(RULES.len() < 100, "a code has two digits");
    for n in 0..=RefusalCode::NUL.get() {
        let text = RefusalCode::new(n).unwrap().text();
        assert!(text.starts_with("ERR "), "{text}");
        assert!(!text.contains(['\r', '\n']), "{text}");
    }
    assert!(RefusalCode::new(RefusalCode::NUL.get() + 1).is_none());
    let Refuse(code) = inspect_line("shutdown") else {
        panic!("refused")
    };
    assert!(
        code.text().starts_with("ERR SHUTDOWN is refused by Redoubt: "),
        "{}",
        code.text()
    );
}

#[test]
fn another_host_is_refused_only_the_commands_that_the_server_keeps_for_local_clients() {
    for (configs, debug) in [(false, false), (true, false), (false, true)] {
        let mut peers = Peers::default();
        (peers.denied.configs, peers.denied.debug) = (configs, debug);
        for (line, is_denied) in [
            ("DEBUG DIGEST", debug),
            ("CONFIG SET dir /data", configs),
            (
                "config set hz 1 timeout 1 save 1 maxmemory 1 DBFILENAME x",
                configs,
            ),
            ("CONFIG SET logfile dir", false),
            ("CONFIG GET dir", false),
        ] {
            let action = inspect_bytes(format!("{line}\r\n").as_bytes(), &peers);
            assert_eq!(action != Forward, is_denied, "{line}");
        }
    }
}

#[test]
fn no_rule_applies_to_the_commands_without_a_name() {
    assert!(RULES.iter().all(|rule| rule.command != Name::Other));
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
        let passes = inspect_with_faults(&args, without_faults());
        assert_eq!(passes, Forward, "a server without the fault: {line}");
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
        assert_eq!(inspect_line(line), Forward, "{line}");
    }
}

#[test]
fn proxy_handles_a_valid_pause_and_forwards_a_malformed_pause() {
    for line in ["CLIENT PAUSE 1", "client pause 1 write", "CLIENT UNPAUSE"] {
        assert!(matches!(inspect_line(line), CommandAction::Pause(..)), "{line}");
    }
    for line in [
        "CLIENT PAUSE",
        "CLIENT PAUSE x",
        "CLIENT PAUSE 1 x",
        "CLIENT UNPAUSE 1",
    ] {
        assert_eq!(inspect_line(line), Forward, "{line}");
    }
}

#[test]
fn a_nul_does_not_hide_a_word_from_the_rules() {
    let is_refused = |line: &'static str| {
        let args = Vec::from_iter(line.split(' ').map(Bytes::from));
        let head = RequestHead::new(args.clone(), args.len());
        matches!(inspect(&head, || None, &Peers::default()), CommandAction::Refuse(code) if RefusalCode::new(code.get()).is_some())
    };
    for line in [
        "ASKING\0x",
        "CONFIG REWRITE\0x",
        "CONFIG SET requirepass\0x a",
        "CLIENT KILL TYPE normal\0",
        "SCRIPT DEBUG SYNC\0",
        "HGETEX h PERSIST\0 FIELDS 1 f",
    ] {
        assert!(is_refused(line), "{line:?}");
    }
    assert!(!is_refused("SET key\0x value\0"));
}
