//! Answers the reads of one thread's clients from the standby's server, one batch after another.
//!
//! 1. A round that began after the reads arrived confirms a tail.
//! 2. The server reaches that tail, and the round's revision of the users.
//! 3. The reads run.
//! 4. The server shows that it has only followed its stream meanwhile.
//! 5. In a shard, a second round confirms that the slot record is unchanged (S22). A move may have deleted the keys before step 3. This
//!    step is not needed if the server has applied nothing beyond the first round's tail.
//!
//! Reads that may be old need no round. The server must have reached a recent tail already, and steps 3 and 4 follow.

use super::batch::{self, Job};
use super::cell::{CATCH_UP_MAX, ReplicaCell};
use super::freshness::Freshness;
use super::watch_server::ServerWatch;
use redoubt_client::ConfirmedTail;
use redoubt_env::{planted, simulation};
use std::sync::Arc;
use tokio::sync::mpsc;

/// A batch waits for no further client once it has this many.
const GATHERED_MAX: usize = 512;

/// The reader of one thread.
pub(super) struct Reader {
    cell: Arc<ReplicaCell>,
    server: ServerWatch,
}

fn finish(job: Job) {
    // The client may have left.
    drop(job.done.send(job.reads));
}

impl Reader {
    pub(super) fn new(cell: Arc<ReplicaCell>) -> Self {
        Reader {
            cell,
            server: ServerWatch::default(),
        }
    }

    /// Serves the jobs, for ever.
    pub(super) async fn run(mut self, mut arrivals: mpsc::Receiver<Job>) {
        let mut waiting = Vec::<Job>::new();
        loop {
            if waiting.is_empty() && arrivals.recv_many(&mut waiting, usize::MAX).await == 0 {
                return;
            }
            // Under load, one round then serves all clients whose reads have reached the proxy.
            while waiting.len() < GATHERED_MAX {
                tokio::task::yield_now().await;
                let count = waiting.len();
                waiting.extend(std::iter::from_fn(|| arrivals.try_recv().ok()));
                if waiting.len() == count {
                    break;
                }
            }
            let cell = Arc::clone(&self.cell);
            if let Some(freshness) = &cell.freshness {
                // The sample of an earlier batch may be from before a change of the server's link.
                let was_recent = self.read_old(&mut waiting, freshness).await.is_some()
                    || self.read_old(&mut waiting, freshness).await.is_some();
                for mut job in waiting.drain(..) {
                    job.reads.was_recent = was_recent;
                    job.reads.end_at(|_| !was_recent);
                    finish(job);
                }
                continue;
            }
            let tail = self.cell.rounds.next().await;
            if planted::on("h33_read_joins_running_round") {
                waiting.extend(std::iter::from_fn(|| arrivals.try_recv().ok()));
            }
            let mut jobs = Vec::with_capacity(waiting.len());
            for mut job in waiting.drain(..) {
                match job.awaited_revision.take() {
                    Some(revision) if tail.is_some_and(|tail| tail.shard_revision == revision) => finish(job),
                    awaited => {
                        if awaited.is_some() && tail.is_some() {
                            simulation::reached("a slot record changes during a standby's read");
                        }
                        job.reads.replies.clear();
                        job.reads.end = job.reads.queries.len();
                        jobs.push(job);
                    }
                }
            }
            let outcome = match tail {
                Some(tail) if !jobs.is_empty() => self.read(&mut jobs, &tail).await,
                _ => None,
            };
            for mut job in jobs {
                match outcome {
                    None => job.reads.end_at(|_| true),
                    Some(Outcome::NeedsRevision(revision)) if !job.reads.replies.is_empty() => {
                        job.awaited_revision = Some(revision);
                        waiting.push(job);
                        continue;
                    }
                    Some(_) => {}
                }
                finish(job);
            }
        }
    }

    /// Runs reads that may be old. Returns `None` if their replies don't count.
    async fn read_old(&mut self, jobs: &mut [Job], freshness: &Freshness) -> Option<()> {
        let (cell, env) = (&*self.cell, &self.cell.context.env);
        let (run_id, _) = cell.fit_server()?;
        let is_recent = |sample: &_| freshness.is_recent(cell, run_id, sample);
        let before = match self.server.last_of(run_id).filter(is_recent) {
            Some(sample) => sample,
            None => self.server.sample(cell, run_id, false).await.filter(is_recent)?,
        };
        let settings_round = cell.settings_round(run_id);
        for reads in jobs.iter_mut().map(|job| &mut job.reads) {
            let may_read = reads.server.may_read(run_id, settings_round);
            reads.replies.clear();
            reads.end_at(|_| !may_read);
        }
        let running = batch::run(jobs, false, env.now());
        env.timeout(cell.options.release_deadline, running).await.ok()?;
        let after = self.server.sample(cell, run_id, false).await?;
        after.continues(&before).then_some(())
    }

    /// Performs steps 2 to 4. Returns `None` if the master must answer all reads.
    async fn read(&mut self, jobs: &mut [Job], tail: &ConfirmedTail) -> Option<Outcome> {
        let (cell, env) = (&*self.cell, &self.cell.context.env);
        let (run_id, known) = cell.fit_server()?;
        let slots = match &cell.shard {
            Some(shard) => Some(shard.readable_slots(tail, CATCH_UP_MAX).await?),
            None => None,
        };
        cell.has_settings(run_id, tail.settings_revision)
            .await
            .then_some(())?;
        let reads_fields = |job: &Job| job.reads.queries.iter().any(|query| query.reads_fields);
        let checks_fields = known.commands.has_field_deadlines() && jobs.iter().any(reads_fields);
        let before = self.server.catch_up(cell, run_id, tail, checks_fields).await?;

        let hides_no_field = !checks_fields || before.hid_no_field_since(&before);
        let settings_round = cell.settings_round(run_id);
        for reads in jobs.iter_mut().map(|job| &mut job.reads) {
            let is_outdated = !reads.server.may_read(run_id, settings_round);
            reads.end_at(|query| {
                let is_foreign = query
                    .slot
                    .zip(slots.as_ref())
                    .is_some_and(|(slot, slots)| !slots.contains(slot));
                is_outdated || is_foreign || (query.reads_fields && !hides_no_field)
            });
        }
        let running = batch::run(jobs, known.reveals_hidden_keys, env.now());
        env.timeout(cell.options.release_deadline, running).await.ok()?;

        let after = self.server.sample(cell, run_id, checks_fields).await?;
        if checks_fields && !after.hid_no_field_since(&before) {
            jobs.iter_mut()
                .for_each(|job| job.reads.end_at(|query| query.reads_fields));
        }
        let may_have_moved =
            slots.is_some() && after.offset > tail.tail && !planted::on("s22_no_second_round");
        after.continues(&before).then_some(match may_have_moved {
            true => Outcome::NeedsRevision(tail.shard_revision),
            false => Outcome::Current,
        })
    }
}

/// The state of a batch's replies.
#[derive(Clone, Copy)]
enum Outcome {
    Current,
    /// They are current if the slot record still has this revision.
    NeedsRevision(u64),
}
