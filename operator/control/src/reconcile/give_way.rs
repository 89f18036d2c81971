//! Delays the handovers to a cell that has given way. Otherwise the operator would hand back to a preferred cell that can't serve, the cell
//! would give way again, and clients would suffer each time. This module is pure.
//!
//! A cell that has reported a fault waits 8.5 minutes, and an hour from the second time on. A cell that only gave its lease back may have
//! obeyed `redoubt failover`. It waits 2 s, and four times as long each further time. A restart of its container ends the wait.

use crate::observed::{JournalState, ObservedInstance};
use redoubt_types::BootTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause is this time, multiplied by four for each strike.
const PAUSE_UNIT: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(3600);
const STRIKES_FOR_A_FAULT: u32 = 5;
/// A fault explains the loss of the lease within this time.
const FAULT_AGE_MAX: Duration = Duration::from_secs(30);
const FORGET_AFTER: Duration = PAUSE_MAX.saturating_mul(2);

#[derive(Default)]
pub(super) struct GiveWays {
    /// The cell that served last, and when it last reported a fault.
    master: Option<(String, Option<BootTime>)>,
    cells: BTreeMap<String, GaveWay>,
}

struct GaveWay {
    incarnation: String,
    strikes: u32,
    at: BootTime,
}

impl GiveWays {
    /// Notices a change of the serving cell. `is_handing_over` says that the operator itself is causing one.
    pub(super) fn observe(&mut self, observed: &ObservedInstance, is_handing_over: bool, now: BootTime) {
        let incarnation = |name: &str| Some(&observed.container(name)?.report.incarnation);
        self.cells.retain(|name, gave_way| {
            now.since(gave_way.at) < FORGET_AFTER
                && incarnation(name).is_none_or(|new| *new == gave_way.incarnation)
        });
        let has_fault = observed.fault.is_some();
        if is_handing_over {
            self.master = None;
        } else if let JournalState::Found(journal) = &observed.journal
            && let Some(writer) = &journal.writer
            && let Some((former, strikes)) =
                self.note_writer(writer, has_fault, journal.released_by.as_deref(), now)
        {
            let incarnation = incarnation(&former).cloned().unwrap_or_default();
            self.add_strikes(former, incarnation, strikes, now);
        }
    }

    /// Returns the former master and its new strikes, if it has given way to `writer`.
    fn note_writer(
        &mut self,
        writer: &str,
        has_fault: bool,
        released_by: Option<&str>,
        now: BootTime,
    ) -> Option<(String, u32)> {
        let former = self.master.take_if(|(name, _)| name != writer);
        let (_, fault_at) = self.master.get_or_insert_with(|| (writer.to_owned(), None));
        *fault_at = has_fault.then_some(now).or(*fault_at);
        let (name, fault_at) = former?;
        match fault_at.is_some_and(|at| now.since(at) < FAULT_AGE_MAX) {
            true => Some((name, STRIKES_FOR_A_FAULT)),
            false => (released_by == Some(&name)).then_some((name, 1)),
        }
    }

    fn add_strikes(&mut self, cell: String, incarnation: String, strikes: u32, at: BootTime) {
        let strikes = strikes + self.cells.get(&cell).map_or(0, |earlier| earlier.strikes);
        self.cells.insert(
            cell,
            GaveWay {
                incarnation,
                strikes,
                at,
            },
        );
    }

    /// Whether the operator may hand over to `cell`.
    pub(super) fn allows(&self, cell: &str, now: BootTime) -> bool {
        self.cells.get(cell).is_none_or(|gave_way| {
            let pause = PAUSE_UNIT.saturating_mul(4_u32.saturating_pow(gave_way.strikes));
            now.since(gave_way.at) >= pause.min(PAUSE_MAX)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets a1 serve and lose its lease three times. Returns the seconds that each handover back to a1 must wait.
    fn pauses(has_fault: bool, released_by: Option<&str>) -> [u64; 3] {
        let (mut give_ways, mut seconds) = (GiveWays::default(), 0);
        let at = |seconds| BootTime::new(Duration::from_secs(seconds));
        [(); 3].map(|()| {
            give_ways.note_writer("a1", has_fault, None, at(seconds));
            if let Some((cell, strikes)) = give_ways.note_writer("b1", false, released_by, at(seconds)) {
                give_ways.add_strikes(cell, String::new(), strikes, at(seconds));
            }
            let pause = (0..)
                .find(|pause| give_ways.allows("a1", at(seconds + pause)))
                .unwrap();
            seconds += pause;
            pause
        })
    }

    #[test]
    fn a_cell_that_gives_way_gets_the_master_back_ever_later() {
        assert_eq!(pauses(true, Some("a1")), [512, 3600, 3600]);
        assert_eq!(pauses(false, Some("a1")), [2, 8, 32]);
        assert_eq!(pauses(false, None), [0, 0, 0]);
    }
}
