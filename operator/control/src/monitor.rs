//! Judges the journals of the instances, for the operator's metrics and alarms.
//!
//! Every operator judges, even without the lease, because no operator has the lease while the nodes lack a quorum.

mod alarms;

use crate::context::Context;
use crate::declaration::{Instance, split_name};
use crate::metrics::Verdicts;
use crate::stored::{ActiveStore, TaskHeading};
use alarms::Alarms;
use redoubt_client::Client;
use redoubt_dataset::{Judged, Listing, Needs};
use redoubt_executor::{Notice, NoticeState, Weight};
use redoubt_security::Reloads;
use redoubt_types::JournalName;
use redoubt_types::limits::CERTIFICATE_REPORT_EVERY;
use redoubt_verdict::{Kind, Level, Problem, Verdict, survey_pause};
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
        if let Some(mut nodes) = kept_client
            .take()
            .or_else(|| context.client(redoubt_store::JOURNAL).ok())
        {
            let listing = Listing::read(&context.env, &mut nodes, None).await;
            context.record_quotas(listing.list.as_ref());
            let verdicts = judge_instances(&context, &nodes, &listing).await;
            kept_client = listing.list.is_some_and(|list| list.confirmed).then_some(nodes);
            let mut problems = verdicts.values().flat_map(|verdict| &verdict.problems);
            let is_split = problems.any(|it| it.kind == Kind::OldCluster && it.level == Level::Down);
            context
                .has_two_clusters
                .send_if_modified(|was| was.replace(is_split) != Some(is_split));
            // No operator takes the lease beside two clusters, so each one raises the alarms.
            let is_acting = is_split || active_store.borrow().is_some();
            for notice in alarms.update(context.env.now(), &verdicts, is_acting) {
                context.executor.notify(&notice);
            }
            pause = survey_pause(verdicts.len());
            context.metrics.set_verdicts(verdicts);
        }
        context.env.sleep(pause).await;
    }
}

/// Tells the nodes of the operator's and the agents' certificates that expire soon, so that every verdict names them.
pub(crate) async fn report_certificates(context: Arc<Context>, reloads: Reloads) {
    loop {
        let own = reloads.expiry_warnings(&context.env).into_iter();
        let own = own.map(|warning| (format!("Operator {}", context.flags.name), warning.cause));
        let of_agents = context.agents.take_expiring_certificates().into_iter();
        let expiring =
            Vec::from_iter(own.chain(of_agents.map(|(host, cause)| (format!("Agent {host}"), cause))));
        if !expiring.is_empty()
            && let Ok(nodes) = context.client(redoubt_store::JOURNAL)
        {
            nodes.report_certificates(false, expiring).await;
        }
        context.env.sleep(CERTIFICATE_REPORT_EVERY).await;
    }
}

async fn judge_instances(context: &Context, nodes: &Client, listing: &Listing) -> Verdicts {
    let declaration = context.declaration();
    let instance_of = |name: &str| {
        let dataset = || declaration.dataset(split_name(name)?.0);
        declaration.instances.get(name).or_else(dataset)
    };
    let is_dataset = |instance: &Instance| listing.datasets.iter().any(|it| it.name == instance.name);
    // Only a confirmed list proves that a journal is missing.
    let confirmed = listing.list.iter().filter(|list| list.confirmed);
    let existing = Vec::from_iter(
        confirmed
            .flat_map(|list| &list.journals)
            .map(|it| it.name.as_str()),
    );
    let instances = declaration
        .instances
        .values()
        .filter(|it| it.journal && !it.delete);
    let names = instances.flat_map(|instance| journals_of(instance, &existing, is_dataset(instance)));
    let names = Vec::from_iter(names.chain([redoubt_store::JOURNAL.to_owned()]));
    let (mut verdicts, mut journals) = (Verdicts::new(), Vec::new());
    for name in names {
        let instance = instance_of(&name);
        if !existing.is_empty() && !existing.contains(&name.as_str()) {
            // `redoubt mirror add` creates a mirror's shards.
            let problem = match instance.is_some_and(|it| it.mirror && it.shards.is_some() && !is_dataset(it))
            {
                true => unpaired_mirror(),
                false => Problem::new(
                    Kind::NoWriter,
                    "The journal does not exist.",
                    "Run `redoubt operator plan` to see why.",
                ),
            };
            verdicts.insert(name, Verdict::from(vec![problem]));
        } else if let Ok(journal) = JournalName::parse(&name) {
            let needs = instance.map(|it| Needs::Declared(it.container_count(), &it.replay));
            journals.push((journal, needs.unwrap_or(Needs::Standbys(0))));
        }
    }
    for judged in redoubt_dataset::judge_all(&context.env, nodes, listing, &journals).await {
        let name = judged.journal.to_string();
        let verdict = match instance_of(&name).is_some_and(|it| it.mirror) {
            true => verdict_on_mirror(judged),
            false => judged.verdict,
        };
        verdicts.insert(name, verdict);
    }
    verdicts
}

/// Names the missing source in place of the missing writer, if the declared mirror has never had a writer.
fn verdict_on_mirror(judged: Judged) -> Verdict {
    let statuses = judged.survey.responses.iter().flat_map(|(_, status)| status);
    let mut described = statuses.flat_map(|status| &status.description);
    let mut problems = judged.verdict.problems;
    if described.all(|it| it.writer.epoch.is_none())
        && let Some(problem) = problems.iter_mut().find(|it| it.kind == Kind::NoWriter)
    {
        *problem = unpaired_mirror();
    }
    Verdict::from(problems)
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
