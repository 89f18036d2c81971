//! Tests the program's flags, signals and exit codes.

use crate::common::journal::FakeJournal;
use crate::common::redis::Redis;
use redoubt_env::ports::free_port;
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::{Child, Command};

fn start(args: &[&str]) -> Child {
    Command::new(env!("CARGO_BIN_EXE_redoubt-replay"))
        // The fake journal has no settings.
        .arg("--allow-no-login")
        .args(args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

async fn wait_for_exit(child: Child) -> (Output, String) {
    let output = tokio::time::timeout(Duration::from_secs(10), child.wait_with_output()).await;
    let output = output.expect("the program goes on").unwrap();
    let log = String::from_utf8_lossy(&output.stderr).into_owned();
    (output, log)
}

#[tokio::test]
async fn a_port_in_use_is_a_clear_error() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let (output, log) = wait_for_exit(start(&["--listen", &address, "--endpoints", "127.0.0.1:1"])).await;
    assert!(!output.status.success());
    assert!(log.contains(&format!("can't listen on {address}")), "{log}");
}

#[tokio::test]
async fn a_missing_endpoints_flag_is_named_in_the_error() {
    let mut program = Command::new(env!("CARGO_BIN_EXE_redoubt-replay"));
    let output = program.env_remove("REDOUBT_ENDPOINTS").output().await.unwrap();
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("--endpoints"));
}

#[tokio::test]
async fn the_replay_serves_until_a_signal_and_then_stops_at_once() {
    let (journal, node) = FakeJournal::promoted().await;
    let tail = journal.append(&[&["SELECT", "0"], &["SET", "k", "v"]]);
    for signal in [Signal::TERM, Signal::INT] {
        let port = free_port().to_string();
        let program = start(&[
            "--listen",
            &format!("127.0.0.1:{port}"),
            "--endpoints",
            &node.endpoint,
        ]);
        let redis = Redis::start(&["--replicaof", &format!("127.0.0.1 {port}")]).await;
        redis.wait_for_offset(tail).await;
        assert_eq!(redis.call(&["GET", "k"]).await, "v");
        let pid = Pid::from_raw(program.id().unwrap() as i32).unwrap();
        kill_process(pid, signal).unwrap();
        let (output, log) = wait_for_exit(program).await;
        assert!(output.status.success(), "{log}");
        assert_eq!(log.matches("full sync").count(), 1, "{log}");
    }
}

#[tokio::test]
async fn a_port_beyond_loopback_needs_a_password_or_consent() {
    // `127.1` is a loopback address, but the replay treats it as a host name.
    let listen = format!("127.1:{}", free_port());
    let node = FakeJournal::new('a').node("journal-1", None).await;
    let child = Command::new(env!("CARGO_BIN_EXE_redoubt-replay"))
        .args([
            "--listen",
            &listen,
            "--endpoints",
            &node.endpoint,
            "--compact",
            "off",
        ])
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let (output, log) = wait_for_exit(child.unwrap()).await;
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(
        log.contains("--listen-password-file") && log.contains("--allow-no-login"),
        "{log}"
    );
}
