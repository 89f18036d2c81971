//! Finds the time on which most hosts agree, so that one wrong clock gives no entry a wrong time. This module is pure.
//!
//! The voters are this host's wall clock, the clock of each node, and the time that has really passed since a majority of the nodes last
//! agreed. The own clock counts as right while it stays within [`CLOCK_DIFFERENCE_MAX`] of the winner.

use redoubt_types::limits::CLOCK_DIFFERENCE_MAX;
use redoubt_types::{BootTime, WallTime};
use std::collections::BTreeMap;
use std::time::Duration;

/// The milliseconds by which a wall clock is ahead of this host's boot-time clock. Only a jump changes it much.
type Lead = i64;

pub(crate) fn lead(wall: WallTime, now: BootTime) -> Lead {
    (wall.ms() as i64).wrapping_sub(now.since_boot().as_millis() as i64)
}

fn agree(a: Lead, b: Lead) -> bool {
    Duration::from_millis(a.abs_diff(b)) <= CLOCK_DIFFERENCE_MAX
}

/// The last readings of the clocks.
#[derive(Debug, Default)]
pub(crate) struct CommonTime {
    nodes: BTreeMap<usize, Lead>,
    winner: Option<Lead>,
    /// Whether a majority of the nodes has ever agreed with the winner. Only then does the winner vote.
    pub(crate) is_confirmed: bool,
    /// Whether `Client::follow_clocks` runs.
    pub(crate) is_followed: bool,
}

impl CommonTime {
    /// Records the clock of one of `count` nodes, or its silence, and chooses the winner again.
    pub(crate) fn record(&mut self, (node, count): (usize, usize), clock: Option<Lead>, own: Lead) {
        self.nodes.remove(&node);
        self.nodes.extend(clock.map(|clock| (node, clock)));
        let previous = self.winner.filter(|_| self.is_confirmed);
        let nodes_for =
            |lead: Lead| Vec::from_iter(self.nodes.values().copied().filter(|it| agree(*it, lead)));
        // A node on this host has the same clock, so several nodes win a tie against the own clock.
        let support = |lead: &Lead| {
            let nodes = nodes_for(*lead).len();
            let [is_previous, is_own] = [previous, Some(own)].map(|it| it.is_some_and(|it| agree(it, *lead)));
            (
                nodes + usize::from(is_previous) + usize::from(is_own),
                is_previous,
                nodes > 1,
                is_own,
            )
        };
        let candidates = self.nodes.values().copied().chain([own]).chain(previous);
        let best = candidates.max_by_key(support).unwrap_or(own);
        let mut agreeing = nodes_for(best);
        agreeing.sort_unstable();
        self.winner = Some(agreeing.get(agreeing.len() / 2).copied().unwrap_or(best));
        self.is_confirmed |= 2 * agreeing.len() > count;
    }

    pub(crate) fn correct(&self, wall: WallTime, now: BootTime) -> WallTime {
        let own = lead(wall, now);
        match self.winner.filter(|winner| !agree(*winner, own)) {
            Some(winner) => WallTime::from_ms(wall.ms().saturating_add_signed(winner.wrapping_sub(own))),
            None => wall,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR: i64 = 365 * 86_400_000;
    const SILENT: i64 = i64::MIN;

    /// Each round gives the errors of the own clock and of the nodes' clocks. Returns the error of an entry's time after each round.
    fn errors(rounds: &[(i64, &[i64])]) -> Vec<i64> {
        let (mut time, truth) = (CommonTime::default(), 50 * YEAR);
        let run = |(own, nodes): &(i64, &[i64])| {
            for (node, error) in nodes.iter().enumerate() {
                let clock = (*error != SILENT).then(|| truth + error);
                time.record((node, nodes.len()), clock, truth + own);
            }
            let stamp = time.correct(WallTime::from_ms((truth + own) as u64), BootTime::default());
            stamp.ms() as i64 - truth
        };
        rounds.iter().map(run).collect()
    }

    #[test]
    fn no_single_host_changes_the_time() {
        for wrong in [YEAR, -YEAR, 31_000] {
            for nodes in [&[0, 0, 0][..], &[wrong, 0, 0], &[0, 0, wrong], &[0, SILENT, 0]] {
                assert_eq!(errors(&[(wrong, nodes), (0, &[0; 3])]), [0, 0], "{nodes:?}");
            }
            assert_eq!(errors(&[(0, &[0; 3]), (wrong, &[wrong, 0, SILENT])]), [0, 0]);
            assert_eq!(errors(&[(0, &[0; 3]), (wrong, &[SILENT; 3])]), [0, 0]);
            assert_eq!(errors(&[(0, &[wrong, 0, SILENT])]), [0]);
            assert_eq!(errors(&[(0, &[0]), (wrong, &[0]), (0, &[wrong])]), [0; 3]);
        }
        assert_eq!(
            errors(&[(25_000, &[25_000, 0, 0]), (50_000, &[50_000, 0, 0])]),
            [25_000, 0]
        );
    }

    #[test]
    fn the_time_follows_a_correction_of_all_clocks() {
        assert_eq!(errors(&[(YEAR, &[YEAR; 3]), (0, &[0; 3])]), [YEAR, 0]);
        assert_eq!(errors(&[(YEAR, &[YEAR]), (0, &[0])]), [YEAR, 0]);
        assert_eq!(errors(&[(YEAR, &[SILENT; 3]), (0, &[SILENT; 3])]), [YEAR, 0]);
    }
}
