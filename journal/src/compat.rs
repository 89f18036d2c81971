//! Keeps the names that earlier releases exported. New code must not use them.
//!
//! A module `in_x` holds the old names of the module `x`, which exports them again.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

#[deprecated = "use `admission`"]
pub mod append {
    pub use crate::admission::{
        AdmissionOutcome as Verdict, AdmissionState as Standing, EventKind as Happened, *,
    };
}
#[deprecated = "use `storage`"]
pub mod segment {
    pub use crate::storage::{FreeSpace as Room, *};
}

pub(crate) mod in_base {
    #[deprecated]
    pub use crate::base::BaseSpaceReport as ShelfRoom;
    #[deprecated]
    pub use crate::compaction::{
        CompactionSchedule, CompactionSchedule as Turns, CompactionState, CompactionState as Folding,
        CompactionThresholds, CompactionThresholds as FoldAfter, Offer, RetainedHistory,
        RetainedHistory as Kept, Retention,
    };
}

pub(crate) mod in_host {
    #[deprecated]
    pub use crate::catalog;
}

pub(crate) mod in_space {
    #[deprecated = "use `raft::Condition`"]
    pub mod disk_state {
        pub use crate::raft::Condition;
    }
}

pub(crate) mod in_raft {
    #[deprecated]
    pub use crate::base::commit::{BaseCheckError as BaseDoubt, BaseCommand, StreamPosition as Standpoint};
    #[deprecated]
    pub use crate::config::{MetadataStore, NodeConfig, NodeError};
    #[deprecated]
    pub use crate::copy::{JournalCopy, JournalCopy as Node, RaftService};
    #[deprecated]
    pub use crate::members::{
        Change, ChangeProgress, ChangeProgress as Changing, MEMBERS_MAX, MemberHealth,
        MemberHealth as Standing,
    };
    #[deprecated]
    pub use crate::proposal::{PendingProposal, PendingProposal as Proposed};
    #[deprecated]
    pub use crate::recover::{LogEnd, Survivor, SurvivorError, WriteRate as Pace, furthest};
    #[deprecated]
    pub use crate::repair::{Repair, RepairService};
    #[deprecated]
    pub use crate::space::quota::Usage;
}

pub(crate) mod in_server {
    use crate::config::{NodeConfig, NodeError};
    use crate::server::{NodeArguments, Placement, start};
    use redoubt_env::Env;
    use redoubt_env::net::BoxFuture;

    #[deprecated = "use `start`"]
    pub fn run(
        env: Env,
        config: NodeConfig,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, Result<(), NodeError>> {
        start(env, NodeArguments::new(config), Box::pin(stop))
    }

    #[deprecated = "use `start`"]
    pub fn run_with(
        env: Env,
        config: NodeConfig,
        named_editlog_bytes: Option<u32>,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<(), NodeError>> {
        run_placed(env, config, named_editlog_bytes, Placement::default(), stop)
    }

    #[deprecated = "use `start`"]
    pub fn run_placed(
        env: Env,
        config: NodeConfig,
        named_editlog_bytes: Option<u32>,
        placement: Placement,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<(), NodeError>> {
        let arguments = NodeArguments {
            named_editlog_bytes,
            placement,
            ..NodeArguments::new(config)
        };
        start(env, arguments, stop)
    }
}

impl crate::admission::Admission {
    #[deprecated = "use `snapshot`"]
    pub fn standing(&self) -> Option<crate::admission::AdmissionState> {
        self.snapshot()
    }
}

impl crate::compaction::Retention {
    #[deprecated = "use `history_to_keep`"]
    pub fn keeps(
        &self,
        beginning: redoubt_types::Offset,
        tail: redoubt_types::Offset,
        bases: &[redoubt_types::Base],
        now: redoubt_types::WallTime,
    ) -> crate::compaction::RetainedHistory {
        self.history_to_keep(beginning, tail, bases, now)
    }
}

impl crate::compaction::CompactionSchedule {
    #[deprecated = "use `cancel_request`"]
    pub fn nothing_to_fold(&mut self) {
        self.cancel_request()
    }
}

impl crate::config::NodeError {
    #[deprecated = "use `is_for_want_of_space`"]
    pub fn is_for_want_of_room(&self) -> bool {
        self.is_for_want_of_space()
    }
}

impl crate::copy::JournalCopy {
    #[deprecated = "use `disk_counters`"]
    pub fn tally(&self) -> crate::storage::DiskTally {
        self.disk_counters()
    }
    #[deprecated = "use `compaction_schedule`"]
    pub fn turns(&self) -> std::sync::MutexGuard<'_, crate::compaction::CompactionSchedule> {
        self.compaction_schedule()
    }
    #[deprecated = "use `want_compaction`"]
    pub fn want_fold(&self) -> Result<bool, crate::raft::ProposeError> {
        self.want_compaction()
    }
}
