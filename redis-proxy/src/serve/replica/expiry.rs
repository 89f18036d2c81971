//! Finds the replies that the standby's clock may have changed (H34). This module is pure.
//!
//! A replica hides a key once its own clock has passed the key's deadline. The journal does not order that event. For example, the master
//! runs `PEXPIRE` just before the deadline, and the commit comes just after it. A standby would answer nil in between, and later the value.
//!
//! Most replies show that their key was visible. Any other read runs with a *probe*, in one transaction:
//!
//! ```text
//! MULTI, GET k, EXISTS k, MEMORY USAGE k, EXEC   ─▶   nil, 0, nil: the key is absent, so the reply stands
//!                                                     nil, 0, 56:  the key is hidden, so the master must answer
//! ```

use bytes::{Bytes, BytesMut};
use redoubt_resp::reply::ReplyScanner;
use redoubt_resp::stream::encode_command;

pub(super) const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
pub(super) const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// How a read's reply shows that no key was hidden.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    /// The read may be old, so every reply counts.
    Any,
    /// The command ignores deadlines, as `DBSIZE` does.
    NotNeeded,
    /// The command has one key, and no missing key gives data.
    AnyData,
    /// The reply has a nil for each missing key, as that of `MGET` has.
    NoNil,
    /// Only a probe can show it.
    Probe,
}

impl Evidence {
    /// Whether `reply` is right whatever the clock shows.
    pub(super) fn is_in(self, reply: &[u8]) -> bool {
        match self {
            Evidence::Any => true,
            Evidence::NotNeeded => !is_error(reply),
            Evidence::AnyData => begins_with_data(reply),
            // A value that contains such a line only causes a needless probe.
            Evidence::NoNil => {
                reply.starts_with(b"*") && !reply.split_inclusive(|byte| *byte == b'\n').any(is_nil)
            }
            Evidence::Probe => false,
        }
    }
}

/// Whether the command with this name, in lower case, gives a deadline to a part of a value. Each type with such parts has its own
/// `PEXPIREAT`: `HPEXPIREAT` for the fields of a hash, and `SPEXPIREAT` for the members of a set.
pub(super) fn sets_field_deadline(command: &str) -> bool {
    let prefix = command.strip_suffix("expireat");
    prefix.is_some_and(|prefix| !matches!(prefix, "" | "p"))
}

pub(super) fn is_error(frame: &[u8]) -> bool {
    matches!(frame.first(), Some(b'-' | b'!'))
}

fn is_nil(frame: &[u8]) -> bool {
    matches!(frame, b"$-1\r\n" | b"_\r\n")
}

/// Whether the reply's first value is a string that is not empty, a positive integer or a score.
fn begins_with_data(reply: &[u8]) -> bool {
    let mut lines = reply.split_inclusive(|byte| *byte == b'\n');
    let first = lines.find(|line| !matches!(line, [b'*' | b'~' | b'%', b'1'..=b'9', ..]));
    matches!(first, Some([b'$' | b':', b'1'..=b'9', ..] | [b',', ..]))
}

/// Appends `commands` with a probe of `keys` to `output`.
pub(super) fn encode_probed(commands: &[u8], keys: &[Bytes], output: &mut BytesMut) {
    output.extend_from_slice(MULTI);
    output.extend_from_slice(commands);
    if !keys.is_empty() {
        let keys = keys.iter().map(|key| &key[..]);
        encode_command(&Vec::from_iter([&b"EXISTS"[..]].into_iter().chain(keys)), output);
    }
    for key in keys {
        encode_command(&[b"MEMORY", b"USAGE", key, b"SAMPLES", b"1"], output);
    }
    output.extend_from_slice(EXEC);
}

/// Returns the number of commands in a probe of `keys`, without `MULTI` and `EXEC`.
pub(super) fn probe_length(keys: &[Bytes]) -> usize {
    keys.len() + keys.len().min(1)
}

/// The result of a read with a probe.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Probed {
    /// The replies to the client's commands, one after another.
    Stands(Bytes),
    Hidden,
}

/// Reads the reply to `EXEC`, which begins with the replies to `command_count` commands. Returns `None` if the server has refused the
/// transaction.
pub(super) fn decode_probed(reply: &Bytes, command_count: usize) -> Option<Probed> {
    let start = reply.strip_prefix(b"*")?.iter().position(|byte| *byte == b'\n')? + 2;
    let mut ends = vec![start];
    let mut scanner = ReplyScanner::new();
    scanner
        .scan(&reply[start..], |frame| ends.push(start + frame.end))
        .ok()?;
    let mut probe = ends
        .get(command_count..)?
        .windows(2)
        .map(|pair| &reply[pair[0]..pair[1]]);
    let visible = probe.next().unwrap_or(b":0\r\n");
    let stored = probe.filter(|size| !is_nil(size)).count();
    Some(match visible == format!(":{stored}\r\n").as_bytes() {
        true => Probed::Stands(reply.slice(start..ends[command_count])),
        false => Probed::Hidden,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_reply_for_a_missing_key_counts_as_data() {
        let missing = "$-1|_|$0||:0|:-2|*0|*-1|%0|~0|+none|-ERR no such key|*2|$-1|$-1|*1|:0|*1|:-2|";
        let mut rest = missing.replace('|', "\r\n").into_bytes();
        while let Some(frame) = ReplyScanner::new().next_frame(&rest).unwrap() {
            let reply = Vec::from_iter(rest.drain(..frame.end));
            assert!(!Evidence::AnyData.is_in(&reply), "{}", reply.escape_ascii());
        }
        for data in ["$1|0|", ":10|", ",0|", "%1|$1|f|$0||", "*1|*2|$3|1-1|*0|"] {
            assert!(
                Evidence::AnyData.is_in(data.replace('|', "\r\n").as_bytes()),
                "{data}"
            );
        }
        let mget = |reply: &str| Evidence::NoNil.is_in(reply.replace('|', "\r\n").as_bytes());
        let replies = ["*2|$1|a|$0||", "*2|$1|a|$-1|", "*2|_|$1|a|", "-NOPERM|"];
        assert_eq!(replies.map(mget), [true, false, false, false]);
    }

    #[test]
    fn a_probe_tells_a_hidden_key_from_an_absent_key() {
        let decode = |reply: &str, count| decode_probed(&reply.replace('|', "\r\n").into(), count);
        let stands = |replies: &str| Some(Probed::Stands(replies.replace('|', "\r\n").into()));
        assert_eq!(decode("*3|$-1|:0|$-1|", 1), stands("$-1|"));
        assert_eq!(decode("*3|$-1|:0|:56|", 1), Some(Probed::Hidden));
        assert_eq!(decode("*5|*1|:1|_|:1|:56|_|", 2), stands("*1|:1|_|"));
        assert_eq!(decode("*4|:1|:1|:56|:56|", 1), Some(Probed::Hidden));
        assert_eq!(decode("*1|:7|", 1), stands(":7|"));
        assert_eq!(decode("-EXECABORT|", 1), None);
    }
}
