//! Tests the shared connections of clients that log in or select a database (H31).

use crate::fake_journal::{Client, Lab, TIMEOUT, call};
use redoubt_env::planted::{assert_catches, patience};
use redoubt_proxy::upstream::Control;
use redoubt_types::limits::GROUPS_MAX;
use std::time::Duration;

const OK: &str = "+OK\r\n";

/// Starts a lab with the users `a` and `b`, which may use only the keys that begin with their names. Also returns a direct connection.
pub(crate) async fn lab_with_users() -> (Lab, Control) {
    let lab = Lab::committing().await;
    let mut admin = lab.server.control(&lab.env).await;
    run(&mut admin, "ACL SETUSER a on >pw ~a* +@all").await;
    run(&mut admin, "ACL SETUSER b on >pw ~b* +@all").await;
    (lab, admin)
}

pub(crate) async fn run(admin: &mut Control, command: &str) {
    assert_eq!(call(admin, command).await.as_error(), None, "{command}");
}

/// Connects a client that sends `commands`. The server must answer each of them with `OK`.
async fn client_after(lab: &Lab, commands: &str) -> Client {
    let mut client = lab.client().await;
    client
        .exchange(commands, OK.repeat(commands.lines().count()))
        .await;
    client
}

/// Returns the lines of `CLIENT LIST` that contain all `words`.
pub(crate) async fn listed(admin: &mut Control, words: &[&str]) -> Vec<String> {
    let list = call(admin, "CLIENT LIST").await;
    let has_words = |line: &&str| {
        words
            .iter()
            .all(|word| line.split(' ').any(|field| field == *word))
    };
    list.as_str()
        .unwrap()
        .lines()
        .filter(has_words)
        .map(str::to_owned)
        .collect()
}

/// Sends plain commands until the client uses a shared connection. The server then gets no `PING` as their receipt.
async fn join(lab: &Lab, admin: &mut Control, client: &mut Client) {
    let joined = async {
        loop {
            client.exchange("CLIENT SETNAME joining\r\n", OK).await;
            ping(client, 20).await;
            let before = ping_count(admin).await;
            client.exchange("ECHO x\r\n", "$1\r\nx\r\n").await;
            if ping_count(admin).await == before {
                break;
            }
        }
        client.exchange("CLIENT SETNAME joined\r\n", OK).await;
        ping(client, 20).await;
    };
    // This wait must be shorter than the pause after a refused login.
    lab.env.timeout(3 * TIMEOUT, joined).await.unwrap();
}

async fn ping_count(admin: &mut Control) -> u64 {
    let stats = call(admin, "INFO commandstats").await;
    let (_, calls) = stats.as_str().unwrap().split_once("cmdstat_ping:calls=").unwrap();
    calls.split(',').next().unwrap().parse().unwrap()
}

async fn ping(client: &mut Client, times: usize) {
    for _ in 0..times {
        client.exchange("PING\r\n", "+PONG\r\n").await;
    }
}

/// Sends plain commands until the server has refused something, and then enough commands to join a group if there were one.
async fn ping_past_refusal(lab: &Lab, admin: &mut Control, client: &mut Client) {
    let refused = async {
        while call(admin, "ACL LOG").await.as_array().unwrap().is_empty() {
            ping(client, 1).await;
        }
    };
    lab.env.timeout(patience(TIMEOUT), refused).await.unwrap();
    ping(client, 200).await;
}

#[tokio::test]
async fn h31_each_client_keeps_its_own_rights() {
    let (lab, mut admin) = lab_with_users().await;
    let mut a = client_after(&lab, "AUTH a pw\r\n").await;
    let mut b = client_after(&lab, "AUTH b pw\r\n").await;
    b.send("AUTH a wrong\r\n").await;
    b.expect_line("-WRONGPASS").await;
    join(&lab, &mut admin, &mut a).await;
    join(&lab, &mut admin, &mut b).await;
    for (client, own, other) in [(&mut a, "a", "b"), (&mut b, "b", "a")] {
        client
            .exchange(format!("SET {own} 1\r\nGET {other}\r\n"), OK)
            .await;
        client.expect_line("-NOPERM").await;
    }
    a.exchange("AUTH b pw\r\n", OK).await;
    join(&lab, &mut admin, &mut a).await;
    a.exchange("GET b\r\nGET a\r\n", "$1\r\n1\r\n-NOPERM").await;
    assert_eq!(
        listed(&mut admin, &["name=redoubt-shared", "user=b"]).await.len(),
        1
    );
}

#[test]
fn catches_a_client_in_another_users_group() {
    assert_catches("logins::h31_each_client_keeps_its_own_rights", "h31_any_group");
}

#[tokio::test]
async fn h31_a_client_whose_password_is_gone_keeps_its_own_connection() {
    let (lab, mut admin) = lab_with_users().await;
    let mut a = client_after(&lab, "AUTH a pw\r\n").await;
    run(&mut admin, "ACL SETUSER a resetpass >new").await;
    ping_past_refusal(&lab, &mut admin, &mut a).await;
    a.exchange("SET a 1\r\nGET b\r\n", "+OK\r\n-NOPERM").await;
}

#[test]
fn catches_a_group_whose_login_was_refused() {
    assert_catches(
        "logins::h31_a_client_whose_password_is_gone_keeps_its_own_connection",
        "h31_refused_login_is_shared",
    );
}

#[tokio::test]
async fn h31_changes_to_a_user_apply_as_on_a_plain_server() {
    let (lab, mut admin) = lab_with_users().await;
    let mut a = client_after(&lab, "AUTH a pw\r\n").await;
    join(&lab, &mut admin, &mut a).await;
    run(&mut admin, "ACL SETUSER a -set off resetpass").await;
    a.exchange("GET a\r\nSET a 1\r\n", "$-1\r\n").await;
    a.expect_line("-NOPERM").await;
    a.exchange("ACL WHOAMI\r\n", "$1\r\na\r\n").await;
    join(&lab, &mut admin, &mut a).await;
    lab.client().await.exchange("AUTH a pw\r\n", "-WRONGPASS").await;
    run(&mut admin, "ACL DELUSER a").await;
    a.expect_end().await;

    let mut b = client_after(&lab, "AUTH b pw\r\n").await;
    join(&lab, &mut admin, &mut b).await;
    lab.client()
        .await
        .exchange("CLIENT KILL USER b\r\n", ":2\r\n")
        .await;
    b.expect_end().await;
}

#[tokio::test]
async fn a_kill_affects_only_the_client_whose_connection_it_names() {
    let (lab, mut admin) = lab_with_users().await;
    let mut first = client_after(&lab, "AUTH a pw\r\n").await;
    let mut second = client_after(&lab, "AUTH a pw\r\n").await;
    join(&lab, &mut admin, &mut first).await;
    let kill = |lines: Vec<String>| format!("CLIENT KILL ID {}", &lines[0].split(' ').next().unwrap()[3..]);
    // Find the connection before `second` gets the same name. The proxy opens connections ahead, so their order is not the clients' order.
    let own = kill(listed(&mut admin, &["name=joined"]).await);
    join(&lab, &mut admin, &mut second).await;
    let shared = kill(listed(&mut admin, &["name=redoubt-shared", "user=a"]).await);
    run(&mut admin, &own).await;
    first.expect_end().await;
    ping(&mut second, 1).await;
    run(&mut admin, &shared).await;
    second.expect_silence().await;
    join(&lab, &mut admin, &mut second).await;
}

#[tokio::test]
async fn clients_keep_their_database_and_resp_version() {
    let (lab, mut admin) = lab_with_users().await;
    let mut one = client_after(&lab, "SELECT 1\r\nSET a 1\r\n").await;
    let mut three = lab.client().await;
    assert_eq!(
        crate::shared::hello(&mut three, "HELLO 3 AUTH a pw SETNAME me")
            .await
            .0,
        3
    );
    join(&lab, &mut admin, &mut one).await;
    join(&lab, &mut admin, &mut three).await;
    one.exchange("GET a\r\nSELECT 0\r\nGET a\r\n", "$1\r\n1\r\n+OK\r\n$-1\r\n")
        .await;
    three.exchange("GET a\r\nSELECT 1\r\n", "_\r\n+OK\r\n").await;
    join(&lab, &mut admin, &mut three).await;
    three
        .exchange(
            "GET a\r\nMULTI\r\nGET a\r\nGET a2\r\nEXEC\r\n",
            "$1\r\n1\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n$1\r\n1\r\n_\r\n",
        )
        .await;
}

#[tokio::test]
async fn a_user_without_the_barriers_commands_stays_dedicated() {
    let (lab, mut admin) = lab_with_users().await;
    run(&mut admin, "ACL SETUSER a -info").await;
    let mut a = client_after(&lab, "AUTH a pw\r\n").await;
    ping_past_refusal(&lab, &mut admin, &mut a).await;
    a.exchange("SET a 1\r\n", OK).await;
    assert_eq!(listed(&mut admin, &["user=a"]).await.len(), 1);
}

#[tokio::test]
async fn h31_replies_wait_for_their_commit_when_the_user_loses_the_barriers_commands() {
    for right in ["-info", "-echo"] {
        let lab = Lab::new().await;
        let mut admin = lab.server.control(&lab.env).await;
        run(&mut admin, "ACL SETUSER a on >pw ~* +@all").await;
        let mut a = client_after(&lab, "AUTH a pw\r\n").await;
        join(&lab, &mut admin, &mut a).await;
        run(&mut admin, &format!("ACL SETUSER a {right}")).await;
        lab.write(&mut a, "INCR a\r\n").await;
        a.expect_silence().await;
        lab.commit_forever();
        a.expect(":1\r\n").await;
        a.exchange("INCR a\r\n", ":2\r\n").await;
        assert_eq!(lab.session.ended(), None);
    }
}

#[tokio::test]
async fn h21_a_client_that_has_logged_in_gets_clean_reads() {
    let mut lab = Lab::new().await;
    lab.begin_capture().await;
    let mut admin = lab.server.control(&lab.env).await;
    run(&mut admin, "ACL SETUSER a on >pw ~* +@all").await;
    let mut reader = client_after(&lab, "AUTH a pw\r\nSELECT 1\r\n").await;
    let mut writer = client_after(&lab, "SELECT 1\r\n").await;
    join(&lab, &mut admin, &mut reader).await;
    lab.write(&mut writer, "SET dirty 1\r\n").await;
    reader.exchange("GET clean\r\n", "$-1\r\n").await;
    reader.send_unanswered("GET dirty\r\n").await;
    lab.commit_all().await;
    reader.expect("$1\r\n1\r\n").await;
}

#[tokio::test]
async fn the_servers_timeout_closes_only_idle_clients() {
    let (lab, mut admin) = lab_with_users().await;
    let mut active = client_after(&lab, "AUTH a pw\r\n").await;
    let mut idle = client_after(&lab, "AUTH a pw\r\n").await;
    join(&lab, &mut admin, &mut active).await;
    join(&lab, &mut admin, &mut idle).await;
    run(&mut admin, "CONFIG SET timeout 2").await;
    while listed(&mut admin, &["name=joined"]).await.len() == 2 {
        ping(&mut active, 1).await;
        lab.env.sleep(Duration::from_millis(50)).await;
    }
    idle.expect_end().await;
    active.exchange("ACL WHOAMI\r\n", "$1\r\na\r\n").await;
}

#[tokio::test]
async fn the_number_of_groups_is_bounded() {
    let (lab, mut admin) = lab_with_users().await;
    run(&mut admin, "ACL SETUSER a nopass").await;
    let mut clients = Vec::new();
    for n in 0..GROUPS_MAX + 2 {
        let mut client = client_after(&lab, &format!("AUTH a pw{n}\r\n")).await;
        if n < GROUPS_MAX {
            join(&lab, &mut admin, &mut client).await;
        } else {
            ping(&mut client, 100).await;
        }
        clients.push(client);
    }
    assert_eq!(
        listed(&mut admin, &["name=redoubt-shared", "user=a"]).await.len(),
        GROUPS_MAX
    );
}
