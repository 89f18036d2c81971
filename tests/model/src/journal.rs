//! Models the journal. The model admits or refuses each entry in log order, and tracks the lease as the leader sees it.
//!
//! One log stands for all of Raft here: the model assumes that the nodes agree on that log.

use crate::config::{Bug, Config};
use crate::list::List;
use crate::message::{Body, Message, NO_PROXY};
use crate::stream::Stream;

/// One step of the lineage: `replid` wrote the stream from `start` on, under `epoch`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct LineageStep {
    pub(crate) replid: u8,
    pub(crate) start: u8,
    pub(crate) epoch: u8,
}

/// The journal's state. The committed log determines all of it except the lease.
#[derive(Clone, Copy, Hash, Debug, Default)]
pub(crate) struct Journal {
    pub(crate) epoch: u8,
    /// The proxy that holds the epoch.
    pub(crate) holder: u8,
    /// Whether the holder has released its lease.
    pub(crate) is_released: bool,
    /// The admitted bytes.
    pub(crate) stream: Stream,
    pub(crate) lineage: List<LineageStep, 8>,
    /// The server process that the last session record names.
    pub(crate) run: u8,
    /// One bit for each proxy that ever held an epoch.
    pub(crate) writers: u8,
    /// The number of ticks until the leader may grant the next epoch. The countdown restarts when a renewal is *applied*.
    pub(crate) lease: u8,
    /// Whether a new leader has entries of its predecessor that are not applied yet.
    pub(crate) leader_waits: bool,
    /// Whether bytes or a replid were admitted under the wrong epoch. The rules must prevent that.
    pub(crate) is_mixed: bool,
}

impl Journal {
    pub(crate) fn last_replid(&self) -> u8 {
        self.lineage.last().map_or(0, |step| step.replid)
    }

    /// Returns where the bytes of `replid` end: at the start of the next replid, or at the tail.
    pub(crate) fn end_of(&self, replid: u8) -> Option<u8> {
        let at = self.lineage.iter().position(|step| step.replid == replid)?;
        let next = self.lineage.get(at + 1);
        Some(next.map_or(self.stream.len(), |next| next.start))
    }

    /// Whether the leader may propose that the proxy `claimant` gets the next epoch.
    pub(crate) fn may_claim(&self, claimant: u8) -> bool {
        self.lease == 0 || self.is_released || (self.holder == claimant && claimant != NO_PROXY)
    }

    fn is_current(&self, epoch: u8) -> bool {
        epoch == self.epoch && !self.is_released
    }

    /// Applies an entry. Returns the response, and whether the lease was renewed.
    pub(crate) fn apply(&mut self, entry: &Message, config: &Config) -> (Message, bool) {
        let is_current = self.is_current(entry.epoch);
        let (body, renewed) = match entry.body {
            Body::Acquire { is_outdated } => self.acquire(entry.proxy, is_outdated, config),
            Body::Append {
                replid,
                start,
                stream,
            } => self.append(is_current, replid, start, stream, config),
            _ if !is_current => (Body::Refused, false),
            Body::RecordSession { run } => {
                self.run = run;
                (Body::Recorded, false)
            }
            Body::RecordLineage { replid, start } => (self.record_lineage(replid, start, config), false),
            Body::Release => {
                self.is_released = true;
                (Body::Recorded, false)
            }
            _ => (Body::Renewed, true),
        };
        if renewed {
            self.lease = config.lease;
        }
        // Only a grant, a renewal or a new append extends the holder's lease.
        let counts = match body {
            Body::Appended { is_repeated, .. } => !is_repeated || config.has(Bug::RepeatedRenews),
            Body::Granted { .. } | Body::Renewed => true,
            _ => false,
        };
        let is_grant = matches!(body, Body::Granted { .. });
        let response = Message {
            proxy: entry.proxy,
            epoch: if is_grant { self.epoch } else { entry.epoch },
            lease: if counts { entry.lease } else { 0 },
            covers: if counts { entry.covers } else { 0 },
            body,
        };
        (response, renewed)
    }

    fn acquire(&mut self, claimant: u8, is_outdated: bool, config: &Config) -> (Body, bool) {
        if is_outdated && !config.has(Bug::ClaimIgnoresRenewals) {
            return (Body::Refused, false);
        }
        self.epoch += 1;
        self.holder = claimant;
        self.is_released = false;
        if claimant != NO_PROXY {
            self.writers |= 1 << claimant;
        }
        self.lease = config.lease;
        let granted = Body::Granted {
            stream: self.stream,
            run: self.run,
            replid: self.last_replid(),
        };
        (granted, !config.has(Bug::GrantIsNoRenewal))
    }

    fn append(
        &mut self,
        is_current: bool,
        replid: u8,
        start: u8,
        stream: Stream,
        config: &Config,
    ) -> (Body, bool) {
        let end = stream.len();
        let is_last = replid == self.last_replid();
        let appended = |is_repeated| Body::Appended { end, is_repeated };
        if config.has(Bug::AdmitsAtProposal) {
            self.is_mixed |= !is_last;
            (start..end).for_each(|at| self.stream.push(stream.get(at)));
            return (appended(false), true);
        }
        let follows = start == self.stream.len() && stream.starts_with(self.stream);
        if is_current && follows && (is_last || config.has(Bug::AppendsUnderAnyReplid)) {
            self.is_mixed |= !is_last;
            self.stream = stream;
            return (appended(false), true);
        }
        let is_held = is_current && self.stream.starts_with(stream);
        if is_held || (config.has(Bug::RepeatedByOffset) && end <= self.stream.len()) {
            return (appended(true), false);
        }
        let refused = match is_current {
            true => Body::Mismatch { stream: self.stream },
            false => Body::Refused,
        };
        (refused, false)
    }

    fn record_lineage(&mut self, replid: u8, start: u8, config: &Config) -> Body {
        if replid == self.last_replid() {
            return Body::Recorded;
        }
        let unchecked = config.has(Bug::ServesBeforeLineage) || config.has(Bug::AdmitsAtProposal);
        if start != self.stream.len() && !unchecked {
            return Body::Refused;
        }
        let epoch = self.epoch;
        let conflicts = |step: &LineageStep| step.epoch == epoch || step.replid == replid;
        self.is_mixed |= self.lineage.iter().any(conflicts);
        self.lineage.push(LineageStep { replid, start, epoch });
        Body::Recorded
    }
}
