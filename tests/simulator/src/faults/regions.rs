//! Injects the faults of a pair of regions, and the commands that change its roles.

use super::Injection;
use super::hosts::power_off;
use crate::cluster::admin::DEADLINE;
use crate::cluster::{Shared, Stage};
use crate::machine::host::Host;
use crate::machine::network;
use crate::plan::Direction;
use crate::regions::admin;
use redoubt_types::RegionRole;

impl Injection {
    /// Returns the links between the nodes of the two regions, in the fault's direction.
    fn distant_links(&self) -> Vec<(Host, Host)> {
        let (mut links, direction) = (Vec::new(), self.fault.direction);
        for own in self.journal.members.get() {
            for other in self.cluster.journal(self.fault.journal ^ 1).members.get() {
                links.extend((direction != Direction::In).then_some((own.host, other.host)));
                links.extend((direction != Direction::Out).then_some((other.host, own.host)));
            }
        }
        links
    }

    /// Cuts all links between the regions, or about half of them.
    pub(super) async fn cut_regions(&mut self) {
        let (mut links, is_partial) = (self.distant_links(), self.random.one_in(4));
        links.retain(|_| !is_partial || self.random.one_in(2));
        let (region, direction) = (self.fault.journal % 2, self.fault.direction);
        self.begin(&format!(
            "region {region} loses {} links to the other one ({direction:?})",
            links.len()
        ));
        self.change(links, |link| link.cuts += 1, |link| link.cuts -= 1)
            .await;
    }

    pub(super) async fn cut_node_from_other_region(&self) {
        let mut links = self.distant_links();
        links.retain(|(from, to)| [*from, *to].contains(&self.host));
        let (name, direction) = (&self.service.name, self.fault.direction);
        self.begin(&format!("{name} is cut from the other region ({direction:?})"));
        self.change(links, |link| link.cuts += 1, |link| link.cuts -= 1)
            .await;
    }

    pub(super) async fn cut_power_of_region(&self) {
        self.begin(&format!("region {} loses its power", self.fault.journal % 2));
        self.cut_power_of(&self.nodes_and_cells()).await;
    }

    /// In one case of four, the mirror's nodes restart during the switch, so that they lack the last writes.
    pub(super) async fn switch_regions(&mut self) {
        self.begin("the source is asked to switch");
        let is_due = Shared::new(self.random.one_in(4));
        let mirror = 1 - admin::source(self.cluster);
        let restart = || {
            if std::mem::take(&mut *is_due.lock()) {
                tracing::info!("the nodes of region {mirror} are killed");
                self.cluster
                    .journal(mirror)
                    .members
                    .get()
                    .iter()
                    .for_each(|node| node.kill());
            }
        };
        admin::switch(self.cluster, 1 - mirror, restart).await;
    }

    /// Cuts the regions apart, sometimes during a switch, and promotes one by force. The other one goes on or loses its power, and rejoins later.
    pub(super) async fn promote_region(&mut self) {
        let (cluster, env) = (self.cluster, &self.cluster.env);
        let _admin = cluster.admin.lock().await;
        while cluster
            .regions
            .states
            .lock()
            .chunks(2)
            .any(|pair| pair.iter().all(|it| it.role != RegionRole::Mirror))
        {
            env.sleep(self.random.millis(128..=2047)).await;
        }
        if *cluster.stage.borrow() != Stage::Faults {
            return;
        }
        if self.random.one_in(3) {
            let _is_unfinished = env
                .timeout(
                    self.random.millis(128..=1023),
                    admin::switch(cluster, admin::source(cluster), || ()),
                )
                .await;
        } else if cluster.setup.is_sharded {
            // The mirrors then have different parts of a move.
            let _may_not_move = env.timeout(DEADLINE, cluster.regions.moved.notified()).await;
            env.sleep(self.random.millis(8..=255)).await;
        }
        self.begin("the regions are cut apart for a promotion");
        let links = self.distant_links();
        links
            .iter()
            .for_each(|(from, to)| network::change_link(*from, *to, |link| link.cuts += 1));
        env.sleep(self.random.millis(256..=1023)).await;
        let region = match cluster.regions.states.lock()[self.fault.journal].role {
            RegionRole::Source => 1 - self.fault.journal % 2,
            _ => self.fault.journal % 2,
        };
        self.journal = cluster.journal(1 - region);
        let down = if self.random.one_in(3) {
            self.nodes_and_cells()
        } else {
            Vec::new()
        };
        tracing::info!(
            "region {region} is promoted, and {} hosts lose their power",
            down.len()
        );
        down.iter().for_each(|host| power_off(cluster, *host));
        let is_forced = admin::promote(cluster, region).await;
        self.last().await;
        down.iter().for_each(|host| host.power_on());
        links
            .iter()
            .for_each(|(from, to)| network::change_link(*from, *to, |link| link.cuts -= 1));
        if is_forced {
            env.sleep(self.random.millis(256..=8191)).await;
            admin::rejoin(cluster, 1 - region).await;
        }
    }
}
