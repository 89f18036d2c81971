//! Asks the shards' masters about their keys: for the pauses of a plan, and for leftovers.

use crate::{Dataset, Error, Move, check};
use redoubt_shards::{Answer, Question, SlotMap, Slots};
use redoubt_types::JournalName;
use std::time::Duration;

/// A master measures for two seconds. A plan does not wait long for more.
const MEASURE_DEADLINE: Duration = Duration::from_secs(10);

impl Dataset {
    /// Returns the pauses that `source` expects for its moves in `plan`.
    ///
    /// # Errors
    /// When no cell serves the shard, or its master does not answer.
    pub async fn expected_pauses(
        &self,
        map: &SlotMap,
        plan: &[Move],
        source: &JournalName,
    ) -> Result<Answer, Error> {
        let shard = check::shard(map, source)?;
        if !self.is_served(shard).await? {
            return Err(Error::Unavailable(format!("no cell serves {source}")));
        }
        let moves = plan.iter().filter(|planned| planned.source == *source);
        let question = Question::Measure(moves.map(|planned| &planned.slots).collect());
        Ok(self.client(shard).ask_master(&question, MEASURE_DEADLINE).await?)
    }

    /// Returns the keys that a shard has in the slots of other shards.
    ///
    /// # Errors
    /// When the journal is no shard, a slot has two owners or none, or the master does not answer.
    pub async fn leftovers(&self, journal: &JournalName) -> Result<Answer, Error> {
        self.ask(journal, Question::ListLeftovers).await
    }

    /// Deletes a shard's leftovers in `slots`.
    ///
    /// # Errors
    /// The same as for [`Dataset::leftovers`].
    pub async fn discard(&self, journal: &JournalName, slots: &Slots) -> Result<(), Error> {
        let remaining = self
            .ask(journal, Question::Discard(slots.clone()))
            .await?
            .leftover_slots;
        match &remaining & slots {
            kept if kept.is_empty() => Ok(()),
            kept => Err(Error::Unavailable(format!(
                "{journal} still has leftover keys in the slots {kept}, which it does not own: repeat the command"
            ))),
        }
    }

    async fn ask(&self, journal: &JournalName, question: Question) -> Result<Answer, Error> {
        // The keys in a slot without an owner are no leftovers: an assignment brings them back.
        let map = self.sound_map().await?;
        let shard = check::shard(&map, journal)?;
        if !self.is_source(shard).await? {
            return Err(self.mirror_refusal());
        }
        Ok(self.client(shard).ask_master(&question, self.patience).await?)
    }
}
