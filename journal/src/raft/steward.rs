//! Runs a node's background checks. It hands over the leadership when the disk is slow or short of space, refuses data that doesn't fit,
//! and maintains the bases.

use super::condition::Condition;
use super::config::ProposeError;
use super::node::{Node, Raft};
use crate::append::Command;
use crate::base::ReadBaseError;
use crate::catalog::CatalogChange;
use openraft::async_runtime::WatchReceiver;
use redoubt_types::limits::BASE_CHUNK_BYTES;
use std::sync::Weak;
use std::time::Duration;

/// How often a node checks its own condition.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How often a node checks whether it lacks the journal's base.
const LOOK_AT_BASES_EVERY: Duration = Duration::from_secs(1);
/// The pause after an attempt to hand over the leadership, which gives the next leader time to appear.
const REST: Duration = Duration::from_secs(5);

impl Node {
    /// The condition of this node's disk.
    pub fn condition(&self) -> Condition {
        Condition::of(&self.storage)
    }

    /// Checks that there is space for data, as far as this leader of `term` knows (H4).
    ///
    /// # Errors
    /// [`ProposeError::NoRoom`] when no majority has space, and [`ProposeError::OverQuota`] at the disk quota.
    pub(super) fn admits_data(&self, raft: &Raft, term: u64) -> Result<(), ProposeError> {
        self.usage().admits_data()?;
        let me = (self.identity().node.get(), self.condition());
        let now = self.env().now();
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let configs = metrics.membership_config.membership().get_joint_config();
        match self.conditions.board().has_room(me, term, configs, now) {
            true => Ok(()),
            false => Err(ProposeError::NoRoom),
        }
    }

    /// Checks that there is space for `command`, as far as this leader of `term` knows (H4).
    ///
    /// # Errors
    /// [`ProposeError::NoRoom`] when there is none. An append also fails at the disk quota.
    pub(super) fn admits_command(
        &self,
        command: &Command,
        raft: &Raft,
        term: u64,
    ) -> Result<(), ProposeError> {
        let mine = self.condition();
        let has_room = match command {
            Command::Append(entry) => {
                self.usage().at(entry.start).admits_data()?;
                return self.admits_data(raft, term);
            }
            // Both commands free disk space.
            Command::Base(_) | Command::Catalog(CatalogChange::Delete(_)) => {
                mine < Condition::Full || self.storage.has_last_room(0)
            }
            _ if mine == Condition::Full => false,
            _ => {
                let metrics = raft.metrics();
                let metrics = metrics.borrow_watched();
                let configs = metrics.membership_config.membership().get_joint_config();
                let me = (self.identity().node.get(), mine);
                self.conditions.board().takes_control(me, configs)
            }
        };
        has_room.then_some(()).ok_or(ProposeError::NoRoom)
    }

    /// Hands over the leadership whenever the disk's condition requires it, for as long as the node lives.
    pub(super) async fn look_after(node: Weak<Node>) {
        while let Some(node) = node.upgrade() {
            let rest = node.look().await;
            node.rest(rest).await;
        }
    }

    /// Fetches and repairs bases and trims the log, for as long as the node lives.
    pub(super) async fn keep_bases(node: Weak<Node>) {
        let mut told = String::new();
        while let Some(node) = node.upgrade() {
            match node.look_at_bases().await {
                Ok(()) => told.clear(),
                // Log each reason once, rather than each attempt.
                Err(why) if why != told => {
                    tracing::warn!("{why}");
                    told = why;
                }
                Err(_) => {}
            }
            if told.is_empty() {
                node.rest(LOOK_AT_BASES_EVERY).await;
                continue;
            }
            let env = node.env().clone();
            drop(node);
            env.sleep(LOOK_AT_BASES_EVERY).await;
        }
    }

    /// Rereads all bases periodically, for as long as the node lives. This finds damage while other nodes still have intact copies.
    pub(super) async fn scrub_bases(node: Weak<Node>) {
        while let Some(held) = node.upgrade() {
            let (env, every) = (held.env().clone(), held.config().storage.scrub_every);
            let chunks_per_second =
                (held.config().storage.scrub_bytes_per_second / BASE_CHUNK_BYTES as u64).max(1);
            let pause = Duration::from_secs(1) / u32::try_from(chunks_per_second).unwrap_or(u32::MAX);
            drop(held);
            // Sleep between half and all of the interval, at random, so that a node's journals do not all read at once.
            env.sleep(every - every / 2048 * (env.random_nonzero() % 1024) as u32)
                .await;
            let bases = node.upgrade().map(|node| node.bases().held().borrow().clone());
            for base in bases.unwrap_or_default() {
                for at in (0..base.bytes).step_by(BASE_CHUNK_BYTES) {
                    let Some(node) = node.upgrade() else { return };
                    // The read itself records any damage. Skip a base that has been removed.
                    if let Err(ReadBaseError::NotHeld(_)) = node.read_base(base.name, at).await {
                        break;
                    }
                    drop(node);
                    env.sleep(pause).await;
                }
            }
        }
    }

    async fn look_at_bases(&self) -> Result<(), String> {
        let fetched = self.fetch_base().await;
        let mended = match &fetched {
            Err(why) if !redoubt_env::planted::on("h19_trims_without_the_base") => Err(format!(
                "the journal's base is not here, and no other node gave it: {why}"
            )),
            _ => self.mend_bases().await,
        };
        // Trim even after a failure. An obsolete base may be the one that can't be repaired, or may take the space that the journal's base
        // needs.
        self.trim_what_bases_cover().await?;
        mended
    }

    async fn look(&self) -> Duration {
        let condition = self.condition();
        if condition == Condition::Well {
            return LOOK_EVERY;
        }
        let now = self.env().now();
        let well = |id| self.conditions.board().is_well(id, now);
        let Some(to) = self.most_advanced_follower(well) else {
            return LOOK_EVERY;
        };
        tracing::warn!(?condition, "this node's disk does not let it lead well");
        self.hand_over_to(to).await;
        REST
    }
}
