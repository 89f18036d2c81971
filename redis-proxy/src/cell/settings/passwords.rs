//! Lets a shard's clients repeat the removal of a password. This module is pure.
//!
//! A cluster client sends `ACL SETUSER app >new <old` to every node. A shard's nodes have one set of users, so its master gets the command
//! several times, and would refuse to remove `old` again. The proxy therefore replaces `<old` by three rules:
//!
//! | `app` has that password, or has just lost it | rules | result |
//! |---|---|---|
//! | yes | `>old >old <old` | The removal succeeds |
//! | no | `<old >old <old` | The first rule decides, and the other two cancel each other |
//!
//! The server applies all rules in one step, so nobody can log in with `old` in between. Both forms have the same arguments except for one
//! byte. A client without the right to `ACL SETUSER` can read how many bytes the server has received and buffered, and must not learn from
//! these numbers whether it has guessed a password.
//!
//! Adding a password clears `nopass`, and creates a user that does not exist. So no password of such a user counts as removable. Another
//! client's `nopass` or `ACL DELUSER` can still overtake a command that the proxy has already forwarded. The user then gets only the
//! passwords that this command adds, and a deleted user returns with only this command's rules. Making those commands wait would let any
//! client delay a revocation.

use bytes::Bytes;
use redoubt_types::BootTime;
use ring::digest::{SHA256, digest};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// How long the removal of a password may be repeated.
const REPEATABLE_FOR: Duration = Duration::from_secs(60);
/// The most lost passwords that the proxy remembers. Each needs about 200 bytes.
const LOST_MAX: usize = 4096;

/// The passwords that users have just lost, oldest first.
#[derive(Debug, Default)]
pub(super) struct LostPasswords(VecDeque<LostPassword>);

#[derive(Debug)]
struct LostPassword {
    /// A name can be long, and its hash can't.
    user_hash: Vec<u8>,
    hash: Vec<u8>,
    until: BootTime,
}

impl LostPasswords {
    /// Takes a user's listings before and after a change. A deleted user has no listing, and leaves nothing to a later user of its name.
    pub(super) fn on_change(&mut self, user: &[u8], before: &[u8], after: Option<&[u8]>, now: BootTime) {
        let user_hash = hash_of(user);
        let Some(after) = after else {
            self.0.retain(|lost| lost.user_hash != user_hash);
            return;
        };
        let kept = BTreeSet::from_iter(hashes_in(after));
        for hash in hashes_in(before).filter(|hash| !kept.contains(hash)) {
            if self.0.len() == LOST_MAX {
                self.0.pop_front();
            }
            self.0.push_back(LostPassword {
                user_hash: user_hash.clone(),
                hash: hash.to_vec(),
                until: now.plus(REPEATABLE_FOR),
            });
        }
    }

    /// Returns the hashes of the passwords that a user with this listing has, or has just lost.
    pub(super) fn removable(&self, user: &[u8], listing: &[u8], now: BootTime) -> BTreeSet<Vec<u8>> {
        if listing.split(|b| *b == b' ').any(|rule| is_rule(rule, "nopass")) {
            return BTreeSet::new();
        }
        let user_hash = hash_of(user);
        let lost = self
            .0
            .iter()
            .filter(|lost| now < lost.until && lost.user_hash == user_hash);
        let lost = lost.map(|lost| lost.hash.clone());
        hashes_in(listing).map(<[u8]>::to_vec).chain(lost).collect()
    }
}

/// Returns the arguments that replace those of an `ACL SETUSER`, or `None` if it removes no password. `removable` returns the hashes of a
/// user's removable passwords.
pub(crate) fn with_repeatable_removals(
    args: &[Bytes],
    removable: impl FnOnce(&[u8]) -> BTreeSet<Vec<u8>>,
) -> Option<Vec<Bytes>> {
    let (start, rules) = args.split_at_checked(3)?;
    if !rules.iter().any(|rule| matches!(rule.first(), Some(b'<' | b'!'))) {
        return None;
    }
    let (mut removable, mut replacement) = (removable(&start[2][..]), start.to_vec());
    for rule in rules {
        let removed = match rule.split_first() {
            Some((b'<', password)) => Some((hash_of(password), [&b">"[..], password].concat())),
            Some((b'!', hash)) => Some((hash.to_vec(), [&b"#"[..], hash].concat())),
            _ => None,
        };
        // A removal that follows a reset or the same removal fails on any server, and must fail here too.
        if ["reset", "resetpass", "nopass"]
            .iter()
            .any(|word| is_rule(rule, word))
        {
            removable.clear();
        }
        if let Some((hash, addition)) = removed {
            let addition = Bytes::from(addition);
            let first = if removable.remove(&hash) { &addition } else { rule };
            replacement.extend([first.clone(), addition.clone()]);
        }
        replacement.push(rule.clone());
    }
    Some(replacement)
}

/// Whether a server takes `rule` for `word`. It ignores the bytes after a NUL.
pub(super) fn is_rule(rule: &[u8], word: &str) -> bool {
    let text = rule.split(|b| *b == 0).next().unwrap_or_default();
    text.eq_ignore_ascii_case(word.as_bytes())
}

fn hashes_in(listing: &[u8]) -> impl Iterator<Item = &[u8]> {
    listing
        .split(|b| *b == b' ')
        .filter_map(|rule| rule.strip_prefix(b"#"))
}

/// Returns the SHA-256 in hexadecimal digits, as a server lists it.
fn hash_of(text: &[u8]) -> Vec<u8> {
    let hash = digest(&SHA256, text);
    String::from_iter(hash.as_ref().iter().map(|b| format!("{b:02x}"))).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{at, head};

    /// The hash of the password `old`.
    const OLD: &str = "cba06b5736faf67e54b07b561eae94395e774c517a7d910a54369e1263ccfbd4";

    /// Returns the rules that the server gets, if `old` is removable.
    fn sent(rules: &str) -> Option<String> {
        let args = head(&format!("ACL SETUSER app {}", rules.replace("OLD", OLD))).args;
        let args = with_repeatable_removals(&args, |_| BTreeSet::from([OLD.as_bytes().to_vec()]))?;
        let rules = Vec::from_iter(args[3..].iter().map(|rule| String::from_utf8_lossy(rule)));
        Some(rules.join(",").replace(OLD, "OLD"))
    }

    #[test]
    fn only_a_removable_password_is_added_before_its_removal() {
        assert_eq!(sent(">new <old").unwrap(), ">new,>old,>old,<old");
        assert_eq!(
            sent("!OLD <wrong").unwrap(),
            "#OLD,#OLD,!OLD,<wrong,>wrong,<wrong"
        );
        assert_eq!(sent("on >old"), None);
    }

    #[test]
    fn a_removal_that_fails_on_any_server_still_fails() {
        assert_eq!(sent("<old !OLD").unwrap(), ">old,>old,<old,!OLD,#OLD,!OLD");
        for reset in ["reset", "RESETPASS", "nopass"] {
            assert_eq!(
                sent(&format!("{reset} <old")).unwrap(),
                format!("{reset},<old,>old,<old")
            );
        }
    }

    #[test]
    fn no_length_shows_whether_a_guess_is_right() {
        for rules in ["<old", "!OLD", ">new <old !OLD on", "<wrong <old"] {
            let args = head(&format!("ACL SETUSER app {}", rules.replace("OLD", OLD))).args;
            let [right, wrong] = [OLD, "another hash"].map(|hash| {
                with_repeatable_removals(&args, |_| BTreeSet::from([hash.as_bytes().to_vec()])).unwrap()
            });
            assert_ne!(right, wrong, "{rules}");
            let lengths = |args: &[Bytes]| Vec::from_iter(args.iter().map(Bytes::len));
            assert_eq!(lengths(&right[..]), lengths(&wrong[..]), "{rules}");
        }
    }

    #[test]
    fn a_lost_password_is_removable_for_a_minute_and_only_from_its_user() {
        let mut lost = LostPasswords::default();
        lost.on_change(b"app", b"on #aa #bb ~*", Some(&b"on #bb ~*"[..]), at(0));
        let removable = |lost: &LostPasswords, user: &str, listing: &str, ms: u64| {
            let hashes = lost.removable(user.as_bytes(), listing.as_bytes(), at(ms));
            String::from_utf8(hashes.into_iter().flatten().collect()).unwrap()
        };
        assert_eq!(removable(&lost, "app", "on #bb", 59_999), "aabb");
        assert_eq!(removable(&lost, "app", "on #bb", 60_000), "bb");
        assert_eq!(removable(&lost, "other", "on", 0), "");
        assert_eq!(removable(&lost, "app", "on nopass", 0), "");
        lost.on_change(b"app", b"on #bb", None, at(0));
        assert_eq!(removable(&lost, "app", "on", 0), "");
    }

    #[test]
    fn the_oldest_lost_password_makes_space() {
        let mut lost = LostPasswords::default();
        for n in 0..=LOST_MAX {
            lost.on_change(b"app", format!("#{n}").as_bytes(), Some(&b"on"[..]), at(0));
        }
        let removable = lost.removable(b"app", b"on", at(0));
        assert_eq!(
            (removable.len(), removable.contains(&b"0"[..])),
            (LOST_MAX, false)
        );
    }
}
