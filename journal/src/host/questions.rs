//! Keeps an administrator's question for a shard's master, and then the answer, while the administrator waits.

use redoubt_env::Env;
use redoubt_proto::v1::{MasterAnswer, MasterQuestion};
use redoubt_types::JournalName;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

/// A master asks for questions all the time, except while it answers one.
const TAKE_WAIT_MAX: Duration = Duration::from_secs(3);

enum Stage {
    Asked(MasterQuestion),
    Taken,
    Answered(MasterAnswer),
}

/// The open questions, by journal and id.
#[derive(Default)]
pub(crate) struct Questions(watch::Sender<BTreeMap<(JournalName, u64), Stage>>);

/// Removes a question when it is dropped.
struct Asker<'a>(&'a Questions, (JournalName, u64));

impl Drop for Asker<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|open| drop(open.remove(&self.1)));
    }
}

impl Questions {
    /// Returns `None` if no master takes the question. Otherwise waits for the answer without a time limit.
    pub(crate) async fn ask(
        &self,
        env: &Env,
        journal: &JournalName,
        question: MasterQuestion,
    ) -> Option<MasterAnswer> {
        let asker = Asker(self, (journal.clone(), env.random_nonzero()));
        let (key, mut open) = (&asker.1, self.0.subscribe());
        self.0
            .send_modify(|open| drop(open.insert(key.clone(), Stage::Asked(question))));
        let taken = open.wait_for(|open| !matches!(open.get(key), Some(Stage::Asked(_))));
        env.timeout(TAKE_WAIT_MAX, taken).await.ok()?.ok()?;
        loop {
            if let Some(Stage::Answered(answer)) = open.borrow_and_update().get(key) {
                return Some(answer.clone());
            }
            open.changed().await.ok()?;
        }
    }

    /// Waits for a question that no master has taken yet.
    pub(crate) async fn take(&self, journal: &JournalName) -> Option<(u64, MasterQuestion)> {
        let (mut changes, mut taken) = (self.0.subscribe(), None);
        loop {
            self.0.send_if_modified(|open| {
                taken = open.iter_mut().find_map(|((of, id), stage)| match stage {
                    Stage::Asked(question) if of == journal => {
                        let question = std::mem::take(question);
                        *stage = Stage::Taken;
                        Some((*id, question))
                    }
                    _ => None,
                });
                taken.is_some()
            });
            if taken.is_some() {
                return taken;
            }
            changes.changed().await.ok()?;
        }
    }

    pub(crate) fn answer(&self, journal: &JournalName, id: u64, answer: MasterAnswer) {
        self.0.send_modify(|open| {
            if let Some(stage) = open.get_mut(&(journal.clone(), id)) {
                *stage = Stage::Answered(answer);
            }
        });
    }
}
