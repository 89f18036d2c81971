//! Decides where a client must go for each slot. This module is pure.

use redoubt_shards::{Master, Shard, SlotMap, Slots};
use redoubt_types::JournalName;

/// One proxy's knowledge of the dataset.
#[derive(Default)]
pub(super) struct Routes {
    pub(super) own: JournalName,
    /// The node id that the cell's server has for itself.
    pub(super) server_id: String,
    /// The slots that the cell's server accepts now.
    pub(super) open: Slots,
    /// The slots that this cell is giving away, until the target's server has them.
    pub(super) frozen: Slots,
    /// The number of running sessions. Without a session, the routes are outdated.
    pub(super) sessions: u32,
    map: SlotMap,
    /// The slots that clients see at each shard of the map. A slot between two owners stays with the first, because cluster clients refuse
    /// a map with a gap.
    listed: Vec<(JournalName, Slots)>,
    /// The slots that a shard may serve.
    served: Slots,
}

/// The answer to a command that the server has redirected.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Route<'a> {
    To(&'a str),
    /// The slot is frozen, or its new owner is unknown.
    Wait,
    Closed,
}

impl Routes {
    pub(super) fn new(own: JournalName) -> Self {
        Routes {
            own,
            ..Routes::default()
        }
    }

    pub(super) fn map(&self) -> &SlotMap {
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

    pub(super) fn route(&self, slot: u16) -> Route<'_> {
        let Some((shard, master, _)) = self.shards().find(|(_, _, slots)| slots.contains(slot)) else {
            return Route::Closed;
        };
        let is_open = shard.journal != self.own || self.open.contains(slot);
        match is_open && self.served.contains(slot) && !self.frozen.contains(slot) {
            true => Route::To(&master.cell.address),
            false => Route::Wait,
        }
    }

    /// Returns the slots that the cell's server must own, and the slots of a move whose keys only the proxy may use.
    pub(super) fn server_slots(&self) -> (Slots, Slots) {
        let (own, record) = (self.map.served_by(&self.own), self.map.record(&self.own));
        let incoming = record.and_then(|record| Some(&record.incoming.as_ref()?.slots));
        let given = record.and_then(|record| Some(&record.given_move()?.slots));
        let importing = &incoming.into_iter().chain(given).collect::<Slots>() - &own;
        (own, importing)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use redoubt_shards::{CellAddress, Change, Incoming, shard_name};
    use redoubt_types::{ClusterId, Epoch, Offset};

    const CLUSTER: ClusterId = ClusterId::new([1; 16]);

    fn change(routes: &mut Routes, number: u32, change: Change) {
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

    /// Returns the routes of the first of two shards.
    pub(in crate::shard) fn two_shards() -> Routes {
        let mut routes = Routes::new(shard_name("d", 1).unwrap());
        for (number, slots, address) in [(1, 0..10, "a:1"), (2, 10..20, "[::2]:2")] {
            let cell = CellAddress {
                name: "cell".into(),
                address: address.into(),
            };
            let (link_address, secret) = Default::default();
            change(&mut routes, number, Change::Create(slots.collect()));
            change(
                &mut routes,
                number,
                Change::Begin(Master {
                    epoch: Epoch::new(1).unwrap(),
                    cluster: CLUSTER,
                    cell,
                    link_address,
                    secret,
                }),
            );
        }
        (routes.open, routes.sessions) = ((0..10).collect(), 1);
        routes
    }

    #[test]
    fn a_moving_slot_stays_listed_and_its_clients_wait_for_the_new_owner() {
        let (mut routes, slots) = (two_shards(), Slots::from_iter([0]));
        assert_eq!(
            [0, 10, 20].map(|slot| routes.route(slot)),
            [Route::To("a:1"), Route::To("[::2]:2"), Route::Closed]
        );
        routes.open = (1..10).collect();
        let open = Change::Open {
            target: shard_name("d", 2).unwrap(),
            slots: slots.clone(),
            planned: slots.clone(),
        };
        let accept = Change::Accept(Incoming {
            id: 3,
            source: routes.own.clone(),
            slots,
        });
        // The target's record arrives late.
        for (number, step) in [
            (1, open),
            (1, Change::Give(Default::default())),
            (1, Change::Close),
            (2, accept),
        ] {
            change(&mut routes, number, step);
            assert_eq!(routes.route(0), Route::Wait);
        }
        change(&mut routes, 2, Change::Take(2));
        assert_eq!(routes.route(0), Route::To("[::2]:2"));
    }
}
