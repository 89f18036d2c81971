//! Derives a workload's state from its resource and its Pods, for the operator and for the resource's status.

use crate::api::{Error, is_deleted, list_items, name_of, text};
use crate::group::{Group, WORKLOAD_LABEL};
use crate::pod;
use crate::pod_settings::SiteConfig;
use crate::resource::WorkloadSpec;
use redoubt_workload::{Container, Deployed, Status};
use serde_json::{Value, json};
use std::net::SocketAddr;

/// Returns a workload's state for the operator. `pods` may include the Pods of other workloads.
pub(crate) fn deployed(
    config: &SiteConfig,
    resource: &Value,
    spec: &WorkloadSpec,
    pods: &[Value],
) -> Deployed {
    let container = |name: String, pod_name: String, template: Option<&Value>| {
        let pod = pods.iter().find(|pod| name_of(pod) == pod_name);
        let problem = resource["status"]["problem"].as_str();
        let missing = || Status::Pending(problem.unwrap_or("its Pod does not exist yet").to_owned());
        Container {
            name,
            incarnation: pod.map(incarnation).unwrap_or_default(),
            address: pod.and_then(address),
            status: pod.map_or_else(missing, state),
            outdated: pod
                .zip(template)
                .is_some_and(|(pod, template)| pod::revision(pod) != pod::revision(template)),
            has_data: false,
            address_problem: None,
            leaves_addresses: false,
            is_unready: !spec.is_plain() && !pod.is_some_and(is_ready),
        }
    };
    let mut containers = Vec::new();
    for group in Group::ALL.into_iter().filter(|group| spec.pod_count(*group) > 0) {
        let template = pod::template(group, config, spec).ok();
        for (name, pod_name) in spec.containers(group) {
            containers.push(container(name, pod_name, template.as_ref()));
        }
    }
    Deployed {
        workload: spec.workload.clone(),
        removing: is_deleted(resource),
        route: spec.is_plain().then(|| spec.route.clone()),
        containers,
    }
}

/// Returns the resource's status. It changes whenever the result of [`deployed`] changes, so an observer knows when to read the Pods.
pub(crate) fn status(
    config: &SiteConfig,
    resource: &Value,
    spec: &WorkloadSpec,
    pods: &[Value],
    problem: Option<&Error>,
) -> Value {
    let containers = deployed(config, resource, spec, pods).containers;
    let [ready, ready_read_replicas] = Group::ALL.map(|group| {
        let label = group.label(&spec.workload.name);
        let own = pods
            .iter()
            .filter(|pod| pod["metadata"]["labels"][WORKLOAD_LABEL] == label);
        own.filter(|pod| is_ready(pod)).count()
    });
    let read_replicas = spec.pod_count(Group::ReadReplicas) as usize;
    let phase = if problem.is_some() {
        "Failed"
    } else if is_deleted(resource) {
        "Removing"
    } else if ready != spec.pod_count(Group::Main) as usize || ready_read_replicas != read_replicas {
        "Pending"
    } else if containers.iter().any(|container| container.outdated) {
        "Outdated"
    } else {
        "Ready"
    };
    let describe = |container: &Container| {
        json!({
            "name": container.name,
            "incarnation": container.incarnation,
            "address": container.address.as_deref().unwrap_or_default(),
            "outdated": container.outdated,
            "state": match &container.status {
                Status::Pending(why) => format!("Pending: {why}"),
                Status::Running => "Running".to_owned(),
                Status::Ended(why) => format!("Ended: {why}"),
            },
        })
    };
    let mut status = json!({
        "observedGeneration": resource["metadata"]["generation"],
        "type": if spec.is_plain() { "plain" } else { "cell" },
        "phase": phase,
        "ready": ready,
        "containers": Value::from_iter(containers.iter().map(describe)),
    });
    if read_replicas > 0 {
        status["readyReadReplicas"] = ready_read_replicas.into();
    }
    if let Some(problem) = problem {
        status["problem"] = problem.to_string().into();
    }
    status
}

/// Returns a Pod's incarnation, which consists of the Pod's UID and the lowest restart count among its processes. For example, if two
/// processes have restarted 3 times and 1 time, the count is 1.
pub(crate) fn incarnation(pod: &Value) -> String {
    let counts = processes(pod).filter_map(|process| process["restartCount"].as_u64());
    let restarts = counts.min().unwrap_or_default();
    format!("{}.{restarts}", text(&pod["metadata"]["uid"]))
}

/// Returns a Pod's address. The port is read from the Pod, because an outdated Pod may use a different port than the workload now
/// specifies. Returns `None` for a Pod that has ended. Such a Pod still shows its IP, but another Pod may have that IP by now.
fn address(pod: &Value) -> Option<String> {
    let ip = text(&pod["status"]["podIP"]);
    let ip = ip.parse().ok().filter(|_| !has_ended(pod))?;
    let mut ports =
        list_items(&pod["spec"]["containers"]).flat_map(|container| list_items(&container["ports"]));
    let port = ports.find(|port| port["name"] == "redis")?["containerPort"].as_u64()?;
    Some(SocketAddr::new(ip, port.try_into().ok()?).to_string())
}

fn state(pod: &Value) -> Status {
    if is_deleted(pod) {
        return Status::Pending("its Pod is terminating".to_owned());
    }
    if has_ended(pod) {
        let reason = pod["status"]["reason"].as_str().unwrap_or("no reason given");
        return Status::Ended(format!("its Pod has ended: {reason}"));
    }
    if processes(pod).next().is_none() {
        let unscheduled = condition(pod, "PodScheduled")["message"].as_str();
        return Status::Pending(unscheduled.unwrap_or("its Pod is starting").to_owned());
    }
    let Some(process) = processes(pod).find(|process| process["state"]["running"].is_null()) else {
        return Status::Running;
    };
    let name = text(&process["name"]);
    let ends = ["state", "lastState"].map(|key| &process[key]["terminated"]);
    match ends.into_iter().find(|end| !end.is_null()) {
        Some(end) => Status::Ended(format!(
            "the {name} exited with code {}: {}",
            end["exitCode"],
            text(&end["reason"])
        )),
        None => Status::Pending(format!(
            "the {name} waits: {}",
            text(&process["state"]["waiting"]["reason"])
        )),
    }
}

fn is_ready(pod: &Value) -> bool {
    !is_deleted(pod) && condition(pod, "Ready")["status"] == "True"
}

fn has_ended(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Failed" | "Succeeded")
}

/// Returns the statuses of the workload's own processes. It omits any process that an admission webhook added to the Pod.
fn processes(pod: &Value) -> impl Iterator<Item = &Value> {
    list_items(&pod["status"]["initContainerStatuses"])
        .chain(list_items(&pod["status"]["containerStatuses"]))
        .filter(|process| matches!(text(&process["name"]), "proxy" | "server" | "replay"))
}

fn condition<'a>(pod: &'a Value, name: &str) -> &'a Value {
    list_items(&pod["status"]["conditions"])
        .find(|condition| condition["type"] == name)
        .unwrap_or(&Value::Null)
}
