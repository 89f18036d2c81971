//! Replaces all journal nodes and cells while clients write. The Helm chart runs the nodes and two cells. The operator runs two more cells.

use super::relay::Relay;
use super::release::Release;
use super::{array_items, dns, enter_network, shell, wait_until};
use crate::lab::{Plan, WAIT_TIMEOUT, number_from_env};
use redoubt_tests::{TokenWriters, connect};
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;

/// The Service of the chart's cells, and the Service of the operator's cells.
const SERVICES: [&str; 2] = ["redoubt", "orders"];
/// The number of keys. With `SLOW_LOAD`, a server takes 0.1 s to load each key of a base, and 18 s for all keys.
const KEYS: usize = 180;
const SLOW_LOAD: [(&str, &str); 2] = [
    ("key-load-delay", "100000"),
    ("loading-process-events-interval-bytes", "1024"),
];
const OPERATOR: &str = "
k='kubectl -n redoubt'
$k apply -f packaging/kubernetes/crd.yaml -f packaging/kubernetes/rbac.yaml
$k create configmap redoubt-operator --from-literal endpoints=$(
    for n in 0 1 2; do echo redoubt-journal-$n.redoubt-journal.redoubt.svc.east.example:7100; done | paste -sd,
) --from-file declaration.toml
$k create secret generic redoubt-kubeconfigs
$k create secret generic redoubt-passwords
sed 's/ca.pem/ca.crt/; s/cert.pem/tls.crt/; s/key.pem/tls.key/' packaging/kubernetes/operator.yaml | $k apply -f -";

/// This test takes three minutes, because the three journal nodes are replaced one after the other, and each waits for the DNS cache to
/// expire.
#[tokio::test]
async fn a_roll_out_and_a_drain_hardly_stop_writes() {
    let Some(dir) = enter_network().await else { return };
    let release = Release::prepare(dir).await;
    let admin = &release.cluster.admin;
    release.helm("--wait").await;
    fs::write(release.dir.join("declaration.toml"), declaration(0, &[])).unwrap();
    shell(&release.dir, OPERATOR).await;
    wait_for_operator(&release, "after=0s").await;

    let mut runs = Vec::new();
    for (service, journal) in SERVICES.into_iter().zip(["default", "orders"]) {
        let relay = Relay::to_service(admin, service).await;
        let mut fill = redis::cmd("MSET");
        for key in 0..KEYS {
            // The digits compress badly, so each value stays large in the RDB. With `SLOW_LOAD`, a loading server handles requests after
            // every 1024 bytes, so it can answer between any two keys.
            fill.arg(key)
                .arg(String::from_iter((0..500).map(|n| (n * 7919 + key).to_string())));
        }
        fill.exec_async(&mut connect(relay.port).await).await.unwrap();
        let compact = format!("compact --journal {journal}");
        release.redoubt(&compact).await.unwrap();
        // Each client measures how long its own writes are interrupted.
        let clients = ["a", "b", "c"].map(|name| TokenWriters::start(relay.port, 1, name));
        runs.push((service, relay, clients));
    }

    let cache = number_from_env("KUBE_DNS_SECONDS", 30);
    dns::cache_for(Duration::from_secs(cache));
    let arguments = SLOW_LOAD
        .map(|(name, value)| format!("--{name},{value}"))
        .join(",");
    release
        .helm(&format!(
            "--set dnsCacheSeconds={cache},image.tag=next --set-string cells.server.args={{{arguments}}}"
        ))
        .await;
    let data = json!({ "data": { "declaration.toml": declaration(cache, &SLOW_LOAD) } });
    admin.patch("configmaps/redoubt-operator", data).await.unwrap();
    let chart_cells = async {
        release.wait_for_roll_out("redoubt-cells").await;
        // The roll-out replaced cell 0 last, so cell 1 is now the serving cell.
        for pod in ["redoubt-cells-0", "redoubt-cells-1"] {
            evict(&release, pod).await;
        }
        let has_one = |set: &Value| set["status"]["readyReplicas"] == 1;
        let set = "statefulsets/redoubt-cells";
        admin.wait_until("the end of the evicted Pod", set, has_one).await;
    };
    let probe = format!("after={cache}s");
    tokio::join!(
        chart_cells,
        wait_for_operator(&release, &probe),
        release.wait_for_roll_out("redoubt-journal")
    );

    let limit = Duration::from_millis(number_from_env("KUBE_PAUSE_MS", 10_000));
    let mut longest = Duration::ZERO;
    for (service, relay, clients) in runs {
        for client in clients {
            client.wait_for_progress(20, WAIT_TIMEOUT).await;
            let outcome = client.stop().await;
            let (count, pause) = (outcome.acked_count(), outcome.outage);
            println!("{service}: {count} writes acknowledged; the longest pause was {pause:.2?}");
            outcome.assert_kept_by(&mut connect(relay.port).await).await;
            longest = longest.max(pause);
        }
    }
    assert!(longest <= limit, "writes stopped for {longest:?}");
}

fn declaration(dns_cache_seconds: u64, settings: &[(&str, &str)]) -> String {
    let config = Vec::from_iter(settings.iter().map(|(name, value)| format!("{name} {value}")));
    format!(
        "[clusters.east.kubernetes]
        namespace = 'redoubt'
        image = 'redoubt'
        tls-secret = 'redoubt-cell-tls'
        tls-keys = {{ ca = 'ca.crt', cert = 'tls.crt', key = 'tls.key' }}
        peer-domain = 'east.example'
        dns-cache-seconds = {dns_cache_seconds}
        [rules.east]
        master = 'east'
        [instances.orders]
        rule = 'east'
        containers = 2
        port = 6379
        allow-no-password = true
        config = {config:?}"
    )
}

/// Waits until the readiness path of both Pods of `orders` ends with `probe`, and the operator has nothing left to do.
async fn wait_for_operator(release: &Release, probe: &str) {
    let is_new = |pod: &Value| {
        let path = &pod["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"];
        path.as_str().is_some_and(|path| path.ends_with(probe))
    };
    let are_new = |list: &Value| array_items(&list["items"]).filter(|pod| is_new(pod)).count() == 2;
    let pods = "pods?labelSelector=redoubt.io/workload=orders";
    let admin = &release.cluster.admin;
    admin.wait_until("the operator's Pods", pods, are_new).await;
    let is_ready = |resource: &Value| resource["status"]["phase"] == "Ready";
    admin
        .wait_until("their readiness", "redoubtworkloads/orders", is_ready)
        .await;
    let plan = async || {
        let line = "redoubt-operator plan --output json";
        let json = release.cluster.kubelet.exec("redoubt-operator", line).await;
        json.map(|json| serde_json::from_str::<Plan>(&json).expect(&json))
    };
    wait_until("the declared state", plan, |plan| {
        plan.as_ref().is_ok_and(|plan| plan.settled)
    })
    .await
    .unwrap();
}

/// Repeats an eviction until the disruption budget allows it, as `kubectl drain` does.
async fn evict(release: &Release, pod: &str) {
    let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod } });
    let path = format!("pods/{pod}/eviction");
    let attempt = async || release.cluster.admin.post(&path, eviction.clone()).await;
    wait_until(&format!("the eviction of {pod}"), attempt, Result::is_ok)
        .await
        .unwrap();
}
