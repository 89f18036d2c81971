//! Processes one batch of operations: performs each on disk, and decides when it completes.

use super::{Core, Done, Io, Op};
use crate::files::end::END;
use crate::files::metadata;
use crate::files::persisted::{IDENTITY, VOTE, encode_identity, encode_vote};
use crate::log::writer::Writer;
use crate::mutex::lock;
use crate::record::error::Failure;
use crate::record::model::LogId;
use std::sync::atomic::Ordering;

type Answer = (Done, Result<(), Failure>);

/// Performs `ops` and makes them durable. Returns their callbacks and results, in order.
pub(super) fn work_off(core: &Core, io: &mut Option<Io>, ops: Vec<Op>) -> Vec<Answer> {
    let mut turn = Turn {
        core,
        waiting: Vec::new(),
        answers: Vec::new(),
        number: 0,
    };
    for op in ops {
        turn.op(io, op);
    }
    if let Some(open) = io.as_mut() {
        turn.settle(&mut open.writer);
    }
    turn.answers
}

/// A batch in progress.
struct Turn<'a> {
    core: &'a Core,
    /// The callbacks that wait for the next sync.
    waiting: Vec<Done>,
    answers: Vec<Answer>,
    /// The cache's sequence number of the last record that was passed to the writer.
    number: u64,
}

impl Turn<'_> {
    fn op(&mut self, slot: &mut Option<Io>, op: Op) {
        let failed = self.core.failed.borrow().clone();
        let op = match op {
            // Close even after a failure, because the process may continue and the background work must end.
            Op::Close(done) if slot.is_none() || failed.is_some() => return self.close(slot, done),
            op => op,
        };
        let (Some(io), None) = (slot.as_mut(), &failed) else {
            let failure = failed.unwrap_or_else(|| self.core.closed());
            if let Some(done) = op.done() {
                self.answers.push((done, Err(failure)));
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
            Op::Begin { trimmed, state, done } => self.begin(io, trimmed, state, done),
            Op::Committed { end } => io.writer.set_committed(end),
            Op::Keep { key, value } => {
                if let Err(error) = io.metadata.put(&key, &value) {
                    tracing::warn!(%error, "the metadata can't be written: what it lacks is rebuilt");
                }
            }
            Op::Forget { key } => {
                if let Err(error) = io.metadata.remove(&key) {
                    tracing::warn!(%error, "the metadata can't be written: what it has too much takes room");
                }
            }
            Op::ForgetBetween { from, to } => metadata::forget_between(&*io.metadata, &from, &to),
            Op::Vote(vote, done) => self.slots(io, done, |io| io.vote.save(&encode_vote(Some(vote)))),
            Op::Identity(identity, done) => {
                self.slots(io, done, |io| io.identity.save(&encode_identity(&identity)));
            }
            Op::CheckSlots(answer) => self.check_slots(io, answer),
            Op::Close(done) => self.close(slot, done),
        }
    }

    /// Saves the vote or the identity, but only after all earlier operations are durable.
    fn slots(&mut self, io: &mut Io, done: Done, save: impl FnOnce(&mut Io) -> Result<(), Failure>) {
        self.settle(&mut io.writer);
        self.waiting.push(done);
        if self.core.failed.borrow().is_some() {
            return self.settle(&mut io.writer);
        }
        match save(io) {
            Ok(()) => self.settle(&mut io.writer),
            Err(failure) => self.fail(failure),
        }
    }

    /// Makes the log begin after `trimmed`, in the file that holds the next record. If the log has no later record, it begins in a new
    /// editlog.
    ///
    /// The order matters: the new beginning must be durable before readers see the trim, and before any file is removed. The test
    /// `every_call_may_fail…` checks this.
    fn begin(&mut self, io: &mut Io, trimmed: LogId, state: Vec<u8>, done: Done) {
        self.settle(&mut io.writer);
        self.waiting.push(done);
        if self.core.failed.borrow().is_none() {
            let begun = self.begun(io, trimmed, state);
            if let Err(failure) = begun {
                return self.fail(failure);
            }
        }
        self.settle(&mut io.writer);
    }

    fn begun(&mut self, io: &mut Io, trimmed: LogId, state: Vec<u8>) -> Result<(), Failure> {
        let core = self.core;
        let next = trimmed.index + 1;
        let goes_on = lock(&core.shared).ids.end > next;
        let anew = match goes_on {
            true => None,
            false => Some(io.writer.begin_anew(next)?),
        };
        core.written(&mut io.writer, self.number);
        let mut waited = false;
        loop {
            let mut begun = core.begin_in(anew, trimmed, &state);
            if matches!(&begun, Err(failure) if failure.is_for_want_of_room()) {
                // Wait outside `Held::change`, because freeing space may need its lock.
                match core.space.makes_way() {
                    Ok(true) => {
                        waited = true;
                        continue;
                    }
                    Ok(false) => {}
                    Err(failure) => begun = Err(failure),
                }
            }
            if waited {
                core.space.found_room();
            }
            return begun;
        }
    }

    fn check_slots(&mut self, io: &mut Io, answer: Box<dyn FnOnce(Vec<&'static str>) + Send>) {
        let mut mended = Vec::new();
        for (name, slots) in [(VOTE, &mut io.vote), (IDENTITY, &mut io.identity)] {
            match slots.mend() {
                Ok(true) => mended.push(name),
                Ok(false) => {}
                Err(failure) => return self.fail(failure),
            }
        }
        match io.writer.mend_end() {
            Ok(true) => mended.push(END),
            Ok(false) => {}
            Err(failure) => return self.fail(failure),
        }
        answer(mended);
    }

    fn close(&mut self, slot: &mut Option<Io>, done: Done) {
        if let Some(io) = slot.as_mut() {
            self.settle(&mut io.writer);
            if self.core.failed.borrow().is_none()
                && let Err(failure) = io.writer.mark().and_then(|()| io.writer.testify())
            {
                match failure.is_for_want_of_room() {
                    // Every acknowledged operation is durable. The next start only has to read more.
                    true => tracing::warn!(%failure, "the log's end is not noted"),
                    false => self.fail(failure),
                }
            }
            if let Err(error) = io.metadata.flush() {
                tracing::warn!(%error, "could not flush the metadata: what it lacks is rebuilt");
            }
        }
        *slot = None;
        self.core.closed.store(true, Ordering::SeqCst);
        let result = self.core.failed.borrow().clone().map_or(Ok(()), Err);
        self.answers.push((done, result));
    }

    /// Makes the batch durable and completes all operations that wait for it.
    fn settle(&mut self, writer: &mut Writer) {
        if self.core.failed.borrow().is_none() {
            match writer.flush() {
                Ok(()) => self.core.written(writer, self.number),
                Err(failure) => self.core.fail(failure),
            }
        }
        let result = self.core.failed.borrow().clone().map_or(Ok(()), Err);
        self.answers
            .extend(self.waiting.drain(..).map(|done| (done, result.clone())));
    }

    fn fail(&mut self, failure: Failure) {
        self.core.fail(failure.clone());
        self.answers
            .extend(self.waiting.drain(..).map(|done| (done, Err(failure.clone()))));
    }
}

impl Op {
    fn done(self) -> Option<Done> {
        match self {
            Op::Append { done, .. } | Op::Truncate { done, .. } | Op::Begin { done, .. } => Some(done),
            Op::Vote(_, done) | Op::Identity(_, done) | Op::Close(done) => Some(done),
            Op::Committed { .. }
            | Op::Keep { .. }
            | Op::Forget { .. }
            | Op::ForgetBetween { .. }
            | Op::CheckSlots(_) => None,
        }
    }
}
