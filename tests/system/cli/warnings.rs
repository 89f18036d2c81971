//! A cell with an unsafe setting serves, and says so in its log, in `redoubt status` and in its metrics. A setting with the value `local`
//! needs no warning, because the proxy applies it.

use crate::security::protected_mode::{REMOTE, add_remote_address, first_line, open_to_other_hosts};
use redoubt_tests::{
    CellPlan, DevCluster, NodeSet, Options, Scrape, assert_contains, config_set, ensure, eventually,
    free_port, isolated,
};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

#[tokio::test]
async fn an_open_port_is_reported() {
    let options = Options::default()
        .replicas(0)
        .flags("master", "--protected-mode no");
    // `127.1` is a loopback address, but the proxy treats it as a host name.
    let options = options.arg("proxy", format!("--stale-reads=127.1:{}", free_port()));
    let cluster = DevCluster::start(options).await;
    let words = "it has no password";
    eventually("the warning in the status", SOON, || async {
        let (_, status, _) = cluster.admin(&["status"]).await;
        ensure(status.contains(words), status)
    })
    .await;
    let metrics = Scrape::fetch(&cluster.component("proxy-1").metrics.unwrap())
        .await
        .unwrap();
    assert_eq!(cluster.log("proxy-1").matches(words).count(), 1);
    assert_eq!(
        metrics.value(r#"redoubt_proxy_unsafe{setting="requirepass"}"#),
        1.0
    );
    config_set(&mut cluster.connect("proxy-1").await, "timeout", "0").await;
}

#[tokio::test]
async fn a_local_setting_admits_no_client_from_another_host() {
    let Some(_dir) = isolated() else { return };
    add_remote_address();
    let nodes = NodeSet::start_single("").await;
    let mut cell = CellPlan::new("a", &nodes.endpoints()).in_temp_dir();
    cell.server
        .add_flags("--protected-mode no --enable-debug-command local --enable-protected-configs local");
    open_to_other_hosts(&mut cell);
    cell.start().await;
    cell.wait_until_serving().await;
    for (command, remedy) in [
        ("DEBUG SLEEP 0\r\n", "`enable-debug-command yes`"),
        (
            "CONFIG SET dbfilename other.rdb\r\n",
            "`enable-protected-configs yes`",
        ),
    ] {
        assert_contains(&first_line(REMOTE, cell.port, command).await, &["-ERR", remedy]);
        assert_eq!(first_line("127.0.0.1", cell.port, command).await, "+OK\r\n");
    }
}
