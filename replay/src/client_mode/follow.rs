//! Applies the journal continuously to a *target*, a server that the replay writes to as an ordinary client. Reconnects when a connection
//! breaks.
//!
//! A key on the target stores the *position*, which says how much of the journal the target has applied.

use super::batch::{BATCH_COMMANDS_MAX, Batch};
use super::position::{Place, Position, Stage, TargetState, Unfollowable, resume};
use super::progress::{Progress, page, report_periodically};
use super::rate_limit::CommandRate;
use super::target::{ServerState, Target, TargetError};
use super::transactions::TransactionSplitter;
use super::translate::{POSITION_DB, Translator};
use super::{Filter, SinkConfig, SinkError, refused, unfit};
use crate::metrics;
use crate::source::confirmed;
use futures_util::FutureExt;
use redoubt_client::{Client, ClientConfig, TailError, TailEvent, Tailer};
use redoubt_env::net::{BoxFuture, Net};
use redoubt_env::{Env, Retry, ServiceState};
use redoubt_resp::command_table::{CommandTable, Fact, Facts, is_known};
use redoubt_security::Reloads;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{Db, Offset};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

const REPAIR_CHECK_EVERY: Duration = Duration::from_secs(1);
/// The pause between two attempts to reach the target.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A new connection counts as idle if the journal has no batch for it within this time.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// How often the replay asks a target that gets writes whether it has evicted keys.
const EVICTION_CHECK_EVERY: Duration = Duration::from_secs(10);
/// How many times the connection may break at the same batch. Some servers close the connection when they reject a request
/// (`client-query-buffer-limit`). Without this limit, the replay would retry such a batch for ever.
const BATCH_ATTEMPTS_MAX: u32 = 20;

/// Why a connection to the target ended.
pub(crate) enum DisconnectReason {
    /// A temporary failure, with a human-readable reason.
    Retry(String),
    /// A request to the target has failed. Only a refusal is permanent.
    Target(TargetError),
    /// The server can't be a target.
    Unfit(Unfollowable),
    /// Another permanent failure.
    Fatal(SinkError),
    /// The target has reached the journal's tail, and the replay is configured to stop there.
    Done(Offset),
}

impl<E: Into<SinkError>> From<E> for DisconnectReason {
    fn from(error: E) -> Self {
        DisconnectReason::Fatal(error.into())
    }
}

impl From<TargetError> for DisconnectReason {
    fn from(error: TargetError) -> Self {
        DisconnectReason::Target(error)
    }
}

/// The stream that is read from the journal, and its transactions that are not applied yet.
struct Source {
    tail: Tailer,
    transactions: TransactionSplitter,
    /// Whether the stream has ended: the confirmed tail was reached with `--until-tail`.
    ended: bool,
}

pub(crate) struct Follower {
    pub(crate) env: Env,
    pub(crate) net: Arc<dyn Net>,
    pub(crate) client: Client,
    pub(crate) config: SinkConfig,
    /// The position that this process writes to the target. Each batch updates the position's `place` and `stage`.
    pub(crate) own_position: Position,
    pub(crate) translator: Translator,
    pub(crate) rate_limit: CommandRate,
    pub(crate) progress: Progress,
    /// The failures since the target last accepted a batch.
    pub(crate) retry: Retry,
    /// Whether this process may have written the position.
    pub(crate) may_have_written: bool,
    /// The position last read from the target.
    pub(crate) last_read_position: Option<Position>,
    /// Databases that the target is known to have.
    pub(crate) known_dbs: BTreeSet<Db>,
    /// The target's state before a batch whose outcome is unknown, and the number of consecutive attempts to apply that batch.
    pub(crate) uncertain_batch: Option<(TargetState, u32)>,
    /// The offset of the journal's last repair when this process began.
    repaired_at: Option<Offset>,
}

/// Applies the journal to the target for ever. If configured to stop at the tail, it returns the offset reached. The future may be dropped
/// at any moment. The future is boxed, so that its code is compiled only in this crate and not again in each calling crate.
/// It warns the journal's nodes when a certificate in `reloads` expires soon.
///
/// # Errors
/// When a failure is permanent. Temporary failures are retried.
pub fn follow(
    config: SinkConfig,
    net: Arc<dyn Net>,
    env: Env,
    reloads: Reloads,
) -> BoxFuture<'static, Result<Offset, SinkError>> {
    Box::pin(follow_for_ever(config, net, env, reloads))
}

async fn follow_for_ever(
    config: SinkConfig,
    net: Arc<dyn Net>,
    env: Env,
    reloads: Reloads,
) -> Result<Offset, SinkError> {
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
    // Report readiness now. The replay next waits for the journal and the target, and those waits have no time limit.
    env.notify_service_manager(ServiceState::Ready);
    let journal = confirmed(&env, &client, &config.endpoints).await;
    if config.until_tail {
        wait_for_mirror(&env, &client).await;
    }
    let own_position = Position {
        cluster: journal.cluster,
        journal: config.journal.clone(),
        place: Place::default(),
        stage: Stage::Following,
        filter: config.filter.to_string(),
        writer: env.random_nonzero(),
    };
    let reporting = report_periodically(
        env.clone(),
        client.clone(),
        progress.clone(),
        config.clone(),
        reloads,
    );
    let _reporting = env.spawn(reporting);
    let translator = Translator {
        position_key: config.position_key.clone(),
        filter: config.filter.clone(),
        keys: CommandTable::default(),
    };
    let repaired_at = journal.base.and_then(|base| Some(base.repair()?.at));
    let mut follower = Follower {
        repaired_at,
        rate_limit: CommandRate::new(config.commands_per_second_max, env.now()),
        retry: env.retry(),
        env,
        net,
        client,
        config,
        own_position,
        translator,
        progress,
        may_have_written: false,
        last_read_position: None,
        known_dbs: BTreeSet::from([POSITION_DB]),
        uncertain_batch: None,
    };
    let watching = wait_for_repair(follower.env.clone(), follower.client.clone(), repaired_at);
    let ended = tokio::select! {
        biased;
        ended = follower.run() => ended,
        at = watching => {
            if follower.may_have_written || follower.last_read_position.is_some() {
                follower.mark_broken(&follower.own_position.place).await;
            }
            Err(unfit(&follower.config.into, Unfollowable::Broken(at)))
        }
    };
    match ended {
        Err(error) if is_broken(&error) && !follower.config.until_tail => {
            match follower.report_broken(&error).await {}
        }
        ended => ended,
    }
}

/// Whether `error` says that the target differs from the journal.
fn is_broken(error: &SinkError) -> bool {
    match error {
        SinkError::Failed(failure) => failure.applied,
        SinkError::Unfit { why, .. } => matches!(why, Unfollowable::Broken(_)),
        _ => false,
    }
}

/// Returns the offset of the next repair after the one at `known`. Its base may hold writes that the stream lacks (H36).
async fn wait_for_repair(env: Env, client: Client, known: Option<Offset>) -> Offset {
    loop {
        env.sleep(REPAIR_CHECK_EVERY).await;
        let base = client
            .describe(RPC_DEADLINE)
            .await
            .ok()
            .and_then(|journal| journal.base);
        if let Some(repair) = base
            .and_then(|base| base.repair())
            .filter(|it| Some(it.at) > known)
        {
            return repair.at;
        }
    }
}

/// Waits until a mirror has every write that its source has acknowledged before this call.
async fn wait_for_mirror(env: &Env, client: &Client) {
    let (began, mut retry) = (env.now(), env.retry());
    loop {
        let waited = env.now().since(began);
        if let Ok((_, region)) = client.describe_with_region(RPC_DEADLINE).await {
            if region.is_none_or(|it| it.own.lag.is_some_and(|lag| lag <= waited)) {
                return;
            }
            let cause = "--until-tail waits, because this journal may lack writes of the other region";
            let remedy = "Use the source's --endpoints. If the source is lost, run `redoubt mirror promote`.";
            retry.failed(env.now(), Warning::new(Topic::Retry, cause, remedy));
        }
        env.sleep(RETRY_PAUSE).await;
    }
}

impl Follower {
    /// Names a broken target in the verdict, for ever. Only an administrator empties a target, and an exit would leave no report.
    async fn report_broken(&mut self, error: &SinkError) -> Infallible {
        tracing::error!("{error}");
        let address = self.config.into.address();
        let cause = format!("the target {address} of client mode gets no more writes: {error}");
        let remedy = format!(
            "Send {address} `FLUSHALL` and `FUNCTION FLUSH`, and restart the replay, which fills it again."
        );
        loop {
            self.retry
                .failed(self.env.now(), Warning::new(Topic::Retry, &cause, &remedy));
            self.env.sleep(RETRY_PAUSE).await;
        }
    }

    async fn run(&mut self) -> Result<Offset, SinkError> {
        let mut last_logged = String::new();
        loop {
            let Err(reason) = self.run_connection(&mut last_logged).await;
            let (into, address) = (&self.config.into, self.config.into.address());
            let why = match reason {
                DisconnectReason::Retry(why) | DisconnectReason::Target(TargetError::Temporary(why)) => why,
                DisconnectReason::Target(refusal @ TargetError::Refused { .. }) => {
                    return Err(refused(into, &refusal));
                }
                DisconnectReason::Unfit(why) => return Err(unfit(into, why)),
                DisconnectReason::Fatal(error) => return Err(error),
                DisconnectReason::Done(at) => return Ok(at),
            };
            if let Some((at, times)) = &self.uncertain_batch
                && *times > BATCH_ATTEMPTS_MAX
            {
                return Err(SinkError::Stuck {
                    target: address.to_owned(),
                    times: *times,
                    at: at.offset(),
                    why,
                });
            }
            let cause = format!("the replay can't write to its target {address}: {why}");
            let remedy = format!(
                "Start a master at {address} that accepts `SET`. Or set `into` of redoubt-replay to the target's address, and \
                 restart the replay."
            );
            self.retry
                .failed(self.env.now(), Warning::new(Topic::Retry, cause, remedy));
            // Log once per reason, not once per attempt.
            if why != last_logged {
                tracing::warn!(target = address, "can't write to the target; trying again: {why}");
                last_logged = why;
            }
            self.env.sleep(RETRY_PAUSE).await;
        }
    }

    /// Applies batches over one connection until it ends.
    async fn run_connection(&mut self, last_logged: &mut String) -> Result<Infallible, DisconnectReason> {
        let mut target = Target::open(&self.env, &self.net, &self.config.into).await?;
        if !self.config.filter.prefixes.is_empty() {
            // Ask for the key specifications on each connection, because another server may have the address now.
            let commands = target.call(&[b"COMMAND"]).await?;
            self.translator.keys = CommandTable::from_reply(&commands);
        }
        let target_state = self.read_target_state(&mut target).await?;
        // A target that holds data can't change its filter.
        if target_state == TargetState::Empty {
            check_skipped_commands(&self.config.filter, &mut target).await?;
        }
        self.uncertain_batch.take_if(|(at, _)| *at != target_state);
        let mut place = match target_state {
            TargetState::At(place) => {
                target.multi().await?;
                place
            }
            unloaded => self.load(&mut target, unloaded).await?,
        };
        if let Some(at) = self.repaired_at.filter(|at| *at > place.offset) {
            return Err(DisconnectReason::Unfit(Unfollowable::Broken(at)));
        }
        tracing::info!(
            target = self.config.into.address(),
            offset = place.offset.get(),
            "applying the journal to the target"
        );
        last_logged.clear();
        self.progress.record_start(&place);
        let mut source = Source {
            tail: self.client.tail(place.offset, !self.config.until_tail),
            transactions: TransactionSplitter::new(place.clone()),
            ended: false,
        };
        // A target that has nothing to apply is not failing. `next_batch` waits only while its batch is empty, so it may be cancelled.
        let waiting = self.next_batch(&mut source, &place);
        let first = self.env.timeout(IDLE_AFTER, waiting).await;
        let mut batch = match first {
            Ok(batch) => batch?,
            Err(_idle) => {
                self.retry.succeeded();
                self.next_batch(&mut source, &place).await?
            }
        };
        let mut checked_at = self.env.now();
        while !batch.is_empty() {
            let (before, after) = (TargetState::At(place), TargetState::At(batch.end().clone()));
            self.commit(&mut target, batch, &before, &after).await?;
            place = self.own_position.place.clone();
            if self.env.now().since(checked_at) >= EVICTION_CHECK_EVERY {
                self.check_eviction_again().await?;
                checked_at = self.env.now();
            }
            batch = self.next_batch(&mut source, &place).await?;
        }
        self.check_eviction_again().await?;
        Err(DisconnectReason::Done(place.offset))
    }

    /// Refuses a target that may lack keys, unless the user allows that.
    fn check_eviction(&self, state: &ServerState) -> Result<(), DisconnectReason> {
        match self.config.allows_eviction {
            true => Ok(()),
            false => state.check_eviction().map_err(DisconnectReason::Unfit),
        }
    }

    /// Makes that check on a new connection, because the one for the batches is inside a transaction.
    async fn check_eviction_again(&self) -> Result<(), DisconnectReason> {
        let mut target = Target::open(&self.env, &self.net, &self.config.into).await?;
        self.check_eviction(&target.state().await?)
    }

    /// Watches the position key, and returns how much of the journal the target holds.
    async fn read_target_state(&mut self, target: &mut Target) -> Result<TargetState, DisconnectReason> {
        let state = target.state().await?;
        self.check_eviction(&state)?;
        if state.is_cluster {
            return Err(DisconnectReason::Unfit(Unfollowable::IsCluster));
        }
        if state.is_replica {
            // If this process may have written to the target, the target was a master then. So retry: this server, or another server at its
            // address, may become a master again.
            return Err(if self.may_have_written {
                DisconnectReason::Retry("the target has become a replica".to_owned())
            } else {
                DisconnectReason::Unfit(Unfollowable::IsReplica)
            });
        }
        let Some(stored) = target.watch(&self.config.position_key).await? else {
            // Count the keys again after the WATCH. From here on, the WATCH detects any other client's write to the position key.
            let state = target.state().await?;
            let keys: u64 = state.keys.iter().map(|(_, keys)| keys).sum();
            if keys > 0 {
                return Err(DisconnectReason::Unfit(Unfollowable::HasKeys(keys)));
            }
            let functions = target.functions().await?;
            if functions > 0 {
                return Err(DisconnectReason::Unfit(Unfollowable::HasFunctions(functions)));
            }
            return Ok(TargetState::Empty);
        };
        let position = Position::parse(&stored).ok_or_else(|| {
            DisconnectReason::Unfit(Unfollowable::NotAPosition(self.config.position_key.clone()))
        })?;
        let target_state = resume(&position, &self.own_position).map_err(DisconnectReason::Unfit)?;
        // If the stored position names another writer, another replay has usually taken over the target. But an earlier replay process may
        // have left that position, and the target may never have executed this process's write to replace it. So a position that has not
        // changed since this process last read it does not count as a takeover.
        let is_own_position = position.writer == self.own_position.writer
            || self.last_read_position.as_ref() == Some(&position);
        if self.may_have_written && !is_own_position {
            return Err(DisconnectReason::Unfit(Unfollowable::Taken(
                target_state.offset(),
            )));
        }
        self.last_read_position = Some(position);
        Ok(target_state)
    }

    /// Returns the next batch, with as many available transactions as fit. The batch is empty only when the stream has ended.
    async fn next_batch(&self, source: &mut Source, place: &Place) -> Result<Batch, DisconnectReason> {
        let commands_max = self.rate_limit.batch_max(BATCH_COMMANDS_MAX);
        let mut batch = Batch::new(place.clone());
        loop {
            while let Some(transaction) = source.transactions.next() {
                let effects = match self.translator.translate_transaction(transaction) {
                    Ok(effects) => effects,
                    // Apply the earlier transactions first. The next call hits this error again.
                    Err(_) if !batch.is_empty() => return Ok(batch),
                    Err(error) => return Err(error.into()),
                };
                if !batch.has_space_for(&effects, commands_max) {
                    return Ok(batch);
                }
                batch.push(&effects, &transaction.end, transaction.captured);
                source.transactions.pop();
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
                    source
                        .transactions
                        .push(e.start, &e.bytes, e.chain_end, e.captured)?;
                }
                Ok(TailEvent::Mark { tail, chain }) => source.transactions.check_mark(tail, chain)?,
                Ok(TailEvent::Lineage(_)) => {}
                Ok(TailEvent::End) => source.ended = true,
                Err(_) if !batch.is_empty() => return Ok(batch),
                // The target was empty, so the replay began to read at offset 0. A compaction has since removed that offset. The retry
                // loads the new base.
                Err(TailError::BeforeBeginning { .. }) if place.offset == Offset::ZERO => {
                    return Err(DisconnectReason::Retry(
                        "the journal was trimmed, so the target must first load the journal's base"
                            .to_owned(),
                    ));
                }
                Err(TailError::BeforeBeginning { beginning }) => {
                    return Err(DisconnectReason::Fatal(SinkError::NeedsBase {
                        target: self.config.into.address().to_owned(),
                        at: place.offset,
                        beginning,
                    }));
                }
                Err(error) => {
                    let at = place.offset;
                    return Err(SinkError::Tail { at, error }.into());
                }
            }
        }
    }
}

/// Refuses a filter that names a command in vain, so that the target would get the unwanted writes.
async fn check_skipped_commands(filter: &Filter, target: &mut Target) -> Result<(), DisconnectReason> {
    for name in &filter.commands {
        let text = name.escape_ascii().to_string();
        if Facts::of_name(name).has_any(&[Fact::Rewritten, Fact::RunsScript]) {
            return Err(DisconnectReason::Unfit(Unfollowable::RewrittenCommand(text)));
        }
        // The name of a module's command has a dot, and the target need not have that module.
        if !is_known(name) && !name.contains(&b'.') {
            let listed = target.call(&[b"COMMAND", b"INFO", name]).await?;
            if CommandTable::from_reply(&listed).get(name).is_none() {
                return Err(DisconnectReason::Unfit(Unfollowable::UnknownCommand(text)));
            }
        }
    }
    Ok(())
}
