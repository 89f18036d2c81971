//! Defines the commands of the log and their encoding. The byte tables are in docs/internals/disk-format.md.

use super::Session;
use crate::catalog::CatalogChange;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use redoubt_types::{
    Base, BaseName, Chain, ClusterId, Db, Epoch, HolderId, LineageStep, Offset, ReplId, RunId, WallTime,
};
use std::time::Duration;

/// Version of the encoding, the second byte of every command.
pub(super) const VERSION: u8 = 1;
/// The size of an encoded append without its payload, in bytes.
pub(super) const APPEND_HEADER_BYTES: usize = 2 + 8 + 40 + 8 + 8 + 4 + 8 + 4;
/// The maximum length of a display name, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The first entry of a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Genesis {
    /// The cluster.
    pub cluster: ClusterId,
    /// The replid of the empty history.
    pub replid: ReplId,
}

/// Bytes of the master's stream, with the position that their writer gave them.
#[derive(Clone, PartialEq, Eq)]
pub struct AppendEntry {
    /// The writer.
    pub epoch: Epoch,
    /// The replid that the bytes were written under.
    pub replid: ReplId,
    /// Offset of the first byte.
    pub start: Offset,
    /// The chain (a running checksum) of the stream before the payload's first byte.
    pub chain: Chain,
    /// CRC-32 of the payload, computed by the writer.
    pub payload_crc: u32,
    /// When the writer captured the bytes.
    pub captured: WallTime,
    /// The bytes.
    pub payload: Bytes,
}

impl std::fmt::Debug for AppendEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "AppendEntry {{ epoch: {}, replid: {}, start: {}, chain: {}, bytes: {} }}",
            self.epoch,
            self.replid,
            self.start,
            self.chain,
            self.payload.len()
        )
    }
}

impl AppendEntry {
    /// The offset after the last byte.
    pub fn end(&self) -> Offset {
        self.start.advance(self.payload.len() as u64)
    }
}

/// A claim to be the writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquire {
    /// The process that claims.
    pub holder: HolderId,
    /// Its display name.
    pub name: String,
    /// How long the lease lasts from each renewal. The entry stores it so that all nodes use the same duration (H14).
    pub lease: Duration,
    /// The number of renewals that the leader had applied when it saw that the old lease had expired. If another renewal is applied before
    /// this claim, the claim is refused (H1).
    pub seen_renewals: u64,
    /// The claimant's wall clock.
    pub sent: WallTime,
}

/// A proposal to make a base the journal's current base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewBase {
    /// Its manifest.
    pub base: Base,
    /// The base from which the new base was made, or `None` for a journal's first base. The proposal succeeds only while `previous` is the
    /// journal's current base. Two concurrent compactions name the same previous base, so only one of them succeeds.
    pub previous: Option<BaseName>,
}

/// A request to start the journal from a server that already holds data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Adopt {
    /// The epoch of the adopting process. While this epoch is current, no other process can begin the journal.
    pub epoch: Epoch,
    /// The server's dataset at one offset of its stream. The journal begins there.
    pub base: Base,
}

/// An entry of the log that concerns the stream, its writer, its base or the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// The journal begins.
    Genesis(Genesis),
    /// Bytes of the stream.
    Append(AppendEntry),
    /// A new writer.
    Acquire(Acquire),
    /// The writer renews its lease.
    Renew {
        /// Its epoch.
        epoch: Epoch,
        /// The sender.
        holder: HolderId,
        /// Its wall clock.
        sent: WallTime,
    },
    /// The writer releases its lease.
    Release {
        /// Its epoch.
        epoch: Epoch,
        /// The sender.
        holder: HolderId,
    },
    /// Records which server process the writer of an epoch is about to promote to master.
    Session(Session),
    /// The promoted server took this replid.
    Lineage(LineageStep),
    /// A base becomes the journal's current base.
    Base(NewBase),
    /// The journal begins with a base.
    Adopt(Adopt),
    /// The catalog changes. This command appears only in the log of the journal `default`.
    Catalog(CatalogChange),
}

/// The error for bytes that are not a valid command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an entry of the journal can't be read (it is damaged, or another release wrote it): {0}")]
pub struct DecodeError(String);

pub(super) mod kind {
    pub(super) const GENESIS: u8 = 1;
    pub(super) const APPEND: u8 = 2;
    pub(super) const ACQUIRE: u8 = 3;
    pub(super) const RENEW: u8 = 4;
    pub(super) const RELEASE: u8 = 5;
    pub(super) const SESSION: u8 = 6;
    pub(super) const LINEAGE: u8 = 7;
    pub(super) const BASE: u8 = 8;
    pub(super) const ADOPT: u8 = 9;
    pub(super) const CATALOG: u8 = 10;
    pub(crate) const SETTINGS: u8 = 11;
    pub(crate) const SHARD: u8 = 12;
    pub(crate) const SETTINGS_EDIT: u8 = 13;
    pub(crate) const MIRRORED: u8 = 14;
    pub(crate) const REGION: u8 = 15;
}

impl Command {
    /// Encodes the command.
    pub fn encode(&self) -> Bytes {
        let payload = match self {
            Command::Append(a) => a.payload.len(),
            _ => 0,
        };
        let mut out = BytesMut::with_capacity(APPEND_HEADER_BYTES + payload);
        let mut head = |kind| {
            out.put_u8(kind);
            out.put_u8(VERSION);
        };
        match self {
            Command::Genesis(g) => {
                head(kind::GENESIS);
                out.put_slice(g.cluster.as_bytes());
                out.put_slice(g.replid.as_bytes());
            }
            Command::Append(a) => {
                head(kind::APPEND);
                out.put_u64_le(a.epoch.get());
                out.put_slice(a.replid.as_bytes());
                out.put_u64_le(a.start.get());
                out.put_u64_le(a.chain.get());
                out.put_u32_le(a.payload_crc);
                out.put_u64_le(a.captured.ms());
                out.put_u32_le(a.payload.len() as u32);
                out.put_slice(&a.payload);
            }
            Command::Acquire(a) => {
                head(kind::ACQUIRE);
                out.put_u64_le(a.holder.get());
                out.put_u64_le(a.lease.as_millis() as u64);
                out.put_u64_le(a.seen_renewals);
                out.put_u64_le(a.sent.ms());
                put_text(&mut out, &a.name);
            }
            Command::Renew { epoch, holder, sent } => {
                head(kind::RENEW);
                out.put_u64_le(epoch.get());
                out.put_u64_le(holder.get());
                out.put_u64_le(sent.ms());
            }
            Command::Release { epoch, holder } => {
                head(kind::RELEASE);
                out.put_u64_le(epoch.get());
                out.put_u64_le(holder.get());
            }
            Command::Session(s) => {
                head(kind::SESSION);
                out.put_u64_le(s.epoch.get());
                out.put_slice(s.run_id.as_bytes());
                out.put_u64_le(s.at.get());
                put_text(&mut out, &s.server);
            }
            Command::Lineage(l) => {
                head(kind::LINEAGE);
                out.put_u64_le(l.epoch.map_or(0, Epoch::get));
                out.put_slice(l.replid.as_bytes());
                out.put_u64_le(l.from.get());
            }
            Command::Base(NewBase { base, previous }) => {
                head(kind::BASE);
                out.put_u8(previous.is_some().into());
                if let Some(previous) = previous {
                    put_base_name(&mut out, *previous);
                }
                put_base(&mut out, base);
            }
            Command::Adopt(Adopt { epoch, base }) => {
                head(kind::ADOPT);
                out.put_u64_le(epoch.get());
                put_base(&mut out, base);
            }
            Command::Catalog(change) => {
                head(kind::CATALOG);
                let message = change.to_wire().encode_to_vec();
                out.put_u32_le(message.len() as u32);
                out.put_slice(&message);
            }
        }
        out.freeze()
    }

    /// Reads a command. The payload of an append is a slice of `bytes`, not a copy.
    ///
    /// # Errors
    /// When `bytes` is not exactly one command of a version that is known here.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut r = CommandReader(bytes.clone());
        let kind = r.u8()?;
        let version = r.u8()?;
        if version != VERSION {
            return Err(DecodeError(format!(
                "a log entry (type {kind}) has format version {version}, but this release reads only version {VERSION}"
            )));
        }
        let command = match kind {
            kind::GENESIS => Command::Genesis(Genesis {
                cluster: ClusterId::new(r.array()?),
                replid: r.replid()?,
            }),
            kind::APPEND => Command::Append(AppendEntry {
                epoch: r.epoch()?,
                replid: r.replid()?,
                start: Offset::new(r.u64()?),
                chain: Chain::from_u64(r.u64()?),
                payload_crc: r.u32()?,
                captured: WallTime::from_ms(r.u64()?),
                payload: {
                    let len = r.u32()? as usize;
                    r.bytes(len)?
                },
            }),
            kind::ACQUIRE => Command::Acquire(Acquire {
                holder: r.holder()?,
                lease: Duration::from_millis(r.u64()?),
                seen_renewals: r.u64()?,
                sent: WallTime::from_ms(r.u64()?),
                name: r.text()?,
            }),
            kind::RENEW => Command::Renew {
                epoch: r.epoch()?,
                holder: r.holder()?,
                sent: WallTime::from_ms(r.u64()?),
            },
            kind::RELEASE => Command::Release {
                epoch: r.epoch()?,
                holder: r.holder()?,
            },
            kind::SESSION => Command::Session(Session {
                epoch: r.epoch()?,
                run_id: RunId::parse(&r.array::<40>()?).map_err(|e| DecodeError(e.to_string()))?,
                at: Offset::new(r.u64()?),
                server: r.text()?,
            }),
            kind::LINEAGE => Command::Lineage(LineageStep {
                epoch: Epoch::new(r.u64()?),
                replid: r.replid()?,
                from: Offset::new(r.u64()?),
            }),
            kind::BASE => Command::Base(NewBase {
                previous: match r.u8()? {
                    0 => None,
                    1 => Some(r.name()?),
                    other => {
                        return Err(DecodeError(format!(
                            "a yes/no field in the entry is {other}, but must be 0 or 1"
                        )));
                    }
                },
                base: r.base()?,
            }),
            kind::ADOPT => Command::Adopt(Adopt {
                epoch: r.epoch()?,
                base: r.base()?,
            }),
            kind::CATALOG => Command::Catalog(r.catalog_change()?),
            other => {
                return Err(DecodeError(format!(
                    "the entry's kind {other} is unknown or its content is malformed"
                )));
            }
        };
        if r.0.has_remaining() {
            return Err(DecodeError(format!(
                "{} unexpected bytes follow an entry of kind {kind}",
                r.0.remaining()
            )));
        }
        Ok(command)
    }
}

fn put_base_name(out: &mut BytesMut, name: BaseName) {
    out.put_u64_le(name.at.get());
    out.put_u64_le(name.checksum);
}

fn put_base(out: &mut BytesMut, base: &Base) {
    put_base_name(out, base.name);
    out.put_slice(base.replid.as_bytes());
    out.put_u64_le(base.chain.get());
    out.put_u64_le(base.groups);
    out.put_u32_le(base.db.get());
    out.put_u64_le(base.captured.ms());
    out.put_u64_le(base.bytes);
    out.put_u32_le(base.rdb_version);
    out.put_u64_le(base.keys);
    out.put_u128_le(base.digest);
    put_text(out, &base.server);
}

fn put_text(out: &mut BytesMut, text: &str) {
    let mut end = text.len().min(NAME_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    out.put_u16_le(end as u16);
    out.put_slice(&text.as_bytes()[..end]);
}

struct CommandReader(Bytes);

impl CommandReader {
    fn bytes(&mut self, n: usize) -> Result<Bytes, DecodeError> {
        if self.0.remaining() < n {
            return Err(DecodeError(format!(
                "the entry is cut short: its next field needs {n} bytes, but only {} are left",
                self.0.remaining()
            )));
        }
        Ok(self.0.split_to(n))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut a = [0; N];
        a.copy_from_slice(&self.bytes(N)?);
        Ok(a)
    }

    fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.array::<1>()?[0])
    }

    fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn epoch(&mut self) -> Result<Epoch, DecodeError> {
        Epoch::new(self.u64()?).ok_or_else(|| DecodeError("the entry has the invalid epoch 0".into()))
    }

    fn holder(&mut self) -> Result<HolderId, DecodeError> {
        HolderId::new(self.u64()?).ok_or_else(|| DecodeError("the entry has the invalid writer id 0".into()))
    }

    fn replid(&mut self) -> Result<ReplId, DecodeError> {
        ReplId::parse(&self.array::<40>()?).map_err(|e| DecodeError(e.to_string()))
    }

    fn name(&mut self) -> Result<BaseName, DecodeError> {
        Ok(BaseName {
            at: Offset::new(self.u64()?),
            checksum: self.u64()?,
        })
    }

    fn base(&mut self) -> Result<Base, DecodeError> {
        Ok(Base {
            name: self.name()?,
            replid: self.replid()?,
            chain: Chain::from_u64(self.u64()?),
            groups: self.u64()?,
            db: Db::new(self.u32()?),
            captured: WallTime::from_ms(self.u64()?),
            bytes: self.u64()?,
            rdb_version: self.u32()?,
            keys: self.u64()?,
            digest: u128::from_le_bytes(self.array()?),
            server: self.text()?,
        })
    }

    fn catalog_change(&mut self) -> Result<CatalogChange, DecodeError> {
        let len = self.u32()? as usize;
        let bytes = self.bytes(len)?;
        let change = Message::decode(bytes.clone())
            .ok()
            .and_then(CatalogChange::from_wire);
        // Refuse a change that has a field unknown to this version. If this node skipped the field, the nodes would disagree on the
        // catalog.
        let fully_understood = change.filter(|change| change.to_wire().encode_to_vec() == bytes);
        fully_understood
            .ok_or_else(|| DecodeError("its change to the list of named journals is invalid".into()))
    }

    fn text(&mut self) -> Result<String, DecodeError> {
        let len = u16::from_le_bytes(self.array()?) as usize;
        String::from_utf8(self.bytes(len)?.to_vec()).map_err(|e| DecodeError(e.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn base(at: u64) -> Base {
        Base {
            name: BaseName {
                at: Offset::new(at),
                checksum: at * 7,
            },
            replid: ReplId::from_random([1; 20]),
            chain: Chain::from_u64(9),
            groups: 3,
            db: Db::new(2),
            captured: WallTime::from_ms(5),
            bytes: 100,
            rdb_version: 11,
            server: "redis 7.2.4".into(),
            keys: 4,
            digest: 1 << 100,
        }
    }

    fn samples() -> Vec<Command> {
        let replid = ReplId::from_random([1; 20]);
        let holder = HolderId::new(77).unwrap();
        vec![
            Command::Genesis(Genesis {
                cluster: ClusterId::new([3; 16]),
                replid,
            }),
            Command::Append(AppendEntry {
                epoch: Epoch::FIRST,
                replid,
                start: Offset::new(5),
                chain: Chain::from_u64(9),
                payload_crc: 4,
                captured: WallTime::from_ms(1),
                payload: Bytes::from_static(b"*1\r\n$4\r\nPING\r\n"),
            }),
            Command::Acquire(Acquire {
                holder,
                name: "cell-1".into(),
                lease: Duration::from_millis(3000),
                seen_renewals: 8,
                sent: WallTime::from_ms(2),
            }),
            Command::Renew {
                epoch: Epoch::FIRST,
                holder,
                sent: WallTime::from_ms(3),
            },
            Command::Release {
                epoch: Epoch::FIRST,
                holder,
            },
            Command::Session(Session {
                epoch: Epoch::FIRST,
                run_id: RunId::from_random([2; 20]),
                at: Offset::new(6),
                server: "redis 7.0.15".into(),
            }),
            Command::Lineage(LineageStep {
                replid,
                from: Offset::new(6),
                epoch: Some(Epoch::FIRST),
            }),
            Command::Base(NewBase {
                base: base(6),
                previous: None,
            }),
            Command::Base(NewBase {
                base: base(60),
                previous: Some(base(6).name),
            }),
            Command::Adopt(Adopt {
                epoch: Epoch::FIRST,
                base: base(6),
            }),
        ]
    }

    #[test]
    fn every_command_reads_back() {
        for c in samples() {
            assert_eq!(Command::decode(&c.encode()), Ok(c));
        }
    }

    #[test]
    fn anything_cut_short_or_longer_is_refused() {
        for c in samples() {
            let bytes = c.encode();
            for n in 0..bytes.len() {
                assert!(Command::decode(&bytes.slice(..n)).is_err(), "{c:?} cut at {n}");
            }
            let mut longer = bytes.to_vec();
            longer.push(0);
            assert!(Command::decode(&longer.into()).is_err());
        }
    }

    #[test]
    fn an_unknown_version_is_refused_by_name() {
        let mut bytes = samples()[0].encode().to_vec();
        bytes[1] = 9;
        let e = Command::decode(&bytes.into()).unwrap_err();
        assert!(e.to_string().contains("version 9"), "{e}");
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = Command::decode(&bytes.into());
        }
    }
}
