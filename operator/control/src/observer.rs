//! Gathers the responses of the sites, the journal and the servers, and measures how long each state has lasted.

mod journal;

pub(crate) use journal::{is_mirror, serving_cell};

use crate::context::Context;
use crate::declaration::Instance;
use crate::observed::{JournalState, ObservedContainer, ObservedInstance, ObservedSite, Role, SiteState};
use crate::record::Record;
use crate::server::{ProbeReply, Servers};
use futures_util::future::join_all;
use journal::{JournalReader, JournalView};
use redoubt_executor::Failure;
use redoubt_types::BootTime;
use redoubt_workload::{Container, Deployed, Kind, PollResult, PollResults, Poller, Status};
use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

const POLL_PAUSE: Duration = Duration::from_millis(500);
/// The longest normal gap between two observations. A longer gap means that the operator itself was paused, so all timers start again.
const GAP_MAX: Duration = Duration::from_secs(3);

pub(crate) struct Observer {
    context: Arc<Context>,
    started_at: BootTime,
    observed_at: BootTime,
    journal: Option<Poller<JournalView>>,
    servers: Servers,
    /// A poller for each plain server (a server without a journal), by address.
    probes: BTreeMap<String, Poller<ProbeReply>>,
    /// Each site's containers as it last reported them, each with whether it is a read replica.
    known_containers: BTreeMap<String, Vec<(Container, bool)>>,
    site_timers: StateTimers<bool>,
    container_timers: StateTimers<(Discriminant<Role>, Discriminant<Status>, String, bool)>,
}

/// The current state of each site or container, and the time at which that state began.
struct StateTimers<S>(BTreeMap<String, (S, BootTime)>);

impl<S: PartialEq> StateTimers<S> {
    fn unchanged_for(&mut self, name: &str, state: S, now: BootTime) -> Duration {
        let unchanged = self.0.get(name).filter(|(known, _)| *known == state);
        let since = unchanged.map_or(now, |(_, since)| *since);
        self.0.insert(name.to_owned(), (state, since));
        now.since(since)
    }
}

impl Observer {
    pub(crate) fn new(context: &Arc<Context>, instance: &Instance) -> Observer {
        let reader = Mutex::new(JournalReader::default());
        let shared = Arc::new((reader, Arc::clone(context), instance.name.clone()));
        let read = move || {
            let shared = Arc::clone(&shared);
            async move {
                let (reader, context, name) = &*shared;
                reader.lock().await.read(context, name).await
            }
        };
        Observer {
            context: Arc::clone(context),
            started_at: context.env.now(),
            observed_at: context.env.now(),
            journal: instance
                .journal
                .then(|| Poller::start(&context.env, POLL_PAUSE, read)),
            servers: Servers::new(context, instance),
            probes: BTreeMap::new(),
            known_containers: BTreeMap::new(),
            site_timers: StateTimers(BTreeMap::new()),
            container_timers: StateTimers(BTreeMap::new()),
        }
    }

    /// Waits until every site, journal and server has answered or failed once, and then observes the instance.
    pub(crate) async fn observe_after_first_polls(
        &mut self,
        record: &Record,
        since: BootTime,
    ) -> ObservedInstance {
        self.context.fleet.first_polls().await;
        self.observe(record, since).await;
        join_all(self.journal.iter().map(Poller::first)).await;
        join_all(self.probes.values().map(Poller::first)).await;
        self.observe(record, since).await
    }

    /// Observes the instance within a second, even if a peer hangs. Ignores the responses to requests that were sent before `since`.
    pub(crate) async fn observe(&mut self, record: &Record, since: BootTime) -> ObservedInstance {
        let site_reports = self.context.fleet.latest_results(since).await;
        let other_virtual_ips = addresses_of_others(&site_reports, &record.instance);
        let mut sites: BTreeMap<_, _> = site_reports
            .into_iter()
            .map(|(name, site_report)| (name, site(site_report, &record.instance)))
            .collect();
        let mut containers = self.containers(record, &sites);
        let view = match &self.journal {
            Some(poller) => {
                let view = poller.latest(since).await;
                let view = view.unwrap_or_else(|why| {
                    JournalView::without_cells(JournalState::Unavailable(why.to_string()))
                });
                for container in &mut containers {
                    container.role = view.role(container.name(), container.is_read_replica);
                    container.version = view.versions.get(container.name()).cloned();
                }
                view
            }
            None => {
                self.probe(record, &mut containers, since).await;
                let is_master = |found: &&ObservedContainer| Some(found.name()) == record.master_name();
                let master = containers.iter().find(is_master);
                let mut view = JournalView::without_cells(JournalState::Unused);
                view.data_version = master.and_then(|master| master.version.clone());
                view
            }
        };
        let now = self.context.env.now();
        let was_paused = now.since(std::mem::replace(&mut self.observed_at, now)) > GAP_MAX;
        self.site_timers
            .0
            .retain(|name, _| !was_paused && sites.contains_key(name));
        self.container_timers
            .0
            .retain(|name, _| !was_paused && containers.iter().any(|container| container.name() == name));
        for (name, site) in &mut sites {
            site.unchanged_for = self.site_timers.unchanged_for(name, site.is_silent(), now);
        }
        for container in &mut containers {
            let state = (
                discriminant(&container.role),
                discriminant(&container.report.status),
                container.report.incarnation.clone(),
                container.report.address_problem.is_some(),
            );
            container.unchanged_for = self.container_timers.unchanged_for(container.name(), state, now);
        }
        ObservedInstance {
            sites,
            containers,
            journal: view.journal,
            fault: view.fault,
            quota: self.context.quota(&record.instance.name),
            restore: view.restore,
            data_version: view.data_version,
            endpoints: self.context.endpoints(),
            other_virtual_ips,
            watched_for: now.since(self.started_at),
        }
    }

    /// Returns the containers. The caller fills in their roles. The containers of sites that do not answer are included, because a server
    /// keeps running if its site's agent dies.
    fn containers(
        &mut self,
        record: &Record,
        sites: &BTreeMap<String, ObservedSite>,
    ) -> Vec<ObservedContainer> {
        self.known_containers.retain(|name, _| {
            sites.get(name).is_some_and(ObservedSite::is_silent) && record.sites.contains(name)
        });
        for (name, site) in sites {
            if let Some(deployed) = site.deployed().filter(|deployed| !deployed.removing) {
                let is_read_replica = (0_u32..).map(|index| index >= deployed.workload.containers);
                let containers = deployed.containers.iter().cloned().zip(is_read_replica);
                self.known_containers.insert(name.clone(), containers.collect());
            }
        }
        // If the recorded master's site does not answer, list the master anyway. The master may still be serving, even on a host that is no
        // longer declared.
        let is_silent = |name: &String| sites.get(name).is_none_or(ObservedSite::is_silent);
        if let Some(master) = record.master.as_ref().filter(|master| is_silent(&master.site)) {
            self.known_containers
                .entry(master.site.clone())
                .or_insert_with(|| {
                    let container = Container {
                        name: master.container.clone(),
                        incarnation: String::new(),
                        address: master.address.clone(),
                        status: Status::Running,
                        outdated: false,
                        has_data: true,
                        address_problem: None,
                        leaves_addresses: false,
                        is_unready: false,
                    };
                    vec![(container, false)]
                });
        }
        let known = self.known_containers.iter();
        let all = known.flat_map(|(site, containers)| containers.iter().map(move |item| (site, item)));
        all.map(|(site, (container, is_read_replica))| ObservedContainer {
            site: site.clone(),
            report: container.clone(),
            is_reported: !is_silent(site),
            is_read_replica: *is_read_replica,
            role: Role::Silent("the container has no network address".to_owned()),
            unchanged_for: Duration::ZERO,
            version: None,
            probe: None,
        })
        .collect()
    }

    /// Asks plain servers for their roles.
    async fn probe(&mut self, record: &Record, containers: &mut [ObservedContainer], since: BootTime) {
        let mut earlier = std::mem::take(&mut self.probes);
        for address in containers.iter().filter_map(|item| item.report.address.clone()) {
            let poller = earlier.remove(&address).unwrap_or_else(|| {
                let (servers, address) = (self.servers.clone(), address.clone());
                Poller::start(&self.context.env, POLL_PAUSE, move || {
                    servers.clone().probe(address.clone())
                })
            });
            self.probes.entry(address).or_insert(poller);
        }
        let (master, probes) = (record.master_address(), &self.probes);
        let probing = containers.iter_mut().map(|container| async move {
            let address = container.report.address.as_ref();
            let Some(poller) = address.and_then(|address| probes.get(address)) else {
                return;
            };
            (container.role, container.probe) = match poller.latest(since).await {
                Ok(Ok(probe)) => (probe.role(master), Some(probe)),
                Ok(Err(why)) | Err(Failure::Refused(why)) => (Role::Unready(why), None),
                Err(Failure::Transient(why)) => (Role::Silent(why), None),
            };
            container.version = container.probe.as_ref().and_then(|probe| probe.version.clone());
        });
        join_all(probing).await;
    }
}

fn site(site_report: PollResult, instance: &Instance) -> ObservedSite {
    let (state, load) = match site_report {
        PollResult::Silent(why) => (SiteState::Silent(why), 0),
        PollResult::Seen(all) => {
            let is_own = |item: &Deployed| item.workload.name == instance.name;
            let has_declared_kind = |item: &Deployed| match item.workload.kind {
                Kind::Cell(_) => instance.journal,
                Kind::Plain(_) => !instance.journal,
                Kind::Node(_) | Kind::Etcd(_) => false,
            };
            let state = match all.iter().find(|item| is_own(item)) {
                None => SiteState::Empty,
                Some(own) if has_declared_kind(own) => SiteState::Deployed(Box::new(own.clone())),
                Some(_) => {
                    SiteState::Silent("the site runs another kind of workload under this name".to_owned())
                }
            };
            let is_other_instance = |item: &&Deployed| !is_own(item) && item.workload.server().is_some();
            (state, all.iter().filter(is_other_instance).count())
        }
    };
    ObservedSite::new(state, load)
}

fn addresses_of_others(site_reports: &PollResults, instance: &Instance) -> BTreeMap<IpAddr, String> {
    let mut other_virtual_ips = BTreeMap::new();
    for Deployed { workload: other, .. } in site_reports.values().flat_map(PollResult::workloads) {
        if other.name != instance.name
            && let Some(server) = other.server()
        {
            let ips = server.addresses.iter().map(|address| address.ip);
            other_virtual_ips.extend(ips.map(|ip| (ip, other.name.clone())));
        }
    }
    other_virtual_ips
}
