//! Says what must hold in every state of a world with two regions.

use super::state::{Region, Role, World, bits};

pub(super) fn find_violation(world: &World) -> Option<&'static str> {
    let lacks_a_write = |held: u8| world.acknowledged & !held != 0;
    for (own, remote) in pairs(world) {
        let (role, held) = (own.record.role, bits(&own.stream));
        let follows = role == Role::Mirror && remote.record.leads() && remote.record.rank == own.record.rank;
        let checks = [
            (
                follows && !remote.stream.starts_with(&own.stream),
                "a mirror holds a write that its source lacks",
            ),
            (
                own.fenced_at.is_some_and(|at| at != own.stream.len()),
                "a fenced journal commits a write",
            ),
            (
                lacks_a_write(held | bits(&remote.stream) | world.saved),
                "an acknowledged write is destroyed",
            ),
            (
                follows && lacks_a_write(bits(&remote.stream) | world.saved),
                "a rejoin has not saved a write",
            ),
        ];
        let checks_without_force = [
            (
                role == Role::Source && lacks_a_write(held),
                "a switch loses a write",
            ),
            (own.has_lease && lacks_a_write(held), "a read is stale"),
            (role == Role::Fenced, "a switch fences a journal"),
        ];
        let mut all = checks
            .iter()
            .chain(checks_without_force.iter().filter(|_| !world.was_forced));
        if let Some((_, violation)) = all.find(|(is_violated, _)| *is_violated) {
            return Some(violation);
        }
    }
    None
}

/// Whether one source serves, and its mirror has caught up. Every state must have a path to such a state.
pub(super) fn is_settled(world: &World) -> bool {
    pairs(world).into_iter().any(|(source, mirror)| {
        (source.record.role, mirror.record.role) == (Role::Source, Role::Mirror)
            && source.has_lease
            && source.record.rank == mirror.record.rank
            && source.stream[..] == mirror.stream[..]
    })
}

fn pairs(world: &World) -> [(&Region, &Region); 2] {
    let [first, second] = &world.regions;
    [(first, second), (second, first)]
}
