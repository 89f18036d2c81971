//! Lists the steps of a takeover, which is the only way to become master. They lead from a proxy without an epoch to a proxy that serves.
//!
//! The model leaves out the proxy's last check before `REPLICAOF NO ONE`. No guarantee may depend on that check, because the server can
//! change after it.

use super::servers::new_replid;
use super::{Actor, Steps};
use crate::config::{Bug, Config, Fault};
use crate::message::Body;
use crate::state::{Phase, Proxy, Server, World};

/// Whether a running master may continue as master. The last session record must name the master's process (`run`). The master's replid
/// must be the journal's last replid, or the master must have switched from that replid to a new one exactly at the journal's tail.
fn may_resume(server: &Server, run: u8, replid: u8, tail: u8, config: &Config) -> bool {
    let is_recorded = run == server.run || config.has(Bug::ResumesAnyProcess);
    let is_next = server.second_replid == replid && server.second_end == tail;
    server.is_master && is_recorded && (server.replid == replid || is_next)
}

impl Steps<'_> {
    pub(super) fn takeover(&mut self, at: usize) {
        let proxy = self.state.proxies[at];
        self.kill_proxy(at);
        self.meet_other_cluster(at);
        let is_taking_over = proxy.phase < Phase::Serving;
        if is_taking_over && proxy.epoch > 0 && proxy.epoch != self.state.journal.epoch {
            self.end(at, "learns that another cell has an epoch", *self.state);
        }
        match proxy.phase {
            // The nodes refuse every request that names another cluster.
            Phase::Idle if self.state.wrong_cluster >> at & 1 == 1 => {}
            Phase::Idle => self.begin(at),
            Phase::Acquiring if self.state.count_in_flight(at, |_| true) == 0 => {
                self.end(at, "gives its claim up", *self.state);
            }
            Phase::Granted => self.choose(at),
            Phase::Feeding => self.feed(at),
            Phase::RecordingSession if self.state.count_in_flight(at, is_session) == 0 => {
                let record = Body::RecordSession { run: proxy.run };
                self.send(at, "records its session again", *self.state, record);
            }
            Phase::Promoting => self.promote(at),
            Phase::Capturing | Phase::Resuming => self.begin_capture(at),
            Phase::RecordingLineage if self.state.count_in_flight(at, is_lineage) == 0 => {
                self.send(at, "names its history again", *self.state, lineage(&proxy));
            }
            Phase::Demoting => self.demote(at),
            _ => {}
        }
    }

    fn end(&mut self, at: usize, description: &'static str, mut next: World) {
        next.end_session(at, self.config);
        self.add(Actor::Cell(at), description, next);
    }

    fn kill_proxy(&mut self, at: usize) {
        if self.state.proxies[at] == Proxy::default() {
            return;
        }
        if let Some(mut next) = self.fault(Fault::ProxyKilled) {
            next.end_process(at, self.config);
            self.add_fault(Actor::Cell(at), "its proxy is killed, and starts again", next);
        }
    }

    /// Adds the fault in which a restarted proxy first reaches a node of another cluster. A process never changes its cluster id once it
    /// has accepted one, so it accepts only an id that a quorum has confirmed (H26).
    fn meet_other_cluster(&mut self, at: usize) {
        let Some(mut next) = self.fault(Fault::NodeOfOtherCluster) else {
            return;
        };
        next.end_process(at, self.config);
        let mut description = "starts again, and ignores a cluster id that no quorum confirms";
        if self.config.has(Bug::PinsUnconfirmedCluster) {
            next.wrong_cluster |= 1 << at;
            description = "starts again, and pins a cluster id that no quorum confirms";
        }
        self.add_fault(Actor::Cell(at), description, next);
    }

    fn begin(&mut self, at: usize) {
        let (server, journal) = (*self.state.server_of(at), &self.state.journal);
        let (run, replid, tail) = (journal.run, journal.last_replid(), journal.stream.len());
        let mut next = *self.state;
        let resumes = may_resume(&server, run, replid, tail, self.config);
        if server.is_master && !resumes && !self.config.has(Bug::ResumesByOldRecord) {
            (next.proxies[at].phase, next.proxies[at].run) = (Phase::Demoting, server.run);
            self.add(Actor::Cell(at), "finds a master that may not go on", next);
        } else if journal.epoch < self.config.epochs {
            next.proxies[at].phase = Phase::Acquiring;
            if self.config.has(Bug::ResumesByOldRecord) {
                (next.proxies[at].seen_run, next.proxies[at].seen_replid) = (run, replid);
            }
            let claim = Body::Acquire { is_outdated: false };
            self.send(at, "claims the next epoch", next, claim);
        }
    }

    /// Decides what to do with the server. The proxy holds the newest epoch, so no other writer can move the journal's tail.
    fn choose(&mut self, at: usize) {
        let (server, mut next) = (*self.state.server_of(at), *self.state);
        let proxy = &mut next.proxies[at];
        proxy.run = server.run;
        let tail = proxy.base.len();
        let resumes = may_resume(&server, proxy.seen_run, proxy.seen_replid, tail, self.config);
        let description;
        (proxy.phase, description) = match (server.is_master, resumes) {
            (false, _) => (Phase::Feeding, "waits for its replica to be fed"),
            (true, true) => (Phase::Resuming, "goes on with its master"),
            (true, false) => (Phase::Demoting, "has a master that may not go on"),
        };
        self.add(Actor::Cell(at), description, next);
    }

    fn feed(&mut self, at: usize) {
        if let Some(next) = self.fault(Fault::FeedStalls) {
            // A cell that can't use its epoch must not keep others waiting (H18).
            let description = "waits no longer for its replica, and gives its epoch back";
            self.release_lease(at, description, next);
            self.mark_as_fault();
        }
        let (proxy, server) = (self.state.proxies[at], *self.state.server_of(at));
        if server.run != proxy.run || server.is_master {
            return self.end(at, "finds another server than it had", *self.state);
        }
        let is_fed = server.offset == proxy.base.len() || self.config.has(Bug::PromotesTooEarly);
        let is_linked = server.link == self.state.journal.last_replid();
        if !is_fed || !(is_linked || self.config.has(Bug::PromotesWithoutLink)) {
            if server.is_unfed && !self.config.has(Bug::KeepsLeaseWithoutProgress) {
                self.release_lease(at, "makes no progress, and gives its epoch back", *self.state);
            }
            return;
        }
        let mut next = *self.state;
        if self.config.has(Bug::RecordsAfterPromotion) {
            next.proxies[at].phase = Phase::Promoting;
            return self.add(Actor::Cell(at), "finds its replica fed", next);
        }
        next.proxies[at].phase = Phase::RecordingSession;
        let record = Body::RecordSession { run: server.run };
        self.send(at, "finds its replica fed, and records its session", next, record);
    }

    fn promote(&mut self, at: usize) {
        let (proxy, server) = (self.state.proxies[at], *self.state.server_of(at));
        if server.run != proxy.run {
            return self.end(at, "finds another server than it had", *self.state);
        }
        let mut next = *self.state;
        next.servers[at % 2].has_client &= self.config.has(Bug::PromotionKeepsClients);
        if server.is_master {
            next.proxies[at].capture_replid = server.second_replid;
        } else {
            next.proxies[at].capture_replid = server.replid;
            let replid = new_replid(&mut next);
            next.servers[at % 2].promote(replid);
        }
        if self.config.has(Bug::RecordsAfterPromotion) {
            next.proxies[at].phase = Phase::RecordingSession;
            let record = Body::RecordSession { run: proxy.run };
            return self.send(at, "promotes its server, then records its session", next, record);
        }
        next.proxies[at].phase = Phase::Capturing;
        self.add(Actor::Cell(at), "promotes its server", next);
    }

    /// Begins capture with `PSYNC X N+1`, where X is a replid and N is the journal's tail. Accepts only the reply `+CONTINUE`.
    fn begin_capture(&mut self, at: usize) {
        let (proxy, server) = (self.state.proxies[at], *self.state.server_of(at));
        let (tail, resumes) = (proxy.base.len(), proxy.phase == Phase::Resuming);
        let replid = if resumes {
            proxy.seen_replid
        } else {
            proxy.capture_replid
        };
        let knows = server.replid == replid || (server.second_replid == replid && tail <= server.second_end);
        let is_same = server.run == proxy.run && server.is_master;
        let mut next = *self.state;
        if !is_same || server.is_loading || server.has_gap || server.offset < tail || !knows {
            next.end_session(at, self.config);
            if resumes && is_same && !self.config.has(Bug::TriesCaptureForEver) {
                (next.proxies[at].phase, next.proxies[at].run) = (Phase::Demoting, server.run);
            }
            return self.add(Actor::Cell(at), "can't capture from its server", next);
        }
        next.proxies[at] = Proxy {
            phase: Phase::RecordingLineage,
            replid: server.replid,
            captured: proxy.base,
            is_capturing: true,
            cuts: server.cuts,
            committed: tail,
            sent: tail,
            ..proxy
        };
        next.servers[at % 2].is_paused = false;
        let is_named = resumes && server.replid == proxy.seen_replid;
        if is_named || self.config.has(Bug::ServesBeforeLineage) {
            next.proxies[at].phase = Phase::Serving;
        }
        if is_named {
            let description = "captures from its server again, and serves";
            return self.add(Actor::Cell(at), description, next);
        }
        let record = lineage(&next.proxies[at]);
        let description = "captures from its server, and names its history";
        self.send(at, description, next, record);
    }

    fn demote(&mut self, at: usize) {
        let (proxy, server) = (self.state.proxies[at], *self.state.server_of(at));
        let journal = &self.state.journal;
        let by_second = journal.end_of(server.second_replid);
        let by_second = by_second.filter(|_| !self.config.has(Bug::KnownByNewestReplid));
        let is_known = journal.end_of(server.replid).or(by_second).is_some();
        let mut next = *self.state;
        let mut description = "leaves its server as it is";
        if server.run == proxy.run && server.is_master && is_known {
            let server = &mut next.servers[at % 2];
            (server.is_master, server.link, server.has_gap) = (false, 0, false);
            server.is_paused = false;
            server.cuts += 1;
            description = "makes its server a replica of its replay";
        }
        self.end(at, description, next);
    }
}

fn is_session(body: &Body) -> bool {
    matches!(body, Body::RecordSession { .. } | Body::Recorded | Body::Refused)
}

fn is_lineage(body: &Body) -> bool {
    matches!(body, Body::RecordLineage { .. } | Body::Recorded | Body::Refused)
}

fn lineage(proxy: &Proxy) -> Body {
    Body::RecordLineage {
        replid: proxy.replid,
        start: proxy.base.len(),
    }
}
