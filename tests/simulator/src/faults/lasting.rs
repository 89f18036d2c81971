//! Injects the faults of the focus `lasting`. They spare a *core*: a majority of the nodes and one cell of each journal, with all links
//! among them.

use super::{Injection, Target};
use crate::check::facts;
use crate::cluster::{Cell, Journal, Node, Stage, front};
use crate::machine::host::Host;
use crate::machine::random::Random;
use crate::plan::Place;
use std::time::Duration;

/// The manual promises progress without an election at this time of a sync.
const SLOW_SYNC: Duration = Duration::from_millis(600);

/// The nodes and cells outside the core.
#[derive(Clone)]
pub(crate) struct Outside {
    nodes: Vec<Node>,
    cells: Vec<&'static Cell>,
}

impl Outside {
    /// The first fault chooses the core. The leader of its journal is mostly outside.
    pub(super) fn of(journal: &Journal) -> Outside {
        let cluster = facts::cluster();
        let mut random = Random(cluster.setup.lasting.expect("only this focus has a core").seed);
        let choose = || {
            let (mut nodes, leader) = (journal.members.get(), journal.roles.get().0);
            let spares_leader = random.one_in(4);
            nodes.sort_by_cached_key(|node| {
                ((Some(node.address()) == leader) == spares_leader, random.next())
            });
            nodes.truncate((nodes.len() - 1) / 2);
            let mut cells = Vec::new();
            for mut own in cluster
                .journals
                .get()
                .iter()
                .map(|it| it.cells.get())
                .filter(|it| !it.is_empty())
            {
                own.remove(random.below(own.len()));
                cells.extend(own);
            }
            Outside { nodes, cells }
        };
        cluster.outside.lock().get_or_insert_with(choose).clone()
    }

    pub(super) fn find(&self, journal: &Journal, place: Place) -> Target {
        let is_own = |cell: &&'static Cell| journal.cells.lock().iter().any(|own| own.host == cell.host);
        let cells = Vec::from_iter(self.cells.iter().copied().filter(is_own));
        match place {
            Place::OutsideCell(number) if !cells.is_empty() => Target::Cell(cells[number % cells.len()]),
            Place::OutsideNode(number) => Target::Node(self.nodes[number % self.nodes.len()]),
            _ => Target::Node(self.nodes[0]),
        }
    }
}

impl Injection {
    /// Returns the hosts of all cells and fronts.
    fn all_cells(&self) -> Vec<Host> {
        let journals = self.cluster.journals.get();
        journals
            .iter()
            .flat_map(|it| it.cells.get())
            .map(|cell| cell.host)
            .chain(front::all(self.cluster).map(|it| it.host))
            .collect()
    }

    /// Returns all or some of the other nodes, and of the cells if `with_cells` is set.
    fn some_hosts(&mut self, with_cells: bool) -> (Vec<Host>, String) {
        let mut hosts = Vec::from_iter(self.journal.members.get().iter().map(|node| node.host));
        hosts.extend(self.all_cells().into_iter().filter(|_| with_cells));
        let spared = self.random.below(3);
        hosts.retain(|host| *host != self.host && self.random.below(4) >= spared);
        let addresses = format!("{:?}", Vec::from_iter(hosts.iter().map(|host| host.ip())));
        (hosts, addresses)
    }

    pub(super) async fn cut_some_links(&mut self) {
        let with_cells = self.random.one_in(2);
        let (hosts, addresses) = self.some_hosts(with_cells);
        self.cut(hosts, &addresses).await;
    }

    pub(super) async fn cut_from_cells(&self) {
        self.cut(self.all_cells(), "the cells").await;
    }

    /// The links between two cells stay intact.
    pub(super) async fn drop_large_packets(&mut self) {
        let is_node = matches!(self.target, Target::Node(_));
        let (hosts, addresses) = match self.random.below(3) {
            0 if is_node => (self.all_cells(), "the cells".to_owned()),
            choice => self.some_hosts(is_node && choice == 1),
        };
        let (name, direction) = (&self.service.name, self.fault.direction);
        self.begin(&format!(
            "only small packets pass between {name} and {addresses} ({direction:?})"
        ));
        self.change_links(hosts, |link| link.mtu_faults += 1, |link| link.mtu_faults -= 1)
            .await;
    }

    pub(super) async fn hang_disk(&self) {
        let disk = self.service.disk.get();
        self.begin(&format!("the disk of {} hangs", self.service.name));
        disk.mark_troubled();
        disk.set_hung(true);
        self.last().await;
        disk.set_hung(false);
    }

    /// Blocks the logs of a standby, and hands over to it. Redoubt's programs drop their lines, but a stock server hangs at its next
    /// line, which is that of its promotion.
    pub(super) async fn block_log(&self) {
        let (env, serving) = (&self.cluster.env, || {
            facts::newest_grant(self.journal.id).map(|(_, name)| name)
        });
        let Target::Cell(cell) = self.target else { return };
        if serving().is_none_or(|name| name == cell.name) {
            return;
        }
        self.begin(&format!("the logs of {} are blocked", cell.name));
        let _may_be_refused = self
            .journal
            .client(env)
            .hand_over(Some(cell.name.as_str()), Duration::from_secs(2))
            .await;
        while serving().as_ref() != Some(&cell.name) && *self.cluster.stage.borrow() == Stage::Faults {
            env.sleep(self.cluster.setup.commit_time().max(Duration::from_millis(5)))
                .await;
        }
        self.restart_outages(Duration::ZERO);
        self.pause_all(Vec::from_iter(cell.server.pid())).await;
    }

    pub(super) async fn slow_all_syncs(&self) {
        let disks = Vec::from_iter(self.journal.members.get().iter().map(|node| node.disk.get()));
        self.begin(&format!("each sync of every node takes {SLOW_SYNC:?} more"));
        for disk in &disks {
            disk.mark_troubled();
            disk.set_sync_delay(SLOW_SYNC);
        }
        self.last().await;
        disks.iter().for_each(|disk| disk.set_sync_delay(Duration::ZERO));
    }

    pub(super) fn restart_nodes(&self) {
        self.begin("all nodes are killed");
        self.journal.members.get().iter().for_each(|node| node.kill());
    }
}
