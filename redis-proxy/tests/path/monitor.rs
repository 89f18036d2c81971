//! MONITOR shows the clients' commands, and none of the proxy's own.

use crate::fake_journal::{Client, Lab, QUIET_PERIOD, call, set_command};
use std::time::Duration;

/// Reads the next line of MONITOR, and returns its command.
async fn read_monitored_command(monitor: &mut Client) -> String {
    let line = monitor.read_line().await;
    let (_, command) = line.split_once("] ").unwrap_or_else(|| panic!("{line}"));
    command.to_owned()
}

async fn monitor(lab: &Lab) -> Client {
    let mut monitor = lab.client().await;
    monitor.exchange("MONITOR\r\n", "+OK\r\n").await;
    monitor
}

async fn monitor_shows_client_commands_and_hides_the_proxys() {
    let lab = Lab::committing().await;
    let mut watching = monitor(&lab).await;
    for round in 0..3 {
        // Open a client connection and send commands, so that the proxy sends the server commands of its own, which `MONITOR` must hide.
        // The proxy sends commands to check each new dedicated connection, and a barrier (a query for the stream offset) for each reply.
        let mut client = lab.client().await;
        client
            .send(format!(
                "SET k {round}\r\nMIGRATE h 1 k 0 1\r\nGET k\r\nINFO replication\r\n\
                 SHUTDOWN\r\nPING\r\nWAIT 1 0\r\n"
            ))
            .await;
        client.expect_line("+OK\r\n-ERR MIGRATE is refused").await;
        client.expect(format!("$1\r\n{round}\r\n$")).await;
        let mut left: usize = client.read_line().await.parse().unwrap();
        while left > 0 {
            left -= client.read_line().await.len() + 2;
        }
        client.expect_line("\r\n-ERR SHUTDOWN is refused").await;
        client.expect("+PONG\r\n:1\r\n").await;
        client.send("CLIENT SETNAME me\r\nGET k\r\nQUIT\r\n").await;
        client.expect(format!("+OK\r\n$1\r\n{round}\r\n+OK\r\n")).await;
        client.expect_end().await;
        for want in [
            format!("\"SET\" \"k\" \"{round}\""),
            "\"GET\" \"k\"".to_owned(),
            "\"INFO\" \"replication\"".to_owned(),
            "\"PING\"".to_owned(),
            "\"WAIT\" \"1\" \"0\"".to_owned(),
            "\"CLIENT\" \"SETNAME\" \"me\"".to_owned(),
            "\"GET\" \"k\"".to_owned(),
            "\"QUIT\"".to_owned(),
        ] {
            assert_eq!(read_monitored_command(&mut watching).await, want);
        }
    }
    watching.expect_silence().await;
}

async fn an_idle_monitor_causes_no_barriers() {
    let lab = Lab::committing().await;
    let (mut watching, mut other) = (monitor(&lab).await, monitor(&lab).await);
    let mut control = lab.server.control(&lab.env).await;
    call(&mut control, "CONFIG RESETSTAT").await;
    lab.env.sleep(Duration::from_millis(300)).await;
    let stats = call(&mut control, "INFO commandstats").await;
    assert!(!stats.as_str().unwrap().contains("cmdstat_info"), "{stats:?}");
    // The server reports each barrier in a MONITOR line, which the proxy hides. If such a line caused another barrier, the barriers would
    // never stop. So send one command from each monitor, and check that only a few barriers follow.
    for watching in [&mut watching, &mut other] {
        watching.exchange("PING\r\n", "+").await;
    }
    lab.env.sleep(QUIET_PERIOD).await;
    let stats = call(&mut control, "INFO commandstats").await;
    let calls = stats.as_str().unwrap().split("cmdstat_info:calls=").nth(1);
    let calls: u64 = calls.unwrap().split(',').next().unwrap().parse().unwrap();
    assert!((1..=20).contains(&calls), "{calls} fences");
}

async fn monitor_ends_with_reset_and_shows_large_commands_whole() {
    let lab = Lab::committing().await;
    let mut watching = monitor(&lab).await;
    let mut client = lab.client().await;
    let value = "v".repeat(300_000);
    client.send(set_command("k", &value)).await;
    client.expect("+OK\r\n").await;
    assert_eq!(
        read_monitored_command(&mut watching).await,
        format!("\"SET\" \"k\" \"{value}\"")
    );
    watching.send("RESET\r\n").await;
    while watching.read_line().await != "+RESET" {}
    client.exchange("GET k\r\n", "$300000\r\n").await;
    watching.expect_silence().await;
    watching.exchange("ECHO me\r\n", "$2\r\nme\r\n").await;
}

crate::mode::in_both_modes! {
    monitor_shows_client_commands_and_hides_the_proxys,
    an_idle_monitor_causes_no_barriers,
    monitor_ends_with_reset_and_shows_large_commands_whole,
}
