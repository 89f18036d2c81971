//! Asserts the rules that every step of admission keeps.
//!
//! A panic here would stop every node, and again after each restart. So each rule must hold for any command and any checkpoint. For
//! example, no rule limits the length of `boundaries`, which a checkpoint supplies.

use super::Admission;
use crate::admission::{AdmissionOutcome, Command, Position};
use redoubt_types::Epoch;

/// The values that the invariants compare before and after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Watched {
    position: Position,
    epoch: Option<Epoch>,
    renewals: u64,
}

impl Admission {
    pub(super) fn watched(&self) -> Watched {
        Watched {
            position: self.position,
            epoch: self.writer.as_ref().map(|w| w.epoch),
            renewals: self.renewals,
        }
    }

    /// Checks the step that began at `before` and had `outcome`.
    pub(super) fn assert_invariants(&self, before: Watched, command: &Command, outcome: &AdmissionOutcome) {
        let after = self.watched();
        let Position {
            tail,
            tail_chain,
            pending_end,
            pending_chain,
            ..
        } = after.position;
        assert!(
            tail <= pending_end,
            "the tail {tail} is beyond the pending end {pending_end}"
        );
        if self.scanner.at_boundary() {
            assert_eq!(
                (tail, tail_chain),
                (pending_end, pending_chain),
                "bytes are pending between two transactions"
            );
        }
        if let Command::Append(append) = command
            && !matches!(outcome, AdmissionOutcome::Refused(_))
        {
            assert_eq!(
                Some(append.epoch),
                before.epoch,
                "an append of another epoch is accepted"
            );
        }
        let old_tail = before.position.tail;
        let is_grant = matches!(outcome, AdmissionOutcome::Granted(_));
        assert_eq!(
            after.epoch != before.epoch,
            is_grant,
            "exactly the grants change the epoch: {before:?} became {after:?}"
        );
        match outcome {
            AdmissionOutcome::Admitted { .. } => assert!(
                tail >= old_tail,
                "an append moved the tail back from {old_tail} to {tail}"
            ),
            AdmissionOutcome::Granted(_) => assert_eq!(
                (tail, pending_end),
                (old_tail, old_tail),
                "a new writer does not begin at the tail"
            ),
            // An adoption sets a new position.
            AdmissionOutcome::Adopted(_) => {}
            AdmissionOutcome::Done => assert_eq!(
                after.position, before.position,
                "an entry without bytes moved the position"
            ),
            AdmissionOutcome::Blank | AdmissionOutcome::Duplicate { .. } | AdmissionOutcome::Refused(_) => {
                assert_eq!(after, before, "an entry without effect changed the state")
            }
        }
    }
}
