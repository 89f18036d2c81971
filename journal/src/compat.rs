//! Keeps the names that earlier releases exported. New code must not use them.
//!
//! A module `in_x` holds the old names of the module `x`, which exports them again.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

#[deprecated]
pub use crate::host::catalog;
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
    pub use crate::base::{
        BaseSpaceReport as ShelfRoom, CompactionSchedule as Turns, CompactionState as Folding,
        CompactionThresholds as FoldAfter, RetainedHistory as Kept,
    };
}

pub(crate) mod in_raft {
    #[deprecated]
    pub use crate::base::commit::{BaseCheckError as BaseDoubt, BaseCommand, StreamPosition as Standpoint};
    #[deprecated]
    pub use crate::raft::{
        ChangeProgress as Changing, JournalCopy as Node, MemberHealth as Standing,
        PendingProposal as Proposed,
    };
    #[deprecated]
    pub use crate::recover::{LogEnd, Survivor, SurvivorError, WriteRate as Pace, furthest};
    #[deprecated]
    pub use crate::repair::{Repair, RepairService};
    #[deprecated]
    pub use crate::space::disk_state::Condition;
    #[deprecated]
    pub use crate::space::quota::Usage;
}

pub(crate) mod in_server {
    use crate::raft::{NodeConfig, NodeError};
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

impl crate::base::Retention {
    #[deprecated = "use `history_to_keep`"]
    pub fn keeps(
        &self,
        beginning: redoubt_types::Offset,
        tail: redoubt_types::Offset,
        bases: &[redoubt_types::Base],
        now: redoubt_types::WallTime,
    ) -> crate::base::RetainedHistory {
        self.history_to_keep(beginning, tail, bases, now)
    }
}

impl crate::base::CompactionSchedule {
    #[deprecated = "use `cancel_request`"]
    pub fn nothing_to_fold(&mut self) {
        self.cancel_request()
    }
}

impl crate::raft::NodeError {
    #[deprecated = "use `is_for_want_of_space`"]
    pub fn is_for_want_of_room(&self) -> bool {
        self.is_for_want_of_space()
    }
}

impl crate::raft::JournalCopy {
    #[deprecated = "use `disk_counters`"]
    pub fn tally(&self) -> crate::storage::DiskTally {
        self.disk_counters()
    }
    #[deprecated = "use `compaction_schedule`"]
    pub fn turns(&self) -> std::sync::MutexGuard<'_, crate::base::CompactionSchedule> {
        self.compaction_schedule()
    }
    #[deprecated = "use `want_compaction`"]
    pub fn want_fold(&self) -> Result<bool, crate::raft::ProposeError> {
        self.want_compaction()
    }
}
