//! Finds the *fork*: the offset up to which a saved server and the journal have the same history. This module is pure.
//!
//! ```text
//! the saved server:  ── replid X ────────────────────── lost writes ──▶ the file's offset
//! the journal:       ── replid X ─────────── fork ───── replid Y ─────▶ the tail
//! ```
//!
//! If the lineage has the file's replid, the fork is where that replid ends. Otherwise the file is from a master that the journal never
//! heard of. The proxy then puts the master's former replid into the file's name. If that fails too, the user must name the fork.
//!
//! A named fork may be wrong, so no message suggests one. With too early an offset, a key that was created before the real fork looks like a
//! lost write. With too late an offset, the journal's own writes look like changes that the saved server has undone. `touched` guards both.

use redoubt_types::{ClusterId, Lineage, Offset, ReplId};

/// The reason to believe in a fork.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    /// The replids prove it.
    Replids,
    /// The user has named the offset at which a master began. The first master after a recovery begins at the fork.
    NamedStart,
    /// The user has named any other offset.
    Named,
}

impl Evidence {
    /// Distrusts a master's start after the recovery of the journal `cluster`. The recovery has split the history before that offset.
    pub(super) fn after_recovery(self, fork: Offset, cluster: ClusterId, lineage: &Lineage) -> Evidence {
        let recovered = lineage.recovered_in(cluster);
        match recovered.and_then(|replid| lineage.end_of(&replid, fork)) {
            Some(split) if self == Evidence::NamedStart && split < fork => Evidence::Named,
            _ => self,
        }
    }
}

/// Returns the fork of the file `name`, which was saved at offset `at` under `replid`. `named` is the user's choice.
///
/// # Errors
/// When there is no fork, or it is unknown. The text continues a sentence that begins with the file's name.
pub(super) fn of_file(
    (lineage, tail): (&Lineage, Offset),
    (name, replid, at): (&str, ReplId, Offset),
    named: Option<Offset>,
) -> Result<(Offset, Evidence), String> {
    let proven = lineage
        .end_of(&replid, tail)
        .or_else(|| lineage.fork_in_name(name, tail));
    let unknown = || {
        format!(
            "has the replication id {replid}, which the journal has never had, so it may be from another cluster or journal. If a \
             recovery has split this journal, pass --saved a file with `-after-` in its name, or the data directory of a node of the other cluster instead. Or pass --to-offset \
             with the offset from the line `the journal ends at offset …` of that `redoubt recover`. If the file has no history in \
             common with this journal, pass --to-offset 0"
        )
    };
    settle(lineage, at, proven, named)?.ok_or_else(unknown)
}

/// Like [`of_file`], for the journal of another cluster.
pub(super) fn of_journal(
    (lineage, tail): (&Lineage, Offset),
    (other, at): (&Lineage, Offset),
    named: Option<Offset>,
) -> Result<(Offset, Evidence), String> {
    let is_related = lineage.steps().next() == other.steps().next();
    let proven = is_related.then(|| lineage.shared_end(tail, (other, at)));
    let unknown = "shares no history with the journal, so it may be from another deployment. If the journal was created again after a \
                   recovery, pass --to-offset 0";
    settle(lineage, at, proven, named)?.ok_or_else(|| unknown.to_owned())
}

/// Compares the `proven` and the `named` fork of a history that ends at `at`. Returns `None` if there is neither.
fn settle(
    lineage: &Lineage,
    at: Offset,
    proven: Option<Offset>,
    named: Option<Offset>,
) -> Result<Option<(Offset, Evidence)>, String> {
    let (fork, evidence) = match (proven, named) {
        (Some(end), Some(named)) if named != end && at > end => {
            return Err(format!(
                "leaves the journal's history at offset {end}, not at {named}: name no moment"
            ));
        }
        (Some(end), _) => (end, Evidence::Replids),
        (None, Some(named)) if lineage.steps().any(|step| step.from == named) => {
            (named, Evidence::NamedStart)
        }
        (None, Some(named)) => (named, Evidence::Named),
        (None, None) => return Ok(None),
    };
    if at <= fork {
        return Err(format!(
            "ends at offset {at}, and the journal has its history up to {fork}. So it holds no lost write, and would only bring older \
             values back. To go back to that state, pass --to-offset {at} without --saved"
        ));
    }
    Ok(Some((fork, evidence)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::{Epoch, LineageStep};

    fn id(number: u8) -> ReplId {
        ReplId::from_random([number; 20])
    }

    /// Each step has a replid's number and its start.
    fn lineage(steps: &[(u8, u64)]) -> Lineage {
        let step = |(number, from): &(u8, u64)| LineageStep {
            replid: id(*number),
            from: Offset::new(*from),
            epoch: Epoch::new(u64::from(*number)),
        };
        Lineage::from_steps(&Vec::from_iter(steps.iter().map(step))).unwrap()
    }

    const STEPS: [(u8, u64); 3] = [(1, 0), (2, 100), (3, 200)];
    const TAIL: Offset = Offset::new(300);

    fn fork_of(name: &str, replid: u8, at: u64, named: Option<u64>) -> Result<(u64, Evidence), String> {
        let file = (name, id(replid), Offset::new(at));
        let (fork, evidence) = of_file((&lineage(&STEPS), TAIL), file, named.map(Offset::new))?;
        Ok((fork.get(), evidence))
    }

    fn fork(replid: u8, at: u64, named: Option<u64>) -> Result<(u64, Evidence), String> {
        fork_of("dump.rdb", replid, at, named)
    }

    #[test]
    fn a_known_replid_forks_where_it_ends() {
        assert_eq!(fork(1, 250, None), Ok((100, Evidence::Replids)));
        assert_eq!(fork(1, 250, Some(100)), Ok((100, Evidence::Replids)));
        assert_eq!(fork(3, 301, None), Ok((300, Evidence::Replids)));
        assert!(fork(1, 250, Some(200)).unwrap_err().contains("at offset 100"));
        for (replid, at) in [(1, 100), (2, 50), (3, 300)] {
            assert!(fork(replid, at, None).unwrap_err().contains("no lost write"));
        }
    }

    #[test]
    fn an_unknown_replid_needs_an_ancestor_or_a_named_fork() {
        assert!(fork(9, 150, None).unwrap_err().contains("has never had"));
        assert!(fork(9, 150, Some(200)).unwrap_err().contains("no lost write"));
        assert_eq!(fork(9, 150, Some(100)), Ok((100, Evidence::NamedStart)));
        assert_eq!(fork(9, 150, Some(120)), Ok((120, Evidence::Named)));
        let name = format!("aside{}.rdb", id(2).as_ancestor_in_name(Offset::new(120)));
        assert_eq!(fork_of(&name, 9, 150, None), Ok((120, Evidence::Replids)));
        assert!(
            fork_of(&name, 9, 150, Some(0))
                .unwrap_err()
                .contains("at offset 120")
        );
    }

    #[test]
    fn a_masters_start_after_the_recovery_is_no_evidence() {
        let (cluster, all) = (ClusterId::new([1; 16]), lineage(&STEPS));
        let recovered = cluster.recovered_from(&lineage(&STEPS[..1]));
        let evidence = |fork, cluster| Evidence::NamedStart.after_recovery(Offset::new(fork), cluster, &all);
        assert_eq!(evidence(100, recovered), Evidence::NamedStart);
        assert_eq!(evidence(200, recovered), Evidence::Named);
        assert_eq!(evidence(200, cluster), Evidence::NamedStart);
    }

    #[test]
    fn another_journal_forks_where_the_lineages_part() {
        let fork = |steps: &[(u8, u64)], named: Option<Offset>| {
            of_journal(
                (&lineage(&STEPS), TAIL),
                (&lineage(steps), Offset::new(500)),
                named,
            )
        };
        let two_masters_later = [(1, 0), (2, 100), (8, 120), (9, 400)];
        assert_eq!(
            fork(&two_masters_later, None),
            Ok((Offset::new(120), Evidence::Replids))
        );
        assert!(fork(&[(7, 0)], None).unwrap_err().contains("shares no history"));
        assert_eq!(
            fork(&[(7, 0)], Some(Offset::ZERO)),
            Ok((Offset::ZERO, Evidence::NamedStart))
        );
    }
}
