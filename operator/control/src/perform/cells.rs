//! Carries out the operator's tasks that work through requests to the journal, such as a handover or the deletion of a journal.

use super::job::{TaskContext, TaskOutcome, done};
use crate::observed::{JournalEnd, RESTORE_WRITER};
use crate::observer::{is_mirror, serving_cell};
use crate::task::{RecordChange, Target};
use redoubt_client::{Client, Description, Successor, WriterError};
use redoubt_executor::{Command, Failure, Weight};
use redoubt_types::{HolderId, Quota};
use std::ffi::OsString;
use std::time::Duration;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time after which a handover has either finished or expired.
const HANDOVER_MAX: Duration = Duration::from_secs(15);
/// The length of the lease that the operator takes to exclude other writers while it deletes a journal.
const DELETION_LEASE: Duration = Duration::from_secs(60);
const OTHER_REGION: &str = "no cell takes over, because the other region has become the source";

pub(super) async fn create_journal(job: &TaskContext) -> Result<TaskOutcome, Failure> {
    let client = &job.context.client(&job.instance.name)?;
    let create = || async move {
        job.check_lease()?;
        let creating = client.create_journal(client.journal(), Quota::default(), REQUEST_TIMEOUT);
        creating.await.map_err(to_failure)?;
        describe(client).await
    };
    let command = command(job, Weight::Normal, "create the journal");
    let cluster = job.run(command, create).await?.cluster;
    done(
        format!("the journal's cluster id is {cluster}"),
        RecordChange::None,
    )
}

pub(super) async fn set_quota(job: &TaskContext, quota: Quota) -> Result<TaskOutcome, Failure> {
    let client = &job.context.client(&job.instance.name)?;
    let set = || async move {
        job.check_lease()?;
        client
            .set_quota(client.journal(), quota, REQUEST_TIMEOUT)
            .await
            .map_err(to_failure)
    };
    job.run(command(job, Weight::Normal, "set the quotas"), set)
        .await?;
    job.context.forget_quota(&job.instance.name);
    done("the nodes have accepted the quotas", RecordChange::None)
}

/// Waits until a cell has taken over. The failover itself does not wait for the operator: the journal demotes the old master by granting a
/// higher epoch, and the successor's proxy promotes its server. The operator only raises an alarm if no cell takes over.
pub(super) async fn await_takeover(job: &TaskContext, expected: Target) -> Result<TaskOutcome, Failure> {
    let client = &job.context.client(&job.instance.name)?;
    let command = command(job, Weight::Critical, "wait for a cell to take over");
    let Some((name, text)) = job.run(command, || await_writer(job, client)).await? else {
        return done(OTHER_REGION, RecordChange::None);
    };
    if name == expected.container {
        return done(text, RecordChange::Promoted(expected));
    }
    let site_reports = job.context.fleet.latest_results(job.context.env.now()).await;
    let winner = site_reports.into_iter().find_map(|(site, site_report)| {
        let all = site_report.workloads();
        let deployed = all.iter().find(|item| item.workload.name == job.instance.name)?;
        let container = deployed.containers.iter().find(|item| item.name == name)?;
        Some(Target {
            site,
            container: name.clone(),
            address: container.address.clone(),
            run_id: None,
        })
    });
    let effect = winner.map_or(RecordChange::None, RecordChange::Promoted);
    done(
        format!("{text}; this cell was ready before the one that the operator chose"),
        effect,
    )
}

pub(super) async fn hand_over(job: &TaskContext, to: Target) -> Result<TaskOutcome, Failure> {
    let (client, name) = (&job.context.client(&job.instance.name)?, to.container.as_str());
    let hand_over = || async move {
        let mut description = describe_with_lease(client).await?;
        let (epoch, mut requested_leader) = (description.writer.epoch, None);
        while description.writer.epoch == epoch && serving_cell(&description.writer).as_deref() != Some(name)
        {
            // The leader keeps a handover request only in memory, so the request must be repeated to a new leader.
            if description.leader != requested_leader && description.writer.serves() {
                job.check_lease()?;
                // Only a change of the declaration gives a cell a lower `maxmemory`.
                let to = Successor {
                    name: Some(name),
                    accepts_eviction: true,
                };
                let request = client.hand_over(to, REQUEST_TIMEOUT);
                request.await.map_err(to_failure)?;
                requested_leader = description.leader;
            }
            job.context.env.sleep(POLL_INTERVAL).await;
            description = describe_with_lease(client).await?;
        }
        await_writer(job, client).await
    };
    let command = command(job, Weight::High, &format!("hand over to {name}"));
    match job.run(command.lasting(HANDOVER_MAX).once(), hand_over).await? {
        Some((winner, text)) if winner == name => done(text, RecordChange::Promoted(to)),
        Some((_, text)) => Err(Failure::Refused(format!("{name} did not take over; {text}"))),
        None => done(OTHER_REGION, RecordChange::None),
    }
}

/// Waits until a cell serves. Returns its name and a text for the event, or `None` if the journal has become a mirror.
async fn await_writer(job: &TaskContext, client: &Client) -> Result<Option<(String, String)>, Failure> {
    loop {
        let writer = describe_with_lease(client).await?.writer;
        if let (Some(name), Some(epoch)) = (serving_cell(&writer), writer.epoch) {
            let text = format!("{name} serves in epoch {epoch}, and earlier masters are fenced");
            return Ok(Some((name, text)));
        }
        if writer.released && is_now_mirror(client).await? {
            return Ok(None);
        }
        job.context.env.sleep(POLL_INTERVAL).await;
    }
}

/// Runs `redoubt export` to write the journal's final base to a file, unless the file exists. An existing file is the complete result of an
/// earlier try, for two reasons. The file appears only once it is complete and synced, and its name contains the cluster id and the offset.
pub(super) async fn export(job: &TaskContext) -> Result<TaskOutcome, Failure> {
    let (context, flags) = (&job.context, &job.context.flags);
    let description = describe(&context.client(&job.instance.name)?).await?;
    let end = JournalEnd {
        cluster: description.cluster.to_string(),
        offset: description.position.tail.get(),
    };
    let suffix = format!("{:.12}-{}", end.cluster, end.offset);
    let path = job.base_path(&suffix).await?;
    let source = Vec::from(["--journal", &job.instance.name, "--cluster", &end.cluster].map(OsString::from));
    if !context.on_disk(path.clone(), |_, path| path.try_exists()).await? {
        // A removed mirror has old data, and its last base must keep that data.
        let export = vec!["export".into(), path.clone().into(), "--accept-old-data".into()];
        let args = [export, source.clone()].concat();
        job.build_rdb(command(job, Weight::Normal, "export a last base"), args)
            .await?;
    }
    super::settings::export(job, source, &path).await?;
    context
        .on_disk(flags.bases_dir.clone(), |files, dir| files.sync_dir(dir))
        .await?;
    job.export_outcome(&path, Some(end))
}

/// Deletes the journal if it still ends at `end`. The operator first becomes the journal's writer, so no write can arrive after the check.
pub(super) async fn delete_journal(job: &TaskContext, end: &JournalEnd) -> Result<(), Failure> {
    let client = &job.context.client(&job.instance.name)?;
    let client = &match job.instance.as_shard() {
        Some(_) => client.as_shard_writer(),
        None => client.clone(),
    };
    // The holder id is the task's number. An operator that resumes the task therefore uses the same id, and need not wait for the lease of
    // the earlier try to expire.
    let holder = HolderId::new(job.token.task)
        .ok_or_else(|| Failure::transient("internal error: the deletion task has no number"))?;
    let delete = || async move {
        let list = client.journals(REQUEST_TIMEOUT).await;
        let list = list.map_err(Failure::transient)?;
        if !list.confirmed {
            return Err(Failure::transient("no quorum confirms the list of journals"));
        }
        let Some(number) = list.get(client.journal()).map(|listed| listed.number) else {
            return Ok(());
        };
        let changed_error =
            || Failure::refused("the journal has changed since its final RDB backup, so it is not deleted");
        let journal = describe(client).await?;
        if journal.cluster.to_string() != end.cluster {
            return Err(changed_error());
        }
        // If the deletion is called off, the journal must still show that its restore is unfinished.
        let is_restoring = journal.writer.holder_name == RESTORE_WRITER;
        let name = if is_restoring {
            RESTORE_WRITER
        } else {
            &job.context.flags.name
        };
        job.check_lease()?;
        // A removed mirror grants no lease, and gets no writes.
        let grant = match is_now_mirror(client).await? {
            true => None,
            false => Some(
                client
                    .acquire(holder, name, DELETION_LEASE, REQUEST_TIMEOUT)
                    .await
                    .map_err(to_failure)?,
            ),
        };
        if grant
            .as_ref()
            .map_or(journal.position, |grant| grant.position)
            .tail
            .get()
            != end.offset
        {
            if let Some(grant) = grant {
                client
                    .release(grant.epoch, holder, None, REQUEST_TIMEOUT)
                    .await
                    .map_err(to_failure)?;
            }
            return Err(changed_error());
        }
        job.check_lease()?;
        client
            .delete_journal(client.journal(), number, REQUEST_TIMEOUT)
            .await
            .map_err(to_failure)
    };
    let command = command(job, Weight::Normal, "delete the journal").lasting(REQUEST_TIMEOUT);
    job.run(command, delete).await
}

pub(super) async fn describe(client: &Client) -> Result<Description, Failure> {
    client.describe(REQUEST_TIMEOUT).await.map_err(Failure::transient)
}

async fn is_now_mirror(client: &Client) -> Result<bool, Failure> {
    let described = client.describe_with_region(REQUEST_TIMEOUT).await;
    Ok(is_mirror(described.map_err(Failure::transient)?.1.as_ref()))
}

async fn describe_with_lease(client: &Client) -> Result<Description, Failure> {
    client
        .describe_with_lease(REQUEST_TIMEOUT)
        .await
        .map_err(Failure::transient)
}

pub(super) fn command(job: &TaskContext, weight: Weight, action: &str) -> Command {
    Command::new(weight, format!("journal {}", job.instance.name), action)
}

pub(super) fn to_failure(error: WriterError) -> Failure {
    match error {
        WriterError::Refused { message, .. } => Failure::Refused(message),
        other => Failure::transient(other),
    }
}
