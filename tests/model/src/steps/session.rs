//! Lists the steps of a session: capture, append, renewal of the lease, and the session's end.

use super::{Actor, Steps};
use crate::config::{Bug, Fault};
use crate::message::{Body, Message, NO_PROXY};
use crate::state::{Phase, Progress, Proxy, Request, World};

impl Steps<'_> {
    pub(super) fn session(&mut self, at: usize) {
        let proxy = self.state.proxies[at];
        if proxy.serves() {
            self.renew(at);
            self.capture(at);
            self.hand_over(at);
        }
        if proxy.serves() || proxy.phase == Phase::Closing {
            self.append(at);
        }
        if proxy.phase == Phase::Leaving {
            self.pause(at);
        }
        let may_end = match proxy.phase {
            // The session may end at any time. It then abandons the held replies and the uncommitted bytes.
            Phase::Leaving | Phase::Closing if !self.config.is_calm => true,
            Phase::Leaving | Phase::Closing => {
                let is_paused = self.state.server_of(at).is_paused;
                !self.has_pending_work(at) && (is_paused || !self.config.pauses)
            }
            _ => false,
        };
        if may_end {
            self.release_lease(at, "ends its session, and gives its lease back", *self.state);
        }
    }

    /// Pauses the server's writes once all clients have their replies. The proxy still captures the earlier writes.
    fn pause(&mut self, at: usize) {
        if self.config.pauses && !self.state.server_of(at).is_paused && !self.has_pending_work(at) {
            let mut next = *self.state;
            next.servers[at % 2].is_paused = true;
            self.add(Actor::Cell(at), "has its server write nothing by itself", next);
        }
    }

    /// Whether a client still waits for its reply, or bytes are not committed yet.
    fn has_pending_work(&self, at: usize) -> bool {
        let (proxy, server) = (&self.state.proxies[at], self.state.server_of(at));
        if server.is_paused && server.offset > proxy.captured.len() {
            return true;
        }
        let waits = |r: &Request| matches!(r.progress, Progress::Sent | Progress::Executed | Progress::Held);
        let mut requests = self.state.requests.iter();
        let clients = requests.any(|r| r.proxy as usize == at && waits(r));
        clients || proxy.committed < proxy.captured.len()
    }

    /// Renews the lease, but only where that can matter: the lease has lapsed, or a reply waits for a quorum round.
    fn renew(&mut self, at: usize) {
        let waits = |r: &Request| {
            let is_executed = matches!(r.progress, Progress::Executed | Progress::Held);
            is_executed && r.proxy as usize == at && !r.is_confirmed
        };
        let is_due = self.state.proxies[at].lease == 0 || self.state.requests.iter().any(waits);
        let is_renewal = |body: &Body| matches!(body, Body::Renew | Body::Renewed | Body::Refused);
        if is_due && self.state.count_in_flight(at, is_renewal) == 0 && self.state.network.len() < 3 {
            self.send(at, "renews its lease", *self.state, Body::Renew);
        }
    }

    fn capture(&mut self, at: usize) {
        let (proxy, server) = (self.state.proxies[at], *self.state.server_of(at));
        let actor = Actor::Cell(at);
        if server.run != proxy.run && !self.config.has(Bug::BarrierOfAnyProcess) {
            self.server_changed(at, "finds another server process", *self.state);
        }
        let is_cut = proxy.cuts != server.cuts;
        let mut next = *self.state;
        if proxy.is_capturing && is_cut {
            next.proxies[at].is_capturing = false;
            self.add(actor, "finds its capture cut", next);
        } else if proxy.is_capturing {
            if let Some(mut next) = self.fault(Fault::LinkCut) {
                next.proxies[at].is_capturing = false;
                self.add_fault(actor, "loses its capture link", next);
            }
            if server.offset > proxy.captured.len() && server.data.len() == server.offset {
                next.proxies[at]
                    .captured
                    .push(server.data.get(proxy.captured.len()));
                self.add(actor, "captures", next);
            }
        } else if server.run == proxy.run {
            let reaches = server.offset >= proxy.captured.len() && !server.has_gap && !server.is_loading;
            if reaches && server.replid == proxy.replid {
                (next.proxies[at].is_capturing, next.proxies[at].cuts) = (true, server.cuts);
                return self.add(actor, "captures again where it stopped", next);
            }
            next.end_session(at, self.config);
            if server.is_master && server.has_gap && !self.config.has(Bug::TriesCaptureForEver) {
                (next.proxies[at].phase, next.proxies[at].run) = (Phase::Demoting, server.run);
            }
            self.add(actor, "can't capture any more", next);
        }
    }

    fn append(&mut self, at: usize) {
        let proxy = self.state.proxies[at];
        let is_append = |body: &Body| {
            use Body::*;
            matches!(body, Append { .. } | Appended { .. } | Mismatch { .. } | Refused)
        };
        let in_flight = self.state.count_in_flight(at, is_append);
        let mut next = *self.state;
        if proxy.sent < proxy.captured.len() && in_flight < 2 {
            next.proxies[at].sent = proxy.captured.len();
            let bytes = Body::Append {
                replid: proxy.replid,
                start: proxy.sent,
                stream: proxy.captured,
            };
            self.send(at, "appends what it captured", next, bytes);
        }
        if proxy.committed == proxy.sent {
            return;
        }
        if in_flight == 0 {
            let mut next = *self.state;
            next.proxies[at].sent = proxy.committed;
            self.add(Actor::Cell(at), "gets no answer to an append", next);
        } else if let Some(mut next) = self.fault(Fault::SentTwice) {
            next.proxies[at].sent = proxy.committed;
            self.add_fault(Actor::Cell(at), "waits no longer for an append's answer", next);
        }
    }

    /// Begins a handover to another cell. The proxy accepts no new requests, but still answers the requests that it has already accepted.
    fn hand_over(&mut self, at: usize) {
        let Proxy { phase, epoch, .. } = self.state.proxies[at];
        if phase != Phase::Serving {
            return;
        }
        let Some(mut next) = self.fault(Fault::HandOver) else {
            return;
        };
        if self.config.has(Bug::ServesAfterRelease) {
            push_release(&mut next, epoch);
            return self.add_fault(Actor::Cell(at), "gives its lease back, and serves on", next);
        }
        if self.config.has(Bug::ReleasesBeforeLastReply) {
            push_release(&mut next, epoch);
        }
        next.proxies[at].phase = Phase::Leaving;
        self.add_fault(Actor::Cell(at), "is asked to hand over", next);
    }

    /// Ends the session at once, because the server's process or replid has changed. The proxy still commits the captured bytes before it
    /// releases the lease.
    pub(super) fn server_changed(&mut self, at: usize, description: &'static str, mut next: World) {
        let proxy = next.proxies[at];
        if proxy.committed == proxy.captured.len() {
            return self.release_lease(at, description, next);
        }
        next.lose_clients(at, self.config);
        next.proxies[at] = Proxy {
            phase: Phase::Closing,
            run: 0,
            is_capturing: false,
            cuts: 0,
            ..proxy
        };
        self.add(Actor::Cell(at), description, next);
    }

    /// Ends the session, and then releases the lease. In the opposite order, another cell could serve while the session still runs.
    pub(super) fn release_lease(&mut self, at: usize, description: &'static str, mut next: World) {
        let epoch = next.proxies[at].epoch;
        next.end_session(at, self.config);
        push_release(&mut next, epoch);
        self.add(Actor::Cell(at), description, next);
    }
}

/// Sends the message that releases the lease. No proxy waits for the response, because the lease lapses anyway if the message is lost.
fn push_release(next: &mut World, epoch: u8) {
    next.network.push(Message {
        proxy: NO_PROXY,
        epoch,
        body: Body::Release,
        ..Message::default()
    });
}
