//! Tracks the replicas' state for status reports. This module is pure.
//!
//! The offset that a replica acknowledges is only reported, and never decides what is sent. Memory stays bounded, no matter how many
//! connections and addresses come and go. Each address appears once, with the state of its newest link (replication connection). Full syncs
//! are counted per address, across all links of that address.

use super::breaks::Breaks;
use super::reloads::Reloads;
use super::starts::Starts;
use redoubt_client::ReplicaReport;
use redoubt_types::{Base, BootTime, HostPort, Offset, ReplId, WallTime};
use std::collections::{BTreeMap, BTreeSet};

use crate::config::{DIFFERING_REPORTED_MAX, REPLICA_ADDRESSES_MAX};

/// Returns a replica's `host:port`. Uses the `ip` and `port` that the replica announced, and takes any missing part from `peer`.
pub(crate) fn address(peer: &str, ip: Option<&str>, port: Option<u16>) -> String {
    let peer = HostPort::parse(peer).unwrap_or(HostPort::new(peer, 0));
    // The address is displayed and sent to the journal, so accept only a plausible name.
    let plain = |ip: &&str| (1..=255).contains(&ip.len()) && ip.bytes().all(|b| b.is_ascii_graphic());
    let ip = ip.filter(plain).unwrap_or(peer.host());
    HostPort::new(ip, port.unwrap_or(peer.port())).to_string()
}

/// Returns as many of `addresses` as one report may name.
fn first_reportable<'a>(addresses: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    addresses
        .into_iter()
        .take(DIFFERING_REPORTED_MAX)
        .cloned()
        .collect()
}

/// The state of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkState {
    /// The replica has sent PSYNC, and the reply waits for a quorum-confirmed tail.
    #[default]
    Waiting,
    /// The replica gets a base, and has not acknowledged anything yet.
    Sync,
    /// The replica has loaded its base, and is applying older history.
    CatchingUp,
    /// The replica has reached the tail, and follows it.
    Online,
}

impl LinkState {
    fn name(self) -> &'static str {
        match self {
            LinkState::Waiting => "waiting",
            LinkState::Sync | LinkState::CatchingUp => "sync",
            LinkState::Online => "online",
        }
    }
}

/// The last known state of one link.
#[derive(Clone, Debug, Default)]
struct Link {
    /// The connection's id. A newer connection from the same address replaces this link.
    id: u64,
    state: LinkState,
    acked: Offset,
    sent: Offset,
    /// The offset at which a hold stops the link.
    limit: Option<Offset>,
    /// Whether the link has bytes beyond that limit.
    withholds: bool,
    /// `None` until the PSYNC is answered.
    replid: Option<ReplId>,
    showed_password: bool,
}

/// A replica that has loaded its base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Follower {
    /// The address that it announced. Nothing proves that it listens there.
    pub(crate) address: String,
    /// Whether it has caught up with the tail.
    pub(crate) is_online: bool,
    /// Whether it has sent the password with which the replay logs in to servers.
    pub(crate) showed_password: bool,
}

/// All replicas of this replay.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    links: BTreeMap<String, Link>,
    /// The replid that the last PSYNC was answered with.
    last_replid: Option<ReplId>,
    full_syncs: BTreeMap<String, u64>,
    /// The addresses that have sent PSYNC.
    fed: BTreeSet<String>,
    /// The total of full syncs, including those of forgotten addresses.
    all_full_syncs: u64,
    /// The last reason why the journal could not be sent to a link.
    pub(crate) last_error: Option<String>,
    /// The replicas that differ from the journal and have not loaded a base since.
    differing: BTreeSet<String>,
    /// A server that differed as the master. If it becomes a replica here, it is saved and gets a full sync.
    pub(crate) differing_master: Option<String>,
    /// Those of `differing` that were sent a whole base, but have not acknowledged it.
    sent_base: BTreeSet<String>,
    /// The replicas that differ from the journal but follow another replay. Each stays here until it has been reported to the journal's
    /// leader.
    unreported_differing: BTreeSet<String>,
    /// The replica that must get a full sync although it may be right.
    reloading: Option<String>,
    /// The ids of the links that must close because their replica needs a full sync.
    expelled: BTreeSet<u64>,
    /// The latest capture time of all bytes that were sent.
    pub(crate) latest_captured: WallTime,
    /// The offset at which every link stops, including a later one.
    limit: Option<Offset>,
    pub(super) reloads: Reloads,
    pub(crate) breaks: Breaks,
    pub(crate) starts: Starts,
}

impl Registry {
    /// Records that the replica at `address` has sent PSYNC on connection `id`.
    pub(crate) fn record_psync(&mut self, address: &str, id: u64) {
        let link = Link {
            id,
            limit: self.limit,
            ..Link::default()
        };
        self.links.insert(address.to_owned(), link);
        if self.fed.len() < REPLICA_ADDRESSES_MAX {
            self.fed.insert(address.to_owned());
        }
    }

    /// Whether the server at `address` has been a replica of this replay.
    pub(crate) fn has_fed(&self, address: &str) -> bool {
        self.fed.contains(address)
    }

    /// Records the reply on connection `id`: the stream of `replid` starts at `from`, after a full sync if `full`. Returns how many full
    /// syncs the address has had.
    pub(crate) fn record_reply(
        &mut self,
        address: &str,
        id: u64,
        replid: ReplId,
        from: Offset,
        full: bool,
    ) -> u64 {
        if let Some(link) = self.link(address, id) {
            link.replid = Some(replid);
            link.sent = from;
            // A replica that continues has everything before `from`, as its PSYNC said.
            link.acked = from;
            link.state = if full {
                LinkState::Sync
            } else {
                LinkState::CatchingUp
            };
        }
        self.last_replid = Some(replid);
        if full {
            self.count_full_sync(address);
        }
        self.full_syncs(address)
    }

    /// Records that connection `id` has sent the password with which the replay logs in to servers.
    pub(crate) fn showed_password(&mut self, address: &str, id: u64) {
        if let Some(link) = self.link(address, id) {
            link.showed_password = true;
        }
    }

    /// Forgets which replicas have sent the password, because it has changed.
    pub(crate) fn forget_passwords(&mut self) {
        self.links
            .values_mut()
            .for_each(|link| link.showed_password = false);
    }

    /// Whether the replica of connection `id` gets a base, and has not loaded it yet.
    pub(crate) fn is_loading(&mut self, address: &str, id: u64) -> bool {
        self.link(address, id)
            .is_some_and(|link| link.state == LinkState::Sync)
    }

    /// Whether the replica at `address` is connected.
    pub(crate) fn has_link(&self, address: &str) -> bool {
        self.links.contains_key(address)
    }

    /// Returns the offset that the replica of connection `id` has acknowledged, once it has loaded its base.
    pub(crate) fn acked_offset(&mut self, address: &str, id: u64) -> Option<Offset> {
        let link = self.link(address, id)?;
        (link.state >= LinkState::CatchingUp).then_some(link.acked)
    }

    /// Records that the replica of connection `id` has reached the tail.
    pub(crate) fn mark_online(&mut self, address: &str, id: u64) {
        if let Some(link) = self.link(address, id) {
            link.state = LinkState::Online;
        }
    }

    /// Returns how far connection `id` may send an entry that ends at `end`, and records those bytes as sent.
    pub(crate) fn send_up_to(&mut self, address: &str, id: u64, end: Offset, captured: WallTime) -> Offset {
        let Some(link) = self.link(address, id) else {
            return end;
        };
        let allowed = link.limit.map_or(end, |limit| limit.min(end));
        link.withholds = allowed < end;
        if std::mem::replace(&mut link.sent, allowed) < allowed {
            self.latest_captured = self.latest_captured.followed_by(captured);
        }
        allowed
    }

    /// Returns the end of the bytes that connection `id` was sent.
    pub(crate) fn sent_offset(&mut self, address: &str, id: u64) -> Option<Offset> {
        Some(self.link(address, id)?.sent)
    }

    /// Stops the link of `address` at `from`, or at its position if that is later. Returns the link's id and that limit.
    pub(crate) fn hold(&mut self, address: &str, from: Offset) -> Option<(u64, Offset)> {
        let link = self.links.get_mut(address);
        let link = link.filter(|link| link.state == LinkState::Online)?;
        Some((link.id, *link.limit.insert(link.sent.max(from))))
    }

    /// Records that the master at `address` equals the journal again.
    pub(crate) fn forget_differing(&mut self, address: &str) {
        self.differing.remove(address);
        self.differing_master.take_if(|master| master == address);
    }

    pub(super) fn expel(&mut self, address: &str) {
        self.expelled.extend(self.links.get(address).map(|link| link.id));
    }

    /// Stops every link at `limit`, including a later one.
    pub(super) fn stop_at(&mut self, limit: Offset) {
        self.limit = Some(limit);
        self.links.values_mut().for_each(|link| link.limit = Some(limit));
    }

    /// Learns the mark of the journal's `base`. If it shows a new repair, every link that was answered must close. Returns whether it does.
    pub(super) fn learn_repair(&mut self, base: Option<&Base>) -> bool {
        let answered = || self.links.iter().filter(|(_, link)| link.replid.is_some());
        let is_new = self
            .reloads
            .learn(base, || answered().map(|(address, _)| address.clone()).collect());
        if is_new {
            self.expelled.extend(answered().map(|(_, link)| link.id));
            self.breaks = Breaks::default();
        }
        is_new
    }

    /// Records that the replica at `address` has ended the connection `id`.
    pub(super) fn record_break(&mut self, address: &str, id: u64, now: BootTime) {
        if let Some(link) = self.link(address, id) {
            let offsets = (link.acked, link.sent);
            self.breaks.record(address, offsets, now);
        }
    }

    /// Returns the offset at which connection `id` is held.
    pub(crate) fn limit(&mut self, address: &str, id: u64) -> Option<Offset> {
        self.link(address, id)?.limit
    }

    /// Whether connection `id` has reached its limit, and has further bytes.
    pub(crate) fn withholds(&mut self, address: &str, id: u64) -> bool {
        self.link(address, id).is_some_and(|link| link.withholds)
    }

    /// Raises or removes the limit of connection `id`.
    pub(crate) fn set_limit(&mut self, address: &str, id: u64, limit: Option<Offset>) {
        if let Some(link) = self.link(address, id) {
            (link.limit, link.withholds) = (limit, false);
        }
    }

    /// Records that connection `id` was sent a whole base.
    pub(crate) fn record_base_sent(&mut self, address: &str, id: u64) {
        if self.link(address, id).is_some() && self.is_differing(address) {
            self.sent_base.insert(address.to_owned());
        }
    }

    /// Records that the replica has acknowledged everything before `acked`.
    pub(crate) fn acked(&mut self, address: &str, id: u64, acked: Offset) {
        self.breaks.pass(address, acked);
        if let Some(link) = self.link(address, id) {
            link.acked = acked;
            if link.state == LinkState::Sync {
                // The replica has loaded its base, so its old data is gone.
                link.state = LinkState::CatchingUp;
                self.reloads.finish(address, id);
                self.differing_master.take_if(|master| master == address);
                self.differing.remove(address);
                self.sent_base.remove(address);
                if !self.expelled.contains(&id) {
                    self.reloading.take_if(|reloading| reloading == address);
                }
            }
        }
    }

    /// Records that the link of `address` must close, and that the replica's next sync must be a full sync.
    pub(crate) fn reload(&mut self, address: &str) {
        self.expelled.extend(self.links.get(address).map(|link| link.id));
        self.reloading = Some(address.to_owned());
    }

    /// Whether the replica at `address` has loaded the base that [`Registry::reload`] asked for, and has caught up.
    pub(crate) fn is_reloaded(&self, address: &str) -> bool {
        let link = self.links.get(address);
        !self.needs_base(address) && link.is_some_and(|link| link.state == LinkState::Online)
    }

    /// Whether the replica at `address` must get a base, whatever offset it claims.
    pub(crate) fn needs_base(&self, address: &str) -> bool {
        self.is_differing(address)
            || [&self.reloading, &self.differing_master]
                .iter()
                .any(|it| it.as_deref() == Some(address))
    }

    /// Records that the replica at `address` differs from the journal. Its link must close, and its next sync must be a full sync.
    ///
    /// `was_fed` says that this replay fed the replica a moment ago. Such a replica may have been promoted since, and will return here. Any
    /// other replica without a link is queued for a report to the journal's leader, which passes it on to the replay that feeds it.
    pub(crate) fn mark_differing(&mut self, address: &str, was_fed: bool) {
        self.sent_base.remove(address);
        let link = self.links.get(address);
        self.expelled.extend(link.map(|link| link.id));
        let all = match was_fed || link.is_some() {
            true => &mut self.differing,
            false => &mut self.unreported_differing,
        };
        if all.len() < REPLICA_ADDRESSES_MAX {
            all.insert(address.to_owned());
        }
    }

    /// Returns the differing replicas that have no link here.
    pub(crate) fn unreported_differing(&self) -> Vec<String> {
        first_reportable(&self.unreported_differing)
    }

    /// Records that these replicas were reported to the journal's leader.
    pub(crate) fn mark_reported(&mut self, reported: &[String]) {
        self.unreported_differing
            .retain(|address| !reported.contains(address));
    }

    /// Whether the replica at `address` differs from the journal.
    pub(crate) fn is_differing(&self, address: &str) -> bool {
        self.differing.contains(address)
    }

    /// Whether connection `id` must be closed.
    pub(crate) fn is_expelled(&self, id: u64) -> bool {
        self.expelled.contains(&id)
    }

    /// Returns this replay's replicas that differ from the journal. It leaves out a replica that has left after its base, because a server
    /// can be promoted before its first acknowledgement, and then never sends one. If that replica returns, it gets another full sync.
    pub(crate) fn differing(&self) -> Vec<String> {
        let has_left = |address: &&String| self.sent_base.contains(*address) && !self.has_link(address);
        first_reportable(self.differing.iter().filter(|address| !has_left(address)))
    }

    /// Returns the replicas that have loaded their base, the most advanced first.
    pub(crate) fn followers(&self) -> Vec<Follower> {
        let mut loaded: Vec<_> = self.links.iter().collect();
        loaded.retain(|(_, link)| link.state >= LinkState::CatchingUp && !self.expelled.contains(&link.id));
        loaded.sort_by_key(|(_, link)| std::cmp::Reverse(link.acked));
        let follower = |(address, link): (&String, &Link)| Follower {
            address: address.clone(),
            is_online: link.state == LinkState::Online,
            showed_password: link.showed_password,
        };
        loaded.into_iter().map(follower).collect()
    }

    /// Records that connection `id` has closed.
    pub(crate) fn remove_link(&mut self, address: &str, id: u64) {
        if self.link(address, id).is_some() {
            self.links.remove(address);
        }
        self.expelled.remove(&id);
    }

    /// Returns the reports for the journal. A link that waits for its reply has no replid yet, so it is shown with the replid of the last
    /// reply to any link. Before the first reply, it is omitted.
    pub(crate) fn reports(&self) -> Vec<ReplicaReport> {
        let report = |(address, link): (&String, &Link)| {
            Some(ReplicaReport {
                address: address.clone(),
                acked: link.acked,
                sent: link.sent,
                replid: link.replid.or(self.last_replid)?,
                state: link.state.name().to_owned(),
                full_syncs: self.full_syncs(address),
            })
        };
        self.links.iter().filter_map(report).collect()
    }

    /// Returns the number of full syncs of `address`.
    pub(crate) fn full_syncs(&self, address: &str) -> u64 {
        self.full_syncs.get(address).copied().unwrap_or(0)
    }

    /// Returns the number of full syncs of all addresses.
    pub(crate) fn all_full_syncs(&self) -> u64 {
        self.all_full_syncs
    }

    /// Returns the replid and the sent offset of the link that is being fed, if there is exactly one.
    pub(crate) fn only_link(&self) -> Option<(ReplId, Offset)> {
        let mut links = self.links.values().filter(|l| l.state != LinkState::Waiting);
        let link = links.next()?;
        links.next().is_none().then_some((link.replid?, link.sent))
    }

    fn link(&mut self, address: &str, id: u64) -> Option<&mut Link> {
        self.links.get_mut(address).filter(|l| l.id == id)
    }

    fn count_full_sync(&mut self, address: &str) {
        self.all_full_syncs += 1;
        if let Some(n) = self.full_syncs.get_mut(address) {
            *n += 1;
            return;
        }
        if self.full_syncs.len() >= REPLICA_ADDRESSES_MAX {
            // Forget an address that has no link. Otherwise a peer that keeps announcing new addresses could fill the memory.
            let idle = self.full_syncs.keys().find(|a| !self.links.contains_key(*a));
            match idle.cloned() {
                Some(address) => drop(self.full_syncs.remove(&address)),
                None => return,
            }
        }
        self.full_syncs.insert(address.to_owned(), 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replid() -> ReplId {
        ReplId::from_random([7; 20])
    }

    fn followers(registry: &Registry) -> Vec<String> {
        registry.followers().into_iter().map(|f| f.address).collect()
    }

    #[test]
    fn an_address_is_reported_once_with_its_newest_link() {
        let mut r = Registry::default();
        r.record_psync("h:1", 1);
        assert!(r.reports().is_empty(), "nothing is known of it yet");
        assert_eq!(r.record_reply("h:1", 1, replid(), Offset::ZERO, true), 1);
        assert_eq!(r.reports()[0].state, "sync");
        r.send_up_to("h:1", 1, Offset::new(9), WallTime::default());
        r.acked("h:1", 1, Offset::new(7));
        // The replica comes back before its old connection is known to be gone.
        r.record_psync("h:1", 2);
        assert_eq!(r.record_reply("h:1", 2, replid(), Offset::new(9), false), 1);
        r.mark_online("h:1", 2);
        r.remove_link("h:1", 1);
        r.acked("h:1", 1, Offset::new(8));
        let reports = r.reports();
        assert_eq!(reports.len(), 1);
        assert_eq!(
            (reports[0].acked, reports[0].sent),
            (Offset::new(9), Offset::new(9))
        );
        assert_eq!((reports[0].state.as_str(), reports[0].full_syncs), ("online", 1));
        r.remove_link("h:1", 2);
        assert!(r.reports().is_empty());
    }

    #[test]
    fn h19_a_differing_replica_is_disconnected_and_gets_a_full_sync() {
        let mut r = Registry::default();
        for (id, address) in [(1, "h:1"), (2, "h:2")] {
            r.record_psync(address, id);
            r.record_reply(address, id, replid(), Offset::ZERO, false);
        }
        r.acked("h:2", 2, Offset::new(9));
        assert_eq!(followers(&r), ["h:2", "h:1"], "the furthest first");
        r.mark_differing("h:1", false);
        assert!(r.is_differing("h:1") && r.is_expelled(1) && !r.is_expelled(2));
        r.remove_link("h:1", 1);
        r.record_psync("h:1", 3);
        assert!(!r.is_expelled(3), "the link over which it gets its base");
        r.record_reply("h:1", 3, replid(), Offset::ZERO, true);
        assert_eq!(r.differing(), ["h:1"], "it has not loaded it yet");
        assert_eq!(followers(&r), ["h:2"]);
        r.acked("h:1", 3, Offset::new(1));
        assert!(!r.is_differing("h:1"));
    }

    #[test]
    fn h19_a_replica_that_is_promoted_after_its_base_is_no_longer_reported() {
        let mut r = Registry::default();
        r.record_psync("h:1", 1);
        r.mark_differing("h:1", false);
        r.remove_link("h:1", 1);
        assert_eq!(r.differing(), ["h:1"], "it has got no base");
        r.record_psync("h:1", 2);
        r.record_reply("h:1", 2, replid(), Offset::ZERO, true);
        r.record_base_sent("h:1", 2);
        assert_eq!(r.differing(), ["h:1"], "it may still load");
        r.remove_link("h:1", 2);
        assert_eq!(r.differing(), [""; 0]);
        assert!(
            r.is_differing("h:1"),
            "nothing proves that it has loaded the base"
        );
    }

    #[test]
    fn h19_a_replica_that_is_promoted_during_its_comparison_is_reported_until_its_next_base() {
        let mut r = Registry::default();
        r.mark_differing("h:1", true);
        assert_eq!(r.differing(), ["h:1"]);
        assert_eq!(
            r.unreported_differing(),
            [""; 0],
            "the leader would miss a short link"
        );
        r.record_psync("h:1", 2);
        r.record_reply("h:1", 2, replid(), Offset::ZERO, true);
        r.acked("h:1", 2, Offset::new(1));
        assert_eq!(r.differing(), [""; 0]);
    }

    #[test]
    fn h19_a_differing_replica_of_another_replay_is_reported() {
        let mut r = Registry::default();
        r.mark_differing("h:1", false);
        assert!(!r.is_differing("h:1"));
        assert_eq!(r.unreported_differing(), ["h:1"]);
        r.mark_reported(&["h:1".to_owned()]);
        assert_eq!(r.unreported_differing(), [""; 0]);
    }

    #[test]
    fn a_held_link_stops_at_its_limit() {
        let mut r = Registry::default();
        r.record_psync("h:1", 1);
        r.record_reply("h:1", 1, replid(), Offset::new(10), false);
        assert_eq!(r.hold("h:1", Offset::ZERO), None, "it still catches up");
        r.mark_online("h:1", 1);
        assert_eq!(r.hold("h:1", Offset::new(5)), Some((1, Offset::new(10))));
        let send = |r: &mut Registry| {
            let allowed = r.send_up_to("h:1", 1, Offset::new(30), WallTime::from_ms(7));
            (allowed.get(), r.latest_captured)
        };
        assert_eq!(send(&mut r), (10, WallTime::default()));
        assert!(r.withholds("h:1", 1));
        r.set_limit("h:1", 1, Some(Offset::new(20)));
        assert!(!r.withholds("h:1", 1));
        assert_eq!(send(&mut r), (20, WallTime::from_ms(7)));
        r.set_limit("h:1", 1, None);
        assert_eq!(send(&mut r).0, 30);
    }

    #[test]
    fn a_reloaded_replica_gets_a_base_without_counting_as_differing() {
        let mut r = Registry::default();
        r.record_psync("h:1", 1);
        r.record_reply("h:1", 1, replid(), Offset::ZERO, true);
        r.reload("h:1");
        r.acked("h:1", 1, Offset::new(1));
        r.mark_online("h:1", 1);
        assert!(r.is_expelled(1) && r.needs_base("h:1") && !r.is_reloaded("h:1"));
        assert_eq!(r.differing(), [""; 0]);
        r.record_psync("h:1", 2);
        r.record_reply("h:1", 2, replid(), Offset::ZERO, true);
        r.acked("h:1", 2, Offset::new(1));
        assert!(!r.needs_base("h:1") && !r.is_reloaded("h:1"));
        r.mark_online("h:1", 2);
        assert!(r.is_reloaded("h:1"));
    }

    #[test]
    fn an_address_uses_announced_parts_and_falls_back_to_the_peer() {
        assert_eq!(address("10.0.0.7:40001", None, Some(6380)), "10.0.0.7:6380");
        assert_eq!(
            address("10.0.0.7:40001", Some("redis-2"), Some(6380)),
            "redis-2:6380"
        );
        assert_eq!(address("[::1]:40001", None, None), "[::1]:40001");
        assert_eq!(address("10.0.0.7:40001", Some("fe80::2"), Some(1)), "[fe80::2]:1");
        assert_eq!(address("10.0.0.7:40001", Some("a\nb"), Some(1)), "10.0.0.7:1");
    }

    #[test]
    fn many_announced_addresses_cannot_fill_the_memory() {
        let mut r = Registry::default();
        for i in 0..3 * REPLICA_ADDRESSES_MAX {
            let address = format!("h:{i}");
            r.record_psync(&address, i as u64);
            r.record_reply(&address, i as u64, replid(), Offset::ZERO, true);
            r.remove_link(&address, i as u64);
        }
        assert_eq!(r.full_syncs.len(), REPLICA_ADDRESSES_MAX);
        assert!(r.links.is_empty());
    }
}
