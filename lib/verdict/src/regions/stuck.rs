//! Names the states of two regions that only an administrator can end. Both regions' remedies begin with the same step.

use super::commands::Commands;
use super::commands::Side::{self, Here, There};
use crate::{Facts, Kind, Problem};
use redoubt_client::NodeStatus;
use redoubt_types::RegionRole::{Fenced, Source, Yielded};
use redoubt_types::{Offset, RegionState, RegionStatus};

/// One node's knowledge is enough, because the leader may be cut off from the other region.
pub(super) fn two_writers(facts: &Facts<'_>, leader: &NodeStatus) -> Option<Problem> {
    fn status_of(node: &NodeStatus) -> Option<&RegionStatus> {
        node.vitals
            .region
            .as_ref()
            .or(node.vitals.unpaired_region.as_ref())
    }
    let of_leader = status_of(leader).map(|it| &it.own);
    let statuses = facts.statuses().filter_map(status_of);
    let mut current = statuses.filter(|it| of_leader.is_none_or(|own| own.revision == it.own.revision));
    let named = current.find_map(|it| Some((it, it.rival.as_ref()?)));
    let (status, rival) = named.or_else(|| {
        leader
            .vitals
            .region
            .as_ref()
            .and_then(|it| Some((it, unnamed_rival(it)?)))
    })?;
    let message = "Both regions take writes, and neither copies the other's.";
    // The remote endpoints lead to a new mirror, so only the rival can act.
    if status.answering_remote().is_some_and(|it| it.role != Source) {
        let remedy = "A former mirror of this journal was promoted. Follow `redoubt health` in that region.";
        return Some(Problem::new(Kind::TwoWriters, message, remedy));
    }
    // A journal that has a third journal as its partner may be unable to reach this one.
    let has_other_partner = status.own.partner.is_some() && status.relative.is_some();
    let own_order = (has_other_partner, status.own.rank, status.own.tail);
    let run = Commands::new(facts, status);
    let (loser, winner, kept) = match own_order < (rival.has_other_partner, rival.rank, rival.tail) {
        true => (Here, There, "the other"),
        false => (There, Here, "this"),
    };
    let remedy = format!(
        "To keep {kept} region, send all clients to it, and run {}. That saves the writes that it lacks, and ends the split. For the \
         opposite choice, run {}. The region that gives up must reach the other one. To keep two independent journals, run {} in both regions.",
        run.give_up(loser),
        run.give_up(winner),
        run.keep_both()
    );
    Some(Problem::new(Kind::TwoWriters, message, remedy))
}

/// A follower's own state may be outdated, so only a leader's reading counts.
fn unnamed_rival(status: &RegionStatus) -> Option<&RegionState> {
    let has_left = |it: &&RegionState| it.role == Source && it.partner.is_none() && it.tail > Offset::ZERO;
    let serves = status.own.role == Source && !status.is_replaced;
    status.answering_remote().filter(|_| serves).filter(has_left)
}

/// Checks a journal that has a partner. The result replaces the pair's other problems, whose remedies would not work.
pub(super) fn problem(run: &Commands, status: &RegionStatus) -> Option<Problem> {
    let (own, partner) = (&status.own, status.answering_remote());
    let other = partner.or(status.relative.as_ref())?;
    let is_pair = partner.is_some_and(|it| it.partner.is_some());
    Some(match (own.role, other.role) {
        (Source, Source) => return None,
        (Source, _) if partner.is_none() => Problem::new(
            Kind::MirrorLags,
            "The mirror was recovered, so it has another cluster id, and copies nothing.",
            format!(
                "Run {} here, and then {}.",
                run.remove(Here),
                run.add_other_journal()
            ),
        ),
        (Source, _) if !is_pair => recovered_source(run, Kind::MirrorLags, There),
        (_, Source) if partner.is_none() => recovered_source(run, Kind::NoSource, Here),
        (Source, _) | (_, Source) if status.has_diverged => diverged(run, Kind::MirrorLags, own, other),
        (_, Source) if !is_pair && other.rank < own.rank => diverged(run, Kind::NoSource, own, other),
        // A fenced journal first saves its writes.
        (role, Source) if !is_pair && role != Fenced => removed(run, own, other),
        (Source, _) | (_, Source) => return None,
        _ if !is_pair || !(own.role.leads() || other.role.leads()) => no_leader(run, own, other),
        _ if status.has_diverged => diverged(run, Kind::NoSource, own, other),
        (Yielded, Fenced) => Problem::new(
            Kind::NoSource,
            "A switch has begun, but the other region is fenced, so no region takes writes.",
            format!("Run {}. The switch then finishes by itself.", run.rejoin(There)),
        ),
        _ => return None,
    })
}

fn recovered_source(run: &Commands, kind: Kind, mirror: Side) -> Problem {
    let remedy = format!(
        "To keep the source's data, run {}, which saves the mirror's other writes. To keep the mirror's data, run {}, and then promote \
         the mirror.",
        run.give_up(mirror),
        run.remove(Side::here_if(mirror == There))
    );
    Problem::new(
        kind,
        "The source was recovered, so the mirror copies nothing. The mirror may have writes that the source lacks.",
        remedy,
    )
}

fn diverged(run: &Commands, kind: Kind, own: &RegionState, other: &RegionState) -> Problem {
    let is_mirror = other.role == Source || !own.role.leads();
    let (mirror, source) = (Side::here_if(is_mirror), Side::here_if(!is_mirror));
    let remedy = format!(
        "To keep the source's data, run {}, which saves the mirror's other writes. To keep the mirror's data, stop the source's nodes, and \
         run {}. Then start those nodes, and run {}, which saves the source's later writes.",
        run.give_up(mirror),
        run.promote(mirror, if is_mirror { own } else { other }),
        run.give_up(source)
    );
    let message = "The source lacks writes that the mirror has, so the mirror copies nothing. The source's disks may be from a snapshot.";
    Problem::new(kind, message, remedy)
}

pub(super) fn removed(run: &Commands, own: &RegionState, source: &RegionState) -> Problem {
    let (add, promote) = (run.add_this_journal(), run.promote(Here, own));
    let (message, steps) = match source.has_other_partner {
        true => (
            "The source has another mirror, or knows this journal by its cluster id from before a recovery.",
            format!("{}, and then {add}", run.remove(There)),
        ),
        false => ("The source does not have this journal as its mirror.", add),
    };
    let remedy = match own.role {
        Fenced => format!("After the rejoin, run {steps}."),
        _ => format!("To make it the mirror again, run {steps}. To let it serve by itself, run {promote}."),
    };
    Problem::new(Kind::NoSource, message, remedy)
}

/// The journal that has yielded, or else the one with the higher rank, has the later writes.
fn no_leader(run: &Commands, own: &RegionState, other: &RegionState) -> Problem {
    let order = |it: &RegionState| (it.role == Yielded, it.rank, it.tail);
    let promote = match order(own) >= order(other) {
        true => run.promote(Here, own),
        false => run.promote(There, other),
    };
    Problem::new(
        Kind::NoSource,
        "Neither journal is the source. One of them may have been recovered, or its disks may be from a snapshot.",
        format!("Run {promote}. The other journal keeps its writes until its rejoin."),
    )
}
