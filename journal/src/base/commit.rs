//! Checks a base (an RDB snapshot of the dataset) against this node's log. A node *vouches* for a
//! base if it holds the RDB and its log confirms the base's manifest.

use crate::admission::{Adopt, Command, LogEntry, NewBase, Seek};
use crate::base::BaseStore;
use crate::raft::index_pages::Pages;
use crate::raft::state_machine::StateMachine;
use crate::storage::{ReadError, Storage};
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use redoubt_resp::stream::StreamScanner;
use redoubt_types::{Base, Chain, Db, Offset};
use std::sync::{Arc, Mutex};

/// The reason why this node can't vouch for a base.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BaseCheckError {
    /// This node doesn't hold the RDB.
    #[error("this node does not hold the base")]
    NotHeld,
    /// This node's tail has not reached the base's offset.
    #[error("this node has not reached the base's offset: its tail is {tail}")]
    NotThere {
        /// Its tail.
        tail: Offset,
    },
    /// The log no longer reaches back to the base's offset.
    #[error("this node can't check the base: its log is trimmed up to offset {beginning}")]
    Trimmed {
        /// The offset at which the log begins.
        beginning: Offset,
    },
    /// The manifest contradicts the stream.
    #[error("{0}")]
    Lies(String),
    /// The log can't be read at the base's offset.
    #[error("this node's log can't be read at the base's offset: {0}")]
    Unreadable(#[from] ReadError),
}

/// A command that makes a base the journal's base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BaseCommand {
    /// The base replaces the current one, or is the first base of a journal that began empty.
    New(NewBase),
    /// The journal begins with the base.
    Adopt(Adopt),
}

impl From<BaseCommand> for Command {
    fn from(command: BaseCommand) -> Self {
        match command {
            BaseCommand::New(new) => Command::Base(new),
            BaseCommand::Adopt(adopt) => Command::Adopt(adopt),
        }
    }
}

/// The stream's state at an offset between two transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamPosition {
    /// The chain (the stream's running checksum) at the offset.
    pub chain: Chain,
    /// The number of transactions before the offset.
    pub groups: u64,
    /// The database selected there.
    pub db: Db,
}

/// Checks bases against this node's log.
pub(crate) struct BaseChecker {
    pub(crate) machine: StateMachine,
    pub(crate) storage: Storage,
    pub(crate) pages: Arc<Pages>,
    pub(crate) bases: BaseStore,
    /// The bases that the log has confirmed. The committed log never changes, so a check stays valid until a trim passes the base, or
    /// a mirror is reset. Each base comes with the log index at which its stream began.
    pub(crate) confirmed: Mutex<Vec<(u64, Base)>>,
}

impl BaseChecker {
    /// Returns the stream's state at `at`, according to this node's log.
    ///
    /// # Errors
    /// When the log does not cover `at` or can't be read, or `at` lies inside a transaction.
    pub(crate) async fn stream_position_at(&self, at: Offset) -> Result<StreamPosition, BaseCheckError> {
        let (position, beginning) = {
            let state = self.machine.state();
            (state.admission.position(), state.beginning())
        };
        if at > position.tail {
            return Err(BaseCheckError::NotThere { tail: position.tail });
        }
        if at == position.tail {
            return Ok(StreamPosition {
                chain: position.tail_chain,
                groups: position.groups,
                db: position.db,
            });
        }
        if at < beginning {
            return Err(BaseCheckError::Trimmed { beginning });
        }
        let found = self.pages.read(Seek::Offset(at), 1).await?;
        let index = *found
            .first()
            .ok_or(BaseCheckError::NotThere { tail: position.tail })?;
        let log_index = index.log_index;
        let records = self.storage.read(log_index, log_index + 1, u64::MAX).await?;
        let contradiction = |detail: &str| BaseCheckError::Lies(format!("at offset {at}, {detail}"));
        let record = records.into_iter().next();
        let record = record.ok_or(ReadError::NotFound { index: log_index })?;
        let Ok(Command::Append(entry)) = LogEntry::decode_as_command(&record.payload) else {
            return Err(contradiction(
                "this node's log index points to an entry without Redis commands (damage or a bug)",
            ));
        };
        let before = at
            .since(entry.start)
            .and_then(|n| entry.payload.get(..n as usize));
        let before =
            before.ok_or_else(|| contradiction("this node's log index is wrong (damage or a bug)"))?;
        // Count the transactions that ended before this entry. A transaction that began earlier and continues in this entry is not counted.
        let mut transactions = index.first_txid.get() - 1;
        let mut scanner = StreamScanner::with_db(index.db);
        if !index.at_group_start
            || scanner.scan(before, |_| transactions += 1).is_err()
            || !scanner.at_boundary()
        {
            return Err(contradiction(
                "the base's offset is inside a transaction, so it is invalid",
            ));
        }
        Ok(StreamPosition {
            chain: entry.chain.extend(before),
            groups: transactions,
            db: scanner.db(),
        })
    }

    /// Checks that this node holds `base`, and that the node's log agrees with the base's manifest (H19). Both must have the same chain,
    /// transaction count and selected database at the base's offset.
    ///
    /// # Errors
    /// When the base is not held, or the log doesn't confirm it.
    pub(crate) async fn vouch_for(&self, base: &Base) -> Result<(), BaseCheckError> {
        if !self.bases.holds(base) {
            return Err(BaseCheckError::NotHeld);
        }
        if planted::on("h19_any_base") {
            return Ok(());
        }
        let checked = (self.machine.state().stream_index(), base.clone());
        let in_log = self.stream_position_at(base.at()).await?;
        let in_manifest = StreamPosition {
            chain: base.chain,
            groups: base.groups,
            db: base.db,
        };
        if in_log != in_manifest {
            return Err(BaseCheckError::Lies(format!(
                "the base does not match the journal: its metadata says {in_manifest:?} at offset {}, but the log has {in_log:?}",
                base.at()
            )));
        }
        let mut confirmed = lock(&self.confirmed);
        if !confirmed.contains(&checked) {
            confirmed.push(checked);
        }
        Ok(())
    }

    /// Checks only that this node holds `base`, which is the first base of a journal that adopts a running server's dataset. Unlike
    /// [`BaseChecker::vouch_for`], this function can't compare the base with the log, because no log covers the history before such a base.
    ///
    /// # Errors
    /// When this node does not hold the base.
    pub(crate) fn vouch_for_first(&self, base: &Base) -> Result<(), BaseCheckError> {
        self.bases
            .holds(base)
            .then_some(())
            .ok_or(BaseCheckError::NotHeld)
    }

    /// Returns the bases that this node holds and that its log confirms, oldest first, up to the journal's current base. The node may also
    /// hold a base that never became current, because that base lost a race with another base or was refused as wrong. Only the log can
    /// show which bases are valid.
    pub(crate) async fn bases_vouched_for(&self) -> Vec<Base> {
        let checked = self.check_bases().await.into_iter();
        checked
            .filter_map(|(base, checked)| checked.is_ok().then_some(base))
            .collect()
    }

    /// Checks this node's bases against the log, except those that are newer than the journal's current base. Returns each checked base
    /// with its result, oldest first. Reads the log only for bases that it has not confirmed before.
    pub(crate) async fn check_bases(&self) -> Vec<(Base, Result<(), BaseCheckError>)> {
        let (last, beginning, stream_index) = {
            let state = self.machine.state();
            (
                state.admission.base().map(Base::at),
                state.beginning(),
                state.stream_index(),
            )
        };
        let held = self.bases.held().borrow().clone();
        lock(&self.confirmed).retain(|(_, base)| base.at() >= beginning && held.contains(base));
        let mut checked = Vec::new();
        for base in held {
            if Some(base.at()) <= last {
                let is_confirmed = lock(&self.confirmed).contains(&(stream_index, base.clone()));
                let vouched = match is_confirmed {
                    true => Ok(()),
                    false => self.vouch_for(&base).await,
                };
                checked.push((base, vouched));
            }
        }
        checked
    }
}
