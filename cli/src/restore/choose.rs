//! Chooses among the archives that one place holds under the same name. This module is pure.
//!
//! A deployment that replaces a lost one archives to the same place. So the archives fall into *eras*, which follow each other in time. An
//! era has one deployment, unless two ran at once.

use crate::args::To;
use redoubt_archive::{Overview, Span};
use redoubt_types::{ClusterId, JournalName, ReplId, WallTime};

/// The signs by which the target's own archives are known.
#[derive(Clone, Debug, Default)]
pub(crate) struct Own {
    pub(crate) clusters: Vec<ClusterId>,
    pub(crate) replids: Vec<ReplId>,
}

impl Own {
    fn has_written(&self, last: &Span) -> bool {
        let mut steps = last.lineage.steps();
        self.clusters.contains(&last.cluster) || steps.any(|step| self.replids.contains(&step.replid))
    }
}

/// The archive that the user wants.
pub(super) enum Wish {
    /// The newest, but not the target's own if there is another.
    Latest(Own),
    /// The target's own.
    Own(Own),
    /// The one that was being written at this time, or else the last before it.
    At(WallTime),
    /// An offset or a txid exists in every archive, so it can't choose.
    TheOnly,
}

impl Wish {
    /// `replids` are those of the target.
    pub(super) fn of(to: To, replids: Vec<ReplId>) -> Self {
        let clusters = Vec::new();
        match to.to_time {
            Some(time) => Wish::At(time),
            None if to.latest => Wish::Latest(Own { clusters, replids }),
            None => Wish::TheOnly,
        }
    }
}

/// The result of a choice. Both lists keep their order.
pub(super) struct Choice {
    pub(super) chosen: Vec<Overview>,
    pub(super) ignored: Vec<Overview>,
    /// Whether an earlier deployment was ignored. The chosen one may be its replacement, and may never have got its data.
    pub(super) follows_another: bool,
}

/// Returns the archives that fit `wish`.
pub(super) fn among(all: &[Overview], wish: &Wish) -> Choice {
    let periods = Vec::from_iter(all.iter().map(|found| Period {
        journal: found.last.journal.clone(),
        since: own_start(found, all),
        until: found.last.captured,
        is_own: matches!(wish, Wish::Latest(own) | Wish::Own(own) if own.has_written(&found.last)),
        is_abandoned: is_abandoned(found, all),
    }));
    let indexes = choose(&periods, wish);
    let since = indexes.iter().map(|index| periods[*index].since).min();
    let is_earlier = |period: &Period| !period.is_own && !period.is_abandoned && Some(period.since) < since;
    let (mut chosen, mut ignored) = (Vec::new(), Vec::new());
    for (index, found) in all.iter().enumerate() {
        match indexes.contains(&index) {
            true => chosen.push(found.clone()),
            false => ignored.push(found.clone()),
        }
    }
    Choice {
        chosen,
        ignored,
        follows_another: !matches!(wish, Wish::Own(_)) && periods.iter().any(is_earlier),
    }
}

/// Whether the journal of an archive has rejoined another region since. Such an archive may have writes that the promotion has lost.
fn is_abandoned(found: &Overview, all: &[Overview]) -> bool {
    all.iter()
        .any(|later| later.last.cluster.is_rejoin_of(found.last.cluster))
}

/// Returns when an archive's own era begins. The archive of a recovered journal repeats the history of its predecessor.
fn own_start(found: &Overview, all: &[Overview]) -> WallTime {
    let last = &found.last;
    if last.lineage.recovered_in(last.cluster).is_none() {
        return found.since;
    }
    let is_predecessor = |other: &&Span| {
        let is_shared = |replid| last.lineage.steps().any(|step| step.replid == replid);
        other.captured < last.captured && other.lineage.steps().any(|step| is_shared(step.replid))
    };
    let predecessors = all.iter().map(|other| &other.last).filter(is_predecessor);
    let ends = predecessors.map(|other| WallTime::from_ms(other.captured.ms() + 1));
    ends.fold(found.since, WallTime::max)
}

/// The time that one archive covers.
struct Period {
    journal: JournalName,
    since: WallTime,
    until: WallTime,
    is_own: bool,
    is_abandoned: bool,
}

/// Returns the indexes of the periods that fit `wish`. Several with one name mean that the user must choose.
fn choose(periods: &[Period], wish: &Wish) -> Vec<usize> {
    let counts = |period: &Period| !period.is_abandoned || matches!(wish, Wish::TheOnly);
    let has_others = periods.iter().any(|period| !period.is_own && counts(period));
    let indexes = (0..periods.len()).filter(|index| match wish {
        _ if !counts(&periods[*index]) => false,
        Wish::Own(_) => periods[*index].is_own,
        _ => !has_others || !periods[*index].is_own,
    });
    let mut eras = eras(periods, indexes.collect());
    match wish {
        Wish::TheOnly | Wish::Own(_) => eras.concat(),
        Wish::Latest(_) => eras.pop().unwrap_or_default(),
        Wish::At(time) => {
            let begun = eras.iter().rposition(|era| periods[era[0]].since <= *time);
            let era = eras.into_iter().nth(begun.unwrap_or(0)).unwrap_or_default();
            let covers = |index: &usize| (periods[*index].since..=periods[*index].until).contains(time);
            let covering = Vec::from_iter(era.iter().copied().filter(covers));
            // The shards of a dataset are all needed, even those that were added or removed at another time.
            let has_one_name = era
                .iter()
                .all(|index| periods[*index].journal == periods[era[0]].journal);
            if has_one_name && !covering.is_empty() {
                covering
            } else {
                era
            }
        }
    }
}

/// Divides the periods into eras, oldest first. An era ends at a time that no archive covers, if a name appears on both sides.
fn eras(periods: &[Period], mut indexes: Vec<usize>) -> Vec<Vec<usize>> {
    indexes.sort_by_key(|index| periods[*index].since);
    let mut overlapping = Vec::<Vec<usize>>::new();
    for index in indexes {
        match overlapping.last_mut() {
            Some(run)
                if run
                    .iter()
                    .any(|other| periods[*other].until >= periods[index].since) =>
            {
                run.push(index)
            }
            _ => overlapping.push(vec![index]),
        }
    }
    let mut eras = Vec::<Vec<usize>>::new();
    for run in overlapping {
        let is_in_run = |earlier: &usize| {
            run.iter()
                .any(|later| periods[*later].journal == periods[*earlier].journal)
        };
        match eras.last_mut() {
            Some(era) if !era.iter().any(is_in_run) => era.extend(&run),
            _ => eras.push(run.clone()),
        }
    }
    eras
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Chooses among archives with a name, a start and an end. Those from index `own` on are the target's.
    fn chosen(archives: &[(&str, u64, u64)], own: usize, wish: &Wish) -> Vec<usize> {
        let periods = archives
            .iter()
            .enumerate()
            .map(|(index, (name, since, until))| Period {
                journal: JournalName::parse(name).unwrap(),
                since: WallTime::from_ms(*since),
                until: WallTime::from_ms(*until),
                is_own: index >= own,
                is_abandoned: false,
            });
        choose(&Vec::from_iter(periods), wish)
    }

    fn at(ms: u64) -> Wish {
        Wish::At(WallTime::from_ms(ms))
    }

    #[test]
    fn the_latest_is_the_last_cluster_besides_the_target() {
        let (latest, in_turn) = (
            Wish::Latest(Own::default()),
            [("a", 10, 20), ("a", 30, 40), ("a", 50, 60)],
        );
        assert_eq!(chosen(&in_turn, 3, &latest), [2]);
        assert_eq!(chosen(&in_turn, 2, &latest), [1]);
        assert_eq!(chosen(&in_turn[..1], 0, &latest), [0]);
        assert_eq!(chosen(&in_turn, 3, &Wish::TheOnly), [0, 1, 2]);
        let at_once = [("a", 1, 2), ("a", 10, 40), ("a", 30, 60)];
        assert_eq!(chosen(&at_once, 3, &latest), [1, 2]);
        assert_eq!(chosen(&at_once, 2, &latest), [1]);
        assert_eq!(chosen(&at_once, 2, &Wish::Own(Own::default())), [2]);
        assert!(chosen(&at_once, 3, &Wish::Own(Own::default())).is_empty());
    }

    #[test]
    fn a_stream_that_a_rejoin_has_abandoned_is_never_chosen() {
        for is_target in [false, true] {
            let periods = [true, false].map(|is_abandoned| Period {
                journal: JournalName::default(),
                since: WallTime::from_ms(10),
                until: WallTime::from_ms(20),
                is_own: is_target && !is_abandoned,
                is_abandoned,
            });
            assert_eq!(choose(&periods, &Wish::Latest(Own::default())), [1]);
            assert_eq!(choose(&periods, &at(15)), [1]);
        }
    }

    #[test]
    fn a_time_chooses_the_cluster_that_ran_then_or_before() {
        let archives = [("a", 10, 20), ("a", 30, 50), ("a", 40, 60)];
        for (time, expected) in [
            (5, vec![0]),
            (25, vec![0]),
            (35, vec![1]),
            (45, vec![1, 2]),
            (55, vec![2]),
        ] {
            assert_eq!(chosen(&archives, 3, &at(time)), expected, "{time}");
        }
    }

    #[test]
    fn the_shards_of_one_dataset_stay_together() {
        let latest = Wish::Latest(Own::default());
        let two_datasets = [("d-1", 10, 11), ("d-2", 12, 13), ("d-1", 20, 21), ("d-2", 22, 23)];
        assert_eq!(chosen(&two_datasets, 4, &latest), [2, 3]);
        assert_eq!(chosen(&two_datasets, 2, &latest), [0, 1]);
        assert_eq!(chosen(&two_datasets, 4, &at(11)), [0, 1]);
        let reused_number = [("d-1", 10, 90), ("d-2", 11, 20), ("d-2", 30, 90)];
        assert_eq!(chosen(&reused_number, 3, &latest), [0, 1, 2]);
    }
}
