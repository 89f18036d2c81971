//! The administrator's commands work on named journals, and act only on the journal that they name.

use crate::journal::membership::{Nodes, SOON};
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_env::net::Net;
use redoubt_tests::{
    Program, Scrape, Server, binary, certificate, client_config, connect, eventually, flip_bit, free_address,
    free_base, query, redoubt_with_env, words_of,
};
use redoubt_types::HolderId;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

/// The environment variables with which a test runs `redoubt`.
#[derive(Clone)]
struct Shell(Vec<(&'static str, String)>);

impl Shell {
    fn with_endpoints(endpoints: &[String]) -> Shell {
        Shell(vec![("REDOUBT_ENDPOINTS", endpoints.join(","))])
    }

    fn with_variables(&self, more: Vec<(&'static str, String)>) -> Shell {
        Shell([self.0.clone(), more].concat())
    }

    async fn run(&self, line: &str) -> (i32, String, String) {
        redoubt_with_env(&self.0, &Vec::from_iter(line.split(' '))).await
    }

    /// Runs a command that must exit with `code` and print `words`. Returns all its output.
    async fn assert_prints(&self, line: &str, code: i32, words: &str) -> String {
        let (exit, out, err) = self.run(line).await;
        let printed = out + &err;
        println!("$ redoubt {line}\n{printed}");
        assert!(
            exit == code && printed.contains(words),
            "exit code {exit}, expected {code} and {words:?}"
        );
        printed
    }

    /// Waits until the command succeeds with JSON that satisfies `condition`.
    async fn wait_for_json(&self, line: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually(line, SOON, || async {
            let (code, out, err) = self.run(&format!("{line} --output json")).await;
            serde_json::from_str(&out)
                .ok()
                .filter(|json| code == 0 && condition(json))
                .ok_or(out + &err)
        })
        .await
    }

    fn start(&self, program: &str, line: &str, log: &Path) -> Program {
        Program::start_with_env(&self.0, program, &Vec::from_iter(line.split(' ')), log)
    }

    /// Whether `journal delete` succeeds when its question is answered with `answer`.
    fn deletes(&self, journal: &str, answer: &str) -> bool {
        let mut command = Command::new(binary("redoubt"));
        command.args(["journal", "delete", journal]).envs(self.0.clone());
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        writeln!(child.stdin.take().unwrap(), "{answer}").unwrap();
        child.wait().unwrap().success()
    }
}

/// A cluster under `redoubt dev up --masters 2`.
struct TwoMasters {
    _supervisor: Program,
    dir: String,
    base: u16,
    shell: Shell,
    _scratch: tempfile::TempDir,
}

impl TwoMasters {
    /// Starts the cluster. `DIR` in `flags` stands for its directory.
    async fn up(flags: &str) -> TwoMasters {
        let (scratch, base) = (tempfile::tempdir().unwrap(), free_base());
        let dir = scratch.path().display().to_string();
        let line = format!("dev up --masters 2 --dir DIR --port-base {base} {flags}").replace("DIR", &dir);
        let shell = Shell::with_endpoints(&[101, 102, 103].map(|port| format!("127.0.0.1:{}", base + port)));
        let cluster = TwoMasters {
            _supervisor: shell.start("redoubt", &line, &scratch.path().join("up.log")),
            dir,
            base,
            shell,
            _scratch: scratch,
        };
        cluster
            .wait_for_text("cluster.json", r#""cell":"cell-2","journal":"shard-2""#)
            .await;
        cluster
    }

    async fn wait_for_text(&self, file: &str, words: &str) {
        eventually(&format!("{words:?} in {file}"), SOON, || async {
            let text = std::fs::read_to_string(format!("{}/{file}", self.dir)).unwrap_or_default();
            text.contains(words).then_some(()).ok_or(text)
        })
        .await;
    }

    /// Waits until the metric `sample` has `value`. The metrics are read from the port number `self.base + port`.
    async fn wait_for_metric(&self, port: u16, sample: &str, value: f64) {
        eventually(sample, SOON, || async {
            let found = Scrape::fetch(&format!("127.0.0.1:{}", self.base + port))
                .await?
                .get(sample);
            (found == Some(value)).then_some(()).ok_or(format!("{found:?}"))
        })
        .await;
    }
}

impl Drop for TwoMasters {
    fn drop(&mut self) {
        let down = Command::new(binary("redoubt"))
            .args(["dev", "down", "--dir", &self.dir])
            .output();
        assert!(down.is_ok_and(|down| down.status.success()) || std::thread::panicking());
    }
}

async fn redis(port: u16, line: &str) -> String {
    query(&mut connect(port).await, words_of(line)).await
}

#[tokio::test]
async fn a_named_journal_is_read_archived_and_deleted_beside_its_neighbour() {
    let cluster = TwoMasters::up(
        "--arg replay=--archive=DIR/archive --arg replay=--archive-every=1s --arg proxy=--lease-ms=10s",
    )
    .await;
    let (shell, dir, base) = (&cluster.shell, &cluster.dir, cluster.base);
    redis(base, "SET owner first").await;
    redis(base + 10, "SET owner second").await;
    let serving = r#"redoubt_proxy_serving{journal="shard-2"}"#;
    cluster.wait_for_metric(11, serving, 1.0).await;
    cluster
        .wait_for_metric(
            12,
            r#"redoubt_replay_compactions_done_total{journal="shard-2"}"#,
            0.0,
        )
        .await;

    // On a cell's host, the environment names that cell's journal and the cluster id of that journal.
    let status = shell
        .wait_for_json("status --journal shard-2", |s| s["writer"]["name"] == "proxy-2")
        .await;
    assert_eq!(
        (&status["journal"], &status["journals"]["named"]),
        (&json!("shard-2"), &json!(1))
    );
    let id = status["cluster"].as_str().unwrap();
    let host = shell.with_variables(vec![
        ("REDOUBT_JOURNAL", "shard-2".into()),
        ("REDOUBT_CLUSTER", id.into()),
    ]);
    let printed = host.assert_prints("bootstrap", 0, "form cluster").await;
    assert!(!printed.contains(id));
    host.assert_prints("member list", 0, "journal-3").await;
    host.assert_prints("journal list", 0, "proxy-1").await;
    host.assert_prints(
        &format!("journal create x --cluster {}", "0".repeat(32)),
        1,
        "no journal on these nodes",
    )
    .await;
    let printed = host.assert_prints("tail", 0, "second").await;
    assert!(!printed.contains("first"));
    let printed = host.assert_prints("events", 0, "journal shard-2").await;
    assert!(!printed.contains("proxy-1"));
    host.assert_prints("verify", 0, "journal shard-2").await;
    host.assert_prints("compact", 0, "journal shard-2: ").await;
    for (journal, value) in [("default", "first"), ("shard-2", "second")] {
        eventually("the archived write", SOON, || async {
            let (_, out, err) = shell
                .run(&format!("tail --archive {dir}/archive --journal {journal}"))
                .await;
            out.contains(value).then_some(()).ok_or(err)
        })
        .await;
    }
    shell
        .assert_prints(
            &format!("archive list {dir}/archive --journal x"),
            1,
            "default, shard-2",
        )
        .await;

    let delete = "journal delete shard-2 --confirm shard-2";
    for (line, code, words) in [
        ("journal delete default --confirm default", 1, "can't be deleted"),
        ("journal delete shard-2", 1, "nothing was deleted"),
        (
            &format!("{delete} --export {dir}/dump.rdb"),
            1,
            "Stop the journal's proxies",
        ),
        ("journal create idle", 0, "is created"),
        (
            &format!("journal delete idle --confirm idle --export {dir}/cluster.json"),
            1,
            "nothing was deleted",
        ),
        (&format!("export --journal shard-2 {dir}/dump.rdb"), 0, ""),
        (delete, 0, "is deleted"),
    ] {
        shell.assert_prints(line, code, words).await;
    }
    let exported = Server::start(&["--dir", dir]).await;
    assert_eq!(redis(exported.port, "GET owner").await, "second");

    // The cell stops, and does not mistake a new journal of the same name for its own.
    let logs = ["proxy-2/proxy-2.log", "replay-2/replay-2.log"];
    for log in logs {
        cluster.wait_for_text(log, "was deleted. The server").await;
    }
    shell
        .assert_prints("status --journal shard-2", 1, "shard-2")
        .await;
    let printed = shell.assert_prints("journal create shard-2", 0, "cluster").await;
    assert!(!printed.contains(id));
    for log in logs {
        cluster.wait_for_text(log, "deleted and created again").await;
    }
    cluster.wait_for_metric(11, serving, 0.0).await;
    for (port, value) in [(202, "second"), (212, "second"), (0, "first")] {
        assert_eq!(redis(base + port, "GET owner").await, value);
    }
    for verb in ["stop", "start"] {
        shell
            .assert_prints(&format!("dev {verb} replay-2 --dir {dir}"), 0, "replay-2")
            .await;
    }
    // The replica's data is from the deleted journal, so the replay saves it before the full sync.
    cluster.wait_for_text(logs[1], "restore --saved /").await;
    let log = std::fs::read_to_string(format!("{dir}/{}", logs[1])).unwrap();
    let file = log
        .split(' ')
        .skip_while(|word| *word != "--saved")
        .nth(1)
        .unwrap();
    let (folder, name) = file.rsplit_once('/').unwrap();
    let saved = Server::start(&["--dir", folder, "--dbfilename", name]).await;
    assert_eq!(redis(saved.port, "GET owner").await, "second");
}

fn client(env: Env, shell: &Shell, journal: &str) -> Client {
    let config = client_config(shell.0[0].1.split(',').map(str::to_owned).collect(), journal);
    Client::new(env, config)
}

async fn acquire(client: &Client) -> Result<(), String> {
    let acquired = client
        .acquire(HolderId::new(7).unwrap(), "tester", Duration::from_secs(1), SOON)
        .await;
    acquired.map(drop).map_err(|e| e.to_string())
}

async fn ping(net: &dyn Net, address: &str, header: &str) -> io::Result<()> {
    let mut conn = BufReader::new(net.connect(address).await?);
    conn.write_all(format!("{header}*1\r\n$4\r\nPING\r\n").as_bytes())
        .await?;
    let mut line = String::new();
    conn.read_line(&mut line).await?;
    (line == "+PONG\r\n").then_some(()).ok_or(io::Error::other(line))
}

#[tokio::test]
async fn a_limited_certificate_opens_only_its_journals() {
    let cluster = TwoMasters::up("--tls --replicas 0").await;
    let (shell, dir, base) = (&cluster.shell, &cluster.dir, cluster.base);
    for journal in ["default", "shard-2"] {
        let line = format!("certs {dir}/tls --journals {journal} --cell 127.0.0.1 --admin ann");
        shell
            .assert_prints(&line, 0, &format!("writer of {journal}"))
            .await;
    }
    let tls = |owner: &str| certificate(&Path::new(dir).join("tls"), owner);
    let (own, other) = (tls("cell-127.0.0.1@shard-2"), tls("cell-127.0.0.1@default"));

    let ann = shell.with_variables(tls("ann@shard-2").variables());
    ann.assert_prints("verify --journal shard-2", 0, "whole").await;
    ann.wait_for_json("status --journal shard-2", |s| s["confirmed"] == true)
        .await;
    let printed = ann.assert_prints("journal list", 0, "shard-2").await;
    assert!(!printed.contains("default"));
    ann.assert_prints("status", 1, "--journal").await;
    let export = format!("export {dir}/other.rdb");
    for line in ["tail", "tail --follow", "events", "settings list", &export] {
        ann.assert_prints(line, 1, "admin of shard-2").await;
    }
    ann.assert_prints("journal delete shard-2 --confirm shard-2", 1, "admin of shard-2")
        .await;
    for journal in ["default", "shard-2"] {
        let admin = shell.with_variables(tls(&format!("ann@{journal}")).variables());
        let quota = format!("journal quota {journal} --disk-quota 1GiB");
        for line in ["journal create x", "member remove journal-3", &quota] {
            admin.assert_prints(line, 1, &format!("admin of {journal}")).await;
        }
    }
    for (tls, journal) in [(&own, "default"), (&other, "shard-2")] {
        let client = client(tls.towards_nodes(&Env::real()).unwrap(), shell, journal);
        let reason = acquire(&client).await.unwrap_err();
        assert!(reason.contains("forbidden"), "{reason}");
    }

    // A cell can serve with a certificate that is limited to its journal. The cell's TLS ports refuse a certificate that is limited to
    // another journal.
    shell
        .assert_prints(&format!("dev stop proxy-2 --dir {dir}"), 0, "proxy-2")
        .await;
    let [peers, clients, replicas] = [(); 3].map(|()| free_address());
    let files = format!("{dir}/tls/cell-127.0.0.1@shard-2");
    let common = format!(
        "--journal shard-2 --listen none --tls-cert {files}/cert.pem --tls-key {files}/key.pem --tls-client-ca {files}/ca.pem"
    );
    let (server, replay) = (base + 202, base + 302);
    let proxy = format!(
        "{common} --tls-listen {clients} --peer-listen {peers} --upstream 127.0.0.1:{server} --replay 127.0.0.1:{replay}"
    );
    let (cell, log) = (
        shell.with_variables(own.variables()),
        Path::new(dir).join("cell.log"),
    );
    let _proxy = cell.start("redoubt-proxy", &proxy, &log);
    let _replay = cell.start(
        "redoubt-replay",
        &format!("{common} --tls-listen {replicas}"),
        &log,
    );
    let [own, other] = [own, other].map(|tls| tls.net(&Env::real()).unwrap().unwrap());
    for (address, header) in [(peers, "PROXY UNKNOWN\r\n"), (clients, ""), (replicas, "")] {
        eventually("a PONG", SOON, || ping(&own, &address, header)).await;
        assert!(ping(&other, &address, header).await.is_err(), "{address}");
    }
}

#[tokio::test]
async fn all_journals_of_a_directory_are_verified_and_recovered() {
    let mut nodes = Nodes::cluster(&["n1", "n2", "n3"]).await;
    let shell = Shell::with_endpoints(&nodes.endpoints());
    for (line, code, words) in [
        ("journal create orders --disk-quota 64MiB", 0, "orders"),
        ("journal create orders carts carts", 0, "orders exists already"),
        (
            "journal create orders --disk-quota 1GiB",
            1,
            "journal quota orders",
        ),
        ("journal quota orders --rate-quota 100", 2, "at least 64KiB"),
        (
            "journal quota orders --rate-quota 16MiB",
            0,
            "64 MiB and a rate quota of 16 MiB/s",
        ),
        (
            "journal quota orders --disk-quota none",
            0,
            "no disk quota and a rate",
        ),
        ("journal quota default --disk-quota 20GiB", 0, "20 GiB"),
    ] {
        shell.assert_prints(line, code, words).await;
    }
    // A single endpoint is enough to find all nodes.
    let single_endpoint = Shell::with_endpoints(&[nodes.address("n1")]);
    let is_healthy =
        |j: &Value| j["troubles"] == json!([]) && j["copies"][2]["node"] == "n3" && j["members_done"] == true;
    let before = single_endpoint
        .wait_for_json("journal list", |l| {
            is_healthy(&l["journals"][1]) && is_healthy(&l["journals"][2])
        })
        .await;
    assert_eq!(before["journals"][0]["disk_quota"], 20_u64 << 30);
    acquire(&client(Env::real(), &single_endpoint, "carts"))
        .await
        .unwrap();

    let [n1, n3] = ["n1", "n3"].map(|name| nodes.data(name).display().to_string());
    shell
        .assert_prints(&format!("verify {n3}/journals/orders.1"), 2, "in use")
        .await;
    // Once n1 is killed, every commit needs n3. So n3 has everything that is committed.
    nodes.kill("n1").await;
    acquire(&client(Env::real(), &shell, "orders")).await.unwrap();
    shell
        .assert_prints("journal quota default --disk-quota none", 0, "no disk quota")
        .await;
    shell
        .assert_prints(&format!("export {n1}.rdb --journal x"), 1, "no journal")
        .await;
    nodes.kill("n2").await;
    let address = nodes.kill("n3").await;

    std::fs::create_dir(format!("{n3}/journals/lost+found")).unwrap();
    shell
        .assert_prints(&format!("verify {n3}"), 0, "journal carts")
        .await;
    flip_bit(Path::new(&format!("{n3}/journals/carts.2/identity")), 20);
    shell
        .assert_prints(&format!("verify {n3}"), 1, "damaged in 1 places")
        .await;
    shell
        .assert_prints(&format!("verify {n3}/journals/orders.1"), 0, "journal orders")
        .await;

    std::fs::remove_dir_all(format!("{n3}/journals/carts.2")).unwrap();
    shell
        .assert_prints(
            &format!("recover {n3}/journals/orders.1"),
            1,
            "recovered together",
        )
        .await;
    shell
        .assert_prints(
            &format!("recover {n1} {n3} --force-new-cluster"),
            1,
            "more writes of journal orders",
        )
        .await;
    let force = format!("recover {n3} --force-new-cluster");
    shell
        .assert_prints(&force, 1, "journal carts would be lost")
        .await;
    shell
        .assert_prints(&format!("{force} --accept-loss"), 0, "journal carts is LOST")
        .await;
    let again = shell.wait_for_json(&force, |_| true).await;
    let renewed = &again["journals"][0]["new_cluster"];
    assert_ne!(*renewed, before["journals"][1]["cluster"]);

    nodes.start("n3", &address, &[]);
    let new = nodes.start_new("n4").await;
    let shell = Shell::with_endpoints(&[address]);
    shell
        .wait_for_json("status --journal orders", |s| {
            s["cluster"] == *renewed && s["writer"]["name"] == "tester"
        })
        .await;
    shell
        .wait_for_json("status", |s| s["journals"]["in_trouble"][0]["name"] == "carts")
        .await;
    assert!(!shell.deletes("carts", "orders"));
    assert!(shell.deletes("carts", "carts"));
    shell
        .assert_prints(
            &format!("member add {new} --journal orders --timeout 2m"),
            0,
            "is a member",
        )
        .await;
    shell
        .wait_for_json("status", |s| s["journals"]["members_done"] == json!(["orders"]))
        .await;
}
