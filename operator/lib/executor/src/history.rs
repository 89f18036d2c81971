//! Remembers the commands that failed recently: how often each polling command timed out, and which failures have been reported. This
//! module does no I/O.

use crate::Command;
use redoubt_types::BootTime;
use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

/// The minimum time between two reports of one command, even if the command succeeds in between.
const REPORT_PAUSE: Duration = Duration::from_secs(60);
/// A command that has not run for this long is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct FailureHistory(BTreeMap<Command, CommandFailures>);

#[derive(Default)]
struct CommandFailures {
    last_run: BootTime,
    /// The number of timeouts since the last fast response.
    timeouts: u32,
    next_report: BootTime,
    unreported: u64,
    is_reported_as_failing: bool,
}

impl FailureHistory {
    pub(crate) fn timeouts(&self, command: &Command) -> u32 {
        self.0.get(command).map_or(0, |record| record.timeouts)
    }

    pub(crate) fn record_timeout(&mut self, now: BootTime, command: &Command) {
        let record = self.record(now, command);
        record.timeouts = record.timeouts.saturating_add(1);
    }

    /// Records a failure. If a report is due, returns the number of failures since the last report.
    pub(crate) fn record_failure(&mut self, now: BootTime, command: &Command) -> Option<u64> {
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
    pub(crate) fn record_success(&mut self, now: BootTime, command: &Command, is_prompt: bool) -> bool {
        let Some(record) = self.0.get_mut(command) else {
            return false;
        };
        record.last_run = now;
        if is_prompt {
            record.timeouts = 0;
        }
        take(&mut record.is_reported_as_failing)
    }

    fn record(&mut self, now: BootTime, command: &Command) -> &mut CommandFailures {
        if !self.0.contains_key(command) {
            self.0
                .retain(|_, record| now.since(record.last_run) < FORGET_AFTER);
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
    fn a_failing_or_flapping_command_is_reported_once_a_minute() {
        let (mut history, a) = (FailureHistory::default(), poll("a"));
        assert_eq!(history.record_failure(at(0), &a), Some(1));
        assert_eq!(history.record_failure(at(1), &a), None);
        assert_eq!(history.record_failure(at(1), &poll("b")), Some(1));
        assert!(history.record_success(at(2), &a, true));
        assert_eq!(history.record_failure(at(3), &a), None);
        assert!(!history.record_success(at(4), &a, true));
        assert_eq!(history.record_failure(at(60), &a), Some(3));
    }

    #[test]
    fn only_a_prompt_response_resets_the_timeout_of_a_poll() {
        let (mut history, a) = (FailureHistory::default(), poll("a"));
        history.record_timeout(at(2), &a);
        history.record_timeout(at(5), &a);
        history.record_success(at(8), &a, false);
        assert_eq!((history.timeouts(&a), history.timeouts(&poll("b"))), (2, 0));
        history.record_success(at(9), &a, true);
        assert_eq!(history.timeouts(&a), 0);
    }

    #[test]
    fn old_commands_are_forgotten() {
        let mut history = FailureHistory::default();
        for minute in 0..100 {
            history.record_failure(at(minute * 60), &poll(&minute.to_string()));
        }
        assert_eq!(history.0.len(), 10);
    }
}
