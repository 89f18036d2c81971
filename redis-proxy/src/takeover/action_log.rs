//! Reports the takeover's actions to the log, and the reason for a wait to the cell's other tasks.

use super::actions::Action;
use crate::cell::StandbyReason;
use tokio::sync::watch;

/// Remembers the last wait that was logged, so that the same reason is not logged again.
#[derive(Default)]
pub(super) struct ActionLog {
    reason: String,
    /// Whether the cell waited because another writer had the lease.
    is_standby: bool,
}

impl ActionLog {
    /// Logs the next action. `waits_for_lease` says whether the journal has just answered that another writer has the lease.
    pub(super) fn write(&mut self, action: &Action, waits_for_lease: bool) {
        match action {
            Action::Look | Action::Describe => {}
            // A standby repeats this request constantly.
            Action::Acquire if self.is_standby => {}
            Action::Wait { why, .. } if *why == self.reason => {}
            Action::Wait { why, refused, .. } => {
                match refused {
                    true => tracing::error!("refused: {why}"),
                    false => tracing::info!("waiting: {why}"),
                }
                (self.reason, self.is_standby) = (why.clone(), waits_for_lease);
            }
            action => {
                tracing::info!("next: {action}");
                *self = ActionLog::default();
            }
        }
    }
}

/// Publishes why the cell waits, if `action` shows that.
pub(super) fn publish_reason(action: &Action, published: &watch::Sender<StandbyReason>) {
    match action {
        Action::Wait { why, refused, .. } => {
            let reason = StandbyReason {
                why: why.clone(),
                refused: *refused,
            };
            published.send_if_modified(|published| std::mem::replace(published, reason) != *published);
        }
        Action::Look | Action::Describe | Action::Acquire => {}
        // The takeover is making progress, so there is no reason for waiting.
        _ => drop(published.send_replace(StandbyReason::default())),
    }
}
