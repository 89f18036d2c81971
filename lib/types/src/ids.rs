//! Defines the identifiers of histories, processes, clusters, nodes and writers.

use std::fmt;
use std::str::FromStr;

/// An identifier that could not be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{id_kind} must be {expected}, not {got:?}")]
pub struct ParseIdError {
    id_kind: &'static str,
    expected: &'static str,
    got: String,
}

fn parse_hex40(id_kind: &'static str, s: &[u8]) -> Result<[u8; 40], ParseIdError> {
    let fail = || ParseIdError {
        id_kind,
        expected: "40 lower-case hexadecimal digits",
        got: String::from_utf8_lossy(&s[..s.len().min(80)]).into_owned(),
    };
    let id: [u8; 40] = s.try_into().map_err(|_| fail())?;
    if !id.iter().all(|c| c.is_ascii_digit() || (b'a'..=b'f').contains(c)) {
        return Err(fail());
    }
    Ok(id)
}

fn hex_of(bytes: [u8; 20]) -> [u8; 40] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut id = [0; 40];
    for (i, b) in bytes.iter().enumerate() {
        id[2 * i] = DIGITS[(b >> 4) as usize];
        id[2 * i + 1] = DIGITS[(b & 15) as usize];
    }
    id
}

macro_rules! hex40_id {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name([u8; 40]);

        impl $name {
            /// Parses the 40 lower-case hexadecimal digits that servers print.
            ///
            /// # Errors
            /// When `s` is anything else.
            pub fn parse(s: &[u8]) -> Result<Self, ParseIdError> {
                parse_hex40($what, s).map($name)
            }

            /// Creates an id from 20 random bytes.
            pub fn from_random(bytes: [u8; 20]) -> Self {
                $name(hex_of(bytes))
            }

            /// Returns the 40 digits.
            pub fn as_bytes(&self) -> &[u8; 40] {
                &self.0
            }

            /// Returns the 40 digits as text.
            pub fn as_str(&self) -> &str {
                std::str::from_utf8(&self.0).unwrap_or_default()
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;
            fn from_str(s: &str) -> Result<Self, ParseIdError> {
                Self::parse(s.as_bytes())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.as_str())
            }
        }
    };
}

hex40_id! {
    /// Redis' identifier for one replication history (`master_replid`).
    ReplId, "a replid"
}
hex40_id! {
    /// Redis' identifier for one redis-server *process* (`run_id` of `INFO server`).
    RunId, "a run_id"
}

/// The identifier of a journal cluster, created at bootstrap.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId([u8; 16]);

impl ClusterId {
    /// Creates an id from 16 random bytes.
    pub const fn new(bytes: [u8; 16]) -> Self {
        ClusterId(bytes)
    }

    /// Returns the 16 bytes, as they are stored on disk.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|b| write!(f, "{b:02x}"))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

impl FromStr for ClusterId {
    type Err = ParseIdError;
    fn from_str(s: &str) -> Result<Self, ParseIdError> {
        let fail = || ParseIdError {
            id_kind: "a cluster id",
            expected: "32 hexadecimal digits",
            got: s.chars().take(80).collect(),
        };
        if s.len() != 32 || !s.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(fail());
        }
        let id = u128::from_str_radix(s, 16).map_err(|_| fail())?;
        Ok(ClusterId(id.to_be_bytes()))
    }
}

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u64);

        impl $name {
            /// Returns the id `n`, or `None` for 0, which means "no id" on disk and wire.
            pub const fn new(n: u64) -> Option<Self> {
                if n == 0 { None } else { Some($name(n)) }
            }

            /// Returns the number, which is never 0.
            pub const fn get(self) -> u64 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }
    };
}

number_id! {
    /// The Raft id of a journal node. Formatting a data directory creates a new id. A node that lost its disk has forgotten its earlier
    /// votes, and the new id prevents it from voting again under the old id (H6).
    NodeId
}
number_id! {
    /// The identifier of a writer *process*. It is random at each start, so a lease belongs to one process (H14).
    HolderId
}

/// The name of a journal. Every set of nodes has the journal `default`; all others are *named journals*.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JournalName(String);

impl JournalName {
    /// The name of the journal that is used when no name is given.
    pub const DEFAULT: &str = "default";

    /// Parses a name: 1 to 64 of `a-z`, `0-9`, `-`.
    ///
    /// # Errors
    /// When `s` is anything else.
    pub fn parse(s: &str) -> Result<Self, ParseIdError> {
        let ok = (1..=64).contains(&s.len())
            && s.bytes()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-');
        if !ok {
            return Err(ParseIdError {
                id_kind: "a journal name",
                expected: "1 to 64 lower-case letters, digits or hyphens",
                got: s.chars().take(80).collect(),
            });
        }
        Ok(JournalName(s.to_owned()))
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this is the journal `default`.
    pub fn is_default(&self) -> bool {
        self.0 == Self::DEFAULT
    }
}

impl Default for JournalName {
    fn default() -> Self {
        JournalName(Self::DEFAULT.to_owned())
    }
}

impl fmt::Display for JournalName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_survive_parsing_and_printing() {
        let s = "0123456789abcdef0123456789abcdef01234567";
        assert_eq!(s.parse::<ReplId>().unwrap().to_string(), s);
        assert!("0123".parse::<ReplId>().is_err());
        assert!(s.to_uppercase().parse::<RunId>().is_err());
        assert_eq!(ReplId::from_random([0xa5; 20]).as_str(), "a5".repeat(20));
        let c = ClusterId::new([7; 16]);
        assert_eq!(c.to_string().parse::<ClusterId>().unwrap(), c);
        assert!("zz".repeat(16).parse::<ClusterId>().is_err());
    }

    #[test]
    fn journal_names_allow_only_a_few_characters() {
        assert!(JournalName::parse("default").is_ok());
        for bad in ["", "a/b", "Ä", &"x".repeat(65)] {
            assert!(JournalName::parse(bad).is_err(), "{bad}");
        }
    }
}
