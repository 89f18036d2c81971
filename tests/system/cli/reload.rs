//! Tests that every service reloads its reloadable settings at SIGHUP, and logs which changed settings need a restart.

use crate::support::lone_service::{
    LOCAL, SERVICES, SOON, Service, ask, certs, connect_from, get, wait_for_program_log,
};
use redoubt_env::Env;
use redoubt_env::net::Net;
use redoubt_tests::{certificate, eventually, free_address};
use rustix::process::Signal;
use std::fs;

/// Sends SIGHUP, waits until `last` is logged, and returns the new log lines.
async fn send_sighup(service: &Service, last: &str) -> String {
    let before = service.program.log().len();
    service.program.signal(Signal::HUP);
    eventually(last, SOON, || async {
        let new = service.program.log().split_off(before);
        if new.contains(last) { Ok(new) } else { Err(new) }
    })
    .await
}

/// Sends a bad request and returns whether the service logs it. The service logs bad requests only at the log level `debug`.
async fn logs_at_debug_level(service: &Service) -> bool {
    let before = service.program.log().len();
    ask(&mut connect_from(LOCAL, &service.metrics).await, "?\r\n\r\n").await;
    // The service has one thread, so it is done with the first request when it answers the second.
    get(&service.metrics, "/", "").await;
    service.program.log()[before..].contains("DEBUG redoubt_metrics")
}

#[tokio::test]
async fn the_log_level_is_reloaded_and_other_keys_are_named() {
    for (name, table) in SERVICES.into_iter().zip(["node", "proxy", "replay"]) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let service = Service::start(name, &format!("--config {}", file.path().display())).await;
        assert!(!logs_at_debug_level(&service).await);

        fs::write(
            &file,
            format!("log-level = 'DEBUG'\n[{table}]\nconnection-rate-max = 1"),
        )
        .unwrap();
        let logged = send_sighup(&service, "these settings need a restart: connection-rate-max\n").await;
        assert!(logged.contains("log-level is debug"), "{logged}");
        assert!(logs_at_debug_level(&service).await);

        for bad in ["lsten = 'a:1'", "connection-rate-max = 'many'", "name = 'open"] {
            fs::write(&file, format!("log-level = 'info'\n[{table}]\n{bad}")).unwrap();
            let logged = send_sighup(&service, "the settings stay as they are").await;
            assert!(logged.contains("line 3"), "{logged}");
            assert!(logs_at_debug_level(&service).await);
        }

        fs::write(&file, "log-level = 'error'").unwrap();
        send_sighup(&service, "no setting needs a restart").await;
        assert!(!logs_at_debug_level(&service).await);
    }
}

#[tokio::test]
async fn a_flag_or_a_variable_overrides_the_files_log_level() {
    for (rust_log, variable, flag) in [
        ("debug", "", ""),
        ("info", "debug", ""),
        ("info", "info", "--log-level debug"),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let env = [
            ("RUST_LOG", rust_log.to_owned()),
            ("REDOUBT_LOG_LEVEL", variable.to_owned()),
        ];
        let flags = format!("--config {} {flag}", file.path().display());
        let service = Service::start_in(&env, "redoubt-replay", &flags).await;
        fs::write(&file, "log-level = 'error'").unwrap();
        send_sighup(&service, "overrides log-level").await;
        assert!(logs_at_debug_level(&service).await);
    }
}

#[tokio::test]
async fn certificates_and_the_token_are_reloaded_unless_they_are_bad() {
    const HOST: &str = "node-127.0.0.1";
    let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    for authority in [&old, &new] {
        certs(authority.path(), "--node 127.0.0.1").await;
    }
    let [old_client, new_client] =
        [&old, &new].map(|dir| certificate(dir.path(), HOST).net(&Env::real()).unwrap().unwrap());
    for name in SERVICES {
        let dir = tempfile::tempdir().unwrap();
        let install = |authority: &tempfile::TempDir, token: &str| {
            for file in ["ca.pem", "cert.pem", "key.pem"] {
                fs::copy(authority.path().join(HOST).join(file), dir.path().join(file)).unwrap();
            }
            fs::write(dir.path().join("token"), token).unwrap();
        };
        install(&old, "old");
        fs::write(dir.path().join("config"), "").unwrap();
        let at = dir.path().display();
        let mut flags = format!(
            "--config {at}/config --metrics-token-file {at}/token \
             --cluster-ca {at}/ca.pem --cluster-cert {at}/cert.pem --cluster-key {at}/key.pem"
        );
        let tls = (name != "redoubt-journal").then(free_address);
        if let Some(tls) = &tls {
            flags += &format!(" --tls-listen {tls} --tls-cert {at}/cert.pem --tls-key {at}/key.pem");
        }
        let service = Service::start(name, &flags).await;
        let tls = tls.as_ref().unwrap_or(&service.listen);
        let accepts = async |token: &str| {
            get(&service.metrics, "/metrics", token)
                .await
                .starts_with("HTTP/1.1 200")
        };

        install(&new, "");
        fs::write(dir.path().join("key.pem"), "half").unwrap();
        let logged = send_sighup(&service, "no setting needs a restart").await;
        let failures = logged
            .lines()
            .filter(|line| line.contains("SIGHUP") && line.contains("can't be read"));
        assert_eq!(failures.count(), 3, "{logged}");
        assert!(old_client.connect(tls).await.is_ok() && new_client.connect(tls).await.is_err());
        assert!(accepts("old").await && !accepts("").await);

        let expiries = async |token: &str| {
            let page = get(&service.metrics, "/metrics", token).await;
            let samples = page
                .lines()
                .filter(|line| line.contains("_certificate_expiry_timestamp_seconds{"));
            samples.map(str::to_owned).collect::<Vec<_>>()
        };
        let before = expiries("old").await;
        assert_eq!(before.len(), 2, "{before:?}");
        assert!(
            before[0].contains(r#"kind="ca""#) && before[1].contains("CN=node-127.0.0.1"),
            "{before:?}"
        );

        install(&new, "\u{feff}new");
        let logged = send_sighup(&service, "no setting needs a restart").await;
        assert_eq!(logged.matches("were read again").count(), 3, "{logged}");
        wait_for_program_log(&service.program, "the cluster certificates were read again").await;
        assert!(new_client.connect(tls).await.is_ok() && old_client.connect(tls).await.is_err());
        assert!(accepts("new").await && !accepts("old").await);
        let after = expiries("new").await;
        assert!(
            after.len() == 2 && after.iter().all(|sample| !before.contains(sample)),
            "{after:?}"
        );

        install(&new, "new ");
        assert!(!accepts("new").await);
        wait_for_program_log(&service.program, "token begins or ends with a space").await;
    }
}
