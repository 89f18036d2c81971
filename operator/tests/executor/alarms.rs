//! Tests that alarms never delay a command, and that a command's weight (its importance) selects the routes of its alarm. The two routes
//! are a webhook and an alarm command.

use super::fake_host::{Behaviour, FakeHost};
use super::{finish_in_time, flags_without_timeouts, metric, start, wait_for};
use redoubt_env::Env;
use redoubt_executor::{Command, Executor, ExecutorFlags, Failure, Weight};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// Returns flags that enable both routes. The alarm command appends each alarm to a file.
fn flags_with_routes(dir: &Path, url: &str) -> ExecutorFlags {
    let (webhook, pager) = (dir.join("webhook"), dir.join("pager"));
    fs::write(&webhook, format!("{url}\n")).unwrap();
    fs::write(&pager, "#!/bin/sh\nprintf '%s\\n' \"$1\" >>\"$0.out\"\n").unwrap();
    fs::set_permissions(&pager, fs::Permissions::from_mode(0o755)).unwrap();
    ExecutorFlags {
        alarm_webhook_file: Some(webhook),
        alarm_command: Some(pager),
        ..flags_without_timeouts()
    }
}

/// Waits until the alarm command has received an alarm, and returns it. There must be exactly one alarm.
async fn wait_for_command_alarm(dir: &Path) -> Value {
    let text = || fs::read_to_string(dir.join("pager.out")).unwrap_or_default();
    wait_for("the alarm command", || text().ends_with('\n')).await;
    serde_json::from_str(&text()).unwrap()
}

async fn run_failing_command(executor: &Executor, weight: Weight, target: &str) {
    let command = Command::new(weight, target, "promote orders").once();
    let attempt = || async { Err::<(), _>(Failure::Transient("redis://me:secret@db\nis down".into())) };
    executor.run(command, attempt).await.unwrap_err();
}

/// Answers one request to the webhook, and returns its alarm.
async fn receive(webhook: &TcpListener, status: u16) -> Value {
    let (mut stream, _) = finish_in_time(webhook.accept()).await.unwrap();
    let mut request = String::new();
    while !request.ends_with('}') {
        request.push(stream.read_u8().await.unwrap().into());
    }
    let response = format!("HTTP/1.1 {status} Status\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
    stream.write_all(response.as_bytes()).await.unwrap();
    let (head, body) = request.split_once("\r\n\r\n").unwrap();
    assert!(
        head.starts_with("POST /hook ") && head.contains("Basic dTpw"),
        "{head}"
    );
    serde_json::from_str(body).unwrap()
}

#[tokio::test]
async fn an_alarm_takes_the_routes_of_its_weight_once() {
    let dir = tempfile::tempdir().unwrap();
    let webhook = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://u:p@{}/hook", webhook.local_addr().unwrap());
    let executor = start(&flags_with_routes(dir.path(), &url));
    run_failing_command(&executor, Weight::Low, "low").await;
    run_failing_command(&executor, Weight::Normal, "normal").await;
    for target in ["a1", "a1", "a1", "a2"] {
        run_failing_command(&executor, Weight::High, target).await;
    }
    let rejected = receive(&webhook, 503).await;
    assert_eq!(
        rejected["text"],
        "a1: could not promote orders: redis://***@db is down"
    );
    assert_eq!(receive(&webhook, 200).await, rejected);
    assert_eq!(receive(&webhook, 200).await["target"], "a2");

    run_failing_command(&executor, Weight::Critical, "a3").await;
    let alarm = receive(&webhook, 200).await;
    assert_eq!(alarm["weight"], "critical");
    assert_eq!(wait_for_command_alarm(dir.path()).await, alarm);
}

#[tokio::test]
async fn a_hung_webhook_delays_no_command_and_no_other_route() {
    let (dir, webhook) = (tempfile::tempdir().unwrap(), FakeHost::start(Behaviour::Hangs));
    let url = format!("http://{}", webhook.address);
    let executor = start(&flags_with_routes(dir.path(), &url));
    finish_in_time(async {
        for target in 0..200 {
            run_failing_command(&executor, Weight::High, &target.to_string()).await;
        }
    })
    .await;
    assert!(metric(&executor, "alarms_lost_total") > 0);
    run_failing_command(&executor, Weight::Critical, "a1").await;
    assert_eq!(wait_for_command_alarm(dir.path()).await["target"], "a1");
}

#[tokio::test]
async fn a_bad_webhook_url_is_refused_and_not_printed() {
    let dir = tempfile::tempdir().unwrap();
    for url in ["", "secret", "ftp://me:secret@hook.invalid", "http://me:secret@"] {
        let error = Executor::new(&Env::real(), &flags_with_routes(dir.path(), url))
            .err()
            .unwrap();
        assert_eq!(
            error.to_string(),
            "--alarm-webhook-file: the file must hold an http or https URL"
        );
    }
}
