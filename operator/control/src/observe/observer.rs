//! Gathers the responses of the sites, the journal and the servers, and measures how long each state has lasted.

use super::journal::{JournalReader, JournalView};
use super::{Journal, Observed, Probe, Role, Seen, SeenSite, SiteState};
use crate::context::Context;
use crate::declaration::Instance;
use crate::record::Record;
use crate::server::Servers;
use futures_util::future::join_all;
use redoubt_executor::Failure;
use redoubt_types::BootTime;
use redoubt_workload::{Cell, Container, Kind, Poller, Sight, Sights, Status};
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
    began: BootTime,
    observed_at: BootTime,
    journal: Option<Poller<JournalView>>,
    servers: Servers,
    /// A poller for each plain server, by address. The inner error is for a server that replies but is not ready, and gives the reason.
    probes: BTreeMap<String, Poller<Result<Probe, String>>>,
    /// Each site's containers as it last reported them.
    known: BTreeMap<String, Vec<Container>>,
    site_timers: Timers<bool>,
    container_timers: Timers<(Discriminant<Role>, Discriminant<Status>, String, bool)>,
}

/// The current state of each site or container, and the time at which that state began.
struct Timers<S>(BTreeMap<String, (S, BootTime)>);

impl<S: PartialEq> Timers<S> {
    fn lasted(&mut self, name: &str, state: S, now: BootTime) -> Duration {
        let same = self.0.get(name).filter(|(known, _)| *known == state);
        let since = same.map_or(now, |(_, since)| *since);
        self.0.insert(name.to_owned(), (state, since));
        now.since(since)
    }
}

impl Observer {
    pub(crate) fn new(context: &Arc<Context>, instance: &Instance) -> Observer {
        let shared = Arc::new((
            Mutex::new(JournalReader::default()),
            Arc::clone(context),
            instance.name.clone(),
        ));
        let read = move || {
            let shared = Arc::clone(&shared);
            async move {
                let (reader, context, name) = &*shared;
                reader.lock().await.read(context, name).await
            }
        };
        Observer {
            context: Arc::clone(context),
            began: context.env.now(),
            observed_at: context.env.now(),
            journal: instance
                .journal
                .then(|| Poller::start(&context.env, POLL_PAUSE, read)),
            servers: Servers::new(context, instance),
            probes: BTreeMap::new(),
            known: BTreeMap::new(),
            site_timers: Timers(BTreeMap::new()),
            container_timers: Timers(BTreeMap::new()),
        }
    }

    /// Waits until every site, journal and server has answered or failed once, and then observes the instance.
    pub(crate) async fn observe_patiently(&mut self, record: &Record, since: BootTime) -> Observed {
        self.context.fleet.first_polls().await;
        self.observe(record, since).await;
        join_all(self.journal.iter().map(Poller::first)).await;
        join_all(self.probes.values().map(Poller::first)).await;
        self.observe(record, since).await
    }

    /// Observes the instance within a second, even if a peer hangs. Ignores the responses to requests that were sent before `since`.
    pub(crate) async fn observe(&mut self, record: &Record, since: BootTime) -> Observed {
        let sights = self.context.fleet.look(since).await;
        let taken = addresses_of_others(&sights, &record.instance);
        let mut sites: BTreeMap<_, _> = sights
            .into_iter()
            .map(|(name, sight)| (name, site(sight, &record.instance)))
            .collect();
        let mut containers = self.containers(record, &sites);
        let journal = match &self.journal {
            Some(poller) => {
                let view = poller.latest(since).await;
                let view = view
                    .unwrap_or_else(|why| JournalView::without_cells(Journal::Unavailable(why.to_string())));
                for seen in &mut containers {
                    seen.role = view.role(seen.name());
                }
                view.journal
            }
            None => {
                self.probe(record, &mut containers, since).await;
                Journal::Unused
            }
        };
        let now = self.context.env.now();
        let was_paused = now.since(std::mem::replace(&mut self.observed_at, now)) > GAP_MAX;
        self.site_timers
            .0
            .retain(|name, _| !was_paused && sites.contains_key(name));
        self.container_timers
            .0
            .retain(|name, _| !was_paused && containers.iter().any(|seen| seen.name() == name));
        for (name, site) in &mut sites {
            site.lasted = self.site_timers.lasted(name, site.is_silent(), now);
        }
        for seen in &mut containers {
            let state = (
                discriminant(&seen.role),
                discriminant(&seen.container.status),
                seen.container.incarnation.clone(),
                seen.container.address_problem.is_some(),
            );
            seen.lasted = self.container_timers.lasted(seen.name(), state, now);
        }
        Observed {
            sites,
            containers,
            journal,
            endpoints: self.context.endpoints(),
            taken,
            watched: now.since(self.began),
        }
    }

    /// Returns the containers; the caller fills in their roles. Silent sites are included, because a server keeps running if its agent
    /// dies.
    fn containers(&mut self, record: &Record, sites: &BTreeMap<String, SeenSite>) -> Vec<Seen> {
        self.known.retain(|name, _| {
            sites.get(name).is_some_and(SeenSite::is_silent) && record.sites.contains(name)
        });
        for (name, site) in sites {
            if let Some(deployed) = site.deployed().filter(|deployed| !deployed.removing) {
                self.known.insert(name.clone(), deployed.containers.clone());
            }
        }
        // The master may still be serving, even on a host that is no longer declared.
        let is_silent = |name: &String| sites.get(name).is_none_or(SeenSite::is_silent);
        if let Some(master) = record.master.as_ref().filter(|master| is_silent(&master.site)) {
            self.known.entry(master.site.clone()).or_insert_with(|| {
                vec![Container {
                    name: master.container.clone(),
                    incarnation: String::new(),
                    address: master.address.clone(),
                    status: Status::Running,
                    outdated: false,
                    has_data: true,
                    address_problem: None,
                    leaves_addresses: false,
                    is_unready: false,
                }]
            });
        }
        let all = self
            .known
            .iter()
            .flat_map(|(site, containers)| containers.iter().map(move |one| (site, one)));
        all.map(|(site, container)| Seen {
            site: site.clone(),
            container: container.clone(),
            is_reported: !is_silent(site),
            role: Role::Silent("it has no address".to_owned()),
            lasted: Duration::ZERO,
            probe: None,
        })
        .collect()
    }

    /// Asks plain servers for their roles.
    async fn probe(&mut self, record: &Record, containers: &mut [Seen], since: BootTime) {
        let mut earlier = std::mem::take(&mut self.probes);
        for address in containers
            .iter()
            .filter_map(|seen| seen.container.address.clone())
        {
            let poller = earlier.remove(&address).unwrap_or_else(|| {
                let (servers, address) = (self.servers.clone(), address.clone());
                Poller::start(&self.context.env, POLL_PAUSE, move || {
                    servers.clone().probe(address.clone())
                })
            });
            self.probes.entry(address).or_insert(poller);
        }
        let master = record
            .master
            .as_ref()
            .and_then(|master| master.address.as_deref());
        let probes = &self.probes;
        let asked = containers.iter_mut().map(|seen| async move {
            let Some(poller) = seen
                .container
                .address
                .as_ref()
                .and_then(|address| probes.get(address))
            else {
                return;
            };
            (seen.role, seen.probe) = match poller.latest(since).await {
                Ok(Ok(probe)) => (probe.role(master), Some(probe)),
                Ok(Err(why)) | Err(Failure::Refused(why)) => (Role::Unready(why), None),
                Err(Failure::Transient(why)) => (Role::Silent(why), None),
            };
        });
        join_all(asked).await;
    }
}

fn site(sight: Sight, instance: &Instance) -> SeenSite {
    let (state, load) = match sight {
        Sight::Silent(why) => (SiteState::Silent(why), 0),
        Sight::Seen(all) => {
            let (own, others): (Vec<_>, Vec<_>) =
                all.iter().partition(|one| one.workload.name == instance.name);
            let state = match own
                .first()
                .map(|own| (*own, &own.workload.kind, instance.journal))
            {
                None => SiteState::Empty,
                Some((own, Kind::Cell(_), true) | (own, Kind::Plain(_), false)) => {
                    SiteState::Has(Box::new(own.clone()))
                }
                Some(_) => SiteState::Silent("it runs another kind of workload under this name".to_owned()),
            };
            let instances = others
                .iter()
                .filter(|other| matches!(other.workload.kind, Kind::Cell(_) | Kind::Plain(_)));
            (state, instances.count())
        }
    };
    SeenSite {
        state,
        load,
        lasted: Duration::ZERO,
    }
}

fn addresses_of_others(sights: &Sights, instance: &Instance) -> BTreeMap<IpAddr, String> {
    let mut taken = BTreeMap::new();
    for sight in sights.values() {
        let Sight::Seen(all) = sight else { continue };
        for other in all
            .iter()
            .map(|one| &one.workload)
            .filter(|one| one.name != instance.name)
        {
            if let Kind::Cell(Cell { server, .. }) | Kind::Plain(server) = &other.kind {
                taken.extend(
                    server
                        .addresses
                        .iter()
                        .map(|address| (address.ip, other.name.clone())),
                );
            }
        }
    }
    taken
}
