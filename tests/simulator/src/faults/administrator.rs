//! Injects the commands of [an administrator who may err](crate::administrator), and the disasters that only those seeds have.

use super::hosts::power_off;
use super::{Injection, Target};
use crate::administrator::mirror::{self, Command};
use crate::administrator::{disturb, recovery, remedies, writes};
use crate::cluster::{ServerSetup, Stage};
use crate::machine::clock;
use std::time::Duration;
use tokio::sync::MutexGuard;

impl Injection {
    /// Waits until the administrator is free. Returns `None` if the faults have ended by then, or if there is no pair any more.
    async fn take_turn(&self) -> Option<MutexGuard<'static, ()>> {
        let turn = self.cluster.admin.lock().await;
        let is_due = *self.cluster.stage.borrow() == Stage::Faults;
        (is_due && !self.cluster.administrator.are_independent.get()).then_some(turn)
    }

    /// Returns the source's region or the mirror's. In one case of four, the administrator confuses them.
    async fn choose_region(&mut self, is_source: bool) -> usize {
        let source = mirror::source(self.cluster).await;
        source ^ usize::from(is_source == self.random.one_in(4))
    }

    pub(super) async fn run_mirror_command(&mut self, command: Command) {
        let Some(_turn) = self.take_turn().await else {
            return;
        };
        let region = self.choose_region(command.is_for_source()).await;
        self.begin(&format!("the administrator runs {command:?} in region {region}"));
        let run = mirror::run(self.cluster, region, command);
        if command != Command::Switch || !self.random.one_in(3) {
            return run.await;
        }
        tracing::info!("the proxies of region {region} restart meanwhile");
        let proxies = Vec::from_iter(
            self.cluster
                .journal(region)
                .cells
                .get()
                .iter()
                .map(|cell| cell.proxy),
        );
        disturb(self.cluster, async {
            for proxy in &proxies {
                proxy.hold();
                proxy.stop();
            }
            self.cluster.env.sleep(self.random.millis(16..=4095)).await;
            run.await;
            proxies.iter().for_each(|proxy| proxy.release());
        })
        .await;
    }

    pub(super) async fn follow_remedy(&mut self) {
        if let Some(_turn) = self.take_turn().await {
            self.begin("the administrator follows the remedies");
            remedies::follow_now(self.cluster, &mut self.random).await;
        }
    }

    pub(super) async fn recover_in_place(&mut self) {
        let (Some(turn), Target::Node(node)) = (self.take_turn().await, self.target) else {
            return;
        };
        if !recovery::has_happened(self.cluster) {
            self.begin(&format!("{} is recovered", node.name));
            let mut random = crate::machine::random::Random(self.random.next());
            recovery::recover(self.cluster, node, &mut random, async {
                drop(turn);
                self.last().await;
            })
            .await;
        }
    }

    /// Stops the proxies of a region, or restarts its servers with a memory limit that the other region's lack.
    pub(super) async fn make_region_unfit(&mut self, limits_memory: bool) {
        let region = self.choose_region(false).await;
        let (unfit, cells) = (
            &self.cluster.administrator.unfit_region,
            self.cluster.journal(region).cells.get(),
        );
        if unfit.get().is_some() {
            return;
        }
        unfit.set(Some((region, clock::now())));
        let restart_servers = |setup| {
            for cell in &cells {
                cell.server_setup.set(setup);
                cell.server.kill();
            }
        };
        if limits_memory {
            self.begin(&format!("the servers of region {region} get a memory limit"));
            restart_servers(ServerSetup::Unfit("--maxmemory 8388608"));
            self.last().await;
            restart_servers(ServerSetup::Usual);
        } else {
            self.begin(&format!("the proxies of region {region} are stopped"));
            cells.iter().for_each(|cell| cell.proxy.retire());
            self.last().await;
            cells.iter().for_each(|cell| cell.proxy.release());
        }
        unfit.set(None);
    }

    /// Takes a snapshot of the disks of a region's nodes, and later starts the whole region from it.
    pub(super) async fn restore_snapshot(&mut self) {
        let Some(_turn) = self.take_turn().await else {
            return;
        };
        let (cluster, region) = (self.cluster, self.choose_region(true).await);
        if cluster.administrator.lost_region.get().is_some() {
            return;
        }
        self.journal = cluster.journal(region);
        let (nodes, taken_at) = (self.journal.members.get(), clock::now());
        let copies = Vec::from_iter(nodes.iter().map(|_| cluster.new_disk()));
        for (copy, node) in copies.iter().zip(&nodes) {
            copy.copy_from(&node.disk.get());
        }
        cluster.env.sleep(self.random.millis(512..=8191)).await;
        self.begin(&format!("region {region} comes back from a snapshot"));
        let hosts = self.nodes_and_cells();
        hosts.iter().for_each(|host| power_off(cluster, *host));
        for (copy, node) in copies.into_iter().zip(&nodes) {
            node.disk.set(copy);
        }
        for cell in self.journal.cells.get() {
            cell.server.disk.set(cluster.new_disk());
        }
        self.note_destruction(region, taken_at).await;
        hosts.iter().for_each(|host| host.power_on());
    }

    pub(super) async fn lose_region(&mut self) {
        let Some(_turn) = self.take_turn().await else {
            return;
        };
        let (cluster, region) = (self.cluster, self.choose_region(true).await);
        if cluster.administrator.lost_region.get().is_some()
            || !mirror::has_dataset(cluster, 1 - region).await
        {
            return;
        }
        self.begin(&format!("region {region} is lost for good"));
        self.journal = cluster.journal(region);
        cluster.administrator.lost_region.set(Some(region));
        self.nodes_and_cells()
            .into_iter()
            .for_each(|host| power_off(cluster, host));
        self.note_destruction(region, Duration::ZERO).await;
    }

    async fn note_destruction(&self, region: usize, kept_until: Duration) {
        let survivor = || self.cluster.journal(1 - region).client(&self.cluster.env);
        writes::note_destruction(self.cluster, &self.journal.name, survivor, kept_until).await;
    }
}
