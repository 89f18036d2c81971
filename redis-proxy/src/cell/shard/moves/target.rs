//! Performs the target's side of a move.

use super::measure::RESTORE_BYTES;
use super::room::{Room, appendable_bytes};
use super::{ADOPTED, Mover, RETRY_PAUSE};
use crate::cell::shard::Failure;
use crate::cell::shard::link::{Link, broken};
use crate::cell::shard::server::{ClusterServer, Command, words};
use crate::session::limits::JOURNAL_DEADLINE;
use crate::session::limits::WALL_WAIT_MAX;
use bytes::Bytes;
use redoubt_client::Freshness;
use redoubt_env::planted;
use redoubt_shards::{Change, Incoming, Outcome, Slots, slot_of};
use redoubt_types::warning::{Topic, Warning, rough_duration};
use redoubt_types::{JournalName, WallTime};
use std::sync::Arc;
use std::time::Duration;

/// How long the source may be silent before and after Accept.
const OFFER_SILENCE_MAX: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(90);
/// How long a copy waits for a compaction that frees some of the disk quota. The source waits longer for the answer.
const COMPACTION_WAIT_MAX: Duration = Duration::from_secs(25);
/// The target asks for its journal's space again after this many bytes, because clients write too.
const UNCHECKED_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The lowest limit that a server can have for its input, and the bytes that it may read beside an argument.
const INPUT_LIMIT_MIN: usize = 1024 * 1024;
const INPUT_MARGIN_BYTES: usize = 64 * 1024;

fn invalid() -> Failure {
    Failure::Refused("the source shard sent an invalid message: a bug or a version mismatch".to_owned())
}

fn parse_accept(message: &[Bytes]) -> Option<Incoming> {
    let ["ACCEPT", source, id, slots] =
        Vec::from_iter(message.iter().flat_map(|part| std::str::from_utf8(part)))[..]
    else {
        return None;
    };
    Some(Incoming {
        id: id.parse().ok()?,
        source: JournalName::parse(source).ok()?,
        slots: slots.parse().ok()?,
    })
}

/// Returns the commands that store the copies of a `KEYS` message. All keys must be in `slots`.
fn restores(parts: &[Bytes], slots: &Slots) -> Option<Vec<Command>> {
    let restore = |parts: &[Bytes]| match parts {
        [key, ..] if !slots.contains(slot_of(key)) => None,
        [key, _, dump] if dump.is_empty() => Some(vec!["UNLINK".into(), key.clone()]),
        [_, _, _] => Some([&["RESTORE".into()], parts, &["REPLACE".into(), "ABSTTL".into()]].concat()),
        _ => None,
    };
    parts.chunks(3).map(restore).collect()
}

/// Returns the server's free memory if it has a limit, and the number of keys that it has evicted.
async fn memory(server: &mut ClusterServer) -> Result<(Option<u64>, u64), Failure> {
    let fields = [
        "maxmemory",
        "used_memory",
        "mem_not_counted_for_evict",
        "evicted_keys",
    ];
    let [limit, used, exempt, evicted] = server.numbers(fields).await?;
    let free = (limit > 0).then(|| (limit + exempt).saturating_sub(used));
    Ok((free, evicted))
}

/// Refuses an argument at which the server would close the connection, because that would end the session.
async fn check_length(server: &mut ClusterServer, bytes: usize) -> Result<(), Failure> {
    let needed = bytes + INPUT_MARGIN_BYTES;
    for name in ["proto-max-bulk-len", "client-query-buffer-limit"] {
        if needed > INPUT_LIMIT_MIN
            && let Ok(limit) = server.parameter(name).await?.parse::<usize>()
            && limit < needed
        {
            return Err(Failure::Refused(format!(
                "a key is too large for the target's server: raise its {name} to at least {needed} bytes"
            )));
        }
    }
    Ok(())
}

impl Mover {
    /// Stores a source's copies, until the link fails or the source has decided.
    pub(super) async fn receive(&mut self, link: &mut Link, wants_all_limits: bool) -> Result<(), Failure> {
        let received = self.accept(link, wants_all_limits).await;
        let (name, failure) = match received {
            Ok(()) | Err(Failure::Server(_)) => return received,
            Err(failure) if failure.is_refusal() => ("REFUSED", failure),
            Err(failure) => ("INTERRUPTED", failure),
        };
        // The source drops the move even without this answer.
        drop(link.send(&[name.into(), failure.to_string().into()]).await);
        Ok(())
    }

    async fn accept(&mut self, link: &mut Link, wants_all_limits: bool) -> Result<(), Failure> {
        let is_busy = || Failure::Interrupted("the target shard is busy with another move".to_owned());
        if self.shard.is_adopted {
            return Err(Failure::Refused(ADOPTED.to_owned()));
        } else if self.record()?.is_moving() {
            return Err(is_busy());
        }
        let mut server = self.connect().await?;
        let (free, evicted_before) = memory(&mut server).await?;
        let [backlog_size, backlog_bytes, dataset_bytes] = server
            .numbers(["repl_backlog_size", "repl_backlog_histlen", "used_memory_dataset"])
            .await?;
        let (space, mut room) = (self.cell.client.space(JOURNAL_DEADLINE).await?, Room::default());
        (room.memory, room.backlog) = (free, Some(backlog_size.saturating_sub(backlog_bytes)));
        let limits = room.with_space(space, dataset_bytes).encode();
        let limits = &limits[..if wants_all_limits { limits.len() } else { 1 }];
        link.send(&[&["OK".into()], limits].concat()).await?;
        let message = self.cell.env.timeout(OFFER_SILENCE_MAX, link.receive()).await;
        let message = message.map_err(broken)??;
        let incoming = parse_accept(&message).ok_or_else(invalid)?;
        if !planted::on("s20_leftovers_are_deleted") {
            self.check_no_leftovers(&incoming.slots).await?;
        }
        self.commit(Change::Accept(incoming.clone()), |record| !record.is_moving())
            .await?;
        if self.record()?.incoming.as_ref() != Some(&incoming) {
            return Err(is_busy());
        }
        self.follow_record().await?;
        let watch = self.watch_keys(&mut server, Slots::default()).await?;
        let mut unchecked_bytes = appendable_bytes(space).min(UNCHECKED_BYTES_MAX);
        loop {
            link.send(&["OK".into()]).await?;
            let Some(message) = self.next_message(link, &incoming).await? else {
                return Ok(());
            };
            let bytes = message
                .iter()
                .map(|part| part.len() as u64 + RESTORE_BYTES / 3)
                .sum();
            unchecked_bytes = match unchecked_bytes.checked_sub(bytes) {
                Some(left) => left,
                None => self.wait_for_space(bytes).await?.min(UNCHECKED_BYTES_MAX),
            };
            self.store(&mut server, &message, &incoming.slots).await?;
            if !planted::on("s09_target_ignores_lost_copies") {
                watch.check_not_flushed()?;
                if memory(&mut server).await?.1 != evicted_before {
                    return Err(Failure::Refused(
                        "the target shard's server is evicting keys: raise its maxmemory".to_owned(),
                    ));
                }
            }
        }
    }

    /// Waits until `bytes` fit the journal's disk quota, because no client could write at that quota. Returns the bytes that fit after them.
    async fn wait_for_space(&self, bytes: u64) -> Result<u64, Failure> {
        let (env, journal) = (&self.cell.env, self.cell.journal());
        let until = env.now().plus(COMPACTION_WAIT_MAX);
        loop {
            let space = self.cell.client.space(JOURNAL_DEADLINE).await?;
            match appendable_bytes(space).checked_sub(bytes) {
                Some(left) => return Ok(left),
                None if env.now() < until => env.sleep(RETRY_PAUSE).await,
                None => {
                    return Err(Failure::Interrupted(format!(
                        "the target shard's disk quota is nearly used up: run `redoubt compact --journal {journal}`, or raise the quota"
                    )));
                }
            }
        }
    }

    /// Returns `None` once the source has decided.
    async fn next_message(&self, link: &mut Link, incoming: &Incoming) -> Result<Option<Command>, Failure> {
        let mut routes = self.cell.routes.subscribe();
        let decided = routes.wait_for(|routes| {
            let source = routes.map().record(&incoming.source);
            let is_recent = source.is_some_and(|source| source.revision >= incoming.id);
            is_recent && routes.map().outcome(&routes.own, incoming) != Outcome::Undecided
        });
        tokio::select! {
            biased;
            _ = decided => Ok(None),
            message = self.cell.env.timeout(SILENCE_MAX, link.receive()) => Ok(Some(message.map_err(broken)??).filter(|message| message[0] != "GIVEN")),
        }
    }

    /// Does the work of one message, and waits for the commit.
    async fn store(
        &self,
        server: &mut ClusterServer,
        message: &[Bytes],
        slots: &Slots,
    ) -> Result<(), Failure> {
        match (&message[0][..], &message[1..]) {
            (b"FUNCTIONS", [dump]) => {
                let mut restore = words("FUNCTION RESTORE");
                restore.extend([dump.clone(), "REPLACE".into()]);
                server.call_all(&[restore]).await?;
                self.session.commit_barrier().await;
                Ok(())
            }
            (b"CLEAR", [cleared]) => {
                let cleared: Slots = String::from_utf8_lossy(cleared).parse().map_err(|_| invalid())?;
                server.clear(&self.session, &(&cleared & slots)).await
            }
            (b"KEYS", parts) => {
                check_length(server, parts.iter().map(Bytes::len).max().unwrap_or(0)).await?;
                // The server holds each dump in its input and in its backlog, beside the value.
                let bytes = parts.iter().map(Bytes::len).sum::<usize>() as u64;
                if memory(server).await?.0.is_some_and(|free| free < 3 * bytes) {
                    return Err(Failure::Refused(
                        "the keys don't fit in the target server's memory: raise its maxmemory".to_owned(),
                    ));
                }
                let commands = restores(parts, slots).ok_or_else(invalid)?;
                let restored = commands.iter().filter(|command| command[0] == "RESTORE");
                let keys = restored.map(|command| Bytes::copy_from_slice(&command[1]));
                self.shard.guard(|guard| guard.copies.extend(keys));
                let stored = server.call_on_keys(&self.session, commands, bytes).await;
                if !matches!(stored, Err(Failure::Server(_))) {
                    self.session.commit_barrier().await;
                    self.shard.guard(|guard| guard.copies.clear());
                }
                stored.map(drop)
            }
            _ => Err(invalid()),
        }
    }

    /// Closes a move's link, so that no late copy arrives (S12).
    pub(super) fn close_link(&self, link: Option<Link>) {
        if let Some(mut link) = link
            && planted::on("s12_link_outlives_its_move")
        {
            let late = Mover::new(
                Arc::clone(&self.session),
                Arc::clone(&self.shard),
                Default::default(),
            );
            std::mem::forget(self.cell.env.spawn(async move {
                let message = link.receive().await?;
                late.store(&mut late.connect().await?, &message, &Slots::all())
                    .await
            }));
        }
    }

    /// Waits until this host's clock has passed the time of the freeze (S14). No shard serves the slots meanwhile.
    async fn wait_for_clock(&self, incoming: &Incoming, frozen_at: WallTime) {
        let env = &self.cell.env;
        let (until, mut retry) = (env.now().plus(WALL_WAIT_MAX), env.retry());
        loop {
            let behind = frozen_at.since(env.wall());
            if behind.is_zero() || env.now() >= until {
                return;
            }
            let cause = format!(
                "the slots that move here from {} stay closed for up to 30 s, because this cell's clock is {} behind that shard's",
                incoming.source,
                rough_duration(behind)
            );
            let remedy = "Run NTP on the hosts of both shards, for example with `timedatectl set-ntp true`.";
            retry.failed(env.now(), Warning::new(Topic::Refusals, cause, remedy));
            // NTP may set the clock forwards or backwards meanwhile.
            env.sleep(behind.min(RETRY_PAUSE)).await;
        }
    }

    /// Takes or abandons the incoming move, if its source has decided.
    pub(super) async fn settle_incoming(&mut self) -> Result<(), Failure> {
        let Some(incoming) = self.record()?.incoming else {
            return Ok(());
        };
        let mut map = self.cell.fetch(Freshness::Confirmed(&incoming.source)).await?;
        if map.record(&incoming.source).is_none() {
            // Only this request proves that a journal does not exist.
            map = self.cell.fetch(Freshness::AllConfirmed).await?;
        }
        let change = match map.outcome(self.cell.journal(), &incoming) {
            Outcome::Undecided if !planted::on("s11_target_gives_up_alone") => return Ok(()),
            Outcome::Given(generation, frozen_at) => {
                self.pause_at("pause_before_take").await;
                if !planted::on("s14_takes_at_once") {
                    self.wait_for_clock(&incoming, frozen_at).await;
                }
                tracing::info!(slots = %incoming.slots, from = %incoming.source, "took over the slots from the other shard");
                Change::Take(generation)
            }
            Outcome::Undecided | Outcome::Dropped => {
                // A closed move looks like a dropped move. An earlier Take may have been committed although its request failed.
                if self.cell.read_own_record().await?.incoming.as_ref() != Some(&incoming) {
                    return Ok(());
                }
                // If the source's journal is gone, these copies are the last ones.
                if map.record(&incoming.source).is_some() {
                    self.follow_record().await?;
                    let session = Arc::clone(&self.session);
                    self.server().await?.0.clear(&session, &incoming.slots).await?;
                }
                Change::Abandon
            }
        };
        self.commit(change, |record| record.incoming.as_ref() == Some(&incoming))
            .await
    }
}
