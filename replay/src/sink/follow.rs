//! Applies the journal to a target continuously, and reconnects when a connection breaks.

use super::batch::{BATCH_COMMANDS_MAX, Batch};
use super::groups::Groups;
use super::keys::Keys;
use super::pace::Pace;
use super::position::{Place, Position, Stage, Standing, Unfollowable, resume};
use super::progress::{Progress, page, tell};
use super::target::{Target, TargetError};
use super::translate::{POSITION_DB, Translator};
use super::{SinkConfig, SinkError, refused};
use crate::metrics;
use crate::source::confirmed;
use futures_util::FutureExt;
use redoubt_client::{Client, ClientConfig, TailError, TailEvent, Tailer};
use redoubt_env::net::{BoxFuture, Net};
use redoubt_env::{Env, ServiceState};
use redoubt_types::{Db, Offset};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two attempts to reach the target.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How many times the connection may break at the same batch. Some servers close the connection on a request that they reject
/// (`client-query-buffer-limit`), and would do so for ever.
const BROKEN_MAX: u32 = 20;

/// Why a connection to the target ended.
pub(super) enum Over {
    /// A temporary failure, with a human-readable reason.
    Again(String),
    /// A permanent failure.
    Final(SinkError),
    /// The target has reached the tail, and no more was requested.
    Done(Offset),
}

impl From<SinkError> for Over {
    fn from(error: SinkError) -> Self {
        Over::Final(error)
    }
}

/// The journal's tail, and the transactions read from it that are not applied yet.
struct Source {
    tail: Tailer,
    groups: Groups,
    /// Whether the stream has ended: the confirmed tail was reached with `--until-tail`.
    ended: bool,
}

pub(super) struct Follower {
    pub(super) env: Env,
    pub(super) net: Arc<dyn Net>,
    pub(super) client: Client,
    pub(super) config: SinkConfig,
    /// The position that this process writes. Each batch updates its place and stage.
    pub(super) own: Position,
    pub(super) translator: Translator,
    pub(super) pace: Pace,
    pub(super) progress: Progress,
    /// Whether this process may have written the position.
    pub(super) wrote: bool,
    /// The position last read from the target.
    pub(super) found: Option<Position>,
    /// Databases that the target is known to have.
    pub(super) selectable: BTreeSet<Db>,
    /// The start of a batch whose outcome is unknown, and the number of consecutive attempts at it.
    pub(super) unknown: Option<(Standing, u32)>,
}

/// Applies the journal to the target for ever. If configured to stop at the tail, it returns the offset reached. The future may be dropped
/// at any moment. It is boxed so that only this crate compiles it.
///
/// # Errors
/// When a failure is permanent. Temporary failures are retried.
pub fn follow(
    config: SinkConfig,
    net: Arc<dyn Net>,
    env: Env,
) -> BoxFuture<'static, Result<Offset, SinkError>> {
    Box::pin(follow_for_ever(config, net, env))
}

async fn follow_for_ever(config: SinkConfig, net: Arc<dyn Net>, env: Env) -> Result<Offset, SinkError> {
    if config.endpoints.is_empty() {
        return Err(SinkError::NoEndpoints);
    }
    let client = ClientConfig {
        endpoints: config.endpoints.clone(),
        journal: config.journal.clone(),
        cluster: config.cluster,
    };
    let client = Client::new(env.clone(), client);
    let progress = Progress::default();
    let _metrics = match &config.metrics {
        None => None,
        Some(place) => {
            let (client, progress) = (client.clone(), progress.clone());
            let target = config.into.address().to_owned();
            let page = move || page(client.clone(), progress.clone(), target.clone());
            let serving = metrics::serve(&env, place, page).await;
            Some(serving.map_err(|e| SinkError::Metrics(e.to_string()))?)
        }
    };
    // Report readiness now, because the replay waits without a limit for both the journal and the target.
    env.tell_service_manager(ServiceState::Ready);
    let journal = confirmed(&env, &client, &config.endpoints).await;
    let own = Position {
        cluster: journal.cluster,
        journal: config.journal.clone(),
        place: Place::beginning(),
        stage: Stage::Following,
        filter: config.filter.to_string(),
        writer: env.random_nonzero(),
    };
    let (name, target) = (config.name.clone(), config.into.address().to_owned());
    let _telling = env.spawn(tell(env.clone(), client.clone(), progress.clone(), name, target));
    let translator = Translator {
        position_key: config.position_key.clone(),
        filter: config.filter.clone(),
        keys: Arc::default(),
    };
    let follower = Follower {
        pace: Pace::new(config.commands_per_second_max, env.now()),
        env,
        net,
        client,
        config,
        own,
        translator,
        progress,
        wrote: false,
        found: None,
        selectable: BTreeSet::from([POSITION_DB]),
        unknown: None,
    };
    follower.run().await
}

impl Follower {
    async fn run(mut self) -> Result<Offset, SinkError> {
        let mut told = String::new();
        loop {
            let Err(over) = self.connection(&mut told).await;
            match over {
                Over::Done(at) => return Ok(at),
                Over::Final(error) => return Err(error),
                Over::Again(why) => {
                    if let Some((at, times)) = self.unknown.as_ref().filter(|(_, times)| *times > BROKEN_MAX)
                    {
                        return Err(SinkError::Stuck {
                            target: self.config.into.address().to_owned(),
                            times: *times,
                            at: at.offset(),
                            why,
                        });
                    }
                    // Log once per reason, not once per attempt.
                    if why != told {
                        tracing::warn!(target = self.config.into.address(), "trying again: {why}");
                        told = why;
                    }
                    self.env.sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    pub(super) fn over(&self, error: TargetError) -> Over {
        match error {
            TargetError::Lost(why) | TargetError::Later(why) => Over::Again(why),
            refusal @ TargetError::Refused { .. } => Over::Final(refused(&self.config.into, &refusal)),
        }
    }

    fn unfit(&self, why: Unfollowable) -> Over {
        Over::Final(SinkError::Unfit {
            target: self.config.into.address().to_owned(),
            why,
        })
    }

    /// Applies batches over one connection until it ends.
    async fn connection(&mut self, told: &mut String) -> Result<std::convert::Infallible, Over> {
        let opened = Target::open(&self.env, &self.net, &self.config.into).await;
        let mut target = opened.map_err(|e| self.over(e))?;
        if !self.config.filter.prefixes.is_empty() {
            // Ask for the key specifications on each connection, because another server may have the address now.
            let commands = target.call(&[b"COMMAND"]).await.map_err(|e| self.over(e))?;
            self.translator.keys = Arc::new(Keys::of(&commands));
        }
        let standing = self.standing(&mut target).await?;
        if self.unknown.as_ref().is_some_and(|(at, _)| *at != standing) {
            self.unknown = None;
        }
        let mut place = match standing {
            Standing::At(place) => {
                target.multi().await.map_err(|e| self.over(e))?;
                place
            }
            nowhere => self.load(&mut target, nowhere).await?,
        };
        tracing::info!(
            target = self.config.into.address(),
            offset = place.offset.get(),
            "following into it"
        );
        told.clear();
        self.progress.begins(&place);
        let mut source = Source {
            tail: self.client.tail(place.offset, !self.config.until_tail),
            groups: Groups::new(place.clone()),
            ended: false,
        };
        loop {
            let batch = self.collect(&mut source, &place).await?;
            if batch.is_empty() {
                return Err(Over::Done(place.offset));
            }
            let after = Standing::At(batch.end().clone());
            self.commit(&mut target, batch, &Standing::At(place), &after)
                .await?;
            place = self.own.place.clone();
        }
    }

    /// Watches the position key, and returns how much of the journal the target holds.
    async fn standing(&mut self, target: &mut Target) -> Result<Standing, Over> {
        let state = target.state().await.map_err(|e| self.over(e))?;
        if state.evicts && self.found.is_none() {
            tracing::warn!(
                target = self.config.into.address(),
                "it evicts keys when its memory is full, and would not be equal to the master then: maxmemory-policy \
                 noeviction has it refuse instead"
            );
        }
        if state.is_cluster {
            return Err(self.unfit(Unfollowable::IsCluster));
        }
        if state.is_replica {
            // The server was a master before. It, or another server at its address, may become a master again.
            return Err(if self.wrote {
                Over::Again("it is a replica now".to_owned())
            } else {
                self.unfit(Unfollowable::IsReplica)
            });
        }
        let stored = target
            .watch(&self.config.position_key)
            .await
            .map_err(|e| self.over(e))?;
        let Some(stored) = stored else {
            // Count the keys again after the WATCH. From here on, any write of the position is noticed.
            let state = target.state().await.map_err(|e| self.over(e))?;
            let keys: u64 = state.keys.iter().map(|(_, keys)| keys).sum();
            if keys > 0 {
                return Err(self.unfit(Unfollowable::HasKeys(keys)));
            }
            let functions = target.functions().await.map_err(|e| self.over(e))?;
            if functions > 0 {
                return Err(self.unfit(Unfollowable::HasFunctions(functions)));
            }
            return Ok(Standing::Empty);
        };
        let position = Position::parse(&stored)
            .ok_or_else(|| self.unfit(Unfollowable::NotAPosition(self.config.position_key.clone())))?;
        let standing = resume(&position, &self.own).map_err(|why| self.unfit(why))?;
        // This process's last write may never have been executed. The target then still has the position that was read earlier.
        let own = position.writer == self.own.writer || self.found.as_ref() == Some(&position);
        if self.wrote && !own {
            return Err(self.unfit(Unfollowable::Taken(standing.offset())));
        }
        self.found = Some(position);
        Ok(standing)
    }

    /// Returns the next batch, with as many available transactions as fit. It is empty only when the tail has ended.
    async fn collect(&self, source: &mut Source, place: &Place) -> Result<Batch, Over> {
        let commands_max = self.pace.batch_max(BATCH_COMMANDS_MAX);
        let mut batch = Batch::new(place.clone());
        loop {
            while let Some(group) = source.groups.next() {
                let effects = match self.translator.group(group) {
                    Ok(effects) => effects,
                    // Apply the earlier transactions first. The next call hits this error again.
                    Err(_) if !batch.is_empty() => return Ok(batch),
                    Err(error) => return Err(SinkError::from(error).into()),
                };
                if !batch.has_room_for(&effects, commands_max) {
                    return Ok(batch);
                }
                batch.push(&effects, &group.end, group.captured);
                source.groups.pop();
            }
            if source.ended {
                return Ok(batch);
            }
            let event = if batch.is_empty() {
                source.tail.next().await
            } else {
                match source.tail.next().now_or_never() {
                    Some(event) => event,
                    None => return Ok(batch),
                }
            };
            match event {
                Ok(TailEvent::Entry(e)) => {
                    let pushed = source.groups.push(e.start, &e.bytes, e.chain_end, e.captured);
                    pushed.map_err(SinkError::from)?;
                }
                Ok(TailEvent::Mark { tail, chain }) => {
                    source.groups.mark(tail, chain).map_err(SinkError::from)?
                }
                Ok(TailEvent::Lineage(_)) => {}
                Ok(TailEvent::End) => source.ended = true,
                Err(_) if !batch.is_empty() => return Ok(batch),
                // The journal was compacted after the target was found empty.
                Err(TailError::BeforeBeginning { .. }) if place.offset == Offset::ZERO => {
                    return Err(Over::Again("the journal has a base now".to_owned()));
                }
                Err(TailError::BeforeBeginning { beginning }) => {
                    let (target, at) = (self.config.into.address().to_owned(), place.offset);
                    return Err(SinkError::NeedsBase {
                        target,
                        at,
                        beginning,
                    }
                    .into());
                }
                Err(error) => {
                    let at = place.offset;
                    return Err(SinkError::Tail { at, error }.into());
                }
            }
        }
    }
}
