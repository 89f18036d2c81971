//! Decides which instances (master, replicas and Sentinels) exist, and which are down. This module does no I/O: the caller passes in the
//! journal's responses and the time.
//!
//! A *cell* is one server with its proxy, and the proxy also acts as the cell's Sentinel. The Sentinels don't vote. The master is the cell
//! that is the journal's writer. The master is `s_down` (subjectively down) once this Sentinel has not seen it serve for [`DOWN_AFTER`].
//! The master is also `o_down` (objectively down) if the journal's leader confirms that no cell serves. Both flags are set at once if
//! the master's own probe has found that it serves no client.
//!
//! The address given for a replica is the stale-reads port of a standby's proxy, never the server's own address. A client that connected
//! directly to the server would get uncommitted replies after the server's promotion (H27). A replica is up only while its standby has
//! caught up and could take over (H29). A read replica is up while it has caught up and its server is in order.

mod peers;
#[cfg(test)]
pub(crate) mod tests;

use super::view::{Address, Instance, PortKind, View};
use crate::cell::service::standbys::REPORT_AGE_MAX;
use crate::serve::lettuce;
use peers::{Peer, Peers};
use redoubt_client::{Cell, Writer};
use redoubt_types::warning::Topic;
use redoubt_types::{BootTime, HolderId, NodeId, RegionMaster, RegionRole, RegionSentinel, RegionStatus};
use std::collections::BTreeMap;
use std::time::Duration;

/// The master counts as down when no cell has served for this long. A handover or an election takes less time.
pub(super) const DOWN_AFTER: Duration = Duration::from_secs(3);
/// When this Sentinel loses its connection to another cell's Sentinel, it shows that cell as down for this long. After that time, the
/// journal shows whether the cell is dead.
const LOST_LINK_AGE_MAX: Duration = DOWN_AFTER.saturating_mul(2);
/// How long the other region's master counts as up after a node without a quorum has named it. A poll may wait for several silent nodes.
const REMOTE_MASTER_AGE_MAX: Duration = Duration::from_secs(15);

/// One response of the journal's leader, confirmed by a quorum.
#[derive(Clone, Debug)]
pub(super) struct LeaderReport {
    pub(super) leader: NodeId,
    pub(super) writer: Writer,
    /// Whether no cell has been promoted since a recovery. The last writer then belongs to the old cluster, and may still serve there (H26).
    pub(super) is_just_recovered: bool,
    /// Each cell's last report, and its age.
    pub(super) cells: Vec<(Cell, Duration)>,
    /// The journal's pair, if it has a mirror or is one.
    pub(super) region: Option<RegionStatus>,
}

impl LeaderReport {
    pub(super) fn region(&self) -> Option<&RegionStatus> {
        self.region.as_ref()
    }

    /// Whether the journal is fenced, or a mirror that lags by seconds.
    fn has_old_data(&self) -> bool {
        self.region()
            .is_some_and(|it| it.own.lag.is_none_or(|lag| lag > RegionStatus::SILENCE_MAX))
    }

    /// Whether the regions reach each other, and no cell serves in either.
    pub(super) fn is_switching(&self) -> bool {
        self.region()
            .and_then(|it| it.answering_remote())
            .is_some_and(|it| it.master.is_none())
            && self.writer.released
    }
}

/// Returns the other region's serving cell, if that region is the source.
pub(super) fn remote_master(region: &RegionStatus) -> Option<&RegionMaster> {
    region.remote_source()?.master.as_ref()
}

#[derive(Debug)]
struct Master {
    instance: Instance,
    /// The cell's address, as the cell reports it.
    cell: String,
    /// `None` for a cell of the other region.
    holder: Option<HolderId>,
    /// The cell's TLS port, once a poll has shown it.
    tls: Option<Address>,
    epoch: u64,
    /// The time of the first poll that found no serving cell, or `None` while a cell serves.
    not_serving_since: Option<BootTime>,
    odown_since: Option<BootTime>,
    /// Until when the cell's stale-reads port is up for [Lettuce](lettuce). `None` afterwards.
    listed_until: Option<BootTime>,
}

impl Master {
    /// Returns the writer's cell, with the epoch of the newest session.
    fn of_writer(writer: &Writer, now: BootTime) -> Option<Master> {
        let (cell, session) = (writer.holder_address.as_ref()?, writer.session.as_ref()?);
        Some(Master {
            instance: Instance::new(Address::parse(cell)?, session.run_id.to_string(), now),
            cell: cell.clone(),
            holder: writer.holder,
            tls: None,
            epoch: session.epoch.get(),
            not_serving_since: None,
            odown_since: None,
            listed_until: Some(now.plus(lettuce::LISTED_FOR)),
        })
    }

    /// Takes the TLS port from the report of the proxy process that holds the lease. An earlier process of the same cell may have had
    /// another port.
    fn find_tls(&mut self, cells: &[(Cell, Duration)]) {
        if let Some((cell, _)) = cells.iter().find(|(cell, _)| Some(cell.holder) == self.holder)
            && let Some(address) = Address::parse(&cell.tls_address)
        {
            self.tls = Some(address);
        }
    }

    fn instance_for(&self, ports: PortKind) -> Option<Instance> {
        let mut instance = self.instance.clone();
        if ports == PortKind::Tls {
            instance.address = self.tls.clone()?;
        }
        Some(instance)
    }
}

/// The address that identifies a cell's Sentinel: the plain one, or else the TLS one.
fn sentinel_address(cell: &Cell) -> &str {
    match cell.sentinel.is_empty() {
        true => &cell.tls_sentinel,
        false => &cell.sentinel,
    }
}

/// This cell's knowledge of all cells.
#[derive(Debug, Default)]
pub(super) struct Topology {
    /// This Sentinel's address in the reports.
    own_address: String,
    master: Option<Master>,
    /// The reports of the last poll.
    cells: Vec<(Cell, Duration)>,
    /// The plain ports and the TLS ports, indexed by [`PortKind`]. `sentinels` has the same layout.
    replicas: [Peers; 2],
    sentinels: [Peers; 2],
    /// The cells whose link was lost, and when.
    lost_links: BTreeMap<String, BootTime>,
    /// The node that leads, and the time since which it has answered every poll.
    leader: Option<(NodeId, BootTime)>,
    /// When the current series of failed polls began.
    failing_since: Option<BootTime>,
    no_quorum: Option<String>,
    /// Whether a poll has ended, or is overdue.
    has_polled: bool,
}

impl Topology {
    pub(super) fn new(own_address: String) -> Self {
        Topology {
            own_address,
            no_quorum: Some("no journal node has answered yet".to_owned()),
            ..Topology::default()
        }
    }

    /// Whether this Sentinel has learnt enough since its start to answer a client that uses this kind of ports.
    pub(super) fn is_informed(&self, ports: PortKind) -> bool {
        self.has_polled
            && self
                .master
                .as_ref()
                .is_some_and(|it| it.instance_for(ports).is_some())
    }

    /// Records the newest writer. `None` means that the journal was deleted. All addresses are then forgotten, since another journal's
    /// cells may reuse them.
    pub(super) fn set_writer(&mut self, writer: Option<&Writer>, now: BootTime) {
        let Some(writer) = writer else {
            if self.master.take().is_some() {
                (self.replicas, self.sentinels) = Default::default();
            }
            return;
        };
        // After a forced promotion, the epochs of the two regions can't be compared.
        let last_epoch = self
            .master
            .as_ref()
            .and_then(|master| master.holder.and(Some(master.epoch)));
        if writer.serves()
            && let Some(master) = Master::of_writer(writer, now)
            && last_epoch.is_none_or(|last| last < master.epoch)
        {
            // Mark the new master's stale-reads port as down. The view hides that port while its cell is the master. When another cell
            // becomes the master, the port reappears, and it must stay down until its own cell has caught up.
            let replicas = self.replicas.iter_mut().flat_map(|peers| peers.0.values_mut());
            replicas
                .filter(|peer| peer.cell == master.cell)
                .for_each(|peer| peer.instance.mark_down(now));
            self.master = Some(master);
        }
        if let Some(master) = &mut self.master {
            master.find_tls(&self.cells);
        }
    }

    /// Applies the result of a successful poll.
    pub(super) fn apply_report(&mut self, report: &LeaderReport, now: BootTime) {
        (self.failing_since, self.no_quorum, self.has_polled) = (None, None, true);
        self.cells.clone_from(&report.cells);
        // A Sentinel that starts while no cell serves names the last writer, as the other Sentinels do. A mirror's last writer served before
        // a switch, so it is not the last master.
        if self.master.is_none()
            && !report.is_just_recovered
            && report.region().is_none_or(|it| it.own.role.leads())
        {
            let epoch = report.writer.epoch.map_or(0, |epoch| epoch.get());
            self.master = Master::of_writer(&report.writer, now).filter(|master| master.epoch <= epoch);
        }
        self.set_writer(Some(&report.writer), now);
        match report.region().and_then(remote_master) {
            Some(remote) => self.set_remote_master(remote, now),
            None => self.update_master(report, now),
        }
        self.lost_links
            .retain(|_, lost| now.since(*lost) < LOST_LINK_AGE_MAX);

        self.record_remote_sentinels(report, now);

        let same_leader = self.leader.filter(|(leader, _)| *leader == report.leader);
        let (_, since) = *self.leader.insert(same_leader.unwrap_or((report.leader, now)));
        // A new leader needs some time to receive a report from every cell.
        let is_complete = now.since(since) >= REPORT_AGE_MAX;
        let fresh = report.cells.iter().filter(|(_, age)| *age < REPORT_AGE_MAX);
        let fresh: Vec<&Cell> = fresh.map(|(cell, _)| cell).collect();
        for ports in PortKind::ALL {
            let kind = ports as usize;
            for cell in &fresh {
                self.update_replica(ports, cell, report, now);
                let id = sentinel_address(cell);
                if id != self.own_address
                    && let Some(peer) =
                        self.sentinels[kind].record(ports.sentinel(cell), id, &cell.address, now)
                {
                    (peer.instance.last_up, peer.instance.down_since) = (now, None);
                }
            }
            self.replicas[kind].expire(&fresh, |cell| ports.stale_reads(cell), is_complete, now);
            self.sentinels[kind].expire(&fresh, |cell| ports.sentinel(cell), is_complete, now);
        }
    }

    /// A mirror's Sentinel names the source's master, so that clients follow a switch from any Sentinel.
    fn set_remote_master(&mut self, remote: &RegionMaster, now: BootTime) {
        self.master = Address::parse(&remote.address).map(|address| Master {
            instance: Instance::new(address, remote.run_id.to_string(), now),
            cell: remote.address.clone(),
            holder: None,
            tls: Address::parse(&remote.tls_address),
            epoch: remote.epoch.get(),
            not_serving_since: None,
            odown_since: None,
            listed_until: None,
        });
    }

    /// Lists the other region's Sentinels, because node-redis forgets each Sentinel that is not listed. A source that has missed a promotion
    /// still names its own master, so its Sentinels are left out.
    fn record_remote_sentinels(&mut self, report: &LeaderReport, now: BootTime) {
        let Some((own, remote)) = report
            .region()
            .and_then(|it| Some((&it.own, it.answering_remote()?)))
        else {
            return;
        };
        if remote.partner.is_none() || (remote.role == RegionRole::Source && remote.rank < own.rank) {
            return;
        }
        for RegionSentinel {
            cell,
            address,
            tls_address,
            ..
        } in &remote.sentinels
        {
            let id = if address.is_empty() { tls_address } else { address };
            for (peers, port) in self.sentinels.iter_mut().zip([address, tls_address]) {
                if *id != self.own_address
                    && let Some(peer) = peers.record(port, id, cell, now)
                {
                    (peer.is_remote, peer.instance.last_up, peer.instance.down_since) = (true, now, None);
                }
            }
        }
    }

    /// Records the other region's master as any node has named it. The leader's word counts while this region has a quorum.
    pub(super) fn record_unconfirmed_master(&mut self, remote: &RegionMaster, now: BootTime) {
        if self.no_quorum.is_some() {
            self.set_remote_master(remote, now);
        }
    }

    fn update_master(&mut self, report: &LeaderReport, now: BootTime) {
        let writer = &report.writer;
        let epoch = writer.epoch.map_or(0, |epoch| epoch.get());
        // The nodes also push each new writer to this cell, so this cell may already know a newer master than the poll shows. Ignore a poll
        // result whose epoch is older than that of the last known master.
        let Some(master) = self
            .master
            .as_mut()
            .filter(|master| master.epoch <= epoch || master.holder.is_none())
        else {
            return;
        };
        master.listed_until.take_if(|until| *until <= now);
        let is_silent = master.holder.is_none()
            && report
                .region()
                .is_some_and(|it| it.silence > RegionStatus::SILENCE_MAX);
        let serving = self
            .cells
            .iter()
            .find(|(cell, _)| Some(cell.holder) == master.holder);
        let details = serving.map(|(cell, _)| &cell.details);
        let has_outage = is_silent || details.is_some_and(|it| it.warning(Topic::Outage).is_some());
        if master.epoch == epoch
            && writer.serves()
            && writer.lease_remaining != Some(Duration::ZERO)
            && !has_outage
        {
            (master.instance.last_up, master.instance.down_since) = (now, None);
            (master.not_serving_since, master.odown_since) = (None, None);
        } else if now.since(*master.not_serving_since.get_or_insert(now)) >= DOWN_AFTER || has_outage {
            master.instance.mark_down(now);
            master.odown_since.get_or_insert(now);
        }
    }

    fn update_replica(&mut self, ports: PortKind, cell: &Cell, report: &LeaderReport, now: BootTime) {
        let (writer, details) = (&report.writer, &cell.details);
        let is_master = matches!(&self.master, Some(master) if master.cell == cell.address);
        // A former master's last report still says that its cell could take over. Such a report must not mark the cell's replica as up.
        let was_master = cell.upstream.as_ref().is_some_and(|server| server.is_master);
        let takes_over = writer.holder == Some(cell.holder) && !writer.released && !is_master;
        let is_up =
            details.fault(&cell.unfit).is_none() && !is_master && !was_master && !report.has_old_data();
        // A standby is not listed until it is up for the first time. While a standby takes over, its entry stays unchanged until the
        // standby becomes the master.
        let may_be_new = is_master || (is_up && !takes_over);
        let (replicas, port) = (&mut self.replicas[ports as usize], ports.stale_reads(cell));
        if (may_be_new || replicas.knows(port))
            && let Some(peer) = replicas.record(port, port, &cell.address, now)
            && !takes_over
        {
            peer.instance.offset = cell.offset.get();
            peer.instance.is_read_replica = details.is_read_replica;
            match is_up {
                true => (peer.instance.last_up, peer.instance.down_since) = (now, None),
                false => peer.instance.mark_down(now),
            }
        }
    }

    /// Records that the poll that began at `started_at` has failed, or is overdue.
    pub(super) fn record_failed_poll(&mut self, why: String, started_at: BootTime, now: BootTime) {
        (self.leader, self.has_polled) = (None, true);
        let has_lasted = now.since(*self.failing_since.get_or_insert(started_at)) >= DOWN_AFTER;
        if has_lasted || self.no_quorum.is_some() {
            self.no_quorum = Some(why);
        }
        if has_lasted {
            // Without a quorum the master holds its replies, and the standbys refuse reads. The other Sentinels stay up, because they may
            // still reach a quorum.
            if let Some(master) = &mut self.master
                && (master.holder.is_some() || now.since(master.instance.last_up) > REMOTE_MASTER_AGE_MAX)
            {
                master.instance.mark_down(now);
            }
            let replicas = self.replicas.iter_mut().flat_map(|peers| peers.0.values_mut());
            replicas.for_each(|peer| peer.instance.mark_down(now));
        }
    }

    /// Returns the other cells' Sentinel ports, each with a flag that is true if the port is down. A cell's TLS port is included only if
    /// the cell has no working plain port.
    pub(super) fn sentinel_ports(&self) -> Vec<(Address, bool)> {
        let [plain, tls] = &self.sentinels;
        let works = |peer: &&Peer| !peer.instance.is_down();
        let has_plain = |cell: &str| plain.0.values().filter(works).any(|peer| peer.cell == cell);
        let only_tls = tls.0.iter().filter(|(_, peer)| !has_plain(&peer.cell));
        let ports = plain.0.iter().chain(only_tls);
        ports
            .map(|(address, peer)| (address.clone(), peer.instance.is_down()))
            .collect()
    }

    /// Records that the proxy with this Sentinel port has closed its link, and accepts no new connection.
    pub(super) fn lose_link(&mut self, sentinel: &Address, now: BootTime) {
        if let Some(peer) = self.sentinels.iter().find_map(|peers| peers.0.get(sentinel)) {
            self.lost_links.insert(peer.cell.clone(), now);
        }
    }

    pub(super) fn regain_link(&mut self, sentinel: &Address) {
        if let Some(peer) = self.sentinels.iter().find_map(|peers| peers.0.get(sentinel)) {
            self.lost_links.remove(&peer.cell);
        }
    }

    /// Returns the topology as it is shown to a client that uses this kind of ports.
    pub(super) fn view(&self, ports: PortKind) -> View {
        let master = self.master.as_ref();
        let show = |peer: &Peer| {
            let mut instance = peer.instance.clone();
            instance.down_since = instance.down_since.or(self.lost_links.get(&peer.cell).copied());
            instance
        };
        let is_standby = |peer: &&Peer| master.is_none_or(|master| master.cell != peer.cell);
        let peers = self.replicas[ports as usize].0.values();
        let replicas = peers.clone().filter(is_standby);
        let mut master_reads = peers.filter(|peer| !is_standby(peer)).map(show).next();
        if let Some((master, port)) = master.zip(master_reads.as_mut())
            && master.listed_until.is_some()
        {
            port.down_since = master.instance.down_since;
        }
        let sentinels = self.sentinels[ports as usize].0.values();
        View {
            master: master.and_then(|master| master.instance_for(ports)),
            epoch: master.map_or(0, |master| master.epoch),
            odown_since: master.and_then(|master| master.odown_since),
            is_master_disconnected: master.is_some_and(|master| self.lost_links.contains_key(&master.cell)),
            replicas: replicas.map(show).collect(),
            master_reads,
            sentinels: sentinels.map(show).collect(),
            no_quorum: self.no_quorum.clone(),
        }
    }
}
