//! Remembers the scripts that clients rely on. This module does no I/O.
//!
//! Servers don't replicate their scripts, and a library may assume that a connection keeps the scripts that it has loaded. Inside a
//! transaction, `NOSCRIPT` fails one command and lets the others run. So the next master gets a client's scripts before its commands.
//!
//! | the client has | if the next master does not take the script |
//! |---|---|
//! | sent the script's body | the client is closed |
//! | only named the script | a call may get `NOSCRIPT`. A transaction with a call closes the client, and does not run |

use crate::protocol::client_state::Repeated;
use crate::protocol::script_sha::{Sha, named, sha_of};
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use redoubt_resp::request::{Name, RequestHead};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

/// The size of all stored scripts. Beyond it, the oldest script is dropped.
const STORE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The memory that a stored script needs beside its body.
const ENTRY_BYTES: usize = 256;
/// The scripts of one client. From Redis 7.4 on, a server keeps as many scripts of `EVAL`.
const CLIENT_SCRIPTS_MAX: usize = 500;
/// A script may return any error, so only these show that the server has not stored it.
const NOT_STORED: [&str; 3] = [
    "-ERR Error compiling script",
    "-ERR EVAL of this script is refused",
    "-ERR EVAL_RO of this script is refused",
];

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
        let sha = sha_of(body);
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

/// One script of a client.
struct Used {
    sha: Sha,
    /// Whether the client has sent the body.
    is_sent: bool,
    /// Whether the open transaction calls the script.
    is_queued: bool,
    /// Whether the master may lack the script, although an earlier one had it.
    is_missing: bool,
}

/// The scripts of one client.
pub(super) struct ClientScripts {
    store: Arc<ScriptStore>,
    /// The oldest comes first.
    used: Vec<Used>,
    /// Whether the client has sent more scripts than `used` holds.
    pub(super) has_too_many: bool,
}

impl ClientScripts {
    pub(super) fn new(store: Arc<ScriptStore>) -> Self {
        ClientScripts {
            store,
            used: Vec::new(),
            has_too_many: false,
        }
    }

    /// Records a command about scripts. `reply` has the first bytes of its reply, or is empty if that reply is unknown.
    pub(super) fn record(&mut self, head: &RequestHead, reply: &[u8], in_transaction: bool) {
        let is_accepted = !reply.starts_with(b"-");
        if matches!(head.command, Name::Eval | Name::EvalRo) {
            if !NOT_STORED.iter().any(|error| reply.starts_with(error.as_bytes())) {
                self.add_sent(head.arg(1));
            }
        } else if head.command != Name::Script {
            if let Some(used) = named(head.arg(1)).and_then(|sha| self.add(sha)) {
                used.is_queued |= in_transaction && is_accepted;
                used.is_missing &= in_transaction || !is_accepted;
            }
        } else if head.is(1, "load") && is_accepted {
            self.add_sent(head.arg(2));
        } else if head.is(1, "exists") && is_accepted {
            let mut answers = answers(reply);
            let found = head.args[2..].iter().filter(|_| answers.next() != Some(b":0\r"));
            for sha in found.filter_map(|sha| named(sha)) {
                self.add(sha)
                    .into_iter()
                    .for_each(|used| used.is_missing &= in_transaction);
            }
        } else if head.is(1, "flush") && reply.starts_with(b"+OK") {
            (self.used, self.has_too_many) = (Vec::new(), false);
        }
    }

    fn add_sent(&mut self, body: &[u8]) {
        match self.add(self.store.add(body)) {
            Some(used) => (used.is_sent, used.is_missing) = (true, false),
            None => self.has_too_many = true,
        }
    }

    /// Returns `None` if the list is full of scripts that the client needs.
    fn add(&mut self, sha: Sha) -> Option<&mut Used> {
        if let Some(known) = self.used.iter().position(|used| used.sha == sha) {
            return self.used.get_mut(known);
        }
        if self.used.len() == CLIENT_SCRIPTS_MAX {
            let oldest = self.used.iter().position(|it| !it.is_sent && !it.is_queued)?;
            self.used.remove(oldest);
        }
        self.used.push(Used {
            sha,
            is_sent: false,
            is_queued: false,
            is_missing: false,
        });
        self.used.last_mut()
    }

    pub(super) fn end_transaction(&mut self) {
        self.used.iter_mut().for_each(|used| used.is_queued = false);
    }

    /// Whether a command calls a script that the master may lack.
    pub(super) fn calls_missing(&self, head: &RequestHead) -> bool {
        let sha = named(head.arg(1)).filter(|_| matches!(head.command, Name::Evalsha | Name::EvalshaRo));
        sha.is_some_and(|sha| self.used.iter().any(|it| it.is_missing && it.sha == sha))
    }

    /// Returns the command that asks a master for the client's scripts, if the client has any.
    pub(super) fn question(&self) -> Option<Repeated> {
        let mut args = vec![&b"SCRIPT"[..], b"EXISTS"];
        args.extend(self.used.iter().map(|used| &used.sha[..]));
        (!self.used.is_empty() && !planted::on("kept_without_scripts")).then(|| Repeated::new(&args, false))
    }

    /// Returns the commands that load the scripts which the master's `answer` does not confirm. Returns `None` if the client needs a
    /// script whose body is unknown.
    pub(super) fn loads(&mut self, answer: &[u8]) -> Option<Vec<Repeated>> {
        let (mut exists, mut loads) = (answers(answer).map(|line| line == b":1\r"), Vec::new());
        for used in &mut self.used {
            used.is_missing = false;
            if exists.next() == Some(true) {
                continue;
            }
            let is_needed = used.is_sent || used.is_queued;
            // A user who may not ask for scripts can seldom load them.
            let body = lock(&self.store.0).by_sha.get(&used.sha).cloned();
            match body.filter(|_| is_needed || !answer.starts_with(b"-")) {
                Some(body) => loads.push(Repeated::new(&[b"SCRIPT", b"LOAD", &body], true)),
                None if is_needed => return None,
                None => used.is_missing = true,
            }
        }
        Some(loads)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::inspect::{CommandAction, inspect};
    use crate::session::upstream::protected_connections::Peers;
    use crate::test_support::head;

    #[test]
    fn the_next_master_gets_no_script_that_the_proxy_has_refused() {
        let mut scripts = ClientScripts::new(Arc::default());
        for command in ["EVAL redis.set_repl(0) 0", "EVAL_RO redis.set_repl(0) 0"].map(head) {
            let action = inspect(&command, || Some(command.clone()), &Peers::default());
            let CommandAction::Refuse(refusal) = action else {
                panic!("{action:?}");
            };
            scripts.record(&command, format!("-{}", refusal.text()).as_bytes(), false);
        }
        assert!(scripts.question().is_none());
        scripts.record(&head("EVAL error() 0"), b"-ERR nil", false);
        assert!(scripts.question().is_some());
    }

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
