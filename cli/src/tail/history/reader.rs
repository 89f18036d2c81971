//! Reads the history of some keys from one journal.
//!
//! A shard's stream also has the copies that a move brings before the shard owns their slot, and the deletions that follow after it has
//! given the slot away. No client's write is among them (S19). So the reader leaves out a key's commands while the shard lacks its slot.

use super::line::Line;
use super::scanner::Scanner;
use crate::args::Window;
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::output;
use crate::tail::read;
use redoubt_client::{Client, Description, TailEvent, Tailer};
use redoubt_env::Env;
use redoubt_shards::{Shard, SlotRecord, slot_of};
use redoubt_types::{ClusterId, JournalName, Offset, WallTime};
use std::collections::VecDeque;

/// The journal that a line comes from.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    pub(super) journal: JournalName,
    pub(super) cluster: ClusterId,
    pub(super) is_shard: bool,
}

pub(super) struct Reader {
    env: Env,
    client: Client,
    pub(super) origin: Origin,
    /// The slot record as it was last read, if the journal is a shard.
    shard: Option<Shard>,
    window: Window,
    /// Commands before this offset are left out.
    from: Offset,
    /// The end of the bytes that were scanned.
    at: Offset,
    /// The stream of entries. It is opened at the first read, and again after its end.
    events: Option<Tailer>,
    scanner: Scanner,
    scanned: VecDeque<Line>,
    /// The time of the first entry that ends after `from`.
    pub(super) first_capture: Option<WallTime>,
    /// Whether the journal no longer has its first writes.
    pub(super) is_trimmed: bool,
}

impl Reader {
    pub(super) async fn open(
        env: &Env,
        client: Client,
        (journal, from): (&Description, Offset),
        window: Window,
        scanner: Scanner,
    ) -> Result<Self, Failure> {
        let shard = read_record(&client).await?;
        if let Some(shard) = shard.as_ref().filter(|shard| shard.record.transfers_from > from) {
            output::note(&format!(
                "# {} has forgotten its moves before offset {}: until there, a RESTORE or UNLINK may belong to a move",
                shard.journal, shard.record.transfers_from
            ));
        }
        Ok(Reader {
            env: env.clone(),
            origin: Origin {
                journal: client.journal().clone(),
                cluster: journal.cluster,
                is_shard: shard.is_some(),
            },
            client,
            shard,
            window,
            from,
            at: read::read_from(from, journal.beginning),
            events: None,
            scanner,
            scanned: VecDeque::new(),
            first_capture: None,
            is_trimmed: journal.beginning > Offset::ZERO,
        })
    }

    /// Whether the journal may have owned one of `keys` so far. Otherwise its stream need not be read.
    pub(super) fn may_have_owned(&self, keys: &[Vec<u8>]) -> bool {
        let Some(Shard { record, .. }) = &self.shard else {
            return true;
        };
        let has_moved = |slot| {
            record
                .transfers
                .iter()
                .any(|transfer| transfer.slots.contains(slot))
        };
        let mut slots = keys.iter().map(|key| slot_of(key));
        slots.any(|slot| may_own(record, slot, self.from) || has_moved(slot))
    }

    /// Returns the next line. Without `follow`, it returns `None` at the journal's tail, and a later call continues from there.
    pub(super) async fn next(&mut self, follow: bool) -> Result<Option<Line>, Failure> {
        loop {
            while let Some(mut line) = self.scanned.pop_front() {
                self.remove_foreign_keys(&mut line).await?;
                if !line.keys.is_empty() {
                    return Ok(Some(line));
                }
            }
            let events = self
                .events
                .get_or_insert_with(|| self.client.tail(self.at, follow));
            let entry = match read::next_event(&self.env, &self.client, events, follow).await? {
                TailEvent::Entry(entry) => entry,
                TailEvent::Lineage(_) | TailEvent::Mark { .. } => continue,
                TailEvent::End => break,
            };
            self.at = entry.start.advance(entry.bytes.len() as u64);
            if self.at > self.from {
                self.first_capture.get_or_insert(entry.captured);
            }
            if self.window.until.is_some_and(|until| entry.captured > until) {
                break;
            }
            let mut lines = self
                .scanner
                .scan(&entry)
                .map_err(|e| Failure::failed(e.to_string()))?;
            lines.retain(|line| line.offset >= self.from && Some(line.captured) >= self.window.since);
            self.scanned.extend(lines);
        }
        self.events = None;
        Ok(None)
    }

    /// Removes the keys whose slots the shard did not own at the line's command.
    async fn remove_foreign_keys(&mut self, line: &mut Line) -> Result<(), Failure> {
        // A slot may have moved since the record was read. A record that is read after the command has all transfers before it.
        if self.shard.as_ref().is_some_and(|shard| shard.tail <= line.offset)
            && let Some(newer) = read_record(&self.client).await?
        {
            self.shard = Some(newer);
        }
        if let Some(shard) = &self.shard {
            let at = line.offset;
            line.keys.retain(|key| may_own(&shard.record, slot_of(key), at));
        }
        Ok(())
    }
}

async fn read_record(client: &Client) -> Result<Option<Shard>, Failure> {
    let shard = client.shard(REQUEST_TIMEOUT).await;
    shard.map_err(|error| {
        let failure = Failure::from(redoubt_dataset::Error::from(error));
        failure.with_message(format!("can't read the slots of {}: {failure}", client.journal()))
    })
}

/// Whether the shard owned `slot` at the command that begins at `at`, or the record no longer knows.
fn may_own(record: &SlotRecord, slot: u16, at: Offset) -> bool {
    at < record.transfers_from || record.slots_at(at).contains(slot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_shards::{Slots, Transfer};

    #[test]
    fn a_shard_owns_a_slot_from_its_take_until_its_give() {
        let transfer = |offset| Transfer {
            offset: Offset::new(offset),
            slots: Slots::from_iter([5_u16]),
            generation_before: 1,
        };
        let record = SlotRecord {
            transfers: vec![transfer(100), transfer(200)],
            transfers_from: Offset::new(10),
            ..Default::default()
        };
        let owned = [9, 10, 99, 100, 199, 200].map(|at| may_own(&record, 5, Offset::new(at)));
        assert_eq!(owned, [true, false, false, true, true, false]);
        assert!(!may_own(&record, 6, Offset::new(150)));
    }
}
