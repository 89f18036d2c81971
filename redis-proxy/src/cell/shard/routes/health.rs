//! Decides which cells of a shard are well, and whether the shard is down. This module is pure.
//!
//! The facts come from the leader of the shard's journal. Unknown is not down: while a new leader collects reports, each cell stays as it was.
//! No guarantee depends on this module.

use crate::protocol::port_kind::PortKind;
use redoubt_client::{LiveCell, LiveShard};
use redoubt_shards::Shard;
use redoubt_types::{BootTime, Epoch, Offset};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A cell reports twice a second. It has failed after this time without a report.
const SILENCE_MAX: Duration = Duration::from_millis(2500);
/// `CLUSTER SLOTS` lists a silent standby for this long, as a stock cluster does by default. Some clients fail all commands that wait for
/// a node once it leaves that list, although the node may only restart.
const RESTART_MAX: Duration = Duration::from_secs(15);
/// A report of this age shows a cell's current role.
const ROLE_AGE_MAX: Duration = Duration::from_secs(1);
/// A shard is down after this time without service or without a leader. A handover and an election take less.
const DOWN_AFTER: Duration = Duration::from_secs(3);

/// A cell's addresses for clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cell::shard) struct Addresses {
    pub(in crate::cell::shard) plain: String,
    /// Empty if the cell has no TLS port.
    pub(in crate::cell::shard) tls: String,
}

impl Addresses {
    /// Returns the addresses of a cell that is known only from a record. All clients are told that address.
    pub(in crate::cell::shard) fn recorded(address: &str) -> Self {
        Addresses {
            plain: address.to_owned(),
            tls: String::new(),
        }
    }

    pub(in crate::cell::shard) fn for_port(&self, port: PortKind) -> &str {
        match port {
            PortKind::Tls if !self.tls.is_empty() => &self.tls,
            _ => &self.plain,
        }
    }

    /// Returns the address that a record has for the cell.
    pub(in crate::cell::shard) fn announced(&self) -> &str {
        self.for_port(PortKind::Tls)
    }

    pub(in crate::cell::shard) fn contains(&self, address: &str) -> bool {
        address == self.plain || address == self.announced()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cell::shard) enum Health {
    Online,
    Loading,
    Failed,
}

/// The last knowledge about a cell.
#[derive(Clone, Debug)]
pub(in crate::cell::shard) struct KnownCell {
    pub(in crate::cell::shard) addresses: Addresses,
    pub(in crate::cell::shard) health: Health,
    pub(in crate::cell::shard) offset: Offset,
    /// The age of its last report.
    pub(in crate::cell::shard) age: Duration,
    /// When the leader last listed the cell, or else when the record first named it.
    listed_at: BootTime,
    /// Whether the leader has a report that the cell has sent as a standby.
    was_standby: bool,
}

impl KnownCell {
    /// Returns a cell without a report. It counts as well.
    pub(in crate::cell::shard) fn recorded(address: &str, tail: Offset) -> Self {
        KnownCell {
            addresses: Addresses::recorded(address),
            health: Health::Online,
            offset: tail,
            age: Duration::ZERO,
            listed_at: BootTime::default(),
            was_standby: false,
        }
    }

    /// Whether clients should use the cell as a replica. A running proxy serves them even without its server, through the master.
    pub(in crate::cell::shard) fn takes_readers(&self) -> bool {
        self.health != Health::Failed || (self.was_standby && self.age < RESTART_MAX)
    }

    fn reported(report: &LiveCell, is_served: bool, now: BootTime) -> Self {
        // A new master's report may hold an observation from before its takeover, or one whose connection the takeover has closed.
        let is_silent = report.is_silent && !(report.is_writer && is_served);
        let health = if is_silent || report.age > SILENCE_MAX {
            Health::Failed
        } else if report.is_loading {
            Health::Loading
        } else {
            Health::Online
        };
        KnownCell {
            addresses: Addresses {
                plain: report.address.clone(),
                tls: report.tls_address.clone(),
            },
            health,
            offset: report.offset,
            age: report.age,
            listed_at: now,
            was_standby: false,
        }
    }
}

/// The health of one shard.
#[derive(Default)]
pub(in crate::cell::shard) struct ShardHealth {
    /// The cells that the leader lists or the record names, by their announced addresses.
    pub(in crate::cell::shard) cells: BTreeMap<String, KnownCell>,
    /// The epoch of a master that does not serve, and when that was first seen.
    unserved: Option<(Epoch, BootTime)>,
    /// The epoch of a master that has not served for too long. The next master is well until shown otherwise.
    pub(in crate::cell::shard) down_in: Option<Epoch>,
}

impl ShardHealth {
    /// `live` is `None` if the shard's journal has no leader.
    pub(super) fn update(&mut self, shard: &Shard, live: Option<&LiveShard>, now: BootTime) {
        let is_unserved = live.is_none_or(|live| live.is_served == Some(false));
        let master = shard.record.master.as_ref().filter(|_| is_unserved);
        self.unserved = master.map(|master| match self.unserved {
            Some((epoch, since)) if epoch == master.epoch => (epoch, since),
            _ => (master.epoch, now),
        });
        let overdue = self.unserved.filter(|(_, since)| now.since(*since) >= DOWN_AFTER);
        self.down_in = overdue.map(|(epoch, _)| epoch);
        if let Some(live) = live {
            self.update_cells(shard, live, now);
        }
    }

    fn update_cells(&mut self, shard: &Shard, live: &LiveShard, now: BootTime) {
        let standbys = self.cells.iter().filter(|(_, cell)| cell.was_standby);
        let standbys = BTreeSet::from_iter(standbys.map(|(address, _)| address.clone()));
        let mut before = match live.is_collecting {
            true => self.cells.clone(),
            false => std::mem::take(&mut self.cells),
        };
        let master = shard.record.master.iter().map(|master| &master.cell);
        for named in master.chain(&shard.record.standbys) {
            let mut cell = before.remove(&named.address).unwrap_or_else(|| KnownCell {
                listed_at: now,
                ..KnownCell::recorded(&named.address, shard.tail)
            });
            match live.is_served {
                _ if live.is_collecting => {}
                // The leader has passed on no reports.
                None => (cell.health, cell.listed_at) = (Health::Online, now),
                // The record may be a moment newer than the reports.
                Some(_) if now.since(cell.listed_at) <= SILENCE_MAX => {}
                Some(_) => (cell.health, cell.was_standby) = (Health::Failed, false),
            }
            self.cells.insert(named.address.clone(), cell);
        }
        // A renamed cell has two reports, and the younger one counts.
        let mut reports = Vec::from_iter(live.cells.iter().filter(|report| !report.address.is_empty()));
        reports.sort_by_key(|report| Reverse(report.age));
        for report in reports {
            let mut cell = KnownCell::reported(report, live.is_served == Some(true), now);
            let (address, master) = (
                cell.addresses.announced().to_owned(),
                shard.record.master.as_ref(),
            );
            cell.was_standby = match report.age <= ROLE_AGE_MAX {
                true => master.is_some_and(|master| master.cell.address != address),
                false => standbys.contains(&address),
            };
            self.cells.insert(address, cell);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
