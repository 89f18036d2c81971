//! Runs one Kubernetes cluster: etcd, the API server, the controller manager and the kubelet.
//!
//! Cluster N has its control plane at 10.78.N.1, and its Pods at 10.78.N.2 and above. The operator and kubectl reach the API server through
//! a gate, which is a TCP relay that a test can close. All other clients connect directly.

use super::client::Client;
use super::kubelet::{Kubelet, Node};
use super::relay::Relay;
use super::{command, shell, spawn};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use tokio::process::Child;

pub(super) const GATE_PORT: u16 = 6443;
const DIRECT_PORT: u16 = 6444;
const ADMIN_TOKEN: &str = "admin";
/// The controllers to run. The node controllers are left out: the test's kubelet sends no heartbeats, so they would evict every Pod.
const CONTROLLERS: &str = "statefulset-controller,deployment-controller,replicaset-controller,job-controller,\
    disruption-controller,endpointslice-controller,garbage-collector-controller,serviceaccount-controller,\
    persistentvolumeclaim-protection-controller";

pub(super) struct Cluster {
    pub(super) admin: Client,
    pub(super) kubelet: Kubelet,
    pub(super) dir: PathBuf,
    name: &'static str,
    ip: String,
    /// The processes of the control plane. The first is etcd.
    processes: Vec<Child>,
    gate: Option<Relay>,
}

impl Cluster {
    pub(super) async fn start(scratch: &Path, name: &'static str, number: u8) -> Cluster {
        let (dir, ip) = (scratch.join(name), format!("10.78.{number}.1"));
        shell(scratch, &format!("mkdir {name}; ip address add {ip}/16 dev pods")).await;
        let identity = rcgen::generate_simple_self_signed([ip.clone()]).unwrap();
        fs::write(dir.join("cert.pem"), identity.cert.pem()).unwrap();
        fs::write(dir.join("key.pem"), identity.signing_key.serialize_pem()).unwrap();
        let tokens = format!("{ADMIN_TOKEN},admin,admin,system:masters\n");
        fs::write(dir.join("tokens.csv"), tokens).unwrap();
        let url = format!("https://{ip}:{DIRECT_PORT}");
        let admin = Client::new(url, identity.cert.pem().as_bytes(), ADMIN_TOKEN);
        let kubelet = Kubelet::start(Node {
            api: admin.clone(),
            dir: dir.clone(),
            cluster: name,
            number,
        });
        let mut cluster = Cluster {
            admin,
            kubelet,
            dir,
            name,
            ip: ip.clone(),
            processes: Vec::new(),
            gate: None,
        };
        cluster.write_kubeconfig("kubeconfig", ADMIN_TOKEN);
        // etcd keeps its data in memory, so that a busy disk can't stall it.
        cluster.run("etcd", &format!(
            "--data-dir=/run/etcd-{name} --listen-client-urls=http://{ip}:2379 --advertise-client-urls=http://{ip}:2379
             --listen-peer-urls=http://{ip}:2380 --initial-advertise-peer-urls=http://{ip}:2380
             --initial-cluster=default=http://{ip}:2380"
        ));
        cluster.start_control_plane().await;
        let node = json!({ "metadata": { "name": name } });
        cluster.admin.post("/api/v1/nodes", node).await.unwrap();
        cluster.open_gate().await;
        cluster
    }

    pub(super) async fn start_control_plane(&mut self) {
        let ip = self.ip.clone();
        self.run("kube-apiserver", &format!(
            "--etcd-servers=http://{ip}:2379 --bind-address={ip} --advertise-address={ip} --secure-port={DIRECT_PORT}
             --tls-cert-file=cert.pem --tls-private-key-file=key.pem --token-auth-file=tokens.csv --authorization-mode=RBAC
             --service-account-issuer=https://{ip} --service-account-key-file=cert.pem --service-account-signing-key-file=key.pem
             --service-cluster-ip-range=10.79.0.0/24 --endpoint-reconciler-type=none
             --enable-admission-plugins=OwnerReferencesPermissionEnforcement"
        ));
        self.admin
            .wait_until("the API server's start", "/readyz", |body| body == "ok")
            .await;
        self.run("kube-controller-manager", &format!(
            "--kubeconfig=kubeconfig --master=https://{ip}:{DIRECT_PORT} --secure-port=0 --leader-elect=false --controllers={CONTROLLERS}"
        ));
    }

    /// Kills the API server and the controller manager.
    pub(super) async fn kill_control_plane(&mut self) {
        for mut process in self.processes.drain(1..) {
            process.kill().await.unwrap();
        }
    }

    pub(super) async fn open_gate(&mut self) {
        let [from, to] = [GATE_PORT, DIRECT_PORT].map(|port| format!("{}:{port}", self.ip));
        self.gate = Some(Relay::between(&from, to).await);
    }

    /// Breaks the operator's connections, and refuses new ones.
    pub(super) async fn close_gate(&mut self) {
        self.gate.take().unwrap().close().await;
    }

    pub(super) fn write_kubeconfig(&self, file: &str, token: &str) -> PathBuf {
        let (name, server) = (self.name, format!("https://{}:{GATE_PORT}", self.ip));
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{ "name": name, "cluster": { "server": server, "certificate-authority": "cert.pem" } }],
            "users": [{ "name": name, "user": { "token": token } }],
            "contexts": [{ "name": name, "context": { "cluster": name, "user": name } }],
            "current-context": name,
        });
        fs::write(self.dir.join(file), config.to_string()).unwrap();
        self.dir.join(file)
    }

    fn run(&mut self, program: &str, flags: &str) {
        let log = self.dir.join(format!("{program}.log"));
        let process = spawn(command(&self.dir, program).args(flags.split_whitespace()), &log);
        self.processes.push(process);
    }
}
