//! Tasks that the journal executes.

use super::{EXPORT_MAX, Job, Outcome, done};
use crate::observe::serving;
use crate::record::JournalEnd;
use crate::server::transient;
use crate::task::{Effect, Target};
use redoubt_client::{Client, WriterError};
use redoubt_executor::{Command, Failure, Weight};
use redoubt_types::{HolderId, Quota};
use redoubt_workload::Sight;
use std::ffi::OsString;
use std::time::Duration;

const ASK: Duration = Duration::from_secs(5);
const AGAIN: Duration = Duration::from_millis(100);
/// The time after which a handover has either finished or expired.
const HANDOVER_MAX: Duration = Duration::from_secs(15);
/// The length of the lease that the operator takes to exclude other writers while it deletes a journal.
const DELETION_LEASE: Duration = Duration::from_secs(60);

pub(super) async fn create_journal(job: &Job) -> Result<Outcome, Failure> {
    let client = &job.context.client(&job.instance.name)?;
    let create = || async move {
        job.check_lease()?;
        client
            .create_journal(client.journal(), Quota::default(), ASK)
            .await
            .map_err(failure)?;
        client.describe(ASK).await.map_err(transient)
    };
    let created = job
        .context
        .executor
        .run(command(job, Weight::Normal, "create the journal"), create)
        .await?;
    done(format!("its cluster id is {}", created.cluster), Effect::None)
}

/// Waits until a cell has taken over. The failover itself does not wait for the operator: the journal demotes the old master by granting a
/// higher epoch, and the successor's proxy promotes its server. The operator only raises an alarm if no cell takes over.
pub(super) async fn await_takeover(job: &Job, expected: Target) -> Result<Outcome, Failure> {
    let client = &job.context.client(&job.instance.name)?;
    let command = command(job, Weight::Critical, "wait for a cell to take over");
    let (name, text) = job
        .context
        .executor
        .run(command, || await_writer(job, client))
        .await?;
    if name == expected.container {
        return done(text, Effect::Promoted(expected));
    }
    let sights = job.context.fleet.look(job.context.env.now()).await;
    let winner = sights.into_iter().find_map(|(site, sight)| {
        let Sight::Seen(all) = sight else { return None };
        let own = all.iter().find(|one| one.workload.name == job.instance.name)?;
        let address = own
            .containers
            .iter()
            .find(|one| one.name == name)?
            .address
            .clone();
        Some(Target {
            site,
            container: name.clone(),
            address,
            run_id: None,
        })
    });
    done(
        format!("{text}; it was ready first"),
        winner.map_or(Effect::None, Effect::Promoted),
    )
}

pub(super) async fn hand_over(job: &Job, to: Target) -> Result<Outcome, Failure> {
    let (client, name) = (&job.context.client(&job.instance.name)?, to.container.as_str());
    let hand_over = || async move {
        let mut described = client.describe(ASK).await.map_err(transient)?;
        let (epoch, mut asked_leader) = (described.writer.epoch, None);
        while described.writer.epoch == epoch && serving(&described.writer).as_deref() != Some(name) {
            // The leader keeps a handover request only in memory, so the request must be repeated to a new leader.
            if described.leader != asked_leader && described.writer.serves() {
                job.check_lease()?;
                client.hand_over(Some(name), ASK).await.map_err(failure)?;
                asked_leader = described.leader;
            }
            job.context.env.sleep(AGAIN).await;
            described = client.describe(ASK).await.map_err(transient)?;
        }
        await_writer(job, client).await
    };
    let command = command(job, Weight::High, &format!("hand over to {name}"))
        .lasting(HANDOVER_MAX)
        .once();
    match job.context.executor.run(command, hand_over).await? {
        (winner, text) if winner == name => done(text, Effect::Promoted(to)),
        (_, text) => Err(Failure::Refused(format!("{name} did not take over; {text}"))),
    }
}

/// Waits until a cell serves. Returns its name and a text for the event.
async fn await_writer(job: &Job, client: &Client) -> Result<(String, String), Failure> {
    loop {
        let writer = client.describe(ASK).await.map_err(transient)?.writer;
        if let (Some(name), Some(epoch)) = (serving(&writer), writer.epoch) {
            let text = format!("{name} serves in epoch {epoch}, and earlier masters are fenced");
            return Ok((name, text));
        }
        job.context.env.sleep(AGAIN).await;
    }
}

/// Exports a last base with `redoubt export`, unless the file exists. An existing file is the complete result of an earlier try: the file
/// appears only once it is complete and synced, and its name contains the cluster id and the offset.
pub(super) async fn export(job: &Job) -> Result<Outcome, Failure> {
    let (context, flags) = (&job.context, &job.context.flags);
    let described = context
        .client(&job.instance.name)?
        .describe(ASK)
        .await
        .map_err(transient)?;
    let end = JournalEnd {
        cluster: described.cluster.to_string(),
        offset: described.position.tail.get(),
    };
    let path = job
        .base_path(&format!("{:.12}-{}", end.cluster, end.offset))
        .await?;
    if !context.on_disk(path.clone(), |_, path| path.try_exists()).await? {
        let endpoints = context.endpoints().join(",");
        let words = [
            "export",
            "--endpoints",
            &endpoints,
            "--journal",
            &job.instance.name,
            "--cluster",
            &end.cluster,
        ];
        let mut args: Vec<OsString> = words.map(OsString::from).into();
        args.extend(flags.tls.arguments());
        args.extend(["--redis-server".into(), flags.redis_server.clone().into()]);
        args.extend(
            flags
                .redis_module
                .iter()
                .flat_map(|module| ["--redis-module".into(), module.into()]),
        );
        args.push(path.clone().into());
        let beside = std::env::current_exe().map(|own| own.with_file_name("redoubt"));
        let program = beside
            .ok()
            .filter(|path| path.exists())
            .unwrap_or_else(|| "redoubt".into());
        let command = command(job, Weight::Normal, "export a last base")
            .lasting(EXPORT_MAX)
            .once();
        context.executor.run_program(command, &program, &args).await?;
    }
    context
        .on_disk(flags.bases_dir.clone(), |files, dir| files.sync_dir(dir))
        .await?;
    job.exported(&path, Some(end))
}

/// Deletes the journal if it still ends at `end`. The operator first becomes the journal's writer, so no write can arrive after the check.
pub(super) async fn delete_journal(job: &Job, end: &JournalEnd) -> Result<(), Failure> {
    let client = &job.context.client(&job.instance.name)?;
    // The holder id is the task's number. An operator that resumes the task gets the same id, so it need not wait for the lease to expire.
    let holder = HolderId::new(job.token.task).ok_or_else(|| transient("the task has no number"))?;
    let delete = || async move {
        let list = client.journals(ASK).await.map_err(transient)?;
        let number = match list.get(client.journal()) {
            _ if !list.confirmed => return Err(transient("no quorum confirms the list of journals")),
            Some(listed) => listed.number,
            None => return Ok(()),
        };
        let changed = || Failure::Refused("the journal has changed since its last base".to_owned());
        if client.describe(ASK).await.map_err(transient)?.cluster.to_string() != end.cluster {
            return Err(changed());
        }
        job.check_lease()?;
        let grant = client
            .acquire(holder, &job.context.flags.name, DELETION_LEASE, ASK)
            .await
            .map_err(failure)?;
        if grant.position.tail.get() != end.offset {
            client.release(grant.epoch, holder, ASK).await.map_err(failure)?;
            return Err(changed());
        }
        job.check_lease()?;
        client
            .delete_journal(client.journal(), number, ASK)
            .await
            .map_err(failure)
    };
    job.context
        .executor
        .run(
            command(job, Weight::Normal, "delete the journal").lasting(ASK),
            delete,
        )
        .await
}

fn command(job: &Job, weight: Weight, what: &str) -> Command {
    Command::new(weight, format!("journal {}", job.instance.name), what)
}

fn failure(error: WriterError) -> Failure {
    match error {
        WriterError::Refused { message, .. } => Failure::Refused(message),
        other => transient(other),
    }
}
