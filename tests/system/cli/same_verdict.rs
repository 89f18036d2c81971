//! The command line, the page and the operator find the same problems in the same cluster.

use redoubt_tests::{
    NodeSet, Program, ensure, eventually, free_address, redoubt, succeeded, wait_for_log, words_of,
};
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
/// The operator judges the journals of its instances, and its own journal.
const JOURNALS: [&str; 2] = ["orders", "operator"];

/// The page and the operator. Both run through all states of the cluster.
struct Watchers {
    endpoints: String,
    page: String,
    metrics: String,
    programs: [Program; 2],
}

impl Watchers {
    /// No agent listens at the declared host's address, so the instance never gets a cell.
    fn start(nodes: &NodeSet) -> Watchers {
        let (endpoints, dir) = (nodes.endpoints(), nodes.dir().display());
        let [page, metrics, agent] = [(); 3].map(|()| free_address());
        let declaration = format!(
            "clusters.east.hosts = {{ a1 = '{agent}' }}\n\
             rules.one = {{ master = 'east' }}\n\
             instances.orders = {{ rule = 'one', containers = 1, allow-no-password = true }}\n"
        );
        std::fs::write(nodes.dir().join("declaration.toml"), declaration).unwrap();
        let start = |program: &str, args: String| {
            let args = format!("{args} --endpoints {endpoints}");
            Program::start(
                program,
                &words_of(&args),
                &nodes.dir().join(format!("{program}.log")),
            )
        };
        let of_operator =
            format!("--declaration {dir}/declaration.toml --bases-dir {dir}/bases --metrics {metrics}");
        Watchers {
            programs: [
                start("redoubt", format!("ui --listen {page}")),
                start("redoubt-operator", of_operator),
            ],
            endpoints,
            page,
            metrics,
        }
    }

    /// Returns the kinds of the problems of `journal`, if all programs agree. The operator's metrics have only the kinds.
    async fn agreed_kinds(&self, journal: &str) -> Result<BTreeSet<String>, String> {
        let run = async |command: &str| {
            let line = format!(
                "{command} --journal {journal} --endpoints {} --output json",
                self.endpoints
            );
            redoubt(&words_of(&line)).await.1
        };
        let health = verdict_in(&run("health").await, "/journals/0/verdict")?;
        let status = verdict_in(&run("status").await, "/verdict")?;
        let page = fetch(&format!("{}/api/status?journal={journal}", self.page)).await?;
        let page = verdict_in(&page, "/view/verdict")?;
        ensure(
            health == status && health == page,
            format!("{journal}: health has {health}, status has {status}, and the page has {page}"),
        )?;
        let problems = health["problems"].as_array().unwrap().iter();
        let kinds = BTreeSet::from_iter(problems.map(|problem| problem["kind"].as_str().unwrap().to_owned()));
        for (program, address) in [("ui", &self.page), ("operator", &self.metrics)] {
            let metrics = fetch(&format!("{address}/metrics")).await?;
            let has_verdict =
                metrics.contains(&format!("redoubt_{program}_verdict{{journal=\"{journal}\"}}"));
            let prefix = format!("redoubt_{program}_problem{{journal=\"{journal}\",kind=\"");
            let found = metrics
                .lines()
                .filter_map(|line| line.strip_prefix(&prefix)?.split('"').next());
            let found = BTreeSet::from_iter(found.map(str::to_owned));
            ensure(
                has_verdict && found == kinds,
                format!("{journal}: health has {kinds:?}, and {program} has {found:?}"),
            )?;
        }
        Ok(kinds)
    }

    /// Waits until all programs agree on each journal, and find exactly the problems `expected`.
    async fn wait_for(&self, expected: &[&str]) {
        for journal in JOURNALS {
            eventually("the same problems", SOON, || async {
                let mut kinds = self.agreed_kinds(journal).await?;
                // The instance has no cell. The operator's own journal lacks a writer only until the operator has the lease.
                let is_writer_as_expected = kinds.remove("no_writer") || journal == "operator";
                ensure(
                    is_writer_as_expected && kinds.iter().eq(expected),
                    format!("{journal}: {kinds:?}"),
                )
            })
            .await;
        }
    }
}

async fn fetch(url: &str) -> Result<String, String> {
    let mut curl = tokio::process::Command::new("curl");
    curl.args(words_of("--silent --show-error --fail --max-time 10"));
    let output = curl.arg(format!("http://{url}")).output().await.unwrap();
    ensure(output.status.success(), String::from_utf8(output.stderr).unwrap())?;
    Ok(String::from_utf8(output.stdout).unwrap())
}

fn verdict_in(json: &str, pointer: &str) -> Result<Value, String> {
    let all: Value = serde_json::from_str(json).unwrap_or_default();
    all.pointer(pointer)
        .cloned()
        .ok_or(format!("no verdict in {json:?}"))
}

#[tokio::test]
async fn the_command_line_the_page_and_the_operator_find_the_same_problems() {
    let mut nodes = NodeSet::start("").await;
    nodes.create(&JOURNALS).await;
    eventually("a copy on each node", SOON, || nodes.all_copies_vote()).await;
    let watchers = Watchers::start(&nodes);
    watchers.wait_for(&[]).await;

    nodes.kill(2).await;
    watchers.wait_for(&["member_missing"]).await;

    // The old cluster returns beside the recovered node. It has more nodes, and a quorum too.
    nodes.kill(1).await;
    nodes.kill(0).await;
    let dir = nodes.data_dir(0);
    succeeded(redoubt(&["recover", dir.to_str().unwrap(), "--force-new-cluster"]).await);
    (0..3).for_each(|node| nodes.start_node(node));
    watchers.wait_for(&["few_members", "old_cluster"]).await;
    let refusal = "can't take the operator's lease: after a recovery, two clusters";
    wait_for_log(refusal, SOON, || watchers.programs[1].log()).await;
}
