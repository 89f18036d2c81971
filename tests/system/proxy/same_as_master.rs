//! A standby and an export equal the master, whatever commands the clients send: directly, in `MULTI` or in scripts.
//!
//! The Python package in `same_as_master/` chooses the commands and compares the data, and its `__init__.py` describes it. This file starts
//! the processes and reads RDB files for it. The package prints each request as a JSON array on a line, and reads a line of JSON as the
//! answer.

use redoubt_rdb::RdbReader;
use redoubt_tests::{DevCluster, Options, REDIS_SERVER, Server, env_number, env_seed, on_path, stock_server};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

/// The number of rounds in the normal suite. The first round sends every command in each way. `make every-command` sets its own number.
const ROUNDS: u64 = 1;

/// The processes that the package has asked for.
struct Processes {
    program: PathBuf,
    cluster: Option<DevCluster>,
    servers: BTreeMap<String, Server>,
}

impl Processes {
    async fn answer(&mut self, request: &[&str]) -> Value {
        match request {
            ["cluster", server_args @ ..] => self.replace_cluster(server_args).await,
            ["server", name, args @ ..] => {
                let server = Server::start_debuggable(&self.program, args).await;
                let port = server.port;
                self.servers.insert((*name).to_owned(), server);
                json!(port)
            }
            ["redoubt", args @ ..] => {
                let (code, out, err) = self.cluster.as_ref().unwrap().admin(args).await;
                json!({ "code": code, "output": out + &err })
            }
            ["digests", rdb] => digests(Path::new(rdb)),
            _ => panic!("unknown request: {request:?}"),
        }
    }

    /// Starts a new cluster with two cells, and returns its components by name.
    async fn replace_cluster(&mut self, server_args: &[&str]) -> Value {
        self.cluster = None;
        let mut options = Options::default()
            .server(&self.program)
            .cells(2)
            .replicas(0)
            .restart("never")
            // A busy machine must not cause a takeover.
            .arg("proxy", "--lease-ms=60000")
            // A comparison of the master would repair a difference before the package has seen it.
            .arg("replay", "--compare-master-every=0s")
            .arg("journal", "--compact-at-bytes=64GiB");
        options.journals = 1;
        for arg in server_args {
            options = options.arg("master", *arg);
        }
        let cluster = self.cluster.insert(DevCluster::start(options).await);
        let mut components = Map::new();
        for component in cluster.components().unwrap() {
            let port = cluster.port(&component.name);
            let facts = json!({ "port": port, "log": component.log });
            components.insert(component.name, facts);
        }
        Value::Object(components)
    }
}

/// Returns the database, the name and the digest of each key in an RDB file. A compaction compares servers by these digests.
fn digests(rdb: &Path) -> Value {
    let (mut reader, mut keys) = (RdbReader::new(), Vec::new());
    let fed = reader.feed_with(&std::fs::read(rdb).unwrap(), |seen| {
        let name = String::from_utf8_lossy(seen.key);
        keys.push(json!([seen.db.get(), name, seen.meaning.to_string()]));
    });
    fed.unwrap();
    reader.finish().unwrap();
    Value::Array(keys)
}

/// Returns the command that runs a module of the package.
fn python(module: &str) -> Command {
    let mut command = Command::new("python3");
    // `-B` stops Python from leaving compiled files in the source tree.
    command.args(["-B", "-m", &format!("same_as_master.{module}")]);
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("system/proxy"));
    command.kill_on_drop(true);
    command
}

async fn compare(server: &str) {
    let program = match server {
        REDIS_SERVER => on_path(server),
        _ => stock_server(server),
    };
    let seed = env_seed("EVERY_COMMAND_SEED");
    let rounds = env_number("EVERY_COMMAND_ROUNDS").unwrap_or(ROUNDS);
    let dir = tempfile::tempdir().unwrap();
    let mut command = python("main");
    command.args([seed.to_string(), rounds.to_string()]);
    command.arg(&program).arg(dir.path());
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut package = command.spawn().expect("python3 starts");
    let mut answers = package.stdin.take().unwrap();
    let mut requests = BufReader::new(package.stdout.take().unwrap()).lines();
    let mut processes = Processes {
        program,
        cluster: None,
        servers: BTreeMap::new(),
    };
    while let Some(line) = requests.next_line().await.unwrap() {
        let request: Vec<String> = serde_json::from_str(&line).unwrap();
        let words = Vec::from_iter(request.iter().map(String::as_str));
        let answer = format!("{}\n", processes.answer(&words).await);
        answers.write_all(answer.as_bytes()).await.unwrap();
    }
    let status = package.wait().await.unwrap();
    assert!(
        status.success(),
        "EVERY_COMMAND_SEED={seed}, {server}: the problems are listed above"
    );
}

#[tokio::test]
async fn every_command_leaves_a_standby_and_an_export_equal_to_the_master() {
    let server = std::env::var("EVERY_COMMAND_SERVER");
    compare(server.as_deref().unwrap_or(REDIS_SERVER)).await;
}

#[tokio::test]
async fn every_command_of_the_newest_redis_leaves_them_equal() {
    compare("redis-8.8.0").await;
}

#[tokio::test]
async fn every_command_of_the_newest_valkey_leaves_them_equal() {
    compare("valkey-9.1.2").await;
}

#[tokio::test]
async fn each_known_form_stands_in_the_manual() {
    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/run/unreplicated-writes.md");
    let status = python("manual").arg(manual).status().await.unwrap();
    assert!(status.success(), "the missing forms are listed above");
}
