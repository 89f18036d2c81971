//! Runs the commands of docs/setup/high-availability.md as written, on five hosts. Then it kills the host that serves the clients.

use super::programs::wait_until_healthy;
use crate::privileged::net::{self, CELLS, Host, IP, NODES, all};
use redoubt_tests::{Program, binary, eventually, in_private_network, redoubt_with_env};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

/// Finds the command in docs/setup/high-availability.md that begins with `words`. Returns the command without its comment, and with the
/// test's addresses in place of the documented ones.
fn page_command(words: &str, change: &[(&str, &str)]) -> String {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/setup/high-availability.md");
    let page = std::fs::read_to_string(page).unwrap();
    let mut commands = page.lines().filter_map(|line| line.strip_prefix("    "));
    let line = commands.find(|line| line.starts_with(words));
    let line = line.unwrap_or_else(|| panic!("the page does not say {words:?}"));
    let mut line = line.split(" #").next().unwrap_or_default().trim().to_owned();
    for (from, to) in change {
        assert!(line.contains(from), "{line} has no {from}");
        line = line.replace(from, to);
    }
    for (number, host) in all().enumerate() {
        line = line.replace(&format!("10.0.0.{}", number + 1), &host.address());
    }
    line
}

/// Runs a command on a host, with a private /var/lib.
fn run_on(host: Host, endpoints: &str, command: &str, log: &Path) -> Program {
    let programs = binary("redoubt");
    let programs = programs.parent().unwrap().display();
    let typed = format!(
        "mount -t tmpfs tmpfs /var/lib && mkdir /var/lib/redoubt && cd /var/lib/redoubt && \
         export REDOUBT_ENDPOINTS={endpoints} PATH={programs}:$PATH && exec {command}"
    );
    let private = [
        "unshare",
        "--mount",
        "--propagation",
        "private",
        "sh",
        "-c",
        &typed,
    ];
    Program::start(IP, &[&["netns", "exec", host.name], &private[..]].concat(), log)
}

/// Runs a `redis-cli` command line and returns its output.
fn redis_cli(line: &str) -> String {
    let mut words = line.split_whitespace();
    let output = Command::new(words.next().unwrap()).args(words).output().unwrap();
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[tokio::test]
async fn the_documented_setup_survives_a_killed_host() {
    if !in_private_network() {
        return;
    }
    net::build();
    let logs = tempfile::tempdir().unwrap();
    let export = page_command("export REDOUBT_ENDPOINTS=", &[]);
    let endpoints = export.split_once('=').unwrap().1;
    let mut nodes = Vec::new();
    for (number, node) in NODES.into_iter().enumerate() {
        let (name, address) = (
            format!("journal-{}", number + 1),
            format!("10.0.0.{}", number + 3),
        );
        let command = page_command("redoubt-journal", &[("journal-1", &name), ("10.0.0.3", &address)]);
        nodes.push(run_on(node, endpoints, &command, &logs.path().join(name)));
    }
    let typed = async |command: &str| {
        let line = page_command(command, &[]);
        let words: Vec<_> = line.split_whitespace().skip(1).collect();
        let (code, out, err) = redoubt_with_env(&[("REDOUBT_ENDPOINTS", endpoints.to_owned())], &words).await;
        assert_eq!(code, 0, "{line}: {out}{err}");
        out
    };
    typed("redoubt bootstrap").await;

    let mut cells = Vec::new();
    for (cell, address) in CELLS.into_iter().zip(["10.0.0.1", "10.0.0.2"]) {
        let (replay, name) = (format!("replay-{}", cell.name), format!("--name {} ", cell.name));
        let commands = [
            page_command("redoubt-replay", &[("replay-a", &replay)]),
            page_command("redis-server", &[]),
            page_command("redoubt-proxy", &[("--name a ", &name), ("10.0.0.1", address)]),
        ];
        let typed = commands.iter().enumerate().map(|(n, command)| {
            let log = logs.path().join(format!("{}-{n}", cell.name));
            run_on(cell, endpoints, command, &log)
        });
        cells.push((cell, typed.collect::<Vec<_>>()));
    }
    let set = page_command("redis-cli -h 10.0.0.2 set", &[]);
    eventually("an acknowledged write", SOON, || async {
        match redis_cli(&set) {
            ok if ok == "OK" => Ok(()),
            output => Err(output),
        }
    })
    .await;

    wait_until_healthy().await;
    let handed_over = typed("redoubt failover").await;
    wait_until_healthy().await;
    let events = typed("redoubt events").await;
    assert!(events.contains("epoch 2"), "{handed_over}{events}");

    let status = typed("redoubt status").await;
    let serving = status.lines().find_map(|line| line.trim().strip_prefix("writer"));
    let serving = serving.unwrap().trim().chars().next().unwrap().to_string();
    let (killed, left): (Vec<_>, Vec<_>) = cells.into_iter().partition(|(cell, _)| cell.name == serving);
    for (_, programs) in killed {
        for program in programs {
            program.kill().await;
        }
    }
    let get = page_command("redis-cli -h 10.0.0.2 get", &[("10.0.0.2", &left[0].0.address())]);
    eventually("the other host's answer", SOON, || async {
        match redis_cli(&get) {
            output if output == "hello" => Ok(()),
            output => Err(output),
        }
    })
    .await;
}
