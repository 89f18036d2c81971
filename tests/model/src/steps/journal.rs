//! Lists the steps of a message: the leader proposes it, the journal commits and applies it, and the response returns.

use super::{Actor, Steps};
use crate::config::{Bug, Fault};
use crate::message::{Body, Message};
use crate::state::{Phase, World};

impl Steps<'_> {
    pub(super) fn journal(&mut self) {
        self.change_leader();
        for at in 0..self.state.network.len() {
            let message = self.state.network[at];
            if at > 0 && self.state.network[at - 1] == message {
                continue;
            }
            let actor = Actor::JournalFor(message.proxy);
            if let Some(mut next) = self.fault(Fault::MessageLost) {
                next.network.remove(at);
                self.add_fault(actor, "loses a message", next);
            }
            let mut next = *self.state;
            next.network.remove(at);
            if message.body.is_response() {
                self.deliver_response(&message, next);
            } else if self.may_propose(&message) {
                next.log.push(message);
                self.add(actor, message.body.when_proposed(), next);
            }
        }
        self.commit();
    }

    /// Changes the leader. The new leader may keep only a prefix of the uncommitted entries, so there is one step for each possible prefix.
    fn change_leader(&mut self) {
        for kept in 0..=self.state.log.len() {
            let Some(mut next) = self.fault(Fault::LeaderChange) else {
                return;
            };
            next.log.truncate(kept);
            next.journal.lease = match self.config.has(Bug::LeaderDoesNotWait) {
                true => 0,
                false => self.config.lease,
            };
            next.journal.leader_waits = kept > 0;
            self.add_fault(Actor::Journal, "has a new leader", next);
        }
    }

    fn may_propose(&self, message: &Message) -> bool {
        let (log, journal) = (&self.state.log, &self.state.journal);
        if log.len() >= 2 || journal.leader_waits {
            return false;
        }
        if matches!(message.body, Body::Acquire { .. }) {
            return journal.may_claim(message.proxy);
        }
        if !self.config.has(Bug::AdmitsAtProposal) {
            return true;
        }
        // With the bug `AdmitsAtProposal`, an entry is checked only here. The check uses the state that the journal would have after all
        // proposals are applied.
        let mut expected = *journal;
        for entry in log.iter() {
            expected.apply(entry, self.config);
        }
        let follows = match message.body {
            Body::Append { start, stream, .. } => {
                start == expected.stream.len() && stream.starts_with(expected.stream)
            }
            _ => true,
        };
        message.epoch == journal.epoch && follows
    }

    fn commit(&mut self) {
        let log = &self.state.log;
        if self.config.has(Bug::AdmitsAtProposal) && log.len() == 2 {
            let mut next = *self.state;
            next.log.remove(0);
            let description = "drops the first of two entries that were checked";
            self.add(Actor::Journal, description, next);
        }
        if log.is_empty() {
            return;
        }
        let mut next = *self.state;
        let entry = next.log.remove(0);
        let (response, renewed) = next.journal.apply(&entry, self.config);
        for later in next.log.iter_mut().filter(|_| renewed) {
            if let Body::Acquire { is_outdated } = &mut later.body {
                *is_outdated = true;
            }
        }
        next.network.push(response);
        let is_refused = matches!(response.body, Body::Refused | Body::Mismatch { .. });
        let description = entry.body.when_applied(is_refused);
        self.add(Actor::JournalFor(entry.proxy), description, next);
    }

    /// Delivers a response to its proxy.
    fn deliver_response(&mut self, response: &Message, mut next: World) {
        let at = response.proxy as usize;
        let phase = next.proxies[at].phase;
        let is_refused = response.body == Body::Refused;
        let description = match (phase, response.body) {
            (Phase::Acquiring, Body::Granted { stream, run, replid }) => {
                let proxy = &mut next.proxies[at];
                (proxy.phase, proxy.epoch, proxy.base) = (Phase::Granted, response.epoch, stream);
                if !self.config.has(Bug::ResumesByOldRecord) {
                    (proxy.seen_run, proxy.seen_replid) = (run, replid);
                }
                self.extend_lease(at, response, &mut next);
                "has the next epoch"
            }
            (Phase::Acquiring, _) => {
                next.proxies[at] = Default::default();
                "is refused the epoch"
            }
            (_, _) if is_refused => {
                next.end_session(at, self.config);
                "hears that its epoch is over"
            }
            (_, Body::Appended { end, .. }) => {
                let proxy = &mut next.proxies[at];
                proxy.committed = proxy.committed.max(end);
                proxy.sent = proxy.sent.max(end);
                self.extend_lease(at, response, &mut next);
                "hears that its bytes are committed"
            }
            (_, Body::Mismatch { stream }) => {
                if next.proxies[at].captured.starts_with(stream) {
                    next.proxies[at].sent = stream.len();
                } else {
                    next.end_session(at, self.config);
                }
                "hears where the journal is"
            }
            (_, Body::Renewed) => {
                self.extend_lease(at, response, &mut next);
                "hears that its lease goes on"
            }
            (Phase::RecordingSession, _) => {
                next.proxies[at].phase = match self.config.has(Bug::RecordsAfterPromotion) {
                    true => Phase::Capturing,
                    false => Phase::Promoting,
                };
                "hears that its session is recorded"
            }
            (Phase::RecordingLineage, _) => {
                next.proxies[at].phase = Phase::Serving;
                "hears that its history is named, and serves"
            }
            // This is the second response to a record that was sent twice.
            _ => "hears nothing new",
        };
        self.add(Actor::Cell(at), description, next);
    }

    /// Handles the journal's response to a successful message. The message gives the proxy a lease that counts from when the message was
    /// sent. The proxy keeps its current lease if that lease lasts longer.
    ///
    /// Also marks the client requests in `response.covers` as confirmed. The server had answered their barriers (the proxy's queries for
    /// the server's offset) before the message was sent. So the response proves that the proxy was still the writer after those barriers.
    fn extend_lease(&self, at: usize, response: &Message, next: &mut World) {
        let renewed = match (response.lease, self.config.has(Bug::LeaseFromAnswer)) {
            (_, true) => self.config.lease,
            (left, false) => left,
        };
        let lease = &mut next.proxies[at].lease;
        *lease = renewed.max(*lease);
        let covers_all = self.config.has(Bug::AnyRoundCounts);
        let covers = if covers_all { u8::MAX } else { response.covers };
        next.confirm(at, covers, self.config);
    }
}
