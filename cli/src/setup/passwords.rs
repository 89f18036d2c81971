//! Tracks the changes of the administrator's password. This module is pure.
//!
//! A change has two steps, and each host installs each step. The programs of a host log in only to each other, so the hosts need no order.
//!
//! | after | the programs send | the servers accept | the file of former passwords |
//! |---|---|---|---|
//! | the first run | A | A | |
//! | `--change-password` | B | A and B | `accepted hash(A)` |
//! | `--drop-old-password` | B | B | `refused hash(A)` |
//!
//! The file keeps every former hash. So a host can skip steps, and an older folder can't bring a password back.

use ring::digest::{SHA256, digest};
use std::fmt;

/// The SHA-256 hashes of the former passwords, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FormerPasswords {
    refused: Vec<String>,
    /// The last one, while the servers still accept it.
    accepted: Option<String>,
}

/// Returns a password's hash, as a server lists it.
pub(super) fn hash_of(password: &str) -> String {
    let hash = digest(&SHA256, password.as_bytes());
    String::from_iter(hash.as_ref().iter().map(|byte| format!("{byte:02x}")))
}

impl FormerPasswords {
    /// Parses the text that [`fmt::Display`] writes.
    pub(super) fn parse(text: &str) -> Result<FormerPasswords, String> {
        let mut former = FormerPasswords::default();
        let is_hash = |hash: &str| hash.len() == 64 && hash.bytes().all(|b| b"0123456789abcdef".contains(&b));
        for (line, number) in text.lines().zip(1..) {
            let entry = line.split_once(' ');
            match entry.filter(|(_, hash)| is_hash(hash) && former.accepted.is_none()) {
                Some(("refused", hash)) => former.refused.push(hash.to_owned()),
                Some(("accepted", hash)) => former.accepted = Some(hash.to_owned()),
                _ => return Err(format!("line {number} is damaged")),
            }
        }
        Ok(former)
    }

    /// Returns how many steps the deployment has taken.
    pub(super) fn steps(&self) -> usize {
        2 * self.refused.len() + usize::from(self.accepted.is_some())
    }

    /// Returns the hash of the old password, while a change is unfinished.
    pub(super) fn accepted(&self) -> Option<&str> {
        self.accepted.as_deref()
    }

    /// Whether the deployment has had this password.
    pub(super) fn contains(&self, password: &str) -> bool {
        let hash = hash_of(password);
        self.refused
            .iter()
            .chain(&self.accepted)
            .any(|former| *former == hash)
    }

    /// Whether the last change has begun, but `current` is still the old password. The directory stores this file before the password.
    pub(super) fn is_interrupted(&self, current: &str) -> bool {
        self.accepted == Some(hash_of(current))
    }

    /// Takes the first step, away from the password `old`.
    pub(super) fn begin_change(&mut self, old: &str) {
        self.accepted = Some(hash_of(old));
    }

    /// Takes the second step, unless it was taken already.
    pub(super) fn finish_change(&mut self) {
        self.refused.extend(self.accepted.take());
    }

    /// Returns the hashes that a user must have instead of `hashes`, or `None` if nothing changes. A user that has never had the
    /// administrator's password stays as it is, and any user keeps its other passwords.
    ///
    /// The verdict compares the order too. It is the same as in the server's file.
    pub(super) fn replace(&self, hashes: &[String], current: &str) -> Option<Vec<String>> {
        let wanted = Vec::from_iter(self.accepted.iter().cloned().chain([hash_of(current)]));
        let is_other = |hash: &&String| !self.refused.contains(hash) && !wanted.contains(hash);
        let others = Vec::from_iter(hashes.iter().filter(is_other).cloned());
        let has_own = others.len() < hashes.len();
        Some([others, wanted].concat()).filter(|new| has_own && new != hashes)
    }

    /// Works like [`FormerPasswords::replace`], for a user's rules as the journal keeps them.
    pub(super) fn replace_in_rules(&self, rules: &[u8], current: &str) -> Option<Vec<u8>> {
        let mut words = Vec::from_iter(rules.split(|byte| *byte == b' ').map(<[u8]>::to_vec));
        let first = words.iter().position(|word| word.starts_with(b"#"))?;
        let hashes = words[first..].iter().map_while(|word| word.strip_prefix(b"#"));
        let hashes = Vec::from_iter(hashes.map(|hash| String::from_utf8_lossy(hash).into_owned()));
        let new = self.replace(&hashes, current)?;
        let new = new.iter().map(|hash| format!("#{hash}").into_bytes());
        words.splice(first..first + hashes.len(), new);
        Some(words.join(&b' '))
    }
}

impl fmt::Display for FormerPasswords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for hash in &self.refused {
            writeln!(f, "refused {hash}")?;
        }
        let mut accepted = self.accepted.iter();
        accepted.try_for_each(|hash| writeln!(f, "accepted {hash}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The password has changed from `a` to `b`, and is changing to `c`.
    fn during_the_second_change() -> FormerPasswords {
        let mut former = FormerPasswords::default();
        former.begin_change("a");
        former.finish_change();
        former.begin_change("b");
        former
    }

    #[test]
    fn the_file_keeps_its_format() {
        let text = "refused ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb\n\
                    accepted 3e23e8160039594a33894f6564e1b1348bbd7a0088d42c4acb73eeaed59c009d\n";
        assert_eq!(during_the_second_change().to_string(), text);
        assert_eq!(FormerPasswords::parse(text), Ok(during_the_second_change()));
        assert!(FormerPasswords::parse(&text[..100]).is_err());
        assert!(FormerPasswords::parse(&text.repeat(2)).is_err());
    }

    #[test]
    fn only_the_administrators_passwords_are_replaced_whatever_steps_a_user_has_missed() {
        let hashes = |passwords: &str| Vec::from_iter(passwords.split_whitespace().map(hash_of));
        for (before, after) in [
            ("a", Some("b c")),
            ("a b", Some("b c")),
            ("c b", Some("b c")),
            ("b other", Some("other b c")),
            ("b c", None),
            ("other", None),
            ("", None),
        ] {
            let replaced = during_the_second_change().replace(&hashes(before), "c");
            assert_eq!(replaced, after.map(hashes), "{before}");
        }
    }

    #[test]
    fn a_kept_user_keeps_its_rights() {
        let mut former = during_the_second_change();
        former.finish_change();
        let rules = |password: &str| format!("on #{} ~#* &* +@all (~a +get)", hash_of(password)).into_bytes();
        assert_eq!(former.replace_in_rules(&rules("a"), "c"), Some(rules("c")));
        assert_eq!(former.replace_in_rules(b"on nopass ~* +@all", "c"), None);
    }
}
