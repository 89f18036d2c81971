//! Converts slot records and their changes to and from their messages. Each `…_from` function returns `None` for an invalid message.

use crate::{
    Answer, CellAddress, Change, DropCause, Dropped, Incoming, Master, Outgoing, Question, Shard, SlotRecord,
    Slots, SlowSlot, Transfer,
};
use redoubt_proto::v1::{self, dropped_move::Cause, master_answer, master_question, shard_change as message};
use redoubt_types::{Epoch, JournalName, Offset, WallTime};
use std::time::Duration;

/// The gRPC metadata with which a writer declares that it obeys slot records. A shard's journal accepts no other writer (S4).
pub const SHARD_WRITER_KEY: &str = "redoubt-shard";

fn slots_to(slots: &Slots) -> v1::Slots {
    let starts = [0].iter().chain(slots.bounds());
    v1::Slots {
        runs: starts
            .zip(slots.bounds())
            .map(|(start, end)| u32::from(end - start))
            .collect(),
    }
}

fn slots_from(slots: v1::Slots) -> Option<Slots> {
    let mut bound = 0_u16;
    let bounds = slots.runs.into_iter().map(|run| {
        bound = bound.checked_add(run.try_into().ok()?)?;
        Some(bound)
    });
    Slots::from_bounds(bounds.collect::<Option<_>>()?)
}

fn cell_to(CellAddress { name, address }: CellAddress) -> v1::ShardCell {
    v1::ShardCell { name, address }
}

fn cell_from(v1::ShardCell { name, address }: v1::ShardCell) -> Option<CellAddress> {
    (!name.contains(char::is_control) && !address.contains(|c: char| c.is_control() || c == ' '))
        .then_some(CellAddress { name, address })
}

fn master_to(master: Master) -> v1::ShardMaster {
    v1::ShardMaster {
        epoch: master.epoch.get(),
        cluster_id: master.cluster.to_string(),
        cell: Some(cell_to(master.cell)),
        link_address: master.link_address,
        secret: master.secret,
    }
}

fn master_from(master: v1::ShardMaster) -> Option<Master> {
    Some(Master {
        epoch: Epoch::new(master.epoch)?,
        cluster: master.cluster_id.parse().ok()?,
        cell: cell_from(master.cell?)?,
        link_address: master.link_address,
        secret: master.secret,
    })
}

fn outgoing_to(outgoing: Outgoing) -> v1::OutgoingMove {
    v1::OutgoingMove {
        id: outgoing.id,
        target: outgoing.target.to_string(),
        slots: Some(slots_to(&outgoing.slots)),
        planned: Some(slots_to(&outgoing.planned)),
        frozen_wall_ms: outgoing.given.map(WallTime::ms),
    }
}

fn outgoing_from(outgoing: v1::OutgoingMove) -> Option<Outgoing> {
    Some(Outgoing {
        id: outgoing.id,
        target: JournalName::parse(&outgoing.target).ok()?,
        slots: slots_from(outgoing.slots?)?,
        planned: slots_from(outgoing.planned?)?,
        given: outgoing.frozen_wall_ms.map(WallTime::from_ms),
    })
}

fn incoming_to(incoming: Incoming) -> v1::IncomingMove {
    v1::IncomingMove {
        id: incoming.id,
        source: incoming.source.to_string(),
        slots: Some(slots_to(&incoming.slots)),
    }
}

fn incoming_from(incoming: v1::IncomingMove) -> Option<Incoming> {
    Some(Incoming {
        id: incoming.id,
        source: JournalName::parse(&incoming.source).ok()?,
        slots: slots_from(incoming.slots?)?,
    })
}

fn dropped_to(Dropped { id, cause, why }: Dropped) -> v1::DroppedMove {
    let cause = match cause {
        DropCause::Interrupted => Cause::Interrupted,
        DropCause::TooSlow => Cause::TooSlow,
        DropCause::Refused => Cause::Refused,
    };
    v1::DroppedMove {
        id,
        cause: cause.into(),
        why,
    }
}

fn dropped_from(v1::DroppedMove { id, cause, why }: v1::DroppedMove) -> Option<Dropped> {
    let cause = match Cause::try_from(cause).ok()? {
        Cause::Interrupted => DropCause::Interrupted,
        Cause::TooSlow => DropCause::TooSlow,
        Cause::Refused => DropCause::Refused,
    };
    (!why.contains(char::is_control)).then_some(Dropped { id, cause, why })
}

fn optional<M, T>(message: Option<M>, convert: fn(M) -> Option<T>) -> Option<Option<T>> {
    message.map_or(Some(None), |message| convert(message).map(Some))
}

/// Converts a record to its message.
pub fn record_to(record: &SlotRecord) -> v1::SlotRecord {
    let transfer = |transfer: &Transfer| v1::SlotTransfer {
        offset: transfer.offset.get(),
        slots: Some(slots_to(&transfer.slots)),
        generation_before: transfer.generation_before,
    };
    v1::SlotRecord {
        transfers: record.transfers.iter().map(transfer).collect(),
        ..record_without_transfers_to(record)
    }
}

/// Converts a record to a message that lacks the transfers.
pub fn record_without_transfers_to(record: &SlotRecord) -> v1::SlotRecord {
    v1::SlotRecord {
        revision: record.revision,
        generation: record.generation,
        slots: Some(slots_to(&record.slots)),
        outgoing: record.outgoing.clone().map(outgoing_to),
        incoming: record.incoming.clone().map(incoming_to),
        dropped: record.dropped.clone().map(dropped_to),
        master: record.master.clone().map(master_to),
        standbys: record.standbys.iter().cloned().map(cell_to).collect(),
        is_retired: record.is_retired,
        is_loading: record.is_loading,
        transfers: Vec::new(),
        transfers_from: record.transfers_from.get(),
    }
}

/// Converts a message to a record.
pub fn record_from(record: v1::SlotRecord) -> Option<SlotRecord> {
    let transfer = |transfer: v1::SlotTransfer| {
        Some(Transfer {
            offset: Offset::new(transfer.offset),
            slots: slots_from(transfer.slots?)?,
            generation_before: transfer.generation_before,
        })
    };
    Some(SlotRecord {
        revision: record.revision,
        generation: record.generation,
        slots: slots_from(record.slots?)?,
        outgoing: optional(record.outgoing, outgoing_from)?,
        incoming: optional(record.incoming, incoming_from)?,
        dropped: optional(record.dropped, dropped_from)?,
        master: optional(record.master, master_from)?,
        standbys: record
            .standbys
            .into_iter()
            .map(cell_from)
            .collect::<Option<_>>()?,
        is_retired: record.is_retired,
        is_loading: record.is_loading,
        transfers: record
            .transfers
            .into_iter()
            .map(transfer)
            .collect::<Option<_>>()?,
        transfers_from: Offset::new(record.transfers_from),
    })
}

/// Converts a shard to its message.
pub fn shard_to(shard: &Shard) -> v1::Shard {
    v1::Shard {
        journal: shard.journal.to_string(),
        cluster_id: shard.cluster.to_string(),
        record: Some(record_to(&shard.record)),
        tail: shard.tail.get(),
    }
}

/// Converts a message to a shard.
pub fn shard_from(shard: v1::Shard) -> Option<Shard> {
    Some(Shard {
        journal: JournalName::parse(&shard.journal).ok()?,
        cluster: shard.cluster_id.parse().ok()?,
        record: record_from(shard.record?)?,
        tail: Offset::new(shard.tail),
    })
}

/// Converts a change of the record with `revision` to its message. `epoch` is `None` for an administrator.
pub fn change_to(epoch: Option<Epoch>, revision: u64, change: Change) -> v1::ShardChange {
    use message::{Change as M, Empty};
    let change = match change {
        Change::Create(slots) => M::Create(slots_to(&slots)),
        Change::Open {
            target,
            slots,
            planned,
        } => M::Open(outgoing_to(Outgoing {
            id: 0,
            target,
            slots,
            planned,
            given: None,
        })),
        Change::Assign(slots, generation) => M::Assign(message::Gain {
            slots: Some(slots_to(&slots)),
            generation,
        }),
        Change::CreateLoading(slots) => M::CreateLoading(slots_to(&slots)),
        Change::Loaded => M::Loaded(Empty {}),
        Change::Retire => M::Retire(Empty {}),
        Change::Begin(master) => M::Begin(master_to(master)),
        Change::Standbys(cells) => M::Standbys(message::Standbys {
            cells: cells.into_iter().map(cell_to).collect(),
        }),
        Change::Disown(slots) => M::Disown(slots_to(&slots)),
        Change::Give(frozen_at) => M::Give(frozen_at.ms()),
        Change::Close => M::Close(Empty {}),
        Change::Accept(incoming) => M::Accept(incoming_to(incoming)),
        Change::Take(generation) => M::Take(generation),
        Change::Abandon => M::Abandon(Empty {}),
        Change::Drop(cause, why) => M::Drop(dropped_to(Dropped { id: 0, cause, why })),
    };
    v1::ShardChange {
        epoch: epoch.map_or(0, Epoch::get),
        revision,
        change: Some(change),
    }
}

/// Converts a message to a change.
pub fn change_from(change: message::Change) -> Option<Change> {
    use message::Change as M;
    Some(match change {
        M::Create(slots) => Change::Create(slots_from(slots)?),
        M::Open(outgoing) => {
            let outgoing = outgoing_from(outgoing)?;
            Change::Open {
                target: outgoing.target,
                slots: outgoing.slots,
                planned: outgoing.planned,
            }
        }
        M::Assign(gain) => Change::Assign(slots_from(gain.slots?)?, gain.generation),
        M::CreateLoading(slots) => Change::CreateLoading(slots_from(slots)?),
        M::Loaded(_) => Change::Loaded,
        M::Retire(_) => Change::Retire,
        M::Begin(master) => Change::Begin(master_from(master)?),
        M::Standbys(list) => Change::Standbys(list.cells.into_iter().map(cell_from).collect::<Option<_>>()?),
        M::Disown(slots) => Change::Disown(slots_from(slots)?),
        M::Give(ms) => Change::Give(WallTime::from_ms(ms)),
        M::Close(_) => Change::Close,
        M::Accept(incoming) => Change::Accept(incoming_from(incoming)?),
        M::Take(generation) => Change::Take(generation),
        M::Abandon(_) => Change::Abandon,
        M::Drop(dropped) => dropped_from(dropped).map(|dropped| Change::Drop(dropped.cause, dropped.why))?,
    })
}

/// Converts a question to its message.
pub fn question_to(question: &Question) -> v1::MasterQuestion {
    let mut message = v1::MasterQuestion::default();
    message.question = Some(match question {
        Question::Measure(slots) => master_question::Question::Measure(slots_to(slots)),
        Question::ListLeftovers => master_question::Question::ListLeftovers(message::Empty {}),
        Question::Discard(slots) => master_question::Question::Discard(slots_to(slots)),
    });
    message
}

/// Reads a question.
pub fn question_from(message: v1::MasterQuestion) -> Option<Question> {
    match message.question? {
        master_question::Question::Measure(slots) => slots_from(slots).map(Question::Measure),
        master_question::Question::ListLeftovers(_) => Some(Question::ListLeftovers),
        master_question::Question::Discard(slots) => slots_from(slots).map(Question::Discard),
    }
}

/// Converts an answer, or the reason for a failure, to its message.
pub fn answer_to(result: &Result<Answer, String>) -> v1::MasterAnswer {
    let answer = result.clone().unwrap_or_default();
    let slow_slot = |slow: &SlowSlot| {
        let mut message = master_answer::SlowSlot::default();
        (message.slot, message.bytes) = (slow.slot.into(), slow.bytes);
        message.pause_ms = slow.pause.as_millis() as u64;
        message
    };
    v1::MasterAnswer {
        error: result.as_ref().err().cloned(),
        pause_ms: answer.pause.as_millis() as u64,
        slow_slots: answer.slow_slots.iter().map(slow_slot).collect(),
        keys: answer.keys,
        measured_keys: answer.measured_keys,
        leftover_slots: Some(slots_to(&answer.leftover_slots)),
        leftover_keys: answer.leftover_keys,
    }
}

/// Reads an answer.
pub fn answer_from(message: v1::MasterAnswer) -> Option<Answer> {
    let slow_slot = |slow: &master_answer::SlowSlot| {
        Some(SlowSlot {
            slot: slow.slot.try_into().ok()?,
            bytes: slow.bytes,
            pause: Duration::from_millis(slow.pause_ms),
        })
    };
    Some(Answer {
        pause: Duration::from_millis(message.pause_ms),
        slow_slots: message.slow_slots.iter().map(slow_slot).collect::<Option<_>>()?,
        keys: message.keys,
        measured_keys: message.measured_keys,
        leftover_slots: slots_from(message.leftover_slots.unwrap_or_default())?,
        leftover_keys: message.leftover_keys,
    })
}
