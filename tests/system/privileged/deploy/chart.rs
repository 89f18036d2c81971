//! Tests that the Helm chart is valid against the Kubernetes schemas. Also tests that the chart's pods form a cluster when they use the
//! certificates from docs/setup/helm.md.

mod values;

use super::containers::{Container, Engine, MODULE, as_text, check, documents, tool};
use super::elements;
use crate::privileged::packages::page::{Block, Page};
use crate::privileged::packages::{repository, run_command};
use redoubt_tests::assert_contains;
use serde_json::{Value, json};
use std::process::Command;

const CHART: &str = "packaging/helm/redoubt";
const NO_CLUSTER: &str = "kubectl needs a Kubernetes cluster";
/// A shell expression that reads the password on the test machine.
const PASSWORD: &str = "$(cat /volumes/redoubt-password/password)";
const ZONE_FIELD: &str = "metadata.labels['topology.kubernetes.io/zone']";
/// Helm values that enable the template branches that the default values skip.
const OTHER_VALUES: &str = "--set tls.enabled=false,tls.allowPlaintext=true,journal.nodes=5,journal.antiAffinity=preferred,\
    cells.readReplicas=2,ipv6=true,journal.leaderPlacement=false,cells.shareProcessNamespace=true,journal.storageClass=fast,cells.storageClass=fast,service.annotations.team=data \
    --set 'imagePullSecrets[0].name=registry,cells.replay.envFrom[0].secretRef.name=store' \
    --set 'cells.replay.args={--archive=/mnt},cells.server.args={--maxmemory,4gb}' \
    --set 'cells.secondPasswordSecret=old,cells.server.resources.limits.memory=1Gi,podLabels.team=1,admin.podAnnotations.a=b,nodeSelector.a=b' \
    --set 'tolerations[0].operator=Exists,priorityClassName=data,cells.serviceAccountName=backup,podSecurityContext.runAsUser='";

/// Returns the YAML that the `helm install` command in docs/setup/helm.md would send to a cluster.
fn render(install: &Block, values: &str) -> String {
    let line = format!(
        "{} {values}",
        install
            .replace_example("helm install", "helm template --kube-version 1.29.0")
            .text
    );
    run_command(Command::new("sh").args(["-ec", &line]).current_dir(repository()))
}

pub(super) fn resources(install: &Block, values: &str) -> Vec<Value> {
    let rendered = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&rendered, render(install, values)).unwrap();
    documents(rendered.path())
}

#[test]
fn build_metadata_in_the_charts_version_changes_nothing() {
    let [_, _, install, _] = Page::read("helm.md").take("Install");
    let dir = tempfile::tempdir().unwrap();
    let mut package = Command::new("helm");
    package.args([
        "package",
        CHART,
        "--version",
        concat!(env!("CARGO_PKG_VERSION"), "+1a2b3c4d5e6f"),
        "--destination",
    ]);
    run_command(package.arg(dir.path()).current_dir(repository()));
    let packaged = dir.path().join(concat!(
        "redoubt-",
        env!("CARGO_PKG_VERSION"),
        "+1a2b3c4d5e6f.tgz"
    ));
    let from_flux = install.replace_example(CHART, packaged.to_str().unwrap());
    assert_eq!(render(&from_flux, ""), render(&install, ""));
}

#[test]
fn the_bootstrap_job_stays_and_an_upgrade_adds_it_only_if_allowed() {
    let [_, _, install, _] = Page::read("helm.md").take("Install");
    let job = |values| {
        resources(&install, values)
            .into_iter()
            .find(|resource| resource["kind"] == "Job")
    };
    let first = job("").unwrap();
    // Without a Kubernetes cluster, Helm's `lookup` finds no record of an earlier bootstrap.
    assert!(!render(&install, "--is-upgrade").contains("redoubt-bootstrap"));
    assert_eq!(
        job("--is-upgrade --set journal.bootstrapOnUpgrade=true").unwrap(),
        first
    );
    assert!(first["spec"]["ttlSecondsAfterFinished"].is_null());
}

#[test]
fn the_bootstrap_record_can_have_its_own_storage_class() {
    let [_, _, install, _] = Page::read("helm.md").take("Install");
    for (storage_class, expected) in [("", "local"), ("shared", "shared")] {
        let values =
            format!("--set journal.storageClass=local,journal.bootstrapStorageClass={storage_class}");
        let all = resources(&install, &values);
        let record = all
            .iter()
            .find(|resource| resource["kind"] == "PersistentVolumeClaim");
        assert_eq!(record.unwrap()["spec"]["storageClassName"], expected);
    }
}

#[test]
fn a_replay_requests_the_memory_of_its_server_unless_there_are_three_cells() {
    let [_, _, install, _] = Page::read("helm.md").take("Install");
    for (values, expected) in [
        ("", Some("1Gi")),
        ("--set cells.server.resources.requests.memory=8Gi", Some("8Gi")),
        (
            "--set cells.replay.resources.requests.memory=128Mi",
            Some("128Mi"),
        ),
        ("--set cells.replay.resources.limits.memory=512Mi", None),
        ("--set cells.count=3", Some("256Mi")),
    ] {
        let all = resources(&install, values);
        let mut sidecars = all
            .iter()
            .flat_map(|resource| elements(&resource["spec"]["template"]["spec"]["initContainers"]));
        let replay = sidecars.find(|sidecar| sidecar["name"] == "replay").unwrap();
        assert_eq!(
            replay["resources"]["requests"]["memory"].as_str(),
            expected,
            "{values}"
        );
    }
}

#[test]
fn nodes_and_proxies_get_the_zone_of_their_pod_and_placement_can_be_off() {
    let [_, _, install, _] = Page::read("helm.md").take("Install");
    for (placement, expected) in [
        ("true", None),
        ("null", None),
        ("false", Some("off")),
        ("off", Some("off")),
    ] {
        let all = resources(&install, &format!("--set journal.leaderPlacement={placement}"));
        let variable = |container: &str, name: &str| {
            let mut containers = all
                .iter()
                .flat_map(|resource| elements(&resource["spec"]["template"]["spec"]["containers"]));
            let container = containers.find(|found| found["name"] == container).unwrap();
            let variable = elements(&container["env"]).find(|found| found["name"] == name);
            variable.cloned().unwrap_or_default()
        };
        for (container, name) in [("journal", "REDOUBT_NODE_ZONE"), ("proxy", "REDOUBT_PROXY_ZONE")] {
            assert_eq!(
                variable(container, name)["valueFrom"]["fieldRef"]["fieldPath"],
                ZONE_FIELD
            );
        }
        let switch = variable("journal", "REDOUBT_NODE_LEADER_PLACEMENT");
        assert_eq!(switch["value"].as_str(), expected, "{placement}");
    }
}

#[test]
fn all_pods_get_the_common_placement_and_a_role_can_change_it() {
    let [_, _, install, _] = Page::read("helm.md").take("Install");
    let values = "--set nodeSelector.a=1,cells.nodeSelector.b=2,priorityClassName=all,cells.priorityClassName=own \
        --set podSecurityContext.runAsUser=null,podSecurityContext.fsGroup=1000680000,'podLabels.app\\.kubernetes\\.io/name=x'";
    let all = resources(&install, values);
    let workloads = Vec::from_iter(all.iter().filter(|it| it["spec"]["template"].is_object()));
    assert_eq!(workloads.len(), 4);
    for workload in workloads {
        let Value::Object(template) = &workload["spec"]["template"] else {
            unreachable!()
        };
        let (labels, pod) = (&template["metadata"]["labels"], &template["spec"]);
        let expected = match labels["app.kubernetes.io/component"] == "cells" {
            true => json!([{"a": "1", "b": "2"}, "own"]),
            false => json!([{"a": "1"}, "all"]),
        };
        assert_eq!(json!([pod["nodeSelector"], pod["priorityClassName"]]), expected);
        assert_eq!(labels["app.kubernetes.io/name"], "redoubt");
        let ids = ["runAsUser", "runAsGroup", "fsGroup"].map(|id| pod["securityContext"].get(id));
        assert_eq!(json!(ids), json!([null, 10001, 1_000_680_000]));
        let spread = &pod["topologySpreadConstraints"][0]["labelSelector"];
        assert_eq!(
            *spread == workload["spec"]["selector"] && spread.is_object(),
            workload["kind"] == "StatefulSet"
        );
    }
}

#[test]
fn read_replicas_get_their_own_objects_and_change_no_other() {
    let [_, _, install, _] = Page::read("helm.md").take("Install");
    let args = "--set 'cells.proxy.args={--stale-reads,0.0.0.0:7000,--stale-reads-max-ms=1s,--threads=2}'";
    let without = resources(&install, args);
    let mut added = resources(&install, &format!("{args} --set cells.readReplicas=3"));
    assert!(without.iter().all(|resource| added.contains(resource)));
    added.retain(|resource| !without.contains(resource));
    assert_eq!(added.len(), 4, "{added:?}");
    let find = |key: &str, value: &str| added.iter().find(|found| found.pointer(key).unwrap() == value);
    let service = &find("/metadata/name", "redoubt-reads").unwrap()["spec"];
    let set = &find("/kind", "StatefulSet").unwrap()["spec"];
    assert_eq!(set["replicas"], 3);
    assert_eq!(service["selector"], set["selector"]["matchLabels"]);
    assert_eq!(service["selector"]["app.kubernetes.io/component"], "replicas");

    let pod = &set["template"]["spec"];
    let command = |container: &Value| Vec::from_iter(elements(&container["command"]).map(as_text)).join(" ");
    let (proxy, replay) = (command(&pod["containers"][0]), command(&pod["initContainers"][0]));
    let flags = "/password --threads=2 --takeover=never --stale-reads=0.0.0.0:6380 --stale-reads-max-ms=0";
    assert!(proxy.ends_with(flags), "{proxy}");
    assert!(replay.ends_with(" --follow-leader"), "{replay}");
    let mut ports = elements(&pod["containers"][0]["ports"]);
    let target = ports.find(|port| port["name"] == service["ports"][0]["targetPort"]);
    assert_eq!(target.unwrap()["containerPort"], 6380);
}

#[test]
fn the_chart_passes_the_schemas_and_a_wrong_field_does_not() {
    let [_, _, install, _] = Page::read("helm.md").take("Install");
    let validate = |version: &str, yaml: &str| {
        check(
            tool("kubernetes-validate").args(["--strict", "-k", version]),
            yaml,
        )
    };
    let (default, other) = (render(&install, ""), render(&install, OTHER_VALUES));
    assert!(
        !other.contains("tls") && !other.contains("peer-listen"),
        "{other}"
    );
    let (passed, printed) = validate("1.29", &deployment_with_a_front(&install).0.to_string());
    assert!(passed && printed.contains("passed for"), "{printed}");
    for (version, yaml) in [("1.29", &default), ("1.37", &default), ("1.29", &other)] {
        let (passed, printed) = validate(version, yaml);
        assert!(passed, "{printed}");
        // If the checker has no schema for a kind of resource, it only warns. So count the resources that passed.
        assert_eq!(
            printed.matches("passed for").count(),
            yaml.matches("\nkind: ").count(),
            "{printed}"
        );
    }
    let (passed, printed) = validate("1.29", &default.replace("secretName:", "secretsName:"));
    assert!(!passed && printed.contains("secretsName"), "{printed}");
}

/// Returns the application's Deployment after the commands of docs/setup/front.md, and their Secret.
fn deployment_with_a_front(install: &Block) -> (Value, Block) {
    let [enable, patch] = Page::read("front.md").take("In Kubernetes");
    assert_contains(&patch.text, &["configmap redoubt-front", "{.data.patch}"]);
    let (secret, values) = enable.text.split_once("\nhelm upgrade").unwrap();
    let added = resources(install, values.split_once("--reuse-values").unwrap().1);
    let map = added.iter().find(|it| it["metadata"]["name"] == "redoubt-front");
    let data = &map.expect("the front's ConfigMap")["data"];
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, as_text(&data["patch"])).unwrap();
    let mut app = documents(file.path()).remove(0);
    (app["apiVersion"], app["kind"]) = (json!("apps/v1"), json!("Deployment"));
    (app["metadata"], app["spec"]["selector"]) = (json!({"name": "app"}), json!({}));
    let pod = &mut app["spec"]["template"]["spec"];
    pod["containers"] = json!([]);
    let endpoints = &mut pod["initContainers"][0]["env"][0];
    let key = as_text(&endpoints["valueFrom"]["configMapKeyRef"]["key"]);
    *endpoints = json!({"name": endpoints["name"], "value": data[key]});
    (app, enable.with_text(secret.to_owned()))
}

/// Returns the containers of pod number `ordinal` of a workload.
fn pod(workload: &Value, ordinal: u64) -> Vec<Container> {
    let name = format!("{}-{ordinal}", as_text(&workload["metadata"]["name"]));
    let host = match workload["spec"]["serviceName"].as_str() {
        Some(service) => format!("{name}.{service}.default.svc.cluster.local"),
        None => name.clone(),
    };
    let spec = &workload["spec"]["template"]["spec"];
    let mount = |mount: &Value| {
        let volume = match elements(&spec["volumes"]).find(|volume| volume["name"] == mount["name"]) {
            Some(volume) if volume["secret"].is_null() => {
                as_text(&volume["persistentVolumeClaim"]["claimName"]).to_owned()
            }
            Some(volume) => as_text(&volume["secret"]["secretName"]).to_owned(),
            None => {
                assert_eq!(
                    mount["name"],
                    workload["spec"]["volumeClaimTemplates"][0]["metadata"]["name"]
                );
                format!("{name}-{}", mount["subPath"].as_str().unwrap_or("data"))
            }
        };
        (volume, as_text(&mount["mountPath"]).to_owned())
    };
    // The commands below get the password from its file, so the only variable that needs a value here is the pod's name. The zone is empty,
    // as in a cluster that does not label its pods.
    let variable = |v: &Value| {
        let is_zone = v["valueFrom"]["fieldRef"]["fieldPath"] == ZONE_FIELD;
        let value = v["value"].as_str().unwrap_or(if is_zone { "" } else { &name });
        format!("{}={value}", as_text(&v["name"]))
    };
    let container = |container: &Value| {
        let quote = |word: &str| {
            if word.contains(' ') {
                format!("'{word}'")
            } else {
                word.to_owned()
            }
        };
        let words: Vec<_> = elements(&container["command"]).map(as_text).map(quote).collect();
        Container {
            host: host.clone(),
            is_root: spec["securityContext"]["runAsNonRoot"] != true,
            command: words
                .join(" ")
                .replace("$(POD)", &name)
                .replace("$(PASSWORD)", PASSWORD),
            variables: elements(&container["env"]).map(variable).collect(),
            mounts: elements(&container["volumeMounts"]).map(mount).collect(),
        }
    };
    elements(&spec["initContainers"])
        .chain(elements(&spec["containers"]))
        .map(container)
        .collect()
}

#[tokio::test]
async fn the_charts_pods_form_a_cluster_with_tls() {
    let [certificates, secrets, install, status] = Page::read("helm.md").take("Install");
    status.skip(
        &["kubectl exec deployment/redoubt-admin -- redoubt status"],
        NO_CLUSTER,
    );
    let mut containers = Vec::new();
    for resource in resources(&install, &format!("--set cells.server.modules[0]={MODULE}")) {
        for ordinal in 0..resource["spec"]["replicas"].as_u64().unwrap_or(1) {
            containers.extend(pod(&resource, ordinal));
        }
    }
    let (app, front_secret) = deployment_with_a_front(&install);
    containers.extend(pod(&app, 0));
    let engine = Engine::boot(containers);
    engine.assert_tls();
    certificates.run(&engine.machine);
    let (front_certificate, front_secret) = front_secret.text.split_once('\n').unwrap();
    engine.machine.run(front_certificate);
    // Create a directory for each Secret, because a pod sees a mounted Secret as a directory.
    let creations = secrets.text.lines().filter(|line| !line.contains("immutable"));
    for line in creations.chain([front_secret]) {
        let secret = line
            .strip_prefix("kubectl create secret generic ")
            .and_then(|rest| rest.split_once(" --from-file "));
        let (name, dir) = secret.unwrap_or_else(|| panic!("{NO_CLUSTER}, and nothing stands in for {line}"));
        engine.machine.run(&format!(
            "install -D -g redoubt -m 440 -t /volumes/{name} {dir}/*"
        ));
    }
    engine
        .assert_serves(
            ["redis-server", "sh -ec", "sleep"],
            &format!("--no-auth-warning -a {PASSWORD}"),
        )
        .await;
    let cell = "redoubt-cells-0.redoubt-cells.default.svc.cluster.local";
    for port in [6379, 7301] {
        let (_, printed) = engine
            .machine
            .try_run(&format!("redis-cli -h {cell} -p {port} ping"));
        assert!(printed.contains("NOAUTH"), "port {port}: {printed}");
    }
}
