//! While a script keeps the server busy, every client gets the replies that the server would give. Replies to executed commands are still
//! held.

use crate::lab::{Client, Lab};
use redoubt_env::planted::assert_catches;
use std::time::Duration;

const BUSY: &str = "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";

/// Starts an endless script directly on the server, and waits until the server is busy.
async fn keep_busy(lab: &Lab) -> Client {
    let mut script = lab.direct().await;
    script
        .send_as_it_is("*3\r\n$4\r\nEVAL\r\n$17\r\nwhile true do end\r\n$1\r\n0\r\n")
        .await;
    wait_until_busy(lab).await;
    script
}

async fn wait_until_busy(lab: &Lab) {
    loop {
        let mut asks = lab.direct().await;
        asks.send_as_it_is("PING\r\n").await;
        if asks.line().await.starts_with("-BUSY") {
            return;
        }
    }
}

async fn end_script(lab: &Lab, script: &mut Client) {
    let mut killer = lab.direct().await;
    killer.send_as_it_is("SCRIPT KILL\r\n").await;
    killer.expect("+OK\r\n").await;
    assert!(script.line().await.starts_with("-ERR Script killed by user"));
}

#[tokio::test]
async fn h11_who_comes_while_the_server_is_busy_is_answered_as_by_the_server() {
    let lab = Lab::committing().await;
    let mut was_there = lab.client().await;
    was_there.exchange("PING\r\n", "+PONG\r\n").await;
    let mut script = keep_busy(&lab).await;
    was_there.send("GET k\r\nSET k v\r\n").await;
    was_there.expect(format!("-{BUSY}\r\n-{BUSY}\r\n")).await;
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
        let (mut proxied, mut direct) = (lab.client().await, lab.direct().await);
        for command in conversation {
            proxied.send(format!("{command}\r\n")).await;
            direct.send(format!("{command}\r\n")).await;
            let (proxied, direct) = (answer(&mut proxied).await, answer(&mut direct).await);
            assert_eq!(proxied, direct, "to {command} in {conversation:?}");
        }
    }
    end_script(&lab, &mut script).await;
    was_there.exchange("SET k v\r\n", "+OK\r\n").await;
    assert_eq!(lab.session.ended(), None);
}

/// Reads a reply as lines, without the connection's id.
async fn answer(client: &mut Client) -> Vec<String> {
    let mut lines = vec![client.line().await];
    let items = match lines[0].as_bytes()[0] {
        b'%' => 2 * lines[0][1..].parse::<usize>().unwrap(),
        b'*' => lines[0][1..].parse().unwrap(),
        _ => 0,
    };
    let mut is_id = false;
    for _ in 0..items {
        let mut line = client.line().await;
        if line.starts_with('$') {
            line = client.line().await;
        }
        if !is_id {
            lines.push(line.clone());
        }
        is_id = line == "id";
    }
    lines
}

#[tokio::test]
async fn what_a_client_has_said_to_a_busy_server_is_in_force_afterwards() {
    let lab = Lab::committing().await;
    let mut script = keep_busy(&lab).await;
    let (mut speaks_3, mut aborts, mut begins) = (lab.client().await, lab.client().await, lab.client().await);
    speaks_3.send("HELLO 3\r\n").await;
    answer(&mut speaks_3).await;
    aborts.exchange("MULTI\r\nSET k v\r\n", "+OK\r\n").await;
    aborts.expect_busy().await;
    begins.exchange("MULTI\r\n", "+OK\r\n").await;
    end_script(&lab, &mut script).await;
    speaks_3.exchange("GET none\r\n", "_\r\n").await;
    aborts.send("SET k w\r\nEXEC\r\nEXISTS k\r\n").await;
    aborts
        .expect("+QUEUED\r\n-EXECABORT Transaction discarded because of previous errors.\r\n:0\r\n")
        .await;
    begins.send("SET k w\r\nEXEC\r\n").await;
    begins.expect("+QUEUED\r\n*1\r\n+OK\r\n").await;
}

#[tokio::test]
async fn what_a_busy_server_has_refused_is_never_executed() {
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
                answer(&mut client).await;
            }
            _ => {
                client.exchange("RESET\r\n", "+RESET\r\n").await;
            }
        }
        let value = "x".repeat(1 + n * 20_000);
        let set = format!(
            "*3\r\n$3\r\nSET\r\n$9\r\nrefused:{n}\r\n${}\r\n{value}\r\n",
            value.len()
        );
        client.send_as_it_is(set).await;
        client.expect_busy().await;
        clients.push(client);
    }
    end_script(&lab, &mut script).await;
    for mut client in clients {
        client.exchange("DBSIZE\r\n", ":0\r\n").await;
    }
}

#[tokio::test]
async fn a_script_that_is_sent_while_the_server_says_nothing_is_refused_once_it_does() {
    let lab = Lab::committing().await;
    let mut own = lab.client().await;
    own.send("SELECT 1\r\nEVAL return(1) 0\r\n").await;
    own.expect("+OK\r\n:1\r\n").await;
    let mut direct = lab.direct().await;
    direct.send("CONFIG SET busy-reply-threshold 500\r\n").await;
    direct.expect("+OK\r\n").await;
    // The server replies to no client until the threshold has passed.
    direct
        .send_as_it_is("*3\r\n$4\r\nEVAL\r\n$17\r\nwhile true do end\r\n$1\r\n0\r\n")
        .await;
    lab.env.sleep(Duration::from_millis(100)).await;
    own.send("EVAL return(1) 0\r\n").await;
    own.expect_busy().await;
    end_script(&lab, &mut direct).await;
    own.exchange("EVAL return(1) 0\r\n", ":1\r\n").await;
}

#[tokio::test]
async fn h11_a_script_can_be_ended_by_whoever_comes_with_hello() {
    let lab = Lab::committing().await;
    let mut script = keep_busy(&lab).await;
    for words in ["FUNCTION KILL", "SCRIPT KILL"] {
        // These are more clients than the proxy has spare connections.
        for _ in 0..5 {
            let mut other = lab.client().await;
            other.send("HELLO 3\r\nGET k\r\n").await;
            answer(&mut other).await;
            other.expect_busy().await;
        }
        let mut killer = lab.client().await;
        killer.send(format!("HELLO 3\r\n{words}\r\n")).await;
        answer(&mut killer).await;
        let told = killer.line().await;
        assert!(told == "+OK" || told.starts_with("-BUSY"), "{told}");
    }
    assert!(script.line().await.starts_with("-ERR Script killed by user"));
}

#[tokio::test]
async fn h25_a_script_that_has_written_and_says_that_the_server_is_busy_waits_for_its_commit() {
    let lab = Lab::new().await;
    lab.commit_all().await;
    let mut forges = lab.client().await;
    let forged = format!("redis.call('SET', 'k', 'v') return redis.error_reply('{BUSY}')");
    forges
        .send_as_it_is(format!(
            "*3\r\n$4\r\nEVAL\r\n${}\r\n{forged}\r\n$1\r\n0\r\n",
            forged.len()
        ))
        .await;
    forges.expect_silence().await;
    let mut script = keep_busy(&lab).await;
    let mut other = lab.client().await;
    other.send("GET k\r\n").await;
    other.expect_busy().await;
    forges.send_unanswered("GET k\r\n").await;
    end_script(&lab, &mut script).await;
    lab.env.sleep(Duration::from_millis(100)).await;
    forges.expect_silence().await;
    lab.commit_all().await;
    forges.expect_busy().await;
    forges.expect_busy().await;
}

#[test]
fn catches_a_script_that_is_believed() {
    assert_catches(
        "h25_a_script_that_has_written_and_says_that_the_server_is_busy_waits_for_its_commit",
        "h25_any_busy_is_the_servers",
    );
}

/// Loads an endless function through the proxy, and calls it directly on the server. Returns a client that has selected database 9, and the
/// two clients that loaded and called the function.
async fn keep_busy_with_a_function(lab: &Lab, is_committed: bool) -> (Client, [Client; 2]) {
    let (mut client, mut loader, mut caller) = (lab.client().await, lab.client().await, lab.direct().await);
    lab.commit_all().await;
    client.exchange("SELECT 9\r\n", "+OK\r\n").await;
    let library = "#!lua name=l\nredis.register_function('endless', function() while true do end end)";
    let load = format!(
        "*3\r\n$8\r\nFUNCTION\r\n$4\r\nLOAD\r\n${}\r\n{library}\r\n",
        library.len()
    );
    let before = lab.offset().await;
    loader.send_as_it_is(load).await;
    while lab.offset().await == before {}
    if is_committed {
        lab.commit_ever();
        loader.expect("$1\r\nl\r\n").await;
    }
    caller.send_as_it_is("FCALL endless 0\r\n").await;
    wait_until_busy(lab).await;
    client.send("PING\r\n").await;
    client.expect_busy().await;
    (client, [loader, caller])
}

#[tokio::test]
async fn function_stats_is_answered_while_a_function_keeps_the_server_busy() {
    let lab = Lab::new().await;
    let (mut client, _others) = keep_busy_with_a_function(&lab, true).await;
    client.send("FUNCTION STATS\r\n").await;
    client
        .expect("*4\r\n$14\r\nrunning_script\r\n*6\r\n$4\r\nname\r\n$7\r\nendless\r\n")
        .await;
}

#[tokio::test]
async fn function_stats_shows_no_uncommitted_function() {
    let lab = Lab::new().await;
    let (mut client, _others) = keep_busy_with_a_function(&lab, false).await;
    client.send_unanswered("FUNCTION STATS\r\n").await;
}
