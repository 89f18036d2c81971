//! Processes one batch of operations: performs each on disk, and decides when it completes.

use super::{Done, Op, WriteQueue, WriterState};
use crate::files::log_end::END;
use crate::files::metadata;
use crate::files::retry_when_full::retry_while;
use crate::files::vote_and_identity::{IDENTITY, VOTE, encode_identity, encode_vote};
use crate::log::writer::Writer;
use crate::mutex::lock;
use crate::record::error::Failure;
use crate::record::types::LogId;
use std::sync::atomic::Ordering;

type Completion = (Done, Result<(), Failure>);

/// Performs `ops` and makes them durable. Returns their callbacks and results, in order.
pub(super) fn process_ops(core: &WriteQueue, io: &mut Option<WriterState>, ops: Vec<Op>) -> Vec<Completion> {
    let mut run = BatchRun {
        core,
        waiting: Vec::new(),
        completions: Vec::new(),
        number: 0,
    };
    for op in ops {
        run.perform(io, op);
    }
    if let Some(open) = io.as_mut() {
        run.flush_and_complete(&mut open.writer);
    }
    run.completions
}

/// A batch in progress.
struct BatchRun<'a> {
    core: &'a WriteQueue,
    /// The callbacks that wait for the next sync.
    waiting: Vec<Done>,
    completions: Vec<Completion>,
    /// The cache's sequence number of the last record that was passed to the writer.
    number: u64,
}

impl BatchRun<'_> {
    fn perform(&mut self, slot: &mut Option<WriterState>, op: Op) {
        let failed = self.core.failed.borrow().clone();
        let op = match op {
            // Close even after a failure, because the process may continue and the background work must end.
            Op::Close(done) if slot.is_none() || failed.is_some() => return self.close(slot, done),
            op => op,
        };
        let (Some(io), None) = (slot.as_mut(), &failed) else {
            let failure = failed.unwrap_or_else(|| self.core.closed());
            if let Some(done) = op.into_callback() {
                self.completions.push((done, Err(failure)));
            }
            return;
        };
        match op {
            Op::Append {
                records,
                last_number,
                done,
            } => {
                self.waiting.push(done);
                for record in &records {
                    if let Err(failure) = io.writer.append(record) {
                        return self.fail(failure);
                    }
                    if io.writer.batch_bytes() >= self.core.options.batch_bytes
                        && let Err(failure) = io.writer.flush()
                    {
                        return self.fail(failure);
                    }
                }
                self.number = last_number;
            }
            Op::Truncate { first_removed, done } => {
                io.writer.truncate(first_removed);
                self.waiting.push(done);
            }
            Op::Trim { trimmed, state, done } => {
                let (core, number) = (self.core, self.number);
                self.run_between_syncs(io, done, |io| trim(core, io, number, trimmed, &state));
            }
            Op::RollEarly => {
                if let Err(failure) = io.writer.roll_early() {
                    self.fail(failure);
                }
            }
            Op::SetRollRule(rule) => io.writer.set_roll_rule(rule),
            Op::Committed { end } => io.writer.set_committed(end),
            Op::PutMetadata { key, value } => {
                if let Err(error) = io.metadata.put(&key, &value) {
                    tracing::warn!(%error, "can't write the metadata cache: the node rebuilds the missing entries from the log");
                }
            }
            Op::RemoveMetadata { key } => {
                if let Err(error) = io.metadata.remove(&key) {
                    tracing::warn!(%error, "can't write the metadata cache: obsolete entries stay on disk");
                }
            }
            Op::RemoveMetadataRange { from, to } => metadata::remove_between(&*io.metadata, &from, &to),
            Op::Vote(vote, done) => {
                let vote = encode_vote(Some(vote));
                self.run_between_syncs(io, done, |io| io.writer.slot_timer().time(|| io.vote.save(&vote)));
            }
            Op::Identity(identity, done) => {
                self.run_between_syncs(io, done, |io| io.identity.save(&encode_identity(&identity)));
            }
            Op::CheckSlots(callback) => match repair_slots(io) {
                Ok(repaired) => callback(repaired),
                Err(failure) => self.fail(failure),
            },
            Op::Close(done) => self.close(slot, done),
        }
    }

    /// Runs `operation` only after all earlier operations are durable, and completes it.
    fn run_between_syncs(
        &mut self,
        io: &mut WriterState,
        done: Done,
        operation: impl FnOnce(&mut WriterState) -> Result<(), Failure>,
    ) {
        self.flush_and_complete(&mut io.writer);
        self.waiting.push(done);
        if self.core.failed.borrow().is_some() {
            return self.flush_and_complete(&mut io.writer);
        }
        match operation(io) {
            Ok(()) => self.flush_and_complete(&mut io.writer),
            Err(failure) => self.fail(failure),
        }
    }

    fn close(&mut self, slot: &mut Option<WriterState>, done: Done) {
        if let Some(io) = slot.as_mut() {
            self.flush_and_complete(&mut io.writer);
            if self.core.failed.borrow().is_none()
                && let Err(failure) = io.writer.write_mark().and_then(|()| io.writer.save_end_file())
            {
                match failure.is_out_of_space() {
                    // This failure is harmless, because every acknowledged operation is already durable. The next start only has to read
                    // more of the log.
                    true => {
                        tracing::warn!(%failure, "can't record the log's end at shutdown: no data is lost, but the next start reads more of the log")
                    }
                    false => self.fail(failure),
                }
            }
            if let Err(error) = io.metadata.flush() {
                tracing::warn!(%error, "can't flush the metadata cache: the next start rebuilds the missing entries from the log");
            }
        }
        *slot = None;
        self.core.closed.store(true, Ordering::SeqCst);
        let result = self.core.failed.borrow().clone().map_or(Ok(()), Err);
        self.completions.push((done, result));
    }

    /// Makes the batch durable and completes all operations that wait for it.
    fn flush_and_complete(&mut self, writer: &mut Writer) {
        if self.core.failed.borrow().is_none() {
            match writer.flush() {
                Ok(()) => self.core.publish_written(writer, self.number),
                Err(failure) => self.core.fail(failure),
            }
        }
        let result = self.core.failed.borrow().clone().map_or(Ok(()), Err);
        self.completions
            .extend(self.waiting.drain(..).map(|done| (done, result.clone())));
    }

    fn fail(&mut self, failure: Failure) {
        self.core.fail(failure.clone());
        self.completions
            .extend(self.waiting.drain(..).map(|done| (done, Err(failure.clone()))));
    }
}

/// Rewrites the damaged copies in the files that store their value twice. Returns the names of the repaired files.
fn repair_slots(io: &mut WriterState) -> Result<Vec<&'static str>, Failure> {
    let mut repaired = Vec::new();
    repaired.extend(io.vote.repair()?.then_some(VOTE));
    repaired.extend(io.identity.repair()?.then_some(IDENTITY));
    repaired.extend(io.writer.repair_end_file()?.then_some(END));
    Ok(repaired)
}

/// Makes the log begin with the record after `trimmed`. The file that holds this record becomes the log's first file. If there is no
/// such record yet, the log begins in a new editlog. `number` is [`BatchRun::number`].
///
/// The order matters: the new beginning must be durable before readers see the trim, and before any file is removed. The test
/// `every_call_may_fail…` checks this.
fn trim(
    core: &WriteQueue,
    io: &mut WriterState,
    number: u64,
    trimmed: LogId,
    state: &[u8],
) -> Result<(), Failure> {
    let next = trimmed.index + 1;
    let has_later_records = lock(&core.shared).ids.end > next;
    let new_editlog = match has_later_records {
        true => None,
        false => Some(io.writer.restart_at(next)?),
    };
    core.publish_written(&mut io.writer, number);
    // Wait for space here, and not inside `trim_log`. That function holds the lock of `DirLockHandle::run_if_locked`, and freeing space
    // may need the same lock.
    retry_while(&core.space, Failure::is_out_of_space, |_| {
        core.trim_log(new_editlog, trimmed, state)
    })
}

impl Op {
    fn into_callback(self) -> Option<Done> {
        match self {
            Op::Append { done, .. } | Op::Truncate { done, .. } | Op::Trim { done, .. } => Some(done),
            Op::Vote(_, done) | Op::Identity(_, done) | Op::Close(done) => Some(done),
            Op::RollEarly
            | Op::SetRollRule(_)
            | Op::Committed { .. }
            | Op::PutMetadata { .. }
            | Op::RemoveMetadata { .. }
            | Op::RemoveMetadataRange { .. }
            | Op::CheckSlots(_) => None,
        }
    }
}
