//! Spreads the leaders of a dataset's shards over the voters. This module is pure.
//!
//! Each shard begins with the order that its journal's number gives it (`placement.rs`). Older shards choose first, and each takes the first
//! voter in its order that does not have its share yet. So the numbers' choice stands wherever it is even. With the voters a, b and c:
//!
//! | journal number | order by number | order after the spread |
//! |---|---|---|
//! | 3 | a c b | a c b |
//! | 6 | a b c | b a c |
//! | 9 | a c b | c a b |
//!
//! The later places are filled in the same way, for the case that the earlier voters are down or far from the cell. An order depends only
//! on the catalog and the voters, and never on which nodes seem to be up. So a cut link can't make two nodes disagree.

use super::catalog_version::CatalogVersion;
use super::placement::order_by_number;
use crate::catalog::Catalog;
use redoubt_shards::split_shard_name;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The state from which one copy of a journal finds the voters that should lead before it.
#[derive(Debug, Default)]
pub(super) struct Spread {
    catalog: Arc<Catalog>,
    /// The version in each follower's last response.
    versions: BTreeMap<u64, Option<CatalogVersion>>,
    /// The voters for which `ahead` was computed. Empty if the catalog has changed since.
    voters: Vec<u64>,
    /// The voters that precede this copy in the journal's order.
    ahead: Vec<u64>,
}

impl Spread {
    pub(super) fn set_catalog(&mut self, catalog: Arc<Catalog>) {
        self.catalog = catalog;
        self.voters.clear();
    }

    pub(super) fn record_version(&mut self, follower: u64, version: Option<CatalogVersion>) {
        self.versions.insert(follower, version);
    }

    /// Returns the voters to which `me` should hand the journal `number`, best first. `voters` are sorted by name.
    ///
    /// A follower with another catalog may have another order and hand the leadership back. So it is listed only
    /// if the order by number agrees up to its place. Each such handover goes to an earlier place than the last one, so they end.
    pub(super) fn better_leaders(&mut self, voters: &[u64], number: u64, me: u64) -> Vec<u64> {
        if self.voters != voters {
            self.voters = voters.to_vec();
            self.ahead = voters_ahead(voters, &siblings(&self.catalog, number), number, me);
        }
        let places = self.ahead.iter().zip(order_by_number(voters, number));
        let (agreed, changed) = self.ahead.split_at(places.take_while(|(a, b)| **a == *b).count());
        let version = Some(CatalogVersion::of(&self.catalog));
        let has_same_order = |id: &&u64| self.versions.get(*id) == Some(&version);
        let changed = changed.iter().filter(has_same_order);
        agreed.iter().chain(changed).copied().collect()
    }
}

/// Returns the numbers of all journals in the dataset of the journal `number`, oldest first. The catalog has no slot records, so only the
/// names count. A journal of no dataset has no siblings.
fn siblings(catalog: &Catalog, number: u64) -> Vec<u64> {
    let journals = catalog.journals();
    let own = journals.get(&number);
    let Some((dataset, _)) = own.and_then(|entry| split_shard_name(&entry.name)) else {
        return Vec::new();
    };
    journals
        .iter()
        .filter(|(_, entry)| split_shard_name(&entry.name).is_some_and(|(other, _)| other == dataset))
        .map(|(number, _)| *number)
        .collect()
}

/// Returns the voters that precede `me` in the order of the journal `number`.
fn voters_ahead(voters: &[u64], siblings: &[u64], number: u64, me: u64) -> Vec<u64> {
    let Ok(own) = siblings.binary_search(&number) else {
        let order = order_by_number(voters, number).into_iter();
        return order.take_while(|id| *id != me).collect();
    };
    let mut orders = Vec::from_iter(siblings.iter().map(|number| order_by_number(voters, *number)));
    let chosen = (0..voters.len()).map(|place| {
        let earlier = |order: &Vec<u64>| BTreeSet::from_iter(order[..place].iter().copied());
        for absent in BTreeSet::from_iter(orders.iter().map(earlier)) {
            choose_without(&absent, voters, &mut orders);
        }
        orders[own][place]
    });
    chosen.take_while(|id| *id != me).collect()
}

/// Chooses the next voter for each order that begins with the `absent` voters, so that the other voters lead equally many shards.
fn choose_without(absent: &BTreeSet<u64>, voters: &[u64], orders: &mut [Vec<u64>]) {
    let place = absent.len();
    let present = voters.iter().filter(|id| !absent.contains(*id));
    let mut loads: BTreeMap<u64, usize> = present.map(|id| (*id, 0)).collect();
    let mut leaderless = Vec::new();
    for order in orders {
        let leader = order[..place].iter().copied().find(|id| !absent.contains(id));
        match leader {
            Some(id) => *loads.entry(id).or_default() += 1,
            None => leaderless.push(&mut order[place..]),
        }
    }
    // Every voter reaches `share` shards, and `spare` voters get one more.
    let missing = |share: usize| -> usize { loads.values().map(|load| share.saturating_sub(*load)).sum() };
    let mut share = 0;
    while missing(share + 1) <= leaderless.len() {
        share += 1;
    }
    let mut spare = leaderless.len() - missing(share);
    for rest in leaderless {
        let has_room = |id: &u64| loads[id] < share + usize::from(spare > 0);
        let chosen = rest.iter().position(has_room).unwrap_or(0);
        rest[..=chosen].rotate_right(1);
        let load = loads.entry(rest[0]).or_default();
        spare -= usize::from(*load == share);
        *load += 1;
    }
}

#[cfg(test)]
mod tests;
