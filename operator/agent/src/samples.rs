//! Builds hosts and descriptions for unit tests.

use crate::render::{Host, Role};
use redoubt_workload::{ParsedWorkload, Workload};
use serde_json::{Value, json};

pub(crate) fn host(ip: &str) -> Host {
    let roles = [Role::Replay, Role::Server, Role::Proxy, Role::Node, Role::Etcd];
    Host {
        name: "a1".to_owned(),
        ip: ip.parse().unwrap(),
        zone: None,
        dir: "/d".to_owned(),
        secrets_dir: "/secrets".to_owned(),
        servers_dir: "/servers".to_owned(),
        programs: roles.map(|role| (role, role.to_string())).into(),
        tls: [].into(),
        leaves_addresses: false,
    }
}

pub(crate) fn tls_host() -> Host {
    let tls = ["ca", "cert", "key"].map(|file| (format!("cluster-{file}"), format!("/{file}")));
    Host {
        tls: tls.into(),
        ..host("10.0.0.1")
    }
}

/// Returns a workload named `w` of the given kind. The fields in `changes` replace the defaults.
pub(crate) fn workload(kind: &str, changes: Value) -> ParsedWorkload {
    let mut fields = json!({ "port": 6379, "endpoints": ["j:1"], "listen": "10.0.0.1:7100", "settings": {} });
    for (key, value) in changes.as_object().unwrap() {
        fields[key] = value.clone();
    }
    // The same fields serve for every kind of workload, because each kind ignores the fields that belong to other kinds.
    fields["server"] = fields.clone();
    serde_json::from_value(json!({ "name": "w", "containers": 1, kind: fields })).unwrap()
}

/// Returns a read replica named `w`. `options` are further options, such as `shard true`.
pub(crate) fn read_replica(options: &[&str]) -> ParsedWorkload {
    let options = options.iter().chain(&["read-replicas 1"]);
    let config = Vec::from_iter(options.map(|option| format!("redoubt-{option}")));
    let proxy = json!({ "stale-reads": "0.0.0.0:1", "stale-reads-max-ms": "1s" });
    let mut replica = Workload::from(workload("cell", json!({ "config": config, "proxy": proxy })));
    replica.containers = 0;
    replica.try_into().unwrap()
}
