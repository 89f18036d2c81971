//! Exchanges notes with the journal's other replays, through the leader. A cell's server usually listens only on loopback. So each replay
//! reads its own server, and only the summary of that RDB travels.
//!
//! The compacting replay writes a [`Request`] into its note. Another replay, the *witness*, writes an [`Answer`]. A note is JSON, and a
//! replay ignores a note that it can't read.

use super::evidence::Evidence;
use crate::config::{NOTE_KEPT_FOR, NOTES_PAUSE};
use crate::master::Shared;
use bytes::Bytes;
use redoubt_client::ReplayNotes;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, HolderId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tokio::sync::watch;

/// One replay's message to the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) offer: Option<Offer>,
    pub(super) request: Option<Request>,
    /// The id of another replay's request, and this replay's answer.
    pub(super) answer: Option<(u64, Answer)>,
    /// Whether the offered master is due for its comparison, so that it comes before the standbys.
    #[serde(default)]
    is_due: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) claim: Option<Claim>,
}

/// A replay's part in the repair of a failed command. The strongest claim comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Claim {
    /// The replay does not reach the master, or only suspects such a command.
    Reports,
    /// Its last attempt has met an obstacle.
    Hindered,
    Offers,
    Repairs,
}

/// The server that a replay would read as a witness. The best offer comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Offer {
    /// The standby was qualified at its last comparison.
    QualifiedStandby,
    Standby,
    Master,
}

/// Asks a witness to read its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) id: u64,
    /// The id of the witness's process.
    pub(super) witness: u64,
    pub(super) step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    /// The witness says whether its server could fork now.
    Prepare,
    /// The server forks as soon as it has reached this offset.
    Fork(u64),
    /// The server's data was right.
    Matches,
    /// The server's data differed from the journal.
    Differs,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The server can't fork before its running child has ended.
    Busy,
    Ready,
    Forked(Fork),
    Read(Fork, Evidence),
    Failed(String),
}

/// The process and the place in the stream that an RDB comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fork {
    pub(super) run_id: String,
    pub(super) replid: String,
    pub(super) at: u64,
}

/// The other replays' notes, by the id of each process.
pub(super) type Others = BTreeMap<u64, Note>;

/// This replay's note, and those of the others.
pub(super) struct Notes {
    pub(super) holder: HolderId,
    own: watch::Sender<Note>,
    pub(super) others: watch::Sender<Others>,
}

impl Notes {
    pub(super) fn new(holder: HolderId) -> Self {
        Notes {
            holder,
            own: watch::Sender::default(),
            others: watch::Sender::default(),
        }
    }

    /// Changes this replay's note.
    pub(super) fn write(&self, change: impl FnOnce(&mut Note)) {
        self.own.send_if_modified(|note| {
            let before = note.clone();
            change(note);
            *note != before
        });
    }

    /// Returns the other replays' offers, the best first.
    pub(super) fn offers(&self) -> Vec<(Offer, u64)> {
        let others = self.others.borrow();
        let offers = others.iter().map(|(holder, note)| Some((note.offer?, *holder)));
        let mut offers = Vec::from_iter(offers.flatten());
        offers.sort();
        offers
    }

    /// Returns the other replays' claims, each with the id of its process.
    pub(super) fn claims(&self) -> Vec<(Claim, u64)> {
        let others = self.others.borrow();
        Vec::from_iter(
            others
                .iter()
                .filter_map(|(holder, note)| Some((note.claim?, *holder))),
        )
    }

    /// Whether the replay `holder` asks for a comparison of its master.
    pub(super) fn is_due(&self, holder: u64) -> bool {
        self.others.borrow().get(&holder).is_some_and(|note| note.is_due)
    }

    /// Whether this replay asks for a comparison of its master.
    pub(super) fn awaits_comparison(&self) -> bool {
        self.own.borrow().is_due
    }

    /// Asks for that comparison or stops asking. Returns whether this replay has asked before.
    pub(super) fn ask_for_comparison(&self, is_due: bool) -> bool {
        let was_due = self.awaits_comparison();
        self.write(|note| note.is_due = is_due);
        was_due
    }

    /// Sends this replay's note and fetches the others, for ever. The offers to compact report a leader that can't be reached.
    pub(super) async fn exchange(&self, shared: &Shared) {
        let (env, mut own) = (&shared.env, self.own.subscribe());
        let (mut known, mut heard) = (ReplayNotes::default(), BTreeMap::<u64, (Note, BootTime)>::new());
        let mut number = 0;
        loop {
            let (content, has_claim) = {
                let note = own.borrow_and_update();
                number += u64::from(note.has_changed());
                (
                    Bytes::from(serde_json::to_vec(&*note).unwrap_or_default()),
                    note.claim.is_some(),
                )
            };
            let exchange = async {
                // A single cell has nobody to compare with. But the leader lists no standby that has ended at a failed command.
                if (shared.upstreams().len() > 1 || has_claim)
                    && let Ok(notes) = (shared.client)
                        .exchange_notes(self.holder, (number, &content), &known, RPC_DEADLINE)
                        .await
                {
                    return Some(notes);
                }
                env.sleep(NOTES_PAUSE).await;
                None
            };
            let fetched = tokio::select! {
                biased;
                fetched = exchange => fetched,
                _ = own.changed() => {
                    own.mark_changed();
                    None
                }
            };
            if let Some(notes) = fetched {
                for (holder, content) in &notes.notes {
                    let note = serde_json::from_slice(content).unwrap_or_default();
                    heard.insert(holder.get(), (note, env.now()));
                }
                known = notes;
            }
            heard.retain(|_, (_, at)| env.now().since(*at) < NOTE_KEPT_FOR);
            let others = Others::from_iter(heard.iter().map(|(holder, (note, _))| (*holder, note.clone())));
            if *self.others.borrow() != others {
                self.others.send_replace(others);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_of_this_release_stays_readable() {
        let text = r#"{"offer":"QualifiedStandby","request":{"id":1,"witness":2,"step":{"Fork":3}},"later":0,"answer":[4,{"Read":[
            {"run_id":"a","replid":"b","at":5},{"is_qualified":true,"content":
            {"server":"redis 7.0.15","digest_version":1,"meaning":"c","keys":6,"functions":7,"module_data":"d"}}]}]}"#;
        let note: Note = serde_json::from_str(text).unwrap();
        assert_eq!(note.offer, Some(Offer::QualifiedStandby));
        assert_eq!(note.request.map(|request| request.step), Some(Step::Fork(3)));
        assert!(matches!(note.answer, Some((4, Answer::Read(Fork { at: 5, .. }, it))) if it.is_qualified));
    }
}
