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
//! A standby's server has no session. Its cursors have the highest tag, and 13 bits of its process's id in the bits 32 to 44.
//!
//! Lua prints only 14 digits of a number. So a script's cursor has a shorter tag, in the bits 40 to 44.
//!
//! A server ignores the tag's bits. So a tagged cursor that the proxy can't see, as in a function's arguments, works within its session.

use super::server_info::edit_elements;
use crate::protocol::number::parse_number;
use bytes::Bytes;
use redoubt_resp::command_table::{Fact, Facts};
use redoubt_resp::request::{RequestHead, skip_command};
use redoubt_resp::stream::encoded;
use redoubt_types::{Epoch, RunId};

const TAG_SHIFT: u32 = 45;
const TAG_MAX: u64 = 255;
const SCRIPT_SHIFT: u32 = 40;
const SCRIPT_TAG_MAX: u64 = 31;
const STANDBY_SHIFT: u32 = 32;

/// Returns the position of the cursor among the arguments, if the command is a scan.
pub(crate) fn cursor_position(facts: Facts) -> Option<usize> {
    let positions = [(1, Fact::CursorFirst), (2, Fact::CursorSecond)];
    positions
        .into_iter()
        .find_map(|(position, class)| facts.has(class).then_some(position))
}

/// The tag of the cursors of one session, or of one standby's server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CursorTag {
    value: u64,
    /// The number of bits that are left for the server's cursor.
    shift: u32,
}

impl CursorTag {
    /// Two epochs get the same tag only if they are a multiple of 254 apart.
    pub(crate) fn of(epoch: Epoch) -> Self {
        let value = epoch.get() % (TAG_MAX - 1) + 1;
        CursorTag {
            value,
            shift: TAG_SHIFT,
        }
    }

    /// Returns the tag for a standby's server outside cluster mode.
    pub(crate) fn of_standby(run_id: RunId) -> Self {
        let (id, bits) = (
            crc32fast::hash(run_id.to_string().as_bytes()),
            TAG_SHIFT - STANDBY_SHIFT,
        );
        let value = (TAG_MAX << bits) + u64::from(id) % (1 << bits);
        CursorTag {
            value,
            shift: STANDBY_SHIFT,
        }
    }

    /// Defines the Lua function `scan`, which runs the scan `a` of a script. Its cursor is the argument `at`, and may have either tag.
    pub(crate) fn in_lua(self) -> String {
        let (short, long) = (
            self.value % SCRIPT_TAG_MAX + 1,
            self.value << (TAG_SHIFT - SCRIPT_SHIFT),
        );
        format!(
            "local function scan(a, at)
  local unit, cursor = 2 ^ {SCRIPT_SHIFT}, tonumber(a[at]) or 0
  local tag = math.floor(cursor / unit)
  if tag > 0 and cursor < 2 ^ 53 then a[at] = (tag == {short} or tag == {long}) and string.format('%.0f', cursor % unit) or '0' end
  local reply = plain(a)
  cursor = tonumber(reply[1]) or 0
  if cursor > 0 and cursor < unit then reply[1] = string.format('%.0f', cursor + {short} * unit) end
  return reply
end"
        )
    }

    /// Returns the server's cursor for a client's cursor, or `None` if the client's has no tag.
    pub(crate) fn remove_from(self, cursor: &[u8]) -> Option<u64> {
        let cursor = parse_number::<u64>(cursor)?;
        match cursor >> TAG_SHIFT {
            _ if cursor >> self.shift == self.value => Some(cursor - (self.value << self.shift)),
            1..=TAG_MAX => Some(0),
            _ => None,
        }
    }

    /// Returns whole `commands` with the server's cursors, and the positions of the scans among them.
    pub(crate) fn remove_from_all(self, commands: &Bytes) -> (Bytes, Vec<usize>) {
        let (mut rest, mut sent, mut scans) = (commands.clone(), Vec::new(), Vec::new());
        while !rest.is_empty() {
            // An inline command comes alone.
            let mut command =
                rest.split_to(rest.len() - skip_command(&rest).map_or(0, |(_, after)| after.len()));
            if let Some(mut head) = RequestHead::whole(&command)
                && let Some(position) = cursor_position(head.facts())
            {
                scans.push(sent.len());
                if let Some(cursor) = self.remove_from(head.arg(position)) {
                    head.args[position] = cursor.to_string().into();
                    command = encoded(&Vec::from_iter(head.args.iter().map(|arg| &arg[..])));
                }
            }
            sent.push(command);
        }
        (sent.concat().into(), scans)
    }

    /// Tags the cursors in the reply to an `EXEC`, whose commands at these positions are `scans`.
    pub(crate) fn add_to_all(self, reply: &[u8], scans: &[usize]) -> Option<Vec<u8>> {
        edit_elements(reply, scans.iter().map(|at| (*at, self)), Self::add_to)
    }

    /// Returns a scan's reply, or its first bytes, with a tagged cursor. Returns `None` if they stay unchanged.
    pub(crate) fn add_to(self, prefix: &[u8]) -> Option<Vec<u8>> {
        let mut lines = prefix.strip_prefix(b"*2\r\n$")?.splitn(3, |b| *b == b'\n');
        let cursor = parse_number::<u64>(lines.nth(1)?.strip_suffix(b"\r")?)?;
        let rest = lines
            .next()
            .filter(|_| cursor != 0 && cursor >> self.shift == 0)?;
        let tagged = (cursor | (self.value << self.shift)).to_string();
        let start = format!("*2\r\n${}\r\n{tagged}\r\n", tagged.len());
        Some([start.as_bytes(), rest].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: CursorTag = CursorTag {
        value: 3,
        shift: TAG_SHIFT,
    };
    const TAGGED_17: u64 = (3 << TAG_SHIFT) + 17;

    #[test]
    fn only_the_own_tag_continues_a_scan() {
        let removed = |tag: CursorTag, cursor: u64| tag.remove_from(cursor.to_string().as_bytes());
        assert_eq!(removed(TAG, TAGGED_17), Some(17));
        assert_eq!(removed(CursorTag { value: 4, ..TAG }, TAGGED_17), Some(0));
        for untagged in [0, 17, 1 << 53, u64::MAX] {
            assert_eq!(removed(TAG, untagged), None, "{untagged}");
        }
        for malformed in ["", "x", "-1", "99999999999999999999"] {
            assert_eq!(TAG.remove_from(malformed.as_bytes()), None, "{malformed}");
        }
    }

    #[test]
    fn a_standbys_cursor_continues_only_at_that_server() {
        let [own, other] = ["a", "b"].map(|digit| CursorTag::of_standby(digit.repeat(40).parse().unwrap()));
        let reply = own
            .add_to_all(b"*2\r\n:1\r\n*2\r\n$2\r\n17\r\n*0\r\n", &[1])
            .unwrap();
        let cursor = str::from_utf8(&reply).unwrap().lines().nth(4).unwrap();
        assert!(cursor.parse::<u64>().unwrap() < 1 << 53);
        let commands =
            |cursor| Bytes::from([encoded(&[b"DBSIZE"]), encoded(&[b"SSCAN", b"k", cursor])].concat());
        for (tag, sent) in [(own, "17"), (other, "0"), (TAG, "0")] {
            assert_eq!(
                tag.remove_from_all(&commands(cursor.as_bytes())),
                (commands(sent.as_bytes()), vec![1])
            );
        }
        assert_eq!(own.remove_from(TAGGED_17.to_string().as_bytes()), Some(0));
    }

    #[test]
    fn neighbouring_epochs_have_different_tags_that_fit_a_double() {
        for n in 1..600 {
            let [tag, next] = [n, n + 1].map(|n| CursorTag::of(Epoch::new(n).unwrap()).value);
            assert!(
                tag != 0 && tag != next && (tag + 1) << TAG_SHIFT <= 1 << 53,
                "{n}"
            );
        }
    }
}
