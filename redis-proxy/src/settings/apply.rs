//! Gives the journal's users and parameters to the cell's server: continuously on a standby, and once more before the server serves.
//!
//! Only clients change a serving server. Otherwise the proxy could overwrite a client's change before it has recorded the change.

use super::changes::Changes;
use super::record::{Recorder, turn_on, user_limit};
use super::server::{self, CallError, USER_RIGHTS};
use crate::session::Session;
use crate::upstream::{Control, OWN, Upstream};
use redoubt_client::{Client, WriterError};
use redoubt_env::{Env, planted};
use redoubt_resp::info::parse_server;
use redoubt_types::limits::PROVE_DEADLINE;
use redoubt_types::warning::with_remedy;
use redoubt_types::{Epoch, RunId, Setting, SettingName, Settings};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};

/// How long a takeover waits for the journal. An election takes less time.
const JOURNAL_DEADLINE: Duration = Duration::from_secs(10);
/// The parameters that every server gets, unless the journal keeps a client's choice. The journal keeps the data. So a failure of the
/// server's own snapshot or append-only file must neither make a master refuse writes, nor make a replica crash.
const DEFAULTS: [(&str, &str); 2] = [
    ("stop-writes-on-bgsave-error", "no"),
    ("replica-ignore-disk-write-errors", "yes"),
];

/// Why the server lacks the journal's settings.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApplyError {
    #[error("the journal's users and parameters can't be read: {0}")]
    Journal(#[from] WriterError),
    #[error("the journal's users and parameters are not applied: {0}")]
    Server(#[from] CallError),
    /// An administrator must act.
    #[error("{0}")]
    Refused(String),
}

/// Applies the settings to the server of one cell.
pub(crate) struct Applier {
    env: Env,
    client: Client,
    upstream: Upstream,
    /// Its lock is held for each write to the server, and from a takeover until the session's end.
    state: Arc<Mutex<ApplierState>>,
    /// The server process that refuses the settings, and its reason.
    refusal: watch::Sender<Option<(RunId, String)>>,
    /// Whether this process has seen the journal before its first session.
    is_journal_new: AtomicBool,
    /// Whether the server's settings have changed since the cell last reported them.
    has_changed: Arc<AtomicBool>,
}

#[derive(Default)]
struct ApplierState {
    /// The newest settings that this process has read.
    settings: Settings,
    /// The server process that was last given settings, and their revision.
    applied: Option<(RunId, u64)>,
    /// The entries that undo the uncommitted changes on a former master.
    undo: Option<(RunId, Vec<Setting>)>,
}

/// Keeps the standby's task from writing to a server that serves, or is about to serve.
pub(crate) struct ServingGuard(OwnedMutexGuard<ApplierState>);

impl ServingGuard {
    /// Notes the changes that the ended session has not committed. They would otherwise appear if the server served again.
    pub(crate) fn end(mut self, session: &Session) {
        let recorder = session
            .recorder
            .get()
            .filter(|_| !planted::on("h32_uncommitted_changes_stay"));
        self.0.undo = recorder.map(|recorder| (session.run_id, recorder.changes().undo()));
        self.0.applied = None;
    }
}

impl Applier {
    pub(crate) fn new(env: Env, client: Client, upstream: Upstream) -> Self {
        Applier {
            env,
            client,
            upstream,
            state: Arc::default(),
            refusal: watch::Sender::default(),
            is_journal_new: AtomicBool::new(false),
            has_changed: Arc::default(),
        }
    }

    /// Records that no cell has served the journal yet. Such a journal begins with its settings on.
    pub(crate) fn note_new_journal(&self) {
        self.is_journal_new.store(true, Ordering::Relaxed);
    }

    /// Returns why the process `run_id` refuses the settings. The cell must not ask for the lease meanwhile.
    pub(crate) fn refusal(&self, run_id: RunId) -> Option<String> {
        let (process, why) = self.refusal.borrow().clone()?;
        (process == run_id).then_some(why)
    }

    /// Whether the server's settings have changed since the last call.
    pub(crate) fn take_changed(&self) -> bool {
        self.has_changed.swap(false, Ordering::Relaxed)
    }

    /// Brings a standby's server up to date. Does nothing while the cell serves.
    ///
    /// # Errors
    /// When the server refuses the settings, or has never had them.
    pub(crate) async fn follow(&self, run_id: RunId, deadline: Duration) -> Result<(), ApplyError> {
        let Ok(revision) = self.state.try_lock().map(|state| state.settings.revision) else {
            return Ok(());
        };
        // The lock is free during this request, so that no takeover waits for it.
        let newer = self.client.settings_newer_than(revision, deadline).await;
        let Ok(mut state) = self.state.try_lock() else {
            return Ok(());
        };
        match newer {
            Ok(Some(newer)) if newer.revision > state.settings.revision => state.settings = newer,
            Err(error) if state.applied.is_none_or(|(process, _)| process != run_id) => {
                return Err(error.into());
            }
            _ => {}
        }
        if state.applied == Some((run_id, state.settings.revision))
            || planted::on("h32_settings_are_not_applied")
        {
            return Ok(());
        }
        self.apply(&mut state, &mut self.connect(run_id).await?, run_id)
            .await
    }

    /// Gives the server all settings. The cell holds `epoch`, so no earlier writer can commit another change.
    ///
    /// # Errors
    /// When the server must not serve.
    pub(crate) async fn prepare_to_serve(
        &self,
        epoch: Epoch,
        run_id: RunId,
    ) -> Result<(ServingGuard, Recorder), ApplyError> {
        let mut state = Arc::clone(&self.state).lock_owned().await;
        state.settings = self.client.settings(JOURNAL_DEADLINE).await?;
        let must_turn_on =
            |settings: &Settings| settings.revision == 0 && self.is_journal_new.load(Ordering::Relaxed);
        if must_turn_on(&state.settings) {
            match turn_on(&self.client, epoch, JOURNAL_DEADLINE).await {
                Err(WriterError::Refused { message, .. }) => {
                    tracing::warn!("the journal keeps no users and parameters yet: {message}")
                }
                settings => state.settings = settings?,
            }
        }
        let mut control = self.connect(run_id).await?;
        if !planted::on("h32_settings_are_not_applied") {
            self.apply(&mut state, &mut control, run_id).await?;
        }
        let users = server::read_users(&mut control, self.upstream.own_user()).await?;
        let parameters = server::read_parameters(&mut control, &[b"*"]).await?;
        let recorder = Recorder {
            env: self.env.clone(),
            client: self.client.clone(),
            has_changed: Arc::clone(&self.has_changed),
            first_limit: user_limit(&state.settings, users.is_some()),
            must_turn_on: must_turn_on(&state.settings).into(),
            changes: Changes::new(users.into_iter().chain(parameters).flatten().collect()).into(),
        };
        Ok((ServingGuard(state), recorder))
    }

    /// Opens a connection to the process `run_id` (H9).
    async fn connect(&self, run_id: RunId) -> Result<Control, CallError> {
        let mut control = Control::connect(&self.env, &self.upstream, PROVE_DEADLINE).await?;
        let info = control.call(&[b"INFO", b"server", OWN], PROVE_DEADLINE).await?;
        match parse_server(info.as_bytes().unwrap_or_default()) {
            Ok(server) if server.run_id == run_id => Ok(control),
            _ => Err(io::Error::other(info.as_error().unwrap_or("it has restarted")).into()),
        }
    }

    async fn apply(
        &self,
        state: &mut ApplierState,
        control: &mut Control,
        run_id: RunId,
    ) -> Result<(), ApplyError> {
        let settings = &state.settings;
        let undo = state
            .undo
            .iter()
            .filter(|(process, _)| *process == run_id && settings.is_on);
        let undo = undo
            .flat_map(|(_, entries)| entries)
            .filter(|entry| settings.get(&entry.name).is_none());
        // The server refuses an undo only if it has refused the change too.
        server::write(control, &Vec::from_iter(undo)).await?;
        (state.undo, state.applied) = (None, None);

        let defaults = DEFAULTS.map(|(name, value)| Setting {
            name: SettingName::Parameter(name.into()),
            value: Some(value.into()),
            is_created: false,
        });
        // A server that refuses these still works until its disk fails.
        let defaults = defaults
            .iter()
            .filter(|entry| settings.get(&entry.name).is_none());
        server::write(control, &Vec::from_iter(defaults)).await?;

        // Another cell's proxy may have another user, and so may have let a client change this proxy's user.
        let own_user = SettingName::User(self.upstream.own_user().into());
        let applies = |entry: &&Setting| entry.name != own_user;
        let refused =
            server::write(control, &Vec::from_iter(settings.entries.iter().filter(applies))).await?;
        let refusal = refused.map(|(name, error)| describe_refusal(&name.to_string(), &error));
        self.refusal
            .send_replace(refusal.clone().map(|why| (run_id, why)));
        self.has_changed.store(true, Ordering::Relaxed);
        state.applied = refusal.is_none().then_some((run_id, settings.revision));
        refusal.map_or(Ok(()), |why| Err(ApplyError::Refused(why)))
    }
}

fn describe_refusal(name: &str, error: &str) -> String {
    if error.starts_with("NOPERM") {
        return with_remedy(
            &format!("the proxy's user needs +config|set {USER_RIGHTS} to apply the journal's {name:.100}"),
            &format!(
                "Send `ACL SETUSER USER +config|set {USER_RIGHTS}` to this cell's server, with the proxy's `--upstream-user`."
            ),
        );
    }
    with_remedy(
        &format!("its server refuses the journal's {name:.100}: {error:.160}"),
        &format!("Change it through a proxy, or run `redoubt settings forget {name:.100}`."),
    )
}
