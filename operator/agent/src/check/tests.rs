use super::*;
use crate::samples::{read_replica, tls_host, workload};
use serde_json::json;

#[test]
fn a_description_is_accepted_or_refused_with_the_reason() {
    let mut neighbour = redoubt_workload::Workload::from(workload("cell", json!({ "port": 7000 })));
    neighbour.name = "carts".to_owned();
    let others = [neighbour.try_into().unwrap(), workload("cell", json!({}))];
    #[rustfmt::skip]
    let rows = [
        ("cell",  json!({ "config": ["maxmemory 1gb", "save \"\""], "proxy": { "lease-ms": "2s" } }), "accepted"),
        ("cell",  json!({ "port": 65531 }), "accepted"),
        ("cell",  json!({ "port": 65532 }), "invalid port 65536"),
        ("plain", json!({ "port": 0 }), "invalid port 0"),
        ("cell",  json!({ "port": 6995 }), "accepted"),
        ("cell",  json!({ "port": 6996 }), "port 7000 belongs to carts"),
        ("plain", json!({ "port": 7004 }), "port 7004 belongs to carts"),
        ("cell",  json!({ "config": ["redoubt-read-replicas 1"] }), "only one container"),
        ("cell",  json!({ "endpoints": [] }), "needs the journal's endpoints"),
        ("cell",  json!({ "endpoints": ["j:1\n"] }), "white space"),
        ("plain", json!({ "secret": "../key" }), "not a valid name"),
        ("plain", json!({ "addresses": [{ "ip": "10.0.0.9", "prefix": 33 }] }), "can't be a virtual IP"),
        ("plain", json!({ "config": [" SlaveOf no one"] }), "can't set slaveof"),
        ("plain", json!({ "config": ["\"port\" 1"] }), "line 1 must be one directive"),
        ("plain", json!({ "config": ["hz 5", "hz 5\nport 1"] }), "line 2 must be one directive"),
        ("plain", json!({ "config": ["include other.conf"] }), "can't set include"),
        ("plain", json!({ "config": ["requirepass hunter2"] }), "can't set requirepass"),
        ("cell",  json!({ "config": ["bind 0.0.0.0"] }), "can't set bind"),
        ("cell",  json!({ "proxy": { "upstream": "x:1" } }), "upstream can't be set"),
        ("cell",  json!({ "proxy": { "name=b": "" } }), "not the name of a flag"),
        ("cell",  json!({ "replay": { "compact-dir": "/x" } }), "compact-dir can't be set"),
        ("cell",  json!({ "replay": { "archive": "hunter2\n" } }), "control character"),
        ("node",  json!({ "listen": "7100" }), "not an address"),
        ("node",  json!({}), "its own cluster-cert"),
        ("node",  json!({ "settings": { "cluster-cert": "/c", "cluster-key": "/k" } }), "accepted"),
        ("etcd",  json!({ "settings": { "data-dir": "/x" } }), "data-dir can't be set"),
        ("etcd",  json!({ "settings": { "name": "x" } }), "name can't be set"),
    ];
    for (kind, changes, expected) in rows {
        let result = check(&tls_host(), &workload(kind, changes.clone()), &others);
        let outcome = result.err().unwrap_or("accepted".to_owned());
        assert!(
            outcome.contains(expected) && !outcome.contains("hunter2"),
            "{kind} {changes}: {outcome}"
        );
    }
}

#[test]
fn a_read_replica_also_needs_its_port_for_reads() {
    let mut neighbour = redoubt_workload::Workload::from(workload("cell", json!({ "port": 6384 })));
    neighbour.name = "carts".to_owned();
    let others = [neighbour.try_into().unwrap()];
    let refusal = check(&tls_host(), &read_replica(&[]), &others).unwrap_err();
    assert!(refusal.contains("port 6384 belongs to carts"), "{refusal}");
    assert_eq!(
        check(&tls_host(), &read_replica(&["read-port 7000"]), &others),
        Ok(())
    );
}
