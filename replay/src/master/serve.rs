//! The listener: replicas in, one task each.
//!
//! Promises that no connection can end another one or the program, and that their number is bounded.

use super::budget::Budget;
use super::link;
use super::password::PortPassword;
use super::ports::{Exposure, exposures, listen_on, listen_with_tls};
use super::registry::Registry;
use crate::config::{ACCEPT_PAUSE, Config, FoldConfig, REPORT_EVERY, UPSTREAMS_AGE_MAX};
use crate::error::Error;
use crate::fold::{FoldTally, take_turns};
use crate::metrics;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redoubt_client::{Client, ClientConfig, Upstream, own_network};
use redoubt_env::net::{Conn, Listener, Listeners};
use redoubt_env::{Env, ServiceState, Task};
use redoubt_resp::psync::Auth;
use redoubt_types::{Base, BootTime, Offset};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

/// A part of the journal. An address is given its base before it may continue, whatever it says that it holds.
pub(crate) struct Span {
    /// Where it begins; `None`: with nothing, at the first byte.
    pub(crate) base: Option<Base>,
    /// Where it ends.
    pub(crate) end: Offset,
}

/// What all links of a replay share.
pub(crate) struct Shared {
    /// The machine.
    pub(crate) env: Env,
    /// The journal.
    pub(crate) client: Client,
    /// The journal's nodes: which of them answers is the client's choice.
    pub(crate) endpoints: Vec<String>,
    /// What links are fed, and no more; `None` in a replay that goes on for ever.
    pub(crate) span: Option<Span>,
    /// Identifies this machine and network namespace.
    pub(crate) network: String,
    /// Which ports are unsafe.
    pub(crate) exposures: Vec<Exposure>,
    /// The password that replicas must show.
    pub(super) password: Option<PortPassword>,
    /// How compaction logs in to servers.
    pub(super) login: Option<Auth>,
    pub(super) budget: Budget,
    upstreams: watch::Sender<Option<(BootTime, Vec<Upstream>)>>,
    /// Told whenever a replica was found to differ.
    pub(super) differing: watch::Sender<()>,
    registry: Mutex<Registry>,
    folds: Mutex<FoldTally>,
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
            password,
            login: None,
            budget: Budget::default(),
            differing: watch::Sender::new(()),
            upstreams: watch::Sender::new(None),
            registry: Mutex::default(),
            folds: Mutex::default(),
        }
    }

    /// For a server that is fed `span` and known to hold nothing. It may have been a replica of this
    /// journal before it was emptied, and would then ask to continue from what it does not hold any more.
    pub(crate) fn for_rebuild(env: Env, client: Client, span: Span, password: Option<String>) -> Self {
        Shared {
            span: Some(span),
            ..Shared::new(env, client, password.map(PortPassword::fixed))
        }
    }

    /// The cells' servers, as the leader named them lately.
    pub(crate) fn upstreams(&self) -> Vec<Upstream> {
        match &*self.upstreams.borrow() {
            Some((at, upstreams)) if self.env.now().since(*at) <= UPSTREAMS_AGE_MAX => upstreams.clone(),
            _ => Vec::new(),
        }
    }

    /// The replica at `address` holds something else than the journal says (H17, H19): its link is closed at once, without which it
    /// can't be promoted, and it is fed again only behind a base.
    pub(crate) fn differs(&self, address: &str) {
        self.registry().differs(address);
        self.differing.send_replace(());
    }

    /// The replicas. Never held across an await.
    pub(crate) fn registry(&self) -> MutexGuard<'_, Registry> {
        // The registry is for people's eyes: after a panic it may lack a line, and is still worth showing.
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What came of this replay's folds. Never held across an await.
    pub(crate) fn folds(&self) -> MutexGuard<'_, FoldTally> {
        self.folds.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A replay that listens and is ready to serve.
pub struct Replay {
    shared: Arc<Shared>,
    listener: Box<dyn Listener>,
    name: String,
    fold: Option<FoldConfig>,
    metrics: Option<Task<()>>,
}

impl Replay {
    /// Takes the address to listen on. No I/O with the journal yet.
    ///
    /// # Errors
    /// [`Error`] when the address can't be had or no endpoint is configured.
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
            fold,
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
            login: fold.as_ref().and_then(|fold| fold.auth.clone()),
            ..Shared::new(env, client, password)
        });
        let metrics = match metrics {
            None => None,
            Some(address) => {
                let shared = shared.clone();
                Some(
                    metrics::serve(&shared.env.clone(), &address, move || {
                        metrics::page(shared.clone())
                    })
                    .await?,
                )
            }
        };
        Ok(Replay {
            shared,
            listener,
            name,
            fold,
            metrics,
        })
    }

    /// The address that replicas connect to, `ip:port`.
    pub fn local_addr(&self) -> String {
        self.listener.local_addr()
    }

    /// Serves replicas. Never ends by itself: dropping the future is the way to stop it, at any moment.
    pub async fn serve(self) {
        let env = &self.shared.env;
        let _metrics = self.metrics;
        let _folding = self
            .fold
            .map(|fold| env.spawn(take_turns(self.shared.clone(), self.name.clone(), fold)));
        let _reporting = env.spawn(report(self.shared.clone(), self.name));
        env.tell_service_manager(ServiceState::Ready);
        accept(self.shared, self.listener).await;
    }
}

/// Accepts replicas for ever.
pub(crate) async fn accept(shared: Arc<Shared>, mut listener: Box<dyn Listener>) {
    let mut links: FuturesUnordered<Task<()>> = FuturesUnordered::new();
    for id in 1.. {
        let accepted = loop {
            tokio::select! {
                biased;
                Some(_) = links.next() => {}
                accepted = listener.accept() => break accepted,
            }
        };
        match accepted {
            Ok((conn, peer)) => links.push(start(&shared, id, conn, peer)),
            Err(e) => {
                tracing::warn!("can't accept a connection: {e}");
                shared.env.sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

fn start(shared: &Arc<Shared>, id: u64, conn: Box<dyn Conn>, peer: String) -> Task<()> {
    shared.env.spawn(link::serve(shared.clone(), id, conn, peer))
}

/// Tells the journal's nodes how far the replicas are, every second, and hears which of them another replay found to differ. Best
/// effort: the next fold finds those again.
async fn report(shared: Arc<Shared>, name: String) {
    let mut differing = shared.differing.subscribe();
    let warnings: Vec<String> = shared
        .exposures
        .iter()
        .filter_map(|(_, text)| text.clone())
        .collect();
    loop {
        // An alarm does not wait.
        let _woken = shared.env.timeout(REPORT_EVERY, differing.changed()).await;
        let (replicas, named) = {
            let registry = shared.registry();
            (registry.reports(), registry.differing())
        };
        let answer = shared
            .client
            .report_replay(&name, &replicas, &named, &warnings)
            .await;
        for replica in &answer.differing {
            shared.differs(replica);
        }
        if !answer.upstreams.is_empty() {
            shared
                .upstreams
                .send_replace(Some((shared.env.now(), answer.upstreams)));
        }
    }
}
