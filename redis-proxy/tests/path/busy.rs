//! While a script keeps the server busy, every client gets the replies that the server would give. The proxy still holds the reply to an
//! executed command until the journal has committed the writes that the reply depends on.

use crate::fake_journal::{Client, Lab, eval_command, set_command};
use std::time::Duration;

const BUSY: &str = "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";

/// Starts an endless script directly on the server, and waits until the server is busy.
async fn keep_busy(lab: &Lab) -> Client {
    let mut script = lab.direct_client().await;
    script.send_raw(eval_command("while true do end")).await;
    lab.wait_until_busy().await;
    script
}

async fn end_script(lab: &Lab, script: &mut Client) {
    let mut killer = lab.direct_client().await;
    killer.send_raw("SCRIPT KILL\r\n").await;
    killer.expect("+OK\r\n").await;
    assert!(script.read_line().await.starts_with("-ERR Script killed by user"));
}

async fn h11_a_new_client_gets_the_busy_servers_replies() {
    let lab = Lab::committing().await;
    let mut earlier_client = lab.pinged_client().await;
    let mut script = keep_busy(&lab).await;
    earlier_client.send("GET k\r\nSET k v\r\n").await;
    earlier_client.expect(format!("-{BUSY}\r\n-{BUSY}\r\n")).await;
    let conversations: [&[&str]; 8] = [
        &[
            "PING",
            "GET k",
            "INFO",
            "EVAL return(1) 0",
            "MONITOR",
            "SUBSCRIBE c",
        ],
        &["HELLO 3", "GET k", "BLPOP l 0", "HELLO 2", "GET k"],
        &["MULTI", "SET k v", "EXEC", "EXEC", "GET k"],
        &["HELLO 3", "MULTI", "GET k", "DISCARD", "DISCARD"],
        &["MULTI", "EXEC"],
        &["AUTH default x", "HELLO 3 AUTH default x SETNAME me", "GET k"],
        &["AUTH nobody x", "RESET", "GET k", "UNWATCH"],
        &["QUIT"],
    ];
    for conversation in conversations {
        let (mut proxied, mut direct) = (lab.client().await, lab.direct_client().await);
        for command in conversation {
            proxied.send(format!("{command}\r\n")).await;
            direct.send(format!("{command}\r\n")).await;
            let (proxied, direct) = (read_reply(&mut proxied).await, read_reply(&mut direct).await);
            assert_eq!(proxied, direct, "to {command} in {conversation:?}");
        }
    }
    end_script(&lab, &mut script).await;
    earlier_client.exchange("SET k v\r\n", "+OK\r\n").await;
    assert_eq!(lab.session.ended(), None);
}

/// Reads a reply as lines, without the connection's id.
async fn read_reply(client: &mut Client) -> Vec<String> {
    let mut lines = vec![client.read_line().await];
    let items = match lines[0].as_bytes()[0] {
        b'%' => 2 * lines[0][1..].parse::<usize>().unwrap(),
        b'*' => lines[0][1..].parse().unwrap(),
        _ => 0,
    };
    let mut is_id = false;
    for _ in 0..items {
        let mut line = client.read_line().await;
        if line.starts_with('$') {
            line = client.read_line().await;
        }
        if !is_id {
            lines.push(line.clone());
        }
        is_id = line == "id";
    }
    lines
}

async fn connection_state_set_on_a_busy_server_persists() {
    let lab = Lab::committing().await;
    let mut script = keep_busy(&lab).await;
    let (mut resp3_client, mut aborting_client, mut multi_client) =
        (lab.client().await, lab.client().await, lab.client().await);
    resp3_client.send("HELLO 3\r\n").await;
    read_reply(&mut resp3_client).await;
    aborting_client.exchange("MULTI\r\nSET k v\r\n", "+OK\r\n").await;
    aborting_client.expect_busy().await;
    multi_client.exchange("MULTI\r\n", "+OK\r\n").await;
    end_script(&lab, &mut script).await;
    resp3_client.exchange("GET none\r\n", "_\r\n").await;
    aborting_client.send("SET k w\r\nEXEC\r\nEXISTS k\r\n").await;
    aborting_client
        .expect("+QUEUED\r\n-EXECABORT Transaction discarded because of previous errors.\r\n:0\r\n")
        .await;
    multi_client.send("SET k w\r\nEXEC\r\n").await;
    multi_client.expect("+QUEUED\r\n*1\r\n+OK\r\n").await;
}

async fn a_command_refused_as_busy_is_never_executed() {
    let lab = Lab::committing().await;
    let mut script = keep_busy(&lab).await;
    let mut clients = Vec::new();
    for n in 0..8 {
        let mut client = lab.client().await;
        // Each client starts differently: with no setup, with RESP3, or on a dedicated connection.
        match n % 3 {
            0 => {}
            1 => {
                client.send("HELLO 3\r\n").await;
                read_reply(&mut client).await;
            }
            _ => client.exchange("RESET\r\n", "+RESET\r\n").await,
        }
        let value = "x".repeat(1 + n * 20_000);
        client
            .send_raw(set_command(&format!("refused:{n}"), &value))
            .await;
        client.expect_busy().await;
        clients.push(client);
    }
    end_script(&lab, &mut script).await;
    for mut client in clients {
        client.exchange("DBSIZE\r\n", ":0\r\n").await;
    }
}

async fn a_script_sent_to_a_silent_server_is_refused_as_busy() {
    let lab = Lab::committing().await;
    let mut dedicated_client = lab.client().await;
    dedicated_client.send("SELECT 1\r\nEVAL return(1) 0\r\n").await;
    dedicated_client.expect("+OK\r\n:1\r\n").await;
    let mut direct = lab.direct_client().await;
    direct.send("CONFIG SET busy-reply-threshold 500\r\n").await;
    direct.expect("+OK\r\n").await;
    // The server replies to no client until the threshold has passed.
    direct.send_raw(eval_command("while true do end")).await;
    lab.env.sleep(Duration::from_millis(100)).await;
    dedicated_client.send("EVAL return(1) 0\r\n").await;
    dedicated_client.expect_busy().await;
    end_script(&lab, &mut direct).await;
    dedicated_client.exchange("EVAL return(1) 0\r\n", ":1\r\n").await;
}

async fn h11_a_new_resp3_client_can_kill_a_script() {
    let lab = Lab::committing().await;
    let mut script = keep_busy(&lab).await;
    for words in ["FUNCTION KILL", "SCRIPT KILL"] {
        // The loop opens more clients than the proxy has spare connections.
        for _ in 0..5 {
            let mut other = lab.client().await;
            other.send("HELLO 3\r\nGET k\r\n").await;
            read_reply(&mut other).await;
            other.expect_busy().await;
        }
        let mut killer = lab.client().await;
        killer.send(format!("HELLO 3\r\n{words}\r\n")).await;
        read_reply(&mut killer).await;
        let reply = killer.read_line().await;
        assert!(reply == "+OK" || reply.starts_with("-BUSY"), "{reply}");
    }
    assert!(script.read_line().await.starts_with("-ERR Script killed by user"));
}

async fn h25_a_script_that_forges_busy_waits_for_its_commit() {
    let lab = Lab::new().await;
    lab.commit_all().await;
    let mut forger = lab.client().await;
    let forged = format!("redis.call('SET', 'k', 'v') return redis.error_reply('{BUSY}')");
    lab.write(&mut forger, &eval_command(&forged)).await;
    forger.expect_silence().await;
    let mut script = keep_busy(&lab).await;
    let mut other = lab.client().await;
    other.send("GET k\r\n").await;
    other.expect_busy().await;
    forger.send_unanswered("GET k\r\n").await;
    end_script(&lab, &mut script).await;
    lab.env.sleep(Duration::from_millis(100)).await;
    forger.expect_silence().await;
    lab.commit_all().await;
    forger.expect_busy().await;
    forger.expect_busy().await;
}

#[test]
fn catches_a_script_that_is_believed() {
    crate::mode::assert_both_modes_catch(
        "busy",
        "h25_a_script_that_forges_busy_waits_for_its_commit",
        "h25_any_busy_is_the_servers",
    );
}

/// The next step of the client that loads a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loader {
    Stays,
    /// It resets its connection before the reply.
    Resets,
    /// It has switched its replies off, and closes its connection.
    LeavesSilently,
}

const LOADERS: [Loader; 3] = [Loader::Stays, Loader::Resets, Loader::LeavesSilently];

/// Loads an endless function through the proxy. Returns the client if it stays.
async fn load_function(lab: &Lab, kind: Loader) -> Option<Client> {
    let mut loader = lab.client().await;
    match kind {
        Loader::Stays => {}
        // Closing with an unread reply resets the connection.
        Loader::Resets => loader.exchange("SELECT 9\r\n", "+").await,
        Loader::LeavesSilently => loader.send("CLIENT REPLY OFF\r\n").await,
    }
    let library = "#!lua name=l\nredis.register_function('endless', function() while true do end end)";
    let load = format!(
        "*3\r\n$8\r\nFUNCTION\r\n$4\r\nLOAD\r\n${}\r\n{library}\r\n",
        library.len()
    );
    let before = lab.offset().await;
    loader.send_raw(load).await;
    while lab.offset().await == before {}
    if kind == Loader::Stays {
        return Some(loader);
    }
    drop(loader);
    let mut direct = lab.direct_client().await;
    loop {
        direct.send_raw("CLIENT LIST\r\n").await;
        if !direct.read_bulk().await.contains("cmd=function|load") {
            return None;
        }
    }
}

/// Loads an endless function through the proxy, and calls it directly on the server. Returns a client that has selected database 9, and the
/// clients that loaded and called the function.
async fn keep_busy_with_a_function(
    lab: &Lab,
    kind: Loader,
    is_committed: bool,
) -> (Client, [Option<Client>; 2]) {
    let (mut client, mut caller) = (lab.client().await, lab.direct_client().await);
    lab.commit_all().await;
    client.exchange("SELECT 9\r\n", "+OK\r\n").await;
    let mut loader = load_function(lab, kind).await;
    if is_committed {
        lab.commit_forever();
        match &mut loader {
            Some(loader) => loader.expect("$1\r\nl\r\n").await,
            None => {
                // The loader's thread may see the server's close much later than this test. Only a barrier after that moment proves the
                // function committed, and a busy server answers no barrier.
                lab.wait_for_clients(1).await;
                client.exchange("MULTI\r\nEXEC\r\n", "+OK\r\n*0\r\n").await;
            }
        }
    }
    caller.send_raw("FCALL endless 0\r\n").await;
    lab.wait_until_busy().await;
    client.send("PING\r\n").await;
    client.expect_busy().await;
    (client, [loader, Some(caller)])
}

async fn function_stats_is_answered_while_a_function_keeps_the_server_busy() {
    for kind in LOADERS {
        println!("{kind:?}");
        let lab = Lab::new().await;
        let (mut client, _others) = keep_busy_with_a_function(&lab, kind, true).await;
        client.send("FUNCTION STATS\r\n").await;
        client
            .expect("*4\r\n$14\r\nrunning_script\r\n*6\r\n$4\r\nname\r\n$7\r\nendless\r\n")
            .await;
    }
}

async fn function_stats_shows_no_uncommitted_function() {
    for kind in LOADERS {
        println!("{kind:?}");
        let lab = Lab::new().await;
        let (mut client, _others) = keep_busy_with_a_function(&lab, kind, false).await;
        client.send_unanswered("FUNCTION STATS\r\n").await;
    }
}

crate::mode::in_both_modes! {
    h11_a_new_client_gets_the_busy_servers_replies,
    connection_state_set_on_a_busy_server_persists,
    a_command_refused_as_busy_is_never_executed,
    a_script_sent_to_a_silent_server_is_refused_as_busy,
    h11_a_new_resp3_client_can_kill_a_script,
    h25_a_script_that_forges_busy_waits_for_its_commit,
    function_stats_is_answered_while_a_function_keeps_the_server_busy,
    function_stats_shows_no_uncommitted_function,
}
