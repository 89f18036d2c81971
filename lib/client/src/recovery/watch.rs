//! Chooses the cluster of a proxy or a replay, and tells the program when that choice no longer holds (H26).

use super::Recovery;
use super::quorum::{View, rivals};
use crate::client::{Client, ClientConfig, bound_clusters};
use crate::types::Description;
use redoubt_env::blocking::lock;
use redoubt_env::{Env, ServiceState};
use redoubt_types::{ClusterId, JournalName};
use std::collections::BTreeSet;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A host starts its node and its cell together, so a new program looks more often while an answer is missing.
const EARLY_LOOK_EVERY: Duration = Duration::from_millis(200);
const EARLY_FOR: Duration = Duration::from_secs(30);
/// The pause between the looks of a program that can join no cluster yet.
const CHOICE_LOOK_EVERY: Duration = Duration::from_secs(1);

/// Keeps a program that has no `cluster` setting out of the old cluster.
#[derive(Debug)]
pub struct RecoveryWatch {
    client: Client,
    cluster: Option<ClusterId>,
}

impl RecoveryWatch {
    /// Looks at all endpoints. A silent node delays this by a second.
    ///
    /// If an old cluster has a quorum and later writes, this call waits until an administrator has chosen one cluster. It also waits if two
    /// clusters have a quorum, and either may be the old one.
    pub async fn begin(env: &Env, endpoints: &[String], journal: &JournalName) -> RecoveryWatch {
        let config = ClientConfig {
            endpoints: endpoints.to_vec(),
            journal: journal.clone(),
            cluster: None,
        };
        let client = Client::new(env.clone(), config);
        let cluster = wait_for_choice(&client).await;
        lock(bound_clusters()).extend(cluster);
        RecoveryWatch { client, cluster }
    }

    /// Returns the recovered cluster that the program must use, if there is one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Waits until the endpoints show a rejoin, or a recovery whose cluster the program has not joined. The program may be bound to the old
    /// cluster then, so it must start again.
    pub async fn wait_for_successor(&self) -> Recovery {
        let env = &self.client.inner.env;
        let (began, mut lacks_answer) = (env.now(), true);
        loop {
            let is_early = lacks_answer && env.now().since(began) < EARLY_FOR;
            env.sleep(if is_early { EARLY_LOOK_EVERY } else { LOOK_EVERY })
                .await;
            let answers = self.client.describe_all(self.client.journal()).await;
            lacks_answer = answers.len() < self.client.nodes();
            // The program may have met the former id between two looks.
            let is_rejoin =
                |id: &ClusterId| lock(bound_clusters()).iter().any(|bound| id.is_rejoin_of(*bound));
            if let Some(cluster) = answers.iter().map(|(_, found)| found.cluster).find(is_rejoin) {
                return Recovery {
                    cluster,
                    old_nodes: Vec::new(),
                };
            }
            if let Finding::Recovery(recovery) = find(&self.client, &answers).await
                && !self.has_joined(&recovery, &answers)
            {
                return recovery;
            }
        }
    }

    /// Whether the program uses only the recovered cluster. It may have bound itself to that cluster before the old nodes returned.
    fn has_joined(&self, recovery: &Recovery, answers: &Answers<'_>) -> bool {
        let is_bound = |cluster| lock(bound_clusters()).contains(&cluster);
        let mut old = answers.iter().filter(|(at, _)| recovery.is_old(at));
        match self.cluster {
            Some(cluster) => cluster == recovery.cluster,
            None => is_bound(recovery.cluster) && !old.any(|(_, found)| is_bound(found.cluster)),
        }
    }
}

/// Each endpoint that describes the journal.
type Answers<'a> = [(&'a str, Description)];

/// The relation between the clusters that answer.
enum Finding {
    /// At most one cluster answers.
    Agreement,
    Recovery(Recovery),
    /// Several clusters answer, and no mark names a successor.
    Undecided {
        /// Whether only the journal `default` could tell, and no node has described it. A certificate may lack the right to read it.
        lacks_default: bool,
    },
}

async fn find(client: &Client, answers: &Answers<'_>) -> Finding {
    if let Some(recovery) = Recovery::in_answers(answers) {
        return Finding::Recovery(recovery);
    }
    let copies = Vec::from_iter(answers.iter().map(|(at, found)| (*at, found.cluster)));
    if copies.windows(2).all(|pair| pair[0].1.is_same_journal(pair[1].1)) {
        return Finding::Agreement;
    }
    if client.journal().is_default() {
        return Finding::Undecided { lacks_default: false };
    }
    let of_default = client.describe_all(&JournalName::default()).await;
    let lacks_default = of_default.is_empty();
    let recovery = Recovery::in_answers(&of_default).and_then(|recovery| recovery.among_copies(&copies));
    recovery.map_or(Finding::Undecided { lacks_default }, Finding::Recovery)
}

/// The result of one look at all endpoints.
enum Choice {
    /// The program may start. It must use this cluster, if there is one.
    Join(Option<ClusterId>),
    /// The program may start, and must avoid the old cluster of this recovery.
    Leave(Recovery),
    /// A node has described the journal, but has given no status.
    LookAgain,
    /// An administrator must choose between two clusters, for this reason.
    Neither(String),
}

async fn choose(client: &Client, answers: &Answers<'_>) -> Choice {
    match find(client, answers).await {
        Finding::Agreement => {
            // The old nodes may return later.
            let alone = answers.first().map(|(_, found)| found).filter(|first| {
                first.lineage.recovered_in(first.cluster).is_some()
                    && answers.iter().all(|(_, found)| found.cluster == first.cluster)
            });
            Choice::Join(alone.map(|found| found.cluster))
        }
        Finding::Recovery(recovery) => {
            let survey = client.survey(client.journal()).await;
            let views = View::all_in(&survey);
            if !answers
                .iter()
                .all(|(at, _)| views.iter().any(|view| view.endpoint == *at))
            {
                return Choice::LookAgain;
            }
            if recovery.is_old_quorum_ahead(&views) == Some(true) {
                return Choice::Neither(format!("{recovery}, with a quorum, and may have later writes"));
            }
            Choice::Leave(recovery)
        }
        Finding::Undecided { lacks_default } => {
            let is_recovered = |found: &Description| found.lineage.recovered_in(found.cluster).is_some();
            // A stranger at an endpoint must not delay the start.
            if !lacks_default && !answers.iter().any(|(_, found)| is_recovered(found)) {
                return Choice::Join(None);
            }
            let survey = client.survey(client.journal()).await;
            match rivals(&View::all_in(&survey), lacks_default) {
                Some([one, other]) => Choice::Neither(format!(
                    "the clusters {one} and {other} both have a quorum, and either may be from before a recovery"
                )),
                None => Choice::Join(None),
            }
        }
    }
}

/// Looks at the endpoints until the program may start. Returns the cluster that it must use, if there is one.
async fn wait_for_choice(client: &Client) -> Option<ClusterId> {
    let env = &client.inner.env;
    // A node that falls silent is no choice: it may only be restarting, or cut off. So each of these must describe the journal again.
    let (mut awaited, mut logged) = (BTreeSet::new(), String::new());
    loop {
        let answers = client.first_descriptions(client.journal()).await;
        let answering = BTreeSet::from_iter(answers.iter().map(|(at, _)| *at));
        let why = match choose(client, &answers).await {
            Choice::Join(_) | Choice::Leave(_) if !awaited.is_subset(&answering) => {
                let silent = Vec::from_iter(awaited.difference(&answering).copied());
                format!(
                    "two clusters have answered, and the journal is now missing at {}",
                    silent.join(", ")
                )
            }
            Choice::Join(cluster) => return cluster,
            Choice::Leave(recovery) => {
                tracing::warn!(
                    "{recovery}: this program uses the recovered cluster, and `redoubt health` has the remedy"
                );
                return Some(recovery.cluster);
            }
            Choice::LookAgain => "two clusters answer, and a node gives no status".to_owned(),
            Choice::Neither(why) => {
                awaited.extend(answering);
                why
            }
        };
        if why != logged {
            let text = format!(
                "{why}, so this program joins neither cluster. Stop the nodes of one cluster as docs/run/recovery.md shows, and restart \
                 this program"
            );
            tracing::warn!("{text}");
            // A service manager would otherwise restart the program, which would then forget the awaited nodes.
            env.notify_service_manager(ServiceState::Ready);
            env.notify_service_manager(ServiceState::Doing(&text));
            logged = why;
        }
        env.sleep(CHOICE_LOOK_EVERY).await;
    }
}
