//! Finds the *fork*: the offset up to which a saved server and the journal have the same history. This module is pure.
//!
//! ```text
//! the saved server:  ── replid X ────────────────────── lost writes ──▶ the file's offset
//! the journal:       ── replid X ─────────── fork ───── replid Y ─────▶ the tail
//! ```
//!
//! If the lineage has the file's replid, the fork is where that replid ends. Otherwise the file is from a master that the recovered node
//! never heard of, or from another cluster. The journal does not record the offset of a recovery, so the user must name the fork. The first master
//! after a recovery begins a new replid, so only the start of a replid can be the fork. A later offset would be dangerous: the writes
//! between the real fork and that offset would look like changes that the saved server has undone.

use redoubt_types::{Lineage, Offset, ReplId};
use std::collections::BTreeSet;

/// The most offsets that a message offers.
const OFFERS_MAX: usize = 5;

/// Returns the fork of a file that was saved at offset `at` under `replid`. `named` is the user's choice.
///
/// # Errors
/// When there is no fork, or it is unknown. The text continues a sentence that begins with the file's name.
pub(super) fn find(
    (lineage, tail): (&Lineage, Offset),
    (replid, at): (ReplId, Offset),
    named: Option<Offset>,
) -> Result<Offset, String> {
    let starts = BTreeSet::from_iter(lineage.steps().map(|step| step.from));
    let fork = match (lineage.end_of(&replid, tail), named) {
        (Some(end), Some(named)) if named != end && at > end => {
            return Err(format!(
                "leaves the journal's history at offset {end}, not at {named}: name no moment"
            ));
        }
        (Some(end), _) => end,
        (None, Some(named)) if starts.contains(&named) => named,
        (None, _) => {
            let offers = starts.range(..at).rev().take(OFFERS_MAX);
            let offers = Vec::from_iter(offers.map(Offset::to_string)).join(", ");
            return Err(format!(
                "has the replication id {replid}, which the journal has never had, so it may be from another cluster or journal. If it is \
                 this journal's server from before a recovery, pass --to-offset with the offset at which `redoubt recover` said that the \
                 log ends. It must be an offset at which a master began: [{offers}], newest first"
            ));
        }
    };
    if at <= fork {
        return Err(format!(
            "ends at offset {at}, and the journal has its history up to {fork}. So it holds no lost write, and would only bring older \
             values back. To go back to that state, pass --to-offset {at} without --saved"
        ));
    }
    Ok(fork)
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::{Epoch, LineageStep};

    fn id(number: u8) -> ReplId {
        ReplId::from_random([number; 20])
    }

    /// Replid 1 ends at offset 100, replid 2 at 200, and replid 3 at the tail, 300.
    fn fork(replid: u8, at: u64, named: Option<u64>) -> Result<u64, String> {
        let step = |number: u8| LineageStep {
            replid: id(number),
            from: Offset::new(u64::from(number - 1) * 100),
            epoch: Epoch::new(u64::from(number)),
        };
        let lineage = Lineage::from_steps(&[step(1), step(2), step(3)]).unwrap();
        let journal = (&lineage, Offset::new(300));
        find(journal, (id(replid), Offset::new(at)), named.map(Offset::new)).map(Offset::get)
    }

    #[test]
    fn a_known_replid_forks_where_it_ends() {
        assert_eq!(fork(1, 250, None), Ok(100));
        assert_eq!(fork(1, 250, Some(100)), Ok(100));
        assert_eq!(fork(3, 301, None), Ok(300));
        assert!(fork(1, 250, Some(200)).unwrap_err().contains("at offset 100"));
        for (replid, at) in [(1, 100), (2, 50), (3, 300)] {
            assert!(fork(replid, at, None).unwrap_err().contains("no lost write"));
        }
    }

    #[test]
    fn an_unknown_replid_needs_the_start_of_a_master() {
        assert!(fork(9, 150, None).unwrap_err().contains("[100, 0]"));
        assert!(fork(9, 150, Some(120)).unwrap_err().contains("[100, 0]"));
        assert!(fork(9, 150, Some(200)).unwrap_err().contains("no lost write"));
        assert_eq!(fork(9, 150, Some(100)), Ok(100));
    }
}
