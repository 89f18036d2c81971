//! Reads the members file, observes the members, and carries out the steps that the planner chooses. This module does the I/O for the
//! planner.

use crate::Service;
use crate::etcd::Etcd;
use crate::file::{MembersFile, salvage_addresses};
use crate::journal::JournalAdapter;
use crate::memory::PlannerMemory;
use crate::observed::{Observation, Targets};
use crate::plan::Planner;
use crate::step::{Change, HostAction, Outcome, Plan, Request, Step};
use redoubt_env::Env;
use redoubt_env::files::read_small;
use redoubt_executor::{Executor, Failure, Weight};
use redoubt_types::BootTime;
use redoubt_workload::{Action, Fleet, PollResult, PollResults, Token, Workload};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FILE_BYTES_MAX: usize = 64 << 10;
/// A changed file is read twice, to detect that it is still being written. This is the pause between the two reads.
const REREAD_AFTER: Duration = Duration::from_millis(250);
/// The maximum age of a plan. If the plan is older, the operator plans again before it takes the step.
const PLAN_AGE_MAX: Duration = Duration::from_millis(500);
/// The total time for which one step keeps asking the service for a change, and the pause between two requests.
const CHANGE_DEADLINE: Duration = Duration::from_secs(20);
const CHANGE_PAUSE: Duration = Duration::from_millis(250);
/// Each observation adds the time since the previous observation to a member's downtime, but at most this much. A longer gap may mean that
/// the operator was suspended, and then it does not know whether the member was down during the gap.
const OBSERVATION_GAP_MAX: Duration = Duration::from_secs(10);

/// One service and its members file.
pub struct Quorum {
    env: Env,
    fleet: Fleet,
    service: Service,
    adapter: Adapter,
    path: PathBuf,
    /// The file as it was last read.
    bytes: Option<Vec<u8>>,
    /// The last version of the file that was valid. While the current version is invalid, the operator uses this older version only to find
    /// the members' addresses.
    file: Option<MembersFile>,
    targets: Targets,
    memory: PlannerMemory,
    nonce: u64,
    /// The step of the last plan, until it is taken.
    planned: Option<Step>,
    planned_at: BootTime,
    /// Whether members of different clusters answered in the latest observation.
    sees_two_clusters: bool,
    acted_at: BootTime,
}

enum Adapter {
    Journal(JournalAdapter),
    Etcd(Etcd),
}

impl Quorum {
    /// Creates a quorum without doing I/O. If the journal nodes need TLS, `env` must already be configured for TLS. The certificates for
    /// etcd come from the members file.
    pub fn new(env: &Env, executor: &Executor, fleet: &Fleet, service: Service, file: &Path) -> Self {
        Quorum {
            env: env.clone(),
            fleet: fleet.clone(),
            service,
            adapter: match service {
                Service::Journal => Adapter::Journal(JournalAdapter::new(env, executor)),
                Service::Etcd => Adapter::Etcd(Etcd::new(env, executor)),
            },
            path: file.to_owned(),
            bytes: None,
            file: None,
            targets: Targets::new(),
            memory: PlannerMemory::default(),
            nonce: env.random_nonzero(),
            planned: None,
            sees_two_clusters: false,
            planned_at: env.now(),
            acted_at: env.now(),
        }
    }

    /// Reads the members file, observes the members, and decides what to do next. The call changes nothing in the service, and takes a few
    /// seconds if members hang. Call it regularly, even while this operator does not hold the lease, because it also measures how long
    /// members have been down.
    pub async fn plan(&mut self) -> Plan {
        self.planned = None;
        let plan = self.decide().await.unwrap_or_else(|plan| plan);
        self.planned_at = self.env.now();
        match &plan {
            Plan::Take { step, .. } => self.planned = Some(step.clone()),
            Plan::Refuse(why) => return Plan::Refuse(format!("{}: {why}", self.path.display())),
            _ => {}
        }
        plan
    }

    /// Carries out a step, and returns the outcome. If [`Quorum::plan`] has not just returned this step, the function plans again. It skips
    /// the step unless the new plan chooses the same step. So it is safe to pass a step that an earlier operator stored. The future may be
    /// dropped at any point.
    ///
    /// # Errors
    /// The host or the service refused, or did not confirm the step. The next plan continues from the resulting state.
    pub async fn perform(&mut self, step: &Step, token: Token) -> Result<Outcome, Failure> {
        if self.planned.as_ref() != Some(step) || self.env.now().since(self.planned_at) > PLAN_AGE_MAX {
            self.plan().await;
        }
        if self.planned.take().as_ref() != Some(step) {
            return Ok(Outcome::Skipped);
        }
        self.memory.record_attempt(self.service, step);
        self.nonce = self.env.random_nonzero();
        let outcome = match (&*step.request, &self.adapter) {
            (Request::Host { host, workload, verb }, _) => {
                let outcome = self.ask_host(host, token, action(host, workload, verb)).await;
                self.memory.record_outcome(step, outcome.is_ok());
                outcome
            }
            (Request::Change(change), _) => self.change(step, change).await,
            (Request::Bootstrap { addresses, cluster }, Adapter::Journal(journal)) => {
                journal.bootstrap(addresses, cluster.as_deref()).await
            }
            (Request::Bootstrap { .. }, Adapter::Etcd(_)) => unreachable!("planned for etcd: {step}"),
        };
        outcome.map(Outcome::Done)
    }

    /// Returns the sorted client addresses of the voters in the last roster. A roster is the membership as a quorum has confirmed it. Until
    /// `plan` has seen a roster, the function returns the addresses of the members that are running or are listed in the file. If those
    /// members belong to different clusters, it returns no address.
    pub fn endpoints(&self) -> Vec<String> {
        let clients: BTreeSet<_> = match &self.memory.roster {
            Some(roster) => roster.voters().filter_map(|voter| voter.client.clone()).collect(),
            None if self.sees_two_clusters => BTreeSet::new(),
            None => self.targets.iter().map(|(_, client)| client.clone()).collect(),
        };
        clients.into_iter().collect()
    }

    /// Returns the next plan. If the file or the service can't be read, the function returns `Err` with a plan that says to wait or to
    /// refuse.
    async fn decide(&mut self) -> Result<Plan, Plan> {
        let file = self.read_file().await;
        // Observe the members before returning the file's error, because a bad file must not keep the operator from finding the journal.
        let observed = self.observe().await;
        let file = file?;
        let observed = observed.map_err(|failure| match failure {
            Failure::Refused(why) => Plan::Refuse(why),
            Failure::Transient(why) => Plan::Wait(why),
        })?;
        let elapsed = self.env.now().since(self.planned_at).min(OBSERVATION_GAP_MAX);
        self.memory.record_observation(&file, &observed, elapsed);
        let planner = Planner {
            file: &file,
            observed: &observed,
            memory: &self.memory,
            nonce: self.nonce,
        };
        Ok(planner.plan())
    }

    async fn read_file(&mut self) -> Result<MembersFile, Plan> {
        let read = || {
            read_small(&**self.env.files(), &self.path, FILE_BYTES_MAX)
                .map_err(|error| Plan::Refuse(format!("can't read the file: {error}")))
        };
        let bytes = read()?;
        if self.bytes.as_ref() != Some(&bytes) {
            self.env.sleep(REREAD_AFTER).await;
            if read()? != bytes {
                return Err(Plan::Wait(format!(
                    "waiting while {} is being written",
                    self.path.display()
                )));
            }
        }
        let file = MembersFile::parse(self.service, self.bytes.insert(bytes)).map_err(Plan::Refuse)?;
        Ok(self.file.insert(file).clone())
    }

    async fn observe(&mut self) -> Result<Observation, Failure> {
        let site_reports = self.fleet.latest_results(self.acted_at).await;
        let mut observed = Observation::new(self.service, &site_reports);
        let listed = self.file.iter().flat_map(|file| &file.members);
        let listed = listed.map(|listed| (listed.address.clone(), listed.client.clone()));
        let processes = observed.processes.iter();
        let hosted = processes.map(|process| (process.address.clone(), process.client.clone()));
        self.targets = listed.chain(hosted).collect();
        if self.targets.is_empty() && self.service == Service::Journal {
            self.targets = self.guess_node_addresses(&site_reports);
        }
        self.add_members_to_targets();
        self.ask_service(&mut observed).await?;
        // Ask again if the roster has revealed new members, because a member that was not asked would look dead.
        while self.add_members_to_targets() {
            self.ask_service(&mut observed).await?;
        }
        Ok(observed)
    }

    /// Guesses the addresses of journal nodes that the operator does not run itself. This is a last resort. The guesses come from the
    /// readable lines of an invalid members file, and from the journal endpoints that the instances use.
    fn guess_node_addresses(&self, site_reports: &PollResults) -> Targets {
        let mut addresses = salvage_addresses(self.bytes.as_deref().unwrap_or_default());
        for deployed in site_reports.values().flat_map(PollResult::workloads) {
            if let Some(server) = deployed.workload.server() {
                addresses.extend_from_slice(&server.endpoints);
            }
        }
        let pairs = addresses.into_iter().map(|address| (address.clone(), address));
        pairs.collect()
    }

    /// Adds the known members to the targets, and returns whether any was new.
    fn add_members_to_targets(&mut self) -> bool {
        let before = self.targets.len();
        let members = self.memory.roster.iter().flat_map(|roster| &roster.members);
        self.targets
            .extend(members.filter_map(|member| Some((member.peer.address.clone(), member.client.clone()?))));
        self.targets.len() > before
    }

    async fn ask_service(&mut self, observed: &mut Observation) -> Result<(), Failure> {
        let tls = self.file.as_ref().and_then(|file| file.tls.as_ref());
        let followed = self.memory.roster.as_ref();
        observed.report = match &mut self.adapter {
            Adapter::Journal(journal) => journal.observe(&self.targets, followed).await?,
            Adapter::Etcd(etcd) => etcd.observe(&self.targets, tls).await?,
        };
        // If the file names a member of another cluster, `endpoints` must not return that member's address.
        let clusters: BTreeSet<_> = observed.report.clusters().map(|(_, cluster)| cluster).collect();
        self.sees_two_clusters = clusters.len() > 1;
        self.memory.track_cluster(self.file.as_ref(), observed);
        Ok(())
    }

    async fn ask_host(&mut self, host: &str, token: Token, action: Action) -> Result<String, Failure> {
        let site = self.fleet.site(host);
        let site = site.ok_or_else(|| Failure::Refused(format!("{host} is not in the declaration")))?;
        let outcome = site.perform(token, Weight::High, &action).await;
        self.acted_at = self.env.now();
        outcome.map(|()| format!("{host} has accepted the request"))
    }

    /// Requests a change repeatedly until the roster shows the change. Before each repetition, the function plans again. It repeats the
    /// request only if the new plan chooses the same step.
    async fn change(&mut self, step: &Step, change: &Change) -> Result<String, Failure> {
        let until = self.env.now().plus(CHANGE_DEADLINE);
        let mut message = self.request(change).await;
        loop {
            self.env.sleep(CHANGE_PAUSE).await;
            let plan = self.plan().await;
            if let Some(roster) = &self.memory.roster
                && roster.reflects(change)
            {
                let mut voters: Vec<_> = roster.voters().map(|voter| voter.peer.to_string()).collect();
                voters.sort();
                return Ok(format!("the voters are {}", voters.join(", ")));
            }
            let may_continue = self.env.now() < until && !matches!(message, Err(Failure::Refused(_)));
            match plan {
                Plan::Take { step: next, .. } if may_continue && next == *step => {
                    message = self.request(change).await
                }
                Plan::Wait(_) if may_continue => {}
                _ => {
                    return Err(Failure::Transient(format!(
                        "the change of members has not taken effect: {}",
                        message?
                    )));
                }
            }
        }
    }

    async fn request(&self, change: &Change) -> Result<String, Failure> {
        match (&self.adapter, &self.memory.roster) {
            (Adapter::Journal(journal), Some(roster)) => journal.request(roster, change).await,
            (Adapter::Etcd(etcd), Some(roster)) => etcd.request(roster, change).await,
            (_, None) => unreachable!("planned without a roster: {change:?}"),
        }
    }
}

fn action(host: &str, description: &Workload, verb: &HostAction) -> Action {
    let workload = description.name.clone();
    match verb {
        HostAction::Found | HostAction::Start | HostAction::Seal | HostAction::Configure => {
            Action::Apply(description.clone())
        }
        HostAction::Revive => Action::Revive { workload },
        HostAction::Restart { incarnation } => Action::Restart {
            workload,
            container: host.to_owned(),
            incarnation: incarnation.clone(),
        },
        HostAction::Discard => Action::Remove { workload },
    }
}
