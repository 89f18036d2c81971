//! Tests which commands the client path refuses, and how. The server is real, and gives its usual replies.

use crate::fake_journal::Lab;

async fn refusals_come_in_their_place_in_a_pipeline() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    client
        .send("INCR n\r\nREPLICAOF NO ONE\r\nINCR n\r\nCONFIG REWRITE\r\nINCR n\r\n")
        .await;
    client
        .expect_line(":1\r\n-ERR REPLICAOF is refused by Redoubt: ")
        .await;
    client
        .expect_line(":2\r\n-ERR CONFIG REWRITE is refused by Redoubt: ")
        .await;
    client.expect(":3\r\n").await;
}

async fn a_refused_command_with_the_wrong_number_of_arguments_gets_the_servers_error() {
    let lab = Lab::committing().await;
    let (mut direct, mut client) = (lab.direct_client().await, lab.client().await);
    // The proxy needs the server's command table to check the number of arguments, so wait until the proxy has read the table. `SELECT 1`
    // moves this client to a dedicated connection, and the first reply on such a connection arrives only after the table has been read.
    let mut first = lab.client().await;
    first.exchange("SELECT 1\r\nINCR n\r\n", "+OK\r\n:1\r\n").await;
    for command in [
        "SLAVEOF x x x",
        "replicaof no",
        "MIGRATE",
        "MIGRATE h 1 k 0",
        "PSYNC ?",
        "SYNC x",
        "CONFIG REWRITE x",
        "CONFIG SET repl-timeout",
        "MODULE LOAD",
        "module unload a b",
        "ACL LOAD x",
        "SCRIPT DEBUG SYNC x",
        "EVAL redis.set_repl(0)",
    ] {
        direct.send(format!("{command}\r\n")).await;
        client.send(format!("{command}\r\n")).await;
        let error = direct.read_line().await;
        assert!(
            error.starts_with("-ERR wrong number of arguments"),
            "{command}: {error}"
        );
        assert_eq!(client.read_line().await, error, "{command}");
    }
    for command in [
        "SLAVEOF x x",
        "MIGRATE h 1 k 0 1",
        "MIGRATE h 1 k 0 1 COPY",
        "SYNC",
        "MODULE LOAD x",
    ] {
        client.send(format!("{command}\r\n")).await;
        assert!(
            client.read_line().await.contains("is refused by Redoubt"),
            "{command}"
        );
    }
}

async fn all_arguments_of_a_long_command_are_inspected() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    let harmless = "CONFIG SET maxmemory-samples 6 lfu-log-factor 11 hz 11 slowlog-max-len 100 \
                    list-max-listpack-size 5 set-max-intset-entries 100";
    client
        .send(format!(
            "{harmless}\r\n{harmless} repl-timeout 9\r\nCONFIG GET repl-timeout\r\nACL DELUSER a b c d e f g h\r\n\
             ACL DELUSER a b c d e f g h default\r\n"
        ))
        .await;
    client
        .expect_line("+OK\r\n-ERR CONFIG SET of this parameter is refused by Redoubt: ")
        .await;
    client
        .expect("*2\r\n$12\r\nrepl-timeout\r\n$2\r\n60\r\n:0\r\n-ERR ACL LOAD, or a change of a user ")
        .await;
}

async fn an_rdb_download_is_refused_with_advice() {
    let lab = Lab::committing().await;
    let address = lab.addr.clone();
    let (_, port) = address.rsplit_once(':').unwrap();
    let file = tempfile::tempdir().unwrap();
    let cli = tokio::process::Command::new("redis-cli")
        .args(["-p", port, "--rdb"])
        .arg(file.path().join("dump.rdb"))
        .output();
    let output = cli.await.unwrap();
    let text = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(
        !output.status.success() && text.contains("`redoubt export` writes an RDB file"),
        "{text}"
    );
}

async fn a_refused_command_aborts_a_transaction() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    client
        .send("MULTI\r\nSET k v\r\nSHUTDOWN\r\nEXEC\r\nGET k\r\n")
        .await;
    client
        .expect_line("+OK\r\n+QUEUED\r\n-ERR SHUTDOWN is refused by Redoubt: ")
        .await;
    client
        .expect("-EXECABORT Transaction discarded because of previous errors.\r\n$-1\r\n")
        .await;
}

async fn refusals_keep_silent_where_the_client_wants_no_replies() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    client
        .send(
            "CLIENT REPLY OFF\r\nSHUTDOWN\r\nSET k v\r\nWAIT 1 0\r\nCLIENT REPLY ON\r\nGET k\r\nSHUTDOWN\r\n",
        )
        .await;
    client
        .expect("+OK\r\n$1\r\nv\r\n-ERR SHUTDOWN is refused by Redoubt: ")
        .await;
}

async fn resp3_passes_and_is_refused_alike() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    client.exchange("HELLO 3\r\n", "%7\r\n").await;
    while client.read_line().await != "modules" {}
    client.expect("*0\r\n").await;
    client
        .send("HSET h f v\r\nHGETALL h\r\nPSYNC ? -1\r\nGET none\r\n")
        .await;
    client
        .expect_line(":1\r\n%1\r\n$1\r\nf\r\n$1\r\nv\r\n-ERR PSYNC is refused by Redoubt: ")
        .await;
    client.expect("_\r\n").await;
}

async fn a_protocol_error_matches_the_servers_and_follows_held_replies() {
    let lab = Lab::new().await;
    let long = "1".repeat(70_000);
    for bad in [
        "*1\r\n+oops\r\n".to_owned(),
        "*x\r\n".to_owned(),
        "*9999999999\r\n".to_owned(),
        "*1\r\n$x\r\n".to_owned(),
        "*2\r\n$3\r\nGET\r\n$-4\r\n".to_owned(),
        "*1\r\n$99999999999\r\n".to_owned(),
        "GET \"k\r\n".to_owned(),
        format!("*{long}"),
        format!("*1\r\n${long}"),
        long.clone(),
    ] {
        let (mut direct, mut client) = (lab.direct_client().await, lab.client().await);
        direct.send_raw(&bad).await;
        let error = direct.read_to_end().await;
        assert!(error.starts_with(b"-ERR Protocol error"), "{error:?}");
        lab.write(&mut client, "SET k v\r\n").await;
        client.send_raw(&bad).await;
        client.expect_silence().await;
        lab.commit_all().await;
        let got = client.read_to_end().await;
        let want = [b"+OK\r\n", &error[..]].concat();
        assert_eq!(String::from_utf8_lossy(&got), String::from_utf8_lossy(&want));
    }
}

async fn a_protocol_error_within_a_large_command_executes_nothing_of_it() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    let value = "x".repeat(200_000);
    let commands = format!("INCR n\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$200000\r\n{value}!!");
    client.send(commands).await;
    assert_eq!(
        client.read_to_end().await,
        b":1\r\n-ERR Protocol error: invalid bulk length\r\n"
    );
    let mut client = lab.client().await;
    client.exchange("EXISTS k\r\n", ":0\r\n").await;
}

async fn a_client_beyond_the_limit_gets_an_error() {
    let lab = Lab::with(|o| o.clients_max = 1).await;
    let client = lab.pinged_client().await;
    let mut second = lab.client().await;
    assert_eq!(
        second.read_to_end().await,
        b"-ERR max number of clients reached\r\n"
    );
    drop(client);
    lab.wait_for_clients(0).await;
    let _third = lab.pinged_client().await;
}

crate::mode::in_both_modes! {
    refusals_come_in_their_place_in_a_pipeline,
    a_refused_command_with_the_wrong_number_of_arguments_gets_the_servers_error,
    all_arguments_of_a_long_command_are_inspected,
    an_rdb_download_is_refused_with_advice,
    a_refused_command_aborts_a_transaction,
    refusals_keep_silent_where_the_client_wants_no_replies,
    resp3_passes_and_is_refused_alike,
    a_protocol_error_matches_the_servers_and_follows_held_replies,
    a_protocol_error_within_a_large_command_executes_nothing_of_it,
    a_client_beyond_the_limit_gets_an_error,
}
