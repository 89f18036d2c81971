//! Compares the states of a key or function library, and decides what happens to it. This module is pure. An absent state is `None`.

use super::options::Existing;
use redoubt_rdb::{Digest, KeySeen, RdbReader, key_of_dump, strings_rdb};
use redoubt_resp::reply::Value;
use redoubt_types::WallTime;

/// The effect of a restore on a key or function library. If several masters differ about a library, the greatest verdict counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Expired,
    Equal,
    /// The target has it, and the user does not want it replaced.
    Kept,
    /// It was written without a comparison.
    Restored,
    Created,
    Replaced,
    Deleted,
    /// A saved shard lacks the key, and may have given its slot away.
    MaybeMoved,
    /// A restore has kept the target's key, which differs from the restored one.
    Rewritten,
    Conflict,
}

impl Verdict {
    /// Whether a merge must write.
    pub(super) fn writes(self) -> bool {
        matches!(self, Verdict::Created | Verdict::Replaced | Verdict::Deleted)
    }
}

/// A value's logical content, and its expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct State {
    value: Digest,
    expires_at_ms: Option<i64>,
}

impl State {
    /// Equal values get equal states, whatever their encodings. A value that only a module can read is compared as it is written.
    pub(super) fn of_dump(dump: &[u8], expires_at_ms: Option<i64>) -> Self {
        let value = key_of_dump(dump).map(digest_of);
        State {
            value: value.unwrap_or_else(|| State::of_bytes(dump).value),
            expires_at_ms,
        }
    }

    /// Returns the state of a library's code.
    pub(super) fn of_bytes(bytes: &[u8]) -> Self {
        let mut value = Digest::default();
        // This file is always valid.
        let _read =
            RdbReader::new().feed_with(&strings_rdb([("", bytes)].into_iter()), |key| value = key.meaning);
        State {
            value,
            expires_at_ms: None,
        }
    }

    /// Reads the replies to `DUMP` and `PEXPIRETIME`.
    pub(super) fn of_replies(replies: &[Value]) -> Option<Self> {
        let expires_at_ms = replies.get(1)?.as_int().filter(|at| *at >= 0);
        Some(State::of_dump(replies[0].as_bytes()?, expires_at_ms))
    }

    /// Returns `None` if the key has expired by `now`.
    pub(super) fn at(self, now: WallTime) -> Option<Self> {
        (!has_expired(self.expires_at_ms, now)).then_some(self)
    }
}

pub(super) fn has_expired(expires_at_ms: Option<i64>, now: WallTime) -> bool {
    expires_at_ms.is_some_and(|at| u64::try_from(at).unwrap_or(0) <= now.ms())
}

fn digest_of(key: KeySeen<'_>) -> Digest {
    if key.is_read { key.meaning } else { key.digest }
}

/// Says what a restore of `past` would do.
pub(super) fn predict(past: State, live: Option<State>, existing: Existing) -> Verdict {
    match live {
        None => Verdict::Created,
        Some(live) if live == past => Verdict::Equal,
        Some(_) if existing == Existing::Replace => Verdict::Replaced,
        Some(_) => Verdict::Kept,
    }
}

/// Decides about something that the saved server has changed since the fork. An expired state must be `None`.
pub(super) fn merge(
    fork: Option<State>,
    saved: Option<State>,
    live: Option<State>,
    existing: Existing,
) -> Verdict {
    match (saved, live) {
        // The saved server has only changed a key that is gone by now anyway.
        _ if saved == fork => Verdict::Expired,
        _ if saved == live => Verdict::Equal,
        _ if live != fork && existing != Existing::Replace => Verdict::Conflict,
        (None, _) => Verdict::Deleted,
        (_, None) => Verdict::Created,
        _ => Verdict::Replaced,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a `DUMP` of RDB version 10. The comparison ignores its checksum.
    fn dump(value: &[u8]) -> Vec<u8> {
        [value, &[10, 0], &[0; 8]].concat()
    }

    #[test]
    fn only_the_content_and_the_expiry_time_count() {
        let state = |value: &[u8], expiry| State::of_dump(&dump(value), expiry);
        // A set of two members, in both orders.
        let (ab, ba) = (b"\x02\x02\x01a\x01b", b"\x02\x02\x01b\x01a");
        assert_eq!(state(ab, None), state(ba, None));
        assert_ne!(state(ab, None), state(ab, Some(5)));
        assert_ne!(state(ab, None), state(b"\x02\x02\x01a\x01c", None));
        assert_ne!(
            state(b"\xc8one", None),
            state(b"\xc8two", None),
            "an unknown type"
        );
        assert_eq!(state(ab, Some(5)).at(WallTime::from_ms(5)), None);
        assert!(state(ab, Some(5)).at(WallTime::from_ms(4)).is_some());
    }

    #[test]
    fn a_merge_overwrites_a_later_write_only_on_request() {
        let [old, saved, new] = ["old", "saved", "new"].map(|text| Some(State::of_bytes(text.as_bytes())));
        for (fork, saved, live, verdict, when_replacing) in [
            (old, saved, old, Verdict::Replaced, Verdict::Replaced),
            (None, saved, None, Verdict::Created, Verdict::Created),
            (old, None, old, Verdict::Deleted, Verdict::Deleted),
            (old, saved, saved, Verdict::Equal, Verdict::Equal),
            (old, None, None, Verdict::Equal, Verdict::Equal),
            (old, saved, new, Verdict::Conflict, Verdict::Replaced),
            (old, saved, None, Verdict::Conflict, Verdict::Created),
            (old, None, new, Verdict::Conflict, Verdict::Deleted),
            (None, None, new, Verdict::Expired, Verdict::Expired),
        ] {
            assert_eq!(merge(fork, saved, live, Existing::Refuse), verdict);
            assert_eq!(merge(fork, saved, live, Existing::Replace), when_replacing);
        }
    }
}
