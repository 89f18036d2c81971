//! Decides whether a replay may repair a fault by itself now, and says why not (H36). This module is pure.
//!
//! The clients were told the master's data, so a repair keeps that data. But a master can also be deposed, damaged or tampered with. So a
//! repair needs the [`Situation`] to pass before the master forks, and again before the journal changes. It needs a [`Comparison`] that
//! confirms the fault and bounds its size. And the [`Pace`] must allow it.

#[cfg(test)]
mod tests;

use crate::compact::notes::Claim;
use redoubt_env::backoff;
use redoubt_resp::rewrite_key::RIGHTS;
use redoubt_types::warning::{Topic, Warning, rough_duration};
use redoubt_types::{BootTime, ReplId, RunId};
use std::time::Duration;

/// The most keys in which a repair may change the journal.
const KEYS_MAX: usize = 1000;
/// A fork needs memory for the pages that change meanwhile. This part of the dataset must fit.
pub(super) const FORK_DIVISOR: u64 = 4;
/// The first pause after a repair, or after an attempt that has failed.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(3600);
const MIB: u64 = 1024 * 1024;

/// Why a replay does not repair a fault by itself. Each text continues a sentence after "because".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("no replay that reaches a serving master has confirmed the fault with a scratch server")]
    Unconfirmed,
    #[error("the server that the replay reaches is not the master of the current epoch")]
    NotCurrent,
    #[error("the scratch server is {scratch}, and the master is {master}")]
    OtherServer { scratch: String, master: String },
    #[error("the scratch server has the module {0}, which the master lacks or has in an older version")]
    OtherModule(String),
    #[error("a fork of the master needs {} MiB of memory, and only {} MiB are free", .needed.div_ceil(MIB), .free / MIB)]
    NoRoomForFork { needed: u64, free: u64 },
    #[error("slots move to or from this shard")]
    SlotsMove,
    #[error("the dataset has an unknown type")]
    UnknownType,
    #[error("the master differs from the journal in more than {KEYS_MAX} keys")]
    ManyKeys,
    #[error("the master's function libraries differ from the journal's")]
    Functions,
    #[error("the journal's values can't be saved first: {0}")]
    Unsaved(String),
    #[error("the master refuses the script that rewrites a key: {0}")]
    Refused(String),
    #[error("such a fault has come back after a repair, so the replay pauses for {}", rough_duration(*.0))]
    Repeats(Duration),
    #[error("its last attempt has failed: {0}")]
    Failed(String),
}

impl Obstacle {
    /// Returns the warning for the verdict. `user` is the replay's `replica-user`.
    pub(super) fn warning(&self, user: Option<&str>) -> Warning {
        let remedy = match self {
            Obstacle::Unconfirmed => {
                "If a master serves, run the latest redoubt-replay in its cell, with `compact = \"on\"` and with free memory for a copy of \
                 the dataset."
            }
            Obstacle::OtherServer { .. } | Obstacle::OtherModule(_) => {
                "Set `redis-server` and `redis-module` of redoubt-replay to the master's program and modules, and restart the replay."
            }
            Obstacle::NoRoomForFork { .. } => "Free that memory on the master's host.",
            Obstacle::SlotsMove => "Wait until the move has ended.",
            Obstacle::ManyKeys | Obstacle::Functions => {
                "Check that nobody has changed the master's server directly, before you keep its data."
            }
            Obstacle::Unsaved(_) => {
                "Make the `aside-dir` of redoubt-replay a directory that it can write, with space for those values."
            }
            Obstacle::Refused(_) => &format!(
                "If the replay's user lacks a right, send `ACL SETUSER {} {RIGHTS}` to each cell's server.",
                user.unwrap_or("default")
            ),
            Obstacle::Repeats(_) => {
                "Change the client or script that writes the keys of that fault, because the server replicates its command wrongly."
            }
            Obstacle::NotCurrent | Obstacle::UnknownType | Obstacle::Failed(_) => {
                "If the fault stays, follow its own remedy."
            }
        };
        let cause = format!("the journal is not repaired automatically, because {self}");
        Warning::new(Topic::Setting, cause, remedy)
    }
}

/// The facts about the journal, its master and the scratch server at one moment.
#[derive(Clone, Debug)]
pub(super) struct Situation {
    /// The process that the current epoch's session names, and the journal's newest replid. It is `None` between two sessions.
    pub(super) serving: Option<(RunId, ReplId)>,
    /// The process and the replid of the server that the replay reaches, if that server is a master.
    pub(super) reached: Option<(RunId, ReplId)>,
    /// The replid of the master's RDB, once the master has forked.
    pub(super) forked: Option<ReplId>,
    /// The product and version of each server.
    pub(super) master: String,
    pub(super) scratch: String,
    /// A module of the scratch server that the master lacks. A scratch server that lacks a module does not start.
    pub(super) extra_module: Option<String>,
    pub(super) dataset_bytes: u64,
    pub(super) free_bytes: Option<u64>,
    pub(super) slots_move: bool,
}

impl Situation {
    pub(super) fn check(self) -> Result<(), Obstacle> {
        let is_current = |(_, replid): (RunId, ReplId)| self.forked.is_none_or(|forked| forked == replid);
        let needed = self.dataset_bytes / FORK_DIVISOR;
        if self.serving != self.reached || !self.serving.is_some_and(is_current) {
            Err(Obstacle::NotCurrent)
        } else if self.scratch != self.master {
            let (scratch, master) = (self.scratch, self.master);
            Err(Obstacle::OtherServer { scratch, master })
        } else if let Some(module) = self.extra_module {
            Err(Obstacle::OtherModule(module))
        } else if self.slots_move {
            Err(Obstacle::SlotsMove)
        } else if let Some(free) = self
            .free_bytes
            .filter(|free| *free < needed && self.forked.is_none())
        {
            Err(Obstacle::NoRoomForFork { needed, free })
        } else {
            Ok(())
        }
    }
}

/// The result of comparing the master with a scratch server that has skipped the failed commands.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Comparison {
    /// Whether a command has failed on an earlier scratch server, and on this one.
    pub(super) expects_failure: bool,
    pub(super) has_failure: bool,
    pub(super) has_unknown_type: bool,
    pub(super) differs: bool,
    pub(super) differing_keys: usize,
    pub(super) has_other_functions: bool,
}

/// The way to repair a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Plan {
    /// The master equals the journal.
    Nothing,
    BaseFromMaster,
    RewriteKeys,
}

impl Comparison {
    /// The limits hold for a base too, because one failed command would otherwise let an emptied master replace the whole dataset.
    pub(super) fn plan(self) -> Result<Plan, Obstacle> {
        if self.expects_failure && !self.has_failure {
            Err(Obstacle::Unconfirmed)
        } else if self.has_unknown_type {
            Err(Obstacle::UnknownType)
        } else if self.differing_keys > KEYS_MAX {
            Err(Obstacle::ManyKeys)
        } else if self.has_other_functions || (self.differs && self.differing_keys == 0) {
            Err(Obstacle::Functions)
        } else if self.has_failure {
            Ok(Plan::BaseFromMaster)
        } else if self.differs {
            Ok(Plan::RewriteKeys)
        } else {
            Ok(Plan::Nothing)
        }
    }
}

/// Spaces the attempts to repair one kind of fault, so that the master does not fork all the time.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The repairs in a row, and the length and the end of the pause after the last one.
    repairs: u32,
    pause: Option<(Duration, BootTime)>,
    /// The forks that the present fault has cost in vain.
    wasted_forks: u32,
    /// The obstacle of the last attempt at the present fault, and the time of the next attempt.
    obstacle: Option<(Obstacle, BootTime)>,
}

impl Pace {
    /// Returns why no attempt may begin at `now`.
    pub(super) fn check(&self, now: BootTime) -> Result<(), Obstacle> {
        match (&self.obstacle, self.pause) {
            (Some((obstacle, until)), _) if now < *until => Err(obstacle.clone()),
            (_, Some((pause, until))) if now < until => Err(Obstacle::Repeats(pause)),
            _ => Ok(()),
        }
    }

    pub(super) fn has_obstacle(&self) -> bool {
        self.obstacle.is_some()
    }

    /// Records a repair that ran from `began` to `now`. The pause doubles, unless such faults have stayed away for the longest pause.
    pub(super) fn record_repair(&mut self, began: BootTime, now: BootTime) {
        if self
            .pause
            .is_some_and(|(_, until)| began.since(until) > PAUSE_MAX)
        {
            self.repairs = 0;
        }
        let pause = backoff(PAUSE_MIN.max(now.since(began)), PAUSE_MAX, self.repairs);
        (self.repairs, self.pause) = (self.repairs.saturating_add(1), Some((pause, now.plus(pause))));
        self.end_fault();
    }

    /// Records an attempt that has met `obstacle`. Only an attempt for which the master `has_forked` makes the next pause longer.
    pub(super) fn record_obstacle(&mut self, obstacle: Obstacle, has_forked: bool, now: BootTime) {
        let doublings = if has_forked { self.wasted_forks } else { 0 };
        self.wasted_forks = self.wasted_forks.saturating_add(has_forked.into());
        self.obstacle = Some((obstacle, now.plus(backoff(PAUSE_MIN, PAUSE_MAX, doublings))));
    }

    /// Records that the fault is gone, so that its obstacle does not delay the repair of another fault.
    pub(super) fn end_fault(&mut self) {
        (self.wasted_forks, self.obstacle) = (0, None);
    }
}

/// Whether a replay leaves a failed command to one of the `others`. Each claim comes with the id of its replay's process.
///
/// Two repairs at once are as safe as two compactions. This rule only saves the master a fork.
pub(super) fn yields(own: (Claim, u64), others: &[(Claim, u64)]) -> bool {
    others
        .iter()
        .any(|other| other.0 >= Claim::Offers && *other > own)
}
