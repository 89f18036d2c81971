//! Runs a Pod in its own network namespace. Each container has its own root directory and mounts, and runs as the Pod's user. No real image
//! is pulled: every container gets this machine's /usr and Redoubt's programs instead. The tag `missing` simulates an image that can't be
//! pulled.
//!
//! The Pod has an IPv4 and an IPv6 address. Its hosts file lists both addresses under the Pod's name. The Pod resolves all other names by
//! DNS.

use super::client::ApiResult;
use super::cluster::GATE_PORT;
use super::kubelet::Node;
use super::probe::Probe;
use super::{array_items, as_text, dns, shell, spawn, volume};
use crate::lab::output_of;
use redoubt_tests::binary;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::process::{Child, Command};

/// The grace period for termination. It is shorter than the period in any Pod's spec, so that a test need not wait long for a hung Pod.
const GRACE: Duration = Duration::from_secs(3);
/// A script that builds a container's root file system in the current directory.
const IMAGE: &str = r#"
mkdir -p usr dev proc etc programs var/lib/redoubt
echo 'hosts: files dns' > etc/nsswitch.conf; echo 'multi on' > etc/host.conf
for dir in bin lib lib64; do ln -sfn "usr/$dir" "$dir"; done
for dir in usr dev proc; do mount --rbind "/$dir" "$dir"; done
"#;

pub(super) struct Pod {
    pub(super) name: String,
    pub(super) reported: Value,
    ip: String,
    ipv6: String,
    /// The name of the Pod's network namespace. The Pod's port on the network bridge has the same name.
    link: String,
    /// The sidecars, and then the main container.
    containers: Vec<Container>,
    is_job: bool,
    is_lost: bool,
    kill_at: Option<Instant>,
}

struct Container {
    spec: Value,
    /// A shell script that mounts the container's file systems, and then runs its arguments in the container.
    script: String,
    variables: BTreeMap<String, String>,
    log: PathBuf,
    child: Option<Child>,
    /// The readiness probe and the liveness probe of the running container.
    probes: Option<[Probe; 2]>,
    restarts: u32,
    has_sigterm: bool,
}

impl Pod {
    pub(super) async fn start(node: &Node, object: &Value, host: u8) -> ApiResult<Pod> {
        let (name, spec) = (as_text(&object["metadata"]["name"]), &object["spec"]);
        let ip = format!("10.78.{}.{host}", node.number);
        let link = format!("{}{host}", node.cluster);
        let ipv6 = format!("fd78::{}:{host}", node.number);
        let service = spec["subdomain"].as_str().unwrap_or("none");
        let full_name = format!("{name}.{service}.redoubt.svc.{}.example", node.cluster);
        let hosts =
            format!("127.0.0.1 localhost\n::1 localhost\n{ip} {full_name} {name}\n{ipv6} {full_name} {name}");
        let mut containers = Vec::new();
        for container in array_items(&spec["initContainers"]).chain(array_items(&spec["containers"])) {
            containers.push(Container {
                spec: container.clone(),
                script: script(node, object, container, &hosts).await?,
                variables: variables(node, object, container, &ip).await?,
                log: node
                    .dir
                    .join(format!("{name}.{}.log", as_text(&container["name"]))),
                child: None,
                probes: None,
                restarts: 0,
                has_sigterm: false,
            });
        }
        let network = format!(
            "ip netns add {link}; ip link add {link} master pods up type veth peer name eth0 netns {link}
             ip -n {link} address add {ip}/16 dev eth0; ip -n {link} address add {ipv6}/64 dev eth0 nodad
             ip -n {link} link set eth0 up; ip -n {link} link set lo up"
        );
        shell(&node.dir, &network).await;
        dns::publish(&full_name, &ip);
        Ok(Pod {
            name: name.to_owned(),
            reported: Value::Null,
            ip,
            ipv6,
            link,
            containers,
            is_job: spec["restartPolicy"] == "OnFailure",
            is_lost: false,
            kill_at: None,
        })
    }

    /// Starts the processes that should run, and returns the Pod's status.
    pub(super) fn sync_containers(&mut self) -> Value {
        let (mut statuses, mut phase) = (Vec::new(), "Running");
        let mut is_ready = !self.is_lost;
        for container in &mut self.containers {
            let has_image = !as_text(&container.spec["image"]).ends_with(":missing");
            if container.child.is_none() && has_image && !self.is_lost {
                container.start(&self.link, &self.ip);
            }
            let [ready, live] = [0, 1].map(|n| container.probes.as_ref().map(|probes| probes[n].passes()));
            is_ready &= ready == Some(true);
            if live == Some(false) {
                container.signal(Signal::KILL);
            }
            let mut status = json!({
                "name": container.spec["name"],
                "restartCount": container.restarts,
                "state": { "running": {} },
            });
            if !has_image {
                status["state"] = json!({ "waiting": { "reason": "ImagePullBackOff" } });
                phase = "Pending";
            }
            if let Some(code) = container.exit_code().filter(|_| !self.is_lost) {
                status["state"] = json!({ "terminated": { "exitCode": code, "reason": "Exited" } });
                is_ready = false;
                if self.is_job && code == 0 {
                    phase = "Succeeded";
                } else {
                    container.child = None;
                    container.restarts += 1;
                }
            }
            statuses.push(status);
        }
        let main = statuses.pop();
        json!({
            "phase": phase,
            "podIP": self.ip,
            "podIPs": [{ "ip": self.ip }, { "ip": self.ipv6 }],
            "conditions": [{ "type": "Ready", "status": if is_ready { "True" } else { "False" } }],
            "initContainerStatuses": statuses,
            "containerStatuses": [main],
        })
    }

    /// Stops the containers, the last one first. Returns whether they are known to have ended.
    pub(super) fn terminate(&mut self) -> bool {
        if *self.kill_at.get_or_insert(Instant::now() + GRACE) < Instant::now() {
            self.signal(Signal::KILL);
        }
        for container in self.containers.iter_mut().rev() {
            if container.child.is_some() && container.exit_code().is_none() {
                if !std::mem::replace(&mut container.has_sigterm, true) {
                    container.signal(Signal::TERM);
                }
                return false;
            }
        }
        !self.is_lost
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.containers
            .iter()
            .for_each(|container| container.signal(signal));
    }

    pub(super) fn lose(&mut self) {
        output_of(std::process::Command::new("ip").args(["link", "set", &self.link, "down"]));
        self.signal(Signal::KILL);
        self.is_lost = true;
    }

    /// Returns a command that runs its arguments in the main container.
    pub(super) fn enter(&self) -> Command {
        self.containers.last().unwrap().enter(&self.link)
    }
}

impl Drop for Pod {
    /// Takes the Pod off the network, so that connections to its address time out instead of being refused.
    fn drop(&mut self) {
        self.lose();
    }
}

impl Container {
    fn start(&mut self, namespace: &str, ip: &str) {
        let expand = |part: &str| {
            let variables = self.variables.iter();
            variables.fold(part.to_owned(), |part, (name, value)| {
                part.replace(&format!("$({name})"), value)
            })
        };
        let words = array_items(&self.spec["command"])
            .map(|word| Vec::from_iter(as_text(word).split("$$").map(expand)).join("$"));
        self.child = Some(spawn(self.enter(namespace).args(words), &self.log));
        self.probes = Some([Probe::readiness(ip, &self.spec), Probe::liveness(ip, &self.spec)]);
    }

    fn enter(&self, namespace: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{namespace}"));
        command.args(["unshare", "--mount", "sh", "-ec", &self.script, "sh"]);
        command.env_clear().envs(&self.variables).stdin(Stdio::null());
        command
    }

    fn exit_code(&mut self) -> Option<i32> {
        let status = self.child.as_mut()?.try_wait().unwrap()?;
        status.code().or(status.signal().map(|signal| 128 + signal))
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.child.as_ref().and_then(Child::id) {
            redoubt_tests::send_signal(pid, signal).unwrap();
        }
    }
}

/// Returns the directory on the host that contains redis-server.
fn server_dir() -> PathBuf {
    let program = redoubt_tests::on_path("redis-server");
    program.parent().unwrap().canonicalize().unwrap()
}

async fn script(node: &Node, pod: &Value, container: &Value, hosts: &str) -> ApiResult<String> {
    let user = &pod["spec"]["securityContext"]["runAsUser"];
    let mut script = format!(
        "mkdir -p /run/root; mount -t tmpfs -o mode=755 root /run/root; cd /run/root {IMAGE}
         echo '{hosts}' > etc/hosts; echo nameserver {} > etc/resolv.conf; mount --bind {:?} programs\n",
        dns::ADDRESS,
        binary("")
    );
    // A redis-server that was unpacked outside /usr finds its libraries by their absolute paths. So mount its directory at the same path.
    let tools = server_dir().parent().unwrap().to_owned();
    if !tools.starts_with("/usr") {
        script += &format!("mkdir -p .{tools:?}; mount --bind {tools:?} .{tools:?}\n");
    }
    for mount in array_items(&container["volumeMounts"]) {
        let volume = array_items(&pod["spec"]["volumes"]).find(|volume| volume["name"] == mount["name"]);
        let source = volume::prepare(node, pod, volume.unwrap()).await?;
        let source = source.join(mount["subPath"].as_str().unwrap_or_default());
        let target = as_text(&mount["mountPath"]);
        let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
        script += &format!(
            "install -d -o {user} {source:?} .{target}; mount -o bind,{mode} {source:?} .{target}\n"
        );
    }
    Ok(script
        + &format!(r#"exec unshare --root=. --wd=/var/lib/redoubt --setgid={user} --setuid={user} "$@""#))
}

async fn variables(
    node: &Node,
    pod: &Value,
    container: &Value,
    ip: &str,
) -> ApiResult<BTreeMap<String, String>> {
    let path = format!("/programs:{}:/usr/local/bin:/usr/bin", server_dir().display());
    let defaults = [
        ("PATH", path.as_str()),
        ("TMPDIR", "/var/lib/redoubt"),
        ("KUBERNETES_SERVICE_HOST", &format!("10.78.{}.1", node.number)),
        ("KUBERNETES_SERVICE_PORT", &GATE_PORT.to_string()),
        // Small files make a journal node cheap to start.
        ("REDOUBT_NODE_EDITLOG_BYTES", "4MiB"),
        ("REDOUBT_NODE_RESERVE_BYTES", "4MiB"),
    ];
    let mut variables = BTreeMap::from(defaults.map(|(name, value)| (name.to_owned(), value.to_owned())));
    for variable in array_items(&container["env"]) {
        let key = &variable["valueFrom"]["configMapKeyRef"];
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("status.podIP") => json!(ip),
            Some("metadata.name") => pod["metadata"]["name"].clone(),
            // A kubelet gives an empty value for a label that the Pod lacks.
            Some(field) => {
                let label = &pod["metadata"]["labels"][field.split('\'').nth(1).unwrap()];
                json!(label.as_str().unwrap_or_default())
            }
            None if key.is_null() => variable["value"].clone(),
            None => node
                .api
                .get(&format!("configmaps/{}", as_text(&key["name"])))
                .await?["data"][as_text(&key["key"])]
            .take(),
        };
        variables.insert(as_text(&variable["name"]).to_owned(), as_text(&value).to_owned());
    }
    Ok(variables)
}
