//! Remembers the scripts that clients rely on. This module does no I/O.
//!
//! Servers don't replicate their scripts, and a library may assume that a connection keeps the scripts that it has loaded. Inside a
//! transaction, `NOSCRIPT` fails one command and lets the others run. So the next master gets a client's scripts before its commands.

use crate::protocol::client_state::Repeated;
use crate::protocol::command_kind::is_any;
use bytes::Bytes;
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use redoubt_resp::request::RequestHead;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

/// The size of all stored scripts. Beyond it, the oldest script is dropped.
const STORE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The memory that a stored script needs beside its body.
const ENTRY_BYTES: usize = 256;
/// The scripts of one client. From Redis 7.4 on, a server keeps as many scripts of `EVAL`.
const CLIENT_SCRIPTS_MAX: usize = 500;

/// The SHA-1 of a script, as lower-case hexadecimal digits.
type Sha = [u8; 40];

/// The bodies of the scripts that have passed this proxy.
#[derive(Default)]
pub(super) struct ScriptStore(Mutex<Bodies>);

#[derive(Default)]
struct Bodies {
    by_sha: BTreeMap<Sha, Arc<[u8]>>,
    /// Many libraries send the body with each call, and a lookup costs less than a hash.
    by_body: BTreeMap<Arc<[u8]>, Sha>,
    oldest_first: VecDeque<Sha>,
    bytes: usize,
}

impl ScriptStore {
    fn add(&self, body: &[u8]) -> Sha {
        if let Some(sha) = lock(&self.0).by_body.get(body) {
            return *sha;
        }
        let (mut sha, hash) = ([0; 40], digest(&SHA1_FOR_LEGACY_USE_ONLY, body));
        let nibbles = hash.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 15]);
        for (digit, nibble) in sha.iter_mut().zip(nibbles) {
            *digit = b"0123456789abcdef"[usize::from(nibble)];
        }
        let (mut bodies, body) = (lock(&self.0), Arc::<[u8]>::from(body));
        if bodies.by_sha.insert(sha, Arc::clone(&body)).is_none() {
            bodies.bytes += body.len() + ENTRY_BYTES;
            bodies.by_body.insert(body, sha);
            bodies.oldest_first.push_back(sha);
        }
        while bodies.bytes > STORE_BYTES_MAX
            && let Some(oldest) = bodies.oldest_first.pop_front()
            && let Some(body) = bodies.by_sha.remove(&oldest)
        {
            bodies.by_body.remove(&body);
            bodies.bytes -= body.len() + ENTRY_BYTES;
        }
        sha
    }
}

/// Returns the line for each script in a reply to `SCRIPT EXISTS`.
fn answers(reply: &[u8]) -> impl Iterator<Item = &[u8]> {
    reply.split(|byte| *byte == b'\n').skip(1)
}

/// The scripts of one client.
pub(super) struct ClientScripts {
    store: Arc<ScriptStore>,
    /// Each script with whether the client needs it, the oldest first. A client that has only called a script outside a transaction
    /// doesn't need it. That client can't know who has loaded the script, so it must handle `NOSCRIPT`. So must a client that has used
    /// `EVAL`, because a server may evict such a script.
    used: Vec<(Sha, bool)>,
}

impl ClientScripts {
    pub(super) fn new(store: Arc<ScriptStore>) -> Self {
        let used = Vec::new();
        ClientScripts { store, used }
    }

    /// Records a command about scripts. `reply` has the first bytes of its reply.
    pub(super) fn record(&mut self, command: &Bytes, reply: &[u8], in_transaction: bool) {
        // The server has not run the command because of `NOAUTH` or `NOPERM`, or lacks the script.
        let Some(head) = RequestHead::whole(command).filter(|_| !reply.starts_with(b"-NO")) else {
            return;
        };
        let is_accepted = !reply.starts_with(b"-");
        if is_any(&head, 0, &["eval", "eval_ro"]) {
            self.add(self.store.add(head.arg(1)), false);
        } else if !head.is(0, "script") {
            self.add_named(head.arg(1), in_transaction && is_accepted);
        } else if head.is(1, "load") && is_accepted {
            self.add(self.store.add(head.arg(2)), true);
        } else if head.is(1, "exists") && is_accepted {
            let mut answers = answers(reply);
            let found = head.args[2..].iter().filter(|_| answers.next() != Some(b":0\r"));
            found.for_each(|sha| self.add_named(sha, true));
        } else if head.is(1, "flush") && is_accepted && !in_transaction {
            self.used.clear();
        }
    }

    fn add_named(&mut self, sha: &[u8], is_needed: bool) {
        if let Ok(mut sha) = Sha::try_from(sha) {
            sha.make_ascii_lowercase();
            self.add(sha, is_needed);
        }
    }

    fn add(&mut self, sha: Sha, is_needed: bool) {
        if let Some((_, was_needed)) = self.used.iter_mut().find(|(known, _)| *known == sha) {
            return *was_needed |= is_needed;
        }
        if self.used.len() == CLIENT_SCRIPTS_MAX {
            self.used.remove(0);
        }
        self.used.push((sha, is_needed));
    }

    /// Returns the command that asks a master for the client's scripts, if the client has any.
    pub(super) fn question(&self) -> Option<Repeated> {
        let mut args = vec![&b"SCRIPT"[..], b"EXISTS"];
        args.extend(self.used.iter().map(|(sha, _)| &sha[..]));
        (!self.used.is_empty() && !planted::on("kept_without_scripts")).then(|| Repeated::new(&args, false))
    }

    /// Returns the commands that load the scripts which the master's `answer` does not confirm. Returns `None` if the client needs a
    /// script whose body is unknown.
    pub(super) fn loads(&self, answer: &[u8]) -> Option<Vec<Repeated>> {
        let mut exists = answers(answer).map(|line| line == b":1\r");
        let mut loads = Vec::new();
        for (sha, is_needed) in self.used.iter().filter(|_| exists.next() != Some(true)) {
            let body = lock(&self.store.0).by_sha.get(sha).cloned();
            match body {
                Some(body) => loads.push(Repeated::new(&[b"SCRIPT", b"LOAD", &body], *is_needed)),
                None if *is_needed => return None,
                None => {}
            }
        }
        Some(loads)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_drops_its_oldest_scripts() {
        let store = ScriptStore::default();
        assert_eq!(
            &store.add(b"return 1"),
            b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
        );
        let large = [1, 2].map(|byte| store.add(&vec![byte; STORE_BYTES_MAX / 2]));
        let bodies = lock(&store.0);
        assert!(bodies.by_sha.keys().eq(&large[1..]) && bodies.by_body.len() == 1);
        assert_eq!(bodies.bytes, STORE_BYTES_MAX / 2 + ENTRY_BYTES);
    }
}
