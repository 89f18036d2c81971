//! Starts a replay: binds its ports, and runs its links, its compactions and its reports to the nodes.

use super::accept::accept;
use super::password::PortPassword;
use super::ports::{exposures, listen_on, listen_with_tls};
use super::save::Saver;
use super::shared::Shared;
use crate::compact::run_compactions;
use crate::config::{CompactionConfig, Config, REPORT_EVERY, WARNINGS_REPORTED_MAX};
use crate::error::Error;
use crate::metrics;
use redoubt_client::{Client, ClientConfig};
use redoubt_env::net::{Listener, Listeners};
use redoubt_env::{Env, ServiceState, Task};
use redoubt_security::Reloads;
use redoubt_types::warning::Warning;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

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
        let (access, endpoints, ports) = (config.access, config.endpoints, config.ports);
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
        if config.listen != "none" {
            listeners.push(listen_on(&env, &config.listen, &ports).await?);
        }
        if let Some((listen, files)) = config.tls {
            let journal = config.journal.clone();
            listeners.push(listen_with_tls(&env, &listen, files, access.roles, journal, &ports).await?);
        }
        if listeners.is_empty() {
            return Err(Error::Nowhere);
        }
        let listener: Box<dyn Listener> = Box::new(Listeners::new(listeners));
        let client = ClientConfig {
            endpoints: endpoints.clone(),
            journal: config.journal,
            cluster: config.cluster,
        };
        let client = Client::new(env.clone(), client);
        tracing::info!(
            listen = listener.local_addr(),
            ?endpoints,
            name = config.name,
            "serving the journal as a master: replicas can connect"
        );
        let compaction = config.fold;
        let shared = Arc::new(Shared {
            endpoints,
            exposures,
            reloads: ports.reloads,
            login: Mutex::new(compaction.as_ref().and_then(|compaction| compaction.auth.clone())),
            ..Shared::new(env, client, password)
        });
        let metrics = match config.metrics {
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
            name: config.name,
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

    /// Makes the links save a replica that holds lost writes, before its full sync (H35).
    pub(crate) fn set_saver(&self, saver: Saver) {
        self.shared.saver.get_or_init(|| saver);
    }

    /// Sets whether the links to replicas read from the journal's leader.
    pub(crate) fn set_follows_leader(&self, follows_leader: bool) {
        self.shared
            .follows_leader
            .store(follows_leader, Ordering::Relaxed);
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
