//! Chooses the cluster of a proxy or a replay, and tells the program when that choice no longer holds (H26).

use super::Recovery;
use super::awaited::Awaited;
use super::quorum::{TwoClusters, View};
use crate::client::{Client, ClientConfig, bound_clusters};
use crate::types::Description;
use futures_util::future::join_all;
use redoubt_env::blocking::lock;
use redoubt_env::{Env, Retry, ServiceState, planted};
use redoubt_types::{BootTime, ClusterId, JournalName, Unavailable};
use std::path::Path;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A host starts its node and its cell together, so a new program looks more often while an answer is missing.
const EARLY_LOOK_EVERY: Duration = Duration::from_millis(200);
const EARLY_FOR: Duration = Duration::from_secs(30);
/// The pause between the looks of a program that can join no cluster yet.
const CHOICE_LOOK_EVERY: Duration = Duration::from_secs(1);
/// How many other journals a starting program looks at together.
const SURVEYS_MAX: usize = 16;

/// Keeps a program that has no `cluster` setting out of the old cluster. Makes any program report two clusters that have a quorum.
#[derive(Debug)]
pub struct RecoveryWatch {
    client: Client,
    cluster: Option<ClusterId>,
    /// Whether the user has named the cluster.
    is_named: bool,
}

impl RecoveryWatch {
    /// Looks at all endpoints. A silent node delays this by a second.
    /// The call returns at once if `config` names a cluster. A file in `dir` makes the wait outlast a restart.
    ///
    /// If an old cluster has a quorum and later writes in any journal, this call waits until an administrator has chosen one cluster. It
    /// also waits if two clusters have a quorum, and either may be the old one.
    pub async fn begin(env: &Env, mut config: ClientConfig, dir: Option<&Path>) -> RecoveryWatch {
        let mut awaited = Awaited::read(env, dir, &config.journal, &config.endpoints).await;
        let named = config.cluster.take();
        let client = Client::new(env.clone(), config);
        let cluster = match named {
            Some(_) => named,
            None => wait_for_choice(&client, &mut awaited).await,
        };
        awaited.forget().await;
        lock(bound_clusters()).extend(cluster);
        RecoveryWatch {
            client,
            cluster,
            is_named: named.is_some(),
        }
    }

    /// Returns the cluster that the program must use, if there is one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Waits until the endpoints show a rejoin, or a recovery whose cluster the program has not joined. The program may be bound to the old
    /// cluster then, so it must start again. If the user has named the cluster, this call never returns.
    pub async fn wait_for_successor(&self) -> Recovery {
        let env = &self.client.inner.env;
        let (began, mut lacks_answer) = (env.now(), !self.is_named);
        let mut split = env.retry();
        loop {
            let is_early = lacks_answer && env.now().since(began) < EARLY_FOR;
            env.sleep(if is_early { EARLY_LOOK_EVERY } else { LOOK_EVERY })
                .await;
            let answers = self.client.describe_all(self.client.journal()).await;
            self.report_two_clusters(&answers, &mut split).await;
            if self.is_named {
                continue;
            }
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

    /// Lists a warning for the program's report while two clusters have a quorum.
    async fn report_two_clusters(&self, answers: &Answers<'_>, split: &mut Retry) {
        if are_of_one_journal(answers) {
            return split.succeeded();
        }
        let Some(found) = TwoClusters::in_survey(&self.client.survey(self.client.journal()).await) else {
            return split.succeeded();
        };
        // This fault does not end by itself, so list it at once.
        split.waits(BootTime::default());
        split.failed(
            self.client.inner.env.now(),
            TwoClusters::warning(found.to_string()),
        );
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
    Undecided,
}

fn are_of_one_journal(answers: &Answers<'_>) -> bool {
    answers
        .windows(2)
        .all(|pair| pair[0].1.cluster.is_same_journal(pair[1].1.cluster))
}

async fn find(client: &Client, answers: &Answers<'_>) -> Finding {
    if let Some(recovery) = Recovery::in_answers(answers) {
        return Finding::Recovery(recovery);
    }
    if are_of_one_journal(answers) {
        return Finding::Agreement;
    }
    if client.journal().is_default() {
        return Finding::Undecided;
    }
    if planted::on("h26_created_again_is_unrelated") {
        return Finding::Agreement;
    }
    // A certificate may lack the right to read `default`.
    let of_default = Recovery::in_answers(&client.describe_all(&JournalName::default()).await);
    let copies = Vec::from_iter(answers.iter().map(|(at, found)| (*at, found.cluster)));
    let recovery = of_default.and_then(|recovery| recovery.among_copies(&copies));
    recovery.map_or(Finding::Undecided, Finding::Recovery)
}

/// The result of one look at all endpoints.
enum Choice {
    /// The program may start. It must use this cluster, if there is one.
    Join(Option<ClusterId>),
    /// The program may start, and must avoid the old cluster of this recovery.
    Leave(Recovery),
    /// A node has described the journal, but has given no status or no list of journals.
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
            match recovery.is_old_quorum_ahead(&views) {
                None => Choice::Leave(recovery),
                Some(_) if planted::on("h26_recovered_cluster_always_wins") => Choice::Leave(recovery),
                Some(true) => {
                    Choice::Neither(format!("{recovery}, with a quorum, and may have later writes"))
                }
                Some(false) if planted::on("h26_each_journal_chooses") => Choice::Leave(recovery),
                Some(false) => {
                    let answering = client.only_at(client.journal(), |endpoint| {
                        answers.iter().any(|(at, _)| *at == endpoint)
                    });
                    choose_by_other_journals(&answering, recovery).await
                }
            }
        }
        Finding::Undecided => match TwoClusters::in_survey(&client.survey(client.journal()).await) {
            Some(found) => Choice::Neither(format!("{found}, and either may be the old one")),
            None => Choice::Join(None),
        },
    }
}

/// Leaves the old quorum only if it has no later writes in any other journal that this program may read. The journals share their nodes,
/// so an administrator can keep only one cluster for all of them.
async fn choose_by_other_journals(client: &Client, recovery: Recovery) -> Choice {
    let old = client.only_at(client.journal(), |endpoint| recovery.is_old(endpoint));
    let Ok(list) = old.journals(Duration::ZERO).await else {
        return Choice::LookAgain;
    };
    let names = list.journals.iter().map(|listed| &listed.name);
    let others = Vec::from_iter(names.filter(|name| *name != client.journal()));
    for names in others.chunks(SURVEYS_MAX) {
        let surveys = join_all(Vec::from_iter(names.iter().map(|name| client.survey(name)))).await;
        for (name, survey) in names.iter().zip(&surveys) {
            // A lasting failure must not keep this program waiting, and the verdict names it.
            let is_late = |(at, why): (&String, &Unavailable)| {
                use Unavailable::{NoAddress, Other, OutOfFiles, OutOfPorts};
                let is_silent = matches!(why, Other | NoAddress | OutOfPorts | OutOfFiles);
                recovery.is_old(at) && (why.is_opening_by_itself() || is_silent)
            };
            if survey.unavailable.iter().any(is_late) {
                return Choice::LookAgain;
            }
            // The recovered cluster may lack the journal.
            let of_journal = recovery.of_named_journal(survey);
            let old_quorum = of_journal.as_ref().unwrap_or(&recovery).old_quorum(survey);
            if old_quorum.is_some_and(|old| old.is_ahead) {
                return Choice::Neither(format!(
                    "{recovery}, with a quorum, and may have later writes in journal {name}"
                ));
            }
        }
    }
    Choice::Leave(recovery)
}

/// Looks at the endpoints until the program may start. Returns the cluster that it must use, if there is one.
async fn wait_for_choice(client: &Client, awaited: &mut Awaited) -> Option<ClusterId> {
    let (env, mut logged) = (&client.inner.env, String::new());
    loop {
        let answers = client.first_descriptions(client.journal()).await;
        let answering = Vec::from_iter(answers.iter().map(|(at, _)| *at));
        // A node that falls silent is no choice: it may only be restarting, or cut off.
        let text = match (choose(client, &answers).await, awaited.why_wait(&answering)) {
            (Choice::Neither(why), _) => {
                awaited.add(&answering).await;
                format!(
                    "{why}, so this program joins neither cluster. Choose one as docs/run/disasters.md#two-writers shows"
                )
            }
            (_, Some(why)) => why,
            (Choice::LookAgain, None) => {
                "two clusters answer, and a node gives no status, so this program joins neither cluster yet"
                    .to_owned()
            }
            (Choice::Join(cluster), None) => return cluster,
            (Choice::Leave(recovery), None) => {
                tracing::warn!(
                    "{recovery}: this program uses the recovered cluster, and `redoubt health` has the remedy"
                );
                return Some(recovery.cluster);
            }
        };
        if text != logged {
            tracing::warn!("{text}");
            // A service manager would otherwise restart the program again and again.
            env.notify_service_manager(ServiceState::Ready);
            env.notify_service_manager(ServiceState::Doing(&text));
            logged = text;
        }
        env.sleep(CHOICE_LOOK_EVERY).await;
    }
}
