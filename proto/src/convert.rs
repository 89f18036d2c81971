//! Converts between wire messages and the shared types. An error names the invalid field and its content.

use crate::v1;
use prost::bytes::Bytes;
use redoubt_types::{
    Base, BaseName, Chain, ClusterId, Db, Epoch, HolderId, Lineage, LineageStep, NodeId, Offset, Position,
    Quota, ReplId, RunId, Session, WallTime, payload_crc,
};

/// A message field with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("field `{field}`: {why}")]
pub struct InvalidField {
    field: &'static str,
    why: String,
}

impl InvalidField {
    /// Creates an error that says `why` the field `field` is invalid.
    pub fn new(field: &'static str, why: impl Into<String>) -> Self {
        InvalidField {
            field,
            why: why.into(),
        }
    }
}

/// Returns the value of a field that must be set.
///
/// # Errors
/// [`InvalidField`] when it is missing.
pub fn required<T>(field: &'static str, value: Option<T>) -> Result<T, InvalidField> {
    value.ok_or_else(|| InvalidField::new(field, "is missing"))
}

macro_rules! parsed {
    ($(#[$doc:meta])* $name:ident -> $t:ty) => {
        $(#[$doc])*
        ///
        /// # Errors
        /// [`InvalidField`] with the text that was found.
        pub fn $name(field: &'static str, s: &str) -> Result<$t, InvalidField> {
            s.parse().map_err(|e: redoubt_types::ParseIdError| InvalidField::new(field, e.to_string()))
        }
    };
}
parsed!(
    /// Parses a replid from its 40 digits.
    replid -> ReplId
);
parsed!(
    /// Parses a run id from its 40 digits.
    run_id -> RunId
);
parsed!(
    /// Parses a cluster id from its 32 digits.
    cluster_id -> ClusterId
);

macro_rules! nonzero {
    ($(#[$doc:meta])* $name:ident -> $t:ty) => {
        $(#[$doc])*
        ///
        /// # Errors
        /// [`InvalidField`] when it is 0.
        pub fn $name(field: &'static str, n: u64) -> Result<$t, InvalidField> {
            <$t>::new(n).ok_or_else(|| InvalidField::new(field, "is 0 or unset: a bug in the sender"))
        }
    };
}
nonzero!(
    /// Decodes an epoch.
    epoch -> Epoch
);
nonzero!(
    /// Decodes a writer's holder id.
    holder -> HolderId
);
nonzero!(
    /// Decodes a journal node's id.
    node_id -> NodeId
);

/// Returns a refusal that has only a reason and a message.
pub fn refusal(reason: v1::Reason, message: impl Into<String>) -> v1::Refusal {
    v1::Refusal {
        reason: reason as i32,
        message: message.into(),
        ..Default::default()
    }
}

/// Encodes a journal's position.
pub fn position(p: &Position) -> v1::Position {
    v1::Position {
        tail: p.tail.get(),
        tail_chain: p.tail_chain.get(),
        pending_end: p.pending_end.get(),
        pending_chain: p.pending_chain.get(),
        groups: p.groups,
        db: p.db.get(),
    }
}

/// Encodes a session record.
pub fn session(s: &Session) -> v1::Session {
    v1::Session {
        epoch: s.epoch.get(),
        run_id: s.run_id.to_string(),
        at: s.at.get(),
        server: s.server.clone(),
    }
}

/// Decodes a session record.
///
/// # Errors
/// [`InvalidField`] when its epoch is 0, or its run id is malformed.
pub fn session_from(s: &v1::Session) -> Result<Session, InvalidField> {
    Ok(Session {
        epoch: epoch("session.epoch", s.epoch)?,
        run_id: run_id("session.run_id", &s.run_id)?,
        at: Offset::new(s.at),
        server: s.server.clone(),
    })
}

/// Encodes a lineage step.
pub fn lineage_step(step: &LineageStep) -> v1::LineageStep {
    v1::LineageStep {
        replid: step.replid.to_string(),
        from: step.from.get(),
        epoch: step.epoch.map_or(0, Epoch::get),
    }
}

/// Decodes a lineage step.
///
/// # Errors
/// [`InvalidField`] when its replid is malformed.
pub fn lineage_step_from(step: &v1::LineageStep) -> Result<LineageStep, InvalidField> {
    Ok(LineageStep {
        replid: replid("lineage.replid", &step.replid)?,
        from: Offset::new(step.from),
        epoch: Epoch::new(step.epoch),
    })
}

/// Encodes a lineage, oldest step first.
pub fn lineage_to(lineage: &Lineage) -> Vec<v1::LineageStep> {
    lineage.steps().map(lineage_step).collect()
}

/// Describes the first `count` steps of `lineage`, if it has so many.
pub fn known_steps(lineage: &Lineage, count: usize) -> Option<v1::KnownSteps> {
    let (checksum, count) = (lineage.checksum_of(count)?, count as u64);
    Some(v1::KnownSteps { count, checksum })
}

/// Like [`lineage_to`], but begins with the last of the `known` steps, if the lineage has them.
pub fn lineage_after(lineage: &Lineage, known: Option<v1::KnownSteps>) -> Vec<v1::LineageStep> {
    let shared = known.filter(|known| known_steps(lineage, known.count as usize) == Some(*known));
    let left_out = shared.map_or(0, |shared| shared.count as usize - 1);
    lineage.steps().skip(left_out).map(lineage_step).collect()
}

/// Decodes a lineage.
///
/// # Errors
/// [`InvalidField`] when the list is empty, its steps are out of order, or a replid is malformed.
pub fn lineage_from(steps: &[v1::LineageStep]) -> Result<Lineage, InvalidField> {
    let steps = steps
        .iter()
        .map(lineage_step_from)
        .collect::<Result<Vec<_>, _>>()?;
    Lineage::from_steps(&steps).ok_or_else(|| {
        InvalidField::new(
            "lineage",
            "is an empty or unordered list of replids: a bug or damage",
        )
    })
}

/// Encodes a base's name.
pub fn base_name(name: &BaseName) -> v1::BaseName {
    v1::BaseName {
        at: name.at.get(),
        checksum: name.checksum,
    }
}

/// Decodes a base's name.
pub fn base_name_from(name: &v1::BaseName) -> BaseName {
    BaseName {
        at: Offset::new(name.at),
        checksum: name.checksum,
    }
}

/// Encodes a base's manifest.
pub fn base(base: &Base) -> v1::Base {
    v1::Base {
        at: base.name.at.get(),
        checksum: base.name.checksum,
        replid: base.replid.to_string(),
        chain: base.chain.get(),
        groups: base.groups,
        db: base.db.get(),
        captured_wall_ms: base.captured.ms(),
        bytes: base.bytes,
        rdb_version: base.rdb_version,
        server: base.server.clone(),
        keys: base.keys,
        digest: base.digest.to_be_bytes().to_vec().into(),
    }
}

/// Decodes a base's manifest.
///
/// # Errors
/// [`InvalidField`] when its replid is malformed, its digest does not have 16 bytes, or its RDB is empty.
pub fn base_from(base: &v1::Base) -> Result<Base, InvalidField> {
    let digest: [u8; 16] = base.digest.as_ref().try_into().map_err(|_| {
        InvalidField::new(
            "base.digest",
            format!("has {} bytes, not 16 (bug or damage)", base.digest.len()),
        )
    })?;
    if base.bytes == 0 {
        return Err(InvalidField::new(
            "base.bytes",
            "is 0, but a base's RDB file is never empty",
        ));
    }
    Ok(Base {
        name: BaseName {
            at: Offset::new(base.at),
            checksum: base.checksum,
        },
        replid: replid("base.replid", &base.replid)?,
        chain: Chain::from_u64(base.chain),
        groups: base.groups,
        db: Db::new(base.db),
        captured: WallTime::from_ms(base.captured_wall_ms),
        bytes: base.bytes,
        rdb_version: base.rdb_version,
        server: base.server.clone(),
        keys: base.keys,
        digest: u128::from_be_bytes(digest),
    })
}

/// Encodes the bytes of a base that begin at byte `from`, with their checksum.
pub fn base_chunk(from: u64, bytes: Bytes) -> v1::BaseChunk {
    let crc = payload_crc(&bytes);
    v1::BaseChunk { from, crc, bytes }
}

/// Encodes a quota.
pub fn quota(quota: Quota) -> v1::Quota {
    v1::Quota {
        disk_bytes: quota.disk_bytes,
        bytes_per_second: quota.bytes_per_second,
    }
}

/// Decodes a quota. An absent quota sets no limit.
pub fn quota_from(quota: Option<v1::Quota>) -> Quota {
    let quota = quota.unwrap_or_default();
    Quota {
        disk_bytes: quota.disk_bytes,
        bytes_per_second: quota.bytes_per_second,
    }
}
