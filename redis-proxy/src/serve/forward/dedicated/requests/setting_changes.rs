//! Counts and limits the commands of a dedicated connection that may change users or parameters.

use crate::cell::settings::changes::{Forwarded, Step};
use crate::cell::settings::names::{Change, changed_by};
use crate::protocol::transaction::{Phase, UNCOUNTED};
use crate::serve::inspect::RefusalCode;
use redoubt_resp::request::{Name, RequestHead, RequestScanner};

/// The most changes of users or parameters that one client sends between two barriers.
pub(super) const SETTINGS_PER_BARRIER: usize = 32;

/// The most such changes in one transaction. One barrier must read and commit them all.
const SETTINGS_PER_TRANSACTION: usize = 1000;

/// One client's changes of users and parameters.
#[derive(Debug, Default)]
pub(super) struct SettingChanges {
    /// The commands that the connection has not reported to the recorder yet.
    pub(super) unreported: Vec<Forwarded>,
    /// The number of changes in the open transaction, including the refused ones.
    queued: usize,
    /// The number of changes since the client last waited for a barrier.
    pub(super) uncommitted: usize,
}

impl SettingChanges {
    /// Call this while no transaction is open. Changes still count as queued only if the server has refused their `MULTI`, and has run them.
    pub(super) fn forget_queued(&mut self) {
        if std::mem::take(&mut self.queued) > 0 {
            let (number, step) = (None, Step::EndsTransaction { executes: false });
            self.unreported.push(Forwarded { number, step });
        }
    }

    /// Whether a command that the recorder does not know yet may give a user `nopass`, or delete a user.
    pub(super) fn may_drop_passwords(&self) -> bool {
        self.unreported.iter().any(|command| match &command.step {
            Step::Changes(all) => all
                .iter()
                .any(|change| matches!(change, Change::DropsPasswords(_))),
            Step::BeginsTransaction | Step::Queues(_) | Step::OnlyQueues(_) => false,
            Step::EndsTransaction { executes } => *executes,
        })
    }

    /// Notes a command that is about to be forwarded. `number` is its number on the connection, if replies can be matched to commands.
    ///
    /// # Errors
    /// When the command must be refused instead.
    pub(super) fn track(
        &mut self,
        head: &RequestHead,
        scanner: &RequestScanner,
        number: Option<u64>,
        phase: Phase,
    ) -> Result<(), RefusalCode> {
        let in_transaction = phase != Phase::Closed;
        let changes = changed_by(head, || scanner.whole_head());
        let step = match (changes.is_empty(), in_transaction) {
            (false, false) => Step::Changes(changes),
            (false, true) if self.queued >= SETTINGS_PER_TRANSACTION => {
                self.queued += 1;
                return Err(RefusalCode::MANY_SETTINGS);
            }
            (false, true) => match phase {
                Phase::Open => Step::OnlyQueues(changes),
                Phase::Requested(multi) if self.queued == 0 && multi != UNCOUNTED => {
                    self.unreported.push(Forwarded {
                        number: Some(multi),
                        step: Step::BeginsTransaction,
                    });
                    Step::Queues(changes)
                }
                _ => Step::Queues(changes),
            },
            (true, false) if self.queued > 0 => Step::EndsTransaction {
                // A refused change makes the server abort the transaction.
                executes: head.command == Name::Exec && self.queued <= SETTINGS_PER_TRANSACTION,
            },
            (true, _) => return Ok(()),
        };
        self.queued = if in_transaction { self.queued + 1 } else { 0 };
        self.uncommitted += 1;
        self.unreported.push(Forwarded { number, step });
        Ok(())
    }
}
