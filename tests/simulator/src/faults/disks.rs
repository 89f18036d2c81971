//! Injects the faults of the nodes' disks. A power cut also loses, tears and reorders the writes that were not synced.

use super::Injection;
use crate::check::facts;
use crate::cluster::programs::{DIR, DISK_BYTES};
use crate::cluster::service::LOSES_BOTH_COPIES;
use crate::cluster::{Cluster, Node, Stage};
use crate::machine;
use crate::simulation::fail;
use redoubt_env::sim_files::{Call, Fault, SimFiles};
use std::time::Duration;

async fn restart_after_failures(cluster: &Cluster, node: Node, files: SimFiles) {
    loop {
        let earlier = files.failed_calls().len();
        while files.failed_calls().len() == earlier {
            cluster.env.sleep(Duration::from_millis(500)).await;
        }
        cluster.env.sleep(Duration::from_secs(3)).await;
        node.kill();
    }
}

async fn wipe_and_replace(cluster: &Cluster, node: Node, meanwhile: impl Future<Output = ()>) {
    node.kill();
    node.disk.set(cluster.new_disk());
    meanwhile.await;
    cluster.replace_member(node).await;
    cluster.damaged.set(None);
    crate::check::retention::check_new_member(cluster, node).await;
}

/// Replaces `node` once a repair reports that the records which it needs have been trimmed, or both copies of a small file are damaged.
/// The manual demands this replacement.
async fn replace_if_not_repaired(cluster: &Cluster, node: Node) {
    let attempts = || {
        ["a repair needs trimmed records", LOSES_BOTH_COPIES].map(|name| machine::counts().get(name).copied())
    };
    let earlier = attempts();
    while attempts() == earlier {
        cluster.env.sleep(Duration::from_secs(2)).await;
    }
    // An earlier change of the members may wait for this node. The administrator leaves that command running after a while.
    let is_stuck = async {
        cluster.wait_for(Stage::Healing).await;
        cluster.env.sleep(Duration::from_secs(45)).await;
    };
    let _admin = tokio::select! {
        biased;
        admin = cluster.admin.lock() => Some(admin),
        () = is_stuck => None,
    };
    if node.disk.get().is_damaged() && cluster.members().lock().contains(&node) {
        tracing::info!("{} is replaced", node.name);
        wipe_and_replace(cluster, node, async {}).await;
    }
}

impl Injection {
    /// Waits until the administrator is free, and returns the target if the cluster can afford to lose that node's data.
    async fn expendable_node(&self) -> Option<(tokio::sync::MutexGuard<'static, ()>, Node)> {
        let (admin, node) = self.as_admin().await?;
        let others_are_whole = self.cluster.damaged.get().is_none_or(|damaged| damaged == node);
        (others_are_whole && self.cluster.members().lock().len() >= 3).then_some((admin, node))
    }

    pub(super) async fn slow_disk(&mut self) {
        let (disk, time) = (self.service.disk.get(), self.random.millis(16..=3000));
        self.begin(&format!("a sync of {} takes {time:?}", self.service.name));
        disk.set_sync_time(time);
        disk.set_read_time(time / 8 * u32::from(self.random.one_in(2)));
        disk.mark_troubled();
        self.last().await;
        disk.set_read_time(Duration::ZERO);
        disk.set_sync_time(self.cluster.setup.sync_time);
    }

    /// Makes a disk store wrong bytes in each merged file. The node must notice that before it removes the editlogs.
    pub(super) async fn garble_merges(&self) {
        self.begin(&format!("the disk of {} garbles merged files", self.service.name));
        let disk = self.service.disk.get();
        disk.set_garbles_merges(true);
        self.last().await;
        disk.set_garbles_merges(false);
    }

    /// Leaves a disk space for the log, but not for a new base. The node must not trim below a base that it lacks.
    pub(super) async fn refuse_bases(&self) {
        self.begin(&format!(
            "the disk of {} has no room for a base",
            self.service.name
        ));
        let disk = self.service.disk.get();
        disk.set_refuses_bases(true);
        self.last().await;
        disk.set_refuses_bases(false);
    }

    /// Starts a second node with a copy of a running node's directory (H6). The leader must send it no entry.
    ///
    /// No node could tell the copy from its original if another fault hid the original. So only a focus chooses this fault.
    pub(super) async fn copy_disk(&self) {
        let Some((_admin, node)) = self.as_admin().await else {
            return;
        };
        let (cluster, env) = (self.cluster, &self.cluster.env);
        self.begin(&format!("a copy of {} starts", node.name));
        let copy = cluster.add_node_on(cluster.new_host("copy").0, node.name.clone());
        copy.may_fail.set(true);
        copy.disk.get().copy_from(&node.disk.get());
        // Every entry in the copied log is committed by then.
        env.sleep(Duration::from_secs(1)).await;
        let copied_tail = facts::committed_tail(self.journal.id);
        self.last().await;
        let described = self
            .journal
            .client(env)
            .describe_node(&copy.address(), false)
            .await;
        if described.is_ok_and(|journal| journal.position.tail.get() > copied_tail) {
            fail(&format!("a copy of a node gets entries: {}", node.name));
        }
        copy.retire();
    }

    /// Fills the disk of one node, or those of all nodes.
    pub(super) async fn fill_disk(&mut self) {
        let (mut nodes, free) = (self.journal.members.get(), self.random.scaled(1..=1 << 19));
        let is_everywhere = self.random.one_in(3);
        nodes.retain(|node| is_everywhere || node.host == self.host);
        let names = Vec::from_iter(nodes.iter().map(|node| node.name.as_str())).join(", ");
        self.begin(&format!("only {free} bytes are free on {names}"));
        nodes.iter().for_each(|node| node.disk.get().mark_troubled());
        self.cluster.had_short_disk.set(true);
        let disks = Vec::from_iter(nodes.iter().map(|node| node.disk.get().files));
        disks
            .iter()
            .for_each(|disk| disk.set_capacity(Some(disk.used_space() + free)));
        self.last().await;
        disks.iter().for_each(|disk| disk.set_capacity(Some(DISK_BYTES)));
    }

    pub(super) async fn fail_disk_call(&mut self) {
        let Some((_admin, node)) = self.expendable_node().await else {
            return;
        };
        let call = self
            .random
            .pick(&[Call::Write, Call::Sync, Call::Sync, Call::SyncDir, Call::Read]);
        self.begin(&format!("a {call:?} call of {} fails", node.name));
        self.cluster.damaged.set(Some(node));
        // Only a failed read counts as damage. After a failed write or sync, the node must still have every synced entry.
        if call == Call::Read {
            node.disk.get().mark_damaged();
        }
        node.may_fail.set(true);
        node.disk.get().mark_troubled();
        let files = node.disk.get().files;
        files.fail_nth(call, self.random.scaled(1..=15), Fault::Io);
        // A named journal whose write has failed stays closed until the administrator restarts the node.
        self.cluster
            .spawn(restart_after_failures(self.cluster, node, files));
    }

    /// Flips one bit of a file. Never chooses a bit in the file's trailing zeros.
    pub(super) async fn flip_bit(&mut self) {
        let Some((_admin, node)) = self.expendable_node().await else {
            return;
        };
        let files = node.disk.get().files;
        let mut written = Vec::new();
        for path in files.paths().into_iter().filter(|path| path.starts_with(DIR)) {
            let last = files
                .contents(&path)
                .and_then(|bytes| bytes.iter().rposition(|byte| *byte != 0));
            written.extend(last.map(|last| (path, last)));
        }
        written.retain(|(path, _)| !self.cluster.rotted.lock().contains(path));
        if written.is_empty() {
            return;
        }
        let (path, last) = self.random.pick(&written);
        let mut byte = self.random.below(last + 1);
        // Much of a small file is padding. So in half of the cases, skip to the next byte that is not zero.
        if self.random.one_in(2) {
            let bytes = files.contents(&path).unwrap_or_default();
            byte += bytes[byte..].iter().position(|byte| *byte != 0).unwrap_or(0);
        }
        self.begin(&format!(
            "byte {byte} of {} rots on {}",
            path.display(),
            node.name
        ));
        self.cluster.damaged.set(Some(node));
        node.disk.get().mark_damaged();
        files.flip_bit(&path, byte as u64, self.random.below(8) as u8);
        self.cluster.rotted.lock().push(path);
        self.cluster.spawn(replace_if_not_repaired(self.cluster, node));
        // A node reads its files when it starts, and so finds the damage.
        if self.random.one_in(2) {
            node.kill();
        }
    }

    /// Starts a node again on an empty disk. The administrator replaces the member only when the fault is over.
    pub(super) async fn wipe_disk(&self) {
        let Some((_admin, node)) = self.expendable_node().await else {
            return;
        };
        self.begin(&format!("the disk of {} is wiped", node.name));
        wipe_and_replace(self.cluster, node, self.last()).await;
    }
}
