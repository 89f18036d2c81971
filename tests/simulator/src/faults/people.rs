//! Injects an administrator's commands and mistakes.

use super::{Injection, Target};
use crate::check::retention::check_new_member;
use crate::cluster::admin::DEADLINE;
use crate::cluster::recover::Guards;
use crate::cluster::{Shared, leak};
use crate::machine::{self, clock};
use std::time::Duration;

/// How long a journal may still accept writes after its deletion. A write that begins later must not be acknowledged.
const DELETION_BOUND: Duration = Duration::from_secs(30);
const MEMBERS_MAX: usize = 6;

impl Injection {
    pub(super) async fn hand_over(&self) {
        self.begin(&format!("{} is handed over", self.journal.name));
        let client = self.journal.client(&self.cluster.env);
        if client.hand_over(None, DEADLINE).await.is_ok() {
            machine::count("a cell hands over");
        }
    }

    pub(super) async fn compact(&self) {
        self.begin(&format!("{} is compacted", self.journal.name));
        let _may_be_refused = self.journal.client(&self.cluster.env).compact(DEADLINE).await;
    }

    /// Starts a cell's replay with the name of the other journal.
    pub(super) async fn replay_wrong_journal(&self) {
        let (Target::Cell(cell), 2) = (self.target, self.cluster.journals.lock().len()) else {
            return;
        };
        let wrong = self.cluster.journal(1 - self.fault.journal);
        self.begin(&format!("{} reads the journal {}", cell.replay.name, wrong.name));
        cell.replayed.set(wrong);
        cell.replay.kill();
        self.last().await;
        cell.replayed.set(self.journal);
        cell.replay.kill();
    }

    pub(super) async fn add_member(&self) {
        let _admin = self.cluster.admin.lock().await;
        if self.cluster.members().lock().len() < MEMBERS_MAX {
            self.begin("a member is added");
            let node = self.cluster.add_node();
            self.cluster.admit(node).await;
            check_new_member(self.cluster, node).await;
            machine::count("a member is added");
        }
    }

    pub(super) async fn remove_member(&self) {
        let Some((_admin, node)) = self.as_admin().await else {
            return;
        };
        let fewest = if self.cluster.damaged.get().is_some() {
            3
        } else {
            1
        };
        if self.cluster.members().lock().len() > fewest {
            self.begin(&format!("{} is removed", node.name));
            self.cluster.remove_member(node).await;
            self.cluster.update_endpoints();
            machine::count("a member is removed");
        }
    }

    /// Deletes the named journal, and creates it again with new cells. The old cells and their clients go on.
    pub(super) async fn delete_and_create_again(&self) {
        let cluster = self.cluster;
        let _admin = cluster.admin.lock().await;
        // Skip this fault unless the cells are given their journal's cluster id. Without that id, an old cell would join the new journal
        // after a restart. That behaviour is correct, but this fault needs the old cells to stay with the deleted journal.
        let is_due = cluster.setup.pins_cluster && cluster.former_journals.lock().is_empty();
        let Some(old) = cluster.journals.get().get(1).copied().filter(|_| is_due) else {
            return;
        };
        self.begin(&format!("{} is deleted and created again", old.name));
        cluster.former_journals.lock().push(old);
        cluster
            .delete_journal(cluster.journal(0).client(&cluster.env), &old.name)
            .await;
        old.history.lock().ended = Some(clock::now() + DELETION_BOUND);
        let new = cluster.create_named_journal().await;
        cluster.journals.lock()[1] = new;
        machine::count("a journal is created again");
    }

    /// Makes one node a new cluster with new cells. The other nodes restart later as the old cluster, and the old cells and their clients
    /// keep using that cluster.
    pub(super) async fn recover(&self) {
        let cluster = self.cluster;
        let Some((_admin, node)) = self.as_admin().await else {
            return;
        };
        let old = cluster.journal(0);
        let is_simple = cluster.journals.lock().len() == 1 && cluster.former_journals.lock().is_empty();
        if !is_simple || !cluster.setup.pins_cluster || cluster.damaged.get().is_some() {
            return;
        }
        self.begin(&format!("{} is recovered as a new cluster", node.name));
        let lost = old.members.get();
        lost.iter().for_each(|node| node.retire());
        match cluster.make_new_cluster(node, Guards::Bases).await {
            Some(recovered) => {
                cluster.former_journals.lock().push(old);
                let members = leak(Shared::new(vec![node]));
                let new =
                    cluster.add_journal((old.name.clone(), recovered.id), members, cluster.setup.cells[0]);
                new.record.lock().inherited = Some(recovered.survivor.position.tail.get());
                cluster.journals.set(vec![new]);
                machine::count("a node is recovered");
            }
            None => tracing::info!("the recovery is given up"),
        }
        node.release();
        self.last().await;
        lost.iter()
            .filter(|other| **other != node)
            .for_each(|other| other.release());
    }
}
