//! Remembers the server's name of each script that has got a prefix. This module is pure.
//!
//! The server never gets such a script without its prefix. So a call of a forgotten script gets `NOSCRIPT`, and does not run unmended.

use crate::protocol::script_sha::Sha;
use std::collections::BTreeMap;

/// The most scripts that a session remembers. They need about 10 MB.
const SCRIPTS_MAX: usize = 65_536;

/// A script with its prefix.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prefixed {
    pub(crate) sha: Sha,
    /// The mends in the prefix, as a set of positions in their table.
    pub(crate) mends: u32,
    /// Whether a client has sent the script with `SCRIPT LOAD`.
    pub(crate) is_loaded: bool,
}

/// The scripts of one session, by the names that their clients use.
#[derive(Debug, Default)]
pub(crate) struct PrefixedScripts(BTreeMap<Sha, Prefixed>);

impl PrefixedScripts {
    pub(crate) fn get(&self, sha: &Sha) -> Option<Prefixed> {
        self.0.get(sha).copied()
    }

    /// Like a server, this function first forgets the scripts that only `EVAL` has sent.
    pub(crate) fn insert(&mut self, sha: Sha, script: Prefixed) {
        if self.0.len() >= SCRIPTS_MAX {
            self.0.retain(|_, script| script.is_loaded);
            if self.0.len() > SCRIPTS_MAX / 2 {
                self.0.clear();
            }
        }
        self.0.insert(sha, script);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::script_sha::sha_of;

    #[test]
    fn a_loaded_script_outlasts_any_number_of_others() {
        let mut scripts = PrefixedScripts::default();
        let name = |n: usize| sha_of(&n.to_le_bytes());
        for n in 0..=SCRIPTS_MAX {
            let (sha, mends, is_loaded) = (name(n), 0, n == 0);
            scripts.insert(
                sha,
                Prefixed {
                    sha,
                    mends,
                    is_loaded,
                },
            );
        }
        assert!(scripts.0.len() == 2 && scripts.get(&name(0)).is_some());
    }
}
