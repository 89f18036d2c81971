//! Asks the deployment's nodes for their membership and the verdict, until the answer is as wanted or the time is up.

use super::choices::Choices;
use super::folder::{Folder, READER};
use super::host::Host;
use super::membership::{self, Answer, Membership};
use super::plan::{self, NODE_PORT};
use crate::args::Health;
use crate::connect::{self, NodeResponse};
use crate::declared::DeclaredReader;
use crate::duration;
use crate::failure::{Failure, cause_of};
use crate::health::Survey;
use redoubt_client::{Client, Follows, NodeStatus, leader_among};
use redoubt_env::Env;
use redoubt_resp::compatibility::is_older;
use redoubt_types::{BootTime, ClusterId, JournalName};
use redoubt_verdict::{Kind, Level, Problem, product_and_version};
use std::time::Duration;

const TAKEOVER_MAX: Duration = Duration::from_secs(4);
const POLL_EVERY: Duration = Duration::from_millis(250);

/// Watches the deployment from one host.
pub(super) struct Watch<'a> {
    env: Env,
    nodes: Client,
    needs: Health,
    host: &'a Host,
    choices: &'a Choices,
    timeout: Duration,
    /// Whether this host's server has just got users or lines that other hosts may still lack. Those may then be unfit too.
    pub(super) cells_may_differ: bool,
}

impl<'a> Watch<'a> {
    /// Each wait ends after `timeout`.
    pub(super) fn new(env: &Env, folder: &'a Folder, timeout: Duration) -> Result<Watch<'a>, Failure> {
        let (env, choices) = (folder.towards_nodes(env, READER)?, &folder.manifest.choices);
        let needs = Health {
            endpoints: plan::endpoints(choices).into(),
            journal: Some(JournalName::default()),
            standbys: choices.standbys(),
        };
        Ok(Watch {
            nodes: connect::client(&env, needs.nodes()),
            env,
            needs,
            host: &folder.manifest.host,
            choices,
            timeout,
            cells_may_differ: false,
        })
    }

    /// Returns the state of this host's node, once it is known. Also returns a line for each silent node, with the cause.
    pub(super) async fn membership(&self) -> Result<(Membership, String), Failure> {
        let ask = async || {
            let responses = self.responses().await;
            let leader = leader_among(&responses);
            let answer = |host: &Host| {
                let response = responses.iter().find(|(at, _)| *at == host.at(NODE_PORT));
                let status = response.and_then(|(_, status)| status.as_ref().ok());
                (host.clone(), status.map(|status| Answer::new(status, leader)))
            };
            let errors = responses
                .iter()
                .filter_map(|(at, status)| Some((at, status.as_ref().err()?)));
            let causes =
                String::from_iter(errors.map(|(at, error)| format!("\n  {at}: {}", cause_of(error))));
            match membership::decide(self.host, &Vec::from_iter(self.choices.hosts.iter().map(answer))) {
                Membership::Unknown => Err(format!("{causes}\n  Read `journalctl --unit redoubt-journal`.")),
                known => Ok((known, causes)),
            }
        };
        self.repeat("this host's node does not know its cluster", ask)
            .await
    }

    /// Fails if a node runs, but shares no authority with this folder. Waiting would not help. `outcome` begins the message.
    pub(super) async fn refuse_strangers(&self, outcome: &str) -> Result<(), Failure> {
        // The first request also waits for the look-ups of the hosts' names.
        self.responses().await;
        let survey = self.nodes.survey(&JournalName::default()).await;
        let line = |(at, status): &NodeResponse| {
            let error = status.as_ref().err()?;
            survey
                .unavailable
                .get(at)?
                .is_tls()
                .then(|| format!("\n  {at}: {}", cause_of(error)))
        };
        let causes = String::from_iter(survey.responses.iter().filter_map(line));
        if causes.is_empty() {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "{outcome}: nodes already run on other hosts, and TLS with them fails:{causes}\nUnless their certificates have expired, they \
             belong to another deployment, with another authority. Install a folder from that deployment's directory. If it is lost, see \
             docs/run/disasters.md"
        )))
    }

    /// Returns the cluster of the leader.
    pub(super) async fn cluster(&self) -> Option<ClusterId> {
        leader_among(&self.responses().await)?.identity.cluster
    }

    /// Whether a cell has ever served the journal.
    pub(super) async fn has_been_served(&self) -> bool {
        let journal = self.nodes.describe(connect::REQUEST_TIMEOUT).await;
        journal.is_ok_and(|journal| journal.writer.session.is_some())
    }

    /// Returns the best level of the verdict within a few seconds. One look could fall into an election or a takeover.
    pub(super) async fn level(&self) -> Level {
        // The first request also waits for the look-ups of the hosts' names.
        self.responses().await;
        let until = self.env.now().plus(TAKEOVER_MAX);
        let mut best = self.survey().await.level;
        while best != Level::Well && self.env.now() < until {
            self.env.sleep(POLL_EVERY).await;
            best = best.min(self.survey().await.level);
        }
        best
    }

    /// Waits until the deployment has no problem, and its archive has an object. Returns the verdict's level.
    pub(super) async fn until_well(&self) -> Result<Level, Failure> {
        let ask = async || {
            let survey = self.survey().await;
            // The administrator has chosen to leave out the password, and the verdict warns of that for ever.
            let mut problems = survey.views().flat_map(|view| &view.verdict.problems);
            if problems.any(|problem| problem.kind != Kind::Setting || self.choices.user.is_some()) {
                return Err(describe(&survey));
            }
            let responses = self.responses().await;
            let is_archived = survey
                .journals
                .iter()
                .any(|it| it.archived_end.is_some_and(|end| end.get() > 0));
            // A new leader gets the verdict `well` before it has heard from all cells.
            if leader_among(&responses).is_none_or(|leader| leader.cells.len() < self.choices.cells().len()) {
                return Err("\n  Not every cell has reported yet.".to_owned());
            }
            match self.choices.archive.is_none() || is_archived {
                true => Ok(survey.level),
                false => Err(
                    "\n  The archive can restore nothing yet. A large base takes time. Read `journalctl --unit redoubt-replay`.".to_owned(),
                ),
            }
        };
        self.repeat("the deployment is not well", ask).await
    }

    /// Waits until this host does its part again, and the verdict is no worse than `before`. Its units run since `started`. Returns the
    /// verdict's level, and the progress of an upgrade of the servers, which is otherwise empty.
    pub(super) async fn until_as_well_as(
        &self,
        before: Level,
        started: BootTime,
    ) -> Result<(Level, String), Failure> {
        let ask = async || {
            let (elapsed, responses) = (self.env.now().since(started), self.responses().await);
            let leader = leader_among(&responses);
            if let Some(failure) = leader.and_then(|leader| self.older_server(leader, elapsed)) {
                return Ok(Err(failure));
            }
            let is_back = leader.is_some_and(|leader| self.is_back(leader, elapsed));
            // The verdict comes second, so that it includes the reports that show this host as back.
            let survey = self.survey().await;
            let problems = survey.views().flat_map(|view| &view.verdict.problems);
            let (upgrade, others): (Vec<_>, Vec<_>) =
                problems.partition(|it| it.kind == Kind::VersionsDiffer);
            let is_expected = survey.level == Level::Degraded
                && (self.cells_may_differ || (!upgrade.is_empty() && others.is_empty()));
            match (survey.level <= before || is_expected) && (is_back || before == Level::Down) {
                true => Ok(Ok((survey.level, describe_all(upgrade)))),
                false if is_back => Err(describe(&survey)),
                false => Err(format!(
                    "\n  The node or the cell of {} has not caught up.{}",
                    self.host,
                    describe(&survey)
                )),
            }
        };
        self.repeat("the deployment is not as well as before", ask)
            .await?
    }

    /// Returns a failure if this host's server can't follow the last master. Waiting would not help.
    fn older_server(&self, leader: &NodeStatus, elapsed: Duration) -> Option<Failure> {
        let master = &leader.description.as_ref()?.writer.session.as_ref()?.server;
        let mut reports = leader.cells.iter();
        let (cell, _) = reports.find(|(cell, age)| {
            cell.name == self.host.as_str() && *age < elapsed && is_older(&cell.server, master)
        })?;
        let [own, master] = [&cell.server, master].map(|server| product_and_version(server));
        Some(Failure::failed(format!(
            "this host is installed, but its {own} can't take over from {master}, which has served. Run `redoubt setup DIR --server PATH` \
             with that or a newer server, and install the new folder"
        )))
    }

    /// Whether the node follows and the cell is fit. A report that is older than `elapsed` may come from a stopped process.
    fn is_back(&self, leader: &NodeStatus, elapsed: Duration) -> bool {
        let name = self.host.as_str();
        let mut standings = leader.standings.iter();
        let follows = standings.any(|it| it.member.name == name && it.follows() == Follows::Level);
        // A cell may have to wait for an adoption, or for the source.
        let mut reports = leader
            .cells
            .iter()
            .filter(|(cell, age)| cell.name == name && *age < elapsed);
        let is_fit = reports.any(|(cell, _)| cell.unfit.is_empty() || self.choices.awaits_dataset());
        follows && (is_fit || !self.choices.cells().contains(self.host))
    }

    async fn responses(&self) -> Vec<NodeResponse> {
        loop {
            let responses = self.nodes.status().await;
            // Ask again if host names were still being looked up.
            if !self.env.net().finish_look_ups().await {
                return responses;
            }
        }
    }

    async fn survey(&self) -> Survey {
        let (mut nodes, mut declared) = (self.nodes.clone(), DeclaredReader::default());
        Survey::take(&self.env, &mut nodes, &self.needs, &mut declared).await
    }

    /// Repeats `ask` until it succeeds. Its error has a line for each remaining problem.
    async fn repeat<T, F: Future<Output = Result<T, String>>>(
        &self,
        failure: &str,
        ask: impl Fn() -> F,
    ) -> Result<T, Failure> {
        let until = self.env.now().plus(self.timeout);
        let answer = self.env.poll_until(until, POLL_EVERY, ask).await;
        answer.map_err(|problems| {
            Failure::unavailable(format!(
                "this host is installed, but {failure} after {}:{problems}\nThe services keep running. Repeat this command to wait again",
                duration::format(self.timeout)
            ))
        })
    }
}

fn describe(survey: &Survey) -> String {
    describe_all(survey.views().flat_map(|view| &view.verdict.problems))
}

fn describe_all<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> String {
    let lines = problems
        .into_iter()
        .map(|problem| format!("\n  {}\n    {}", problem.message, problem.remedy));
    lines.collect()
}
