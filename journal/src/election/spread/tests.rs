use super::*;
use crate::catalog::CatalogChange;
use crate::election::nearness::{Location, Nearness, Voter};
use crate::raft::disk_state::Condition;
use proptest::prelude::*;
use redoubt_types::{BootTime, JournalName, Quota, Zone};
use std::time::Duration;
use tonic::metadata::MetadataMap;

/// Not a voter, so all voters precede it.
const OUTSIDER: u64 = u64::MAX;

fn create(name: &str) -> CatalogChange {
    CatalogChange::Create(JournalName::parse(name).unwrap(), Quota::default())
}

/// Returns a catalog in which the dataset `data` has these journal numbers. Another dataset has the numbers between them.
fn catalog_with(numbers: &[u64]) -> Arc<Catalog> {
    let mut catalog = Catalog::default();
    for number in 1..=numbers[numbers.len() - 1] {
        let dataset = if numbers.contains(&number) {
            "data"
        } else {
            "data-1"
        };
        catalog.apply(&create(&format!("{dataset}-{number}")));
    }
    Arc::new(catalog)
}

/// Returns the state of a copy whose followers all have its catalog.
fn spread_of(catalog: &Arc<Catalog>, voters: &[u64]) -> Spread {
    let mut spread = Spread::default();
    spread.set_catalog(catalog.clone());
    for id in voters {
        spread.record_version(*id, Some(CatalogVersion::of(catalog)));
    }
    spread
}

fn orders(voters: &[u64], numbers: &[u64]) -> Vec<Vec<u64>> {
    let order = |number: &u64| voters_ahead(voters, numbers, *number, OUTSIDER);
    numbers.iter().map(order).collect()
}

/// Returns each shard's leader while the voter `down` is down.
fn leaders(orders: &[Vec<u64>], down: Option<u64>) -> Vec<u64> {
    let leader = |order: &Vec<u64>| order.iter().copied().find(|id| Some(*id) != down).unwrap();
    orders.iter().map(leader).collect()
}

fn is_even(orders: &[Vec<u64>], down: Option<u64>) -> bool {
    let leaders = leaders(orders, down);
    let up = orders[0].iter().filter(|id| Some(**id) != down);
    let loads = Vec::from_iter(up.map(|id| leaders.iter().filter(|leader| *leader == id).count()));
    loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1
}

/// Journal numbers. Those with a step of 3 or 5 all have the same first choice.
fn numbers() -> impl Strategy<Value = Vec<u64>> {
    (prop::collection::btree_set(1..20u64, 2..12), 1..=5u64)
        .prop_map(|(numbers, step)| numbers.into_iter().map(|number| number * step).collect())
}

fn voters() -> impl Strategy<Value = Vec<u64>> {
    (2..=5u64).prop_map(|count| (0..count).collect())
}

proptest! {
    #[test]
    fn leaders_are_even_also_while_a_node_is_down(voters in voters(), numbers in numbers()) {
        let orders = orders(&voters, &numbers);
        prop_assert!(is_even(&orders, None), "{:?}", orders);
        for down in voters {
            prop_assert!(is_even(&orders, Some(down)), "{:?} without {}", orders, down);
        }
    }

    #[test]
    fn the_numbers_decide_where_they_are_even(voters in voters(), numbers in numbers()) {
        let by_number = Vec::from_iter(numbers.iter().map(|number| order_by_number(&voters, *number)));
        let orders = orders(&voters, &numbers);
        for down in voters.iter().copied().map(Some).chain([None]) {
            if is_even(&by_number, None) && is_even(&by_number, down) {
                prop_assert_eq!(leaders(&orders, down), leaders(&by_number, down));
            }
        }
    }

    #[test]
    fn one_shard_more_or_less_moves_few_leaders(voters in voters(), numbers in numbers(), shard in 0..100usize) {
        let (mut fewer, shard) = (numbers.clone(), shard % numbers.len());
        fewer.remove(shard);
        let mut with = leaders(&orders(&voters, &numbers), None);
        with.remove(shard);
        let without = leaders(&orders(&voters, &fewer), None);
        let moved = with.iter().zip(&without).filter(|(a, b)| a != b).count();
        prop_assert!(moved < voters.len(), "{:?} {:?}", with, without);
    }

    /// Each node has one of three catalogs, or is of the last release. Any handover may happen, because any better voter may be down.
    #[test]
    fn no_leadership_returns_whatever_the_nodes_know(
        numbers in numbers(),
        kinds in prop::collection::vec(0..4usize, 2..=5),
    ) {
        let voters = Vec::from_iter(0..kinds.len() as u64);
        let mut catalogs = vec![catalog_with(&numbers)];
        for change in [CatalogChange::Delete(numbers[0]), create("data-1000")] {
            let mut next = Catalog::clone(&catalogs[catalogs.len() - 1]);
            next.apply(&change);
            catalogs.push(Arc::new(next));
        }
        let catalog_of = |id: u64| catalogs.get(kinds[id as usize]);
        let successors = |number: u64, me: u64| -> Vec<u64> {
            let Some(catalog) = catalog_of(me) else {
                return order_by_number(&voters, number).into_iter().take_while(|id| *id != me).collect();
            };
            let mut spread = spread_of(catalog, &[]);
            for id in &voters {
                spread.record_version(*id, catalog_of(*id).map(|catalog| CatalogVersion::of(catalog)));
            }
            spread.better_leaders(&voters, number, me)
        };
        for number in &numbers {
            let mut leaders = BTreeSet::from_iter(voters.iter().copied());
            for _ in &voters {
                leaders = leaders.iter().flat_map(|id| successors(*number, *id)).collect();
            }
            prop_assert!(leaders.is_empty(), "journal {} keeps moving to {:?}", number, leaders);
        }
    }
}

#[test]
fn a_copy_follows_the_catalog_and_the_voters() {
    let voters = [0, 1, 2];
    let mut spread = spread_of(&catalog_with(&[3, 6, 9]), &voters);
    assert_eq!(spread.better_leaders(&voters, 9, 1), [2, 0]);
    assert!(spread.better_leaders(&[0, 1], 9, 1).is_empty());
    assert_eq!(spread.better_leaders(&voters, 9, 1), [2, 0]);
    spread.record_version(2, None);
    assert_eq!(spread.better_leaders(&voters, 9, 1), [0]);
    spread.set_catalog(catalog_with(&[9]));
    assert_eq!(spread.better_leaders(&voters, 9, 1), [0, 2]);
}

#[test]
fn a_journal_of_no_dataset_goes_by_its_number() {
    let mut catalog = Catalog::default();
    for name in ["shop", "a", "b", "blog"] {
        catalog.apply(&create(name));
    }
    let mut spread = spread_of(&Arc::new(catalog), &[]);
    assert_eq!(spread.better_leaders(&[0, 1, 2], 4, 2), [1, 0]);
}

#[test]
fn a_version_travels_in_metadata() {
    let (version, mut metadata) = (CatalogVersion::of(&catalog_with(&[3])), MetadataMap::new());
    assert_eq!(CatalogVersion::read(&metadata), None);
    version.write(&mut metadata);
    assert_eq!(CatalogVersion::read(&metadata), Some(version));
}

/// Parses `zone/host`.
fn location(text: &str) -> Location {
    let (zone, host) = text.split_once('/').unwrap();
    Location {
        zone: Zone::parse(zone).ok(),
        host: host.to_owned(),
    }
}

/// Returns how many of 16 shards each node leads after all handovers. The last node leads all shards at first, and the shards take their
/// serving cells from `cells` in turn.
fn settled_loads(nodes: &[&str], cells: &[&str]) -> Vec<usize> {
    let (voters, numbers) = (Vec::from_iter(0..nodes.len() as u64), Vec::from_iter(1..=16u64));
    let catalog = catalog_with(&numbers);
    let successor = |number: u64, cell: &str, me: u64| {
        let voter = |id: &u64| Voter {
            id: *id,
            location: location(nodes[*id as usize]),
            is_up_to_date: true,
            condition: Some(Condition::Well),
        };
        let others = Vec::from_iter(voters.iter().filter(|id| **id != me).map(voter));
        let (mut nearness, own) = (Nearness::default(), location(nodes[me as usize]));
        let nearer = (0..=10).find_map(|tick| {
            let now = BootTime::new(Duration::from_millis(500 * tick));
            nearness.choose(Some(location(cell)), &own, &others, now)
        });
        let better = spread_of(&catalog, &voters).better_leaders(&voters, number, me);
        nearer.or(better.into_iter().find(|id| !nearness.excluded.contains(id)))
    };
    let mut loads = vec![0; nodes.len()];
    for (number, cell) in numbers.iter().zip(cells.iter().cycle()) {
        let path = std::iter::successors(voters.last().copied(), |me| successor(*number, cell, *me));
        let path = Vec::from_iter(path.take(4));
        assert!(path.len() <= 3, "journal {number} moves along {path:?}");
        loads[path[path.len() - 1] as usize] += 1;
    }
    loads
}

#[test]
fn the_nearest_nodes_share_the_leaders() {
    // The nodes are equally near: in one zone, on one host, or without zones.
    assert_eq!(settled_loads(&["a/h", "a/i", "a/j"], &["a/x"]), [5, 6, 5]);
    assert_eq!(settled_loads(&["a/h", "a/h", "a/h"], &["a/h"]), [5, 6, 5]);
    assert_eq!(settled_loads(&["/h", "/i", "/j"], &["/x"]), [5, 6, 5]);
    // Two nodes are in the cells' zone. The first handover goes to the lower id, and the second one spreads the leaders.
    assert_eq!(settled_loads(&["a/h", "a/i", "b/j"], &["a/x"]), [8, 8, 0]);
    let five = ["a/h", "a/i", "b/j", "b/k", "c/l"];
    assert_eq!(settled_loads(&five, &["a/x"]), [8, 8, 0, 0, 0]);
    // A node on the cell's host comes before the spread.
    assert_eq!(settled_loads(&["a/h", "a/i", "a/j"], &["a/h", "a/i"]), [8, 8, 0]);
}
