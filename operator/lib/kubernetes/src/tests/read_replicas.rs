//! Tests the objects and the reports of read replicas.

use super::{cell, config, server};
use crate::group::{Group, WORKLOAD_LABEL, labelled_workload};
use crate::objects::{WorkloadPart, is_surplus};
use crate::resource::WorkloadSpec;
use crate::{pod, report};
use serde_json::{Value, json};

fn with_read_replicas(count: u32) -> WorkloadSpec {
    let mut server = server();
    server["readReplicas"] = json!(count);
    cell(server)
}

fn objects(group: Group, spec: &WorkloadSpec) -> [Value; 4] {
    WorkloadPart::ALL.map(|part| {
        part.desired_object(group, &config(), &json!({}), spec, None)
            .unwrap()
    })
}

#[test]
fn read_replicas_change_no_object_of_the_other_cells() {
    let without = cell(server());
    assert_eq!(with_read_replicas(0), without);
    assert!(!without.to_json().to_string().contains("read"));
    assert_eq!(
        objects(Group::Main, &with_read_replicas(3)),
        objects(Group::Main, &without)
    );
    let template = |count| pod::template(Group::ReadReplicas, &config(), &with_read_replicas(count)).unwrap();
    assert_eq!(template(1), template(3));
}

#[test]
fn read_replicas_have_their_own_service_and_budget() {
    let [service, headless, budget, set] = objects(Group::ReadReplicas, &with_read_replicas(3));
    assert_eq!(service["metadata"]["name"], "orders-reads");
    assert_eq!(set["spec"]["serviceName"], headless["metadata"]["name"]);
    assert_eq!(set["spec"]["replicas"], 3);
    let template = &set["spec"]["template"];
    let label = template["metadata"]["labels"][WORKLOAD_LABEL].as_str().unwrap();
    assert_eq!((label, labelled_workload(label)), ("orders.reads", "orders"));
    assert_eq!(service["spec"]["selector"][WORKLOAD_LABEL], label);
    assert_eq!(budget["spec"]["selector"]["matchLabels"][WORKLOAD_LABEL], label);

    let proxy = &template["spec"]["containers"][0];
    assert_eq!(service["spec"]["ports"][0]["targetPort"], "redis");
    assert_eq!(
        proxy["ports"][0],
        json!({ "name": "redis", "containerPort": 6384 })
    );
    let flags = "--name=east-reads-$(ORDINAL) --journal=orders --takeover=never --stale-reads=0.0.0.0:6384 \
        --stale-reads-max-ms=0 --follow-leader";
    for flag in flags.split_whitespace() {
        assert!(template.to_string().contains(&format!("\"{flag}\"")), "{flag}");
    }
}

#[test]
fn a_shards_read_replica_serves_on_its_client_port() {
    let mut server = server();
    (server["readReplicas"], server["shard"]) = (json!(1), json!(true));
    let template = pod::template(Group::ReadReplicas, &config(), &cell(server)).unwrap();
    assert_eq!(
        template["spec"]["containers"][0]["ports"][0]["containerPort"],
        6379
    );
    let text = template.to_string();
    assert!(
        text.contains("--takeover=never") && !text.contains("stale-reads"),
        "{text}"
    );
}

#[test]
fn the_status_lists_the_read_replicas_last_and_counts_them_apart() {
    let spec = with_read_replicas(1);
    let ready_pod = |group, name: &str| {
        let mut pod = pod::template(group, &config(), &spec).unwrap();
        pod["metadata"]["name"] = json!(name);
        pod["status"] = json!({ "podIP": "10.0.0.1", "conditions": [{ "type": "Ready", "status": "True" }] });
        pod
    };
    let pods = [
        ready_pod(Group::Main, "orders-0"),
        ready_pod(Group::Main, "orders-1"),
        ready_pod(Group::ReadReplicas, "orders-reads-0"),
    ];
    for (existing, phase, ready_read_replicas) in [(2_usize, "Pending", 0), (3, "Ready", 1)] {
        let status = report::status(&config(), &json!({}), &spec, &pods[..existing], None);
        assert_eq!(status["phase"], phase);
        assert_eq!(status["ready"], 2);
        assert_eq!(status["readyReadReplicas"], ready_read_replicas);
    }
    let containers = report::deployed(&config(), &json!({}), &spec, &pods).containers;
    assert_eq!(containers[2].name, "east-reads-0");
    assert_eq!(containers[2].address.as_deref(), Some("10.0.0.1:6384"));
    let expected = (Group::ReadReplicas, "orders-reads-0".to_owned());
    assert_eq!(spec.pod_of("east-reads-0"), Some(expected));
}

#[test]
fn only_the_claims_of_removed_read_replicas_are_deleted() {
    for (count, name, expected) in [
        (1, "data-orders-reads-0", false),
        (1, "data-orders-reads-1", true),
        (0, "data-orders-reads-0", true),
        (0, "data-orders-1", false),
    ] {
        let claim = json!({ "metadata": { "name": name } });
        assert_eq!(is_surplus(&claim, &with_read_replicas(count)), expected, "{name}");
    }
}
