//! Installs a release of the Helm chart. The files in the release's Secrets have the names that cert-manager uses, such as `tls.crt`.

use super::cluster::Cluster;
use super::{array_items, as_text, command, dns, shell, wait_until};
use serde_json::Value;
use std::path::PathBuf;

const SECRETS: &str = "
kubectl create namespace redoubt
redoubt certs certs --node 'pods,*.redoubt-journal.redoubt.svc.east.example' \
    --cell 'pods,*.redoubt-cells.redoubt.svc.east.example,*.orders-pods.redoubt.svc.east.example'
for pair in node:node-pods cell:cell-pods admin:admin; do
    dir=certs/${pair#*:}
    kubectl -n redoubt create secret generic redoubt-${pair%:*}-tls \
        --from-file ca.crt=$dir/ca.pem,tls.crt=$dir/cert.pem,tls.key=$dir/key.pem
done";
const VALUES: &str = "clusterDomain=east.example,tls.keys.ca=ca.crt,tls.keys.cert=tls.crt,tls.keys.key=tls.key,cells.allowNoPassword=true";

pub(super) struct Release {
    pub(super) dir: PathBuf,
    pub(super) cluster: Cluster,
}

impl Release {
    /// Starts a cluster, and makes the Secrets.
    pub(super) async fn prepare(dir: PathBuf) -> Release {
        let cluster = Cluster::start(&dir, "east", 1).await;
        shell(&dir, SECRETS).await;
        Release { dir, cluster }
    }

    /// Installs or upgrades the release. `flags` are separated by spaces.
    pub(super) async fn helm(&self, flags: &str) {
        let cache = dns::SHORT_CACHE.as_secs();
        let line = format!(
            "upgrade --install redoubt packaging/helm/redoubt -n redoubt --set {VALUES},dnsCacheSeconds={cache} {flags}"
        );
        // This call needs no timeout, because Helm has its own.
        let mut helm = command(&self.dir, "helm");
        let ended = helm.args(line.split_whitespace()).output().await.unwrap();
        let errors = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.success(), "helm {line}\n{errors}");
    }

    pub(super) async fn redoubt(&self, arguments: &str) -> Result<String, String> {
        let line = format!("redoubt {arguments}");
        self.cluster.kubelet.exec("redoubt-admin", &line).await
    }

    /// Waits until all Pods of a StatefulSet are up to date and ready.
    pub(super) async fn wait_for_roll_out(&self, name: &str) {
        let is_done = |set: &Value| {
            let (status, count) = (&set["status"], &set["spec"]["replicas"]);
            status["observedGeneration"] == set["metadata"]["generation"]
                && status["currentRevision"] == status["updateRevision"]
                && [&status["updatedReplicas"], &status["readyReplicas"]] == [count; 2]
        };
        let (description, path) = (format!("the roll-out of {name}"), format!("statefulsets/{name}"));
        self.cluster.admin.wait_until(&description, &path, is_done).await;
    }

    /// Waits until the only Job has succeeded, and returns its name.
    pub(super) async fn wait_for_job(&self) -> String {
        let jobs = async || {
            let list = self.cluster.admin.get("jobs").await.unwrap();
            let state = |job: &Value| {
                let name = as_text(&job["metadata"]["name"]);
                (name.to_owned(), job["status"]["succeeded"] == 1)
            };
            Vec::from_iter(array_items(&list["items"]).map(state))
        };
        let mut jobs = wait_until("the Job's end", jobs, |jobs| matches!(jobs[..], [(_, true)])).await;
        jobs.remove(0).0
    }
}
