//! Decides which slots move where. A plan moves as few slots as possible, and keeps each shard's slots in few ranges.
//!
//! The maps must come from [`crate::Dataset::settled`]. A new plan after an interruption moves exactly as many slots as the old plan had left.

use crate::{Error, check};
use redoubt_shards::{SLOT_COUNT, SlotMap, Slots};
use redoubt_types::JournalName;

/// Slots that go from one shard to another, in any number of batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The shard that owns the slots.
    pub source: JournalName,
    /// The shard that gets them.
    pub target: JournalName,
    /// The slots.
    pub slots: Slots,
}

/// Splits all slots into `count` ranges of nearly equal size.
pub fn even_split(count: u32) -> Vec<Slots> {
    let count = u64::from(count);
    let bound = |index: u64| ((index * u64::from(SLOT_COUNT) + count / 2) / count) as u16;
    (0..count)
        .map(|index| (bound(index)..bound(index + 1)).collect())
        .collect()
}

/// Plans the moves that empty the `leaving` shards, and give all others equally many slots.
///
/// # Errors
/// When no shard would remain.
pub fn rebalance(map: &SlotMap, leaving: &[JournalName]) -> Result<Vec<Move>, Error> {
    spread(owners(map), leaving, false)
}

/// Plans [`rebalance`] as if the dataset had the `added` empty shards too.
///
/// # Errors
/// When there is no shard.
pub fn grow(map: &SlotMap, added: &[JournalName]) -> Result<Vec<Move>, Error> {
    let mut owned = owners(map);
    owned.extend(added.iter().map(|journal| (journal.clone(), Slots::default())));
    spread(owned, &[], false)
}

/// Plans the moves that empty the `leaving` shards. Their slots go to the shards with the fewest slots, and no other slot moves.
///
/// # Errors
/// When no shard would remain.
pub fn drain(map: &SlotMap, leaving: &[JournalName]) -> Result<Vec<Move>, Error> {
    spread(owners(map), leaving, true)
}

/// Plans the moves that bring `slots` to `target`.
///
/// # Errors
/// When `target` is no shard, or is being removed.
pub fn gather(map: &SlotMap, slots: &Slots, target: &JournalName) -> Result<Vec<Move>, Error> {
    check::target(map, target)?;
    let moves = owners(map).into_iter().map(|(source, owned)| Move {
        source,
        target: target.clone(),
        slots: &owned & slots,
    });
    Ok(moves
        .filter(|it| it.source != it.target && !it.slots.is_empty())
        .collect())
}

fn owners(map: &SlotMap) -> Vec<(JournalName, Slots)> {
    let active = map.shards.iter().filter(|shard| !shard.record.is_retired);
    active
        .map(|shard| (shard.journal.clone(), shard.record.slots.clone()))
        .collect()
}

/// With `keeps_slots`, a shard that stays gives no slot away.
fn spread(
    mut shards: Vec<(JournalName, Slots)>,
    leaving: &[JournalName],
    keeps_slots: bool,
) -> Result<Vec<Move>, Error> {
    let sizes = Vec::from_iter(shards.iter().map(|(_, slots)| slots.len()));
    let staying = Vec::from_iter((0..shards.len()).filter(|at| !leaving.contains(&shards[*at].0)));
    if staying.is_empty() {
        return Err(Error::Refused(
            "a dataset needs at least one shard: `redoubt shards delete` deletes a whole dataset".to_owned(),
        ));
    }
    let shares = shares(&sizes, staying, keeps_slots);
    let mut moves = Vec::new();
    for source in 0..shards.len() {
        for target in 0..shards.len() {
            let surplus = shards[source].1.len().saturating_sub(shares[source]);
            let count = surplus.min(shares[target].saturating_sub(shards[target].1.len()));
            if count > 0 {
                let slots = pick(&shards[source].1, &shards[target].1, count);
                shards[source].1 = &shards[source].1 - &slots;
                shards[target].1 = &shards[target].1 | &slots;
                let (source, target) = (shards[source].0.clone(), shards[target].0.clone());
                moves.push(Move {
                    source,
                    target,
                    slots,
                });
            }
        }
    }
    Ok(moves)
}

/// Returns how many slots each shard has in the end. `sharing` holds the indexes of the shards that stay.
fn shares(sizes: &[usize], mut sharing: Vec<usize>, keeps_slots: bool) -> Vec<usize> {
    let (mut shares, mut total) = (vec![0; sizes.len()], sizes.iter().sum::<usize>());
    while keeps_slots && let Some(large) = sharing.iter().position(|at| sizes[*at] > total / sharing.len()) {
        let at = sharing.remove(large);
        shares[at] = sizes[at];
        total -= sizes[at];
    }
    let (share, remainder) = (total / sharing.len(), total % sharing.len());
    // The remainder stays with shards that have those slots already.
    sharing.sort_by_key(|at| sizes[*at] <= share);
    for (rank, at) in sharing.into_iter().enumerate() {
        shares[at] = share + usize::from(rank < remainder);
    }
    shares
}

/// Chooses `count` slots of `source`. It prefers a range of that size, then a range that touches `target`, then a short range. It cuts at
/// most one range.
fn pick(source: &Slots, target: &Slots, count: usize) -> Slots {
    let follows_target = |start: u16| start > 0 && target.contains(start - 1);
    let mut ranges = Vec::from_iter(source.ranges());
    ranges.sort_by_key(|range| {
        let touches = follows_target(range.start) || target.contains(range.end);
        (range.len() != count, !touches, range.len())
    });
    let slots = ranges
        .into_iter()
        .flat_map(|range| match follows_target(range.start) {
            true => Vec::from_iter(range),
            false => Vec::from_iter(range.rev()),
        });
    slots.take(count).collect()
}
