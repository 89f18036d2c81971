//! Injects the faults of the network.

use super::hosts::power_off;
use super::{Injection, Target};
use crate::cluster::Stage;
use crate::machine::clock;
use crate::machine::host::Host;
use crate::machine::network::{self, Link};
use crate::plan::{Direction, Place, Program};

impl Injection {
    /// Applies `change` to the links between the target and `others`, and applies `undo` when the fault is over.
    pub(super) async fn change_links(
        &self,
        others: Vec<Host>,
        change: impl Fn(&mut Link),
        undo: impl Fn(&mut Link),
    ) {
        let mut links = Vec::new();
        for other in others {
            links.extend((self.fault.direction != Direction::In).then_some((self.host, other)));
            links.extend((self.fault.direction != Direction::Out).then_some((other, self.host)));
        }
        self.change(links, change, undo).await;
    }

    pub(super) async fn change(
        &self,
        links: Vec<(Host, Host)>,
        change: impl Fn(&mut Link),
        undo: impl Fn(&mut Link),
    ) {
        links
            .iter()
            .for_each(|(from, to)| network::change_link(*from, *to, &change));
        self.last().await;
        links
            .iter()
            .for_each(|(from, to)| network::change_link(*from, *to, &undo));
    }

    pub(super) async fn cut(&self, others: Vec<Host>, names: &str) {
        let (name, direction) = (&self.service.name, self.fault.direction);
        self.begin(&format!("the host of {name} is cut from {names} ({direction:?})"));
        self.change_links(others, |link| link.cuts += 1, |link| link.cuts -= 1)
            .await;
    }

    /// Returns the hosts whose links a fault may cut or delay.
    fn exposed_hosts(&self) -> Vec<Host> {
        Vec::from_iter(Host::all().filter(|host| *host != self.cluster.monitor.host))
    }

    pub(super) async fn isolate(&self) {
        self.cut([self.exposed_hosts(), Host::upcoming()].concat(), "all hosts")
            .await;
    }

    /// Cuts a host from the nodes. Clients and cells still reach it.
    pub(super) async fn cut_from_nodes(&self) {
        let nodes = self.journal.members.get();
        self.cut(nodes.iter().map(|node| node.host).collect(), "the nodes")
            .await;
    }

    /// Returns the hosts of the journal's cells, and of the cells of the other shards.
    fn cells(&self) -> Vec<Host> {
        let mut journals = vec![self.journal];
        if self.cluster.setup.is_sharded {
            journals = self.cluster.journals.get();
            journals.retain(|it| std::ptr::eq(it.members, self.journal.members));
        }
        journals
            .iter()
            .flat_map(|journal| journal.cells.get())
            .map(|cell| cell.host)
            .collect()
    }

    pub(super) fn nodes_and_cells(&self) -> Vec<Host> {
        let nodes = self.journal.members.get();
        nodes.iter().map(|node| node.host).chain(self.cells()).collect()
    }

    pub(super) fn reset_links(&self) {
        self.begin(&format!(
            "the connections from the host of {} to other cells are reset",
            self.service.name
        ));
        for cell in self.cells().into_iter().filter(|cell| *cell != self.host) {
            network::reset_connections(self.host, cell);
        }
    }

    /// Delays the packets that the target sends to other cells in the next moment. Later connections overtake these packets.
    pub(super) async fn delay_copies(&mut self) {
        let (delay, name) = (self.random.millis(1024..=4095), &self.service.name);
        self.begin(&format!(
            "the next packets from {name} to other cells take {delay:?} more"
        ));
        let cells = self.cells();
        for cell in &cells {
            network::change_link(self.host, *cell, |link| link.extra_delay += delay);
        }
        self.cluster.env.sleep(3 * self.cluster.setup.commit_time()).await;
        for cell in &cells {
            network::change_link(self.host, *cell, |link| link.extra_delay -= delay);
        }
    }

    /// Returns the hosts of the leader and of the serving cell.
    pub(super) fn leading_hosts(&self) -> [Host; 2] {
        [Place::Leader, Place::ServingCell]
            .map(|place| Target::find(self.journal, place).service(Program::Proxy).host)
    }

    /// Splits the nodes and cells into two sides. In half of the cases, one side holds only the leader and the serving cell.
    pub(super) async fn partition(&mut self) {
        let pair = self.leading_hosts();
        let is_random = self.random.one_in(2);
        let (one, other): (Vec<_>, Vec<_>) =
            self.nodes_and_cells()
                .into_iter()
                .partition(|host| match is_random {
                    true => self.random.one_in(2),
                    false => pair.contains(host),
                });
        self.split(one, other).await;
    }

    /// Cuts all links between two groups of hosts.
    pub(super) async fn split(&self, one: Vec<Host>, other: Vec<Host>) {
        let addresses = Vec::from_iter(one.iter().map(|host| host.ip()));
        self.begin(&format!("{addresses:?} are cut from the other nodes and cells"));
        let links = one
            .iter()
            .flat_map(|a| other.iter().flat_map(|b| [(*a, *b), (*b, *a)]));
        self.change(links.collect(), |link| link.cuts += 1, |link| link.cuts -= 1)
            .await;
    }

    /// Corrupts values between the target and the other nodes and cells, as a bad network card does.
    pub(super) async fn corrupt_values(&self) {
        let (name, direction) = (&self.service.name, self.fault.direction);
        self.begin(&format!("the host of {name} corrupts values ({direction:?})"));
        // No checksum protects the requests that one cell forwards to another, or a server's replication stream.
        let is_cell = |host: &Host| self.cells().contains(host);
        let mut others = self.nodes_and_cells();
        others.retain(|other| !is_cell(other) || !is_cell(&self.host));
        self.change_links(others, |link| link.corruptions += 1, |link| link.corruptions -= 1)
            .await;
    }

    pub(super) async fn cut_link(&self) {
        let other = Target::find(self.journal, self.fault.other).service(Program::Proxy);
        if other.host != self.host {
            self.cut(vec![other.host], &other.name).await;
        }
    }

    pub(super) async fn delay_links(&mut self) {
        let (delay, name, direction) = (
            self.random.millis(8..=3000),
            &self.service.name,
            self.fault.direction,
        );
        let others = Vec::from_iter(
            self.exposed_hosts()
                .into_iter()
                .filter(|_| !self.random.one_in(3)),
        );
        self.begin(&format!(
            "most links of {name} take {delay:?} more ({direction:?})"
        ));
        // A cell's last report may reach the leader a round trip late, and counts as new.
        self.restart_outages(2 * delay);
        let noticed_from = &self.cluster.monitor.slow_links_count_from;
        noticed_from.set(noticed_from.get().max(clock::now() + 2 * delay));
        *self.cluster.monitor.slow_round_trip.lock() += 2 * delay;
        self.change_links(
            others,
            |link| link.extra_delay += delay,
            |link| link.extra_delay -= delay,
        )
        .await;
        *self.cluster.monitor.slow_round_trip.lock() -= 2 * delay;
    }

    /// Resets about half of the host's connections. These may include the connections between its own programs.
    pub(super) fn reset_connections(&mut self) {
        self.begin(&format!(
            "connections of the host of {} are reset",
            self.service.name
        ));
        for other in Host::all().filter(|_| self.random.one_in(2)) {
            network::reset_connections(self.host, other);
        }
    }

    pub(super) async fn change_address(&self) {
        let Some(_admin) = self.as_admin().await else {
            return;
        };
        let ip = self.cluster.new_ip();
        self.begin(&format!("{} moves to {ip}", self.service.name));
        power_off(self.cluster, self.host);
        self.last().await;
        self.host.set_ip(ip);
        self.host.power_on();
        self.cluster.update_endpoints();
        self.cluster.update_peers();
    }

    /// Puts a stock server at the address of a proxy, or another cluster at the address of a node.
    pub(super) async fn start_stranger(&self) {
        let cluster = self.cluster;
        match self.target {
            Target::Cell(cell) if cell.strangers.get() == 0 => {
                self.begin(&format!(
                    "a stock server takes the address of {}",
                    cell.proxy.name
                ));
                cell.proxy.retire();
                cell.strangers.set(1);
                let stranger = cluster.add_stock_server(self.host);
                self.last().await;
                stranger.retire();
                cell.strangers.set(0);
                cell.proxy.release();
            }
            // A program without a cluster id accepts the first cluster that answers.
            Target::Node(_) if cluster.setup.pins_cluster => {
                let Some((_admin, node)) = self.as_admin().await else {
                    return;
                };
                self.begin(&format!("another cluster takes the address of {}", node.name));
                node.retire();
                let stranger = cluster.add_node_on(self.host, "stranger".to_owned());
                let bootstrap = async {
                    cluster.bootstrap(vec![stranger.address()]).await;
                    cluster.wait_for(Stage::Checks).await;
                };
                tokio::select! {
                    biased;
                    () = self.last() => {}
                    () = bootstrap => {}
                }
                stranger.retire();
                node.release();
            }
            Target::Cell(_) | Target::Node(_) | Target::Operator(_) => {}
        }
    }
}
