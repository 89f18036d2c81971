//! Runs the background tasks of a node's copy of a journal. A task holds a strong reference to the copy only while the task works, so a
//! sleeping task does not keep the copy open.

use super::JournalCopy;
use crate::base::ReadBaseError;
use crate::members::addresses::ProbeHistory;
use crate::raft::consensus::RaftRole;
use crate::warnings::failing_loop;
use redoubt_env::Retry;
use redoubt_types::limits::BASE_CHUNK_BYTES;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often a node checks whether it lacks the journal's base.
const CHECK_BASES_EVERY: Duration = Duration::from_secs(1);
/// A node checks its history at least this many times within the retention's age, even while the journal is quiet.
const CHECKS_PER_RETENTION: u32 = 16;
/// The bounds of the pause that follows from `CHECKS_PER_RETENTION`.
const CHECK_BASES_PAUSE_MAX: Duration = Duration::from_secs(3600);
const CHECK_BASES_PAUSE_MIN: Duration = Duration::from_millis(100);
/// How often a node checks its free space.
const CHECK_SPACE_EVERY: Duration = Duration::from_secs(1);
/// How often a node checks whether the membership has its current address.
const CHECK_ADDRESS_EVERY: Duration = Duration::from_millis(500);

impl JournalCopy {
    /// Hands over the leadership whenever the disk's condition requires it, for as long as the copy lives.
    pub(super) async fn watch_disk_condition(copy: Weak<JournalCopy>) {
        while let Some(copy) = copy.upgrade() {
            let pause = copy.transfer.check_disk().await;
            copy.pause_upkeep(pause).await;
        }
    }

    /// Fetches and repairs bases and trims the log, for as long as the copy lives.
    pub(super) async fn maintain_bases(copy: Weak<JournalCopy>) {
        let mut retry = None;
        while let Some(copy) = copy.upgrade() {
            let result = copy.check_and_trim_bases().await;
            let longest = copy.config().retention.effective_age() / CHECKS_PER_RETENTION;
            let longest = longest.clamp(CHECK_BASES_PAUSE_MIN, CHECK_BASES_PAUSE_MAX);
            let env = copy.env().clone();
            let pause = copy.pause_after(result, &mut retry, CHECK_BASES_EVERY);
            let _in_time = env.timeout(longest, pause).await;
        }
    }

    /// Rereads all bases periodically, for as long as the copy lives. This finds damage while other nodes still have intact copies.
    pub(super) async fn scrub_bases(copy: Weak<JournalCopy>) {
        while let Some(held) = copy.upgrade() {
            let (env, every) = (held.env().clone(), held.config().storage.scrub_every);
            let chunks_per_second =
                (held.config().storage.scrub_bytes_per_second / BASE_CHUNK_BYTES as u64).max(1);
            let pause = Duration::from_secs(1) / u32::try_from(chunks_per_second).unwrap_or(u32::MAX);
            drop(held);
            // Sleep for a random time between half the interval and the whole interval, so that a node's journals do not all read at once.
            env.sleep(every - every / 2048 * (env.random_nonzero() % 1024) as u32)
                .await;
            let bases = copy.upgrade().map(|copy| copy.bases().held().borrow().clone());
            for base in bases.unwrap_or_default() {
                for at in (0..base.bytes).step_by(BASE_CHUNK_BYTES) {
                    let Some(copy) = copy.upgrade() else { return };
                    // The read itself records any damage. Skip a base that has been removed.
                    if let Err(ReadBaseError::NotHeld(_)) = copy.read_base(base.name, at).await {
                        break;
                    }
                    drop(copy);
                    env.sleep(pause).await;
                }
            }
        }
    }

    /// Checks the free space periodically, for as long as the copy lives.
    pub(super) async fn watch_free_space(copy: Weak<JournalCopy>) {
        let mut retry = None;
        while let Some(copy) = copy.upgrade() {
            let result = copy.space.check_free_space().await;
            let result =
                result.map_err(|why| format!("can't compute how much disk space the next base needs: {why}"));
            copy.pause_after(result, &mut retry, CHECK_SPACE_EVERY).await;
        }
    }

    /// Keeps the members' addresses up to date for as long as the copy lives.
    pub(super) async fn track_addresses(copy: Weak<JournalCopy>) {
        let mut history = None;
        while let Some(copy) = copy.upgrade() {
            let history = history.get_or_insert_with(|| ProbeHistory::new(copy.env.now()));
            copy.addresses.check_addresses(history).await;
            // Check often until Raft runs. If the node's directory was copied from another node, the node must detect that before it can
            // stand for election.
            let pause = if copy.consensus.raft().is_ok() {
                CHECK_ADDRESS_EVERY
            } else {
                CHECK_ADDRESS_EVERY / 10
            };
            copy.pause_upkeep(pause).await;
        }
    }

    async fn check_and_trim_bases(&self) -> Result<(), String> {
        self.trimmer.record_time();
        let fetched = self.fetcher.fetch_base().await;
        let repaired = match &fetched {
            Err(why) if !redoubt_env::planted::on("h19_trims_without_the_base") => Err(format!(
                "this node lacks the journal's base, and can't fetch it: {why}"
            )),
            _ => self.fetcher.repair_bases().await,
        };
        // A learner may hold a base from an earlier round, and lack the bases before it.
        if fetched.is_ok() || self.consensus.role() == RaftRole::Learner {
            match self.history.complete(&self.fetcher).await {
                Ok(true) => {}
                postponed => return repaired.and(postponed.map(drop)),
            }
        }
        // Trim even if fetching or repairing has failed, because trimming may remove the cause. A base that can't be repaired may be
        // obsolete. An obsolete base may also occupy the space that the journal's current base needs.
        self.trimmer.trim_below_bases().await?;
        repaired
    }

    /// Records the result of a background task's round, and pauses the task. A task that fails goes on even while the journal is quiet.
    async fn pause_after(
        self: Arc<Self>,
        result: Result<(), String>,
        retry: &mut Option<Retry>,
        pause: Duration,
    ) {
        let Err(why) = result else {
            *retry = None;
            return self.pause_upkeep(pause).await;
        };
        let (env, journal) = (self.env().clone(), self.journal());
        let remedy = format!(
            "Start the nodes that are down. Make {} writable for the user of redoubt-journal, and free space on its disk. \
             If no node has an intact base, restart this one with the URL of the archive in `--archive`.",
            self.config().dir.join("bases").display()
        );
        let warning = failing_loop(journal, &why, &remedy);
        retry
            .get_or_insert_with(|| env.retry())
            .failed(env.now(), warning);
        drop(self);
        env.sleep(pause).await;
    }

    /// Pauses a background task for `pause`, and then for as long as the journal is quiet. A journal is quiet when it has not changed for a
    /// few seconds. The journal named `default` is never quiet.
    async fn pause_upkeep(self: Arc<Self>, pause: Duration) {
        let (env, mut quiet) = (self.env().clone(), self.heartbeats.quiet.subscribe());
        drop(self);
        env.sleep(pause).await;
        drop(quiet.wait_for(|is_quiet| !is_quiet).await);
    }
}
