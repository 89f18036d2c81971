//! A reader who follows the steps by hand in docs/setup/deploy.md, and docs/run/upgrade.md, can install a cluster with TLS and upgrade it.
//!
//! The test takes its commands from those pages. It never retries a command, and it waits only where a page tells its reader to wait.

mod chart;
mod compose;
mod containers;
mod description;
pub(crate) mod lan;
mod readiness;
mod site;
pub(crate) mod writer;

use crate::privileged::packages::SOON;
use crate::privileged::packages::machine::Machine;
use crate::privileged::packages::page::Page;
use redoubt_tests::eventually;
use serde_json::Value;
use site::{HOSTS, NODES, Site};
use writer::Writer;

/// The headings of docs/setup/deploy.md whose commands this test runs, or `compose.rs` does.
pub(super) const HEADINGS: [&str; 5] = [
    "1. Install",
    "2. Make the certificates",
    "3. Start the journal",
    "4. Start the cells",
    "Containers",
];
const CELL_ADDRESSES: [&str; 2] = ["10.0.0.1", "10.0.0.2"];
const LOGGED_IN: &str = "REDISCLI_AUTH=$(cat /etc/redoubt/password) redis-cli";
const WIDEN_SANDBOX: &str = r"
set -e
install -d -o redoubt /mnt/archive
mkdir -p /etc/systemd/system/redoubt-replay.service.d
printf '[Service]\nReadWritePaths=/mnt/archive\n' > /etc/systemd/system/redoubt-replay.service.d/archive.conf
systemctl daemon-reload
systemctl restart redoubt-replay";

#[tokio::test]
async fn five_clean_hosts_are_set_up_by_hand_and_upgraded() {
    let site = Site::boot();
    set_up(&site).await;
    write_and_compact(&site).await;
    upgrade(&site).await;
    reload_and_widen_the_sandbox(&site).await;
}

/// Repeats a shell line until its JSON output satisfies `condition`, and returns that output.
pub(super) async fn wait_for_json(
    machine: &Machine,
    line: &str,
    description: &str,
    condition: impl Fn(&Value) -> bool,
) -> Value {
    eventually(description, SOON, || async {
        let printed = machine.try_run(line).1;
        serde_json::from_str(&printed)
            .ok()
            .filter(&condition)
            .ok_or(printed)
    })
    .await
}

/// Returns the elements of a JSON array. A missing array counts as empty.
pub(super) fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Whether a status shows a leader, two followers, a cell that serves, and a cell that could take over.
fn is_healthy(status: &Value) -> bool {
    let nodes = |role: &str| {
        elements(&status["nodes"])
            .filter(|node| node["role"] == role)
            .count()
    };
    let stands_by = |cell: &Value| cell["writes"] == false && cell["unfit"].is_null();
    (nodes("leader"), nodes("follower")) == (1, 2)
        && status["writer"]["lease"] == "held"
        && elements(&status["cells"]).any(|cell| cell["writes"] == true)
        && elements(&status["cells"]).any(stands_by)
        && elements(&status["replicas"]).any(|replica| replica["state"] == "online")
}

async fn wait_for_status(site: &Site, description: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let line = ". ~/.exported; redoubt status --output json";
    wait_for_json(site.host("a"), line, description, condition).await
}

async fn wait_until_healthy(site: &Site) -> Value {
    wait_for_status(site, "a whole cluster", is_healthy).await
}

async fn set_up(site: &Site) {
    let mut page = Page::read("deploy.md");
    let [install] = page.take("1. Install");
    for (name, n) in HOSTS.iter().zip(1..) {
        let host_variables = format!("NAME={name} ADDRESS=10.0.0.{n}");
        install
            .replace_example("NAME=a ADDRESS=10.0.0.1", &host_variables)
            .run(site.host(name));
    }
    let [certificates, common] = page.take("2. Make the certificates");
    let [nodes, bootstrap] = page.take("3. Start the journal");
    let [cells] = page.take("4. Start the cells");
    for block in [&certificates, &common, &nodes, &bootstrap, &cells] {
        site.run_block(block);
    }
    let shown = wait_until_healthy(site).await;
    assert!(
        elements(&shown["nodes"]).all(|node| node["is_open_to_all"] == false),
        "{shown}"
    );
}

async fn write_and_compact(site: &Site) {
    assert_eq!(
        site.host("a").run(&format!("{LOGGED_IN} set greeting hello")),
        "OK"
    );
    for port in [6379, 6380, 7201, 7301, 7400] {
        let plain = format!("redis-cli -h 10.0.0.1 -p {port} ping");
        let (answered, printed) = site.host("b").try_run(&plain);
        assert!(!answered, "port {port} answers without TLS: {printed}");
    }
    site.host("a").run(". ~/.exported; redoubt compact");
    wait_for_status(site, "a base with the key", |status| status["base"]["keys"] == 1).await;
    for cell in ["a", "b"] {
        let info = site.host(cell).run(&format!("{LOGGED_IN} -p 7201 info"));
        let gave_its_data = !info.contains("sync_full:0");
        assert_eq!(
            gave_its_data,
            info.contains("role:slave"),
            "only the standby forks: {info}"
        );
    }
}

async fn upgrade(site: &Site) {
    let mut page = Page::read("../run/upgrade.md");
    let [node, cell, failover] = page.take("Steps");
    page.assert_nothing_left();
    let client = site.host("journal-1");
    let password = site.host("a").run("cat /etc/redoubt/password");
    let options = format!("--cacert /etc/redoubt/tls/ca.pem -a {password}");
    let writer = Writer::start(client, &options, &CELL_ADDRESSES);
    writer.wait_for_more(client, &CELL_ADDRESSES).await;
    for name in NODES {
        node.run(site.host(name));
        wait_until_healthy(site).await;
        writer.wait_for_more(client, &CELL_ADDRESSES).await;
    }
    let order = if wait_until_healthy(site).await["writer"]["name"] == "a" {
        ["b", "a"]
    } else {
        ["a", "b"]
    };
    for name in order {
        cell.run(site.host(name));
        writer.wait_for_more(client, &CELL_ADDRESSES).await;
        wait_until_healthy(site).await;
        site.run_block(&failover);
        writer.wait_for_more(client, &CELL_ADDRESSES).await;
    }
    writer.pause(client);
    writer.assert_nothing_lost(client, CELL_ADDRESSES[0]);
    for host in HOSTS.map(|name| site.host(name)) {
        assert!(host.run("dpkg-query --show redoubt").ends_with("+next"));
        let running = host.run("for pid in $(pgrep ^redoubt-); do readlink /proc/$pid/exe; done");
        assert!(
            running.contains("redoubt-") && !running.contains("(deleted)"),
            "{running}"
        );
    }
}

async fn reload_and_widen_the_sandbox(site: &Site) {
    let processes = || HOSTS.map(|name| site.host(name).run("pgrep ^redoubt-"));
    let before = processes();
    for name in HOSTS {
        site.host(name)
            .run("sed -i 's/^name = \"/&new-/' /etc/redoubt/redoubt.toml && systemctl reload 'redoubt-*'");
    }
    for (name, unit) in [("a", "proxy"), ("b", "replay"), ("journal-1", "journal")] {
        let count_restart_notices = format!("journalctl --unit redoubt-{unit} | grep -c 'restart.*name'");
        site.host(name).wait_for_output(&count_restart_notices, "1").await;
    }
    assert_eq!(processes(), before);

    site.host("a").run(WIDEN_SANDBOX);
    let in_sandbox = "nsenter --mount --target $(systemctl show --value --property MainPID redoubt-replay)";
    site.host("a")
        .run(&format!("{in_sandbox} touch /mnt/archive/file"));
    let printed = site.host("a").try_run(&format!("{in_sandbox} touch /mnt/file")).1;
    assert!(printed.contains("Read-only file system"), "{printed}");
}
