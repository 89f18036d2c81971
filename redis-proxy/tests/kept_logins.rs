//! Tests the logins that kept clients bring along from a former master (H31). Each test acts as the proxy that keeps the clients.

use crate::fake_journal::{Client, Lab, TIMEOUT, call, eval_command};
use crate::logins::{lab_with_users, listed, run};
use crate::mode::use_dedicated_connections;
use futures_util::future::join_all;
use redoubt_env::planted::{assert_catches, patience};
use redoubt_resp::stream::encoded;
use redoubt_types::limits::SPARES_MAX;
use std::time::Duration;

/// Most of these clients find no spare connection.
const CLIENTS: usize = 10 * SPARES_MAX;
/// The last byte for a client that is closed on purpose.
const CLOSED: &str = "C";
/// No client opens its own connection sooner without need.
const OWN_CONNECTION_AFTER: Duration = Duration::from_millis(500);

fn arrays(lines: &[&str]) -> Vec<u8> {
    let array = |line: &&str| encoded(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
    lines.iter().flat_map(array).collect()
}

/// Passes the lab [`CLIENTS`] clients at once. Each has the `login`, and sends `command`.
async fn resume(lab: &Lab, login: &[&str], command: &str) -> Vec<Client> {
    let introduction = encoded(&[b"ECHO", b"REDOUBT-JOURNAL", b"holder 1 for a kept client"]);
    let opening = [&introduction[..], &arrays(&["ECHO REDOUBT-PASSED-ON-BY-A-CELL"])].concat();
    let open = async |_| {
        let mut client = lab.client().await;
        client.exchange(&opening, "+SAME-JOURNAL\r\n+OK\r\n").await;
        client
    };
    let (mut clients, login) = (join_all((0..CLIENTS).map(open)).await, arrays(login));
    let length = u32::try_from(login.len()).unwrap().to_be_bytes();
    for client in &mut clients {
        client
            .send_raw([&length[..], &login, &arrays(&[command])].concat())
            .await;
    }
    clients
}

async fn expect_all(clients: &mut [Client], reply: &str) {
    for client in clients {
        client.expect(reply).await;
    }
}

#[tokio::test]
async fn kept_clients_are_served_before_they_open_their_own_connections() {
    let (lab, mut admin) = lab_with_users().await;
    // No client may then share without a login, as on a server with a password.
    run(&mut admin, "ACL SETUSER default -echo").await;
    let login = ["AUTH a pw", "HELLO 3", "SELECT 2", "CLIENT SETNAME me"];
    let mut clients = resume(&lab, &login, "GET a").await;
    expect_all(&mut clients, "_\r\n").await;
    let own = ["name=me", "user=a", "db=2", "resp=3"];
    let early = listed(&mut admin, &own).await.len();
    assert!(early < CLIENTS, "{early}");
    let all_opened = async {
        while listed(&mut admin, &own).await.len() < CLIENTS {
            clients[0].exchange("GET a\r\n", "_\r\n").await;
        }
    };
    lab.env.timeout(patience(TIMEOUT), all_opened).await.unwrap();
    for client in &mut clients {
        client.exchange("GET a\r\nGET b\r\n", "_\r\n").await;
        client.expect_line("-NOPERM").await;
    }
}

#[tokio::test]
async fn a_kept_client_opens_its_connection_for_a_command_that_needs_one() {
    let (lab, _) = lab_with_users().await;
    let mut clients = resume(&lab, &["AUTH a pw"], "ACL WHOAMI").await;
    expect_all(&mut clients, "$1\r\na\r\n").await;
}

#[tokio::test]
async fn h11_kept_clients_of_another_database_are_answered_while_a_script_runs() {
    let (lab, _) = lab_with_users().await;
    let mut busy = lab.pinged_client().await;
    busy.send(eval_command("while true do end")).await;
    lab.wait_until_busy().await;
    let mut clients = resume(&lab, &["AUTH a pw", "SELECT 2"], "GET a").await;
    for client in &mut clients {
        client.expect_busy().await;
    }
    clients[0].exchange("SCRIPT KILL\r\n", "+OK\r\n").await;
    busy.expect("-ERR Script killed by user").await;
    clients[0]
        .exchange("MOVE a 2\r\n", "-ERR source and destination objects are the same")
        .await;
}

#[tokio::test]
async fn h31_a_revoked_login_does_not_join_a_group_that_has_it() {
    let (lab, mut admin) = lab_with_users().await;
    let mut early = resume(&lab, &["AUTH a pw"], "GET a").await;
    expect_all(&mut early, "$-1\r\n").await;
    run(&mut admin, "ACL SETUSER a resetpass >new").await;
    expect_all(&mut resume(&lab, &["AUTH a pw"], "SET a 1").await, CLOSED).await;
    assert_eq!(call(&mut admin, "GET a").await.as_str(), None);
}

#[test]
fn catches_a_kept_client_that_joins_without_a_check() {
    assert_catches(
        "kept_logins::h31_a_revoked_login_does_not_join_a_group_that_has_it",
        "h31_resumed_without_check",
    );
}

#[tokio::test]
async fn h31_a_kill_reaches_the_kept_clients_without_a_connection() {
    let (lab, mut admin) = lab_with_users().await;
    let began = lab.env.now();
    let mut clients = resume(&lab, &["AUTH a pw"], "GET a").await;
    expect_all(&mut clients, "$-1\r\n").await;
    run(&mut admin, "CLIENT KILL USER a").await;
    for client in &mut clients {
        client.send_ignoring_close(&arrays(&["QUIT"])).await;
        let rest = client.read_to_end().await;
        // A kill misses a client that is just opening its own connection.
        let may_be_missed = lab.env.now().since(began) >= OWN_CONNECTION_AFTER;
        assert!(!rest.starts_with(b"+OK") || may_be_missed, "{rest:?}");
    }
}

#[tokio::test]
async fn h31_a_proxy_without_shared_connections_repeats_the_login_too() {
    use_dedicated_connections();
    let (lab, mut admin) = lab_with_users().await;
    expect_all(
        &mut resume(&lab, &["AUTH a pw"], "ACL WHOAMI").await,
        "$1\r\na\r\n",
    )
    .await;
    expect_all(&mut resume(&lab, &["AUTH a wrong"], "SET a 1").await, CLOSED).await;
    assert_eq!(call(&mut admin, "GET a").await.as_str(), None);
}
