//! Holds the state that a replay keeps from one compaction to the next.

use super::evidence::{Content, Evidence, Stamp};
use super::notes::Notes;
use crate::config::CompactionConfig;
use crate::master::Shared;
use crate::scratch::RdbContent;
use redoubt_env::blocking::lock;
use redoubt_types::{BootTime, HolderId};
use std::sync::{Arc, Mutex, MutexGuard};

/// This replay's knowledge of its cell's standby.
#[derive(Default)]
pub(super) struct Standby {
    /// The standby is qualified while it has this stamp.
    pub(super) qualified: Option<Stamp>,
    /// Whether its last RDB showed that only a scratch server can make a base.
    pub(super) needs_scratch: bool,
    /// When the replay last gave it a full sync in order to qualify it.
    pub(super) reloaded_at: Option<BootTime>,
}

/// A replay that may compact.
pub(super) struct Compactor {
    pub(super) shared: Arc<Shared>,
    pub(super) config: CompactionConfig,
    pub(super) notes: Notes,
    standby: Mutex<Standby>,
}

impl Compactor {
    pub(super) fn new(shared: Arc<Shared>, config: CompactionConfig, holder: HolderId) -> Self {
        Compactor {
            shared,
            config,
            notes: Notes::new(holder),
            standby: Mutex::default(),
        }
    }

    /// Never hold the guard across an await.
    pub(super) fn standby(&self) -> MutexGuard<'_, Standby> {
        lock(&self.standby)
    }

    /// Whether a server with this stamp is qualified.
    pub(super) fn qualifies(&self, stamp: Option<&Stamp>) -> bool {
        let is_known = stamp.is_some() && self.standby().qualified.as_ref() == stamp;
        is_known || redoubt_env::planted::on("h19_every_standby_is_qualified")
    }

    /// Describes the RDB of a server that had `stamp` when it forked.
    pub(super) fn evidence(&self, rdb: &RdbContent, stamp: Option<&Stamp>) -> Evidence {
        Evidence {
            content: Content::of(rdb),
            is_qualified: self.qualifies(stamp),
        }
    }
}
