//! Judges the journals of the instances, for the operator's metrics and alarms.
//!
//! Every operator judges, even without the lease, because no operator has the lease while the nodes lack a quorum.

mod alarms;

use crate::context::Context;
use crate::declaration::{Instance, split_name};
use crate::metrics::Verdicts;
use crate::stored::{ActiveStore, TaskHeading};
use alarms::Alarms;
use futures_util::stream::{self, StreamExt};
use redoubt_client::{Client, ClosedCopies, ListedJournal, SurveyPace};
use redoubt_executor::{Notice, NoticeState, Weight};
use redoubt_types::JournalName;
use redoubt_verdict::{Facts, Kind, Problem, QUERIES_MAX, Verdict, survey_pause};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) async fn run(context: Arc<Context>, active_store: ActiveStore) {
    let (mut alarms, mut endpoints, mut kept_client) = (Alarms::default(), context.watch_endpoints(), None);
    loop {
        let mut pause = survey_pause(0);
        if endpoints.has_changed().unwrap_or(false) {
            endpoints.mark_unchanged();
            kept_client = None;
        }
        if let Some(nodes) = kept_client
            .take()
            .or_else(|| context.client(redoubt_store::JOURNAL).ok())
        {
            let listed = context.list_journals(&nodes).await;
            let is_listed = listed.is_some();
            let (listed, closed) = listed.unwrap_or_default();
            let verdicts = judge_all(&context, &nodes, &listed, &closed).await;
            // A client stays bound to the first cluster that it has seen, so a failure replaces the client.
            kept_client = is_listed.then_some(nodes);
            let is_acting = active_store.borrow().is_some();
            for notice in alarms.update(context.env.now(), &verdicts, is_acting) {
                context.executor.notify(&notice);
            }
            pause = survey_pause(verdicts.len());
            context.metrics.set_verdicts(verdicts);
        }
        context.env.sleep(pause).await;
    }
}

async fn judge_all(
    context: &Context,
    nodes: &Client,
    listed: &[ListedJournal],
    closed: &ClosedCopies,
) -> Verdicts {
    let (env, declaration) = (&context.env, &context.declaration());
    let instances = declaration
        .instances
        .values()
        .filter(|instance| instance.journal && !instance.delete);
    let datasets = &redoubt_dataset::survey(env, nodes, listed).await;
    let existing = Vec::from_iter(listed.iter().map(|found| found.name.as_str()));
    let names = instances.flat_map(|instance| {
        let is_dataset = datasets.iter().any(|dataset| dataset.name == instance.name);
        journals_of(instance, &existing, is_dataset)
    });
    let names = Vec::from_iter(names.chain([redoubt_store::JOURNAL.to_owned()]));
    let pace = &SurveyPace::new(env);
    let judge = |name: String| async move {
        let journal = JournalName::parse(&name).ok()?;
        let dataset = || declaration.dataset(split_name(&name)?.0);
        let instance = declaration.instances.get(&name).or_else(dataset);
        let mirror = instance.filter(|it| it.mirror);
        if !listed.is_empty() && listed.iter().all(|found| found.name != journal) {
            // `redoubt mirror add` creates a mirror's shards.
            let problem = match mirror
                .filter(|it| it.shards.is_some() && datasets.iter().all(|found| found.name != it.name))
            {
                Some(_) => unpaired_mirror(),
                None => Problem::new(
                    Kind::NoWriter,
                    "The journal does not exist.",
                    "Run `redoubt operator plan` to see why.",
                ),
            };
            return Some((name, verdict_of(vec![problem])));
        }
        let survey = pace.run(nodes.survey(&journal)).await;
        let mut facts = Facts::of(&journal, &survey, listed);
        facts.closed = closed;
        facts.datasets = datasets;
        match instance {
            Some(instance) => facts.declare(instance.container_count(), &instance.replay),
            None => facts.standbys_min = 0,
        }
        let mut verdict = Verdict::of(&facts);
        let mut described = survey
            .responses
            .iter()
            .filter_map(|(_, status)| status.as_ref().ok()?.description.as_ref());
        if mirror.is_some()
            && described.all(|it| it.writer.epoch.is_none())
            && let Some(problem) = verdict.problems.iter_mut().find(|it| it.kind == Kind::NoWriter)
        {
            *problem = unpaired_mirror();
            verdict = verdict_of(verdict.problems);
        }
        Some((name, verdict))
    };
    let verdicts: Vec<_> = stream::iter(names)
        .map(judge)
        .buffered(QUERIES_MAX)
        .collect()
        .await;
    verdicts.into_iter().flatten().collect()
}

/// Returns the journals to judge. These include the shards beyond the declared number, until they are deleted.
///
/// The operator refuses to add or remove the key `shards`, so the existing journals count before the declaration.
pub(crate) fn journals_of(instance: &Instance, existing: &[&str], is_dataset: bool) -> BTreeSet<String> {
    let is_shard = |name: &&str| split_name(name).is_some_and(|(dataset, _)| dataset == instance.name);
    let mut names = BTreeSet::from_iter(existing.iter().copied().filter(is_shard).map(str::to_owned));
    let has_own_journal = existing.contains(&instance.name.as_str());
    match instance.shards {
        Some(count) if !(has_own_journal && names.is_empty()) => {
            names.extend((1..=count).map(|number| instance.shard(number).name))
        }
        None if is_dataset && !has_own_journal => {}
        _ => names = [instance.name.clone()].into(),
    }
    names
}

/// A declared mirror has no cell before it is paired. That is no outage.
fn unpaired_mirror() -> Problem {
    Problem::new(
        Kind::MirrorLags,
        "The instance is declared as a mirror, and has no source yet.",
        "Run the `redoubt mirror add` that `redoubt operator plan` prints.",
    )
}

fn verdict_of(mut problems: Vec<Problem>) -> Verdict {
    problems.sort_by_key(|it| std::cmp::Reverse(it.level));
    let mut verdict = Verdict::default();
    verdict.level = problems.first().map(|it| it.level).unwrap_or_default();
    verdict.problems = problems;
    verdict
}

/// Raises an alarm for a failover. A failover may be over before any verdict shows it.
pub(crate) fn report_failover(context: &Context, task: &TaskHeading, outcome: &str) {
    context.executor.notify(&Notice {
        weight: Weight::High,
        target: task.subject.clone(),
        kind: "failover".to_owned(),
        text: format!("{}; {outcome}", task.why),
        state: NoticeState::Event,
    });
}
