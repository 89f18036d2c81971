//! Refuses wrong requests before they change anything.

use crate::Error;
use redoubt_shards::{Shard, SlotMap, Slots};
use redoubt_types::{JournalName, Offset};

fn require_none(slots: &Slots, fault: &str) -> Result<(), Error> {
    match slots.is_empty() {
        true => Ok(()),
        false => Err(Error::Refused(format!("the slots {slots} {fault}"))),
    }
}

pub(crate) fn shard<'a>(map: &'a SlotMap, journal: &JournalName) -> Result<&'a Shard, Error> {
    let found = map.shards.iter().find(|shard| shard.journal == *journal);
    found.ok_or_else(|| {
        Error::Refused(format!(
            "the dataset has no shard {journal}: see `redoubt shards list`"
        ))
    })
}

/// Returns the shard if it may get slots.
pub(crate) fn target<'a>(map: &'a SlotMap, journal: &JournalName) -> Result<&'a Shard, Error> {
    match shard(map, journal)? {
        shard if shard.record.is_retired => Err(Error::Refused(format!(
            "{journal} is being removed: finish that with `redoubt shards remove {journal}`"
        ))),
        shard => Ok(shard),
    }
}

/// Checks that `wanted` gives each slot one owner, and that `map` holds only shards that the same request has created.
pub(crate) fn creation(
    map: &SlotMap,
    wanted: &[(JournalName, Slots)],
    is_loading: bool,
) -> Result<(), Error> {
    if !is_loading {
        not_loading(map)?;
    }
    let mut rest = Slots::all();
    for (_, slots) in wanted {
        require_none(&(slots - &rest), "would have two owners")?;
        rest = &rest - slots;
    }
    require_none(&rest, "would have no owner")?;
    for (index, shard) in map.shards.iter().enumerate() {
        let (journal, record) = (&shard.journal, &shard.record);
        // Shards are created and deleted in rising order.
        let why = match wanted
            .iter()
            .position(|(name, slots)| (name, slots) == (journal, &record.slots))
        {
            None => format!(
                "the dataset exists with other shards or slots ({journal} owns {} slots): see `redoubt shards list`",
                record.slots.len()
            ),
            Some(at) if at != index => format!(
                "{journal} belongs to a dataset that is partly deleted or lost: run `redoubt shards assign` to keep its keys, or \
                 `redoubt shards delete` to discard them"
            ),
            _ if is_loading
                && !record.is_loading
                && (shard.tail == Offset::ZERO || map.shards.len() < wanted.len()) =>
            {
                format!(
                    "the shard {journal} exists already: choose another name, or run `redoubt shards delete`"
                )
            }
            _ => continue,
        };
        return Err(Error::Refused(why));
    }
    Ok(())
}

pub(crate) fn not_loading(map: &SlotMap) -> Result<(), Error> {
    match map.shards.iter().find(|shard| shard.record.is_loading) {
        None => Ok(()),
        Some(Shard { journal, .. }) => Err(Error::Refused(format!(
            "{journal} is being restored or adopted: wait for that to finish, or repeat its command if it was interrupted"
        ))),
    }
}

/// Checks that each slot has one owner. A refusal counts only for a snapshot.
pub(crate) fn ownership(map: &SlotMap) -> Result<(), Error> {
    require_none(
        &map.unowned(),
        "have no owner: repeat an interrupted `redoubt shards create`, or run `redoubt shards assign`",
    )?;
    require_none(
        &map.contested(),
        "have two owners: choose one with `redoubt shards assign`",
    )?;
    map.shards
        .iter()
        .try_for_each(|shard| not_superseded(map, &shard.journal))
}

fn not_superseded(map: &SlotMap, journal: &JournalName) -> Result<(), Error> {
    let fault = format!("have two owners: {journal} gives them up as soon as one of its cells serves");
    require_none(&map.superseded(journal), &fault)
}

/// Checks that `journal` may become the owner of `slots` without a move. `map` must be a snapshot.
pub(crate) fn assignment(map: &SlotMap, slots: &Slots, journal: &JournalName) -> Result<(), Error> {
    let own = &target(map, journal)?.record.slots;
    let (unowned, contested) = (map.unowned(), map.contested());
    for Shard {
        journal: other,
        record,
        ..
    } in &map.shards
    {
        if let Some(incoming) = &record.incoming {
            require_none(
                &(slots & &incoming.slots),
                &format!("are moving to {other}: wait until that shard's serving cell has ended the move"),
            )?;
        }
        if let Some(given) = record.given_move()
            && unowned.covers(&given.slots)
            && !(slots & &given.slots).is_empty()
            && !(other == journal && slots.covers(&given.slots))
        {
            require_none(
                &given.slots,
                &format!("still have their keys in {other}: assign all these slots to {other}"),
            )?;
        }
    }
    let allowed = Slots::from_iter([&unowned, &contested, own]);
    require_none(
        &(slots - &allowed),
        "have one owner already, so they can't be assigned: use `redoubt shards move`",
    )?;
    require_none(
        &(&(slots & &contested) - own),
        "have their keys in two other shards: assign the slots to one of those shards",
    )?;
    // The new generation applies to all slots of the shard, so the shard would also win those that nobody has asked for.
    not_superseded(map, journal)?;
    require_none(
        &(&(own & &contested) - slots),
        &format!("have two owners too, and {journal} would become their only owner: add them to --slots"),
    )
}

/// Checks that no other shard has been assigned any of `slots` since the snapshot `planned`. That shard may have accepted writes.
pub(crate) fn no_later_owner(
    map: &SlotMap,
    planned: &SlotMap,
    slots: &Slots,
    journal: &JournalName,
) -> Result<(), Error> {
    require_none(
        &(slots & &map.held_by_others(journal, planned.next_generation())),
        "were assigned to another shard meanwhile: see `redoubt shards list`",
    )
}

/// Whether a move in any record involves `journal`.
pub(crate) fn is_in_move(map: &SlotMap, journal: &JournalName) -> bool {
    parties(map).any(|pair| pair.contains(&journal))
}

/// Returns the two shards of each recorded move. The first shard holds the record.
pub(crate) fn parties(map: &SlotMap) -> impl Iterator<Item = [&JournalName; 2]> {
    map.shards.iter().filter_map(|Shard { journal, record, .. }| {
        let target = record.outgoing.as_ref().map(|outgoing| &outgoing.target);
        let source = record.incoming.as_ref().map(|incoming| &incoming.source);
        Some([journal, target.or(source)?])
    })
}
