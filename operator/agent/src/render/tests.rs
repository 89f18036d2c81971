use super::*;
use crate::flags::Flags;
use crate::samples::{host, read_replica, tls_host, workload};
use clap::Parser;
use serde_json::{Value, json};

fn virtual_ip(ip: &str) -> Value {
    json!({ "addresses": [{ "ip": ip, "prefix": 24 }] })
}

fn option(text: &str) -> Value {
    json!({ "config": [format!("redoubt-{text}")] })
}

#[test]
fn a_description_becomes_flags_and_directives() {
    let (lan, shared, ipv6, tls) = (host("10.0.0.1"), host("127.0.0.9"), host("fd00::1"), tls_host());
    #[rustfmt::skip]
    let rows = [
        (&lan,    "cell",  json!({}), Role::Proxy, "--listen=10.0.0.1:6379"),
        (&lan,    "cell",  json!({}), Role::Replay, "--listen=127.0.0.1:6381"),
        (&shared, "cell",  json!({}), Role::Server, "replicaof 127.0.0.9 6381"),
        (&ipv6,    "cell",  json!({}), Role::Proxy, "--advertise=[fd00::1]:6379"),
        (&lan,    "cell",  virtual_ip("10.0.0.9"), Role::Proxy, "--listen=0.0.0.0:6379"),
        (&lan,    "cell",  virtual_ip("10.0.0.9"), Role::Proxy, "--has-virtual-ip"),
        (&lan,    "cell",  virtual_ip("10.0.0.9"), Role::Server, "bind 127.0.0.1"),
        (&lan,    "cell",  virtual_ip("fd00::9"), Role::Proxy, "--listen=[::]:6379"),
        (&ipv6,    "cell",  virtual_ip("10.0.0.9"), Role::Proxy, "--listen=[::]:6379"),
        (&lan,    "cell",  json!({ "secret": "s" }), Role::Proxy, "--upstream-password-file=/secrets/s"),
        (&lan,    "cell",  json!({ "secret": "s" }), Role::Replay, "--listen-password-file=/secrets/s"),
        (&lan,    "cell",  json!({ "proxy": { "proxy-protocol": "true" } }), Role::Proxy, "--proxy-protocol"),
        (&lan,    "cell",  json!({ "config": ["loadmodule \"/a b.so\" x"] }), Role::Replay, "--redis-module=/a b.so"),
        (&tls,    "cell",  json!({}), Role::Proxy, "--peer-listen=10.0.0.1:6383"),
        (&lan,    "cell",  option("version valkey 8.1.8"), Role::Replay, "--redis-server=/servers/valkey-8.1.8/bin/valkey-server"),
        (&lan,    "cell",  option("version redis 7.4.1"), Role::Server, "/servers/redis-7.4.1/bin/redis-server"),
        (&lan,    "cell",  option("sentinel-port 26379"), Role::Proxy, "--sentinel=10.0.0.1:26379"),
        (&shared, "cell",  option("shard true"), Role::Proxy, "--shard-bus=127.0.0.9:6384"),
        (&lan,    "cell",  option("shard true"), Role::Server, "cluster-port 6385"),
        (&tls,    "cell",  option("tls-secret t"), Role::Proxy, "--listen=none"),
        (&tls,    "cell",  option("tls-secret t"), Role::Proxy, "--tls-listen=10.0.0.1:6379"),
        (&tls,    "cell",  option("tls-secret t"), Role::Proxy, "--tls-key=/secrets/t/key.pem"),
        (&lan,    "plain", json!({}), Role::Server, "bind 10.0.0.1"),
        (&lan,    "plain", virtual_ip("fd00::9"), Role::Server, "bind 0.0.0.0 ::"),
        (&lan,    "plain", virtual_ip("fd00::9"), Role::Server, "replica-announce-ip 10.0.0.1"),
        (&tls,    "node",  json!({ "settings": { "cluster-key": "/own" } }), Role::Node, "--cluster-key=/own"),
        (&lan,    "etcd",  json!({}), Role::Etcd, "--data-dir=/d/workloads/w/data"),
    ];
    for (host, kind, changes, role, expected) in rows {
        let rendering = render(host, &workload(kind, changes));
        let Invocation { command, config } = &rendering.processes[&role];
        let key = expected.split([' ', '=']).next();
        let has_key = |word: &&String| word.split([' ', '=']).next() == key;
        let found: Vec<_> = command.iter().chain(config).filter(has_key).collect();
        assert_eq!(found, [expected], "{rendering:?}");
    }
    assert!(!format!("{:?}", render(&tls, &workload("etcd", json!({})))).contains("cluster-"));
}

#[test]
fn proxies_and_nodes_get_the_agents_zone_unless_they_have_their_own() {
    let zones = |agent_flags: &[&str], kind: &str, changes: Value| {
        let line = [&["redoubt-agent", "--name=a1", "--dir=/d"], agent_flags].concat();
        let host = Flags::try_parse_from(line).unwrap().host().unwrap();
        let mut found = Vec::new();
        for (role, invocation) in render(&host, &workload(kind, changes)).processes {
            let flags = invocation
                .command
                .iter()
                .filter(|word| word.starts_with("--zone"));
            found.extend(flags.map(|flag| format!("{role} {flag}")));
        }
        found.join(", ")
    };
    #[rustfmt::skip]
    let rows = [
        ("cell",  json!({}), "proxy --zone=east"),
        ("node",  json!({}), "node --zone=east"),
        ("cell",  json!({ "proxy": { "zone": "own" } }), "proxy --zone=own"),
        ("node",  json!({ "settings": { "zone": "own" } }), "node --zone=own"),
        ("plain", json!({}), ""),
        ("etcd",  json!({}), ""),
    ];
    for (kind, changes, expected) in rows {
        assert_eq!(zones(&["--zone=east"], kind, changes), expected, "{kind}");
        assert_eq!(zones(&[], kind, json!({})), "", "{kind}");
    }
}

#[test]
fn a_read_replica_never_takes_over_and_serves_current_reads() {
    #[rustfmt::skip]
    let rows: [(&[&str], &str, &str); 4] = [
        (&[],                 "10.0.0.1:6384", "--stale-reads=10.0.0.1:6384 --stale-reads-max-ms=0 --takeover=never"),
        (&["read-port 7000"], "10.0.0.1:7000", "--stale-reads=10.0.0.1:7000 --stale-reads-max-ms=0 --takeover=never"),
        (&["tls-secret t"],   "10.0.0.1:6384", "--stale-reads-max-ms=0 --stale-reads-tls-listen=10.0.0.1:6384 --takeover=never"),
        (&["shard true"],     "10.0.0.1:6379", "--takeover=never"),
    ];
    for (options, address, expected) in rows {
        let rendering = render(&tls_host(), &read_replica(options));
        let mut flags = rendering.processes[&Role::Proxy].command.clone();
        flags.retain(|flag| flag.starts_with("--stale-reads") || flag.starts_with("--takeover"));
        assert_eq!(flags.join(" "), expected);
        assert_eq!(rendering.address.as_deref(), Some(address));
        let replay = &rendering.processes[&Role::Replay].command;
        assert!(replay.contains(&"--follow-leader".to_owned()), "{replay:?}");
    }
}

#[test]
fn only_some_changes_need_a_restart() {
    #[rustfmt::skip]
    let rows = [
        ("cell",  virtual_ip("10.0.0.8"), virtual_ip("10.0.0.9"), false),
        ("cell",  json!({}), virtual_ip("10.0.0.9"), true),
        ("plain", virtual_ip("10.0.0.8"), virtual_ip("fd00::9"), true),
        ("plain", json!({}), json!({ "endpoints": ["k:1"] }), false),
        ("cell",  json!({}), json!({ "endpoints": ["k:1"] }), true),
        ("plain", json!({}), json!({ "secret": "s" }), true),
        ("plain", json!({}), option("second-secret s"), true),
        ("cell",  option("restart monday"), option("restart tuesday"), true),
    ];
    for (kind, before, after, expected) in rows {
        let [old, new] =
            [&before, &after].map(|changes| render(&tls_host(), &workload(kind, changes.clone())));
        assert_eq!(old != new, expected, "{kind}: {before} to {after}");
    }
}

/// An upgrade restarts every container whose rendering has changed.
#[test]
fn the_released_renderings_keep_their_bytes() {
    let everything = json!({
        "secret": "s",
        "config": ["maxmemory 1gb", "loadmodule /a.so", "loadmodule /b.so x", "redoubt-second-secret old", "redoubt-tls-secret t",
                   "redoubt-version valkey 8.1.8", "redoubt-sentinel-port 26379"],
        "proxy": { "threads": "2" },
        "replay": { "archive": "/mnt" },
    });
    let own_module = json!({ "config": ["loadmodule /a.so"], "replay": { "redis-module": "/b.so" } });
    let zoned = Host {
        zone: Some(Zone::parse("east").unwrap()),
        ..tls_host()
    };
    let rows = [
        (host("10.0.0.1"), workload("cell", json!({}))),
        (host("fd00::1"), workload("cell", own_module)),
        (zoned, workload("cell", everything)),
        (host("127.0.0.9"), workload("cell", option("shard true"))),
        (
            tls_host(),
            workload("cell", json!({ "secret": "s", "config": ["redoubt-shard true"] })),
        ),
        (tls_host(), read_replica(&[])),
        (host("10.0.0.1"), workload("plain", json!({ "secret": "s" }))),
    ];
    let mut lines = Vec::from_iter(
        rows.map(|(host, workload)| serde_json::to_string(&render(&host, &workload)).unwrap()),
    );
    let file = server_config(&["port 1".to_owned()], &["n\"ew".to_owned(), "old".to_owned()]);
    lines.push(format!("{file:?}"));
    assert_eq!(lines.join("\n") + "\n", include_str!("released.txt"));
}
