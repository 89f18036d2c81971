//! Runs the monitor, a process that asks for the verdict as `redoubt health` does. Its [`writers`] find out what a client gets.
//!
//! No fault hits the monitor's host, or cuts or delays its links. So a write of the monitor fails only through a fault of the service.

mod writers;

pub(crate) use writers::{WRITE_EVERY, Writer};

use crate::check::facts;
use crate::cluster::admin::client_of;
use crate::cluster::{Cluster, Shared, Stage, addresses};
use crate::machine::host::Host;
use crate::machine::{clock, process};
use futures_util::future::join_all;
use redoubt_client::{Client, ClientError};
use redoubt_dataset::{Listing, Needs};
use redoubt_env::Env;
use redoubt_types::JournalName;
use redoubt_verdict::{Kind, Problem, STANDBYS_MIN};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::sync::watch;

const SURVEY_EVERY: Duration = Duration::from_secs(1);
/// The leader repeats a failed compaction within this many surveys, unless it has failed more than three times.
const COMPACTION_PAUSE_SURVEYS: usize = 22;
/// A replay reloads a differing replica within this many surveys, unless that replica has become the master.
const RELOAD_SURVEYS: usize = 12;

/// The verdicts on all journals.
#[derive(Clone, Default)]
pub(crate) struct Survey {
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
    /// The problems of each journal, without those of the setup.
    pub(crate) problems: BTreeMap<JournalName, Vec<Problem>>,
    /// The journals whose new leader has not heard all cells yet. `redoubt health` would print nothing, and ask again.
    pub(crate) undecided: BTreeSet<JournalName>,
}

impl Survey {
    pub(crate) fn is_well(&self, journal: &JournalName) -> bool {
        self.problems.get(journal).is_some_and(Vec::is_empty) && !self.undecided.contains(journal)
    }

    fn kinds(&self, journal: &JournalName) -> Option<Vec<Kind>> {
        Some(
            self.problems
                .get(journal)?
                .iter()
                .map(|problem| problem.kind)
                .collect(),
        )
    }
}

pub(crate) struct Monitor {
    pub(crate) host: Host,
    /// All surveys so far, oldest first.
    pub(crate) surveys: watch::Sender<Vec<Survey>>,
    pub(crate) writers: Shared<Vec<&'static Writer>>,
    pub(crate) write_every: Shared<Duration>,
    /// The times at which the writers got their acknowledgements.
    pub(crate) acknowledgements: Shared<Vec<Duration>>,
    /// When each link that has become slow has had time for one round trip.
    pub(crate) slow_links_count_from: Shared<Duration>,
    /// The time that the slow links add to a round trip now.
    pub(crate) slow_round_trip: Shared<Duration>,
    /// Whether the checks need no more surveys.
    pub(crate) is_done: Shared<bool>,
}

impl Monitor {
    pub(crate) fn new() -> Monitor {
        Monitor {
            host: Host::add(Ipv4Addr::new(10, 0, 1, 2)),
            surveys: watch::Sender::default(),
            writers: Shared::default(),
            write_every: Shared::new(WRITE_EVERY),
            acknowledgements: Shared::default(),
            slow_links_count_from: Shared::default(),
            slow_round_trip: Shared::default(),
            is_done: Shared::default(),
        }
    }

    pub(crate) fn start(&'static self, cluster: &'static Cluster) {
        process::start("monitor", self.host, &cluster.new_disk(), |env, _| {
            Box::pin(async move {
                let writing = async {
                    tokio::select! {
                        biased;
                        () = cluster.wait_for(Stage::Checks) => {}
                        () = writers::run(&env, cluster) => {}
                    }
                };
                tokio::join!(biased; writing, self.take_surveys(&env, cluster));
                Ok(())
            })
        });
    }

    /// Returns the time that the slow links add to the first write on a new connection. A standby needs a round trip each to connect to the
    /// serving cell, to introduce itself and to forward the write, and the commit needs one more.
    pub(crate) fn first_write_delay(&self) -> Duration {
        4 * self.slow_round_trip.get()
    }

    /// Waits for a survey that begins after this call.
    pub(crate) async fn next_survey(&self) -> Survey {
        let (now, mut surveys) = (clock::now(), self.surveys.subscribe());
        let found = surveys
            .wait_for(|all| all.last().is_some_and(|last| last.began >= now))
            .await;
        found
            .ok()
            .and_then(|all| all.last().cloned())
            .expect("the monitor keeps the sender")
    }

    async fn take_surveys(&self, env: &Env, cluster: &Cluster) {
        let (mut endpoints, mut is_refused) = (addresses(cluster.members()), false);
        let mut nodes = client_of(env, endpoints.clone(), &JournalName::default());
        let mut last = Survey::default();
        while !self.is_done.get() {
            // The client may have bound itself to a stranger at a node's address. Each run of `redoubt health` has a new client.
            if is_refused || endpoints != addresses(cluster.members()) {
                endpoints = addresses(cluster.members());
                nodes = client_of(env, endpoints.clone(), &JournalName::default());
            }
            let pause = env.timer(SURVEY_EVERY);
            let (began, list) = (clock::now(), nodes.journals(Duration::ZERO).await);
            is_refused = matches!(list, Err(ClientError::Refused { .. }));
            let listing = Listing::from_list(env, &nodes, list.ok()).await;
            let survey = survey(cluster, &nodes, began, &listing).await;
            for (name, problems) in &survey.problems {
                if survey.kinds(name) != last.kinds(name) {
                    tracing::info!("VERDICT on {name}: {}", describe(problems));
                }
            }
            if *cluster.stage.borrow() >= Stage::Healing {
                follow_remedies(env, cluster, &survey).await;
            }
            last = survey.clone();
            self.surveys.send_modify(|all| all.push(survey));
            pause.await;
        }
    }
}

/// Follows the remedies for a master that differed as a replica, and for the two retries that the programs limit on purpose: handovers of a
/// faulty cell, and compactions.
pub(crate) async fn follow_remedies(env: &Env, cluster: &Cluster, survey: &Survey) {
    let is_held_back = |problem: &Problem| problem.remedy.contains("makes it hand over again");
    for journal in cluster.journals.get() {
        let name = &journal.name;
        let has = |survey: &Survey, kind| survey.kinds(name).unwrap_or_default().contains(&kind);
        let has_lasted = |kind, surveys| {
            let earlier = cluster.monitor.surveys.borrow();
            has(survey, kind)
                && earlier
                    .iter()
                    .nth_back(surveys)
                    .is_some_and(|earlier| has(earlier, kind))
        };
        let is_master = |problem: &Problem| {
            let master = facts::newest_grant(journal.id).map(|(_, cell)| cell);
            let master = journal
                .cells
                .get()
                .into_iter()
                .find(|cell| Some(&cell.name) == master.as_ref());
            let names_master =
                master.is_some_and(|cell| problem.message.contains(&format!(" {}:", cell.host.ip())));
            // Other seeds have their own administrator for a master that differs.
            names_master
                && (problem.kind == Kind::ReplicaDiffers
                    || problem.kind == Kind::MasterDiffers && cluster.setup.repairs.is_none())
        };
        let mut problems = survey.problems.get(name).into_iter().flatten();
        if problems.any(|it| is_held_back(it) || is_master(it) && has_lasted(it.kind, RELOAD_SURVEYS)) {
            tracing::info!("{name} is handed over, as the remedy says");
            let _may_be_refused = journal.client(env).hand_over(None, SURVEY_EVERY).await;
        } else if has_lasted(Kind::CompactionFails, COMPACTION_PAUSE_SURVEYS) {
            tracing::info!("{name} is compacted, as the remedy says");
            let _may_be_refused = journal.client(env).compact(SURVEY_EVERY).await;
        }
    }
}

pub(crate) fn describe(problems: &[Problem]) -> String {
    let texts = problems
        .iter()
        .map(|problem| format!("[{}] {}", problem.kind.name(), problem.message));
    texts
        .reduce(|all, next| format!("{all} {next}"))
        .unwrap_or_else(|| "well".to_owned())
}

pub(crate) async fn survey(cluster: &Cluster, nodes: &Client, began: Duration, listing: &Listing) -> Survey {
    let journals = &cluster.journals.get();
    let names = listing
        .journals()
        .iter()
        .map(|it| &it.name)
        .chain(journals.iter().map(|it| &it.name));
    let judge = |name: JournalName| async move {
        let own = journals.iter().find(|journal| journal.name == name);
        let needs = Needs::Standbys(own.map_or(STANDBYS_MIN, |journal| journal.standbys()));
        let judged = redoubt_dataset::judge(&name, nodes.survey(&name).await, listing, needs);
        let mut problems = judged.verdict.problems;
        problems.retain(|problem| !is_of_the_setup(cluster, problem));
        (judged.awaits_cells.then_some(judged.journal), (name, problems))
    };
    let judged = join_all(BTreeSet::from_iter(names.cloned()).into_iter().map(judge)).await;
    let (undecided, problems): (Vec<_>, _) = judged.into_iter().unzip();
    Survey {
        began,
        ended: clock::now(),
        problems,
        undecided: undecided.into_iter().flatten().collect(),
    }
}

/// Whether the simulated cluster really has this problem, and keeps it without any fault.
fn is_of_the_setup(cluster: &Cluster, problem: &Problem) -> bool {
    match problem.kind {
        Kind::FewMembers => cluster.members().lock().len() < 3,
        // Only an administrator removes such a file.
        Kind::SavedFile => true,
        // The old cluster goes on after a recovery, unless an administrator follows the remedies.
        Kind::OldCluster => !cluster.former_journals.lock().is_empty(),
        // The nodes have no TLS, and the servers and replays have no password.
        Kind::Setting => [
            "Any host that reaches",
            "anybody who reaches",
            "anyone who can reach",
        ]
        .iter()
        .any(|words| problem.message.contains(words)),
        _ => false,
    }
}
