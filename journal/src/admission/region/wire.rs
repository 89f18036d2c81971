//! Encodes the region record and its entries. The tables are in docs/internals/disk-format.md.

use super::{RegionChange, RegionEntry, RegionRecord, SourceWriter};
use crate::admission::command::{VERSION, kind};
use bytes::Bytes;
use prost::Message;
use redoubt_proto::region::{role_from, role_to};
use redoubt_proto::settings::{update_from_wire, update_to_wire};
use redoubt_proto::v1::region_entry::{self as wire, Change};
use redoubt_proto::{self as proto, InvalidField, required, v1};
use redoubt_shards::wire::{record_from, record_to};
use redoubt_types::{Chain, Offset, WallTime};
use std::time::Duration;

const HEAD: [u8; 2] = [kind::REGION, VERSION];
/// This bit of the revision marks a note. Version 0.1.1 reads a note as an entry of another revision, which has no effect.
const NOTE: u64 = 1 << 63;

fn change_to(change: &RegionChange) -> Change {
    match change {
        RegionChange::Pair { partner, source_rank } => Change::Pair(wire::Pair {
            partner: partner.to_string(),
            source_rank: *source_rank,
        }),
        RegionChange::GiveUp { partner, rank } => Change::GiveUp(wire::Pair {
            partner: partner.to_string(),
            source_rank: Some(*rank),
        }),
        RegionChange::Remember(Some(id)) => Change::Pair(wire::Pair {
            partner: id.to_string(),
            ..Default::default()
        }),
        RegionChange::CatchUpTo(tail) => Change::Promote(wire::Promote {
            tail: tail.get(),
            ..Default::default()
        }),
        RegionChange::Unpair | RegionChange::Remember(None) => Change::Unpair(true),
        RegionChange::Yield { seen_renewals, ended } => Change::Yields(wire::Yield {
            seen_renewals: *seen_renewals,
            ended_wall_ms: ended.ms(),
        }),
        RegionChange::Follow(rank) => Change::Follow(*rank),
        RegionChange::Fence(rank) => Change::Fence(*rank),
        RegionChange::Promote(tail, chain) => Change::Promote(wire::Promote {
            tail: tail.get(),
            tail_chain: chain.get(),
        }),
        RegionChange::Force(replid) => Change::Force(replid.to_string()),
        RegionChange::Rejoin => Change::Rejoin(true),
        RegionChange::Writer(writer) => Change::Writer(wire::Writer {
            epoch: writer.epoch.get(),
            renewed_wall_ms: writer.renewed_wall.ms(),
            lease_ms: writer.lease.as_millis() as u64,
            session: writer.session.as_ref().map(proto::session),
        }),
        RegionChange::Settings { after, update } => Change::Settings(wire::Settings {
            after: *after,
            update: Some(update_to_wire(update)),
        }),
        RegionChange::Step { index, step } => Change::Step(wire::Step {
            index: *index,
            step: Some(proto::lineage_step(step)),
        }),
        RegionChange::Slots(record) => Change::Slots(record_to(record)),
        RegionChange::WantBase(base) => Change::WantBase(proto::base(base)),
        RegionChange::Reset { lineage, base } => Change::Reset(wire::Reset {
            lineage: proto::lineage_to(lineage),
            base: base.as_ref().map(proto::base),
        }),
    }
}

fn change_from(change: Change, is_note: bool) -> Result<RegionChange, InvalidField> {
    Ok(match change {
        Change::Pair(m) if is_note => RegionChange::Remember(Some(proto::cluster_id("partner", &m.partner)?)),
        Change::Unpair(_) if is_note => RegionChange::Remember(None),
        Change::Promote(m) if is_note => RegionChange::CatchUpTo(Offset::new(m.tail)),
        Change::GiveUp(m) => RegionChange::GiveUp {
            partner: proto::cluster_id("partner", &m.partner)?,
            rank: required("source_rank", m.source_rank)?,
        },
        Change::Pair(m) => RegionChange::Pair {
            partner: proto::cluster_id("partner", &m.partner)?,
            source_rank: m.source_rank,
        },
        Change::Unpair(_) => RegionChange::Unpair,
        Change::Yields(m) => RegionChange::Yield {
            seen_renewals: m.seen_renewals,
            ended: WallTime::from_ms(m.ended_wall_ms),
        },
        Change::Follow(rank) => RegionChange::Follow(rank),
        Change::Fence(rank) => RegionChange::Fence(rank),
        Change::Promote(m) => RegionChange::Promote(Offset::new(m.tail), Chain::from_u64(m.tail_chain)),
        Change::Force(replid) => RegionChange::Force(proto::replid("force", &replid)?),
        Change::Rejoin(_) => RegionChange::Rejoin,
        Change::Writer(m) => RegionChange::Writer(SourceWriter {
            epoch: proto::epoch("epoch", m.epoch)?,
            renewed_wall: WallTime::from_ms(m.renewed_wall_ms),
            lease: Duration::from_millis(m.lease_ms),
            session: m.session.as_ref().map(proto::session_from).transpose()?,
        }),
        Change::Settings(m) => RegionChange::Settings {
            after: m.after,
            update: update_from_wire(required("update", m.update)?),
        },
        Change::Step(m) => RegionChange::Step {
            index: m.index,
            step: proto::lineage_step_from(&required("step", m.step)?)?,
        },
        Change::Slots(record) => RegionChange::Slots(required("slots", record_from(record))?.into()),
        Change::WantBase(base) => RegionChange::WantBase(proto::base_from(&base)?),
        Change::Reset(m) => RegionChange::Reset {
            lineage: proto::lineage_from(&m.lineage)?,
            base: m.base.as_ref().map(proto::base_from).transpose()?,
        },
    })
}

impl RegionEntry {
    pub(crate) fn encode(&self) -> Bytes {
        let mark = if self.change.is_note() { NOTE } else { 0 };
        let entry = v1::RegionEntry {
            revision: self.revision | mark,
            change: Some(change_to(&self.change)),
        };
        [&HEAD[..], &entry.encode_to_vec()].concat().into()
    }

    /// Returns `None` for an entry of another kind, or with an unknown field.
    pub(in crate::admission) fn decode(bytes: &[u8]) -> Option<Self> {
        let m = v1::RegionEntry::decode(bytes.strip_prefix(&HEAD)?).ok()?;
        let (revision, change) = (
            m.revision & !NOTE,
            change_from(m.change?, m.revision & NOTE != 0).ok()?,
        );
        Some(RegionEntry { revision, change }).filter(|entry| entry.encode() == bytes)
    }
}

impl RegionRecord {
    pub(crate) fn to_wire(&self) -> v1::RegionRecord {
        v1::RegionRecord {
            revision: self.revision,
            role: role_to(self.role),
            rank: self.rank,
            partner: self.partner.map(|id| id.to_string()),
            rejoins: self.rejoins,
            stream_index: self.stream_index,
            copied_settings: self.copied_settings,
            wanted_base: self.wanted_base.as_ref().map(proto::base),
            copied_slots: self.copied_slots,
            captured_wall_ms: self.captured.ms(),
            forced_transactions: self.forced_at.map(|(transactions, _)| transactions),
            forced_wall_ms: self.forced_at.map_or(0, |(_, at)| at.ms()),
            former_partner: self.former_partner.map(|id| id.to_string()),
            catch_up_to: self.catch_up_to.map(Offset::get),
            has_given_up: self.has_given_up,
        }
    }

    pub(crate) fn from_wire(m: v1::RegionRecord) -> Result<Self, InvalidField> {
        Ok(RegionRecord {
            revision: m.revision,
            role: role_from(m.role)?,
            rank: m.rank,
            partner: m
                .partner
                .map(|id| proto::cluster_id("partner", &id))
                .transpose()?,
            former_partner: m
                .former_partner
                .map(|id| proto::cluster_id("former_partner", &id))
                .transpose()?,
            catch_up_to: m.catch_up_to.map(Offset::new),
            has_given_up: m.has_given_up,
            rejoins: m.rejoins,
            stream_index: m.stream_index,
            copied_settings: m.copied_settings,
            copied_slots: m.copied_slots,
            wanted_base: m.wanted_base.as_ref().map(proto::base_from).transpose()?,
            captured: WallTime::from_ms(m.captured_wall_ms),
            forced_at: m
                .forced_transactions
                .zip(Some(WallTime::from_ms(m.forced_wall_ms))),
        })
    }
}
