//! Holds the state that all parts of one operator process share.

use crate::declaration::{self, Declaration, Instance, SiteAccess};
use crate::flags::Flags;
use crate::metrics::Metrics;
use redoubt_agent::Agents;
use redoubt_client::{Client, ClientConfig, JournalList, ListedJournal};
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_env::files::Files;
use redoubt_executor::{Executor, Failure};
use redoubt_kubernetes::KubernetesSite;
use redoubt_members::{Quorum, Service};
use redoubt_security::Reloads;
use redoubt_types::{JournalName, Quota};
use redoubt_workload::{Fleet, Site};
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::sync::{oneshot, watch};

/// Returns the site of a declared host. It receives the operator's executor, the host's name and the host's declared address.
pub type HostSites = Box<dyn Fn(&Executor, &str, &str) -> Arc<dyn Site> + Send + Sync>;

pub(crate) struct Context {
    pub(crate) env: Env,
    pub(crate) flags: Flags,
    pub(crate) executor: Executor,
    pub(crate) fleet: Fleet,
    pub(crate) metrics: Metrics,
    /// Whether the latest verdicts show two clusters with a quorum. A client of the operator could then bind itself to either (H26).
    /// `None` before the first verdicts.
    pub(crate) has_two_clusters: watch::Sender<Option<bool>>,
    hosts: HostSites,
    /// The sites of the fleet that are Kubernetes clusters.
    clusters: Mutex<BTreeMap<String, Arc<KubernetesSite>>>,
    declaration: Mutex<Arc<Declaration>>,
    endpoints: watch::Sender<Vec<String>>,
    pub(crate) agents: Agents,
    /// The quotas of each journal, from the latest list of journals.
    quotas: Mutex<BTreeMap<String, Quota>>,
}

impl Context {
    /// Reads the declaration, and begins to poll its sites. Without `hosts`, the operator reaches each host through its agent.
    pub(crate) fn new(
        env: &Env,
        flags: Flags,
        reloads: &Reloads,
        hosts: Option<HostSites>,
    ) -> Result<Arc<Context>, Box<dyn Error>> {
        let declaration = Arc::new(declaration::read(env, &flags.declaration)?);
        if flags.members.is_none() && flags.endpoints.is_empty() {
            return Err("name the journal nodes, with --members FILE or --endpoints".into());
        }
        let env = flags.tls.reloadable_towards_nodes(env, reloads)?;
        let executor = Executor::new(&env, &flags.executor)?;
        let agents = Agents::new(&env, &executor, &flags.tls, reloads)?;
        let own = agents.clone();
        let hosts =
            hosts.unwrap_or_else(|| Box::new(move |_, name, address| Arc::new(own.site(name, address))));
        let context = Context {
            fleet: Fleet::new(&env),
            metrics: Metrics::default(),
            has_two_clusters: watch::Sender::default(),
            hosts,
            agents,
            clusters: Mutex::default(),
            declaration: Mutex::new(Arc::clone(&declaration)),
            endpoints: watch::Sender::default(),
            quotas: Mutex::default(),
            env,
            flags,
            executor,
        };
        context.set_endpoints(context.flags.endpoints.clone());
        for (name, site) in &declaration.sites {
            context.add_site(name, &site.access);
        }
        Ok(Arc::new(context))
    }

    pub(crate) fn declaration(&self) -> Arc<Declaration> {
        Arc::clone(&lock(&self.declaration))
    }

    /// Replaces the declaration, and updates the fleet's sites to match.
    pub(crate) fn set_declaration(&self, new: Declaration) {
        let old = self.declaration();
        for name in old.sites.keys().filter(|name| !new.sites.contains_key(*name)) {
            self.fleet.remove(name);
            lock(&self.clusters).remove(name);
        }
        for (name, site) in &new.sites {
            if old.sites.get(name).is_none_or(|old| old.access != site.access) {
                self.add_site(name, &site.access);
            }
        }
        *lock(&self.declaration) = Arc::new(new);
    }

    fn add_site(&self, name: &str, access: &SiteAccess) {
        lock(&self.clusters).remove(name);
        let site: Arc<dyn Site> = match access {
            SiteAccess::Agent(address) => (self.hosts)(&self.executor, name, address),
            SiteAccess::Kubernetes(settings) => {
                let (config, pods) = &**settings;
                let site = Arc::new(KubernetesSite::new(&self.env, &self.executor, name, config, pods));
                lock(&self.clusters).insert(name.to_owned(), Arc::clone(&site));
                site
            }
        };
        self.fleet.insert(name, site);
    }

    /// Shows [`Instance::operator_keys`] in the instance's custom resource, if `site` is a Kubernetes cluster.
    pub(crate) fn show_declared(&self, site: &str, instance: &Instance) {
        if let Some(cluster) = lock(&self.clusters).get(site) {
            cluster.show_declared(&instance.name, &instance.operator_keys());
        }
    }

    /// The quorums that have a members file.
    pub(crate) fn quorums(&self) -> Vec<(Service, Quorum)> {
        let files = [
            (Service::Journal, &self.flags.members),
            (Service::Etcd, &self.flags.etcd_members),
        ];
        let quorum = |service, file| Quorum::new(&self.env, &self.executor, &self.fleet, service, file);
        files
            .into_iter()
            .filter_map(|(service, file)| Some((service, quorum(service, file.as_deref()?))))
            .collect()
    }

    /// Returns the addresses of the journal nodes.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.endpoints.borrow().clone()
    }

    /// Sets the addresses of the journal nodes. A change of this list restarts the cells, so the list is sorted. Otherwise two operators
    /// that list the same addresses in different orders would restart each other's cells.
    pub(crate) fn set_endpoints(&self, mut endpoints: Vec<String>) {
        endpoints.retain(|endpoint| !endpoint.is_empty());
        endpoints.sort();
        if !endpoints.is_empty() {
            self.endpoints
                .send_if_modified(|known| std::mem::replace(known, endpoints) != *known);
        }
    }

    pub(crate) fn watch_endpoints(&self) -> watch::Receiver<Vec<String>> {
        self.endpoints.subscribe()
    }

    /// Records the journals' quotas, if a quorum confirms the list.
    pub(crate) fn record_quotas(&self, list: Option<&JournalList>) {
        if let Some(list) = list.filter(|list| list.confirmed) {
            let quota = |journal: &ListedJournal| (journal.name.to_string(), journal.quota);
            *lock(&self.quotas) = list.journals.iter().map(quota).collect();
        }
    }

    pub(crate) fn quota(&self, journal: &str) -> Option<Quota> {
        lock(&self.quotas).get(journal).copied()
    }

    /// Forgets a journal's quotas until the next list of journals.
    pub(crate) fn forget_quota(&self, journal: &str) {
        lock(&self.quotas).remove(journal);
    }

    pub(crate) fn client(&self, journal: &str) -> Result<Client, Failure> {
        self.client_at(journal, self.endpoints())
    }

    pub(crate) fn client_at(&self, journal: &str, endpoints: Vec<String>) -> Result<Client, Failure> {
        if endpoints.is_empty() {
            return Err(Failure::transient(
                "the operator knows no journal node's address yet",
            ));
        }
        let journal = JournalName::parse(journal).map_err(Failure::refused)?;
        let config = ClientConfig {
            endpoints,
            journal,
            cluster: None,
        };
        Ok(Client::new(self.env.clone(), config))
    }

    /// Runs the file operation `work` on a separate thread.
    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        path: PathBuf,
        work: impl FnOnce(&dyn Files, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let (sender, result) = oneshot::channel();
        let (files, path_text) = (Arc::clone(self.env.files()), path.display().to_string());
        let outcome = async {
            self.env
                .spawn_thread("disk", move || drop(sender.send(work(files.as_ref(), &path))))?;
            result.await.map_err(io::Error::other)?
        };
        outcome
            .await
            .map_err(|error| Failure::Refused(format!("{path_text}: {error}")))
    }
}
