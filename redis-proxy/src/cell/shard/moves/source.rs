//! Performs the source's side of a move.

use super::copier::{Copier, Target};
use super::room::Room;
use super::{ADOPTED, Mover};
use crate::cell::shard::Failure;
use crate::cell::shard::first_key::Delay;
use crate::cell::shard::link::Link;
use crate::cell::shard::server::{ClusterServer, words};
use redoubt_client::{Freshness, printable};
use redoubt_env::planted;
use redoubt_resp::reply::Value;
use redoubt_shards::{Change, DropCause, Outgoing, SlotRecord, Slots, slot_of};
use redoubt_types::{BootTime, JournalName};
use std::sync::Arc;
use std::time::Duration;

/// The source freezes the slots once a round of copies takes less than this, once the rounds stop getting shorter, or after `ROUNDS_MAX` rounds.
const ROUND_GOAL: Duration = Duration::from_millis(30);
const ROUNDS_MAX: usize = 8;
/// How long the last round may take. A single slot has no such limit, because its move can't be split.
const FREEZE_MAX: Duration = Duration::from_secs(1);
/// How long the last round waits for the commands of modules. The guard handles a later write.
const MODULE_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long the source measures its keys before each batch.
const MEASURE_TIME_MAX: Duration = Duration::from_millis(250);
/// A server checks each blocked client once a second, and redirects it if its slot is neither owned nor importing. The source stops waiting
/// for that once the server has answered this often, with this time between the answers. The guard handles a client that stays.
const UNBLOCK_WAIT_MAX: (usize, Duration) = (50, Duration::from_millis(100));

pub(super) fn is_open(record: &SlotRecord, id: u64) -> bool {
    record.open_move().is_some_and(|open| open.id == id)
}

impl Mover {
    /// Tries the open move once. Returns `Ok` only when the journal has committed Give or Drop.
    pub(super) async fn decide(&mut self, outgoing: &Outgoing) -> Result<(), Failure> {
        if self.tried.as_ref().is_none_or(|(id, _)| *id != outgoing.id) {
            let given = self.give(outgoing).await;
            self.cell
                .routes
                .send_modify(|routes| routes.frozen = Slots::default());
            let (cause, failure) = match given {
                Ok(()) => return given,
                // Only a change of the slots has an effect that can be unknown. The other commands read.
                Err(Failure::Server(_)) if self.server_slots.is_none() => return given,
                Err(failure @ (Failure::TooSlow | Failure::SlowSlots(_))) => (DropCause::TooSlow, failure),
                Err(failure) if failure.is_refusal() => (DropCause::Refused, failure),
                Err(failure) => (DropCause::Interrupted, failure),
            };
            let why = format!("{:.500}", printable(&failure.to_string()));
            tracing::warn!(slots = %outgoing.slots, to = %outgoing.target, "abandoned the move, so this shard keeps the slots: {why}");
            self.tried = Some((outgoing.id, Change::Drop(cause, why)));
        }
        match self.tried.clone() {
            Some((id, drop)) => self.commit(drop, |record| is_open(record, id)).await,
            None => Ok(()),
        }
    }

    async fn give(&mut self, outgoing: &Outgoing) -> Result<(), Failure> {
        let env = self.cell.env.clone();
        let (target, mut server) = self.offer(outgoing).await?;
        let mut copier = Copier {
            target,
            watch: self.watch_keys(&mut server, outgoing.slots.clone()).await?,
            server,
            large: self.hot_keys.clone(),
            postponed: Default::default(),
            round_bytes: Default::default(),
            is_frozen: false,
        };
        let frozen_at = self.copy_and_freeze(&mut copier, &outgoing.slots).await;
        if let Err(Failure::SlowSlots(slots)) = &frozen_at {
            self.hot_keys.extend(
                copier
                    .large
                    .into_iter()
                    .filter(|key| slots.contains(slot_of(key))),
            );
        }
        let frozen_at = frozen_at?;
        self.dump_shares
            .retain(|key, _| !outgoing.slots.contains(slot_of(key)));
        self.hot_keys.retain(|key| !outgoing.slots.contains(slot_of(key)));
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
            copier.target.link.send(&words("GIVEN")).await?;
            drop(copier.target.link.receive().await);
            Ok::<_, Failure>(self.cell.fetch(Freshness::Confirmed(&outgoing.target)).await?)
        };
        drop(env.timeout(FREEZE_MAX, announce).await);
        if self.record()?.given_move().is_some() {
            tracing::info!(slots = %outgoing.slots, to = %outgoing.target, pause = ?env.now().since(frozen_at), "gave the slots to the other shard");
        }
        Ok(())
    }

    /// Returns the time of the freeze, once the target has all keys and the guard refuses further writes.
    async fn copy_and_freeze(&mut self, copier: &mut Copier<'_>, slots: &Slots) -> Result<BootTime, Failure> {
        let (env, can_be_split) = (self.cell.env.clone(), slots.len() > 1);
        copier.copy_slots(slots).await?;
        let mut previous = Duration::MAX;
        for _ in 0..ROUNDS_MAX {
            let began = env.now();
            copier.copy_changes().await?;
            if can_be_split && !copier.postponed.is_empty() {
                return Err(Failure::SlowSlots(
                    copier.postponed.iter().map(|key| slot_of(key)).collect(),
                ));
            }
            let took = env.now().since(began);
            if took < ROUND_GOAL || took + took / 3 > std::mem::replace(&mut previous, took) {
                break;
            }
        }
        self.pause_at("pause_before_freeze").await;
        let (frozen_at, own) = (env.now(), self.cell.routes.borrow().server_slots().0);
        self.cell
            .routes
            .send_modify(|routes| routes.frozen = slots.clone());
        self.set_slots((&own - slots, slots.clone())).await?;
        copier.is_frozen = true;
        if own == *slots
            && let count @ 1.. = copier.server.count_others(slots).await?
        {
            // A shard without slots can be removed, with all its keys (S20).
            return Err(self.leftovers(&format!(
                "the source shard would give away its last slots, but still has keys ({count}) in other shards' slots"
            )));
        }
        if let Some(answered) = self.shard.unanswered.take(Delay::Module, slots) {
            let _ = env.timeout(MODULE_WAIT_MAX, answered).await;
        }
        if !can_be_split {
            return self.last_round(copier).await.map(|()| frozen_at);
        }
        match env.timeout(FREEZE_MAX, self.last_round(copier)).await {
            Ok(copied) => copied.map(|()| frozen_at),
            Err(_) if copier.slow_slots().is_empty() => Err(Failure::TooSlow),
            Err(_) => Err(Failure::SlowSlots(copier.slow_slots())),
        }
    }

    /// Repeats the last round while blocked clients or scripts write to the frozen slots (S19).
    async fn last_round(&self, copier: &mut Copier<'_>) -> Result<(), Failure> {
        if !planted::on("s13_caches_stay") {
            self.shard.close_caches().await;
        }
        for _ in 0..ROUNDS_MAX {
            if !planted::on("s07_no_copy_after_the_freeze") {
                copier.copy_changes().await?;
            }
            self.pause_at("pause_before_seal").await;
            if self.shard.guard(|guard| guard.seal()) {
                return Ok(());
            }
        }
        Err(Failure::Interrupted(
            "a script or a module keeps writing to the moving slots, so their copy can't finish".to_owned(),
        ))
    }

    /// Checks that the move can succeed, and makes the target accept it.
    async fn offer<'a>(&mut self, outgoing: &'a Outgoing) -> Result<(Target<'a>, ClusterServer), Failure> {
        let name = &outgoing.target;
        // An earlier move may have left slots frozen.
        self.follow_record().await?;
        let map = self.cell.fetch(Freshness::Confirmed(name)).await?;
        let own = self.cell.routes.borrow().open.clone();
        if self.shard.is_adopted {
            return Err(Failure::Refused(ADOPTED.to_owned()));
        } else if !own.covers(&outgoing.slots) {
            return Err(Failure::Refused(
                "another shard also claims some of the slots to move".to_owned(),
            ));
        }
        let record = map.record(name).cloned().unwrap_or_default();
        let master = record.master.ok_or_else(|| {
            Failure::Interrupted(format!(
                "the master of {name} is unknown: check that a cell serves it"
            ))
        })?;
        let mut server = self.connect().await?;
        let mut target = Target {
            cell: Arc::clone(&self.cell),
            outgoing,
            link: Link::connect(&self.cell, &master).await?,
            master,
        };
        let room = Room::decode(&target.ask(words("OFFER ALL")).await?);
        self.check_room(
            &mut server,
            &room,
            &(&(&outgoing.planned | &outgoing.slots) & &own),
            name,
        )
        .await?;
        let accept = format!(
            "ACCEPT {} {} {}",
            self.cell.journal(),
            outgoing.id,
            outgoing.slots
        );
        target.ask(words(accept)).await?;
        if record.slots.is_empty()
            && let Value::Bulk(dump) = server.call("FUNCTION DUMP").await?
        {
            self.session.commit_barrier().await;
            target.ask(vec!["FUNCTIONS".into(), dump]).await?;
        }
        Ok((target, server))
    }

    /// Refuses the move unless the keys of `slots` fit the target.
    async fn check_room(
        &mut self,
        server: &mut ClusterServer,
        room: &Room,
        slots: &Slots,
        target: &JournalName,
    ) -> Result<(), Failure> {
        if room.holds_all_of(server.numbers(["used_memory"]).await?[0]) {
            return Ok(());
        }
        let mut keys = server.measure(&self.session, slots, MEASURE_TIME_MAX).await?;
        // A dump is often far smaller than the memory. It stalls the server, so a key is dumped only if it decides, and only once.
        for (key, bytes) in std::mem::take(&mut keys.large) {
            if room.refusal(&keys, target).is_none() {
                break;
            }
            let share = match self.dump_shares.get(&key) {
                Some(share) => *share,
                None => server.dump_share(&self.session, &key, bytes).await?,
            };
            self.dump_shares.insert(key, share);
            keys.dump_bytes = keys.dump_bytes - bytes + (bytes as f64 * share) as u64;
        }
        room.refusal(&keys, target)
            .map_or(Ok(()), |why| Err(Failure::Refused(why)))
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
        if let Some(answered) = self.shard.unanswered.take(Delay::WaitsForKey, &given) {
            // Deleting a stream would end a blocked read with an error. The copies of a later move would wake a blocked pop.
            self.set_slots((own.clone(), Slots::default())).await?;
            let (mut answered, env) = (std::pin::pin!(answered), self.cell.env.clone());
            for _ in 0..UNBLOCK_WAIT_MAX.0 {
                if env.timeout(UNBLOCK_WAIT_MAX.1, &mut answered).await.is_ok() {
                    break;
                }
                self.server().await?;
            }
        }
        self.set_slots((own, given.clone())).await?;
        let session = Arc::clone(&self.session);
        self.server().await?.0.clear(&session, &given).await?;
        self.commit(Change::Close, |record| record.given_move().is_some())
            .await?;
        self.follow_record().await
    }
}
