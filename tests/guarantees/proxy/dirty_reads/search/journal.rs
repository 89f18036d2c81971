//! Checks each register against the final journal. A register is a key, or a set of keys, whose versions are numbered. The first
//! transaction on a register must write version 1, the second must write version 2, and so on.

use super::listeners::parse_key_name;
use super::shapes::Shape;
use super::shared_state::{Register, SharedState};
use redoubt_client::{Client, TailEvent};
use redoubt_resp::stream::{Command, commands};
use redoubt_types::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Far more time than any machine needs to read a run's journal.
const READ_TIMEOUT: Duration = Duration::from_secs(600);

/// The state of the scan through the journal.
struct JournalScan {
    registers: Vec<Arc<Register>>,
    /// The register that a database belongs to.
    register_of_db: BTreeMap<u64, usize>,
    versions: Vec<u64>,
    /// For each register, the words of the last write to its spare key. A spare key holds a value that the next command moves into the
    /// register.
    spare: Vec<Vec<Vec<u8>>>,
    /// The keys that have expired.
    ended: BTreeSet<(usize, u64)>,
    db: u64,
    /// The current transaction. For each register that the transaction touches, this holds the names and arguments of all commands on that
    /// register.
    transaction: BTreeMap<usize, Vec<Vec<u8>>>,
    in_multi: bool,
}

/// Reads the whole journal and compares it with the clients' observations. Returns the number of register versions in it.
///
/// # Panics
/// When a version that was read or acknowledged is missing or different.
pub async fn assert_holds_all(journal: &Client, state: &SharedState) -> u64 {
    let registers = state.all();
    let register_of_db = registers
        .iter()
        .flat_map(|register| (0..register.shape.databases()).map(move |n| (register.dbs[0] + n, register.id)))
        .collect();
    let mut scan = JournalScan {
        register_of_db,
        versions: vec![0; registers.len()],
        spare: vec![Vec::new(); registers.len()],
        registers,
        ended: BTreeSet::new(),
        db: 0,
        transaction: BTreeMap::new(),
        in_multi: false,
    };
    let mut tail = journal.tail(Offset::ZERO, false);
    let all = async {
        let mut rest = Vec::new();
        loop {
            match tail.next().await.expect("the journal can be read") {
                TailEvent::Entry(entry) => {
                    rest.extend_from_slice(&entry.bytes);
                    let mut whole = commands(&rest);
                    for command in &mut whole {
                        scan.command(&command.expect("the journal holds a stream"));
                    }
                    let left = whole.rest().len();
                    rest.drain(..rest.len() - left);
                }
                TailEvent::End => break,
                TailEvent::Lineage(_) | TailEvent::Mark { .. } => {}
            }
        }
        assert!(
            rest.is_empty() && !scan.in_multi,
            "the journal ends within a group"
        );
    };
    tokio::time::timeout(READ_TIMEOUT, all)
        .await
        .expect("the journal is read in time");
    for register in &scan.registers {
        let (stored, floor, acked) = (scan.versions[register.id], register.floor(), register.acked());
        let description = format!("register {}, {:?}", register.id, register.shape);
        assert!(
            acked <= stored,
            "{description}: version {acked} was acknowledged, the journal holds {stored}"
        );
        assert!(
            floor <= stored,
            "{description}: version {floor} was seen, the journal holds {stored}"
        );
        let issued = register.issued();
        assert!(
            stored <= issued,
            "{description}: the journal holds {stored}, and {issued} is the last that was sent"
        );
    }
    let ended = state.ended.lock().unwrap();
    let lost: Vec<_> = ended.difference(&scan.ended).collect();
    assert!(
        lost.is_empty(),
        "somebody was told of the end of keys, of which the journal does not know: {lost:?}"
    );
    scan.versions.iter().sum()
}

impl JournalScan {
    fn command(&mut self, command: &Command<'_>) {
        if command.is("SELECT") {
            self.db = number(command.args[1]).expect("a database");
        } else if command.is("MULTI") {
            self.in_multi = true;
        } else if command.is("EXEC") {
            self.in_multi = false;
            self.end_transaction();
        } else {
            self.add_command(command);
            if !self.in_multi {
                self.end_transaction();
            }
        }
    }

    fn add_command(&mut self, command: &Command<'_>) {
        let words = || command.args.iter().map(|arg| arg.to_vec());
        if command.is("FLUSHDB") || command.is("SWAPDB") {
            let db = if command.is("SWAPDB") {
                number(command.args[1]).expect("a database")
            } else {
                self.db
            };
            let id = self.register_of_db[&db];
            self.transaction.entry(id).or_default().extend(words());
            return;
        }
        let mut touched = BTreeSet::new();
        for arg in &command.args {
            let Some((id, part)) = parse_key_name(arg) else {
                continue;
            };
            let shape = self.registers[id].shape;
            match part {
                "k" if shape == Shape::Swap => self.spare[id] = words().collect(),
                "k" if shape == Shape::Moved && self.db == 1 && command.is("SET") => {
                    self.spare[id] = words().collect();
                }
                "k" | "a" | "b" | "h" => {
                    touched.insert(id);
                }
                "t" => self.spare[id].extend(words()),
                // Skip `s`, the key that is written before the first version, and `news`, the register's channel.
                "s" | "news" => {}
                part if shape == Shape::Notification && !command.is("SET") => {
                    let n = part.strip_prefix('n').and_then(|n| n.parse().ok());
                    self.ended.insert((id, n.expect("a version")));
                }
                _ if shape == Shape::Notification => {
                    touched.insert(id);
                }
                other => panic!("register {id} has no part {other:?}"),
            }
        }
        for id in touched {
            self.transaction.entry(id).or_default().extend(words());
        }
    }

    fn end_transaction(&mut self) {
        for (id, words) in std::mem::take(&mut self.transaction) {
            self.versions[id] += 1;
            let (n, shape) = (self.versions[id], self.registers[id].shape);
            let spare = std::mem::take(&mut self.spare[id]);
            let has = |word: &str| words.iter().chain(&spare).any(|w| w == word.as_bytes());
            let deletes = ["DEL", "UNLINK", "HDEL", "SREM", "SPOP", "ZREM", "FLUSHDB"]
                .iter()
                .any(|name| has(name));
            let is_correct = match shape.token(n) {
                Some(token) => has(&token),
                None => shape == Shape::Count || deletes,
            };
            let text: Vec<String> = words.iter().map(|w| w.escape_ascii().to_string()).collect();
            assert!(
                is_correct,
                "register {id}, {shape:?}: the journal's group {n} of it is {text:?}"
            );
        }
    }
}

fn number(arg: &[u8]) -> Option<u64> {
    std::str::from_utf8(arg).ok()?.parse().ok()
}
