//! Counts and lists what a restore did, or would do.

use super::compare::Verdict;
use crate::restore::dataset::RestoreReport;
use redoubt_rdb::KeyName;
use redoubt_types::Db;
use std::fmt;

/// The result of a restore or merge that ran to its end. Only a dry run and a merge compare all values, so only they fill the counts
/// from `created` to `equal`. Those count keys and function libraries.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The datasets that were built: one for each shard that was read.
    pub datasets: Vec<RestoreReport>,
    /// The number of restored keys.
    pub keys: u64,
    /// The number of restored function libraries.
    pub functions: u64,
    /// The number of keys and libraries that were not restored, because they already existed in the server.
    pub kept: u64,
    /// The number of keys that were skipped because they have expired.
    pub over: u64,
    /// Whether the dataset has module data that belongs to no key. No command can restore such data.
    pub lacks_module_data: bool,
    /// The target lacked these.
    pub created: u64,
    /// These had another value.
    pub replaced: u64,
    /// The saved server had deleted these.
    pub deleted: u64,
    /// These had the wanted value and expiry time already.
    pub equal: u64,
    /// These stay as they are, although the saved server had changed them, or the restored moment had another value.
    pub conflicts: u64,
    /// The number of restored users, including deleted users.
    pub users: u64,
    /// The number of restored parameters.
    pub parameters: u64,
    /// One sentence for each thing that the user should know.
    pub warnings: Vec<String>,
    /// One sentence for each thing that the user asked for and did not get.
    pub failures: Vec<String>,
}

/// Collects an [`Outcome`].
pub(super) struct Tally {
    pub(super) outcome: Outcome,
    pub(super) is_dry_run: bool,
    /// Whether every key is listed. Otherwise only conflicts are.
    pub(super) lists_all: bool,
    pub(super) list: Box<dyn Fn(String) + Send + Sync>,
}

impl Tally {
    pub(super) fn add_key(&mut self, verdict: Verdict, db: Db, name: &[u8]) {
        self.outcome.keys += u64::from(verdict == Verdict::Restored);
        if self.count(verdict) {
            self.list_line(verdict, &KeyName::new(db, name));
        }
    }

    pub(super) fn add_library(&mut self, verdict: Verdict, name: &[u8]) {
        self.outcome.functions += u64::from(verdict == Verdict::Restored);
        if self.count(verdict) {
            let name = format!("the function library {}", name.escape_ascii());
            self.list_line(verdict, &name);
        }
    }

    /// Returns whether the verdict must be listed.
    fn count(&mut self, verdict: Verdict) -> bool {
        let outcome = &mut self.outcome;
        match verdict {
            Verdict::Restored => {}
            Verdict::Expired => outcome.over += 1,
            Verdict::Equal => outcome.equal += 1,
            Verdict::Kept => outcome.kept += 1,
            Verdict::Created => outcome.created += 1,
            Verdict::Replaced => outcome.replaced += 1,
            Verdict::Deleted => outcome.deleted += 1,
            Verdict::MaybeMoved | Verdict::Conflict => outcome.conflicts += 1,
            Verdict::Rewritten => {
                outcome.kept += 1;
                outcome.conflicts += 1;
            }
        }
        self.lists_all
            || matches!(
                verdict,
                Verdict::MaybeMoved | Verdict::Rewritten | Verdict::Conflict
            )
    }

    fn list_line(&self, verdict: Verdict, name: &dyn fmt::Display) {
        let (done, planned, remark) = match verdict {
            Verdict::Restored => ("restored", "would restore", ""),
            Verdict::Expired => ("left out", "would leave out", ", which has expired"),
            Verdict::Equal => ("left", "would leave", ", which is equal"),
            Verdict::Kept => ("kept", "would keep", ""),
            Verdict::Created => ("created", "would create", ""),
            Verdict::Replaced => ("replaced", "would replace", ""),
            Verdict::Deleted => ("deleted", "would delete", ""),
            Verdict::MaybeMoved => (
                "conflict: kept",
                "conflict: would keep",
                ", which the saved server has either deleted or moved to another shard: delete it yourself if it must go",
            ),
            Verdict::Rewritten => (
                "conflict: kept",
                "conflict: would keep",
                ", which was written since that moment",
            ),
            Verdict::Conflict => (
                "conflict: kept",
                "conflict: would keep",
                ", which has changed on both sides",
            ),
        };
        let verb = if self.is_dry_run { planned } else { done };
        (self.list)(format!("{verb} {name}{remark}"));
    }
}
