//! Commits the changes of users and parameters while a cell serves.
//!
//! The barrier task calls [`Recorder::commit_changes`] after it has sealed a batch, and before it sends the batch's barrier. So no reply of a
//! dedicated connection shows an uncommitted change. `ACL`, `CONFIG` and `AUTH` never use a shared connection.

mod recheck;

use super::changes::{Changes, ConnectionChanges, Forwarded};
use super::originals::Originals;
use super::server::{self, CallError, USER_RIGHTS, read_parameters, read_users};
use crate::session::Session;
use crate::session::client_limits::ClientLimits;
use crate::session::services::BeforeBarrier;
use crate::session::upstream::Control;
use crate::session::upstream::barrier::BarrierResult;
use crate::session::upstream::protected_connections::{UserLimit, UserSpace};
use crate::session::upstream::remedy::REACH_THE_NODES;
use futures_util::TryFutureExt;
use redoubt_client::{Client, SettingsState, WriterError};
use redoubt_env::blocking::lock;
use redoubt_env::net::BoxFuture;
use redoubt_env::{Env, planted};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{Epoch, RunId, Setting, SettingName, Settings, SettingsEdit, SettingsTable};
use std::any::Any;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The space that the proxy expects a change to need until it is committed. A usual user on Redis 7.0 needs that much.
const UNCOMMITTED_BYTES: usize = 512;
/// From this size on, the proxy accepts only the changes of users that take rights away or replace a password.
const BYTES_WITHOUT_GROWTH: usize = Settings::BYTES_FULL + 1024 * 1024;

/// Commits the changes of one session.
pub(crate) struct Recorder {
    env: Env,
    client: Client,
    /// Makes the cell report its server's settings again.
    has_changed: Arc<AtomicBool>,
    originals: Arc<Originals>,
    /// The session's server process.
    run_id: RunId,
    changes: Mutex<Changes>,
    /// The session's limits, once the recorder is attached.
    client_limits: Arc<ClientLimits>,
    /// The journal's settings, as the last response has shown them.
    journal: Mutex<SettingsState>,
    /// Whether the proxy's user may read and write users.
    has_rights: AtomicBool,
    /// Whether the proxy turns the settings on. For a journal that has had sessions without them, the administrator decides.
    is_journal_new: bool,
    /// The acknowledged changes, while the settings should be on but are not. The lock orders all commits.
    unkept: tokio::sync::Mutex<Option<SettingsTable>>,
}

impl std::fmt::Debug for Recorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recorder").finish_non_exhaustive()
    }
}

impl Session {
    /// Returns the recorder of this session, once it is attached.
    pub(crate) fn recorder(&self) -> Option<Arc<Recorder>> {
        let attached: Arc<dyn Any + Send + Sync> = self.services.before_barrier.get()?.clone();
        attached.downcast().ok()
    }
}

impl BeforeBarrier for Recorder {
    fn run<'a>(&'a self, epoch: Epoch, control: &'a mut Control) -> BoxFuture<'a, Result<(), BarrierResult>> {
        Box::pin(self.commit_changes(epoch, control).map_err(|error| match error {
            CommitError::Server(CallError::Io(_)) => BarrierResult::NoReply,
            CommitError::Server(CallError::Busy(says)) => BarrierResult::Busy(says),
            CommitError::Unkeepable(why) => BarrierResult::Changed(why),
        }))
    }
}

impl UserSpace for Recorder {
    fn limit(&self) -> Option<UserLimit> {
        let journal = *self.journal();
        let bytes = journal.bytes + UNCOMMITTED_BYTES * self.changes().uncommitted();
        match () {
            () if !journal.is_on => None,
            () if !self.has_rights.load(Ordering::Relaxed) => Some(UserLimit::NoRights),
            () if bytes >= BYTES_WITHOUT_GROWTH => Some(UserLimit::NoGrowth),
            () => (bytes >= Settings::BYTES_FULL).then_some(UserLimit::Full),
        }
    }

    fn has_user(&self, name: &[u8]) -> bool {
        self.changes().has_user(&SettingName::User(name.into()))
    }

    fn removable_passwords(&self, name: &[u8]) -> BTreeSet<Vec<u8>> {
        self.changes().removable_passwords(name, self.env.now())
    }
}

/// Returns the state of the journal whose settings are `table`.
pub(super) fn state_of(table: &SettingsTable) -> SettingsState {
    let mut state = SettingsState::default();
    (state.revision, state.is_on, state.bytes) = (table.revision(), table.is_on(), table.live_bytes());
    state
}

/// Turns a journal's settings on, unless an administrator has decided first.
pub(super) async fn turn_on(
    client: &Client,
    epoch: Epoch,
    deadline: Duration,
) -> Result<Settings, WriterError> {
    let change = |settings: &mut Settings| {
        settings.is_on |= settings.revision == 0;
        settings.revision == 0
    };
    client.change_settings(Some(epoch), deadline, change).await
}

/// Why a barrier must not be sent.
#[derive(Debug, thiserror::Error)]
enum CommitError {
    #[error(transparent)]
    Server(#[from] CallError),
    /// The server has a change that the journal can never keep, so the session must end.
    #[error("{0}")]
    Unkeepable(String),
}

impl Recorder {
    /// With `is_journal_new`, the settings should be on although no client has changed any.
    pub(super) fn new(
        (env, client, has_changed): (Env, Client, Arc<AtomicBool>),
        (originals, run_id): (Arc<Originals>, RunId),
        changes: Changes,
        journal: SettingsState,
        has_rights: bool,
        is_journal_new: bool,
    ) -> Self {
        Recorder {
            env,
            client,
            has_changed,
            originals,
            run_id,
            changes: changes.into(),
            client_limits: Arc::default(),
            journal: journal.into(),
            has_rights: has_rights.into(),
            is_journal_new,
            unkept: (is_journal_new && journal.revision == 0)
                .then(SettingsTable::default)
                .into(),
        }
    }

    pub(super) fn changes(&self) -> MutexGuard<'_, Changes> {
        lock(&self.changes)
    }

    fn publish_limits(&self) {
        let changes = self.changes();
        self.client_limits
            .update(|name| changes.committed_value(&SettingName::Parameter(name.into())));
    }

    fn journal(&self) -> MutexGuard<'_, SettingsState> {
        lock(&self.journal)
    }

    /// Commits every change that the server has executed so far. Waits for as long as the journal is unavailable.
    ///
    /// # Errors
    /// When the barrier must not be sent.
    async fn commit_changes(&self, epoch: Epoch, control: &mut Control) -> Result<(), CommitError> {
        if self.changes().needs_count() {
            self.count_executed(control).await?;
        }
        let names = self.changes().begin_check(self.env.now());
        let (users, parameters): (Vec<_>, Vec<_>) = names.iter().partition(|name| name.is_user());
        let users = match !users.is_empty() && self.has_rights.load(Ordering::Relaxed) {
            true => read_users(control, &users).await?,
            false => None,
        };
        let patterns = Vec::from_iter(parameters.into_iter().map(SettingName::as_bytes));
        let parameters = match patterns.is_empty() {
            true => None,
            false => read_parameters(control, &patterns).await?,
        };
        let edit = self.changes().compare(users.as_ref(), parameters.as_ref());
        if edit != SettingsEdit::default() && !planted::on("h32_changes_are_not_committed") {
            let is_unread = |entry: &&Setting| match entry.name.is_user() {
                true => users.is_none(),
                false => parameters.is_none(),
            };
            let obstacle = match edit.entries.iter().find(is_unread) {
                Some(entry) => Some(format!(
                    "the server's {} can't be read: the proxy's user needs +config|get {USER_RIGHTS}",
                    entry.name
                )),
                None if planted::on("h32_listing_is_a_definition") => None,
                None => server::check_definitions(control, &edit.entries)
                    .await?
                    .map(|(name, error)| {
                        format!("standbys would refuse the master's setting {name}: {error}")
                    }),
            };
            // The proxy may die right after the commit.
            self.originals.load(self.run_id).await;
            self.originals.remember(self.run_id, &edit.entries, |name| {
                self.changes().committed_value(name).map(Some)
            });
            self.originals.wait_until_saved().await;
            self.commit(epoch, &edit, obstacle)
                .await
                .map_err(CommitError::Unkeepable)?;
            self.has_changed.store(true, Ordering::Relaxed);
            self.changes().note_lost_passwords(&edit, self.env.now());
            self.changes().end_check(edit);
            self.publish_limits();
            // These commands must not confirm a later command of another client.
            return Ok(self.count_executed(control).await?);
        }
        self.changes().end_check(edit);
        Ok(())
    }

    async fn count_executed(&self, control: &mut Control) -> Result<(), CallError> {
        let executed = server::count_executed(control).await?;
        self.changes().on_count(executed);
        Ok(())
    }

    /// Asks the journal each time whether it keeps settings, so that `redoubt settings on` takes effect at once. An `obstacle` is an error
    /// only if it does.
    async fn commit(
        &self,
        epoch: Epoch,
        edit: &SettingsEdit,
        obstacle: Option<String>,
    ) -> Result<(), String> {
        let mut retry = self.env.retry();
        loop {
            let result = match &obstacle {
                None => self.try_commit(epoch, edit).await.map(|_| None),
                Some(obstacle) => {
                    let update = self.client.settings_since(u64::MAX, RPC_DEADLINE).await;
                    update.map(|update| update.is_on.then_some(obstacle))
                }
            };
            match result {
                Ok(None) => return Ok(()),
                Ok(Some(obstacle)) => return Err(obstacle.clone()),
                Err(WriterError::Unavailable(why)) => {
                    let cause = format!("a change of a user or parameter can't be committed yet: {why}");
                    retry.failed(self.env.now(), Warning::new(Topic::Nodes, cause, REACH_THE_NODES));
                }
                Err(error) => return Err(format!("a changed user or parameter can't be committed: {error}")),
            }
        }
    }

    /// Commits `edit`. If the settings have never been on, notes the edit for a later call, and returns the reason.
    async fn try_commit(&self, epoch: Epoch, edit: &SettingsEdit) -> Result<Option<String>, WriterError> {
        let mut unkept = self.unkept.lock().await;
        let (mut revision, mut edit) = (self.journal().revision, edit.clone());
        if revision == 0 && (unkept.is_some() || !edit.entries.is_empty()) {
            let mut why = "the journal does not store users and parameters yet".to_owned();
            if self.is_journal_new {
                match turn_on(&self.client, epoch, RPC_DEADLINE).await {
                    Err(WriterError::Refused { message, .. }) => why = message,
                    result => drop(result?),
                }
            }
            revision = self.client.settings_revision(RPC_DEADLINE).await?;
            if revision == 0 {
                unkept.get_or_insert_default().edit(edit);
                return Ok(Some(why));
            }
        }
        let earlier = unkept.iter().flat_map(SettingsTable::entries).cloned();
        edit.entries = earlier.chain(edit.entries).collect();
        if unkept.is_some() || edit != SettingsEdit::default() {
            let journal = self
                .client
                .edit_settings(epoch, revision, &edit, RPC_DEADLINE)
                .await?;
            *self.journal() = journal;
            unkept.take_if(|_| journal.revision > 0);
        }
        Ok(None)
    }
}

/// Reports the commands and replies of one dedicated connection to the session's recorder.
pub(crate) struct ChangeWatch {
    recorder: Arc<Recorder>,
    connection: ConnectionChanges,
}

impl ChangeWatch {
    pub(crate) fn new(recorder: Arc<Recorder>) -> Self {
        ChangeWatch {
            recorder,
            connection: ConnectionChanges::default(),
        }
    }

    pub(crate) fn on_forward(&mut self, command: Forwarded) {
        self.connection.on_forward(&mut self.recorder.changes(), command);
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        self.connection.is_overloaded()
    }

    /// Returns a function that takes each reply's number, whether the reply is an error, and whether it is proven. No check begins until
    /// the function is dropped. Call this *before* the replies join a batch. Otherwise another thread could seal and check that batch
    /// without knowing that the server has accepted a command.
    pub(crate) fn lock_for_replies(&mut self) -> impl FnMut(u64, bool, bool) {
        let (mut changes, connection, env) =
            (self.recorder.changes(), &mut self.connection, &self.recorder.env);
        move |number, is_error, is_proven| match is_proven {
            true => connection.on_reply(&mut changes, number, is_error),
            false => connection.on_unproven_reply(&mut changes, number, is_error, env.now()),
        }
    }
}

impl Drop for ChangeWatch {
    fn drop(&mut self) {
        self.connection
            .on_close(&mut self.recorder.changes(), self.recorder.env.now());
    }
}
