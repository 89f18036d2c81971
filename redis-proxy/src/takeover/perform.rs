//! Performs the actions that the takeover's core asks for, one at a time, and returns their results. The core only makes decisions, and
//! this module does the I/O.

use super::actions::{Action, CaptureStart, Event, Save, journal_error_event};
use super::save_diverged::{NotSaved, save_if_diverged};
use crate::cell::server::{Server, ServerError};
use crate::cell::server_state::{LastWriter, Promotion, ServerState};
use crate::cell::settings::apply::{Applier, ApplyError, ServingGuard};
use crate::cell::settings::record::Recorder;
use crate::cell::shard;
use crate::session::capture::link::{AttachError, Link, Target};
use crate::session::capture::overlap::{self, OverlapError};
use crate::session::context::CellContext;
use crate::session::limits::{JOURNAL_DEADLINE, RELEASE_LEASE_DEADLINE, SUBSCRIBER_COUNT_DEADLINE};
use crate::session::subscribers::{ARRIVALS_MAX, Awaited};
use crate::session::upstream::cause::{Cause, HasCause};
use crate::session::upstream::remedy::START_EMPTY;
use crate::takeover::shard::{START_AGAIN, ShardTakeover};
use redoubt_client::{ClientError, Session as SessionRecord, WriterError};
use redoubt_env::{planted, simulation};
use redoubt_types::warning::with_remedy;
use redoubt_types::{Epoch, Offset, ReplId, RunId};
use std::sync::Arc;
use std::time::Duration;

/// When a test has paused a step, this is how often the step checks whether it may continue.
const HELD_PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of attempts to save a former master's dataset. The server becomes a standby only after the save has succeeded or has
/// been given up. Without a limit, a full disk could leave the cluster without a standby.
const ASIDE_ATTEMPTS: u32 = 3;
/// The pause between those attempts, so that a brief fault does not use them all up.
const ASIDE_PAUSE: Duration = Duration::from_secs(2);
/// The longest pause between attempts of a required save. Each attempt may fill the disk for a moment.
const ASIDE_PAUSE_MAX: Duration = Duration::from_secs(60);
const MAY_BE_ACKNOWLEDGED: &str = "may hold acknowledged writes that the journal lacks";

/// Performs the core's actions on the server and the journal, and keeps the capture link until the session begins.
pub(super) struct Performer {
    context: Arc<CellContext>,
    pub(super) server: Server,
    /// The number of failed attempts in a row to save a dataset.
    aside_failures: u32,
    /// The server process that those failures belong to.
    aside_server: Option<RunId>,
    /// Notified after each save.
    pub(super) saved: Arc<tokio::sync::Notify>,
    /// The last repair that the server may precede, and the repair and server for which the replay has judged the link again.
    repair: (Option<Offset>, Option<(Offset, RunId)>),
    link: Option<Link>,
    /// The journal's beginning, as it was last described.
    beginning: Offset,
    /// Why the last action has failed. An [`Event`] carries only a message.
    cause: Cause,
    pub(super) applier: Arc<Applier>,
    /// Set once the server has the journal's users and parameters, until the session begins or the epoch is given up.
    pub(super) settings: Option<(ServingGuard, Recorder)>,
    pub(super) shard: Option<ShardTakeover>,
    /// The epoch before the recorded session, and the number of subscribers that it has released, if there are any.
    released: Option<(Epoch, u32)>,
    /// Set if the promotion's pause goes on, until a session ends it.
    pub(super) awaited: Option<Awaited>,
}

impl Performer {
    pub(super) fn new(context: Arc<CellContext>) -> Self {
        let (env, client, upstream) = (&context.env, &context.client, &context.upstream);
        Performer {
            server: Server::new(env.clone(), upstream.clone(), &context.config.replay),
            aside_failures: 0,
            aside_server: None,
            saved: Arc::default(),
            repair: (None, None),
            link: None,
            beginning: Offset::ZERO,
            cause: Cause::default(),
            applier: Arc::new(Applier::new(
                env.clone(),
                client.clone(),
                upstream.clone(),
                &context.config,
            )),
            settings: None,
            shard: None,
            released: None,
            awaited: None,
            context,
        }
    }

    /// Takes the cause of the last action's failure.
    pub(super) fn take_cause(&mut self) -> Cause {
        std::mem::take(&mut self.cause)
    }

    fn failed(&mut self, error: &impl HasCause) -> Event {
        self.cause = error.root_cause();
        Event::Failed(error.to_string())
    }

    fn shard_failed(&mut self, failure: shard::Failure) -> Event {
        self.cause = failure.root_cause();
        failure.into()
    }

    /// Takes the capture link for the new session, and closes the takeover's connection to the server.
    pub(super) fn take_link(&mut self) -> Option<Link> {
        self.server.disconnect();
        self.link.take()
    }

    /// Performs `action`, which must not be [`Action::Serve`]. If the future is dropped, the action may or may not have taken effect, as
    /// after a failure.
    pub(super) async fn perform(&mut self, action: Action) -> Event {
        let context = Arc::clone(&self.context);
        let (env, client) = (&context.env, &context.client);
        simulation::delay_at("a step of a takeover is delayed").await;
        match action {
            Action::Look => self.look().await.unwrap_or_else(|event| event),
            Action::Describe => match client.describe(JOURNAL_DEADLINE).await {
                Ok(journal) => {
                    self.beginning = journal.beginning;
                    self.applier.note_journal(journal.writer.session.is_some());
                    self.described(journal.into()).await.unwrap_or_else(|event| event)
                }
                Err(e @ ClientError::Refused { reason, .. }) => client
                    .why_gone(reason)
                    .map_or_else(|| Event::Failed(e.to_string()), Event::JournalGone),
                Err(e) => Event::Failed(e.to_string()),
            },
            Action::Prepare(run_id) => match self.server.prepare(run_id).await {
                Ok(()) => Event::Done,
                Err(e) => self.failed(&e),
            },
            Action::Acquire => {
                let (config, reached_at) = (&context.config, &context.reached_at);
                let cell = (config.name.as_str(), reached_at.as_deref().unwrap_or_default());
                let acquired = client.acquire_at(context.holder, cell, config.lease(), JOURNAL_DEADLINE);
                match acquired.await {
                    Ok(grant) => {
                        self.applier.note_journal(grant.session.is_some());
                        if let Some(shard) = &mut self.shard {
                            shard.epoch = Some(grant.epoch);
                        }
                        Event::Granted(Box::new(grant))
                    }
                    // A shard's journal refuses a proxy without --shard-bus in this way.
                    Err(
                        e @ WriterError::Refused {
                            reason: redoubt_client::Reason::Invalid,
                            ..
                        },
                    ) => Event::JournalGone(e.to_string()),
                    Err(e) => journal_error_event(e),
                }
            }
            Action::RecordSession(session) => self.apply_settings_and_record(&session).await,
            Action::Promote(promotion) => match self.promote(&promotion).await {
                Ok(Ok(state)) => Event::Promoted(Box::new(state)),
                Ok(Err(why)) => Event::NotPromoted(why),
                Err(e) => self.failed(&e),
            },
            Action::Capture(attach) => self.capture(attach).await.unwrap_or_else(|event| event),
            Action::RecordLineage(step) => {
                // A test can pause the takeover here, to kill the proxy after REPLICAOF NO ONE but before the lineage is recorded.
                while planted::held("pause_before_lineage") {
                    tracing::warn!(
                        "the takeover is held before the lineage record (which stores the new replid), because a test has paused it"
                    );
                    env.sleep(HELD_PAUSE).await;
                }
                journal_result_event(client.record_lineage(&step, JOURNAL_DEADLINE).await)
            }
            Action::Demote(run_id) => self.demote(run_id, Save::IfPossible).await,
            Action::Release(epoch) => journal_result_event(
                client
                    .release(epoch, context.holder, None, JOURNAL_DEADLINE)
                    .await,
            ),
            Action::Wait { pause, refused, .. } => {
                if refused {
                    // Close the connection, because the address may lead to a different server by the next inspection.
                    self.server.disconnect();
                }
                env.sleep(pause).await;
                Event::Done
            }
            Action::Serve(_) => {
                Event::Failed("the action to serve reached the wrong handler, which is a bug".to_owned())
            }
        }
    }

    async fn look(&mut self) -> Result<Event, Event> {
        let client = &self.context.client;
        let state = self.server.inspect().await;
        let state = state.map_err(|e| Event::Failed(e.to_string()))?;
        if let Some(shard) = &mut self.shard {
            shard.check(&state).await?;
        } else if self.server.is_in_cluster_mode
            && matches!(client.shard(JOURNAL_DEADLINE).await, Ok(Some(_)))
        {
            return Err(Event::JournalGone(format!(
                "journal {} is a shard: its proxies need --shard-bus",
                client.journal()
            )));
        }
        Ok(Event::Looked(Box::new(state)))
    }

    async fn described(&mut self, last_writer: LastWriter) -> Result<Event, Event> {
        if let Some(shard) = &mut self.shard
            && let Some((run_id, save)) = shard.compare(&last_writer).await?
        {
            return Err(match self.demote(run_id, save).await {
                Event::Done => Event::Failed(
                    "the former master is now a replica, so the takeover starts again".to_owned(),
                ),
                failure => failure,
            });
        }
        Ok(Event::Described(Box::new(last_writer)))
    }

    /// Promotes the server. After a repair, it first makes the server reconnect, because its replay may not have heard of that repair yet. The
    /// replay then gives a full sync to a server that it has fed from before the repair (H36).
    async fn promote(&mut self, promotion: &Promotion) -> Result<Result<ServerState, String>, ServerError> {
        let unjudged = self.repair.0.map(|at| (at, promotion.run_id));
        if unjudged.is_some() && unjudged != self.repair.1 && !planted::on("h36_link_is_not_judged_again") {
            self.server.reconnect(promotion).await?;
            self.repair.1 = unjudged;
        }
        self.server.promote(promotion).await
    }

    async fn demote(&mut self, run_id: RunId, save: Save) -> Event {
        if let Err(event) = self.save_diverged_dataset(run_id, save).await {
            return event;
        }
        let demoted = match &mut self.shard {
            Some(shard) => shard.demote(run_id).await.map_err(|e| self.shard_failed(e)),
            None => self.server.demote(run_id).await.map_err(|e| self.failed(&e)),
        };
        demoted.err().unwrap_or(Event::Done)
    }

    /// Every way to serve records a session, and a replica does so before its promotion. So this step also gives the server its users and
    /// parameters (H32).
    async fn apply_settings_and_record(&mut self, session: &SessionRecord) -> Event {
        let (env, client, holder) = (&self.context.env, &self.context.client, self.context.holder);
        self.settings = None;
        // Both parts share one deadline, because an adopted server's capture link must still be there after the record (H22).
        let until = env.now().plus(JOURNAL_DEADLINE);
        let preparing = self.applier.prepare_to_serve(session.epoch, session.run_id);
        let former = Epoch::new(session.epoch.get() - 1).filter(|_| self.shard.is_none());
        let released = async {
            let former = former?;
            let count = client
                .released_subscribers(former, 0, SUBSCRIBER_COUNT_DEADLINE)
                .await;
            count.ok().filter(|count| *count > 0).map(|count| (former, count))
        };
        let (prepared, findings, released) =
            tokio::join!(preparing, client.findings(JOURNAL_DEADLINE), released);
        // The pause of an earlier promotion proves nothing about this epoch.
        (self.released, self.server.paused_at) = (released, None);
        self.awaited
            .iter_mut()
            .for_each(|awaited| awaited.until = env.now());
        match prepared {
            Ok(prepared) => self.settings = Some(prepared),
            Err(ApplyError::Journal(error)) => return journal_error_event(error),
            Err(error) => {
                // If the release fails, the lease lapses.
                let _ = client
                    .release(session.epoch, holder, None, RELEASE_LEASE_DEADLINE)
                    .await;
                self.cause = error.root_cause();
                return Event::Refused(error.to_string());
            }
        }
        match findings {
            Ok(findings) => self.repair.0 = findings.repaired_at,
            Err(error) => return journal_error_event(error),
        }
        journal_result_event(client.record_session(session, until.since(env.now())).await)
    }

    /// Saves the server's dataset if the server is a master with writes that the journal lacks. This must happen before the demotion, which
    /// overwrites the dataset.
    ///
    /// # Errors
    /// When the server must not be demoted yet.
    async fn save_diverged_dataset(&mut self, run_id: RunId, save: Save) -> Result<(), Event> {
        let context = Arc::clone(&self.context);
        let (env, config) = (&context.env, &context.config);
        let state = self.server.inspect().await;
        let state = state.map_err(|e| self.failed(&e))?;
        if !state.is_master() || state.server.run_id != run_id {
            return Ok(());
        }
        if self.aside_server.replace(run_id) != Some(run_id) {
            self.aside_failures = 0;
        }
        match save_if_diverged(&context, &state).await {
            Ok(None) => {}
            Ok(Some((path, bytes))) => {
                self.saved.notify_one();
                tracing::warn!(
                    path = %path.display(),
                    bytes,
                    "the former master has writes that the journal lacks, so its dataset is saved at this path before it becomes a \
                     replica. If those writes may have been acknowledged, `redoubt health` names the file. To bring them back, run \
                     `redoubt restore --saved {} --into …` as docs/run/disasters.md shows",
                    std::path::absolute(&path).as_ref().unwrap_or(&path).display()
                );
            }
            Err(NotSaved {
                why,
                may_be_acknowledged,
            }) if may_be_acknowledged || save == Save::Required => {
                env.sleep(ASIDE_PAUSE_MAX.min(ASIDE_PAUSE * self.aside_failures))
                    .await;
                self.aside_failures += 1;
                let (data, start_again) = match (save == Save::Required, self.shard.is_some()) {
                    (true, _) => ("is not from this journal", START_AGAIN),
                    (false, true) => (MAY_BE_ACKNOWLEDGED, START_AGAIN),
                    (false, false) => (MAY_BE_ACKNOWLEDGED, START_EMPTY),
                };
                // This event makes the cell report a refusal. The cell then tries again.
                return Err(Event::JournalGone(with_remedy(
                    &format!(
                        "the server's data {data}, and can't be saved in --aside-dir before a full sync: {why}"
                    ),
                    &format!(
                        "Free space in the proxy's `--aside-dir`, and make it writable. Or, to use the server without its data: \
                         {start_again}"
                    ),
                )));
            }
            Err(NotSaved { why, .. }) if self.aside_failures + 1 < ASIDE_ATTEMPTS => {
                self.aside_failures += 1;
                env.sleep(ASIDE_PAUSE).await;
                return Err(Event::Failed(format!(
                    "can't save the former master's dataset yet: {why}"
                )));
            }
            Err(NotSaved { why, .. }) => tracing::error!(
                "the former master's writes that the journal lacks are lost, because its dataset can't be saved in {}: \
                 {why}. Make sure that --aside-dir is writable and has space",
                config.aside_dir.display()
            ),
        }
        self.aside_failures = 0;
        Ok(())
    }

    /// Attaches capture, and only then lets a promoted server evict and expire keys. The server keeps any amount of its stream for an
    /// attached link, so those deletions can't overrun its backlog (H13). If subscribers are on their way, the session ends the pause.
    async fn capture(&mut self, attach: CaptureStart) -> Result<Event, Event> {
        // `Begin` may fail many times in a row. If it came later, each failure would close the link, and could cost a full sync.
        let begun = match &mut self.shard {
            Some(shard) => Some(shard.begin().await),
            None => None,
        };
        let begun = begun.transpose().map_err(|e| self.shard_failed(e))?;
        while planted::held("pause_before_capture") {
            self.context.env.sleep(HELD_PAUSE).await;
        }
        let (link, replid) = self.attach(&attach).await?;
        if let Some(((from, count), paused_at)) = self.released.zip(self.server.paused_at) {
            let until = paused_at.plus(ARRIVALS_MAX);
            self.awaited = Some(Awaited { from, count, until });
        } else if attach.ends_pause_of(replid) {
            self.server.unpause().await.map_err(|e| self.failed(&e))?;
        }
        if let (Some(shard), Some(begun)) = (&mut self.shard, begun) {
            let prepared = shard.prepare(attach.run_id, begun).await;
            prepared.map_err(|e| self.shard_failed(e))?;
        }
        self.link = Some(link);
        Ok(Event::Captured(replid))
    }

    /// Attaches to the master as a replica, starting at an offset that the journal already holds. The bytes that both the master and the
    /// journal have are the overlap. They are compared before any byte of the stream is used.
    async fn attach(&mut self, attach: &CaptureStart) -> Result<(Link, ReplId), Event> {
        let (env, client) = (&self.context.env, &self.context.client);
        let from = Offset::new(attach.at.get().saturating_sub(attach.overlap));
        // A reader asks every endpoint for trimmed bytes, and may wait longer for silent endpoints than the comparison can.
        let from = self.beginning.clamp(from, attach.at);
        let target = Target {
            upstream: self.context.upstream.clone(),
            run_id: attach.run_id,
            under: attach.under,
            from,
            listening_port: self.context.port,
        };
        let (mut link, replid) = match Link::attach(env, &target).await {
            Ok(attached) => attached,
            Err(AttachError::NotContinued(why)) => {
                self.cause = Cause::of(&why);
                return Err(Event::CaptureRefused(why));
            }
            Err(e) => return Err(self.failed(&e)),
        };
        match overlap::compare(env, client, &mut link, from, attach.at).await {
            Ok(()) => {
                tracing::info!(%replid, at = %attach.at, overlap = attach.at.get() - from.get(), "the proxy now reads the server's replication stream");
                Ok((link, replid))
            }
            Err(e @ OverlapError::Differs { .. }) => Err(Event::CaptureDiffers(e.to_string())),
            Err(e @ OverlapError::NotRead(_)) => Err(Event::Failed(e.to_string())),
        }
    }
}

fn journal_result_event(result: Result<(), WriterError>) -> Event {
    result.map_or_else(journal_error_event, |()| Event::Done)
}
