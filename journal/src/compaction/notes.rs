//! Passes notes between the replays of a journal, which can't reach each other. The leader keeps the notes in memory, and never reads them.

use redoubt_env::Env;
use redoubt_proto::v1::ReplayNote;
use redoubt_types::BootTime;
use redoubt_types::limits::COMPACTION_OFFER_EVERY;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

/// The largest content of a note.
pub(crate) const CONTENT_BYTES_MAX: usize = 4096;
/// The leader ignores the notes of further replays.
const NOTES_MAX: usize = 64;
/// The leader drops the note of a replay that has been silent this long.
const SILENCE_MAX: Duration = COMPACTION_OFFER_EVERY.saturating_mul(3);

/// The newest note of each replay, and the time of that replay's last request.
#[derive(Default)]
struct Board(BTreeMap<u64, (ReplayNote, BootTime)>);

impl Board {
    /// Returns whether `note` is news to the other replays. A cancelled request may arrive after its successor.
    fn post(&mut self, note: ReplayNote, now: BootTime) -> bool {
        self.0.retain(|_, (_, at)| now.since(*at) < SILENCE_MAX);
        let has_room = self.0.len() < NOTES_MAX;
        match self.0.get_mut(&note.holder) {
            Some((known, at)) if known.number >= note.number => *at = now,
            None if !has_room => {}
            _ => {
                self.0.insert(note.holder, (note, now));
                return true;
            }
        }
        false
    }

    fn others(&self, holder: u64) -> impl Iterator<Item = &ReplayNote> {
        let notes = self.0.values().map(|(note, _)| note);
        notes.filter(move |note| note.holder != holder)
    }

    /// Identifies the notes that `holder` gets. Each leader computes the same value for the same notes.
    fn version(&self, holder: u64) -> u64 {
        let part = |note: &ReplayNote| (note.holder | 1).wrapping_mul(note.number.wrapping_add(1));
        self.others(holder).map(part).fold(0, u64::wrapping_add)
    }
}

/// The notes of one journal's replays.
#[derive(Default)]
pub(crate) struct Notes(watch::Sender<Board>);

impl Notes {
    /// Stores `note`. Returns the other notes and their version, as soon as that differs from `known_version`, or after a second.
    pub(crate) async fn exchange(
        &self,
        env: &Env,
        note: ReplayNote,
        known_version: u64,
    ) -> (Vec<ReplayNote>, u64) {
        let (holder, mut changes) = (note.holder, self.0.subscribe());
        self.0.send_if_modified(|board| board.post(note, env.now()));
        let has_news = |board: &Board| board.version(holder) != known_version;
        let news = async { changes.wait_for(has_news).await.is_ok() };
        let _none = env.timeout(COMPACTION_OFFER_EVERY, news).await;
        let board = self.0.borrow();
        (board.others(holder).cloned().collect(), board.version(holder))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(holder: u64, number: u64) -> ReplayNote {
        let mut note = ReplayNote::default();
        (note.holder, note.number) = (holder, number);
        note
    }

    #[test]
    fn a_replay_gets_the_newest_note_of_each_other_running_replay() {
        let (mut board, start) = (Board::default(), BootTime::default());
        assert!(board.post(note(7, 0), start) && board.post(note(8, 1), start));
        let (own, other) = (board.version(8), board.version(7));
        assert!(board.post(note(8, 2), start));
        assert!(!board.post(note(8, 1), start.plus(SILENCE_MAX / 2)));
        assert_eq!(Vec::from_iter(board.others(7)), [&note(8, 2)]);
        assert_eq!(board.version(8), own);
        assert_ne!(board.version(7), other);

        assert!(!board.post(note(8, 2), start.plus(SILENCE_MAX)));
        assert_eq!((board.others(8).count(), board.version(8)), (0, 0));
    }

    #[test]
    fn many_replays_cannot_fill_the_memory() {
        let mut board = Board::default();
        for holder in 1..1000 {
            board.post(note(holder, 0), BootTime::default());
        }
        assert_eq!(board.others(0).count(), NOTES_MAX);
    }
}
