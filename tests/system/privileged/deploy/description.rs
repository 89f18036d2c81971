//! The chart, the compose file and the manual configure a cell as `redoubt_config::cell` describes it. They may add lines and settings.

use super::containers::{as_text, documents};
use super::{chart, compose, elements};
use crate::privileged::packages::page::Page;
use crate::privileged::packages::repository;
use redoubt_config::cell::{self, Cell, Settings};
use serde_json::Value;

/// Each line of the server, and each setting as `KEY VALUE`.
struct Found {
    server: Vec<String>,
    replay: Vec<String>,
    proxy: Vec<String>,
}

/// Turns `--key value` and `--key=value` into `key value`.
fn flags(command: &str) -> Vec<String> {
    Vec::from_iter(
        command
            .split(" --")
            .skip(1)
            .map(|flag| flag.replacen('=', " ", 1)),
    )
}

fn assert_has(place: &str, found: &[String], described: &[String]) {
    for line in described {
        let same_key = |other: &&String| other.split(' ').next() == line.split(' ').next();
        assert_eq!(Vec::from_iter(found.iter().filter(same_key)), [line], "{place}");
    }
}

fn assert_described(place: &str, cell: &Cell, found: &Found) {
    let described = cell.describe();
    let lines =
        |settings: &Settings| Vec::from_iter(settings.iter().map(|(key, value)| format!("{key} {value}")));
    assert_has(
        place,
        &found.server,
        &[described.server_defaults, described.server].concat(),
    );
    assert_has(place, &found.replay, &lines(&described.replay));
    assert_has(place, &found.proxy, &lines(&described.proxy));
}

#[test]
fn the_chart_has_the_described_cell() {
    let [_, _, install, _] = Page::read("helm.md").take("Install");
    let all = chart::resources(&install, "--set cells.server.modules[0]=/m.so");
    let is_cells = |it: &&Value| it["kind"] == "StatefulSet" && it["metadata"]["name"] == "redoubt-cells";
    let pod = &all.iter().find(is_cells).unwrap()["spec"]["template"]["spec"];
    let settings = |name: &str| {
        let mut containers = elements(&pod["initContainers"]).chain(elements(&pod["containers"]));
        let container = containers.find(|container| container["name"] == name).unwrap();
        let mut found = flags(&Vec::from_iter(elements(&container["command"]).map(as_text)).join(" "));
        found.extend(elements(&container["env"]).filter_map(|variable| {
            let key =
                as_text(&variable["name"]).strip_prefix(&format!("REDOUBT_{}_", name.to_uppercase()))?;
            Some(format!(
                "{} {}",
                key.to_lowercase().replace('_', "-"),
                variable["value"].as_str()?
            ))
        }));
        found
    };
    let [server, replay, proxy] = ["server", "replay", "proxy"].map(settings);
    assert_has("the chart", &server, &cell::password_lines("$(PASSWORD)"));

    let (mut cell, host) = (
        Cell::new("127.0.0.1", 7201, 7301),
        "$(POD).redoubt-cells.default.svc.cluster.local",
    );
    cell.advertise = Some(format!("{host}:6379"));
    cell.peer_listen = Some(format!("{host}:7400"));
    cell.password_file = Some("/etc/redoubt/secret/password".to_owned());
    cell.modules = vec!["/m.so".to_owned()];
    assert_described(
        "the chart",
        &cell,
        &Found {
            server,
            replay,
            proxy,
        },
    );
}

#[test]
fn the_compose_file_has_the_described_cells() {
    let file = documents(&repository().join(compose::FILE)).remove(0);
    for name in ["a", "b"] {
        let settings =
            |service: &str| flags(as_text(&file["services"][format!("{service}-{name}")]["command"]));
        let [server, replay, proxy] = ["redis", "replay", "proxy"].map(settings);
        // The servers have no password, and their clients are not on loopback.
        assert_has("the compose file", &server, &["protected-mode no".to_owned()]);
        // Each program has a container, and so a host, of its own.
        let mut cell = Cell::new(format!("replay-{name}"), 7201, 7301);
        cell.server_bind = None;
        cell.replay_listen = "0.0.0.0:7301".to_owned();
        cell.upstream = format!("redis-{name}:7201");
        cell.advertise = Some(format!("proxy-{name}:6379"));
        cell.peer_listen = Some(format!("proxy-{name}:7400"));
        assert_described(
            "the compose file",
            &cell,
            &Found {
                server,
                replay,
                proxy,
            },
        );
    }
}

#[test]
fn the_manual_has_the_described_cell_and_shard() {
    let [block] = Page::read("deploy.md").take("4. Start the cells");
    let lines_after = |start: &str| {
        let lines = block
            .text
            .lines()
            .skip_while(|line| !line.contains(start))
            .skip(1);
        let lines = lines.take_while(|line| !["", "END"].contains(line));
        Vec::from_iter(lines.map(|line| line.replace(" = ", " ").replace('"', "")))
    };
    let [server, replay, proxy] = ["/etc/redis/redis.conf", "[replay]", "[proxy]"].map(lines_after);
    let mut cell = Cell::new("127.0.0.1", 7201, 7301);
    cell.advertise = Some("$ADDRESS:6380".to_owned());
    cell.peer_listen = Some("$ADDRESS:7400".to_owned());
    assert_described(
        "By hand",
        &cell,
        &Found {
            server,
            replay,
            proxy,
        },
    );

    let page = std::fs::read_to_string(repository().join("docs/setup/shards.md")).unwrap();
    cell.shard_buses = Some((7501, 7601));
    let described = cell.describe();
    let lines = Vec::from_iter(page.lines().map(str::to_owned));
    assert_has(
        "shards.md",
        &lines,
        &[described.server_defaults, described.server].concat(),
    );
}
