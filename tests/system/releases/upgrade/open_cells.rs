//! A deployment whose cells admit other hosts without a password keeps serving while its upgraded standby names the missing step.

use super::cluster::SOON;
use super::versions;
use crate::security::protected_mode::{REMOTE, add_remote_address, first_line, open_to_other_hosts};
use redoubt_tests::{CellPlan, config_set, connect, ensure, eventually, isolated, succeeded};

#[tokio::test]
async fn an_upgraded_standby_that_would_deny_clients_gets_no_handover() {
    let Some(dir) = isolated() else { return };
    add_remote_address();
    let (earlier, today) = versions();
    let endpoints = "127.0.0.1:7100";
    let mut node =
        earlier
            .launcher("journal", &dir)
            .node("journal", 7100, "--editlog-bytes 4MiB --reserve-bytes 4MiB");
    node.start();
    let admin = async |line: &str| {
        earlier
            .redoubt(&dir, &[], &format!("{line} --endpoints {endpoints}"))
            .await
    };
    succeeded(admin("bootstrap").await);
    let [mut serving, mut standby] = [(&earlier, "a"), (&today, "b")].map(|(version, name)| {
        let mut cell = version
            .launcher(name, &dir.join(name))
            .cell(CellPlan::new(name, endpoints));
        open_to_other_hosts(&mut cell);
        cell
    });
    // Without an earlier release, only this setting makes the serving cell open.
    if std::env::var_os("UPGRADE_FROM_BIN_DIR").is_none() {
        serving.server.add_flags("--protected-mode no");
    }
    serving.start().await;
    serving.wait_until_serving().await;
    standby.start().await;
    let ports = [serving.port, standby.port];
    let assert_served = async || {
        for port in ports {
            assert_eq!(first_line(REMOTE, port, "DBSIZE\r\n").await, ":0\r\n");
        }
    };

    eventually("the missing step", SOON, || async {
        let (code, _, err) = admin("failover").await;
        assert_ne!(code, 0);
        ensure(err.contains("CONFIG SET protected-mode no"), err)
    })
    .await;
    assert_served().await;

    config_set(&mut connect(standby.server_port).await, "protected-mode", "no").await;
    eventually("a handover", SOON, || async {
        let (code, _, err) = admin("failover --to b").await;
        ensure(code == 0, err)
    })
    .await;
    assert_served().await;
}
