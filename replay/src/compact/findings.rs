//! Holds a replay's findings about writes that the stream does not reproduce, and words them for the verdict (H36). This module is pure.

use redoubt_client::Description;
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{Base, BootTime, Offset, ReplId};

pub(super) const FAILED_COMMAND: &str = "Don't restart the master, because only it has the result of that command. Run `redoubt compact \
                                         --from-master`, which loses no write. If that master's server is gone for good, run `redoubt \
                                         compact --skip-failed-commands` instead, which loses that result and names the suspect keys.";
pub(super) const MASTER_DIFFERS: &str = "Don't restart the master, because it may have the only copy of an acknowledged write. Run \
                                         `redoubt repair-keys`, which writes the master's values to the journal. To keep the journal's \
                                         values instead, run `redoubt failover`, which saves the master's dataset in a file.";
const UNCOMPARED: &str = "Mend that cause, and run `redoubt repair-keys`, which compares now. A comparison needs free memory for a copy of \
                          the dataset on the replay's host. To go without it, set `compare-master-every = \"0s\"` for redoubt-replay.";

/// A difference between the master and the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Difference {
    pub(super) address: String,
    /// The master's replid, and the offset of the comparison.
    pub(super) replid: ReplId,
    pub(super) at: Offset,
    /// Names some of the keys. A comparison of digests gives none.
    pub(super) detail: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Findings {
    /// The offset of the first command that fails, and a clause that names it.
    pub(super) failure: Option<(Offset, String)>,
    /// Why a command probably fails, as long as no scratch server has replayed the journal.
    pub(super) suspicion: Option<String>,
    pub(super) difference: Option<Difference>,
    /// Why the replay does not repair the fault by itself.
    pub(super) unrepaired: Option<Warning>,
    /// Why the master was not compared when that was due.
    pub(super) uncompared: Option<String>,
    /// Whether the master must be compared now, in order to name the keys.
    pub(super) needs_comparison: bool,
    /// When a compaction last found the master equal.
    pub(super) matched_at: Option<BootTime>,
}

impl Findings {
    /// Whether the master may have the only copy of a write.
    pub(super) fn has_fault(&self) -> bool {
        self.failure.is_some() || self.difference.is_some()
    }

    /// Records that the master equals the journal.
    pub(super) fn settle(&mut self) {
        (self.difference, self.uncompared, self.needs_comparison) = (None, None, false);
    }

    /// Forgets a failure before the base of `journal`, and a difference of a former master or from before a repair.
    pub(super) fn forget_outdated(&mut self, journal: &Description) {
        let base = journal.base.as_ref().map(Base::at);
        self.failure.take_if(|(at, _)| Some(*at) < base);
        let repaired_at = journal.base.as_ref().and_then(Base::repair).map(|it| it.at);
        self.difference
            .take_if(|it| it.replid != journal.lineage.last().replid || Some(it.at) <= repaired_at);
    }

    pub(super) fn warnings(&self) -> Vec<Warning> {
        let failure = self
            .failure
            .as_ref()
            .map(|(_, cause)| cause)
            .or(self.suspicion.as_ref());
        let failure = failure.map(|cause| Warning::new(Topic::FailedCommand, cause, FAILED_COMMAND));
        let difference = self.difference.as_ref().map(|it| {
            let detail = it.detail.as_deref().unwrap_or("the keys are not known yet");
            // The comparison's words take the journal for right, but the master's key may be an acknowledged write.
            let detail = detail.replace("exists, but should not", "is not in the journal");
            let cause = format!("at offset {} on {}, {detail}", it.at, it.address);
            Warning::new(Topic::MasterDiffers, cause, MASTER_DIFFERS)
        });
        let uncompared = self.uncompared.as_ref().map(|why| {
            let cause = format!("the master is not compared with the journal: {why}");
            Warning::new(Topic::Setting, cause, UNCOMPARED)
        });
        let unrepaired = (self.unrepaired.clone()).filter(|_| failure.is_some() || difference.is_some());
        Vec::from_iter(
            [failure, difference, unrepaired, uncompared]
                .into_iter()
                .flatten(),
        )
    }
}
