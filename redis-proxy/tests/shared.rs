//! Tests the client path with shared connections. A client stays on a shared connection until one of its commands needs a dedicated
//! connection.

use crate::fake_journal::{Client, Lab, QUIET_PERIOD, TIMEOUT, call, set_command};
use redoubt_env::planted::{assert_catches, patience};
use redoubt_proxy::upstream::Control;
use redoubt_test_server::{ensure, eventually};
use redoubt_types::limits::SPARES_MAX;
use std::time::Duration;

/// Counts the server's normal connections, including the proxy's own.
async fn connections(lab: &Lab) -> usize {
    let mut control = lab.server.control(&lab.env).await;
    let list = call(&mut control, "CLIENT LIST TYPE normal").await;
    list.as_str().unwrap().lines().count()
}

/// Waits until the server has fewer than `limit` normal connections.
async fn wait_for_fewer_connections(lab: &Lab, limit: usize) {
    let are_fewer = || async {
        let now = connections(lab).await;
        ensure(now < limit, format!("{now} are open"))
    };
    eventually(&format!("a drop below {limit} connections"), TIMEOUT, are_fewer).await;
}

/// Returns the id that the server gave to the proxy's shared connection.
pub(crate) async fn shared_connection_id(control: &mut Control) -> String {
    let list = call(control, "CLIENT LIST").await;
    let list = list.as_str().unwrap();
    let shared = list.lines().find(|l| l.contains("name=redoubt-shared")).unwrap();
    let id = shared.split(' ').next().unwrap();
    id.strip_prefix("id=").unwrap().to_owned()
}

#[test]
fn catches_replies_that_are_not_held() {
    assert_catches(
        "path::client_path::shared::a_reader_never_sees_uncommitted_data",
        "hold_no_hold",
    );
}

#[tokio::test]
async fn plain_clients_take_no_connection_of_the_server() {
    let lab = Lab::committing().await;
    let mut clients = Vec::new();
    for n in 0..50 {
        let mut client = lab.client().await;
        let commands = format!("WATCH k:{n}\r\nSET k:{n} {n}\r\n");
        client.exchange(&commands, "+OK\r\n+OK\r\n").await;
        clients.push(client);
    }
    assert!(connections(&lab).await >= 50, "they have bound themselves");
    clients.clear();
    for n in 0..50 {
        let mut client = lab.client().await;
        // Redis 7.0 does not know SETINFO. Its refusal leaves no state.
        client.send("CLIENT SETINFO LIB-NAME x\r\n").await;
        assert!(client.read_line().await.starts_with("-ERR unknown subcommand"));
        client
            .send(format!("SELECT 0\r\nCLIENT SETNAME me\r\nGET k:{n}\r\n"))
            .await;
        client
            .expect(format!("+OK\r\n+OK\r\n${}\r\n{n}\r\n", n.to_string().len()))
            .await;
        clients.push(client);
    }
    wait_for_fewer_connections(&lab, 10).await;
}

#[tokio::test]
async fn commands_stay_in_order_when_a_client_changes_connections() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    let (mut commands, mut replies) = (String::new(), String::new());
    let mut count = 0;
    for round in 0..40 {
        commands += "WATCH w\r\nMULTI\r\nINCR n\r\nEXEC\r\n";
        count += 1;
        replies += &format!("+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n:{count}\r\n");
        for _ in 0..round {
            commands += "INCR n\r\n";
            count += 1;
            replies += &format!(":{count}\r\n");
        }
        // Wait for the replies in some rounds, so that the client is idle and can return to the shared connection.
        if round % 3 == 0 {
            client.send(std::mem::take(&mut commands)).await;
            client.expect(std::mem::take(&mut replies)).await;
        }
    }
    client.exchange("UNWATCH\r\n", "+OK\r\n").await;
    lab.env.sleep(Duration::from_millis(50)).await;
    let before = connections(&lab).await;
    return_to_shared_once_more(&mut client).await;
    wait_for_fewer_connections(&lab, before).await;
}

#[tokio::test]
async fn a_pipeline_of_scripts_shares_its_batches_and_keeps_its_order() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    let scripts = "EVAL return(redis.call('INCR',KEYS[1])) 1 n\r\n".repeat(50);
    client
        .send(format!(
            "{scripts}EVAL redis.set_repl(0) 0\r\n{scripts}INCR n\r\n{scripts}"
        ))
        .await;
    for n in 1..=151 {
        if n == 51 {
            assert!(client.read_line().await.starts_with('-'));
        }
        client.expect(format!(":{n}\r\n")).await;
    }
    // Each batch ends with one `INFO`.
    let mut control = lab.server.control(&lab.env).await;
    let stats = call(&mut control, "INFO commandstats").await;
    let (_, info) = stats.as_str().unwrap().split_once("cmdstat_info:calls=").unwrap();
    let batches: u32 = info.split(',').next().unwrap().parse().unwrap();
    assert!(batches < 50, "{batches} batches");
}

/// Sends a HELLO. Returns the RESP version and the connection id from its reply.
pub(crate) async fn hello(client: &mut Client, words: &str) -> (u32, String) {
    client.send(format!("{words}\r\n")).await;
    let first = client.read_line().await;
    let items = match first.as_bytes()[0] {
        b'%' => 2 * first[1..].parse::<usize>().unwrap(),
        _ => first[1..].parse().unwrap(),
    };
    let mut flat = Vec::new();
    for _ in 0..items {
        let header = client.read_line().await;
        flat.push(match header.as_bytes()[0] {
            b'$' => client.read_line().await,
            b'*' => "[]".to_owned(),
            _ => header[1..].to_owned(),
        });
    }
    let field = |name: &str| flat[flat.iter().position(|f| f == name).unwrap() + 1].clone();
    (field("proto").parse().unwrap(), field("id"))
}

/// Sends enough plain commands, one by one, to return the client to a shared connection.
pub(crate) async fn return_to_shared(client: &mut Client) {
    for _ in 0..20 {
        client.exchange("PING\r\n", "+PONG\r\n").await;
    }
}

/// Works like [`return_to_shared`], for a client that has often moved. Such a client needs up to 16,384 plain commands.
async fn return_to_shared_once_more(client: &mut Client) {
    for _ in 0..17 {
        client
            .exchange("PING\r\n".repeat(1024), "+PONG\r\n".repeat(1024))
            .await;
    }
}

#[tokio::test]
async fn shared_clients_get_replies_in_their_own_resp_version() {
    let lab = Lab::committing().await;
    let mut old = lab.client().await;
    old.exchange("HSET h f 1\r\nGET none\r\n", ":1\r\n$-1\r\n").await;
    let mut clients = Vec::new();
    for n in 0..20 {
        let mut client = lab.client().await;
        assert_eq!(hello(&mut client, &format!("HELLO 3 SETNAME c{n}")).await.0, 3);
        client.send("CLIENT SETINFO LIB-NAME x\r\n").await;
        client.read_line().await;
        client.send("HGETALL h\r\nGET none\r\n").await;
        client.expect("%1\r\n$1\r\nf\r\n$1\r\n1\r\n_\r\n").await;
        return_to_shared(&mut client).await;
        clients.push(client);
    }
    wait_for_fewer_connections(&lab, 15).await;
    for client in &mut clients {
        client.send("HGETALL h\r\nGET none\r\n").await;
    }
    old.send("HGETALL h\r\nGET none\r\n").await;
    old.expect("*2\r\n$1\r\nf\r\n$1\r\n1\r\n$-1\r\n").await;
    for (n, client) in clients.iter_mut().enumerate() {
        client.expect("%1\r\n$1\r\nf\r\n$1\r\n1\r\n_\r\n").await;
        // CLIENT GETNAME needs a new dedicated connection. That connection starts with RESP2 and without a name, so the proxy must set
        // both.
        client.send("CLIENT GETNAME\r\nHGETALL h\r\n").await;
        let name = format!("c{n}");
        let replies = format!("${}\r\n{name}\r\n%1\r\n$1\r\nf\r\n$1\r\n1\r\n", name.len());
        client.expect(replies).await;
    }
    assert_eq!(lab.session.ended(), None);
}

#[tokio::test]
async fn a_client_may_change_its_version_of_resp_and_back() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    let mut ids = Vec::new();
    for _ in 0..3 {
        for (version, null_reply) in [(3, "_\r\n"), (2, "$-1\r\n")] {
            let (reported_version, id) = hello(&mut client, &format!("HELLO {version}")).await;
            assert_eq!(reported_version, version);
            ids.push(id);
            client.exchange("GET none\r\n", null_reply).await;
            return_to_shared_once_more(&mut client).await;
            lab.env.sleep(Duration::from_millis(50)).await;
            client.exchange("GET none\r\n", null_reply).await;
            // A refused HELLO changes nothing.
            client.send("HELLO 7\r\n").await;
            client.expect("-NOPROTO unsupported protocol version\r\n").await;
            return_to_shared_once_more(&mut client).await;
            client.exchange("GET none\r\n", null_reply).await;
        }
    }
    ids.dedup();
    assert_eq!(ids.len(), 6, "it did not share in between: {ids:?}");
}

#[tokio::test]
async fn a_clients_name_moves_to_its_dedicated_connection() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    client
        .send("CLIENT SETNAME first\r\nCLIENT SETNAME me\r\nCLIENT GETNAME\r\n")
        .await;
    client.expect("+OK\r\n+OK\r\n$2\r\nme\r\n").await;
}

#[tokio::test]
async fn a_new_password_applies_to_new_clients_once_the_shared_connection_is_ended() {
    let lab = Lab::committing().await;
    let before = connections(&lab).await;
    let _first = lab.pinged_client().await;
    let mut control = lab.server.control(&lab.env).await;
    // Wait for the shared connection, the spares, and this test's own connection.
    let spares = async {
        while connections(&lab).await < before + SPARES_MAX + 2 {
            lab.env.sleep(Duration::from_millis(10)).await;
        }
    };
    lab.env.timeout(patience(TIMEOUT), spares).await.unwrap();
    let id = shared_connection_id(&mut control).await;
    let mut direct = lab.direct_client().await;
    let commands = format!("CONFIG SET requirepass secret\r\nCLIENT KILL ID {id}\r\n");
    direct.send(commands).await;
    direct.expect("+OK\r\n:1\r\n").await;

    // WATCH needs a dedicated connection.
    let mut late = lab.client().await;
    late.exchange("WATCH key\r\n", "-NOAUTH").await;
}

#[tokio::test]
async fn a_client_with_inline_commands_keeps_its_dedicated_connection() {
    let lab = Lab::committing().await;
    let before = connections(&lab).await;
    let mut client = lab.client().await;
    for _ in 0..40 {
        client.send_raw("GET k\r\n").await;
        client.expect("$-1\r\n").await;
    }
    lab.env.sleep(Duration::from_millis(50)).await;
    assert!(connections(&lab).await > before);
    for _ in 0..40 {
        client.exchange("GET k\r\n", "$-1\r\n").await;
    }
}

#[tokio::test]
async fn the_servers_idle_timeout_spares_the_shared_connection() {
    let lab = Lab::committing().await;
    let mut control = lab.server.control(&lab.env).await;
    let mut shared = async || {
        let list = call(&mut control, "CLIENT LIST").await;
        let list = list.as_str().unwrap().to_owned();
        let line = list.lines().find(|l| l.contains("name=redoubt-shared"));
        line.map(|l| l.split(' ').next().unwrap().to_owned())
    };
    let _client = lab.pinged_client().await;
    let before = shared().await;
    assert!(before.is_some());
    let mut other = lab.server.control(&lab.env).await;
    call(&mut other, "CONFIG SET timeout 5").await;
    // A server checks each client for the idle timeout about once a second. The test asks every 2 s, so that its own connection does not
    // reach that timeout.
    for _ in 0..4 {
        lab.env.sleep(Duration::from_secs(2)).await;
        assert_eq!(shared().await, before);
    }
}

#[tokio::test]
async fn a_lost_connection_closes_only_clients_that_await_replies() {
    let lab = Lab::committing().await;
    let (mut idle, mut waiting) = (lab.client().await, lab.client().await);
    idle.exchange("SET k v\r\n", "+OK\r\n").await;
    let mut control = lab.server.control(&lab.env).await;
    call(&mut control, "CLIENT PAUSE 600000 WRITE").await;
    waiting.send_unanswered("SET k w\r\n").await;
    call(&mut control, "CLIENT KILL TYPE normal").await;
    call(&mut control, "CLIENT UNPAUSE").await;
    waiting.expect_end().await;
    idle.exchange("GET k\r\n", "$1\r\nv\r\n").await;
    assert_eq!(lab.session.ended(), None);
}

#[tokio::test]
async fn hostile_neighbours_change_nothing_for_the_others() {
    let lab = Lab::committing().await;
    let bad: [&[u8]; 6] = [
        b"*1\r\n$x\r\n",
        b"*2\r\n$3\r\nGET\r\n$1\r\nkk\r\n",
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100\r\nhalf of it",
        b"\x00\xff\x00\r\n*1\r\n$8\r\nFLUSHALL",
        b"*1\r\n$4\r\nPING\r\n*-7\r\n*1\r\n$1",
        b"*2\r\n$4\r\nECHO\r\n$20\r\n\r\n*1\r\n$8\r\nFLUSHDB\r\n\r\n*",
    ];
    let mut good = lab.client().await;
    for round in 0..50usize {
        let mut neighbour = lab.client().await;
        neighbour.send_raw(bad[round % bad.len()]).await;
        good.send(format!("SET k {round}\r\nGET k\r\nINCR n\r\n")).await;
        let len = round.to_string().len();
        good.expect(format!("+OK\r\n${len}\r\n{round}\r\n:{}\r\n", round + 1))
            .await;
    }
}

#[tokio::test]
async fn a_client_beyond_the_dedicated_limit_gets_an_error() {
    let lab = Lab::with(|o| o.dedicated_max = 1).await;
    lab.commit_forever();
    let (mut first, mut second) = (lab.client().await, lab.client().await);
    first.exchange("WATCH k\r\n", "+OK\r\n").await;
    second.send("WATCH k\r\n").await;
    assert_eq!(
        second.read_to_end().await,
        b"-ERR max number of clients reached\r\n"
    );
    drop((first, second));
    lab.wait_for_clients(0).await;
    let mut third = lab.client().await;
    third.exchange("WATCH k\r\n", "+OK\r\n").await;
}

#[tokio::test]
async fn a_connection_error_never_appears_among_a_clients_replies() {
    let lab = Lab::with(|o| o.dedicated_max = 0).await;
    lab.commit_forever();
    let mut client = lab.client().await;
    let value = "v".repeat(60_000);
    client.send_raw(set_command("k", &value)).await;
    client.expect("+OK\r\n").await;
    let reply = format!("$60000\r\n{value}\r\n");
    // The unread replies exceed the socket buffers. The client must then move to a dedicated connection, but none is allowed.
    client
        .send_raw("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".repeat(1200))
        .await;
    lab.env.sleep(QUIET_PERIOD).await;
    let got = client.read_to_end().await;
    let whole = reply.repeat(got.len() / reply.len() + 1);
    assert!(got.len() < 1200 * reply.len(), "it was not closed");
    assert!(
        whole.as_bytes().starts_with(&got),
        "something else than its answers came"
    );
}

#[tokio::test]
async fn every_thread_takes_plain_clients_when_the_server_takes_no_more_connections() {
    let lab = Lab::with_threads().await;
    lab.commit_forever();
    let mut control = lab.server.control(&lab.env).await;
    let all_connected = async {
        loop {
            let list = call(&mut control, "CLIENT LIST").await;
            if list.as_str().unwrap().matches("name=redoubt-shared").count() == 3 {
                break;
            }
        }
    };
    lab.env.timeout(patience(TIMEOUT), all_connected).await.unwrap();
    let full = call(&mut control, "CONFIG SET maxclients 1").await;
    assert_eq!(full.as_error(), None);
    for mut client in [lab.client().await, lab.client().await, lab.client().await] {
        client.exchange("SET k v\r\n", "+OK\r\n").await;
    }
}

#[tokio::test]
async fn a_script_requests_no_barrier_when_sharing_is_impossible() {
    let lab = Lab::with(|o| o.barrier_failing_max = QUIET_PERIOD).await;
    lab.commit_forever();
    let mut direct = lab.direct_client().await;
    direct.exchange("ACL SETUSER default -echo\r\n", "+OK\r\n").await;
    let (mut first, mut client) = (lab.client().await, lab.client().await);
    first.exchange("PING\r\n", "+PONG\r\n").await;
    lab.env.sleep(QUIET_PERIOD).await;
    client.exchange("EVAL return(1) 0\r\n", ":1\r\n").await;
    lab.env.sleep(4 * QUIET_PERIOD).await;
    assert_eq!(lab.session.ended(), None);
}
