//! Remembers the commands that failed recently: how often a poll timed out, and which failures have been reported. This module is pure.

use crate::Command;
use redoubt_types::BootTime;
use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

/// The minimum time between two reports of one command, even if the command succeeds in between.
const REPORT_PAUSE: Duration = Duration::from_secs(60);
/// A command that has not run for this long is forgotten.
const MEMORY: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct History(BTreeMap<Command, Record>);

#[derive(Default)]
struct Record {
    last_run: BootTime,
    /// The number of timeouts since the last fast response.
    timeouts: u32,
    next_report: BootTime,
    unreported: u64,
    is_reported_as_failing: bool,
}

impl History {
    pub(crate) fn timeouts(&self, command: &Command) -> u32 {
        self.0.get(command).map_or(0, |record| record.timeouts)
    }

    pub(crate) fn timed_out(&mut self, now: BootTime, command: &Command) {
        let record = self.record(now, command);
        record.timeouts = record.timeouts.saturating_add(1);
    }

    /// Records a failure. If a report is due, returns the number of failures since the last report.
    pub(crate) fn gave_up(&mut self, now: BootTime, command: &Command) -> Option<u64> {
        let record = self.record(now, command);
        record.unreported += 1;
        if now < record.next_report {
            return None;
        }
        record.next_report = now.plus(REPORT_PAUSE);
        record.is_reported_as_failing = true;
        Some(take(&mut record.unreported))
    }

    /// Records a success. Returns whether it is the first success since a failure was reported.
    pub(crate) fn succeeded(&mut self, now: BootTime, command: &Command, is_prompt: bool) -> bool {
        let Some(record) = self.0.get_mut(command) else {
            return false;
        };
        record.last_run = now;
        if is_prompt {
            record.timeouts = 0;
        }
        take(&mut record.is_reported_as_failing)
    }

    fn record(&mut self, now: BootTime, command: &Command) -> &mut Record {
        if !self.0.contains_key(command) {
            self.0.retain(|_, record| now.since(record.last_run) < MEMORY);
        }
        let record = self.0.entry(command.clone()).or_default();
        record.last_run = now;
        record
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Weight;

    fn at(seconds: u64) -> BootTime {
        BootTime::new(Duration::from_secs(seconds))
    }

    fn poll(target: &str) -> Command {
        Command::new(Weight::Low, target, "observe").once()
    }

    #[test]
    fn design_4_a_failing_or_flapping_command_is_reported_once_a_minute() {
        let (mut history, a) = (History::default(), poll("a"));
        assert_eq!(history.gave_up(at(0), &a), Some(1));
        assert_eq!(history.gave_up(at(1), &a), None);
        assert_eq!(history.gave_up(at(1), &poll("b")), Some(1));
        assert!(history.succeeded(at(2), &a, true));
        assert_eq!(history.gave_up(at(3), &a), None);
        assert!(!history.succeeded(at(4), &a, true));
        assert_eq!(history.gave_up(at(60), &a), Some(3));
    }

    #[test]
    fn design_4_only_a_prompt_answer_resets_the_timeout_of_a_poll() {
        let (mut history, a) = (History::default(), poll("a"));
        history.timed_out(at(2), &a);
        history.timed_out(at(5), &a);
        history.succeeded(at(8), &a, false);
        assert_eq!((history.timeouts(&a), history.timeouts(&poll("b"))), (2, 0));
        history.succeeded(at(9), &a, true);
        assert_eq!(history.timeouts(&a), 0);
    }

    #[test]
    fn design_4_old_commands_are_forgotten() {
        let mut history = History::default();
        for minute in 0..100 {
            history.gave_up(at(minute * 60), &poll(&minute.to_string()));
        }
        assert_eq!(history.0.len(), 10);
    }
}
