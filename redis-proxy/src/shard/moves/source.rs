//! Performs the source's side of a move.

use super::keys::{BATCH_KEYS_MAX, LISTED_SLOTS_MAX};
use super::touched::Changes;
use super::{ADOPTED, Mover};
use crate::shard::Failure;
use crate::shard::link::{Link, broken};
use crate::shard::server::{ClusterServer, Command, words};
use crate::shard::session::commit_barrier;
use bytes::Bytes;
use redoubt_client::{Freshness, printable};
use redoubt_env::planted;
use redoubt_resp::reply::Value;
use redoubt_shards::{Change, DropCause, Master, Outgoing, SlotRecord, Slots};
use std::time::Duration;

/// The source freezes the slots once a round of copies takes less than this, once the rounds stop getting shorter, or after `ROUNDS_MAX` rounds.
const ROUND_GOAL: Duration = Duration::from_millis(30);
const ROUNDS_MAX: usize = 8;
/// How long the last round may take. A single slot gets longer, because its move can't be split.
const FREEZE_MAX: Duration = Duration::from_secs(1);
const SINGLE_SLOT_FREEZE_MAX: Duration = Duration::from_secs(10);
/// How long the target may take for an answer. A failover of the target ends the wait sooner.
const ANSWER_DEADLINE: Duration = Duration::from_secs(30);
/// A message ends with the key that reaches this size.
const BATCH_BYTES: u64 = 1024 * 1024;
/// The default of `proto-max-bulk-len`.
const DUMP_BYTES_MAX: usize = 512 * 1024 * 1024;
/// A server checks each blocked client once a second, and redirects it if its slot is neither owned nor importing.
const UNBLOCK_WAIT: Duration = Duration::from_millis(1200);

/// The connections of one move.
struct Copier<'a> {
    outgoing: &'a Outgoing,
    target: Master,
    link: Link,
    /// This connection only reads, so a timeout may interrupt it.
    server: ClusterServer,
}

fn is_open(record: &SlotRecord, id: u64) -> bool {
    record.open_move().is_some_and(|open| open.id == id)
}

impl Mover {
    /// Tries the open move once. Returns `Ok` only when the journal has committed Give or Drop.
    pub(super) async fn decide(&mut self, outgoing: &Outgoing) -> Result<(), Failure> {
        if self.tried.as_ref().is_none_or(|(id, _)| *id != outgoing.id) {
            let given = self.give(outgoing).await;
            *self.shard.touched() = None;
            self.cell
                .routes
                .send_modify(|routes| routes.frozen = Slots::default());
            let (cause, failure) = match given {
                Ok(()) => return given,
                // Only a change of the slots has an effect that can be unknown. The other commands read.
                Err(Failure::Server(_)) if self.server_slots.is_none() => return given,
                Err(failure @ Failure::TooSlow) => (DropCause::TooSlow, failure),
                Err(failure @ Failure::Refused(_)) => (DropCause::Refused, failure),
                Err(failure) => (DropCause::Interrupted, failure),
            };
            let why = format!("{:.500}", printable(&failure.to_string()));
            tracing::warn!(slots = %outgoing.slots, to = %outgoing.target, "the move is dropped: {why}");
            self.tried = Some((outgoing.id, Change::Drop(cause, why)));
        }
        match self.tried.clone() {
            Some((id, drop)) => self.commit(drop, |record| is_open(record, id)).await,
            None => Ok(()),
        }
    }

    async fn give(&mut self, outgoing: &Outgoing) -> Result<(), Failure> {
        let env = self.cell.env.clone();
        let mut copier = self.offer(outgoing).await?;
        self.watch_keys(&mut copier.server, outgoing.slots.clone())
            .await?;
        self.copy_slots(&mut copier, &outgoing.slots).await?;
        let mut previous = Duration::MAX;
        for _ in 0..ROUNDS_MAX {
            let began = env.now();
            self.copy_changes(&mut copier).await?;
            let took = env.now().since(began);
            if took < ROUND_GOAL || took + took / 3 > std::mem::replace(&mut previous, took) {
                break;
            }
        }
        self.pause_at("pause_before_freeze").await;
        let (frozen_at, own) = (env.now(), self.cell.routes.borrow().server_slots().0);
        self.cell
            .routes
            .send_modify(|routes| routes.frozen = outgoing.slots.clone());
        self.set_slots((&own - &outgoing.slots, outgoing.slots.clone()))
            .await?;
        let last_round = async {
            if !planted::on("s07_no_copy_after_the_freeze") {
                self.copy_changes(&mut copier).await?;
            }
            if !planted::on("s13_caches_stay") {
                self.shard.close_caches().await;
            }
            Ok::<_, Failure>(())
        };
        let freeze_max = if outgoing.slots.len() == 1 {
            SINGLE_SLOT_FREEZE_MAX
        } else {
            FREEZE_MAX
        };
        env.timeout(freeze_max, last_round)
            .await
            .map_err(|_| Failure::TooSlow)??;
        self.pause_at("pause_before_give").await;
        let (give, needs) = (Change::Give(env.wall()), |record: &SlotRecord| {
            is_open(record, outgoing.id)
        });
        if planted::on("s10_timeout_ends_the_freeze")
            && env
                .timeout(FREEZE_MAX / 2, self.commit(give.clone(), needs))
                .await
                .is_err()
        {
            self.follow_record().await?;
        }
        self.commit(give, needs).await?;
        // Both masters would learn the other's record anyway. These steps only shorten the pause.
        let announce = async {
            copier.link.send(&words("GIVEN")).await?;
            drop(copier.link.receive().await);
            Ok::<_, Failure>(self.cell.fetch(Freshness::Confirmed(&outgoing.target)).await?)
        };
        drop(env.timeout(FREEZE_MAX, announce).await);
        if self.record()?.given_move().is_some() {
            tracing::info!(slots = %outgoing.slots, to = %outgoing.target, pause = ?env.now().since(frozen_at), "the slots are given");
        }
        Ok(())
    }

    /// Checks that the move can succeed, and makes the target accept it.
    async fn offer<'a>(&mut self, outgoing: &'a Outgoing) -> Result<Copier<'a>, Failure> {
        let name = &outgoing.target;
        // An earlier move may have left slots frozen.
        self.follow_record().await?;
        let map = self.cell.fetch(Freshness::Confirmed(name)).await?;
        let own = self.cell.routes.borrow().open.clone();
        if self.shard.is_adopted {
            return Err(Failure::Refused(ADOPTED.to_owned()));
        } else if !own.covers(&outgoing.slots) {
            return Err(Failure::Refused("some of the slots have two owners".to_owned()));
        }
        let record = map.record(name).cloned().unwrap_or_default();
        let target = record.master.ok_or_else(|| {
            Failure::Interrupted(format!(
                "the master of {name} is unknown: check that a cell serves it"
            ))
        })?;
        let (server, link) = (self.connect().await?, Link::connect(&self.cell, &target).await?);
        let mut copier = Copier {
            outgoing,
            target,
            link,
            server,
        };
        if let Ok(free) = self.ask(&mut copier, words("OFFER")).await?.parse::<u64>() {
            let needed = copier
                .server
                .estimate_bytes(&(&(&outgoing.planned | &outgoing.slots) & &own))
                .await?;
            if needed > free {
                let [needed, free] = [needed, free].map(|bytes| bytes as f64 / 1e6);
                return Err(Failure::Refused(format!(
                    "the keys need about {needed:.1} MB, but {name} has {free:.1} MB of free memory: raise its maxmemory"
                )));
            }
        }
        self.ask(
            &mut copier,
            words(format!(
                "ACCEPT {} {} {}",
                self.cell.journal(),
                outgoing.id,
                outgoing.slots
            )),
        )
        .await?;
        if record.slots.is_empty()
            && let Value::Bulk(dump) = copier.server.call("FUNCTION DUMP").await?
        {
            commit_barrier(&self.session).await;
            self.ask(&mut copier, vec!["FUNCTIONS".into(), dump]).await?;
        }
        Ok(copier)
    }

    /// Copies everything that has changed since the last round. The last message also checks that the target still has all copies (S9).
    async fn copy_changes(&self, copier: &mut Copier<'_>) -> Result<(), Failure> {
        let Changes { keys, slots } = self.committed_changes().await?;
        if !slots.is_empty() {
            let slots = Slots::from_iter(slots);
            self.ask(copier, words(format!("CLEAR {slots}"))).await?;
            self.copy_slots(copier, &slots).await?;
        }
        match keys.is_empty() {
            true => self.ask(copier, words("KEYS")).await.map(drop),
            false => self.copy_keys(copier, &Vec::from_iter(keys)).await,
        }
    }

    async fn copy_slots(&self, copier: &mut Copier<'_>, slots: &Slots) -> Result<(), Failure> {
        for slots in Vec::from_iter(slots.iter()).chunks(LISTED_SLOTS_MAX) {
            let keys = copier.server.keys(slots, i32::MAX.unsigned_abs()).await?;
            self.copy_keys(copier, &keys).await?;
        }
        Ok(())
    }

    async fn copy_keys(&self, copier: &mut Copier<'_>, keys: &[Bytes]) -> Result<(), Failure> {
        for keys in keys.chunks(BATCH_KEYS_MAX) {
            let (mut start, mut bytes) = (0, 0);
            for (end, size) in (1..).zip(copier.server.sizes(keys).await?) {
                bytes += size;
                if bytes >= BATCH_BYTES || end == keys.len() {
                    self.copy_batch(copier, &keys[start..end]).await?;
                    (start, bytes) = (end, 0);
                }
            }
        }
        Ok(())
    }

    async fn copy_batch(&self, copier: &mut Copier<'_>, batch: &[Bytes]) -> Result<(), Failure> {
        let reads = batch
            .iter()
            .flat_map(|key| ["DUMP", "PEXPIRETIME"].map(|name| vec![name.into(), key.clone()]))
            .collect();
        let replies = copier.server.call_asking(reads).await?;
        let mut message = words("KEYS");
        for (key, replies) in batch.iter().zip(replies.chunks(2)) {
            let (expiry, dump) = match replies {
                [Value::Bulk(dump), _] if dump.len() > DUMP_BYTES_MAX => {
                    return Err(Failure::Refused(format!(
                        "a key in slot {} has more than 512 MB",
                        redoubt_shards::slot_of(key)
                    )));
                }
                [Value::Bulk(dump), Value::Int(expiry @ -1..)] => (*expiry.max(&0), dump.clone()),
                _ => (0, Bytes::new()),
            };
            message.extend([key.clone(), expiry.to_string().into(), dump]);
        }
        commit_barrier(&self.session).await;
        // A flush between two reads of the last round would leave the target with only some of the keys.
        self.check_not_flushed()?;
        self.ask(copier, message).await.map(drop)
    }

    /// Sends a message, and returns the argument of the target's `OK`.
    async fn ask(&self, copier: &mut Copier<'_>, message: Command) -> Result<String, Failure> {
        let Copier {
            outgoing,
            target,
            link,
            ..
        } = copier;
        let exchange = async {
            link.send(&message).await?;
            link.receive().await
        };
        let mut routes = self.cell.routes.subscribe();
        let ended = routes.wait_for(|routes| {
            let master = routes
                .map()
                .record(&outgoing.target)
                .and_then(|record| record.master.as_ref());
            master != Some(target)
                || !routes
                    .map()
                    .record(&routes.own)
                    .is_some_and(|own| is_open(own, outgoing.id))
        });
        let answer = tokio::select! {
            biased;
            _ = ended => return Err(Failure::Interrupted("the target began a new epoch, or the move was cancelled".to_owned())),
            answer = self.cell.env.timeout(ANSWER_DEADLINE, exchange) => answer.map_err(broken)??,
        };
        let text = String::from_utf8_lossy(&answer[1..].concat()).into_owned();
        match &answer[0][..] {
            b"OK" => Ok(text),
            b"REFUSED" => Err(Failure::Refused(format!("{}: {text}", outgoing.target))),
            _ => Err(Failure::Interrupted(format!("{}: {text}", outgoing.target))),
        }
    }

    /// Deletes the copies of a given move, once its slots are taken (S11).
    pub(super) async fn settle_given(&mut self) -> Result<(), Failure> {
        let (own, given) = {
            let routes = self.cell.routes.borrow();
            if !routes.map().is_taken(&routes.own) {
                return Ok(());
            }
            routes.server_slots()
        };
        let mut server = self.connect().await?;
        if server.numbers(["blocked_clients"]).await? != [0] {
            // Deleting a stream would end a blocked read with an error. The copies of a later move would wake a blocked pop.
            self.set_slots((own.clone(), Slots::default())).await?;
            self.cell.env.sleep(UNBLOCK_WAIT).await;
            server = self.connect().await?;
        }
        self.set_slots((own, given.clone())).await?;
        self.clear(&mut server, &given).await?;
        self.commit(Change::Close, |record| record.given_move().is_some())
            .await?;
        self.follow_record().await
    }
}
