use super::super::edit::{REPLIES_TO_EXAMINE, Redactor, ReplyEdit};
use super::*;
use crate::test_support::{command, head};
use bytes::BytesMut;

/// Registers three connections of the proxy: one for barriers, a shared one and the capture link.
fn peers() -> (
    Peers,
    [crate::session::upstream::protected_connections::Registered; 3],
) {
    let peers = Peers::default();
    let own = |id: u64, purpose| {
        peers.register(OwnConnection {
            id,
            addr: format!("127.0.0.1:{}", 5000 + id),
            laddr: "127.0.0.1:6379".to_owned(),
            purpose,
        })
    };
    let own = [
        own(1, Purpose::Asks),
        own(2, Purpose::Shared),
        own(3, Purpose::Captures(7001)),
    ];
    (peers, own)
}

/// Redacts `reply` as the reply to the command `line`, and returns the result. The redactor gets `reply` between other replies. This is
/// repeated with several chunk sizes, and all results must be equal.
fn shown(line: &str, reply: &str) -> String {
    let (peers, _own) = peers();
    let all = format!(":1\r\n{reply}>2\r\n+a\r\n+b\r\n:2\r\n");
    let mut results = Vec::new();
    for cut in [1, 3, 50, usize::MAX] {
        let (mut redactor, mut scanner) = (Redactor::default(), ReplyScanner::new());
        let edit = ReplyEdit::Redact(Redacted::of(&head(line)).unwrap());
        let edit_of = |number| (number == 2).then_some(&edit);
        let (mut out, mut answered, mut ends) = (BytesMut::new(), 0, Vec::new());
        for piece in all.as_bytes().chunks(cut) {
            let mut frames = Vec::new();
            scanner.scan(piece, |frame| frames.push(frame)).unwrap();
            let before = out.len();
            redactor.show(piece, &mut frames, (answered, edit_of), &peers, &mut out);
            ends.extend(frames.iter().map(|frame| before + frame.end));
            answered += frames.iter().filter(|frame| !frame.is_push()).count() as u64;
        }
        let (mut scanner, mut found) = (ReplyScanner::new(), Vec::new());
        scanner.scan(&out, |frame| found.push(frame.end)).unwrap();
        assert_eq!(ends, found, "where what is shown ends");
        results.push(String::from_utf8(out.to_vec()).unwrap());
    }
    assert!(results.iter().all(|r| *r == results[0]), "the cutting is seen");
    let rest = results[0].strip_prefix(":1\r\n").unwrap();
    rest.strip_suffix(">2\r\n+a\r\n+b\r\n:2\r\n").unwrap().to_owned()
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

fn words(words: &[&str]) -> String {
    let args: Vec<&[u8]> = words.iter().map(|w| w.as_bytes()).collect();
    String::from_utf8(command(&args)).unwrap()
}

#[test]
fn only_replicas_that_clients_can_use_are_named() {
    let [own, other] = ["7001", "7002"].map(|port| words(&["127.0.0.1", port, "9"]));
    let role = |replicas: &[&str]| {
        let (count, replicas) = (replicas.len(), replicas.concat());
        format!("*3\r\n$6\r\nmaster\r\n:9\r\n*{count}\r\n{replicas}")
    };
    assert_eq!(shown("ROLE", &role(&[&own, &other])), role(&[&other]));
    assert_eq!(shown("ROLE", &role(&[&own])), role(&[]));
    for other in ["-ERR no\r\n", "*2\r\n:1\r\n:2\r\n", "$-1\r\n", "*-1\r\n"] {
        assert_eq!(shown("ROLE", other), other);
    }
    let info = |replicas: &str| {
        format!("# Replication\r\nrole:master\r\n{replicas}master_failover_state:no-failover\r\n")
    };
    let all = info(
        "connected_slaves:2\r\nslave0:ip=127.0.0.1,port=7001,state=online\r\nslave1:ip=127.0.0.1,port=7002,state=online\r\n",
    );
    let rest = info("connected_slaves:1\r\nslave0:ip=127.0.0.1,port=7002,state=online\r\n");
    assert_eq!(shown("info replication", &bulk(&all)), bulk(&rest));
    let verbatim = |text: &str| format!("={}\r\ntxt:{text}\r\n", text.len() + 4);
    assert_eq!(shown("INFO", &verbatim(&all)), verbatim(&rest));
    assert_eq!(shown("INFO", &bulk(&rest)), bulk(&rest));
}

#[test]
fn client_list_hides_the_proxys_unshared_connections() {
    let line = |id: u64| format!("id={id} addr=127.0.0.1:{} name=\n", 5000 + id);
    let all: String = (1..=5).map(line).collect();
    let rest = [line(2), line(4), line(5)].concat();
    assert_eq!(shown("CLIENT LIST TYPE normal", &bulk(&all)), bulk(&rest));
}

/// An entry of the slow log.
fn entry(n: u64, port: u16, command: &[&str]) -> String {
    let fields = [words(command), bulk(&format!("127.0.0.1:{port}")), bulk("")].concat();
    format!("*6\r\n:{n}\r\n:1700000000\r\n:5\r\n{fields}")
}

#[test]
fn slow_log_shows_only_client_commands() {
    let own = [
        entry(0, 9001, &["AUTH", "(redacted)", "(redacted)"]),
        entry(1, 9001, &["INFO", "server", "redoubt"]),
        entry(2, 9001, &["CLIENT", "INFO"]),
        entry(4, 5001, &["ANYTHING"]),
        entry(5, 9002, &["REPLCONF", "ACK", "7"]),
        entry(6, 5002, &["ECHO", "12 redoubt"]),
    ];
    let others = [
        entry(3, 9001, &["CLIENT", "INFO"]),
        entry(7, 5002, &["GET", "k"]),
        entry(8, 9001, &["SET", "k", "redoubt"]),
    ];
    let wait = entry(
        9,
        9001,
        &["EVAL_RO", "return 1 -- Redoubt: WAIT", "0", "WAIT", "1", "0"],
    );
    let asked = entry(9, 9001, &["WAIT", "1", "0"]);
    let log = |entries: &[&String]| {
        let entries: Vec<&str> = entries.iter().map(|e| e.as_str()).collect();
        format!("*{}\r\n{}", entries.len(), entries.concat())
    };
    let all = log(&[
        &wait, &others[2], &others[1], &own[5], &own[4], &own[3], &others[0], &own[2], &own[1], &own[0],
    ]);
    let want = [&asked, &others[2], &others[1], &others[0]];
    assert_eq!(shown("SLOWLOG GET", &all), log(&want));
    assert_eq!(shown("SLOWLOG GET 2", &all), log(&want[..2]));
    assert_eq!(shown("SLOWLOG GET -1", &all), log(&want));
    assert_eq!(shown("SLOWLOG LEN", &all), ":4\r\n");
    assert_eq!(
        shown("SLOWLOG LEN", "-ERR Can't execute 'slowlog|get'\r\n"),
        "-ERR Can't execute 'slowlog|len'\r\n"
    );
    for wrong in [
        "SLOWLOG GET x",
        "SLOWLOG GET -2",
        "SLOWLOG GET 1 2",
        "SLOWLOG RESET",
    ] {
        assert_eq!(Redacted::of(&head(wrong)), None, "{wrong}");
    }
    let question = |line: &str| {
        let asked = Redacted::of(&head(line)).unwrap().question(&head(line)).unwrap();
        String::from_utf8(asked.join(&b' ')).unwrap()
    };
    assert_eq!(question("slowlog len"), "slowlog GET -1");
    assert_eq!(
        question("COMMANDLOG GET 7 large-reply"),
        "COMMANDLOG GET -1 large-reply"
    );
}

#[test]
fn reply_inside_a_transaction_is_redacted_too() {
    let (peers, _own) = peers();
    let role = "*3\r\n$6\r\nmaster\r\n:9\r\n*1\r\n*3\r\n$9\r\n127.0.0.1\r\n$4\r\n7001\r\n$1\r\n9\r\n";
    let exec = ReplyEdit::Exec(vec![(1, ReplyEdit::Redact(Redacted::Role))]);
    let shown = exec
        .show(format!("*2\r\n+OK\r\n{role}").as_bytes(), &peers)
        .unwrap();
    assert_eq!(
        String::from_utf8(shown).unwrap(),
        "*2\r\n+OK\r\n*3\r\n$6\r\nmaster\r\n:9\r\n*0\r\n"
    );
    assert_eq!(exec.show(b"-EXECABORT\r\n", &peers), None);
}

#[test]
fn unnumbered_reply_is_found_after_a_long_transaction() {
    let (peers, _own) = peers();
    let queued = "+QUEUED\r\n".repeat(2 * REPLIES_TO_EXAMINE as usize);
    let replies = |replicas: &str| format!("{queued}*2\r\n*3\r\n$6\r\nmaster\r\n:9\r\n{replicas}:1\r\n");
    let raw = replies("*1\r\n*3\r\n$9\r\n127.0.0.1\r\n$4\r\n7001\r\n$1\r\n9\r\n");
    let (mut redactor, mut frames, mut out) = (Redactor::default(), Vec::new(), BytesMut::new());
    redactor.expect_any();
    ReplyScanner::new()
        .scan(raw.as_bytes(), |frame| frames.push(frame))
        .unwrap();
    redactor.show(raw.as_bytes(), &mut frames, (0, |_| None), &peers, &mut out);
    assert_eq!(out, replies("*0\r\n"));
}
