//! Commits the changes of users and parameters while a cell serves.
//!
//! The barrier task calls [`Recorder::commit_changes`] after it has sealed a batch, and before it sends the batch's barrier. So no reply of a
//! dedicated connection shows an uncommitted change. `ACL`, `CONFIG` and `AUTH` never use a shared connection.

use super::changes::{Changes, ConnectionChanges, Forwarded};
use super::server::{CallError, USER_RIGHTS, read_parameters, read_users};
use crate::inspect::protected_connections::UserLimit;
use crate::service::remedy::REACH_THE_NODES;
use crate::session::Session;
use crate::upstream::barrier::BarrierResult;
use crate::upstream::{Control, prove};
use redoubt_client::{Client, WriterError};
use redoubt_env::{Env, planted};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{Epoch, Setting, SettingName, Settings};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How often the proxy checks whether the reason for a refusal has ended.
const RECHECK_EVERY: Duration = Duration::from_secs(3);

/// Commits the changes of one session.
pub(crate) struct Recorder {
    pub(super) env: Env,
    pub(super) client: Client,
    pub(super) changes: Mutex<Changes>,
    /// The limit at the session's start.
    pub(super) first_limit: Option<UserLimit>,
    /// Whether the journal is new, and could not turn its settings on yet.
    pub(super) must_turn_on: AtomicBool,
    /// Makes the cell report its server's settings again.
    pub(super) has_changed: Arc<AtomicBool>,
}

impl std::fmt::Debug for Recorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recorder").finish_non_exhaustive()
    }
}

/// Returns why clients may not change users.
pub(super) fn user_limit(settings: &Settings, has_rights: bool) -> Option<UserLimit> {
    match () {
        () if !settings.is_on => None,
        () if !has_rights => Some(UserLimit::NoRights),
        () => (settings.bytes() >= Settings::BYTES_FULL).then_some(UserLimit::Full),
    }
}

/// Turns a new journal's settings on, unless an administrator has decided first.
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

impl From<CallError> for BarrierResult {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Io(_) => BarrierResult::NoReply,
            CallError::Busy(says) => BarrierResult::Busy(says),
        }
    }
}

impl Recorder {
    pub(super) fn changes(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes `session` record its changes. The returned future must run while the session lasts.
    pub(crate) fn attach(self, session: Arc<Session>) -> impl Future<Output = ()> {
        session.peers.limit_users(self.first_limit);
        let recorder = Arc::clone(session.recorder.get_or_init(|| Arc::new(self)));
        async move {
            loop {
                recorder.env.sleep(RECHECK_EVERY).await;
                recorder.recheck(&session).await;
            }
        }
    }

    /// Notices that an administrator has granted rights or made space, or that all nodes answer at last.
    async fn recheck(&self, session: &Session) -> Option<()> {
        if self.must_turn_on.load(Ordering::Relaxed) {
            turn_on(&self.client, session.epoch, RPC_DEADLINE).await.ok()?;
            self.must_turn_on.store(false, Ordering::Relaxed);
        } else {
            session.peers.user_limit()?;
        }
        let settings = self.client.settings(RPC_DEADLINE).await.ok()?;
        let mut control = prove(session, &self.env).await.ok()?.control;
        let users = read_users(&mut control, session.upstream.own_user()).await.ok()?;
        session.peers.limit_users(user_limit(&settings, users.is_some()));
        Some(())
    }

    /// Commits every change that the server has executed so far. Waits for as long as the journal is unavailable.
    ///
    /// # Errors
    /// When the barrier must not be sent. The error takes the place of the barrier's result.
    pub(crate) async fn commit_changes(
        &self,
        session: &Session,
        control: &mut Control,
    ) -> Result<(), BarrierResult> {
        let names = self.changes().begin_check(self.env.now());
        if names.is_empty() || planted::on("h32_changes_are_not_committed") {
            return Ok(());
        }
        let users = match names.iter().any(SettingName::is_user) {
            true => read_users(control, session.upstream.own_user()).await?,
            false => None,
        };
        let patterns = Vec::from_iter(
            names
                .iter()
                .filter(|name| !name.is_user())
                .map(SettingName::as_bytes),
        );
        let parameters = match patterns.is_empty() {
            true => None,
            false => read_parameters(control, &patterns).await?,
        };
        let entries = self.changes().compare(users.as_ref(), parameters.as_ref());
        if !entries.is_empty() {
            let is_read = |entry: &Setting| {
                if entry.name.is_user() {
                    users.is_some()
                } else {
                    parameters.is_some()
                }
            };
            let settings = self
                .commit(session.epoch, &entries, entries.iter().all(is_read))
                .await;
            let settings = settings.map_err(|why| {
                BarrierResult::Changed(format!("its {} can't be committed: {why}", entries[0].name))
            })?;
            self.has_changed.store(true, Ordering::Relaxed);
            if users.is_some() {
                session.peers.limit_users(user_limit(&settings, true));
            }
        }
        self.changes().end_check(entries);
        Ok(())
    }

    /// Asks the journal each time whether it keeps settings, so that `redoubt settings on` takes effect at once.
    async fn commit(&self, epoch: Epoch, entries: &[Setting], are_read: bool) -> Result<Settings, String> {
        let record = |settings: &mut Settings| {
            let before = settings.clone();
            if settings.is_on && are_read {
                entries.iter().for_each(|entry| settings.record(entry.clone()));
            }
            *settings != before
        };
        let mut retry = self.env.retry();
        loop {
            match self
                .client
                .change_settings(Some(epoch), RPC_DEADLINE, record)
                .await
            {
                Ok(settings) if settings.is_on && !are_read => {
                    return Err(format!("the proxy's user needs +config|get {USER_RIGHTS}"));
                }
                Err(WriterError::Unavailable(why)) => {
                    let cause = format!("a changed user or parameter waits for the journal: {why}");
                    retry.failed(self.env.now(), Warning::new(Topic::Retry, cause, REACH_THE_NODES));
                }
                result => return result.map_err(|e| e.to_string()),
            }
        }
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

    /// Returns a function that takes each reply's number, and whether the reply is an error. No check begins until the function is dropped.
    /// Call this *before* the replies join a batch. Otherwise another thread could seal and check that batch without knowing that the
    /// server has accepted a command.
    pub(crate) fn lock_for_replies(&mut self) -> impl FnMut(u64, bool) {
        let (mut changes, connection) = (self.recorder.changes(), &mut self.connection);
        move |number, is_error| connection.on_reply(&mut changes, number, is_error)
    }
}

impl Drop for ChangeWatch {
    fn drop(&mut self) {
        self.connection
            .on_close(&mut self.recorder.changes(), self.recorder.env.now());
    }
}
