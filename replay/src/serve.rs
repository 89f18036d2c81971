//! Starts a replay: binds its ports, and runs its links, its compactions and its reports to the nodes.

use crate::bad_base;
use crate::compact::run_compactions;
use crate::config::{CompactionConfig, Config, ScratchConfig};
use crate::error::Error;
use crate::master::{
    PortPassword, Saver, Shared, accept, checks_login, exposures, listen_on, listen_with_tls, report,
    report_missing_password,
};
use crate::metrics;
use redoubt_client::{Client, ClientConfig};
use redoubt_env::net::{Listener, Listeners};
use redoubt_env::{Env, ServiceState, Task};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

/// A replay that listens and is ready to serve.
pub struct Replay {
    shared: Arc<Shared>,
    listener: Box<dyn Listener>,
    name: String,
    compaction: Option<CompactionConfig>,
    checker: Option<ScratchConfig>,
    aside_dir: Option<PathBuf>,
    metrics: Option<Task<()>>,
}

impl Replay {
    /// Binds the listen addresses. Does not contact the journal yet.
    ///
    /// # Errors
    /// When no endpoint or port is configured, an address can't be bound, or a password or TLS file can't be used.
    pub async fn bind(config: Config, env: Env) -> Result<Self, Error> {
        let (exposures, checks_login) = (exposures(&config), checks_login(&config));
        let (access, endpoints, ports) = (config.access, config.endpoints, config.ports);
        if endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        for warning in exposures.iter().filter_map(|(_, warning)| warning.as_ref()) {
            tracing::warn!("{warning}");
        }
        let password = access
            .password_file
            .clone()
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
        let compaction = config.compaction;
        let mut shared = Shared::new(env, client, password);
        (shared.endpoints, shared.exposures, shared.reloads) = (endpoints, exposures, ports.reloads);
        shared.login = Mutex::new(compaction.as_ref().and_then(|compaction| compaction.auth.clone()));
        shared.saver = config
            .aside_dir
            .clone()
            .map(|dir| Saver::new(dir, config.replica_login.clone(), access.password_file));
        shared.login_file = config.replica_login.password_file;
        shared.checks_login = checks_login;
        shared.follows_leader = config.follow_leader;
        let shared = Arc::new(shared);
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
            checker: config.checker,
            aside_dir: config.aside_dir,
            metrics,
        })
    }

    /// Returns the `ip:port` that replicas connect to.
    pub fn local_addr(&self) -> String {
        self.listener.local_addr()
    }

    /// Serves replicas for ever. To stop, drop the future, which is safe at any moment.
    pub async fn serve(self) {
        let env = &self.shared.env;
        let _metrics = self.metrics;
        let compact = |config| {
            env.spawn(run_compactions(
                self.shared.clone(),
                self.name.clone(),
                config,
                self.aside_dir,
            ))
        };
        let _compacting = self.compaction.map(compact);
        let watch = |config| env.spawn(bad_base::watch(self.shared.clone(), config));
        let _watching = self.checker.map(watch);
        let shared = self.shared.clone();
        let _warning = env.spawn(async move {
            if let Some(saver) = &shared.saver {
                saver.warn_of_files(&shared.env).await;
            }
        });
        let _checking = env.spawn(report_missing_password(self.shared.clone()));
        let _reporting = env.spawn(report(self.shared.clone(), self.name));
        env.notify_service_manager(ServiceState::Ready);
        accept(self.shared, self.listener).await;
    }
}
