//! Implements a small kubelet, which is also the scheduler. It runs all Pods on one node and reports their status. A test can make it kill
//! a Pod, freeze a Pod, or simulate a power cut.

use super::client::{ApiResult, Client};
use super::pod::Pod;
use super::{POLL_PAUSE, array_items, as_text, output};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};

/// A cluster's only node.
pub(super) struct Node {
    pub(super) api: Client,
    pub(super) dir: PathBuf,
    pub(super) cluster: &'static str,
    pub(super) number: u8,
}

/// A handle of the kubelet. Its methods select a Pod by a prefix of its name.
pub(super) struct Kubelet(Arc<Mutex<Pods>>);

struct Pods {
    node: Node,
    by_uid: BTreeMap<String, Pod>,
    /// The last byte of the newest Pod's IP. No IP is used twice.
    last_host: u8,
}

impl Kubelet {
    pub(super) fn start(node: Node) -> Kubelet {
        let pods = Arc::new(Mutex::new(Pods {
            node,
            by_uid: BTreeMap::new(),
            last_host: 1,
        }));
        let kubelet = Kubelet(Arc::clone(&pods));
        tokio::spawn(async move {
            loop {
                pods.lock().await.sync().await;
                tokio::time::sleep(POLL_PAUSE).await;
            }
        });
        kubelet
    }

    /// Kills a Pod's processes. The kubelet starts them again.
    pub(super) async fn kill(&self, pod: &str) {
        self.pod(pod).await.signal(Signal::KILL);
    }

    pub(super) async fn hang(&self, pod: &str) {
        self.pod(pod).await.signal(Signal::STOP);
    }

    /// Ends a Pod as a power cut would. Its object stays until someone deletes it by force.
    pub(super) async fn lose(&self, pod: &str) {
        self.pod(pod).await.lose();
    }

    /// Runs a command in a Pod's main container.
    pub(super) async fn exec(&self, pod: &str, line: &str) -> Result<String, String> {
        let mut command = self.pod(pod).await.enter();
        output(command.args(line.split(' '))).await
    }

    async fn pod(&self, name: &str) -> MappedMutexGuard<'_, Pod> {
        MutexGuard::map(self.0.lock().await, |pods| {
            let mut all = pods.by_uid.values_mut();
            all.find(|pod| pod.name.starts_with(name)).expect(name)
        })
    }
}

impl Pods {
    async fn sync(&mut self) {
        let Ok(list) = self.node.api.get("pods").await else {
            return;
        };
        self.by_uid
            .retain(|uid, _| array_items(&list["items"]).any(|object| object["metadata"]["uid"] == *uid));
        for object in array_items(&list["items"]) {
            // After an error, the next round tries again. An object is often deleted or changed during a round, and the errors that this
            // causes are not worth logging.
            if let Err((code, message)) = self.sync_pod(object).await
                && ![0, 404, 409].contains(&code)
            {
                eprintln!("kubelet: {message}");
            }
        }
    }

    async fn sync_pod(&mut self, object: &Value) -> ApiResult<()> {
        let (api, metadata) = (&self.node.api, &object["metadata"]);
        let (uid, name) = (as_text(&metadata["uid"]), as_text(&metadata["name"]));
        if metadata["deletionTimestamp"].is_string() {
            if self.by_uid.get_mut(uid).is_none_or(Pod::terminate) {
                let options = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": uid } });
                api.delete(&format!("pods/{name}"), options).await?;
            }
            return Ok(());
        }
        if object["spec"]["nodeName"].is_null() {
            let binding = json!({ "metadata": { "name": name }, "target": { "name": self.node.cluster } });
            api.post(&format!("pods/{name}/binding"), binding).await?;
        }
        if !self.by_uid.contains_key(uid) {
            let pod = Pod::start(&self.node, object, self.last_host + 1).await?;
            self.by_uid.insert(uid.to_owned(), pod);
            self.last_host += 1;
        }
        let pod = self.by_uid.get_mut(uid).unwrap();
        let status = pod.sync_containers();
        if status != pod.reported {
            let patch = json!({ "metadata": { "uid": uid }, "status": status });
            api.patch(&format!("pods/{name}/status"), patch).await?;
            pod.reported = status;
        }
        for volume in array_items(&object["spec"]["volumes"]).filter(|volume| volume["configMap"].is_object())
        {
            super::volume::prepare(&self.node, object, volume).await?;
        }
        Ok(())
    }
}
