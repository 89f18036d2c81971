//! Runs the containers of a chart or a compose file without a container engine.
//!
//! All containers run on one machine. Each is a transient systemd unit with its own command, variables, user and mounts, and a read-only
//! root. Each host name gets a loopback address, which replaces 0.0.0.0 and 127.0.0.1 in its commands. This proves that arguments, names
//! and certificates fit together. It does not test images, probes or scheduling.

use super::is_healthy;
use crate::privileged::packages::machine::{Machine, System, find_artifact};
use crate::privileged::packages::{SOON, run_command};
use redoubt_tests::{binary, bloom_module, eventually};
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

/// Returns a command for a program that `make schemas` installs.
pub(super) fn tool(name: &str) -> Command {
    Command::new(find_artifact(&format!("tools/schemas/bin/{name}"), "schemas"))
}

/// Runs a checker on `yaml`. Returns whether it passed, and its output.
pub(super) fn check(checker: &mut Command, yaml: &str) -> (bool, String) {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    std::fs::write(&file, yaml).unwrap();
    let ended = checker.arg(file.path()).output().unwrap();
    (
        ended.status.success(),
        String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap(),
    )
}

/// Returns the documents of a YAML file.
pub(super) fn documents(file: &Path) -> Vec<Value> {
    let script = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(open(sys.argv[1])))))";
    serde_json::from_str(&run_command(tool("python").args(["-c", script]).arg(file))).unwrap()
}

pub(super) fn as_text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no string"))
}

pub(super) struct Container {
    /// The container's host name. The containers of a pod share it.
    pub(super) host: String,
    pub(super) is_root: bool,
    /// The command, in shell syntax.
    pub(super) command: String,
    /// Environment variables, as NAME=value.
    pub(super) variables: Vec<String>,
    /// The mounts. Each pair holds a directory below /volumes, and the path at which the container sees that directory.
    pub(super) mounts: Vec<(String, String)>,
}

/// The services that the Compose file and the chart run.
const SERVICES: [&str; 3] = ["redoubt-journal", "redoubt-proxy", "redoubt-replay"];

/// The path of a Redis module on the machine. It stands in for the modules that the Redis image contains.
pub(super) const MODULE: &str = "/usr/lib/redisbloom.so";

pub(super) struct Engine {
    pub(super) machine: Machine,
    containers: Vec<Container>,
}

impl Engine {
    pub(super) fn boot(containers: Vec<Container>) -> Engine {
        let system = System::unpack();
        for program in SERVICES.into_iter().chain(["redoubt"]) {
            std::fs::copy(binary(program), system.path("/usr/bin").join(program)).unwrap();
        }
        let module = system.path(MODULE);
        std::fs::copy(bloom_module(), &module).unwrap();
        std::fs::set_permissions(module, std::fs::Permissions::from_mode(0o755)).unwrap();
        let engine = Engine {
            machine: Machine::boot(&system),
            containers,
        };
        let hosts: Vec<_> = engine
            .containers
            .iter()
            .map(|c| format!("{} {}\n", engine.address(c), c.host))
            .collect();
        engine.machine.write("/etc/hosts", &hosts.concat());
        engine
            .machine
            .run("systemctl stop redis-server && useradd --uid 10001 redoubt && mkdir /volumes");
        engine
    }

    fn address(&self, container: &Container) -> String {
        let first = self
            .containers
            .iter()
            .position(|other| other.host == container.host);
        format!("127.0.1.{}", first.unwrap() + 1)
    }

    /// Returns the containers whose command begins with `program`. At least one must exist.
    fn containers_of(&self, program: &str) -> Vec<&Container> {
        let found: Vec<_> = self
            .containers
            .iter()
            .filter(|c| c.command.starts_with(program))
            .collect();
        assert!(!found.is_empty(), "no container runs {program}");
        found
    }

    /// Returns the shell line that runs a command in a container. `options` are for systemd-run.
    fn shell_line(&self, container: &Container, options: &str, command: &str) -> String {
        let user = if container.is_root { "root" } else { "redoubt" };
        let mut line = format!("systemd-run --quiet {options} --uid {user} -p ProtectSystem=strict");
        for variable in &container.variables {
            line += &format!(" --setenv {variable}");
        }
        for (volume, path) in &container.mounts {
            let volume = format!("/volumes/{volume}");
            line = format!(
                "[ -d {volume} ] || install -d -o {user} {volume}; {line} -p BindPaths={volume}:{path}"
            );
            // The real images set this working directory and `TMPDIR`.
            if path == "/data" || path == "/var/lib/redoubt" {
                line += &format!(" --working-directory {path} --setenv TMPDIR={path}");
            }
        }
        let container_address = self.address(container);
        format!(
            "{line} {}",
            command
                .replace("0.0.0.0", &container_address)
                .replace("127.0.0.1", &container_address)
        )
    }

    /// Runs the containers of `program` with extra arguments, and waits until they exit.
    pub(super) fn run_to_completion(&self, program: &str, arguments: &str) {
        for container in self.containers_of(program) {
            let command = format!("{} {arguments}", container.command);
            self.machine.run(&self.shell_line(container, "--pipe", &command));
        }
    }

    fn start(&self, program: &str, arguments: &str) {
        for container in self.containers_of(program) {
            let command = format!("{} {arguments}", container.command);
            self.machine.run(&self.shell_line(container, "", &command));
        }
    }

    /// Checks all arguments, starts the cluster, writes through each proxy, and compacts a module's data.
    ///
    /// `server`, `bootstrap` and `admin` each select containers by the start of their command: the Redis servers, the bootstrap job, and
    /// the container in which `redoubt` commands run. `login` holds further arguments for redis-cli.
    pub(super) async fn assert_serves(&self, [server, bootstrap, admin]: [&str; 3], login: &str) {
        self.machine.write("/etc/empty.toml", "");
        for program in SERVICES {
            self.run_to_completion(program, "--config /etc/empty.toml --check-config");
            self.start(program, "");
        }
        self.start(server, "--bind 0.0.0.0 --bind-source-addr 0.0.0.0");
        self.run_to_completion(bootstrap, "");
        let as_admin = |command| self.shell_line(self.containers_of(admin)[0], "--pipe", command);
        let status = as_admin("redoubt status --output json");
        eventually("a whole cluster", SOON, || async {
            let printed = self.machine.try_run(&status).1;
            serde_json::from_str(&printed)
                .ok()
                .filter(is_healthy)
                .ok_or(printed)
        })
        .await;
        let proxies = self.containers_of("redoubt-proxy");
        let counted: Vec<_> = proxies
            .iter()
            .map(|proxy| {
                self.machine
                    .run(&format!("redis-cli {login} -h {} incr n", proxy.host))
            })
            .collect();
        assert_eq!(counted, ["1", "2", "3"][..proxies.len().max(2)]);
        let filter = format!("redis-cli {login} -h {} bf.add filter item", proxies[0].host);
        assert_eq!(self.machine.run(&filter), "1");
        self.machine.run(&as_admin("redoubt compact"));
    }

    /// Asserts that every program has a certificate, and that proxies use it to forward clients.
    pub(super) fn assert_tls(&self) {
        for container in self.containers_of("redoubt") {
            let has_certificate = container
                .variables
                .iter()
                .any(|v| v.starts_with("REDOUBT_CLUSTER_CERT="));
            assert!(has_certificate, "no certificate for {}", container.command);
        }
        for proxy in self.containers_of("redoubt-proxy") {
            let flag = if proxy.command.contains("--front") {
                "--peer-port"
            } else {
                "--peer-listen"
            };
            assert!(proxy.command.contains(flag), "{}", proxy.command);
        }
    }
}
