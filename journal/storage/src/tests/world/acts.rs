//! Performs each action of a test history on a node's storage.

use super::super::repair::record_positions;
use super::*;
use redoubt_types::{ClusterId, ReplId};

impl Simulation {
    pub(super) fn act(&mut self, act: &Action) -> Check {
        match act {
            Action::Append { sizes, new_term } => {
                self.term += u64::from(*new_term);
                let first = self.log().last().map_or(0, |r| r.id.index + 1);
                let records: Vec<_> = (first..)
                    .zip(sizes)
                    .map(|(i, s)| record(self.term, i, payload(self.term, i, *s)))
                    .collect();
                self.steps.extend(records.iter().cloned().map(Step::Push));
                let done = self.track_operation(true);
                self.storage().append(records, done);
            }
            Action::Truncate { keep } => {
                let end = self.log().last().map_or(0, |r| r.id.index + 1);
                let first_removed = self.committed_end + (end - self.committed_end) * keep / 16;
                self.term += 1;
                self.steps.push(Step::Truncate(first_removed));
                let done = self.track_operation(true);
                self.storage().truncate_after(first_removed.checked_sub(1), done);
            }
            Action::Vote => {
                self.term += 1;
                let vote = Vote {
                    term: self.term,
                    node: 3,
                    committed: self.term.is_multiple_of(2),
                };
                self.vote.values.push(Some(vote));
                let done = self.track_operation(false);
                self.storage().save_vote(vote, done);
            }
            Action::Identity => self.save_new_identity(),
            Action::Commit { upto } => self.commit(*upto),
            Action::ProcessBatch => {
                self.storage().turn();
                self.collect_completions()?;
            }
            Action::Idle => self.complete_and_mark()?,
            Action::Read => self.compare_reads()?,
            Action::Kill => {
                self.restart_disk(true)?;
                self.crash()?;
            }
            Action::PowerCut { seed } => {
                self.seed ^= seed;
                self.restart_disk(false)?;
                self.crash()?;
            }
            Action::PowerOffAfter { calls, kill } => {
                self.kill_when_off = *kill;
                self.node.files.power_off_after(*calls);
            }
            Action::Fail { nth, fault, kill } => self.fail(*nth, *fault, *kill),
            Action::Full { free } => {
                self.full = true;
                let used = self.node.files.used_space();
                self.node.files.set_capacity(Some(used + free));
                self.node.files.set_crowded(true);
            }
            Action::Close => self.close()?,
            Action::Rot { record, byte } => self.corrupt_record(*record, *byte)?,
            Action::Merge => self.merge()?,
            Action::RollEarly => self.storage().roll_early(),
            Action::Trim { upto, at_a_file } => self.trim(*upto, *at_a_file),
            Action::RemoveTrimmed => self.remove_trimmed()?,
            // A failure here only means that no spare file is made.
            Action::MakeSpare => {
                drop(self.storage().make_spare_step());
                self.new_faults();
            }
        }
        Ok(())
    }

    fn close(&mut self) -> Check {
        let done = self.track_operation(true);
        self.storage().close(done);
        while self.storage().turn() > 0 {}
        // On a full disk, the log closes without writing its last mark, which records how far the log is committed. So the next start may
        // find an older committed end (H8).
        let faults = self.node.files.failures().split_off(self.faults_seen);
        if self.full || faults.iter().any(|(_, fault)| *fault != Fault::Io) {
            self.pending.last_mut().unwrap().committed_end = 0;
        }
        self.collect_completions()?;
        if self.is_healthy() {
            self.crash()?;
        }
        Ok(())
    }

    fn save_new_identity(&mut self) {
        let versions = self.identity.as_mut().unwrap();
        let number = versions.values.len() as u8;
        let mut identity = versions.values[versions.newest()].clone();
        identity.cluster = Some(ClusterMembershipSeed {
            cluster: ClusterId::new([number; 16]),
            replid: ReplId::from_random([number; 20]),
            members: Vec::new(),
        });
        versions.values.push(identity.clone());
        let done = self.track_operation(false);
        self.storage().save_identity(identity, done);
    }

    fn commit(&mut self, upto: u64) {
        let mut acked = self.base.clone();
        self.steps[..self.acked_steps]
            .iter()
            .for_each(|s| s.apply(&mut acked));
        // Do not commit records that a later, unacknowledged truncation removes.
        let log = self.log();
        let common = acked.iter().zip(&log).take_while(|(a, b)| a == b).count() as u64;
        let end = self.committed_end + common.saturating_sub(self.committed_end) * upto / 16;
        if let Some(last) = end.checked_sub(1).and_then(|i| log.get(i as usize)) {
            self.committed_end = end;
            self.storage().save_committed(last.id);
        }
    }

    fn trim(&mut self, upto: u64, at_a_file: bool) {
        let first = self.trims.values[self.trims.newest()];
        let mut next = first + self.committed_end.saturating_sub(first) * upto / 16;
        if at_a_file {
            let starts = self.storage().starts().into_iter();
            next = starts.filter(|start| *start <= next).max().unwrap_or(0);
        }
        if next <= first {
            return;
        }
        let last = self.log()[next as usize - 1].id;
        self.trims.values.push(next);
        let done = self.track_operation(false);
        self.storage()
            .trim_through(last, next.to_le_bytes().to_vec(), done);
    }

    fn remove_trimmed(&mut self) -> Check {
        let before = self.node.paths("editlog").len();
        let removed = self.storage().remove_trimmed();
        let left = self.node.paths("editlog").len();
        self.removed += before - left;
        check!(
            left <= before,
            "{removed} were removed, and of {before} files {left} are left"
        );
        Ok(())
    }

    /// Completes all submitted operations, and lets the storage write a mark, which records how far the log is committed.
    fn complete_and_mark(&mut self) -> Check {
        while self.storage().turn() > 0 {}
        self.storage().idle();
        self.collect_completions()?;
        if self.is_healthy() {
            self.committed_floor = self.committed_end;
        }
        Ok(())
    }

    fn merge(&mut self) -> Check {
        let files = |node: &Node| (node.paths("editlog").len(), node.paths("contents").len());
        let (before, tables) = files(&self.node);
        match self.storage().merge(&mut |_| true) {
            Merging::Nothing => {}
            Merging::Done { files: merged, .. } => {
                let (left, tables_left) = files(&self.node);
                // On a full disk, the removal of the original files may fail.
                let is_removal = |(call, _): &(Call, Fault)| matches!(call, Call::Remove | Call::Rename);
                let (removals, faults): (Vec<_>, Vec<_>) =
                    self.new_faults().into_iter().partition(is_removal);
                self.check_faults_are_harmless(&faults)?;
                check!(
                    left < before + 2 - merged || self.full || !removals.is_empty(),
                    "{merged} of {before} files became {left}"
                );
                self.merges += 1;
                self.merged_again += usize::from(tables_left <= tables);
            }
            Merging::NotNow(why) => {
                let off = self.node.files.is_off();
                if off || self.storage().failed().borrow().is_none() {
                    let may_fail = self.full || off || self.storage().rot().borrow().is_some();
                    check!(!self.new_faults().is_empty() || may_fail, "not merged: {why}");
                }
            }
        }
        Ok(())
    }

    fn corrupt_record(&mut self, record: usize, byte: u64) -> Check {
        self.complete_and_mark()?;
        if !self.is_healthy() {
            return Ok(());
        }
        self.storage = None;
        self.node.metadata = Arc::default();
        let places = record_positions(&self.node);
        // Skip the last record, because its corruption looks like a torn write.
        if let Some((_, before)) = places.split_last()
            && let Some((editlog, offset, header)) = before.get(record % before.len().max(1))
        {
            let location = self.node.location(*editlog);
            let before = self.node.bytes(&location.path);
            let at = location.file_offset(*offset);
            // The file may end in the middle of a torn record, so choose only among the bytes that the file holds.
            let bytes_in_file = header.span().min(before.len() as u64 - at);
            self.corrupted_file = Some((location.path.to_path_buf(), before));
            self.node
                .files
                .flip_bit(&location.path, at + byte % bytes_in_file, 3);
        }
        self.crash()
    }
}
