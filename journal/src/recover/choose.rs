//! Picks the surviving data directory that has lost the fewest writes. This module is pure.

use super::Survivor;
use std::cmp::Reverse;

/// Elections alone never make two terms of one cluster differ by this much. A recovery always raises the term by more
/// ([`super::TERM_GAP`]).
const ELECTIONS_MAX: u64 = 1 << 20;

/// Returns the index of the survivor whose log goes furthest. That log has every acknowledged write that any survivor has. If several logs
/// go equally far, the first of those survivors is chosen.
///
/// # Errors
/// When the list is empty, or the logs belong to different clusters and so can't be compared.
pub fn furthest(survivors: &[Survivor]) -> Result<usize, String> {
    let Some(first) = survivors.first() else {
        return Err("no data directory was given to recover from".to_owned());
    };
    if let Some(other) = survivors.iter().find(|s| !is_same_cluster(s, first)) {
        return Err(format!(
            "{} belongs to cluster {}, and {} to cluster {}: only directories of one cluster can be compared",
            first.name, first.cluster, other.name, other.cluster
        ));
    }
    let best = (0..survivors.len()).min_by_key(|at| Reverse(survivors[*at].end));
    Ok(best.unwrap_or_default())
}

/// Whether both logs belong to one cluster. Equal cluster ids are not required, because after an interrupted recovery a node has the new
/// cluster id but still its old log. Two logs therefore also match if they began in the same cluster and their last terms differ by less
/// than `ELECTIONS_MAX`. A larger difference means that one log comes from a finished recovery.
fn is_same_cluster(a: &Survivor, b: &Survivor) -> bool {
    let is_interrupted_recovery = || {
        let same_origin = a.began_as.is_some() && a.began_as == b.began_as;
        same_origin && a.end.term.abs_diff(b.end.term) < ELECTIONS_MAX
    };
    a.cluster == b.cluster || is_interrupted_recovery()
}

#[cfg(test)]
mod tests {
    use super::super::{LogEnd, TERM_GAP, WriteRate};
    use super::*;
    use crate::admission::Position;
    use redoubt_types::{ClusterId, NodeId};

    fn survivor(cluster: u8, term: u64, index: u64) -> Survivor {
        Survivor {
            name: "n".to_owned(),
            node: NodeId::new(1).unwrap(),
            cluster: ClusterId::new([cluster; 16]),
            began_as: Some(ClusterId::new([cluster; 16])),
            end: LogEnd { term, index },
            committed_end: 0,
            position: Position::default(),
            committed: Position::default(),
            captured: None,
            pace: WriteRate::default(),
            members: Vec::new(),
            lacks_base: None,
            damage: Vec::new(),
            catalog: crate::catalog::Catalog::default(),
        }
    }

    #[test]
    fn a_later_term_goes_before_a_longer_log() {
        let furthest_of = |ends: &[(u64, u64)]| {
            let all: Vec<_> = ends.iter().map(|(t, i)| survivor(1, *t, *i)).collect();
            furthest(&all)
        };
        assert_eq!(furthest_of(&[(3, 10), (3, 12), (3, 11)]), Ok(1));
        // The longer log has records of term 3 that never reached a majority. Records of term 4 replaced them.
        assert_eq!(furthest_of(&[(3, 900), (4, 20)]), Ok(1));
        assert_eq!(furthest_of(&[(4, 20), (4, 20)]), Ok(0));
        assert!(furthest_of(&[]).is_err());
    }

    #[test]
    fn directories_of_two_clusters_are_not_compared() {
        let why = furthest(&[survivor(1, 3, 10), survivor(2, 3, 10)]).unwrap_err();
        assert!(why.contains("only directories of one cluster"), "{why}");
    }

    #[test]
    fn an_interrupted_recovery_is_comparable_but_a_finished_recovery_is_not() {
        let recovered = |term| Survivor {
            cluster: ClusterId::new([2; 16]),
            ..survivor(1, term, 11)
        };
        assert_eq!(furthest(&[recovered(3), survivor(1, 3, 10)]), Ok(0));
        assert_eq!(furthest(&[recovered(3), survivor(1, 4, 10)]), Ok(1));
        assert!(furthest(&[recovered(3 + TERM_GAP), survivor(1, 3, 10)]).is_err());
    }
}
