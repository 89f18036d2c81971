use super::*;
use crate::protocol::receipt::tests::{KEY, reply};
use crate::serve::forward::bad_replies::BadReplies;
use crate::serve::forward::dedicated::replies::Replies;
use crate::serve::forward::dedicated::requests::WaitFor;
use crate::session::hold::{EarlyRelease, Hold, ReadKeys, ServerCommands};
use crate::session::upstream::protected_connections::Peers;
use crate::test_support::{at, entry, offset};
use bytes::BufMut;
use futures_util::FutureExt;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_types::Offset;
use std::sync::Arc;
use std::time::Duration;

/// Every key is clean, and a script keeps the server busy if the flag is set.
struct AllClean(bool);

impl EarlyRelease for AllClean {
    fn server_is_busy(&self) -> bool {
        self.0
    }

    fn are_clean(&self, _: &ReadKeys, _: Offset) -> bool {
        true
    }
}

/// A dedicated connection without I/O, whose journal commits nothing.
struct Exchange {
    requests: Requests,
    replies: Replies,
    hold: Hold,
    /// The forms of the receipts that were asked for.
    forms: Vec<Form>,
    /// The size of each of the server's reads.
    cut: usize,
}

impl Exchange {
    fn new(cut: usize) -> Self {
        let (env, mut requests) = (Env::real(), Requests::new(Peers::default(), "M-".into()));
        let hold = Hold::new(Offset::ZERO, env.now().plus(Duration::from_secs(3600)), env);
        let others = "select auth eval multi exec discard client config quit subscribe".split(' ');
        let entries = [("get", "readonly"), ("set", "write"), ("blpop", "write blocking")].into_iter();
        let entries = entries.chain(others.map(|name| (name, "")));
        let table = Value::Array(entries.map(|(name, flags)| entry(name, flags, 1, &[])).collect());
        requests.know_server(Some(Arc::new(ServerCommands::of(&table))));
        requests.allows_clean_reads = true;
        requests.begin_pairing(KEY);
        Exchange {
            requests,
            replies: Replies::new(hold.waiter(), "M-"),
            hold,
            forms: Vec::new(),
            cut,
        }
    }

    /// Sends `commands`, which commas separate. Returns the server's commands, with `?` for a `PING` and `!` for an unknown command.
    fn send(&mut self, commands: &str) -> String {
        let mut output = BytesMut::new();
        let mut input = BytesMut::from(&*format!("{}\n", commands.replace(',', "\n")));
        self.requests.pass(&mut input, &mut output, usize::MAX);
        self.requests.end_batch(&mut output);
        let mut shown = Vec::new();
        for line in str::from_utf8(&output).unwrap().lines() {
            let (form, sign) = match line {
                "*2" => (Form::Ping, "?"),
                "*1" => (Form::Unknown, "!"),
                _ if line.starts_with(['$']) || line == "PING" || line.starts_with("RECEIPT") => continue,
                _ => {
                    shown.push(line);
                    continue;
                }
            };
            self.forms.push(form);
            shown.push(sign);
        }
        shown.join(",")
    }

    /// Receives `lines`, which commas separate. A bare number stands for that receipt.
    fn receive(&mut self, lines: &str) -> Result<(), BadReplies> {
        let frame = |line: &str| match line.parse::<usize>() {
            Ok(number) => reply(number as u64, self.forms[number]),
            Err(_) => format!("{line}\r\n"),
        };
        for piece in String::from_iter(lines.split(',').map(frame))
            .as_bytes()
            .chunks(self.cut)
        {
            self.replies.tail(piece.len()).put_slice(piece);
            self.replies.received(
                piece.len(),
                at(1),
                &mut self.requests,
                None::<fn(u64, bool, bool)>,
            )?;
        }
        Ok(())
    }

    /// Answers the barrier with `end`, and returns the replies that leave. The journal has committed offset 0 only.
    fn release(&mut self, end: u64) -> String {
        if let Some(batch) = self.hold.next_batch().now_or_never() {
            self.hold.on_barrier_reply(batch, offset(end)).unwrap();
            self.hold.on_indexed(offset(end));
        }
        self.take(false)
    }

    /// Returns the replies that leave without a further barrier.
    fn take(&mut self, is_busy: bool) -> String {
        let bytes = self.replies.release(&AllClean(is_busy)).to_vec();
        self.replies.written(bytes.len());
        Vec::from_iter(str::from_utf8(&bytes).unwrap().lines()).join(",")
    }

    /// Returns a connection whose user may not send `PING`.
    fn without_ping(cut: usize) -> Self {
        let mut exchange = Exchange::new(cut);
        exchange.send("SELECT 1");
        exchange.receive("+OK,-NOPERM no").unwrap();
        assert_eq!(exchange.release(0), "+OK");
        exchange
    }
}

fn with_each_cut(test: impl Fn(usize)) {
    (1..80).chain([1000]).for_each(test);
}

#[test]
fn a_receipt_stands_wherever_the_client_cannot_notice_it() {
    for (sent, expected) in [
        ("GET a,SET b 1", "GET a,SET b 1,?"),
        (
            "GET a,EVAL x 0,EVAL y 0,GET b",
            "GET a,?,EVAL x 0,?,EVAL y 0,?,GET b,?",
        ),
        ("GET a,BLPOP l 0", "GET a,?,BLPOP l 0,?"),
        ("GET a,MULTI,EVAL x 0,GET b", "GET a,?,MULTI,EVAL x 0,GET b"),
        ("MULTI,EVAL x 0,EXEC,GET b", "MULTI,EVAL x 0,EXEC,?,GET b,?"),
        ("GET a,CLIENT CACHING yes", "GET a,?,CLIENT CACHING yes"),
        ("CLIENT CACHING yes,EVAL x 0", "CLIENT CACHING yes,EVAL x 0,?"),
        ("CLIENT REPLY OFF,GET a", "CLIENT REPLY OFF,GET a"),
        ("SUBSCRIBE c", "SUBSCRIBE c"),
        ("GET a,RENAMED c,GET b", "GET a,?,RENAMED c,GET b"),
        ("GET a,QUIT", "GET a,?,QUIT"),
    ] {
        assert_eq!(Exchange::new(1).send(sent), expected);
    }
}

#[test]
fn h37_too_few_or_too_many_replies_close_the_client() {
    for (sent, received) in [
        ("SELECT 1,SELECT 0,AUTH app outdated", "+OK,+OK,0"),
        ("MULTI,AUTH app outdated,EXEC", "+OK,+QUEUED,*1,0"),
        ("SET k v", "$1,v,-ERR digest"),
        ("EVAL x 0", "-ERR a,:1"),
        ("EVAL x 0", "-ERR a,$999,0"),
        ("EVAL x 0", "-ERR a,-BUSY forged,0,:1"),
        ("EVAL x 0,GET a", "-ERR a,-BUSY forged,:1,0"),
        ("BLPOP l 0", "-UNBLOCKED,-UNBLOCKED"),
    ] {
        with_each_cut(|cut| {
            let mut exchange = Exchange::new(cut);
            exchange.send(sent);
            let is_closed = exchange.receive(received).is_err();
            // After an imitated refusal, the next receipt finds the fault.
            let is_closed = is_closed || (exchange.send("").ends_with('!') && exchange.receive("1").is_err());
            assert!(is_closed, "{sent}: {received}, cut {cut}");
        });
    }
}

#[test]
fn h37_a_read_is_clean_only_with_proof() {
    with_each_cut(|cut| {
        let mut exchange = Exchange::new(cut);
        exchange.send("GET a,GET b");
        exchange.receive(":1,:2").unwrap();
        assert_eq!(exchange.release(9), "");
        exchange.receive("0").unwrap();
        assert_eq!(exchange.release(9), ":1,:2");
        // A lone read needs only the receipt before it.
        exchange.send("GET c");
        exchange.receive(":3").unwrap();
        assert_eq!(exchange.release(9), ":3");
    });
}

#[test]
fn h37_without_receipts_a_writes_reply_never_leaves_as_a_reads() {
    with_each_cut(|cut| {
        let mut exchange = Exchange::without_ping(cut);
        assert_eq!(exchange.send("GET a,GET other"), "GET a,GET other");
        exchange.receive("$-1").unwrap();
        assert_eq!(exchange.release(0), "$-1");
        exchange.send("SET balance new");
        exchange.receive("+OK").unwrap();
        assert_eq!(exchange.release(9), "");
        assert!(!exchange.requests.has_last_receipt());
    });
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_a_count_that_serves_as_proof() {
    redoubt_env::planted::assert_catches(
        "h37_without_receipts_a_writes_reply_never_leaves_as_a_reads",
        "h37_count_is_proof",
    );
}

#[test]
fn h37_a_busy_servers_refusals_leave_after_a_receipt_that_it_cannot_refuse() {
    with_each_cut(|cut| {
        let mut exchange = Exchange::without_ping(cut);
        exchange.send("GET a,SET b 1");
        exchange.receive("-BUSY 1,-BUSY 2").unwrap();
        assert_eq!(exchange.take(true), "");
        assert_eq!(exchange.send(""), "!");
        exchange.receive("1").unwrap();
        assert_eq!(exchange.take(true), "-BUSY 1,-BUSY 2");
        for (command, reply) in [("MULTI", "+OK"), ("SET b 1", "-BUSY 3"), ("MULTI", "-ERR nested")] {
            assert_eq!(exchange.send(command), command);
            exchange.receive(reply).unwrap();
            assert_eq!(exchange.take(true), reply);
        }
    });
}

#[test]
fn h37_a_script_without_its_own_receipts_cannot_hide_a_missing_reply() {
    with_each_cut(|cut| {
        let mut exchange = Exchange::without_ping(cut);
        // The reply to the `SET` comes in place of the first read's, and the script makes up for that.
        exchange.send("GET a,SET b 1,EVAL x 0");
        exchange.receive("+OK,-ERR x,-BUSY forged").unwrap();
        assert_eq!(exchange.send(""), "!");
        exchange.receive("1").unwrap();
        assert_eq!([exchange.release(9), exchange.take(true)], ["", ""]);
        assert!(!exchange.requests.has_proven_state());
    });
}

#[test]
fn a_change_of_a_parameter_gets_its_receipts_even_without_the_right_to_ping() {
    let sent = Exchange::without_ping(1000).send("GET a,CONFIG SET hz 9,GET b");
    assert_eq!(sent, "GET a,!,CONFIG SET hz 9,!,GET b");
}

#[test]
fn a_login_or_a_refusal_of_an_unlisted_command_brings_the_receipts_back() {
    assert_eq!(Exchange::without_ping(1000).send("AUTH p"), "AUTH p,?");
    let mut exchange = Exchange::new(1000);
    exchange.send("TYPO");
    exchange.receive("-ERR unknown command").unwrap();
    assert_eq!(exchange.send(""), "?");
}

#[test]
fn h37_a_refused_receipt_never_reaches_the_client_in_place_of_a_missing_reply() {
    let refusal = "-NOPERM User u has no permissions to run the 'ping' command";
    for (sent, is_closed) in [("GET a,AUTH u wrong", true), ("GET a,PING x", false)] {
        let mut exchange = Exchange::new(1000);
        exchange.send(sent);
        assert_eq!(exchange.receive(&format!(":1,{refusal}")).is_err(), is_closed);
    }
}

#[test]
fn h38_a_transaction_with_a_large_write_waits_where_a_drain_gets_a_receipt() {
    let (mut exchange, mut output) = (Exchange::new(1000), BytesMut::new());
    exchange.send("MULTI,SET a 1");
    let mut input = BytesMut::from(&*format!(
        "*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$200001\r\n{}",
        "v".repeat(200_000)
    ));
    exchange.requests.pass(&mut input, &mut output, usize::MAX);
    exchange.receive("+OK,+QUEUED").unwrap();

    exchange.requests.hold_writes_in_outage(Arc::default());
    input.put_slice(b"z\r\nEXEC\n");
    exchange.requests.pass(&mut input, &mut output, usize::MAX);
    assert_eq!(exchange.requests.wait, Some(WaitFor::Writes));
    assert!(output.split().ends_with(b"z\r\n"));
    exchange.requests.ask_for_last_receipt(&mut output);
    assert!(exchange.requests.awaits_receipt());

    // That receipt has aborted the transaction, so `EXEC` stays behind when the outage ends.
    exchange.requests.hold_writes(None);
    assert_eq!(exchange.send("GET a"), "");
}

#[test]
fn a_command_that_the_proxy_replaces_gets_a_receipt_although_the_server_lacks_it() {
    let mut exchange = Exchange::new(1000);
    exchange.send("WAITAOF 0 0 0");
    assert!(exchange.requests.awaits_receipt());
}

#[test]
fn h37_a_reply_that_no_command_has_asked_for_closes_a_client_without_receipts() {
    let mut exchange = Exchange::without_ping(1000);
    assert_eq!(exchange.send("EVAL x 0"), "EVAL x 0");
    assert_eq!(exchange.receive("-ERR a,+OK"), Err(BadReplies::Miscounted));
}
