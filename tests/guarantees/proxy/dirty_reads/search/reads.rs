//! Defines the ways to read a register, and interprets the replies. A register is one key, or several keys, whose value goes through
//! numbered versions. This module does no I/O.

use super::shapes::{Claim, EXPIRY_BASE_MS, Shape};
use super::shared_state::Register;
use super::wire::{Reply, encode_args};
use bytes::BytesMut;
use redoubt_tests::Random;
use std::sync::Arc;

/// How to interpret the leaves of a reply. The leaves are the values that remain when all nested arrays are flattened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    /// One value.
    Value,
    /// The given number of values, which are all equal. `Equal(0)` allows any number of values.
    Equal(usize),
    /// Pairs of a field and a value. All the values are equal.
    Pairs,
    /// Consecutive versions, the newest first.
    Descending,
    /// A member, or none.
    Member,
    /// A member and its score, or nothing.
    Scored,
    /// Stream entries with consecutive versions, the newest last.
    Entries,
    /// The newest entry.
    LastEntry,
    /// The number of elements.
    Len,
    /// Whether the key exists.
    Exists,
    /// The name of the key's type.
    Type,
    /// The key's expiry time.
    ExpiryTime,
    /// The key's remaining time to live.
    TimeToLive,
    /// Names of keys, or none.
    Names,
    /// The value that `SORT_RO … GET` finds through the register's list. The reply is empty until that list exists.
    Sorted,
}

/// The part of a reply that belongs to one register.
#[derive(Debug)]
struct Part {
    register: Arc<Register>,
    layout: Layout,
    /// The number of its leaves, or `None` for all remaining leaves.
    leaves: Option<usize>,
    /// The latest version that any client knew before the read was sent.
    floor_before: u64,
}

impl Part {
    fn new(register: &Arc<Register>, layout: Layout, leaves: Option<usize>) -> Part {
        Part {
            register: Arc::clone(register),
            layout,
            leaves,
            floor_before: register.floor(),
        }
    }
}

/// A read that was sent.
#[derive(Debug)]
pub struct SentRead {
    /// The number of replies that come before the reply with the registers' values. They belong to helper commands, such as SELECT or
    /// MULTI.
    pub before: usize,
    /// The number of replies that come after the reply with the registers' values. They belong to helper commands, such as SELECT.
    pub after: usize,
    parts: Vec<Part>,
    text: String,
}

/// The state of one register, as a reply shows it. `floor_before` is the latest version that any client knew before the read was sent.
pub struct Observation {
    pub register: Arc<Register>,
    pub claim: Claim,
    pub floor_before: u64,
}

const GET: &str = "return redis.call('GET', KEYS[1])";
const ALL: &str = "return redis.call('HGETALL', KEYS[1])";
const MANY: &str =
    "return {redis.call('GET', KEYS[1]), redis.call('HGET', KEYS[3], 'f'), redis.call('GET', KEYS[2])}";

/// A builder that encodes reads and records them.
pub struct ReadBuilder<'a> {
    /// The buffer for the encoded commands.
    pub out: &'a mut BytesMut,
    /// The reads so far, in order.
    pub sent_reads: &'a mut Vec<SentRead>,
    /// Whether a read may use `MULTI`.
    pub allows_transactions: bool,
}

impl ReadBuilder<'_> {
    fn add(&mut self, register: &Arc<Register>, layout: Layout, args: &[&str]) {
        let part = Part::new(register, layout, None);
        let (mut before, mut after) = (0, 0);
        let db = (register.shape.databases() > 0).then(|| register.dbs[0].to_string());
        if let Some(db) = &db {
            encode_args(&["SELECT", db], self.out);
            before = 1;
        }
        encode_args(args, self.out);
        if db.is_some() {
            encode_args(&["SELECT", "0"], self.out);
            after = 1;
        }
        self.sent_reads.push(SentRead {
            before,
            after,
            parts: vec![part],
            text: args.join(" "),
        });
    }

    /// Adds a transaction that reads one or several registers.
    fn transaction(&mut self, commands: &[&[&str]], parts: Vec<Part>) {
        encode_args(&["MULTI"], self.out);
        for args in commands {
            encode_args(args, self.out);
        }
        encode_args(&["EXEC"], self.out);
        let texts: Vec<String> = commands.iter().map(|args| args.join(" ")).collect();
        self.sent_reads.push(SentRead {
            before: 1 + commands.len(),
            after: 0,
            parts,
            text: format!("MULTI {} EXEC", texts.join(" ")),
        });
    }

    /// Reads several single-value registers atomically.
    pub fn read_several(&mut self, registers: &[Arc<Register>], in_transaction: bool) {
        let keys: Vec<String> = registers.iter().map(|register| register.key("k")).collect();
        let part = |register: &Arc<Register>| Part::new(register, Layout::Value, Some(1));
        let parts = registers.iter().map(part).collect();
        if in_transaction {
            let gets: Vec<[&str; 2]> = keys.iter().map(|key| ["GET", &**key]).collect();
            let gets: Vec<&[&str]> = gets.iter().map(|get| &get[..]).collect();
            return self.transaction(&gets, parts);
        }
        let mut args = vec!["MGET"];
        args.extend(keys.iter().map(|key| &**key));
        encode_args(&args, self.out);
        self.sent_reads.push(SentRead {
            before: 0,
            after: 0,
            parts,
            text: args.join(" "),
        });
    }

    /// Reads one register in a randomly chosen way.
    pub fn read(&mut self, register: &Arc<Register>, rng: &mut Random) {
        let k = &*register.key("k");
        let mut add = |layout, args: &[&str]| self.add(register, layout, args);
        match (register.shape, rng.below(8)) {
            (Shape::MultiKey, way) => self.read_multi_key(register, way),
            // These keys expire almost at once, so they are not read. Only the clients that listen for notifications observe them.
            (Shape::Notification, _) => {}
            (_, 0) => add(Layout::Exists, &["EXISTS", k]),
            (_, 1) if rng.below(4) == 0 => add(Layout::Type, &["TYPE", k]),
            (Shape::Deadline, 1 | 2) => add(Layout::TimeToLive, &["PTTL", k]),
            (Shape::Deadline, 3) => add(
                Layout::ExpiryTime,
                &["EVAL_RO", "return redis.call('PEXPIRETIME', KEYS[1])", "1", k],
            ),
            (Shape::Deadline, _) => add(Layout::ExpiryTime, &["PEXPIRETIME", k]),
            (Shape::Flush, 1) => add(Layout::Exists, &["DBSIZE"]),
            (Shape::Flush, 2) => add(Layout::Names, &["KEYS", "*"]),
            (Shape::Flush, 3) => add(Layout::Member, &["RANDOMKEY"]),
            (Shape::Hash, 1) => add(Layout::Value, &["HGET", k, "a"]),
            (Shape::Hash, 2) => add(Layout::Equal(2), &["HMGET", k, "a", "b"]),
            (Shape::Hash, 3) => add(Layout::Equal(0), &["HVALS", k]),
            (Shape::Hash, 4) => add(Layout::Len, &["HLEN", k]),
            (Shape::Hash, 5) => add(Layout::Pairs, &["EVAL_RO", ALL, "1", k]),
            (Shape::Hash, _) => add(Layout::Pairs, &["HGETALL", k]),
            (Shape::List, 1 | 2) => add(Layout::Value, &["LINDEX", k, "0"]),
            (Shape::List, 3) => add(Layout::Len, &["LLEN", k]),
            (Shape::List, _) => add(Layout::Descending, &["LRANGE", k, "0", "-1"]),
            (Shape::Set, 1) => add(Layout::Value, &["SRANDMEMBER", k]),
            (Shape::Set, 2) => add(Layout::Len, &["SCARD", k]),
            (Shape::Set, _) => add(Layout::Member, &["SMEMBERS", k]),
            (Shape::Sorted, 1 | 2) => add(Layout::Value, &["ZSCORE", k, "m"]),
            (Shape::Sorted, 3) => add(
                Layout::Scored,
                &["ZRANGEBYSCORE", k, "-inf", "+inf", "WITHSCORES"],
            ),
            (Shape::Sorted, _) => add(Layout::Scored, &["ZRANGE", k, "0", "-1", "WITHSCORES"]),
            (Shape::Stream, 1 | 2) => add(Layout::LastEntry, &["XREVRANGE", k, "+", "-", "COUNT", "1"]),
            (Shape::Stream, 3) => add(Layout::Len, &["XLEN", k]),
            (Shape::Stream, _) => add(Layout::Entries, &["XRANGE", k, "-", "+"]),
            (_, 1 | 2) => add(Layout::Value, &["EVAL_RO", GET, "1", k]),
            (Shape::Swap, _) => add(Layout::Value, &["GET", k]),
            (_, 3) => add(
                Layout::Sorted,
                &["SORT_RO", &register.key("s"), "BY", "nosort", "GET", "hunt:*:k"],
            ),
            (_, 4) => add(Layout::Member, &["GETRANGE", k, "0", "-1"]),
            _ => add(Layout::Value, &["GET", k]),
        }
    }

    /// Reads one register with a command that names its key and needs no connection state. Does nothing if the register's `Shape` has no
    /// such command.
    pub fn read_shareable(&mut self, register: &Arc<Register>) {
        let k = &*register.key("k");
        let mut add = |layout, args: &[&str]| self.add(register, layout, args);
        match register.shape {
            Shape::Text | Shape::Count | Shape::Moved => add(Layout::Value, &["GET", k]),
            Shape::Hash => add(Layout::Equal(2), &["HMGET", k, "a", "b"]),
            Shape::List => add(Layout::Value, &["LINDEX", k, "0"]),
            Shape::Set => add(Layout::Value, &["SRANDMEMBER", k]),
            Shape::Sorted => add(Layout::Value, &["ZSCORE", k, "m"]),
            Shape::Stream => add(Layout::LastEntry, &["XREVRANGE", k, "+", "-", "COUNT", "1"]),
            Shape::Deadline => add(Layout::ExpiryTime, &["PEXPIRETIME", k]),
            Shape::MultiKey => add(Layout::Value, &["HGET", &register.key("h"), "f"]),
            Shape::Flush | Shape::Swap | Shape::Notification => {}
        }
    }

    fn read_multi_key(&mut self, register: &Arc<Register>, way: u64) {
        let (a, b, h) = (&*register.key("a"), &*register.key("b"), &*register.key("h"));
        match way {
            0 => self.add(register, Layout::Value, &["GET", b]),
            1 => self.add(register, Layout::Value, &["HGET", h, "f"]),
            2 => self.add(register, Layout::Equal(2), &["MGET", b, a]),
            // A script's reply ends at its first nil.
            3 => self.add(register, Layout::Equal(3), &["EVAL_RO", MANY, "3", a, b, h]),
            _ if !self.allows_transactions => self.add(register, Layout::Equal(2), &["MGET", a, b]),
            _ => {
                let part = Part::new(register, Layout::Equal(3), None);
                self.transaction(&[&["GET", b], &["HGET", h, "f"], &["GET", a]], vec![part]);
            }
        }
    }
}

fn number(leaf: Option<&[u8]>) -> Result<u64, String> {
    let text = leaf.map(String::from_utf8_lossy).unwrap_or_default();
    text.parse().map_err(|_| format!("{text:?} is no version"))
}

/// Returns the version in a stream entry's id.
pub fn entry_version(leaf: Option<&[u8]>) -> Result<u64, String> {
    let text = leaf.and_then(|leaf| leaf.strip_suffix(b"-1"));
    number(text)
}

impl SentRead {
    /// Returns what the reply shows about the state of each register.
    ///
    /// # Errors
    /// When the reply shows a state that never existed.
    pub fn observations(&self, reply: &Reply) -> Result<Vec<Observation>, String> {
        let (mut at, mut all) = (0, Vec::with_capacity(self.parts.len()));
        for part in &self.parts {
            let end = part.leaves.map_or(reply.len(), |leaves| at + leaves);
            if end > reply.len() {
                return Err("it is too short".to_owned());
            }
            if let Some(claim) = claim(part.layout, reply, at, end)? {
                all.push(Observation {
                    register: Arc::clone(&part.register),
                    claim,
                    floor_before: part.floor_before,
                });
            }
            at = end;
        }
        if at < reply.len() {
            return Err("it is too long".to_owned());
        }
        Ok(all)
    }
}

impl std::fmt::Display for SentRead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

/// Returns the state of a register, as the leaves from `at` to `end` show it.
fn claim(layout: Layout, reply: &Reply, at: usize, end: usize) -> Result<Option<Claim>, String> {
    let len = end - at;
    let leaf = |n: usize| if n < len { reply.leaf(at + n) } else { None };
    let version_claim = |leaf: Option<&[u8]>| number(leaf).map(Claim::Is);
    let torn = || Err("it shows parts of different versions".to_owned());
    let presence = |exists: bool| if exists { Claim::Present } else { Claim::Absent };
    let found = match layout {
        Layout::Equal(wanted) => {
            // Lua ends a reply at its first nil.
            if len != wanted && wanted > 0 && leaf(0).is_some() {
                return torn();
            }
            if (1..len).any(|n| leaf(n) != leaf(0)) {
                return torn();
            }
            match leaf(0) {
                Some(value) => version_claim(Some(value))?,
                None => Claim::Absent,
            }
        }
        Layout::Value | Layout::Sorted | Layout::Member if len > 1 => {
            return Err("it has several values".to_owned());
        }
        Layout::Sorted if len == 0 => return Ok(None),
        // For a missing key, GETRANGE returns an empty string and SMEMBERS returns no element.
        Layout::Member if leaf(0).is_none_or(<[u8]>::is_empty) => Claim::Absent,
        // RANDOMKEY returns a key name.
        Layout::Member if leaf(0).is_some_and(|name| name.starts_with(b"hunt:")) => Claim::Present,
        Layout::Value | Layout::Sorted | Layout::Member => match leaf(0) {
            Some(value) => version_claim(Some(value))?,
            None => Claim::Absent,
        },
        Layout::Names => presence(len > 0),
        Layout::Pairs if len == 0 => Claim::Absent,
        Layout::Pairs if len != 4 || leaf(1) != leaf(3) => return torn(),
        Layout::Pairs => version_claim(leaf(1))?,
        Layout::Scored if len == 0 => Claim::Absent,
        Layout::Scored => version_claim(leaf(1))?,
        Layout::Descending if len == 0 => Claim::Absent,
        Layout::Descending => {
            let newest = number(leaf(0))?;
            for n in 1..len {
                if number(leaf(n))? + n as u64 != newest {
                    return torn();
                }
            }
            // The list must hold every version since it was last empty.
            if newest % 8 != len as u64 {
                return torn();
            }
            Claim::Is(newest)
        }
        Layout::Entries | Layout::LastEntry if len == 0 => Claim::Absent,
        Layout::Entries | Layout::LastEntry => {
            let count = len / 3;
            let newest = entry_version(leaf(len - 3))?;
            for n in 0..count {
                let version = entry_version(leaf(3 * n))?;
                if version + (count - 1 - n) as u64 != newest || number(leaf(3 * n + 2))? != version {
                    return torn();
                }
            }
            if layout == Layout::Entries && (newest % 9).min(3) != count as u64 {
                return torn();
            }
            Claim::Is(newest)
        }
        Layout::Len => Claim::Len(number(leaf(0))?),
        Layout::Exists => presence(leaf(0) != Some(b"0")),
        Layout::Type => presence(leaf(0) != Some(b"none")),
        Layout::ExpiryTime | Layout::TimeToLive => match leaf(0) {
            Some(b"-2") => Claim::Absent,
            Some(_) if layout == Layout::TimeToLive => Claim::Present,
            leaf => {
                let at = number(leaf)?;
                Claim::Is(
                    at.checked_sub(EXPIRY_BASE_MS)
                        .ok_or_else(|| format!("it ends at {at}"))?,
                )
            }
        },
    };
    Ok(Some(found))
}
