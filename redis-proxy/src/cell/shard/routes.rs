//! Decides where a client must go for each slot. This module is pure.

pub(crate) mod health;

use crate::protocol::port_kind::PortKind;
use health::{Addresses, ShardHealth};
use redoubt_client::LiveShard;
use redoubt_shards::{Master, Shard, SlotMap, Slots};
use redoubt_types::{BootTime, JournalName};
use std::collections::{BTreeMap, BTreeSet};

/// One proxy's knowledge of the dataset.
#[derive(Default)]
pub(crate) struct Routes {
    pub(super) own: JournalName,
    pub(super) own_addresses: Addresses,
    pub(crate) server: ServerFacts,
    /// The slots that the cell's server accepts now.
    pub(crate) open: Slots,
    /// The slots that this cell is giving away, until the target's server has them.
    pub(crate) frozen: Slots,
    /// The number of running sessions. Without a session, `server`, `open` and `frozen` are outdated.
    pub(crate) sessions: u32,
    /// Whether the shard's own journal does not exist. The nodes then tell this proxy nothing, so the map stays as it is.
    pub(super) is_gone: bool,
    map: SlotMap,
    /// The slots that clients see at each shard of the map. A slot between two owners stays with the first, because cluster clients refuse
    /// a map with a gap.
    listed: Vec<(JournalName, Slots)>,
    /// The slots that a shard may serve.
    served: Slots,
    health: BTreeMap<JournalName, ShardHealth>,
}

/// The facts about a master's server that the rewriting of its replies needs.
#[derive(Default)]
pub(crate) struct ServerFacts {
    /// The node id that the server has for itself.
    pub(super) id: String,
    /// Its reply to `CLUSTER MYSHARDID`.
    pub(super) shard_id: Option<String>,
    /// The fields that its version adds to a replica's line in `INFO`.
    pub(super) replica_fields: &'static str,
}

/// The answer to a command that the server has redirected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Route<'a> {
    /// The master with this address in its record serves the slot.
    To(&'a str),
    /// The slot is frozen, or its new owner is unknown.
    Wait,
    Closed,
}

impl Routes {
    pub(super) fn new(own: JournalName, own_addresses: Addresses) -> Self {
        Routes {
            own,
            own_addresses,
            ..Routes::default()
        }
    }

    pub(crate) fn map(&self) -> &SlotMap {
        &self.map
    }

    /// Adds the newer records of `map`, and forgets the `deleted` shards. Returns whether anything has changed.
    pub(super) fn merge(&mut self, map: &SlotMap, deleted: &[JournalName]) -> bool {
        let count = self.map.shards.len();
        self.map
            .shards
            .retain(|shard| shard.journal == self.own || !deleted.contains(&shard.journal));
        let mut has_changed = self.map.shards.len() < count;
        for shard in &map.shards {
            has_changed |= self.map.insert(shard.clone());
        }
        has_changed.then(|| self.list_slots()).is_some()
    }

    /// Works like [`Routes::merge`], for one shard.
    pub(super) fn insert(&mut self, shard: Shard) -> bool {
        self.map.insert(shard).then(|| self.list_slots()).is_some()
    }

    fn list_slots(&mut self) {
        let map = &self.map;
        let served = Vec::from_iter(map.shards.iter().map(|shard| map.served_by(&shard.journal)));
        self.served = served.iter().collect();
        let before = std::mem::take(&mut self.listed);
        let mut taken = &self.served | &map.contested();
        for (shard, served) in map.shards.iter().zip(served) {
            let earlier = before.iter().filter(|(journal, _)| *journal == shard.journal);
            let given = shard.record.given_move().map(|given| &given.slots);
            let leaving = &Slots::from_iter(earlier.map(|(_, slots)| slots).chain(given)) - &taken;
            taken = &taken | &leaving;
            self.listed.push((shard.journal.clone(), &served | &leaving));
        }
    }

    /// Returns the shards that clients see, with their masters and slots.
    pub(super) fn shards(&self) -> impl Iterator<Item = (&Shard, &Master, &Slots)> {
        let shards = self.map.shards.iter().zip(&self.listed);
        let shards = shards.filter(|(shard, _)| !shard.record.is_retired);
        shards.filter_map(|(shard, (_, slots))| Some((shard, shard.record.master.as_ref()?, slots)))
    }

    pub(crate) fn route(&self, slot: u16) -> Route<'_> {
        // No wait can end once the journal is gone.
        let undecided = if self.is_gone { Route::Closed } else { Route::Wait };
        let Some((shard, master, _)) = self.shards().find(|(_, _, slots)| slots.contains(slot)) else {
            return match self.map.shards.is_empty() {
                true => undecided,
                false => Route::Closed,
            };
        };
        let is_own = shard.journal == self.own;
        let is_open = match self.sessions {
            // A standby must not send a client to itself.
            0 => !(is_own && self.own_addresses.contains(&master.cell.address)),
            _ => (!is_own || self.open.contains(slot)) && !self.frozen.contains(slot),
        };
        match is_open && self.served.contains(slot) {
            true => Route::To(&master.cell.address),
            false => undecided,
        }
    }

    /// Whether clients see `slot` at this shard.
    pub(crate) fn is_own(&self, slot: u16) -> bool {
        let mut listed = self.listed.iter();
        listed.any(|(journal, slots)| *journal == self.own && slots.contains(slot))
    }

    /// Returns the shards whose records may change at any moment: both sides of each move, and this shard until its record is known.
    pub(super) fn unsettled(&self) -> BTreeSet<JournalName> {
        let mut journals = BTreeSet::new();
        if self.is_gone {
            return journals;
        }
        for Shard { journal, record, .. } in &self.map.shards {
            let target = record.outgoing.iter().map(|outgoing| &outgoing.target);
            for other in target.chain(record.incoming.iter().map(|incoming| &incoming.source)) {
                journals.extend([journal.clone(), other.clone()]);
            }
        }
        if self.map.record(&self.own).is_none() {
            journals.insert(self.own.clone());
        }
        journals
    }

    /// Takes the present state of the shards whose journals have a leader. No route depends on it, so no waiting task needs to wake.
    pub(crate) fn update_health(&mut self, live: &[LiveShard], now: BootTime) {
        let mut before = std::mem::take(&mut self.health);
        for shard in &self.map.shards {
            let mut health = before.remove(&shard.journal).unwrap_or_default();
            health.update(shard, live.iter().find(|live| live.journal == shard.journal), now);
            self.health.insert(shard.journal.clone(), health);
        }
    }

    pub(super) fn health(&self, journal: &JournalName) -> Option<&ShardHealth> {
        self.health.get(journal)
    }

    /// Returns the address for a client at `port` of the cell that has the address `recorded` in its shard's record.
    pub(crate) fn address_for<'a>(&'a self, recorded: &'a str, port: PortKind) -> &'a str {
        if self.own_addresses.announced() == recorded {
            return self.own_addresses.for_port(port);
        }
        let cell = self.health.values().find_map(|shard| shard.cells.get(recorded));
        cell.map_or(recorded, |cell| cell.addresses.for_port(port))
    }

    /// Returns the slots that the cell's server must own, and the slots of a move whose keys only the proxy may use.
    pub(crate) fn server_slots(&self) -> (Slots, Slots) {
        let (own, record) = (self.map.served_by(&self.own), self.map.record(&self.own));
        let incoming = record.and_then(|record| Some(&record.incoming.as_ref()?.slots));
        let given = record.and_then(|record| Some(&record.given_move()?.slots));
        let importing = &incoming.into_iter().chain(given).collect::<Slots>() - &own;
        (own, importing)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use redoubt_shards::{CellAddress, Change, Incoming, shard_name};
    use redoubt_types::{ClusterId, Epoch, Offset};

    const CLUSTER: ClusterId = ClusterId::new([1; 16]);

    pub(crate) fn change(routes: &mut Routes, number: u32, change: Change) {
        let (journal, tail) = (shard_name("d", number).unwrap(), Offset::ZERO);
        let record = routes
            .map
            .record(&journal)
            .cloned()
            .unwrap_or_default()
            .changed(change, tail)
            .unwrap();
        assert!(routes.insert(Shard {
            journal,
            cluster: CLUSTER,
            record,
            tail
        }));
    }

    /// Makes the cell at `address` the master of a shard.
    pub(crate) fn begin(routes: &mut Routes, number: u32, epoch: u64, address: &str) {
        let cell = CellAddress {
            name: "cell".into(),
            address: address.into(),
        };
        let (link_address, secret) = Default::default();
        let master = Master {
            epoch: Epoch::new(epoch).unwrap(),
            cluster: CLUSTER,
            cell,
            link_address,
            secret,
        };
        change(routes, number, Change::Begin(master));
    }

    /// Returns the steps that move slot 0 from the first shard to the second, with the number of the shard that takes each.
    pub(crate) fn move_steps() -> [(u32, Change); 5] {
        let slots = Slots::from_iter([0]);
        let open = Change::Open {
            target: shard_name("d", 2).unwrap(),
            slots: slots.clone(),
            planned: slots.clone(),
        };
        let accept = Change::Accept(Incoming {
            id: 3,
            source: shard_name("d", 1).unwrap(),
            slots,
        });
        // The target's record arrives late.
        [
            (1, open),
            (1, Change::Give(Default::default())),
            (1, Change::Close),
            (2, accept),
            (2, Change::Take(2)),
        ]
    }

    /// Returns the routes of the cell at `address` in the first shard, before it knows any record.
    pub(in crate::cell::shard) fn no_shards(address: &str) -> Routes {
        Routes::new(shard_name("d", 1).unwrap(), Addresses::recorded(address))
    }

    /// Returns the routes of the master of the first of two shards.
    pub(crate) fn two_shards() -> Routes {
        let mut routes = no_shards("a:1");
        for (number, slots, address) in [(1, 0..10, "a:1"), (2, 10..20, "[::2]:2")] {
            change(&mut routes, number, Change::Create(slots.collect()));
            begin(&mut routes, number, 1, address);
        }
        (routes.open, routes.sessions) = ((0..10).collect(), 1);
        routes
    }

    #[test]
    fn a_moving_slot_stays_listed_and_its_clients_wait_for_the_new_owner() {
        let mut routes = two_shards();
        assert_eq!(
            [0, 10, 20].map(|slot| routes.route(slot)),
            [Route::To("a:1"), Route::To("[::2]:2"), Route::Closed]
        );
        routes.open = (1..10).collect();
        for (number, step) in move_steps() {
            assert_eq!((routes.route(0), routes.is_own(0)), (Route::Wait, true));
            change(&mut routes, number, step);
        }
        assert_eq!((routes.route(0), routes.is_own(0)), (Route::To("[::2]:2"), false));
    }

    #[test]
    fn a_former_master_waits_until_the_record_names_its_successor() {
        let mut routes = two_shards();
        // These two are left from the session.
        (routes.open, routes.frozen) = (Slots::default(), Slots::all());
        routes.sessions = 0;
        assert_eq!(
            [0, 10].map(|slot| routes.route(slot)),
            [Route::Wait, Route::To("[::2]:2")]
        );
        begin(&mut routes, 1, 2, "b:1");
        assert_eq!(routes.route(0), Route::To("b:1"));
    }

    #[test]
    fn nothing_waits_once_the_journal_is_gone() {
        let (mut new, mut last) = (no_shards("a:1"), two_shards());
        assert_eq!((new.route(0), new.unsettled().len()), (Route::Wait, 1));
        (new.is_gone, last.is_gone, last.sessions) = (true, true, 0);
        assert_eq!((new.route(0), new.unsettled().len()), (Route::Closed, 0));
        assert_eq!(
            [0, 10].map(|slot| last.route(slot)),
            [Route::Closed, Route::To("[::2]:2")]
        );
    }

    #[test]
    fn one_record_of_a_move_unsettles_both_shards() {
        let mut routes = two_shards();
        assert!(routes.unsettled().is_empty());
        let counts = move_steps().map(|(number, step)| {
            change(&mut routes, number, step);
            routes.unsettled().len()
        });
        assert_eq!(counts, [2, 2, 0, 2, 0]);
    }
}
