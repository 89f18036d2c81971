//! Runs the kubectl and helm commands of docs/automate/kubernetes.md, and then causes faults while clients write.
//!
//! The journal nodes, the instances and the operator all run as Pods. The operator has only the rights that its manifest grants.

use super::cluster::Cluster;
use super::relay::Relay;
use super::{REPOSITORY, array_items, as_text, dns, enter_network, shell, wait_until};
use crate::lab::{Event, Plan, WAIT_TIMEOUT, number_from_env};
use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use redoubt_tests::{Server, TokenWriters, exec, try_query};
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const OPERATOR: &str = "redoubt-operator";
const BUDGET: &str = "poddisruptionbudgets/orders";
const SHORT_WAITS: &str = "hung-after = '8s'\ndown-after = '3s'\nfailback-after = '2s'\n";
/// The sections of docs/automate/kubernetes.md that contain commands.
const SECTIONS: [&str; 4] = [
    "Prepare the clusters",
    "Start the journal",
    "Use the instances",
    "Change the declaration",
];

#[tokio::test]
async fn instances_fail_over_between_two_kubernetes_clusters() {
    let Some(dir) = enter_network().await else { return };
    let (east, west) = tokio::join!(Cluster::start(&dir, "east", 1), Cluster::start(&dir, "west", 2));
    let page = fs::read_to_string(format!("{REPOSITORY}/docs/automate/kubernetes.md")).unwrap();
    let mut test = Test {
        dir,
        page,
        east,
        west,
    };
    test.the_guide_starts_both_instances().await;

    let service = Relay::to_service(&test.west.admin, "orders").await;
    let clients = TokenWriters::start(service.port, 2, "west");
    clients.wait_for_progress(20, WAIT_TIMEOUT).await;
    test.killed_and_hung_pods_come_back(&clients).await;
    test.the_west_takes_over_from_the_lost_east(&clients).await;
    test.drift_is_repaired_across_broken_watches().await;
    test.clients_are_served_while_an_api_server_is_down(&clients)
        .await;
    test.new_settings_replace_the_pods(&clients).await;

    let outcome = clients.stop().await;
    println!(
        "{} writes acknowledged; the longest outage was {:.1?}",
        outcome.acked_count(),
        outcome.outage
    );
    outcome
        .assert_kept_by(&mut test.connect(&test.east, "orders").await)
        .await;
    test.deletion_leaves_only_the_bases().await;
    outcome
        .assert_kept_by(&mut test.load_base("orders").await.connect().await)
        .await;
    let log = test.operator_log().await;
    assert!(!log.contains("forbidden"), "the operator lacks a right: {log}");
    assert!(!log.contains("ERROR kube_client"), "kube floods the log: {log}");
}

struct Test {
    dir: PathBuf,
    page: String,
    east: Cluster,
    west: Cluster,
}

impl Test {
    async fn the_guide_starts_both_instances(&self) {
        assert_eq!(
            SECTIONS.map(|heading| self.commands(heading)).concat(),
            blocks(&self.page, "sh")
        );
        let short_cache = format!("dns-cache-seconds = {}\npeer-domain", dns::SHORT_CACHE.as_secs());
        let declaration = blocks(&self.page, "toml declaration").replace("peer-domain", &short_cache);
        // The clients that write to `orders` can't log in.
        let declaration = declaration.replace("secret = \"orders-password\"", "allow-no-password = true");
        let declaration = SHORT_WAITS.to_owned() + &declaration;
        fs::write(self.dir.join("declaration.toml"), declaration).unwrap();
        self.run_section("Prepare the clusters").await;
        fs::remove_file(self.dir.join("orders-password")).unwrap();
        self.run_section("Start the journal").await;
        self.west
            .admin
            .wait_until("the first resource", "redoubtworkloads/orders", Value::is_object)
            .await;
        self.wait_settled().await;
        let without_age = |row: &str| row.rsplit_once(' ').unwrap().0.to_owned();
        let without_ages = |table: &str| Vec::from_iter(table.lines().map(without_age));
        let documented = without_ages(&blocks(&self.page, "text"));
        let table = async || self.run_section("Use the instances").await;
        wait_until("the page's table", table, |table| {
            without_ages(table) == documented
        })
        .await;
        let protects = |budget: &Value| budget["status"]["currentHealthy"] == 1;
        let east = &self.east.admin;
        east.wait_until("a budget that covers the Pod", BUDGET, protects)
            .await;
        self.count_in_cache(1).await;
    }

    async fn killed_and_hung_pods_come_back(&self, clients: &TokenWriters) {
        self.east.kubelet.kill("orders-0").await;
        self.west.kubelet.kill(OPERATOR).await;
        clients.wait_for_progress(20, WAIT_TIMEOUT).await;
        self.wait_settled().await;

        let hung = uid(&self.east, "orders-0").await;
        self.east.kubelet.hang("orders-0").await;
        clients.wait_for_progress(20, WAIT_TIMEOUT).await;
        self.east
            .admin
            .wait_until("the hung Pod's replacement", "pods/orders-0", |pod| {
                pod["metadata"]["uid"] != hung
            })
            .await;
        self.wait_settled().await;
        self.assert_event("orders", "restart").await;
    }

    async fn the_west_takes_over_from_the_lost_east(&self, clients: &TokenWriters) {
        let pods = ["orders-0", "cache-0", "redoubt-east-journal-0"];
        self.count_in_cache(2).await;
        for pod in pods {
            self.east.kubelet.lose(pod).await;
        }
        self.plan_until("masters in the west", |plan| has_masters(plan, "west-0"))
            .await;
        clients.wait_for_progress(20, WAIT_TIMEOUT).await;
        let mut cache = self.connect(&self.west, "cache").await;
        assert_eq!(cache.incr("count", 1).await, Ok(3));

        // Delete the Pods by force, as Kubernetes does once a node is declared out of service.
        for pod in pods {
            let (path, options) = (format!("pods/{pod}"), json!({ "gracePeriodSeconds": 0 }));
            self.east.admin.delete(&path, options).await.unwrap();
        }
        self.wait_settled().await;
        self.count_in_cache(4).await;
        let endpoints = async || self.west.admin.endpoints("cache").await.unwrap();
        wait_until("no route to the replica", endpoints, Vec::is_empty).await;
        self.assert_event("orders", "failover").await;
        self.assert_event("cache", "failover").await;
    }

    async fn drift_is_repaired_across_broken_watches(&mut self) {
        self.east.close_gate().await;
        // Another field manager takes ownership of a field, so the operator's next server-side apply gets a conflict.
        let edit =
            json!({ "metadata": { "annotations": { "team": "data" } }, "spec": { "maxUnavailable": 5 } });
        let path = format!("{BUDGET}?fieldManager=someone");
        self.east.admin.patch(&path, edit).await.unwrap();
        self.wait_for_log("east: the watch of poddisruptionbudgets failed")
            .await;
        self.east.open_gate().await;
        let is_repaired = |budget: &Value| budget["spec"]["maxUnavailable"] == 1;
        let east = &self.east.admin;
        let budget = east.wait_until("the budget's repair", BUDGET, is_repaired).await;
        assert_eq!(budget["metadata"]["annotations"]["team"], "data");
    }

    async fn clients_are_served_while_an_api_server_is_down(&mut self, clients: &TokenWriters) {
        let pods = async |east: &Cluster| [uid(east, "orders-0").await, uid(east, "cache-0").await];
        let before = pods(&self.east).await;
        let mut cache = self.connect(&self.east, "cache").await;
        // The API server is restarted below and loses its event history, so no watch will ever report this deletion.
        self.east.close_gate().await;
        let east = &self.east.admin;
        east.delete("services/orders", json!({})).await.unwrap();
        self.east.kill_control_plane().await;
        let outage = tokio::time::sleep(Duration::from_secs(number_from_env("KUBE_AWAY_SECONDS", 5)));

        let west = &self.west.admin;
        west.delete(BUDGET, json!({})).await.unwrap();
        west.wait_until("a repair in the other cluster", BUDGET, Value::is_object)
            .await;
        self.plan_until("a note on the east", |plan| {
            json!(plan.notes).to_string().contains("API server")
        })
        .await;
        outage.await;
        clients.wait_for_progress(20, WAIT_TIMEOUT).await;
        assert_eq!(cache.incr("count", 1).await, Ok(5));

        self.east.start_control_plane().await;
        self.east.open_gate().await;
        self.wait_for_log("east: the watch of services has expired (410)")
            .await;
        self.east
            .admin
            .wait_until("the Service's repair", "services/orders", Value::is_object)
            .await;
        self.wait_settled().await;
        assert_eq!(pods(&self.east).await, before);
        self.count_in_cache(6).await;
    }

    async fn new_settings_replace_the_pods(&self, clients: &TokenWriters) {
        let create = r#"for cluster in east west; do
            kubectl --context $cluster -n redoubt create secret generic next --from-literal 'password=a "new" one'
        done"#;
        shell(&self.dir, create).await;
        self.redeclare(
            "journal = false",
            "journal = false\nsecond-secret = 'next'\nrestart = 'now'",
        )
        .await;
        self.redeclare("peer-domain", "# peer-domain").await;
        for cluster in [&self.west, &self.east] {
            let is_new = |pod: &Value| {
                array_items(&pod["spec"]["containers"][0]["command"])
                    .any(|word| word == "--advertise=$(POD_IP):6379")
            };
            cluster
                .admin
                .wait_until("a Pod with the new settings", "pods/orders-0", is_new)
                .await;
        }
        self.wait_settled().await;
        clients.wait_for_progress(20, WAIT_TIMEOUT).await;
        exec(
            &mut self.connect(&self.east, "cache").await,
            ("AUTH", r#"a "new" one"#),
        )
        .await;
    }

    async fn deletion_leaves_only_the_bases(&self) {
        self.redeclare("containers = 2", "containers = 2\ndelete = true")
            .await;
        for cluster in [&self.east, &self.west] {
            cluster.admin.assert_removed("orders").await;
            cluster.admin.assert_removed("cache").await;
        }
        self.plan_until("the end of the deletion", |plan| plan.settled)
            .await;
        let listing = self
            .west
            .kubelet
            .exec("redoubt-west-admin", "redoubt journal list");
        let journals = listing.await.unwrap();
        assert!(
            journals.contains("operator") && !journals.contains("orders"),
            "{journals}"
        );
        let base = self.load_base("cache").await;
        assert_eq!(base.connect().await.get("count").await, Ok(6));
    }

    fn commands(&self, heading: &str) -> String {
        let mut sections = self.page.split("\n## ");
        let section = sections.find(|section| section.starts_with(heading));
        blocks(section.expect(heading), "sh")
    }

    async fn run_section(&self, heading: &str) -> String {
        shell(&self.dir, &self.commands(heading)).await
    }

    async fn redeclare(&self, old: &str, new: &str) {
        let file = self.dir.join("declaration.toml");
        fs::write(&file, fs::read_to_string(&file).unwrap().replace(old, new)).unwrap();
        self.run_section("Change the declaration").await;
    }

    /// Runs a subcommand of the operator in its Pod, and returns the JSON output.
    async fn report(&self, subcommand: &str) -> Result<String, String> {
        let line = format!("redoubt-operator {subcommand} --output json");
        self.west.kubelet.exec(OPERATOR, &line).await
    }

    async fn plan_until(&self, description: &str, condition: impl Fn(&Plan) -> bool) {
        let plan = async || {
            let json = self.report("plan").await;
            json.map(|json| serde_json::from_str::<Plan>(&json).expect(&json))
        };
        wait_until(description, plan, |plan| plan.as_ref().is_ok_and(&condition))
            .await
            .unwrap();
    }

    async fn wait_settled(&self) {
        self.plan_until("the declared state", |plan| {
            plan.settled && has_masters(plan, "east-0")
        })
        .await;
    }

    async fn assert_event(&self, subject: &str, kind: &str) {
        let events = async || self.report("events").await;
        let is_wanted = |line: &str| {
            let event: Event = serde_json::from_str(line).expect(line);
            event.subject == subject && event.kind == kind && event.result == "done"
        };
        let description = format!("the event {kind} of {subject}");
        wait_until(&description, events, |events| {
            events.as_ref().is_ok_and(|events| events.lines().any(is_wanted))
        })
        .await
        .unwrap();
    }

    async fn operator_log(&self) -> String {
        shell(&self.west.dir, "cat *.operator.log").await
    }

    async fn wait_for_log(&self, message: &str) {
        let log = async || self.operator_log().await;
        wait_until(message, log, |log| log.contains(message)).await;
    }

    /// Connects to the endpoint of an instance's Service.
    async fn connect(&self, cluster: &Cluster, instance: &str) -> MultiplexedConnection {
        let pod = cluster.admin.get(&format!("pods/{instance}-0")).await.unwrap();
        let host = format!("{}:", as_text(&pod["status"]["podIP"]));
        let endpoints = async || cluster.admin.endpoints(instance).await.unwrap();
        let found = wait_until(&format!("an endpoint of {instance}"), endpoints, |found| {
            found.len() == 1 && found[0].starts_with(&host)
        })
        .await;
        let mut connection = redoubt_tests::regions::connect_to(&found[0]).await.unwrap();
        if let Ok(password) = fs::read_to_string(self.dir.join(format!("{instance}-password"))) {
            exec(&mut connection, ("AUTH", password.trim())).await;
        }
        connection
    }

    /// Increments a counter in the instance `cache`, which has no journal. Waits until the replica has the new value too.
    async fn count_in_cache(&self, expected: u32) {
        let mut cache = self.connect(&self.east, "cache").await;
        assert_eq!(cache.incr("count", 1).await, Ok(expected));
        let replicas = try_query(&mut cache, ("WAIT", 1, WAIT_TIMEOUT.as_millis() as u64)).await;
        assert_eq!(replicas, Ok(1));
    }

    /// Starts a server that loads the last base (RDB snapshot) of a deleted instance.
    async fn load_base(&self, instance: &str) -> Server {
        let path = "persistentvolumeclaims/redoubt-bases";
        let claim = self.west.admin.get(path).await.unwrap();
        let uid = as_text(&claim["metadata"]["uid"]);
        let volume = self.west.dir.join("volumes").join(uid);
        let base = shell(&volume, &format!("ls {instance}*.rdb")).await;
        Server::start(&["--dir", volume.to_str().unwrap(), "--dbfilename", base.trim()]).await
    }
}

fn has_masters(plan: &Plan, container: &str) -> bool {
    ["orders", "cache"].map(|instance| plan.master(instance)) == [Some(container); 2]
}

async fn uid(cluster: &Cluster, pod: &str) -> Value {
    cluster.admin.get(&format!("pods/{pod}")).await.unwrap()["metadata"]["uid"].take()
}

/// Returns the text of all Markdown code blocks that are marked with `language`.
fn blocks(markdown: &str, language: &str) -> String {
    let code_blocks = markdown.split("```").skip(1).step_by(2);
    code_blocks
        .filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'))
        .collect()
}
