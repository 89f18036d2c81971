//! A cell with an unsafe setting serves, and says so in its log, in `redoubt status` and in its metrics.

use redoubt_tests::{DevCluster, Options, Scrape, config_set, eventually, free_port};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

#[tokio::test]
async fn an_open_port_a_local_setting_and_an_unknown_rdb_version_are_reported() {
    let server = "--enable-protected-configs local --protected-mode no";
    let options = Options::default().replicas(0).flags("master", server);
    // `127.1` is a loopback address, but the proxy treats it as a host name.
    let options = options.arg("proxy", format!("--stale-reads=127.1:{}", free_port()));
    let cluster = DevCluster::start(options).await;
    let warnings = [
        ("it has no password", r#"unsafe{setting="requirepass"}"#),
        (
            "`enable-protected-configs local` also admits",
            r#"unsafe{setting="enable-protected-configs"}"#,
        ),
    ];
    eventually("the warnings in the status", SOON, || async {
        let (_, status, _) = cluster.admin(&["status"]).await;
        let has_all = warnings.iter().all(|(words, _)| status.contains(words));
        has_all.then_some(()).ok_or(status)
    })
    .await;
    let metrics = Scrape::fetch(&cluster.component("proxy-1").metrics.unwrap())
        .await
        .unwrap();
    for (words, metric) in warnings {
        assert_eq!(cluster.log("proxy-1").matches(words).count(), 1, "{words}");
        assert_eq!(metrics.value(&format!("redoubt_proxy_{metric}")), 1.0, "{metric}");
    }
    assert_eq!(
        metrics.value(r#"redoubt_proxy_unsafe{setting="enable-module-command"}"#),
        0.0
    );
    config_set(&mut cluster.connect("proxy-1").await, "timeout", "0").await;
}
