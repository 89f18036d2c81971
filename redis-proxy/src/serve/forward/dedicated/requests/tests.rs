use super::*;
use crate::session::upstream::protected_connections::{OwnConnection, Purpose};
use crate::test_support::{command, encoded};
use proptest::prelude::*;
use redoubt_env::Env;
use redoubt_resp::reply::Value;

const PREFIX: &str = "REDOUBT-REFUSED-0123456789abcdef-";
const NO_BOUND: usize = usize::MAX;

fn requests() -> Requests {
    Requests::new(Peers::default(), PREFIX.into())
}

fn marker(code: u8) -> Vec<u8> {
    command(&[format!("{PREFIX}{code:02}").as_bytes()])
}

/// Passes `bytes` in pieces of `cut` bytes each. Returns the bytes that the server would receive, and the combined results of all calls to
/// `pass`.
fn pass_cut(bytes: &[u8], cut: usize, bound: usize) -> (Vec<u8>, Passed) {
    let mut requests = requests();
    let (mut input, mut sent, mut sum) = (BytesMut::new(), Vec::new(), Passed::default());
    let mut pass_all = |input: &mut BytesMut, sum: &mut Passed| loop {
        let mut output = BytesMut::new();
        let before = input.len();
        let passed = requests.pass(input, &mut output, bound);
        sum.markers += passed.markers;
        sum.monitor |= passed.monitor;
        sum.error = sum.error.take().or(passed.error);
        sent.extend_from_slice(&output);
        if output.is_empty() && input.len() == before {
            break;
        }
    };
    for piece in bytes.chunks(cut.max(1)) {
        input.extend_from_slice(piece);
        pass_all(&mut input, &mut sum);
    }
    (sent, sum)
}

#[test]
fn commands_pass_byte_by_byte_as_they_were_sent() {
    let bytes = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n*1\r\n$4\r\nping\r\n";
    for cut in 1..bytes.len() {
        let (sent, passed) = pass_cut(bytes, cut, NO_BOUND);
        assert_eq!(sent, bytes, "cut {cut}");
        assert_eq!(passed, Passed::default());
    }
}

#[test]
fn a_refused_command_becomes_a_marker_in_its_place() {
    let bytes = [
        encoded("SET a 1"),
        encoded("REPLICAOF NO ONE"),
        b"shutdown nosave\r\n".to_vec(),
        encoded("GET a"),
    ];
    let want = [bytes[0].clone(), marker(0), marker(6), bytes[3].clone()].concat();
    let bytes = bytes.concat();
    for cut in 1..bytes.len() {
        let (sent, passed) = pass_cut(&bytes, cut, NO_BOUND);
        assert_eq!(sent, want, "cut {cut}");
        assert_eq!(passed.markers, 2);
    }
}

#[test]
fn slowlog_is_replaced_only_until_the_first_subscription() {
    let rest = ["SUBSCRIBE a b", "UNSUBSCRIBE", "SLOWLOG LEN", "HELLO 3"]
        .map(encoded)
        .concat();
    let bytes = [encoded("SLOWLOG LEN"), rest.clone()].concat();
    let (sent, _) = pass_cut(&bytes, bytes.len(), NO_BOUND);
    assert_eq!(sent, [encoded("SLOWLOG GET -1"), rest].concat());
}

#[tokio::test]
async fn an_address_names_a_client_and_never_a_connection_from_the_proxy() {
    let (peers, env) = (Peers::default(), Env::real());
    let connections = [1, 2, 3, 4].map(|id| {
        peers.register(OwnConnection {
            id,
            addr: format!("127.0.0.1:500{id}"),
            laddr: "127.0.0.1:6379".to_owned(),
            purpose: Purpose::Shared,
        })
    });
    // The first client has the address of a shared connection, and the second has that of the first client's dedicated connection.
    let clients = ["127.0.0.1:5001", "127.0.0.1:5003"].map(|address| peers.clients().add(address, &env));
    for (client, id) in clients.iter().zip([3, 4]) {
        connections[id as usize - 1].release();
        client.set_connection(Some(id), true);
    }
    let sent = |commands: &[&str]| {
        let input = Vec::from_iter(commands.iter().flat_map(|line| encoded(line)));
        let mut output = BytesMut::new();
        Requests::new(peers.clone(), PREFIX.into()).pass(&mut input[..].into(), &mut output, NO_BOUND);
        output.to_vec()
    };
    for (asked, expected) in [
        ("KILL ADDR 127.0.0.1:5001", "KILL ID 3"),
        ("KILL 127.0.0.1:5001", "KILL ID 3 SKIPME no"),
        ("KILL ADDR 127.0.0.1:5003", "KILL ID 4"),
        ("KILL ID 3 ADDR 127.0.0.1:5003", "KILL ID 3 ADDR none"),
        ("KILL ADDR 127.0.0.1:5002", "KILL ADDR none"),
        ("KILL 127.0.0.1:5004", "KILL ADDR none SKIPME no"),
        ("LIST ADDR 127.0.0.1:5004", "LIST ADDR none"),
        ("KILL USER app NOT-ADDR 127.0.0.1:5003", "KILL USER app NOT-ID 4"),
        (
            "KILL USER app NOT-ADDR 127.0.0.1:5004",
            "KILL USER app NOT-ADDR none",
        ),
        // A direct client of the server may have this address.
        ("KILL ADDR 127.0.0.1:5005", "KILL ADDR 127.0.0.1:5005"),
    ] {
        assert_eq!(
            sent(&[&format!("CLIENT {asked}")]),
            encoded(&format!("CLIENT {expected}")),
            "{asked}"
        );
    }
    // After MONITOR the proxy replaces no address, so it must refuse this one.
    let refused = sent(&["MONITOR", "CLIENT KILL ADDR 127.0.0.1:5001"]);
    let refused = String::from_utf8(refused).unwrap();
    assert!(refused.contains(PREFIX) && !refused.contains("KILL"), "{refused}");

    drop(connections);
    assert_eq!(
        sent(&["CLIENT KILL 127.0.0.1:5004"]),
        encoded("CLIENT KILL 127.0.0.1:5004")
    );
}

#[test]
fn wait_becomes_a_script_and_may_delay_later_commands() {
    let wait_script = |asked: [&[u8]; 3]| {
        let script: [&[u8]; 3] = [b"EVAL_RO", b"return 1 -- Redoubt: WAIT", b"0"];
        command(&[&script[..], &asked].concat())
    };
    let set = encoded("SET a 1");
    let bytes = [set.clone(), encoded("WAIT 1 0"), set.clone()].concat();
    let want = [set.clone(), wait_script([b"WAIT", b"1", b"0"]), set.clone()].concat();
    for cut in 1..bytes.len() {
        assert_eq!(pass_cut(&bytes, cut, NO_BOUND).0, want, "cut {cut}");
    }

    let mut requests = requests();
    let bytes = [set.clone(), encoded("WAIT 2 70"), set.clone()].concat();
    let (mut input, mut output) = (BytesMut::from(&bytes[..]), BytesMut::new());
    let passed = requests.pass(&mut input, &mut output, NO_BOUND);
    assert_eq!(passed.pause, Some(Duration::from_millis(70)));
    assert!(requests.is_paused());
    assert_eq!(output, set);
    let passed = requests.pass(&mut input, &mut output, NO_BOUND);
    assert_eq!(passed, Passed::default());
    let want = [set.clone(), wait_script([b"WAIT", b"2", b"70"]), set].concat();
    assert_eq!(output, want);
}

#[test]
fn nothing_of_a_command_leaves_before_its_head_is_known() {
    let mut requests = requests();
    let mut input = BytesMut::from(&b"*3\r\n$9\r\nREPLICAOF\r\n$2\r\nNO\r\n$3\r\nON"[..]);
    let mut output = BytesMut::new();
    assert_eq!(
        requests.pass(&mut input, &mut output, NO_BOUND),
        Passed::default()
    );
    assert!(output.is_empty());
    input.extend_from_slice(b"E\r\n");
    assert_eq!(requests.pass(&mut input, &mut output, NO_BOUND).markers, 1);
    assert_eq!(output, marker(0));
}

#[test]
fn a_large_command_streams_and_a_large_refused_one_is_dropped() {
    let big = vec![b'x'; 300_000];
    let set = command(&[b"SET", b"k", &big]);
    let (sent, _) = pass_cut(&set, 10_000, NO_BOUND);
    assert_eq!(sent, set);
    let (sent, passed) = pass_cut(&command(&[b"REPLICAOF", b"h", &big]), 10_000, NO_BOUND);
    assert_eq!((sent, passed.markers), (marker(0), 1));
}

#[test]
fn a_long_script_is_searched_for_set_repl() {
    let script = format!("{}redis.set_repl(redis.REPL_NONE)", "-- x\n".repeat(500));
    let (sent, passed) = pass_cut(&command(&[b"EVAL", script.as_bytes(), b"0"]), 1000, NO_BOUND);
    assert_eq!(passed.markers, 1);
    assert!(!sent.windows(8).any(|w| w == b"set_repl"));
    let script = script.replace("set_repl", "sha1hex");
    let eval = command(&[b"EVAL", script.as_bytes(), b"0"]);
    assert_eq!(pass_cut(&eval, 1000, NO_BOUND).0, eval);
}

#[test]
fn the_server_never_gets_the_end_of_a_script_that_names_set_repl_late() {
    let script = format!("{}redis.set_repl(redis.REPL_NONE)", "-- x\n".repeat(30_000));
    let load = command(&[b"SCRIPT", b"LOAD", script.as_bytes()]);
    let harmless = command(&[b"EVAL", &script.as_bytes()[..100_000], b"0", script.as_bytes()]);
    for cut in [7, 1000, 65_536, NO_BOUND] {
        let (sent, passed) = pass_cut(&[load.clone(), encoded("PING")].concat(), cut, NO_BOUND);
        assert!(sent.len() < load.len() && load.starts_with(&sent), "cut {cut}");
        assert!(matches!(passed.error, Some(ProtocolError::Midway(line)) if line.contains("set_repl")));
        assert!(pass_cut(&harmless, cut, NO_BOUND).0 == harmless, "cut {cut}");
    }
}

#[test]
fn a_full_output_strands_no_command() {
    let bytes = [encoded("SET a 1"), encoded("GET a"), encoded("PING")].concat();
    let (sent, _) = pass_cut(&bytes, NO_BOUND, 1);
    assert_eq!(sent, bytes);
}

#[test]
fn a_protocol_error_between_commands_is_left_to_the_server() {
    let get = encoded("GET k");
    let bytes = [get.clone(), b"*1\r\n+oops\r\n".to_vec(), encoded("SET k v")].concat();
    let (sent, passed) = pass_cut(&bytes, 7, NO_BOUND);
    assert_eq!(passed.error, Some(ProtocolError::LeftToServer));
    assert_eq!(
        sent,
        [get, b"*1\r\n+\r\n".to_vec()].concat(),
        "nothing behind the error is passed on"
    );
}

#[test]
fn a_protocol_error_within_a_command_never_completes_it() {
    let big = vec![b'x'; 100_000];
    let mut bytes = command(&[b"SET", b"k", &big]);
    let end = bytes.len();
    bytes[end - 2..].copy_from_slice(b"!!");
    let (sent, passed) = pass_cut(&bytes, 1000, NO_BOUND);
    let line = "-ERR Protocol error: invalid bulk length".to_owned();
    assert_eq!(passed.error, Some(ProtocolError::Midway(line)));
    assert!(sent.len() <= end - 2 && bytes.starts_with(&sent));
}

#[test]
fn protocol_error_in_a_refused_command_is_left_to_the_server() {
    let big = vec![b'x'; 100_000];
    let mut bytes = command(&[b"REPLICAOF", b"k", &big]);
    let end = bytes.len();
    bytes[end - 2..].copy_from_slice(b"!!");
    let (sent, passed) = pass_cut(&bytes, 1000, NO_BOUND);
    assert_eq!(passed.error, Some(ProtocolError::LeftToServer));
    assert_eq!(sent, [marker(0), b"*1\r\n$x\r\n".to_vec()].concat());
}

proptest! {
    #[test]
    fn server_gets_the_same_bytes_however_input_is_split(
        words in prop::collection::vec((0usize..6, 0usize..200), 1..30),
        cut in 1usize..400,
        bound in 1usize..300,
    ) {
        let bytes: Vec<u8> = words.iter().flat_map(|(kind, len)| match kind {
            0 => command(&[b"SET", b"k", &vec![b'v'; *len]]),
            1 => encoded("DEBUG RELOAD"),
            2 => b"get k\r\n".to_vec(),
            3 => command(&[b"EVAL", &vec![b' '; len * 10], b"0"]),
            4 => b"\r\n".to_vec(),
            _ => command(&[b"SET", b"k", &vec![b'v'; len * 500]]),
        }).collect();
        let (whole, of_whole) = pass_cut(&bytes, bytes.len(), NO_BOUND);
        let (sent, of_cut) = pass_cut(&bytes, cut, bound);
        prop_assert_eq!(sent, whole);
        prop_assert_eq!(of_cut, of_whole);
    }

    #[test]
    fn garbage_never_panics_and_ends_the_requests(bytes in prop::collection::vec(any::<u8>(), 0..500), cut in 1usize..50) {
        let (_, passed) = pass_cut(&bytes, cut, NO_BOUND);
        prop_assert!(passed.markers <= bytes.len());
    }
}

/// Passes the client input `bytes`, and returns the bytes that the server would receive. `held` says whether writes are held back.
fn pass_held(requests: &mut Requests, bytes: &[u8], held: bool) -> (Vec<u8>, Passed) {
    let (mut input, mut output) = (BytesMut::from(bytes), BytesMut::new());
    requests.hold_writes(held.then(|| Arc::new(WriteCommands::of(&Value::Array(Vec::new())))));
    let passed = requests.pass(&mut input, &mut output, NO_BOUND);
    (output.to_vec(), passed)
}

#[test]
fn pause_becomes_a_permission_check_and_delays_later_commands() {
    let asked = encoded(&format!("CLIENT KILL TYPE {PREFIX}pause-write-100"));
    let bytes = [encoded("client pause 100 WRITE"), encoded("GET k")].concat();
    let (mut requests, mut input) = (requests(), BytesMut::from(&bytes[..]));
    let mut output = BytesMut::new();
    let passed = requests.pass(&mut input, &mut output, NO_BOUND);
    assert_eq!((&output[..], passed.markers, passed.asked), (&asked[..], 1, true));
    let mut output = BytesMut::new();
    requests.pass(&mut input, &mut output, NO_BOUND);
    assert_eq!(output, encoded("GET k"));
}

#[test]
fn a_pause_in_a_transaction_is_refused() {
    let bytes = [encoded("MULTI"), encoded("CLIENT UNPAUSE")].concat();
    let (sent, passed) = pass_held(&mut requests(), &bytes, false);
    assert_eq!((passed.markers, passed.asked), (1, false));
    assert!(sent.starts_with(&encoded("MULTI")) && !sent.ends_with(b"UNPAUSE\r\n"));
}

#[test]
fn held_write_delays_later_commands_but_not_earlier_reads() {
    let (get, eval) = (encoded("GET k"), command(&[b"EVAL", b"return 1", b"0"]));
    let mut requests = requests();
    let (sent, _) = pass_held(&mut requests, &[&get[..], &eval, &get].concat(), true);
    assert!(sent == get && requests.wait == Some(WaitFor::Writes) && requests.has_pending());
    let (sent, _) = pass_held(&mut requests, b"", true);
    assert!(sent.is_empty() && requests.wait == Some(WaitFor::Writes));
    let (sent, _) = pass_held(&mut requests, &get, false);
    assert!(sent == [&eval[..], &get].concat() && requests.wait.is_none());
    // An EXEC waits if a queued command may write.
    let multi = [&encoded("MULTI")[..], &eval].concat();
    pass_held(&mut requests, &multi, false);
    let exec = encoded("EXEC");
    assert_eq!(pass_held(&mut requests, &exec, true).0, b"");
    assert_eq!(pass_held(&mut requests, b"", false).0, exec);
    let reads = [&encoded("MULTI")[..], &get, &exec].concat();
    assert_eq!(pass_held(&mut requests, &reads, true).0, reads);
}

#[test]
fn h32_a_change_in_a_transaction_waits_for_the_reply_to_multi() {
    let (before, change) = (
        ["MULTI", "SET k v"].map(encoded).concat(),
        encoded("ACL SETUSER ann on"),
    );
    let (mut requests, mut output) = (requests(), BytesMut::new());
    let mut input = BytesMut::from(&[&before[..], &change].concat()[..]);
    requests.begin_mending(Arc::default());
    requests.pass(&mut input, &mut output, NO_BOUND);
    assert_eq!(output.split(), before);
    assert_eq!(requests.wait, Some(WaitFor::Reply));
    assert_eq!(requests.take_setting_changes().len(), 0);

    requests.stop_waiting_for_reply();
    requests.pass(&mut input, &mut output, NO_BOUND);
    assert_eq!(output, change);
}
