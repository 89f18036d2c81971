//! Implements the commands `plan` and `events`. They need no running operator, and change nothing.

use crate::context::Context;
use crate::flags::Output;
use crate::observed::{ObservedContainer, ObservedInstance};
use crate::observer::Observer;
use crate::perform::settings_refusal;
use crate::plan::{Change, Interruption, changes};
use crate::quorum;
use crate::record::Record;
use crate::shards;
use crate::stored::{EVENTS, Event, OpenTask, TASKS, decode_all, decode_records, encode};
use crate::task::Task;
use futures_util::future::join_all;
use redoubt_client::printable;
use redoubt_members::{Plan, Service};
use redoubt_store::{Entries, Reader};
use redoubt_workload::{SettingsCheck, Workload};
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const READ_DEADLINE: Duration = Duration::from_secs(3);
/// How long `plan` waits for the checks of settings.
const CHECK_DEADLINE: Duration = Duration::from_secs(15);
const PLAIN_RISK: &str = "it has no journal: a failover can lose acknowledged writes, and clients can read writes that are then lost";
const HANDOVER: &str =
    "this change needs a handover: another container becomes the master, and clients must reconnect";
const OUTAGE: &str =
    "this change restarts the master, and no replica can take over: clients get no service meanwhile";

#[derive(Default, Serialize)]
struct Report {
    settled: bool,
    tasks: Vec<NextTask>,
    notes: Vec<Note>,
    instances: Vec<InstanceMaster>,
    changes: Vec<ChangedSetting>,
}

#[derive(Serialize)]
struct ChangedSetting {
    subject: String,
    #[serde(flatten)]
    change: Change,
}

#[derive(Serialize)]
struct NextTask {
    subject: String,
    what: String,
    why: String,
}

#[derive(Serialize)]
struct Note {
    subject: String,
    text: String,
}

#[derive(Serialize)]
struct InstanceMaster {
    name: String,
    master: Option<String>,
    address: Option<String>,
    /// Whether the master must hand over before the instance is as declared.
    handover: bool,
    /// Whether the master must restart, while no replica can take over.
    outage: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    read_replicas: Vec<ReadReplica>,
}

#[derive(Serialize)]
struct ReadReplica {
    name: String,
    /// Where clients send reads.
    address: Option<String>,
}

/// Returns the output of `plan`, and whether everything is as declared.
pub(crate) async fn plan(context: &Arc<Context>) -> Result<(String, bool), String> {
    let mut report = Report {
        settled: true,
        ..Report::default()
    };
    context.fleet.first_polls().await;
    for (service, mut members) in context.quorums() {
        let plan = quorum::observe(context, service, &mut members).await;
        if let Some(why) = quorum::blocking_reason(&plan) {
            report.add_wait_reason(quorum::subject(service), why);
        } else if let Plan::Take { step, why } = plan {
            report.add_task(quorum::subject(service), step.to_string(), why);
        }
    }
    match read_store(context).await {
        Ok(entries) => plan_instances(context, &entries, &mut report).await?,
        Err(why) => report.add_wait_reason(
            redoubt_store::JOURNAL,
            format!("can't plan the instances until the operator's journal answers: {why}"),
        ),
    }
    let text = match context.flags.output {
        Output::Json => printable_line(encode(&report)?),
        Output::Text => report.text(),
    };
    Ok((text, report.settled))
}

async fn plan_instances(
    context: &Arc<Context>,
    entries: &Entries,
    report: &mut Report,
) -> Result<(), String> {
    for OpenTask { heading, .. } in decode_all(entries, TASKS)? {
        let why = format!("task {} is under way: {}", heading.task, heading.what);
        report.add_wait_reason(&heading.subject, why);
    }
    if let Ok(nodes) = context.client(redoubt_store::JOURNAL) {
        context.record_quotas(nodes.journals(Duration::ZERO).await.ok().as_ref());
    }
    let declaration = context.declaration();
    let mut records = decode_records(entries)?;
    records.extend(new_records(context, &records, report).await);
    let observations = records.into_iter().map(|record| async move {
        let any_time = redoubt_types::BootTime::new(Duration::ZERO);
        let observed = Observer::new(context, &record.instance)
            .observe_after_first_polls(&record, any_time)
            .await;
        (record, observed)
    });
    let mut deployments = Vec::new();
    for (mut record, observed) in join_all(observations).await {
        let earlier = record.instance.clone();
        record.update_from(&declaration, &observed);
        let name = &record.instance.name;
        let changes = changes(&declaration, &earlier, &record, &observed);
        for change in changes.list {
            let subject = name.clone();
            report.changes.push(ChangedSetting { subject, change });
        }
        let plan = crate::plan::plan(&declaration, &record, &observed);
        for (task, why) in plan.tasks {
            report.add_task(name, task.to_string(), why);
            if let Task::Deploy { site, workload } = task {
                deployments.push((site, workload));
            }
        }
        deployments.extend(plan.later_deployments);
        for why in plan.wait_reasons {
            report.add_wait_reason(name, why);
        }
        if !record.instance.journal {
            report.add_note(name, PLAIN_RISK);
        }
        let master = record
            .serving_master(&observed)
            .map(|container| &container.report);
        report.instances.push(InstanceMaster {
            name: name.clone(),
            master: master.map(|master| master.name.clone()),
            address: master.and_then(|master| master.address.clone()),
            handover: changes.interruption == Some(Interruption::Handover),
            outage: changes.interruption == Some(Interruption::Restart),
            read_replicas: read_replicas(&observed),
        });
    }
    let checks = deployments
        .iter()
        .map(|(site, workload)| check(context, site, workload));
    for ((_, workload), note) in deployments.iter().zip(join_all(checks).await) {
        if let Some(note) = note {
            report.add_note(&workload.name, &note);
        }
    }
    Ok(())
}

fn read_replicas(observed: &ObservedInstance) -> Vec<ReadReplica> {
    let all = observed.containers.iter();
    let describe = |container: &ObservedContainer| ReadReplica {
        name: container.name().to_owned(),
        address: container.report.address.clone(),
    };
    all.filter(|container| container.is_read_replica)
        .map(describe)
        .collect()
}

/// Returns a record for each declared instance that is new. Adds the plans of the datasets to `report`.
async fn new_records(context: &Context, records: &[Record], report: &mut Report) -> Vec<Record> {
    let mut recorded = BTreeSet::new();
    for Record { instance, .. } in records {
        recorded.insert(instance.name.as_str());
        recorded.extend(instance.as_shard().map(|(dataset, _)| dataset));
    }
    let (declaration, mut new) = (context.declaration(), Vec::new());
    for (name, instance) in &declaration.instances {
        match recorded.contains(name.as_str()) {
            false if instance.delete => {
                report.add_note(name, "it is deleted: you can now remove it from the declaration")
            }
            _ if instance.shards.is_some() => match shards::observe(context, instance, records).await {
                shards::Plan::Take(step) => {
                    report.add_task(&shards::subject(name), step.to_string(), step.reason(instance))
                }
                shards::Plan::Settled => {}
                shards::Plan::Wait(why) => report.add_wait_reason(&shards::subject(name), why),
            },
            true => {}
            false => match instance.exposure() {
                Some(why) => report.add_wait_reason(name, format!("{why}, so it is not created")),
                None => new.push(Record::new(instance.clone())),
            },
        }
    }
    new
}

/// Asks a site to check the settings that it would get. Returns a note unless they pass.
async fn check(context: &Context, name: &str, workload: &Workload) -> Option<String> {
    let site = context.fleet.site(name)?;
    let why = match context.env.timeout(CHECK_DEADLINE, site.check(workload)).await {
        Ok(Ok(SettingsCheck::Refused(why))) => return Some(settings_refusal(name, &why)),
        Ok(Ok(SettingsCheck::Skipped(why))) => why,
        Ok(Ok(_)) => return None,
        Ok(Err(failure)) => failure.to_string(),
        Err(_) => "it did not answer in time".to_owned(),
    };
    Some(format!(
        "can't check in advance whether {name} accepts the settings: {why}"
    ))
}

impl Report {
    fn add_task(&mut self, subject: &str, what: String, why: String) {
        self.settled = false;
        self.tasks.push(NextTask {
            subject: subject.to_owned(),
            what,
            why,
        });
    }

    fn add_wait_reason(&mut self, subject: &str, why: String) {
        self.settled = false;
        self.add_note(subject, &why);
    }

    fn add_note(&mut self, subject: &str, text: &str) {
        self.notes.push(Note {
            subject: subject.to_owned(),
            text: text.to_owned(),
        });
    }

    fn text(&self) -> String {
        let masters = self.instances.iter().filter_map(|instance| {
            let (master, address) = (instance.master.as_ref()?, instance.address.as_ref()?);
            Some(format!("{}: the master is {master} at {address}", instance.name))
        });
        let mut lines: Vec<_> = masters.collect();
        for instance in &self.instances {
            lines.extend(instance.read_replicas.iter().filter_map(|replica| {
                let (name, address) = (&replica.name, replica.address.as_ref()?);
                Some(format!(
                    "{}: the read replica {name} is at {address}",
                    instance.name
                ))
            }));
        }
        for ChangedSetting { subject, change } in &self.changes {
            let [old, new] = [&change.old, &change.new].map(|value| value.as_deref().unwrap_or("(not set)"));
            lines.push(format!("{subject}: change: {}: {old} -> {new}", change.setting));
        }
        for instance in &self.instances {
            let name = &instance.name;
            lines.extend(instance.handover.then(|| format!("{name}: {HANDOVER}")));
            lines.extend(instance.outage.then(|| format!("{name}: {OUTAGE}")));
        }
        for NextTask { subject, what, why } in &self.tasks {
            lines.push(format!("{subject}: next: {what} ({why})"));
        }
        for Note { subject, text } in &self.notes {
            lines.push(format!("{subject}: {text}"));
        }
        lines.extend(self.settled.then(|| "Everything is as declared.".to_owned()));
        lines.into_iter().map(printable_line).collect()
    }
}

pub(crate) async fn events(context: &Arc<Context>) -> Result<String, String> {
    for (service, mut members) in context.quorums() {
        if service == Service::Journal {
            quorum::observe(context, service, &mut members).await;
        }
    }
    let events: Vec<Event> = decode_all(&read_store(context).await?, EVENTS)?;
    let text = |event: &Event| match context.flags.output {
        Output::Json => encode(event),
        Output::Text => {
            let (heading, result) = (&event.heading, event.result.name());
            Ok(format!(
                "{} task {} {}: {} ({}): {result}: {}",
                event.at, heading.task, heading.subject, heading.what, heading.why, event.outcome
            ))
        }
    };
    let lines = events.iter().map(|event| text(event).map(printable_line));
    lines.collect()
}

/// Returns `text` as one line of output. It escapes control characters, because parts of `text` come from agents and servers.
fn printable_line(text: String) -> String {
    printable(&text) + "\n"
}

async fn read_store(context: &Context) -> Result<Entries, String> {
    let nodes = context.client(redoubt_store::JOURNAL);
    let mut reader = Reader::new(&context.env, &nodes.map_err(|error| error.to_string())?);
    let entries = reader.read(READ_DEADLINE).await;
    entries.cloned().map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_control_characters_of_an_agent_are_escaped() {
        let mut report = Report::default();
        report.add_wait_reason("orders", "\x1b[2J\nforged".to_owned());
        assert_eq!(report.text(), "orders: \\u001b[2J\\u000aforged\n");
    }
}
