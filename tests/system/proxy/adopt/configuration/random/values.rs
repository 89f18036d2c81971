//! Draws valid values for a server's parameters and directives. The server decides which values are valid.

use super::super::super::SOON;
use super::super::parameters;
use redoubt_test_server::ServerProcess;
use redoubt_tests::{Random, Server, bloom_module, free_port, try_connect, try_query};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub(super) const PASSWORD: &str = "old-secret";
/// The directives that `CONFIG GET` does not list.
const DIRECTIVES: [&str; 4] = ["include", "loadmodule", "rename-command", "user"];
/// Every round has other values than the defaults for the first three. With the others, the test could not stop or reach the server.
const FIXED: [&str; 6] = ["bind", "dir", "port", "daemonize", "tls-port", "rdma-port"];
/// The values that no rule below can derive from the default. `PATH` is a new file's path, and `EMPTY` is an empty file's.
const SAMPLES: &[(&str, &str)] = &[
    ("aclfile include", "EMPTY"),
    ("logfile pidfile unixsocket", "PATH"),
    (
        "bind-source-addr cluster-announce-ip cluster-announce-client-ipv4 replica-announce-ip slave-announce-ip",
        "127.0.0.1",
    ),
    ("cluster-announce-client-ipv6", "::1"),
    (
        "client-output-buffer-limit",
        "normal 64mb 32mb 10|pubsub 1mb 512kb 5|replica 0 0 0",
    ),
    ("ignore-warnings", "ARM64-COW-BUG"),
    // With far more threads than cores, a stock server needs seconds for one reply.
    ("io-threads", "2|4"),
    ("latency-tracking-info-percentiles", "50 90"),
    ("locale-collate", "C"),
    ("maxclients", "50|500|5000"),
    ("maxmemory", "64mb|1gb"),
    ("maxmemory-clients", "10%|64mb"),
    ("min-replicas-to-write min-slaves-to-write", "1"),
    ("notify-keyspace-events", "KEA|Ex|KEAn"),
    ("oom-score-adj-values", "0 100 200"),
    ("proc-title-template", "\"{title} {port}\""),
    ("rename-command", "FLUSHDB FLUSHDB_x7|KEYS \"\"|SAVE other"),
    ("replicaof slaveof", "127.0.0.1 PORT"),
    ("requirepass", PASSWORD),
    ("save", "\"\"|1 1|900 1 300 10"),
    ("tls-protocols", "TLSv1.2"),
    ("unixsocketgroup", "root"),
    ("unixsocketperm", "700"),
    ("user", "app on >secret ~app:* +get"),
];

pub(super) struct Values {
    program: PathBuf,
    dir: tempfile::TempDir,
    /// The values to try for each name.
    candidates: BTreeMap<String, Vec<String>>,
}

impl Values {
    pub(super) async fn of(program: &Path) -> Values {
        let server = Server::start_program(program, &[]).await;
        let mut defaults = parameters(server.port, "").await;
        defaults.extend(DIRECTIVES.map(|name| (name.to_owned(), String::new())));
        defaults.retain(|name, _| !FIXED.contains(&name.as_str()));
        let mut candidates = BTreeMap::new();
        for (name, default) in defaults {
            let mut values = candidates_for(&server, &name, &default).await;
            values.retain(|value| *value != default);
            candidates.insert(name, values);
        }
        let (program, dir) = (program.to_owned(), tempfile::tempdir().unwrap());
        Values {
            program,
            dir,
            candidates,
        }
    }

    pub(super) fn names(&self) -> Vec<String> {
        Vec::from_iter(self.candidates.keys().cloned())
    }

    /// Returns a file with a line for each name. A parameter keeps its default if the server starts with no other value.
    pub(super) async fn draw_file(&self, names: &[String], random: &mut Random) -> String {
        let mut file = String::new();
        for name in names {
            let mut values = self.candidates[name].clone();
            while !values.is_empty() {
                let value = values.swap_remove(random.index(values.len()));
                let port = free_port().to_string();
                let path = self.dir.path().join(&port);
                if value == "EMPTY" {
                    std::fs::write(&path, "").unwrap();
                }
                let value = match value.as_str() {
                    "EMPTY" | "PATH" => path.display().to_string(),
                    _ => value.replace("PORT", &port),
                };
                let longer = format!("{file}{name} {value}\n");
                if self.starts_with(&longer).await {
                    file = longer;
                    break;
                } else if values.is_empty() {
                    println!(
                        "{}: no valid value for {name} after {file:?}",
                        self.program.display()
                    );
                }
            }
        }
        file
    }

    async fn starts_with(&self, text: &str) -> bool {
        let file = self.dir.path().join("trial.conf");
        std::fs::write(&file, text).unwrap();
        let mut server = ServerProcess::spawn(&self.program, &[Path::new("--include"), &file], None);
        let began = Instant::now();
        while !server.has_exited() {
            assert!(
                began.elapsed() < SOON,
                "the server neither answers nor exits: {text}"
            );
            let ping = async { try_query::<String>(&mut try_connect(server.port).await?, "PING").await };
            // A server that requires a login, or a replica without its master, refuses the command.
            let is_refusal = |code: &str| matches!(code, "NOAUTH" | "MASTERDOWN");
            if ping
                .await
                .map_or_else(|error| error.code().is_some_and(is_refusal), |_| true)
            {
                return true;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        false
    }
}

async fn candidates_for(server: &Server, name: &str, default: &str) -> Vec<String> {
    let owned = |values: &str, separator: &str| Vec::from_iter(values.split(separator).map(str::to_owned));
    if let Some((_, values)) = SAMPLES
        .iter()
        .find(|(names, _)| names.split(' ').any(|it| it == name))
    {
        return owned(values, "|");
    }
    if name == "loadmodule" {
        return vec![bloom_module().display().to_string()];
    }
    if name.ends_with("cpulist") {
        return owned("0", "|");
    }
    if let Ok(number) = default.parse::<i64>() {
        let numbers = [1, 2, 100, number / 2, number + 1, number.saturating_mul(2)];
        return Vec::from_iter(numbers.map(|number| number.to_string()));
    }
    // The refusal of an invalid word lists the valid words.
    let refusal = try_query::<()>(&mut server.connect().await, ("CONFIG", "SET", name, "-")).await;
    let refusal = refusal.err().map(|error| error.to_string()).unwrap_or_default();
    match refusal.split_once("the following: ") {
        Some((_, words)) => owned(words, ", "),
        None if matches!(default, "yes" | "no") => owned("yes|no", "|"),
        None => owned("other|local1", "|"),
    }
}
