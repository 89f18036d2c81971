//! Tests that `KubernetesSite` keeps the contract of a site, with only the rights of the manifest's service account. The test acts as the
//! operator.

use super::cluster::Cluster;
use super::{as_text, enter_network, shell, wait_until};
use crate::lab::{WAIT_TIMEOUT, assert_refused};
use futures_util::future::join_all;
use redoubt_env::Env;
use redoubt_executor::{Executor, ExecutorFlags, Failure, Weight};
use redoubt_kubernetes::KubernetesSite;
use redoubt_tests::{eventually, try_exec};
use redoubt_workload::{Action, Container, Deployed, Site, Status, Token};
use serde_json::{Value, from_value, json};
use std::sync::Arc;

/// A password with characters that a shell, the kubelet or redis.conf could misread.
const PASSWORD: &str = r#"a "b" \n $(POD) 'c"#;
/// A realistic epoch: epochs are Unix times in milliseconds.
const EPOCH: u64 = 1_800_000_000_000;

#[tokio::test]
async fn kubernetes_keeps_the_contract_of_a_site() {
    let Some(dir) = enter_network().await else { return };
    let cluster = Cluster::start(&dir, "east", 1).await;
    shell(
        &dir,
        "kubectl create namespace redoubt
        kubectl -n redoubt apply -f packaging/kubernetes/crd.yaml -f packaging/kubernetes/rbac.yaml",
    )
    .await;
    let secret = json!({ "metadata": { "name": "login" }, "stringData": { "password": PASSWORD } });
    cluster.admin.post("secrets", secret).await.unwrap();
    let account = cluster.admin.as_account("redoubt-operator").await.unwrap();
    let (description, path) = ("the definition and the rights", "redoubtworkloads");
    account.wait_until(description, path, Value::is_object).await;
    for path in [
        "secrets/login",
        "configmaps",
        "/api/v1/nodes",
        "/api/v1/namespaces/default/pods",
    ] {
        assert_eq!(account.get(path).await.unwrap_err().0, 403, "{path}");
    }
    cluster.write_kubeconfig("account", &account.token);

    let mut test = Test {
        site: site(&cluster, "east", "1Gi"),
        cluster,
    };
    test.the_highest_token_wins_a_race().await;
    test.wrong_actions_are_refused().await;
    test.the_schema_refuses_wrong_resources().await;
    let controller = control(&test.site);
    test.a_change_waits_for_one_restart().await;
    controller.abort();
    // Kubernetes does not allow a change of a StatefulSet's storage. Asking for a new size must not block other changes.
    test.site = site(&test.cluster, "east", "2Gi");
    let controller = control(&test.site);
    test.only_a_lower_count_deletes_data().await;
    test.a_resource_that_a_user_deletes_keeps_its_data().await;
    test.a_foreign_object_is_left_alone().await;
    controller.abort();
    test.a_delayed_apply_does_not_undo_a_removal().await;

    test.cluster.close_gate().await;
    let observe = async || test.site.observe().await;
    let observed = wait_until("a failed observation", observe, Result::is_err).await;
    assert!(matches!(observed, Err(Failure::Transient(_))), "{observed:?}");
}

fn site(cluster: &Cluster, name: &str, storage: &str) -> Arc<KubernetesSite> {
    let config = json!({
        "kubeconfig": cluster.dir.join("account"),
        "context": "east",
        "namespace": "redoubt",
        "image": "redoubt",
        "server-image": "redis",
        "image-pull-secrets": ["registry"],
        "storage": storage,
        "storage-class": "fast",
        "resources": { "server": { "requests": { "cpu": "0.5" } } },
        "node-selector": { "pool": "data" },
        "anti-affinity": "preferred",
        "service-type": "NodePort",
    });
    let env = Env::real();
    let executor = Executor::new(&env, &ExecutorFlags::default()).unwrap();
    let config = from_value(config).unwrap();
    Arc::new(KubernetesSite::new(
        &env,
        &executor,
        name,
        &config,
        &Default::default(),
    ))
}

fn control(site: &Arc<KubernetesSite>) -> tokio::task::JoinHandle<()> {
    let site = Arc::clone(site);
    tokio::spawn(async move { site.control().await })
}

fn apply(name: &str, containers: u64, port: u16) -> Value {
    let addresses = json!([{ "ip": "fd77::100", "prefix": 64 }]);
    let server = json!({ "port": port, "secret": "login", "config": ["databases 3"], "addresses": addresses, "endpoints": [] });
    json!({ "apply": { "name": name, "containers": containers, "plain": server } })
}

fn remove(name: &str) -> Value {
    json!({ "remove": { "workload": name } })
}

async fn run_command(container: &Container, line: &str) -> redis::RedisResult<redis::Value> {
    let mut connection = redoubt_tests::regions::connect_to(container.address.as_ref().unwrap()).await?;
    try_exec(&mut connection, ("AUTH", PASSWORD)).await?;
    redis::Cmd::new()
        .arg(Vec::from_iter(line.split(' ')))
        .query_async(&mut connection)
        .await
}

struct Test {
    cluster: Cluster,
    site: Arc<KubernetesSite>,
}

impl Test {
    async fn the_highest_token_wins_a_race(&self) {
        assert_eq!(self.observe().await, []);
        let racers = [3, 6, 1, 5, 2, 4].map(|task| self.perform(task, apply("cache", task, 6379)));
        for failure in join_all(racers).await.into_iter().filter_map(Result::err) {
            assert!(failure.to_string().contains("outdated"), "{failure:?}");
        }
        assert_eq!(self.containers().await.len(), 6);
        self.perform(10, apply("cache", 2, 6379)).await.unwrap();
        let observed = self.observe().await;
        assert_eq!(json!({ "apply": observed[0].workload }), apply("cache", 2, 6379));
    }

    async fn wrong_actions_are_refused(&self) {
        let other =
            |name, kind: &str, body| json!({ "apply": { "name": name, "containers": 1, kind: body } });
        let server = json!({ "port": 6379, "endpoints": [] });
        let route = json!({ "route": { "workload": "cache", "master": "east-0" } });
        let cell = json!({ "server": server });
        let named_proxy = json!({ "server": server, "proxy": { "name": "x" } });
        let master = json!({ "port": 1, "endpoints": [], "config": ["ReplicaOf no one"] });
        let rows = [
            (9, apply("cache", 1, 6379), "outdated"),
            (9, remove("cache"), "outdated"),
            (9, route, "outdated"),
            (11, json!({ "revive": { "workload": "new" } }), "no such workload"),
            (11, apply("New", 1, 6379), "not a valid name"),
            (11, other("cache", "cell", cell), "kind can't change"),
            (11, other("new", "cell", named_proxy), "`name` itself"),
            (11, other("new", "plain", master), "can't set replicaof"),
            (11, other("new", "node", json!({ "listen": "a:1" })), "Helm chart"),
        ];
        let before = self.observe().await;
        for (task, action, reason) in rows {
            assert_refused(self.perform(task, action).await, reason);
        }
        let create = from_value(apply("new", 1, 6379)).unwrap();
        let outcome = self.site.perform(Token::NONE, Weight::Normal, &create).await;
        assert_refused(outcome, "lease");
        let west = site(&self.cluster, "west", "1Gi");
        let is_final = |observed: &Result<_, _>| !matches!(observed, Err(Failure::Transient(_)));
        let observe = async || west.observe().await;
        let observed = wait_until("another site's observation", observe, is_final).await;
        assert_refused(observed.map(drop), "its own namespace");
        assert_eq!(self.observe().await, before);
    }

    async fn the_schema_refuses_wrong_resources(&self) {
        let cell = json!({ "server": { "port": 6379, "endpoints": [] } });
        let rows = [
            (json!({ "containers": -1 }), "greater than or equal to 0"),
            (json!({ "replicas": 1 }), "unknown field"),
            (json!({ "name": "other" }), "the resource's name"),
            (json!({ "plain": { "port": null } }), "Required"),
            (
                json!({ "plain": { "addresses": [{ "ip": "here", "prefix": 8 }] } }),
                "ipv4",
            ),
            (json!({ "cell": cell }), "either cell or plain"),
            (json!({ "cell": cell, "plain": null }), "kind can't change"),
        ];
        for (workload, reason) in rows {
            let patch = json!({ "spec": { "workload": workload } });
            let path = "redoubtworkloads/cache?fieldValidation=Strict";
            let response = self.cluster.admin.patch(path, patch).await;
            assert!(
                response.as_ref().is_err_and(|(_, why)| why.contains(reason)),
                "{response:?}"
            );
        }
    }

    async fn a_change_waits_for_one_restart(&self) {
        self.wait_for_phase("cache", "Ready").await;
        let old = self.wait_running("").await;
        let error = run_command(&old, "SET kept 1").await.unwrap_err();
        assert_eq!(error.code(), Some("READONLY"));
        let error = run_command(&old, "SELECT 3").await.unwrap_err();
        assert!(error.to_string().contains("out of range"));
        run_command(&old, "REPLICAOF NO ONE").await.unwrap();
        run_command(&old, "SET kept 1").await.unwrap();

        self.perform(20, apply("cache", 2, 6380)).await.unwrap();
        assert_eq!(
            self.containers().await[0],
            Container {
                outdated: true,
                ..old.clone()
            }
        );
        let restart = json!({ "restart": { "workload": "cache", "container": "east-0", "incarnation": old.incarnation } });
        self.perform(21, restart.clone()).await.unwrap();
        let new = self.wait_running(&old.incarnation).await;
        self.perform(21, restart).await.unwrap();
        let containers = self.containers().await;
        assert_eq!(containers[0], new);
        assert_eq!([new.outdated, containers[1].outdated], [false, true]);
        self.wait_for_phase("cache", "Outdated").await;

        // A master that the kubelet restarts comes back as a replica, in a new incarnation.
        run_command(&new, "REPLICAOF NO ONE").await.unwrap();
        self.cluster.kubelet.kill("cache-0").await;
        let revived = self.wait_running(&new.incarnation).await;
        let error = run_command(&revived, "DEL kept").await.unwrap_err();
        assert_eq!(error.code(), Some("READONLY"));
        // The controller applies the StatefulSet each time it reconciles, but an unchanged spec must not raise the generation. So the
        // generation counts only the creation and the change of the port.
        let set = self.cluster.admin.get("statefulsets/cache").await.unwrap();
        assert_eq!(set["metadata"]["generation"], 2);
    }

    async fn only_a_lower_count_deletes_data(&self) {
        let admin = &self.cluster.admin;
        self.perform(30, apply("cache", 1, 6380)).await.unwrap();
        admin.wait_until_gone("persistentvolumeclaims/data-cache-1").await;
        let old = self.wait_running("").await;
        let edit = json!({ "spec": { "replicas": 0 } });
        admin.patch("statefulsets/cache", edit).await.unwrap();
        let is_repaired = |set: &Value| set["spec"]["replicas"] == 1;
        admin
            .wait_until("the count's repair", "statefulsets/cache", is_repaired)
            .await;
        admin.delete("statefulsets/cache", json!({})).await.unwrap();
        let set = admin
            .wait_until("a new StatefulSet", "statefulsets/cache", Value::is_object)
            .await;
        let is_new = |pod: &Value| pod["metadata"]["ownerReferences"][0]["uid"] == set["metadata"]["uid"];
        admin.wait_until("its Pod", "pods/cache-0", is_new).await;
        let new = self.wait_running(&old.incarnation).await;
        assert_eq!(run_command(&new, "EXISTS kept").await, Ok(redis::Value::Int(1)));
    }

    async fn a_resource_that_a_user_deletes_keeps_its_data(&self) {
        let admin = &self.cluster.admin;
        let old = self.wait_running("").await;
        admin.delete("redoubtworkloads/cache", json!({})).await.unwrap();
        admin.wait_until_gone("redoubtworkloads/cache").await;
        self.perform(35, apply("cache", 1, 6380)).await.unwrap();
        let new = self.wait_running(&old.incarnation).await;
        assert_eq!(run_command(&new, "EXISTS kept").await, Ok(redis::Value::Int(1)));
    }

    async fn a_foreign_object_is_left_alone(&self) {
        let service = json!({ "metadata": { "name": "shop" }, "spec": { "ports": [{ "port": 80 }] } });
        let service = self.cluster.admin.post("services", service).await.unwrap();
        self.perform(40, apply("shop", 1, 6379)).await.unwrap();
        let resource = self.wait_for_phase("shop", "Failed").await;
        assert!(
            as_text(&resource["status"]["problem"]).contains("the Service shop exists"),
            "{resource}"
        );
        self.perform(41, remove("shop")).await.unwrap();
        self.cluster.admin.wait_until_gone("redoubtworkloads/shop").await;
        assert_eq!(self.cluster.admin.get("services/shop").await, Ok(service));
    }

    async fn a_delayed_apply_does_not_undo_a_removal(&self) {
        let admin = &self.cluster.admin;
        // No controller is running. The finalizer keeps the resource until the next controller has cleaned up.
        self.perform(51, remove("cache")).await.unwrap();
        assert!(self.observe().await[0].removing);
        let controller = control(&self.site);
        admin.assert_removed("cache").await;
        controller.abort();
        self.perform(51, remove("cache")).await.unwrap();
        assert_refused(self.perform(50, apply("cache", 1, 6379)).await, "outdated");

        // Imitate an Apply whose first request arrives late. That request creates a placeholder, which is a resource without a spec. It is
        // the only request of an Apply that has no precondition, so only this request can still succeed after the removal.
        let placeholder = json!({ "apiVersion": "redoubt.io/v1", "kind": "RedoubtWorkload", "metadata": { "name": "cache" } });
        admin.post("redoubtworkloads", placeholder).await.unwrap();
        assert_refused(self.perform(50, apply("cache", 1, 6379)).await, "outdated");
        assert_eq!(self.observe().await, []);
        control(&self.site);
        admin.assert_removed("cache").await;

        self.perform(52, apply("cache", 1, 6379)).await.unwrap();
        let new = self.wait_running("").await;
        assert_eq!(run_command(&new, "EXISTS kept").await, Ok(redis::Value::Int(0)));
    }

    async fn perform(&self, task: u64, action: Value) -> Result<(), Failure> {
        let action: Action = from_value(action).unwrap();
        self.site
            .perform(Token { epoch: EPOCH, task }, Weight::Normal, &action)
            .await
    }

    /// Returns the first observation that succeeds. Each observation has one try, which may time out on an overloaded machine.
    async fn observe(&self) -> Vec<Deployed> {
        eventually("an observation", WAIT_TIMEOUT, || self.site.observe()).await
    }

    async fn containers(&self) -> Vec<Container> {
        self.observe().await.remove(0).containers
    }

    /// Waits until the first container answers commands and has an incarnation other than `old_incarnation`.
    async fn wait_running(&self, old_incarnation: &str) -> Container {
        let check_first_container = async || {
            let first = self.containers().await.remove(0);
            let is_new = first.status == Status::Running && first.incarnation != old_incarnation;
            (is_new && run_command(&first, "DBSIZE").await.is_ok(), first)
        };
        wait_until("a running server", check_first_container, |(is_serving, _)| {
            *is_serving
        })
        .await
        .1
    }

    async fn wait_for_phase(&self, workload: &str, phase: &str) -> Value {
        let description = format!("the phase {phase}");
        let path = format!("redoubtworkloads/{workload}");
        let has_phase = |resource: &Value| resource["status"]["phase"] == phase;
        self.cluster
            .admin
            .wait_until(&description, &path, has_phase)
            .await
    }
}
