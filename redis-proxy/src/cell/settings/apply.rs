//! Gives the journal's users and parameters to the cell's server: continuously on a standby, and once more in `before_serving`.
//!
//! A server process gets all settings once, and then only the changes. Only clients change a serving server. Otherwise the proxy could
//! overwrite a client's change before it has recorded the change.

mod before_serving;

pub(crate) use before_serving::ServingGuard;

use super::FEW_USERS;
use super::originals::Originals;
use super::server::{self, CallError, USER_RIGHTS, Values};
use crate::cell::access::needs_login;
use crate::session::config::Config;
use crate::session::upstream::cause::{Cause, Diagnosis, HasCause};
use crate::session::upstream::remedy::REACH_THE_NODES;
use crate::session::upstream::{Control, DEFAULT_USER, OWN, Upstream};
use redoubt_client::{Client, WriterError};
use redoubt_env::blocking::lock;
use redoubt_env::{Env, planted};
use redoubt_resp::configuration::Lines;
use redoubt_resp::info::parse_server;
use redoubt_types::limits::{PROVE_DEADLINE, RPC_DEADLINE};
use redoubt_types::warning::{Topic, Warning, with_remedy};
use redoubt_types::{BootTime, RunId, Setting, SettingName, SettingsEdit, SettingsTable, SettingsUpdate};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, watch};

/// How long the leader holds a standby's request while nothing changes.
pub(crate) const WATCH_WAIT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The parameters that every server gets, unless the journal keeps a client's choice. The journal keeps the data. So a failure of the
/// server's own snapshot or append-only file must neither make a master refuse writes, nor make a replica crash.
const DEFAULTS: [(&str, &str); 2] = [
    ("stop-writes-on-bgsave-error", "no"),
    ("replica-ignore-disk-write-errors", "yes"),
];
/// A stock server waits 5 s for further replicas before it sends its data. Only a compaction or a save asks a cell's server for its data,
/// so the proxy removes that wait. It leaves any other value alone.
const SYNC_DELAY: &str = "repl-diskless-sync-delay";
const STOCK_SYNC_DELAY: &[u8] = b"5";

/// Why the server lacks the journal's settings.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ApplyError {
    #[error("the journal's users and parameters can't be read: {0}")]
    Journal(#[from] WriterError),
    #[error("the journal's users and parameters are not applied: {0}")]
    Server(Diagnosis),
    /// An administrator must act.
    #[error("{0}")]
    Refused(String),
}

impl HasCause for ApplyError {
    fn root_cause(&self) -> Cause {
        match self {
            ApplyError::Server(failure) => failure.root_cause(),
            ApplyError::Journal(_) | ApplyError::Refused(_) => Cause::NoAnswer,
        }
    }
}

impl From<CallError> for ApplyError {
    fn from(error: CallError) -> Self {
        ApplyError::Server(Diagnosis::of(&error))
    }
}

/// The settings that a standby's server has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Applied {
    pub(crate) revision: u64,
    /// When the proxy sent the request that returned this revision.
    pub(crate) asked_at: BootTime,
    /// Changes whenever the server gets all settings. The proxy then does not know whose connections the master has closed.
    pub(crate) round: u64,
    /// Whether the journal keeps changes.
    pub(crate) is_on: bool,
}

/// The result of the last attempt to give a server process its settings.
pub(crate) type ApplyStatus = Option<(RunId, Result<Applied, ApplyError>)>;

/// Returns the settings that the process `run_id` has.
pub(crate) fn applied_on(status: &ApplyStatus, run_id: RunId) -> Option<Applied> {
    let (process, result) = status.as_ref()?;
    result.as_ref().ok().copied().filter(|_| *process == run_id)
}

/// Applies the settings to the server of one cell.
pub(crate) struct Applier {
    env: Env,
    client: Client,
    upstream: Upstream,
    originals: Arc<Originals>,
    allows_no_login: bool,
    /// Its lock is held for each write to the server, and from a takeover until the session's end.
    state: Arc<Mutex<ApplierState>>,
    /// The process of a standby's server, while it must follow the journal's settings.
    standby: watch::Sender<Option<RunId>>,
    status: watch::Sender<ApplyStatus>,
    /// Whether this process has seen the journal before its first session. Such a journal begins with its settings on.
    is_journal_new: AtomicBool,
    /// Whether the journal had no session when this process last looked.
    is_first_session: AtomicBool,
    /// Whether the server's settings have changed since the cell last reported them.
    has_changed: Arc<AtomicBool>,
    /// The revision with which the last session began, and the journal's lines at that revision.
    lines_at_takeover: std::sync::Mutex<Option<(u64, Lines)>>,
}

#[derive(Default)]
struct ApplierState {
    /// The newest settings that this process has read.
    table: SettingsTable,
    /// The server process that has all of `table`.
    complete: Option<RunId>,
    /// That process's other users, as it had them when it got all settings.
    configured: Values,
    round: u64,
    /// The entries that undo the uncommitted changes on a former master.
    undo: Option<(RunId, Vec<Setting>)>,
}

impl ApplierState {
    fn has_few_users(&self) -> bool {
        self.table.entries().len() + self.configured.len() <= FEW_USERS
    }

    async fn read_configured(&mut self, control: &mut Control) -> Result<(), CallError> {
        let users = server::read_users_except(control, |name| self.table.get(name).is_some()).await?;
        self.configured = users.unwrap_or_default();
        Ok(())
    }
}

impl Applier {
    pub(crate) fn new(env: Env, client: Client, upstream: Upstream, config: &Config) -> Self {
        Applier {
            originals: Arc::new(Originals::new(
                env.clone(),
                client.clone(),
                &config.aside_dir,
                upstream.address(),
            )),
            env,
            client,
            upstream,
            allows_no_login: config.allow_no_login,
            state: Arc::default(),
            standby: watch::Sender::default(),
            status: watch::Sender::default(),
            is_journal_new: AtomicBool::new(false),
            is_first_session: AtomicBool::new(false),
            has_changed: Arc::default(),
            lines_at_takeover: std::sync::Mutex::default(),
        }
    }

    /// Records whether a cell has ever served the journal.
    pub(crate) fn note_journal(&self, has_session: bool) {
        self.is_first_session.store(!has_session, Ordering::Relaxed);
        self.is_journal_new.fetch_or(!has_session, Ordering::Relaxed);
    }

    pub(crate) fn status(&self) -> watch::Receiver<ApplyStatus> {
        self.status.subscribe()
    }

    /// Returns why the process `run_id` refuses the settings. The cell must not ask for the lease meanwhile.
    pub(crate) fn refusal(&self, run_id: RunId) -> Option<String> {
        match &*self.status.borrow() {
            Some((process, Err(ApplyError::Refused(why)))) if *process == run_id => Some(why.clone()),
            _ => None,
        }
    }

    /// Whether the server's settings have changed since the last call.
    pub(crate) fn take_changed(&self) -> bool {
        self.has_changed.swap(false, Ordering::Relaxed)
    }

    /// Returns the revision and the journal's lines with which a session has begun since the last call.
    pub(crate) fn take_lines_at_takeover(&self) -> Option<(u64, Lines)> {
        lock(&self.lines_at_takeover).take()
    }

    /// Makes the process `run_id` follow the journal's settings. Returns the last result, or `None` if the first takes longer than `wait`.
    pub(crate) async fn follow(&self, run_id: RunId, wait: Duration) -> Option<Result<Applied, ApplyError>> {
        self.standby
            .send_if_modified(|standby| standby.replace(run_id) != Some(run_id));
        let mut statuses = self.status();
        let is_known = |status: &ApplyStatus| matches!(status, Some((process, _)) if *process == run_id);
        let known = async { statuses.wait_for(is_known).await.ok()?.clone() };
        Some(self.env.timeout(wait, known).await.ok()??.1)
    }

    /// Ends [`Applier::follow`].
    pub(crate) fn stop_following(&self) {
        self.standby.send_if_modified(|standby| standby.take().is_some());
    }

    /// Gives each change to a standby's server, for ever.
    pub(crate) async fn run(self: Arc<Self>) {
        let (mut standby, mut retry) = (self.standby.subscribe(), self.env.retry());
        loop {
            // This waits for the end of a session.
            let state = self.state.lock().await;
            let (revision, run_id) = (state.table.revision(), *standby.borrow_and_update());
            let is_current = run_id.is_some_and(|run_id| applied_on(&self.status.borrow(), run_id).is_some());
            drop(state);
            // The lock is free during the request, so that no takeover waits for it.
            let (asked_at, mut statuses) = (self.env.now(), self.status());
            let request = async {
                match run_id {
                    None => std::future::pending().await,
                    Some(run_id) if is_current => {
                        (run_id, self.client.watch_settings(revision, WATCH_WAIT).await)
                    }
                    Some(run_id) => (run_id, self.client.settings_since(revision, RPC_DEADLINE).await),
                }
            };
            let (run_id, update) = tokio::select! {
                biased;
                _ = standby.changed() => {
                    retry.succeeded();
                    continue;
                }
                // Only a takeover changes the status meanwhile.
                _ = statuses.changed() => continue,
                response = request => response,
            };
            let Ok(mut state) = self.state.try_lock() else {
                continue;
            };
            let result = match update {
                Ok(update) => self.apply(&mut state, update, run_id).await,
                // The server keeps its settings, and can still take over.
                Err(error) if is_current => {
                    drop(state);
                    let cause = ApplyError::from(error).to_string();
                    retry.failed(self.env.now(), Warning::new(Topic::Nodes, cause, REACH_THE_NODES));
                    self.env.sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(error) => Err(error.into()),
            };
            retry.succeeded();
            // Each retry writes all entries, so the pause grows with their number.
            let pause = RETRY_PAUSE + Duration::from_micros(250) * state.table.entries().len() as u32;
            let has_failed = self.publish(&state, run_id, asked_at, result).is_err();
            drop(state);
            if has_failed {
                let _in_time = self.env.timeout(pause, standby.changed()).await;
            }
        }
    }

    fn publish(
        &self,
        state: &ApplierState,
        run_id: RunId,
        asked_at: BootTime,
        result: Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        let applied = Applied {
            revision: state.table.revision(),
            asked_at,
            round: state.round,
            is_on: state.table.is_on(),
        };
        // A refusal stands until the server has accepted all settings.
        if self.refusal(run_id).is_none() || matches!(result, Ok(()) | Err(ApplyError::Refused(_))) {
            self.status
                .send_replace(Some((run_id, result.clone().map(|()| applied))));
        }
        result
    }

    /// Opens a connection to the process `run_id` (H9).
    async fn connect(&self, run_id: RunId) -> Result<Control, CallError> {
        let mut control = Control::connect(&self.env, &self.upstream, PROVE_DEADLINE).await?;
        let info = control.call(&[b"INFO", b"server", OWN], PROVE_DEADLINE).await?;
        match parse_server(info.as_bytes().unwrap_or_default()) {
            Ok(server) if server.run_id == run_id => Ok(control),
            _ => {
                let reply = info.as_error();
                let failure =
                    Diagnosis::of_reply(reply.unwrap_or_default(), reply.unwrap_or("the server restarted"));
                Err(io::Error::other(failure).into())
            }
        }
    }

    /// Updates the table, and gives the server the entries that it lacks.
    async fn apply(
        &self,
        state: &mut ApplierState,
        update: SettingsUpdate,
        run_id: RunId,
    ) -> Result<(), ApplyError> {
        // A leader that has asked no quorum may lag.
        if update.revision < state.table.revision() {
            let why = "the journal's leader has an older revision of the settings than this proxy";
            return Err(WriterError::Unavailable(why.to_owned()).into());
        }
        let changes =
            (state.complete.take() == Some(run_id) && !update.is_whole).then(|| update.edit.clone());
        state.table.update(update);
        let undo = match &state.undo {
            Some((process, entries)) if *process == run_id && state.table.is_on() => entries.clone(),
            _ => Vec::new(),
        };
        let discarded = self.originals.discarded(run_id, &state.table).await?;
        let is_idle = undo.is_empty() && discarded.is_empty() && changes == Some(SettingsEdit::default());
        if !is_idle && !planted::on("h32_settings_are_not_applied") {
            let mut control = self.connect(run_id).await?;
            // The server refuses an undo only if it has refused the change too.
            server::write(&mut control, &Vec::from_iter(&undo)).await?;
            state.undo = None;
            if let Some((name, error)) = server::write(&mut control, &Vec::from_iter(&discarded)).await? {
                tracing::warn!(
                    "the server keeps its {name} from before the rejoin, so restart that server: {error}"
                );
            }
            self.originals.forget(run_id, &discarded);
            self.has_changed.store(true, Ordering::Relaxed);
            match changes {
                Some(changes) => self.write_changes(&mut control, run_id, &changes).await?,
                None => self.write_all(state, &mut control, run_id).await?,
            }
        }
        let has_passed = is_idle && applied_on(&self.status.borrow(), run_id).is_some();
        (state.complete, state.undo) = (Some(run_id), None);
        match has_passed {
            true => Ok(()),
            false => self.check_login(&state.table).await,
        }
    }

    /// Refuses a server that needs no login if the last master demanded one, unless an administrator has consented.
    async fn check_login(&self, table: &SettingsTable) -> Result<(), ApplyError> {
        let default_user = table.get(&SettingName::User(DEFAULT_USER.into()));
        let rules = default_user.and_then(|user| user.value.as_deref());
        // A client has removed the password, and the master may not have recorded its lines since.
        let has_no_password = self.upstream.own_user() != DEFAULT_USER
            && rules.is_some_and(|rules| rules.split(|byte| *byte == b' ').any(|rule| rule == b"nopass"));
        let was_demanded =
            table.is_on() && Lines::from_setting(table.get(&Lines::setting_name())).needs_login;
        if !was_demanded
            || has_no_password
            || self.allows_no_login
            || needs_login(&self.env, &self.upstream)
                .await
                .map_err(CallError::from)?
        {
            return Ok(());
        }
        Err(ApplyError::Refused(with_remedy(
            "its server needs no login, but the last master demanded one",
            "Restart the server with `requirepass PASSWORD`, and `redoubt-proxy` with `--upstream-password-file FILE`. To serve without \
             a login, restart `redoubt-proxy` and `redoubt-replay` with `--allow-no-login`.",
        )))
    }

    async fn write_changes(
        &self,
        control: &mut Control,
        run_id: RunId,
        changes: &SettingsEdit,
    ) -> Result<(), ApplyError> {
        self.write(control, run_id, changes.entries.iter()).await?;
        let closed = changes.closed_users.iter().map(Vec::as_slice);
        let closed = closed.filter(|user| *user != self.upstream.own_user().as_bytes());
        let closed = closed.filter(|_| !planted::on("h32_standby_keeps_closed_connections"));
        Ok(server::close_connections(control, closed).await?)
    }

    async fn write_all(
        &self,
        state: &mut ApplierState,
        control: &mut Control,
        run_id: RunId,
    ) -> Result<(), ApplyError> {
        state.round += 1;
        write_defaults(&state.table, control).await?;
        self.write(control, run_id, state.table.entries()).await?;
        Ok(state.read_configured(control).await?)
    }

    async fn write(
        &self,
        control: &mut Control,
        run_id: RunId,
        entries: impl Iterator<Item = &Setting>,
    ) -> Result<(), ApplyError> {
        // Another cell's proxy may have another user, and so may have let a client change this proxy's user.
        let own_user = SettingName::User(self.upstream.own_user().into());
        let skipped = [own_user, Lines::setting_name()];
        let entries = Vec::from_iter(entries.filter(|entry| !skipped.contains(&entry.name)));
        self.originals.read(control, run_id, &entries).await?;
        match server::write(control, &entries).await? {
            Some((name, error)) => Err(ApplyError::Refused(describe_refusal(&name.to_string(), &error))),
            None => Ok(()),
        }
    }
}

/// A server that refuses the defaults still works until its disk fails.
async fn write_defaults(kept: &SettingsTable, control: &mut Control) -> Result<(), CallError> {
    let delay = server::read_parameters(control, &[SYNC_DELAY.as_bytes()]).await?;
    let has_stock_delay = delay.is_some_and(|read| read.values().any(|value| value == STOCK_SYNC_DELAY));
    let no_delay = has_stock_delay.then_some((SYNC_DELAY, "0"));
    let wanted = DEFAULTS
        .into_iter()
        .filter(|_| !planted::on("failed_snapshot_stops_writes"));
    let defaults = Vec::from_iter(wanted.chain(no_delay).map(|(name, value)| Setting {
        name: SettingName::Parameter(name.into()),
        value: Some(value.into()),
        is_created: false,
    }));
    let defaults = Vec::from_iter(defaults.iter().filter(|entry| kept.get(&entry.name).is_none()));
    server::write(control, &defaults).await.map(drop)
}

fn describe_refusal(name: &str, error: &str) -> String {
    if error.starts_with("NOPERM") {
        return with_remedy(
            &format!("the proxy's user needs +config|set {USER_RIGHTS} to apply the journal's {name:.100}"),
            &format!(
                "Send `ACL SETUSER USER +config|set {USER_RIGHTS}` to this cell's server. USER is the proxy's `--upstream-user`."
            ),
        );
    }
    with_remedy(
        &format!("its server refuses the journal's {name:.100}: {error:.160}"),
        &format!("Change that setting through a proxy, or run `redoubt settings forget {name:.100}`."),
    )
}
