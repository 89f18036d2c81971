//! Defines the errors of the RDB reader.

use crate::{KeyName, Magic, newest};

const UNKNOWN: &str =
    "which this release of Redoubt can't read: a newer server has written it, or the file is damaged";

/// The reason that an RDB is refused. A retry never helps, because the same bytes fail in the same way.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RdbError {
    /// The first bytes are not those of an RDB.
    #[error("this is not an RDB file: it begins with {found:?}")]
    NotAnRdb {
        /// The first nine bytes, escaped.
        found: String,
    },
    /// A version of the format that this reader does not know.
    #[error(
        "the file has version {version} of {magic}'s RDB format, and this Redoubt reads versions up to {}: upgrade Redoubt",
        newest(*magic)
    )]
    UnknownVersion {
        /// The product whose version numbers apply.
        magic: Magic,
        /// The version in the file.
        version: u32,
    },
    /// A value type that this reader does not know for the file's RDB version.
    #[error("the RDB (version {version}) has the value type {type_byte} at byte {at}, {UNKNOWN}")]
    UnknownType {
        /// The version in the file.
        version: u32,
        /// The type byte.
        type_byte: u8,
        /// The byte's position in the file.
        at: u64,
    },
    /// An opcode that this reader does not know or can't interpret correctly.
    #[error("the RDB (version {version}) has the opcode {opcode} at byte {at}, {UNKNOWN}")]
    UnknownOpcode {
        /// The version in the file.
        version: u32,
        /// The opcode.
        opcode: u8,
        /// The byte's position in the file.
        at: u64,
    },
    /// The structure is broken.
    #[error("the RDB is broken at byte {at}: {what}")]
    Broken {
        /// A description of the fault.
        what: &'static str,
        /// The number of bytes read so far.
        at: u64,
    },
    /// An element that must be buffered whole exceeds the reader's limit.
    #[error("the RDB has an element of {bytes} bytes at byte {at}, but Redoubt reads at most {bytes_max}")]
    TooLarge {
        /// Its declared length.
        bytes: u64,
        /// The limit in bytes.
        bytes_max: u64,
        /// The number of bytes read so far.
        at: u64,
    },
    /// An error that occurred within a key's value.
    #[error("{why}, in key {key}")]
    InKey {
        /// The key.
        key: Box<KeyName>,
        /// The error.
        why: Box<RdbError>,
    },
    /// More bytes follow the end of the RDB.
    #[error("the RDB is damaged: extra bytes follow its end at byte {at}")]
    BytesBehind {
        /// The length of the RDB.
        at: u64,
    },
    /// The input ended before the RDB was complete.
    #[error("the RDB is cut off after {bytes} bytes")]
    Truncated {
        /// The number of bytes read.
        bytes: u64,
    },
    /// The RDB's own checksum does not match its bytes.
    #[error(
        "the RDB fails its checksum: it records the CRC-64 {stored:016x}, but its bytes have {computed:016x}"
    )]
    WrongCrc {
        /// The checksum stored in the file.
        stored: u64,
        /// The checksum computed from the bytes.
        computed: u64,
    },
}

/// An error without its position in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The input is used up. The reader keeps its place, and continues when more input arrives.
    Incomplete,
    /// A complete value has no elements. Old server versions wrote such keys, so servers skip them when they load a file.
    Empty,
    /// A packed encoding, such as a listpack, is inconsistent. Servers load such a value without checking it.
    Inconsistent(&'static str),
    /// See [`RdbError::Broken`].
    Broken(&'static str),
    /// See [`RdbError::TooLarge`].
    TooLarge { bytes: u64, bytes_max: u64 },
    /// See [`RdbError::UnknownType`].
    UnknownType(u8),
    /// See [`RdbError::UnknownOpcode`].
    UnknownOpcode(u8),
    /// See [`RdbError::NotAnRdb`].
    NotAnRdb([u8; 9]),
    /// See [`RdbError::UnknownVersion`].
    UnknownVersion { magic: Magic, version: u32 },
    /// See [`RdbError::WrongCrc`].
    WrongCrc { stored: u64, computed: u64 },
}

impl Fault {
    /// Turns [`Fault::Incomplete`] into the fault `what`, for an input that can't continue.
    pub(crate) fn or_cut_off(self, what: &'static str) -> Fault {
        match self {
            Fault::Incomplete => Fault::Broken(what),
            other => other,
        }
    }

    /// Converts this to an error at byte `at` of a file with `version`.
    pub(crate) fn at(self, at: u64, version: u32) -> RdbError {
        match self {
            Fault::Incomplete => RdbError::Truncated { bytes: at },
            Fault::Empty => Fault::Broken("a key has an empty value").at(at, version),
            Fault::Broken(what) | Fault::Inconsistent(what) => RdbError::Broken { what, at },
            Fault::TooLarge { bytes, bytes_max } => RdbError::TooLarge { bytes, bytes_max, at },
            Fault::UnknownType(type_byte) => RdbError::UnknownType {
                version,
                type_byte,
                at,
            },
            Fault::UnknownOpcode(opcode) => RdbError::UnknownOpcode { version, opcode, at },
            Fault::NotAnRdb(bytes) => RdbError::NotAnRdb {
                found: bytes.escape_ascii().to_string(),
            },
            Fault::UnknownVersion { magic, version } => RdbError::UnknownVersion { magic, version },
            Fault::WrongCrc { stored, computed } => RdbError::WrongCrc { stored, computed },
        }
    }
}
