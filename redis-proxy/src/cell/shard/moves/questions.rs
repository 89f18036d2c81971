//! Answers an administrator's questions, and protects leftovers.
//!
//! A *leftover* is a key in a slot that the shard neither owns nor moves. A move deletes its own copies before it ends. So a leftover comes
//! from a recovery or a stock migration, and may be the only copy of its key (S20).

use super::{ADOPTED, Mover, RETRY_PAUSE};
use crate::cell::shard::session::Job;
use crate::cell::shard::{Failure, ShardCell};
use redoubt_client::printable;
use redoubt_shards::{Answer, Question, Slots, SlowSlot, slot_of};
use redoubt_types::Epoch;
use redoubt_types::limits::RPC_DEADLINE;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// How long the master measures keys for a plan.
const MEASURE_TIME_MAX: Duration = Duration::from_secs(2);
/// The pause of a batch consists of the servers' work, and of about this many round trips to a quorum.
const PAUSE_WORK: Duration = Duration::from_millis(50);
const PAUSE_ROUND_TRIPS: u32 = 8;
/// The memory of a large key that two servers dump and restore in a second.
const LARGE_BYTES_PER_SECOND: f64 = 50e6;
const SLOW_SLOTS_MAX: usize = 5;

/// Passes each question to the mover, and its answer to the leader, for ever.
pub(in crate::cell::shard) async fn relay_questions(
    cell: &ShardCell,
    epoch: Epoch,
    jobs: &mpsc::Sender<Job>,
) {
    let mut answer = None;
    loop {
        let asked = cell.client.next_question(epoch, answer.take(), 2 * RPC_DEADLINE);
        match asked.await {
            Ok(Some((id, question))) => {
                let (sender, answered) = oneshot::channel();
                // A full queue drops the job, and with it the sender.
                drop(jobs.try_send(Job::Question(question, sender)));
                let busy = |_| Err("the shard's master is busy with a move: try again".to_owned());
                answer = Some((id, answered.await.unwrap_or_else(busy)));
            }
            Ok(None) => {}
            Err(_) => cell.env.sleep(5 * RETRY_PAUSE).await,
        }
    }
}

impl Mover {
    pub(super) async fn answer(&mut self, question: Question) -> Result<Answer, Failure> {
        match question {
            _ if self.shard.is_adopted => Err(Failure::Refused(ADOPTED.to_owned())),
            _ if self.record()?.is_moving() => Err(Failure::Refused(
                "the shard is busy with a move of slots: try again".to_owned(),
            )),
            Question::Measure(slots) => self.estimate_pauses(&slots).await,
            Question::ListLeftovers => self.discard(&Slots::default()).await,
            Question::Discard(slots) => self.discard(&slots).await,
        }
    }

    async fn estimate_pauses(&self, slots: &Slots) -> Result<Answer, Failure> {
        let (env, mut answer) = (&self.cell.env, Answer::default());
        let began = env.now();
        self.cell.read_own_record().await?;
        answer.pause = PAUSE_WORK + PAUSE_ROUND_TRIPS * env.now().since(began);
        let (slots, mut server) = (slots & &self.record()?.slots, self.connect().await?);
        let found = server.measure(&self.session, &slots, MEASURE_TIME_MAX).await;
        let found = found.map_err(|failure| Failure::Interrupted(failure.to_string()))?;
        (answer.keys, answer.measured_keys) = (found.keys, found.measured_keys);
        let mut large_slots = BTreeMap::<u16, u64>::new();
        for (key, bytes) in found.large {
            *large_slots.entry(slot_of(&key)).or_default() += bytes;
        }
        for (slot, bytes) in large_slots {
            let mut slow = SlowSlot::default();
            (slow.slot, slow.bytes) = (slot, bytes);
            slow.pause = answer.pause + Duration::from_secs_f64(bytes as f64 / LARGE_BYTES_PER_SECOND);
            answer.slow_slots.push(slow);
        }
        answer.slow_slots.sort_by_key(|slow| Reverse(slow.bytes));
        answer.slow_slots.truncate(SLOW_SLOTS_MAX);
        Ok(answer)
    }

    /// Deletes the leftovers in `slots`, and lists the leftovers that remain.
    async fn discard(&mut self, slots: &Slots) -> Result<Answer, Failure> {
        // Slots with two owners are in the record, although the server does not have them.
        let (foreign, session) = (&Slots::all() - &self.record()?.slots, self.session.clone());
        self.open_to_proxy(&foreign).await?;
        let server = self.server().await?.0;
        server.clear(&session, &(slots & &foreign)).await?;
        let (counts, mut answer) = (server.counts(&foreign).await?, Answer::default());
        answer.leftover_slots = counts.iter().map(|(slot, _)| *slot).collect();
        answer.leftover_keys = counts.iter().map(|(_, count)| count).sum();
        self.follow_record().await.map(|()| answer)
    }

    /// Refuses a move into slots that have leftovers, because that move would mix them with its copies, or delete them.
    pub(super) async fn check_no_leftovers(&mut self, slots: &Slots) -> Result<(), Failure> {
        self.open_to_proxy(slots).await?;
        let server = self.server().await?.0;
        let counts = server.counts(slots).await?;
        let Some((slot, _)) = counts.first() else {
            return Ok(());
        };
        let example = server.keys(&[*slot], 1).await?.concat();
        let example = printable(&String::from_utf8_lossy(&example));
        let count: u64 = counts.iter().map(|(_, count)| count).sum();
        Err(self.leftovers(&format!(
            "in the slots to move, the target shard already has leftover keys ({count}, such as \"{example:.60}\" in slot {slot})"
        )))
    }

    /// Returns the refusal for the leftovers that `finding` describes.
    pub(super) fn leftovers(&self, finding: &str) -> Failure {
        let journal = self.cell.journal();
        Failure::Refused(format!(
            "{finding}. They may exist nowhere else: save them with `redoubt export --journal {journal} FILE`, and then run \
             `redoubt shards discard {journal}`"
        ))
    }

    /// Marks other shards' slots as importing. Otherwise Redis 8 hides their keys.
    async fn open_to_proxy(&mut self, slots: &Slots) -> Result<(), Failure> {
        let own = self.cell.routes.borrow().server_slots().0;
        let importing = slots - &own;
        self.set_slots((own, importing)).await
    }
}
