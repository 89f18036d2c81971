//! Formats a key's name for messages.

use redoubt_types::Db;
use std::fmt;

/// The maximum number of bytes shown of a key's name.
const SHOWN_BYTES_MAX: usize = 100;

/// A key's name for display: quoted, shortened, and with its database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyName {
    db: Db,
    shown: String,
    /// The name's full length, if it is shortened.
    shortened: Option<u64>,
}

impl KeyName {
    /// Creates the display name of the key `name` in `db`.
    pub fn new(db: Db, name: &[u8]) -> Self {
        Self::shortened(db, &name[..name.len().min(SHOWN_BYTES_MAX)], name.len() as u64)
    }

    /// Creates a display name from the first part of a key's name. `front` is that part, and `bytes` is the length of the whole name.
    pub(crate) fn shortened(db: Db, front: &[u8], bytes: u64) -> Self {
        let mut shown = String::new();
        for chunk in front.utf8_chunks() {
            shown.extend(chunk.valid().chars().flat_map(char::escape_debug));
            for byte in chunk.invalid() {
                shown += &format!("\\x{byte:02x}");
            }
        }
        let shortened = (bytes > front.len() as u64).then_some(bytes);
        KeyName { db, shown, shortened }
    }
}

impl fmt::Display for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shortened {
            Some(bytes) => write!(f, "\"{}…\" ({bytes} bytes)", self.shown)?,
            None => write!(f, "\"{}\"", self.shown)?,
        }
        write!(f, " of database {}", self.db.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_quoted_and_short() {
        let shown = |name: &[u8]| KeyName::new(Db::new(3), name).to_string();
        let quoted = shown("größe:\"1\"\n".as_bytes());
        assert_eq!(quoted, r#""größe:\"1\"\n" of database 3"#);
        assert_eq!(shown(b"\0\xff"), r#""\0\xff" of database 3"#);
        let long = shown(&[b'x'; 1 << 20]);
        assert!(long.len() < 150, "{long}");
        assert!(long.contains("x…\" (1048576 bytes)"), "{long}");
    }
}
