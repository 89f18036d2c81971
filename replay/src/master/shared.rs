//! Holds the state that a replay's links, reports and compactions share.

use super::budget::Budget;
use super::counters::CompactionCounters;
use super::failing::FailingReplicas;
use super::password::PortPassword;
use super::ports::Exposure;
use super::registry::Registry;
use super::save::Saver;
use crate::config::UPSTREAMS_AGE_MAX;
use crate::server::TlsEnv;
use crate::source::{HistoryError, Moment, PositionSearch, StreamPosition};
use redoubt_client::{Client, Description, TailedEntry, Upstream, own_network};
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_resp::psync::Auth;
use redoubt_security::Reloads;
use redoubt_types::warning::Warning;
use redoubt_types::{Base, BootTime, Offset};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

/// A fixed range of the journal, which a rebuild, restore or compaction feeds to a server. Each server must load the base (an RDB snapshot
/// of the dataset) before it gets the stream. This holds even if the server claims to be at a later offset.
pub(crate) struct Span {
    /// The base to start from. `None` means an empty dataset at offset 0.
    pub(crate) base: Option<Base>,
    /// The offset at which the range ends.
    pub(crate) end: Offset,
    /// Follows the entries that are sent, so that nobody reads the stream a second time to learn the position at `end`.
    search: Mutex<Result<PositionSearch, HistoryError>>,
}

impl Span {
    pub(crate) fn new(base: Option<Base>, end: Offset) -> Self {
        let search = PositionSearch::new(StreamPosition::at_base(base.as_ref()), Moment::Tail, end);
        let search = Mutex::new(Ok(search));
        Span { base, end, search }
    }

    pub(super) fn record_entry(&self, entry: &TailedEntry) {
        let mut search = lock(&self.search);
        if let Ok(Err(error)) = search.as_mut().map(|search| search.add(entry)) {
            *search = Err(error);
        }
    }

    /// Returns the stream's position at `end`, once all entries were sent. Call it only once.
    pub(crate) fn take_position(&self) -> Result<StreamPosition, HistoryError> {
        std::mem::replace(&mut *lock(&self.search), Err(HistoryError::Short(self.end)))?.position_at_tail()
    }
}

/// The state that all links of a replay share. A link is the connection to one replica.
pub(crate) struct Shared {
    pub(crate) env: Env,
    pub(crate) client: Client,
    /// The journal's nodes. The client chooses which node to ask.
    pub(crate) endpoints: Vec<String>,
    /// If this is set, the links send only this range of the journal. It is `None` in a replay that follows the journal for ever.
    pub(crate) span: Option<Span>,
    /// Whether the links read from the journal's leader.
    pub(crate) follows_leader: bool,
    /// Identifies this machine and network namespace.
    pub(crate) network: String,
    /// Which ports are unsafe.
    pub(crate) exposures: Vec<Exposure>,
    /// Lists the replay's certificates.
    pub(crate) reloads: Reloads,
    /// The password that replicas must send.
    pub(super) password: Option<PortPassword>,
    /// Whether the replay must refuse replicas if the servers demand a login.
    pub(crate) checks_login: bool,
    /// How compaction logs in to servers.
    pub(crate) login: Mutex<Option<Auth>>,
    /// The file from which the password of `login` was read.
    pub(crate) login_file: Option<PathBuf>,
    /// Connects to servers with TLS.
    pub(crate) tls_to_servers: TlsEnv,
    /// Saves the replicas that hold lost writes. Without it, they are overwritten.
    pub(crate) saver: Option<Saver>,
    pub(super) failing_replicas: Mutex<FailingReplicas>,
    pub(super) budget: Budget,
    pub(super) upstreams: watch::Sender<Option<(BootTime, Vec<Upstream>)>>,
    /// Notified whenever a replica must get a full sync.
    pub(super) differing: watch::Sender<()>,
    /// Notified whenever the limit of a held link changes.
    pub(super) limits: watch::Sender<()>,
    pub(super) registry: Mutex<Registry>,
    pub(super) compaction_counters: Mutex<CompactionCounters>,
    /// The warnings about writes that the stream does not reproduce.
    pub(super) findings: Mutex<Vec<Warning>>,
}

impl Shared {
    pub(crate) fn new(env: Env, client: Client, password: Option<PortPassword>) -> Self {
        Shared {
            network: own_network(&env),
            env,
            client,
            endpoints: Vec::new(),
            span: None,
            follows_leader: false,
            exposures: Vec::new(),
            reloads: Reloads::default(),
            password,
            checks_login: false,
            login: Mutex::default(),
            login_file: None,
            tls_to_servers: TlsEnv::default(),
            saver: None,
            failing_replicas: Mutex::default(),
            budget: Budget::default(),
            differing: watch::Sender::new(()),
            limits: watch::Sender::new(()),
            upstreams: watch::Sender::new(None),
            registry: Mutex::default(),
            compaction_counters: Mutex::default(),
            findings: Mutex::default(),
        }
    }

    /// Creates the state for feeding `span` to a server that is known to be empty. The server always gets the base first. The reason is
    /// that the server may have been a replica of this journal before it was emptied. It would then ask to continue from its old offset,
    /// although it no longer has the data.
    pub(crate) fn for_rebuild(env: Env, client: Client, span: Span, password: Option<String>) -> Self {
        Shared {
            span: Some(span),
            ..Shared::new(env, client, password.map(PortPassword::fixed))
        }
    }

    /// Returns the cells' servers, as the leader last listed them. Returns an empty list if the leader has not listed them recently.
    pub(crate) fn upstreams(&self) -> Vec<Upstream> {
        match &*self.upstreams.borrow() {
            Some((at, upstreams)) if self.env.now().since(*at) <= UPSTREAMS_AGE_MAX => upstreams.clone(),
            _ => Vec::new(),
        }
    }

    /// Waits until the leader lists the cells' servers again. Returns at once if it has listed none recently.
    pub(crate) async fn wait_for_upstreams(&self, patience: Duration) {
        if !self.upstreams().is_empty() {
            let _listed = self
                .env
                .timeout(patience, self.upstreams.subscribe().changed())
                .await;
        }
    }

    /// Records that the replica at `address` differs from the journal (H17, H19). The replica's link closes at once, so the replica can't
    /// be promoted. The replica gets the stream again only after a full sync. `was_fed` says that this replay fed the replica a moment ago.
    pub(crate) fn mark_differing(&self, address: &str, was_fed: bool) {
        self.registry().mark_differing(address, was_fed);
        self.differing.send_replace(());
    }

    /// Closes the link of the replica at `address`, if it has one.
    pub(crate) fn expel(&self, address: &str) {
        self.registry().expel(address);
        self.differing.send_replace(());
    }

    /// Closes the link of the replica at `address`, and gives that replica a full sync.
    pub(crate) fn reload(&self, address: &str) {
        self.registry().reload(address);
        self.differing.send_replace(());
    }

    /// Stops every link at `limit`, including a later one.
    pub(crate) fn stop_links_at(&self, limit: Offset) {
        self.registry().stop_at(limit);
        self.limits.send_replace(());
    }

    /// Closes all links if `journal` has had a repair that this replay did not know. Each replica then gets a full sync (H36).
    pub(crate) fn learn_repair(&self, journal: &Description) {
        if self.span.is_none() && self.registry().learn_repair(journal.base.as_ref()) {
            self.differing.send_replace(());
        }
    }

    /// Returns the offset of the last repair that this replay knows.
    pub(crate) fn last_repair(&self) -> Option<Offset> {
        self.registry().reloads.repair.map(|repair| repair.at)
    }

    /// Reports `warnings` from now on.
    pub(crate) fn show_findings(&self, warnings: Vec<Warning>) {
        *lock(&self.findings) = warnings;
        self.differing.send_replace(());
    }

    /// Returns how compaction logs in to servers.
    pub(crate) fn login(&self) -> Option<Auth> {
        lock(&self.login).clone()
    }

    /// Reads the password of the login from its file, and returns whether it has changed.
    pub(crate) async fn read_login_again(&self) -> bool {
        let Some(file) = &self.login_file else {
            return false;
        };
        let Ok(password) = self.env.read_password_again(file).await else {
            return false;
        };
        let mut login = lock(&self.login);
        let Some(login) = login.as_mut().filter(|login| login.password != password) else {
            return false;
        };
        login.password = password;
        // A replica that knew the former password must not learn the new one (H28).
        self.registry().forget_passwords();
        true
    }

    pub(super) fn failing_replicas(&self) -> MutexGuard<'_, FailingReplicas> {
        lock(&self.failing_replicas)
    }

    /// Locks the registry of replicas. Never hold the guard across an await.
    pub(crate) fn registry(&self) -> MutexGuard<'_, Registry> {
        // The registry mainly serves status reports. After a panic it may lack an entry, but is still useful.
        lock(&self.registry)
    }

    /// Locks the compaction counters. Never hold the guard across an await.
    pub(crate) fn compaction_counters(&self) -> MutexGuard<'_, CompactionCounters> {
        lock(&self.compaction_counters)
    }
}
