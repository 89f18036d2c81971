//! Tests that the node's log and `redoubt events` name the caller of each admin action.

use crate::support::LONG_LEASE;
use redoubt_client::{Client, ClientConfig};
use redoubt_env::Env;
use redoubt_security::ClusterTls;
use redoubt_tests::{
    DevCluster, NodeSet, Options, Program, assert_contains, client_config, eventually, redoubt_with_env,
    run_commands, sign_with_cluster_ca, wait_for_log, wait_for_successor,
};
use redoubt_types::{HolderId, JournalName, Offset};
use serde_json::Value;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
/// A caller's name with control characters. Printed without escaping, it would forge a log line and clear the screen.
const NAME: &str = "ann\nforged\x1b[2J";

/// Runs a command, which must exit with `code`. Returns its stdout and its stderr.
async fn run_command(tls: &ClusterTls, endpoints: &str, command: &str, code: i32) -> (String, String) {
    let words: Vec<_> = command.split(' ').chain(["--endpoints", endpoints]).collect();
    let (exit_code, out, err) = redoubt_with_env(&tls.variables(), &words).await;
    assert_eq!(exit_code, code, "{command}: {out}{err}");
    (out, err)
}

fn parse_json_lines(lines: &str) -> Vec<Value> {
    lines
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// Takes over 10 s: it runs each admin command on a whole cluster.
#[tokio::test]
async fn each_action_is_recorded_once_with_its_certificate_and_address() {
    let options = Options::default().tls(true).cells(2).replicas(0);
    let cluster = DevCluster::start(options.flags("proxy", LONG_LEASE)).await;
    let (dir, endpoints) = (cluster.dir.join("tls"), cluster.endpoints().join(","));
    let admin = sign_with_cluster_ca(&dir, Some(NAME), "redoubt:admin");
    let reader = sign_with_cluster_ca(&dir, Some("reports"), "redoubt:reader");
    run_commands(&mut cluster.connect("proxy-1").await, "SET key value").await;
    let export = |file| format!("export {}", cluster.dir.join(file).display());
    for (command, code) in [
        ("journal create orders", 0),
        ("journal quota orders --disk-quota 1GiB", 0),
        ("journal delete orders --confirm orders", 0),
        ("compact", 0),
        (&export("admin.rdb"), 0),
        ("verify", 0),
        ("failover --to nobody", 1),
        ("failover", 0),
    ] {
        if command == "failover" {
            wait_for_successor(&cluster.journal(), None, SOON).await;
        }
        run_command(&admin, &endpoints, command, code).await;
    }
    run_command(&reader, &endpoints, &export("reader.rdb"), 0).await;

    let (json, _) = run_command(&admin, &endpoints, "events --admin --output json", 0).await;
    let mut actions = parse_json_lines(&json);
    actions.retain(|event| event["event"] == "admin");
    let logs = cluster
        .components_of_kind("journal")
        .into_iter()
        .map(|node| cluster.log(&node.name));
    let logs: String = logs.collect();
    let ann = r"ann\u000aforged\u001b[2J";
    for (caller, message, outcome, count) in [
        ("admin", "bootstrap the cluster", "done", 3),
        (ann, "create the journal orders", "done", 1),
        (ann, "set the quota of orders: disk 1073741824 bytes", "done", 1),
        (ann, "delete the journal orders", "done", 1),
        (ann, "request a compaction", "done", 1),
        (ann, "read a base", "started", 1),
        (ann, "verify the node's files", "started", 3),
        (ann, "hand over to nobody", "refused: ", 1),
        (ann, "hand over to any fit cell", "done", 1),
        ("reports", "read a base", "started", 1),
    ] {
        let begins = |text: &Value, prefix| text.as_str().unwrap().starts_with(prefix);
        let found = actions.iter().filter(|action| {
            action["caller"] == caller
                && begins(&action["message"], message)
                && begins(&action["outcome"], outcome)
                && begins(&action["address"], "127.0.0.1:")
        });
        assert_eq!(found.count(), count, "{message}: {json}");
        assert!(logs.contains(&format!("action=\"{message}")), "{message}: {logs}");
    }
    assert!(actions.iter().all(|action| action["caller"] != "cell"), "{json}");
    assert!(
        logs.contains(r#"caller="ann\nforged\u{1b}[2J" address="127.0.0.1:"#),
        "{logs}"
    );

    let (table, _) = run_command(&admin, &endpoints, "events", 0).await;
    assert!(
        table.contains(&format!("admin \"{ann}\" from 127.0.0.1:")),
        "{table}"
    );
    assert!(table.find("bootstrap") < table.find("takes over"), "{table}");
    assert!(
        table.find("takes over") < table.find("create the journal"),
        "{table}"
    );
    // Without `--admin`, the JSON output has only the numbered events that existing scripts expect. A user with the reader role can't see
    // the names of callers.
    let (json, _) = run_command(&admin, &endpoints, "events --output json", 0).await;
    assert!(
        parse_json_lines(&json)
            .iter()
            .all(|event| event["number"].is_u64()),
        "{json}"
    );
    let (table, _) = run_command(&reader, &endpoints, "events", 0).await;
    assert!(
        table.contains("takes over") && !table.contains("admin"),
        "{table}"
    );
    for node in cluster.components_of_kind("journal") {
        let log = cluster.log(&node.name);
        assert!(!log.contains("ListActions"), "{log}");
    }
    let (_, why) = run_command(&reader, &endpoints, "events --admin", 1).await;
    assert!(why.contains("an admin's certificate"), "{why}");

    // A program with an admin's certificate can't write the operator's state without leaving an audit record.
    run_command(&admin, &endpoints, "journal create operator", 0).await;
    let config = client_config(endpoints.split(',').map(str::to_owned).collect(), "operator");
    let program = Client::new(admin.towards_nodes(&Env::real()).unwrap(), config);
    let (holder, lease) = (HolderId::new(1).unwrap(), Duration::from_secs(2));
    program.acquire(holder, "program", lease, SOON).await.unwrap();
    let (table, _) = run_command(&admin, &endpoints, "events --journal operator", 0).await;
    assert!(table.contains("become the writer (done)"), "{table}");

    let leader = cluster.leader().await;
    let mut nodes = cluster.components_of_kind("journal");
    let follower = nodes.remove(nodes.iter().position(|node| node.name != leader).unwrap());
    run_command(&admin, &endpoints, &format!("member remove {}", follower.name), 0).await;
    let removed_first = format!("{},{},{}", follower.address, nodes[0].address, nodes[1].address);
    let (table, _) = run_command(&admin, &removed_first, "events", 0).await;
    assert!(
        table.contains(&format!("remove the member {} (done)", follower.name)),
        "{table}"
    );
}

#[tokio::test]
async fn without_tls_the_address_is_recorded_and_a_follower_sees_each_action_once() {
    let mut nodes = NodeSet::start("--log-level warn").await;
    let (plain, endpoints) = (ClusterTls::default(), nodes.endpoints());
    let words = ["events", "--follow", "--endpoints", &endpoints];
    let follower = Program::start("redoubt", &words, &nodes.dir().join("events"));
    for (command, shown) in [
        ("tail", "read the stream (started)"),
        ("journal create orders", "create the journal orders"),
        (
            "journal quota orders --disk-quota 1GiB",
            "set the quota of orders",
        ),
    ] {
        run_command(&plain, &endpoints, command, 0).await;
        wait_for_log(shown, SOON, || follower.log()).await;
    }
    let followed = follower.log();
    assert_eq!(followed.matches("create the journal").count(), 1, "{followed}");
    assert_contains(&followed, &["admin (no certificate) from 127.0.0.1:"]);

    let (named, _) = run_command(&plain, &endpoints, "events --journal orders", 0).await;
    assert!(
        named.contains("set the quota") && !named.contains("bootstrap"),
        "{named}"
    );

    let cluster = nodes.client("default").describe(SOON).await.unwrap().cluster;
    let config = ClientConfig {
        endpoints: endpoints.split(',').map(str::to_owned).collect(),
        journal: JournalName::parse("invented").unwrap(),
        cluster: Some(cluster),
    };
    let mut tail = Client::for_admin(Env::real(), config).tail(Offset::new(0), false);
    tail.next().await.unwrap_err();
    let logs: String = (0..3).map(|node| nodes.program(node).log()).collect();
    assert!(logs.contains(r#"action="create the journal orders"#), "{logs}");
    assert!(!logs.contains(r#"journal="invented""#), "{logs}");

    nodes.stop(0).await;
    let warning = format!("the admin actions of {} are missing", nodes.address(0));
    eventually(&warning, SOON, || async {
        match redoubt_with_env(&[], &["events", "--endpoints", &endpoints]).await {
            (0, _, err) if err.contains(&warning) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}
