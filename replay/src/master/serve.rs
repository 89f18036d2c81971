//! Accepts replicas and runs one task for each.
//!
//! No connection can end another connection or the program, and the number of connections is bounded.

use super::budget::Budget;
use super::failing::FailingReplicas;
use super::link;
use super::password::PortPassword;
use super::ports::{Exposure, exposures, listen_on, listen_with_tls};
use super::registry::Registry;
use crate::compact::{CompactionCounters, run_compactions};
use crate::config::{
    ACCEPT_PAUSE, CompactionConfig, Config, REPORT_EVERY, UPSTREAMS_AGE_MAX, WARNINGS_REPORTED_MAX,
};
use crate::error::Error;
use crate::metrics;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redoubt_client::{Client, ClientConfig, Upstream, own_network};
use redoubt_env::files::read_password;
use redoubt_env::net::{Listener, Listeners};
use redoubt_env::{Env, ServiceState, Task};
use redoubt_resp::psync::Auth;
use redoubt_security::Reloads;
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{Base, BootTime, Offset};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::sync::watch;

/// A fixed range of the journal, which a rebuild, restore or compaction feeds to a server. Each server must load the base (an RDB snapshot
/// of the dataset) before it gets the stream. This holds even if the server claims to be at a later offset.
pub(crate) struct Span {
    /// The base to start from. `None` means an empty dataset at offset 0.
    pub(crate) base: Option<Base>,
    /// The offset at which the range ends.
    pub(crate) end: Offset,
}

/// The state that all links of a replay share. A link is the connection to one replica.
pub(crate) struct Shared {
    pub(crate) env: Env,
    pub(crate) client: Client,
    /// The journal's nodes. The client chooses which node to ask.
    pub(crate) endpoints: Vec<String>,
    /// If this is set, the links send only this range of the journal. It is `None` in a replay that follows the journal for ever.
    pub(crate) span: Option<Span>,
    /// Identifies this machine and network namespace.
    pub(crate) network: String,
    /// Which ports are unsafe.
    pub(crate) exposures: Vec<Exposure>,
    /// Lists the replay's certificates.
    reloads: Reloads,
    /// The password that replicas must send.
    pub(super) password: Option<PortPassword>,
    /// How compaction logs in to servers.
    login: Mutex<Option<Auth>>,
    /// The file from which the password of `login` was read.
    login_file: OnceLock<PathBuf>,
    /// Connects to servers with TLS.
    pub(crate) tls_to_servers: OnceLock<Env>,
    failing_replicas: Mutex<FailingReplicas>,
    pub(super) budget: Budget,
    upstreams: watch::Sender<Option<(BootTime, Vec<Upstream>)>>,
    /// Notified whenever a replica is found to differ from the journal.
    pub(super) differing: watch::Sender<()>,
    registry: Mutex<Registry>,
    compaction_counters: Mutex<CompactionCounters>,
}

impl Shared {
    fn new(env: Env, client: Client, password: Option<PortPassword>) -> Self {
        Shared {
            network: own_network(&env),
            env,
            client,
            endpoints: Vec::new(),
            span: None,
            exposures: Vec::new(),
            reloads: Reloads::default(),
            password,
            login: Mutex::default(),
            login_file: OnceLock::new(),
            tls_to_servers: OnceLock::new(),
            failing_replicas: Mutex::default(),
            budget: Budget::default(),
            differing: watch::Sender::new(()),
            upstreams: watch::Sender::new(None),
            registry: Mutex::default(),
            compaction_counters: Mutex::default(),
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

    /// Records that the replica at `address` differs from the journal (H17, H19). The replica's link closes at once, so the replica can't
    /// be promoted. The replica gets the stream again only after a full sync.
    pub(crate) fn mark_differing(&self, address: &str) {
        self.registry().mark_differing(address);
        self.differing.send_replace(());
    }

    /// Returns how compaction logs in to servers.
    pub(crate) fn login(&self) -> Option<Auth> {
        self.login.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reads the password of the login from its file, and returns whether it has changed.
    pub(crate) fn read_login_again(&self) -> bool {
        let read = |file: &PathBuf| read_password(&**self.env.files(), file).ok();
        let Some(password) = self.login_file.get().and_then(read) else {
            return false;
        };
        let mut login = self.login.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(login) = login.as_mut().filter(|login| login.password != password) else {
            return false;
        };
        login.password = password;
        // A replica that knew the former password must not learn the new one (H28).
        self.registry().forget_passwords();
        true
    }

    pub(super) fn failing_replicas(&self) -> MutexGuard<'_, FailingReplicas> {
        self.failing_replicas
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the registry of replicas. Never hold the guard across an await.
    pub(crate) fn registry(&self) -> MutexGuard<'_, Registry> {
        // The registry mainly serves status reports. After a panic it may lack an entry, but is still useful.
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the compaction counters. Never hold the guard across an await.
    pub(crate) fn compaction_counters(&self) -> MutexGuard<'_, CompactionCounters> {
        self.compaction_counters
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// A replay that listens and is ready to serve.
pub struct Replay {
    shared: Arc<Shared>,
    listener: Box<dyn Listener>,
    name: String,
    compaction: Option<CompactionConfig>,
    metrics: Option<Task<()>>,
}

impl Replay {
    /// Binds the listen addresses. Does not contact the journal yet.
    ///
    /// # Errors
    /// When no endpoint or port is configured, an address can't be bound, or a password or TLS file can't be used.
    pub async fn bind(config: Config, env: Env) -> Result<Self, Error> {
        let exposures = exposures(&config);
        let Config {
            access,
            listen,
            tls,
            endpoints,
            journal,
            cluster,
            name,
            metrics,
            fold: compaction,
            ports,
        } = config;
        if endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        for warning in exposures.iter().filter_map(|(_, warning)| warning.as_ref()) {
            tracing::warn!("{warning}");
        }
        let password = access
            .password_file
            .map(|file| PortPassword::read(&env, file, &ports.reloads));
        let password = password.transpose().map_err(Error::Password)?;
        let mut listeners: Vec<Box<dyn Listener>> = Vec::new();
        if listen != "none" {
            listeners.push(listen_on(&env, &listen, &ports).await?);
        }
        if let Some((listen, files)) = tls {
            listeners
                .push(listen_with_tls(&env, &listen, files, access.roles, journal.clone(), &ports).await?);
        }
        if listeners.is_empty() {
            return Err(Error::Nowhere);
        }
        let listener: Box<dyn Listener> = Box::new(Listeners::new(listeners));
        let client = ClientConfig {
            endpoints: endpoints.clone(),
            journal,
            cluster,
        };
        let client = Client::new(env.clone(), client);
        tracing::info!(
            listen = listener.local_addr(),
            ?endpoints,
            name,
            "serving the journal as a master"
        );
        let shared = Arc::new(Shared {
            endpoints,
            exposures,
            reloads: ports.reloads,
            login: Mutex::new(compaction.as_ref().and_then(|compaction| compaction.auth.clone())),
            ..Shared::new(env, client, password)
        });
        let metrics = match metrics {
            None => None,
            Some(address) => {
                let state = shared.clone();
                let page = move || metrics::page(state.clone());
                Some(metrics::serve(&shared.env, &address, page).await?)
            }
        };
        Ok(Replay {
            shared,
            listener,
            name,
            compaction,
            metrics,
        })
    }

    /// Returns the `ip:port` that replicas connect to.
    pub fn local_addr(&self) -> String {
        self.listener.local_addr()
    }

    /// Names the file with the password of [`CompactionConfig::auth`]. The replay reads it again when a server refuses that password.
    pub(crate) fn set_password_file(&self, file: PathBuf) {
        self.shared.login_file.get_or_init(|| file);
    }

    /// Serves replicas for ever. To stop, drop the future, which is safe at any moment.
    pub async fn serve(self) {
        let env = &self.shared.env;
        let _metrics = self.metrics;
        let compact = |config| env.spawn(run_compactions(self.shared.clone(), self.name.clone(), config));
        let _compacting = self.compaction.map(compact);
        let _reporting = env.spawn(report(self.shared.clone(), self.name));
        env.notify_service_manager(ServiceState::Ready);
        accept(self.shared, self.listener).await;
    }
}

/// Accepts replicas for ever.
pub(crate) async fn accept(shared: Arc<Shared>, mut listener: Box<dyn Listener>) {
    let mut links: FuturesUnordered<Task<()>> = FuturesUnordered::new();
    let mut retry = shared.env.retry();
    for id in 1.. {
        let accepted = loop {
            tokio::select! {
                biased;
                Some(_) = links.next() => {}
                accepted = listener.accept() => break accepted,
            }
        };
        match accepted {
            Ok((conn, peer)) => {
                retry.succeeded();
                links.push(shared.env.spawn(link::serve(shared.clone(), id, conn, peer)));
            }
            Err(e) => {
                let remedy = "Raise the limit of open files of redoubt-replay, for example with `LimitNOFILE=65536` in its systemd unit, \
                              and restart the replay.";
                let warning =
                    Warning::new(Topic::Retry, format!("it can't accept a connection: {e}"), remedy);
                retry.failed(shared.env.now(), warning);
                shared.env.sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Reports the replicas' progress to the journal's nodes every second. The report also names the replicas that this replay has found to
/// differ from the journal, and the response lists those that other replays have found. A lost report is harmless, because the next
/// compaction finds the differing replicas again.
async fn report(shared: Arc<Shared>, name: String) {
    let mut differing = shared.differing.subscribe();
    let exposures: Vec<String> = shared.exposures.iter().filter_map(|(_, w)| w.clone()).collect();
    loop {
        // Report a differing replica at once.
        let _woken = shared.env.timeout(REPORT_EVERY, differing.changed()).await;
        let (replicas, differing_replicas) = {
            let registry = shared.registry();
            let has_link = |address: &str| registry.has_link(address);
            shared
                .failing_replicas()
                .forget_absent(shared.env.now(), has_link);
            (registry.reports(), registry.differing())
        };
        let warnings = warnings(&shared.env, &shared.reloads, &exposures);
        let response = shared
            .client
            .report_replay(&name, &replicas, &differing_replicas, &warnings)
            .await;
        for replica in &response.differing {
            shared.mark_differing(replica);
        }
        if !response.upstreams.is_empty() {
            shared
                .upstreams
                .send_replace(Some((shared.env.now(), response.upstreams)));
        }
    }
}

/// Returns the warnings for a replay's report.
pub(crate) fn warnings(env: &Env, reloads: &Reloads, exposures: &[String]) -> Vec<String> {
    let mut warnings = Vec::from_iter(env.failing_loops().iter().map(Warning::to_string));
    warnings.truncate(redoubt_types::warning::LOOPS_REPORTED_MAX);
    warnings.extend_from_slice(exposures);
    warnings.extend(reloads.certificate_warnings(env));
    warnings.truncate(WARNINGS_REPORTED_MAX);
    warnings
}
