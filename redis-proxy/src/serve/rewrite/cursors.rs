//! Tags the cursors of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN` with their session. This module is pure.
//!
//! Each server process orders its keys differently, so a scan that continues in another process would miss keys. With the tag, such a scan
//! begins again. It then returns some keys twice, which a scan may always do.
//!
//! | bits of a cursor | content |
//! |---|---|
//! | 0 to 44 | The server's cursor. Newer servers put the slot into the lowest 14 bits |
//! | 45 to 52 | The tag, or 0 for none |
//! | 53 to 63 | 0, because some clients keep a cursor in a floating-point number |
//!
//! A server ignores the tag's bits. So a tagged cursor that the proxy can't see, as in a script's arguments, works within its session.

use crate::protocol::number::parse_number;
use redoubt_resp::command_table::{Fact, Facts};
use redoubt_types::Epoch;

const TAG_SHIFT: u32 = 45;
const TAG_MAX: u64 = 255;

/// Returns the position of the cursor among the arguments, if the command is a scan.
pub(crate) fn cursor_position(facts: Facts) -> Option<usize> {
    let positions = [(1, Fact::CursorFirst), (2, Fact::CursorSecond)];
    positions
        .into_iter()
        .find_map(|(position, class)| facts.has(class).then_some(position))
}

/// The tag of one session's cursors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CursorTag(u64);

impl CursorTag {
    /// Two epochs get the same tag only if they are a multiple of [`TAG_MAX`] apart.
    pub(crate) fn of(epoch: Epoch) -> Self {
        CursorTag(epoch.get() % TAG_MAX + 1)
    }

    /// Returns the server's cursor for a client's cursor, or `None` if the client's has no tag.
    pub(crate) fn remove_from(self, cursor: &[u8]) -> Option<u64> {
        let cursor = parse_number::<u64>(cursor)?;
        match cursor >> TAG_SHIFT {
            tag if tag == self.0 => Some(cursor - (tag << TAG_SHIFT)),
            1..=TAG_MAX => Some(0),
            _ => None,
        }
    }

    /// Returns the first bytes of a scan's reply with a tagged cursor, or `None` if they stay unchanged.
    pub(super) fn add_to(self, prefix: &[u8]) -> Option<Vec<u8>> {
        let mut lines = prefix.strip_prefix(b"*2\r\n$")?.splitn(3, |b| *b == b'\n');
        let cursor = parse_number::<u64>(lines.nth(1)?.strip_suffix(b"\r")?)?;
        let rest = lines.next().filter(|_| cursor != 0 && cursor >> TAG_SHIFT == 0)?;
        let tagged = (cursor | (self.0 << TAG_SHIFT)).to_string();
        let start = format!("*2\r\n${}\r\n{tagged}\r\n", tagged.len());
        Some([start.as_bytes(), rest].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: CursorTag = CursorTag(3);
    const TAGGED_17: u64 = (3 << TAG_SHIFT) + 17;

    #[test]
    fn only_the_own_tag_continues_a_scan() {
        let removed = |tag: CursorTag, cursor: u64| tag.remove_from(cursor.to_string().as_bytes());
        assert_eq!(removed(TAG, TAGGED_17), Some(17));
        assert_eq!(removed(CursorTag(4), TAGGED_17), Some(0));
        for untagged in [0, 17, 1 << 53, u64::MAX] {
            assert_eq!(removed(TAG, untagged), None, "{untagged}");
        }
        for malformed in ["", "x", "-1", "99999999999999999999"] {
            assert_eq!(TAG.remove_from(malformed.as_bytes()), None, "{malformed}");
        }
    }

    #[test]
    fn neighbouring_epochs_have_different_tags_that_fit_a_double() {
        for n in 1..600 {
            let [tag, next] = [n, n + 1].map(|n| CursorTag::of(Epoch::new(n).unwrap()).0);
            assert!(
                tag != 0 && tag != next && (tag + 1) << TAG_SHIFT <= 1 << 53,
                "{n}"
            );
        }
    }
}
