//! Defines the ways to read a register (a key, or several keys, with numbered versions), and interprets the replies. This module does no
//! I/O.

use super::shapes::{Claim, EXPIRY_BASE_MS, Shape};
use super::shared_state::Register;
use super::wire::{Reply, encode_args};
use bytes::BytesMut;
use redoubt_tests::Random;
use std::sync::Arc;

/// How to interpret the leaves of a reply, which are its values without the nesting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplyLayout {
    /// One value.
    Value,
    /// This many equal values. 0 allows any number of values.
    Equal(usize),
    /// Fields with equal values.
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
    layout: ReplyLayout,
    /// The number of its leaves, or `None` for all remaining leaves.
    leaves: Option<usize>,
    /// The latest version that any client knew before the read was sent.
    floor_before: u64,
}

/// A read that was sent.
#[derive(Debug)]
pub struct SentRead {
    /// The number of replies to helper commands before the reply that shows the registers.
    pub before: usize,
    /// The number of replies to helper commands after the reply that shows the registers.
    pub after: usize,
    parts: Vec<Part>,
    text: String,
}

/// The state of one register as a reply shows it, and the latest version that any client knew before the read was sent.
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
}

impl ReadBuilder<'_> {
    fn add_read(&mut self, register: &Arc<Register>, layout: ReplyLayout, args: &[&str]) {
        let part = Part {
            register: Arc::clone(register),
            layout,
            leaves: None,
            floor_before: register.floor(),
        };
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
        let part = |register: &Arc<Register>| Part {
            register: Arc::clone(register),
            layout: ReplyLayout::Value,
            leaves: Some(1),
            floor_before: register.floor(),
        };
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
    pub fn read(&mut self, register: &Arc<Register>, dice: &mut Random) {
        let k = &*register.key("k");
        match (register.shape, dice.below(8)) {
            (Shape::MultiKey, way) => self.read_many_shape(register, way),
            // These keys expire almost at once, so only listeners observe them.
            (Shape::Notification, _) => {}
            (_, 0) => self.add_read(register, ReplyLayout::Exists, &["EXISTS", k]),
            (_, 1) if dice.below(4) == 0 => self.add_read(register, ReplyLayout::Type, &["TYPE", k]),
            (Shape::Deadline, 1 | 2) => self.add_read(register, ReplyLayout::TimeToLive, &["PTTL", k]),
            (Shape::Deadline, 3) => {
                self.add_read(
                    register,
                    ReplyLayout::ExpiryTime,
                    &["EVAL_RO", "return redis.call('PEXPIRETIME', KEYS[1])", "1", k],
                );
            }
            (Shape::Deadline, _) => self.add_read(register, ReplyLayout::ExpiryTime, &["PEXPIRETIME", k]),
            (Shape::Flush, 1) => self.add_read(register, ReplyLayout::Exists, &["DBSIZE"]),
            (Shape::Flush, 2) => self.add_read(register, ReplyLayout::Names, &["KEYS", "*"]),
            (Shape::Flush, 3) => self.add_read(register, ReplyLayout::Member, &["RANDOMKEY"]),
            (Shape::Hash, 1) => self.add_read(register, ReplyLayout::Value, &["HGET", k, "a"]),
            (Shape::Hash, 2) => self.add_read(register, ReplyLayout::Equal(2), &["HMGET", k, "a", "b"]),
            (Shape::Hash, 3) => self.add_read(register, ReplyLayout::Equal(0), &["HVALS", k]),
            (Shape::Hash, 4) => self.add_read(register, ReplyLayout::Len, &["HLEN", k]),
            (Shape::Hash, 5) => self.add_read(register, ReplyLayout::Pairs, &["EVAL_RO", ALL, "1", k]),
            (Shape::Hash, _) => self.add_read(register, ReplyLayout::Pairs, &["HGETALL", k]),
            (Shape::List, 1 | 2) => self.add_read(register, ReplyLayout::Value, &["LINDEX", k, "0"]),
            (Shape::List, 3) => self.add_read(register, ReplyLayout::Len, &["LLEN", k]),
            (Shape::List, _) => self.add_read(register, ReplyLayout::Descending, &["LRANGE", k, "0", "-1"]),
            (Shape::Set, 1) => self.add_read(register, ReplyLayout::Value, &["SRANDMEMBER", k]),
            (Shape::Set, 2) => self.add_read(register, ReplyLayout::Len, &["SCARD", k]),
            (Shape::Set, _) => self.add_read(register, ReplyLayout::Member, &["SMEMBERS", k]),
            (Shape::Sorted, 1 | 2) => self.add_read(register, ReplyLayout::Value, &["ZSCORE", k, "m"]),
            (Shape::Sorted, 3) => self.add_read(
                register,
                ReplyLayout::Scored,
                &["ZRANGEBYSCORE", k, "-inf", "+inf", "WITHSCORES"],
            ),
            (Shape::Sorted, _) => self.add_read(
                register,
                ReplyLayout::Scored,
                &["ZRANGE", k, "0", "-1", "WITHSCORES"],
            ),
            (Shape::Stream, 1 | 2) => {
                self.add_read(
                    register,
                    ReplyLayout::LastEntry,
                    &["XREVRANGE", k, "+", "-", "COUNT", "1"],
                );
            }
            (Shape::Stream, 3) => self.add_read(register, ReplyLayout::Len, &["XLEN", k]),
            (Shape::Stream, _) => self.add_read(register, ReplyLayout::Entries, &["XRANGE", k, "-", "+"]),
            (_, 1 | 2) => self.add_read(register, ReplyLayout::Value, &["EVAL_RO", GET, "1", k]),
            (Shape::Swap, _) => self.add_read(register, ReplyLayout::Value, &["GET", k]),
            (_, 3) => self.add_read(
                register,
                ReplyLayout::Sorted,
                &["SORT_RO", &register.key("s"), "BY", "nosort", "GET", "hunt:*:k"],
            ),
            (_, 4) => self.add_read(register, ReplyLayout::Member, &["GETRANGE", k, "0", "-1"]),
            _ => self.add_read(register, ReplyLayout::Value, &["GET", k]),
        }
    }

    /// Reads one register with a command that names its key and needs no connection state. Does nothing if the shape has no such command.
    pub fn read_shareable(&mut self, register: &Arc<Register>) {
        let k = &*register.key("k");
        match register.shape {
            Shape::Text | Shape::Count | Shape::Moved => {
                self.add_read(register, ReplyLayout::Value, &["GET", k])
            }
            Shape::Hash => self.add_read(register, ReplyLayout::Equal(2), &["HMGET", k, "a", "b"]),
            Shape::List => self.add_read(register, ReplyLayout::Value, &["LINDEX", k, "0"]),
            Shape::Set => self.add_read(register, ReplyLayout::Value, &["SRANDMEMBER", k]),
            Shape::Sorted => self.add_read(register, ReplyLayout::Value, &["ZSCORE", k, "m"]),
            Shape::Stream => {
                self.add_read(
                    register,
                    ReplyLayout::LastEntry,
                    &["XREVRANGE", k, "+", "-", "COUNT", "1"],
                );
            }
            Shape::Deadline => self.add_read(register, ReplyLayout::ExpiryTime, &["PEXPIRETIME", k]),
            Shape::MultiKey => {
                self.add_read(register, ReplyLayout::Value, &["HGET", &register.key("h"), "f"])
            }
            Shape::Flush | Shape::Swap | Shape::Notification => {}
        }
    }

    fn read_many_shape(&mut self, register: &Arc<Register>, way: u64) {
        let (a, b, h) = (&*register.key("a"), &*register.key("b"), &*register.key("h"));
        match way {
            0 => self.add_read(register, ReplyLayout::Value, &["GET", b]),
            1 => self.add_read(register, ReplyLayout::Value, &["HGET", h, "f"]),
            2 => self.add_read(register, ReplyLayout::Equal(2), &["MGET", b, a]),
            // A script's reply ends at its first nil.
            3 => self.add_read(register, ReplyLayout::Equal(3), &["EVAL_RO", MANY, "3", a, b, h]),
            _ => {
                let part = Part {
                    register: Arc::clone(register),
                    layout: ReplyLayout::Equal(3),
                    leaves: None,
                    floor_before: register.floor(),
                };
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
    /// Returns the reply's claim about each register.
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

/// Returns the claim that the leaves from `at` to `end` make.
fn claim(layout: ReplyLayout, reply: &Reply, at: usize, end: usize) -> Result<Option<Claim>, String> {
    let len = end - at;
    let leaf = |n: usize| if n < len { reply.leaf(at + n) } else { None };
    let version_claim = |leaf: Option<&[u8]>| number(leaf).map(Claim::Is);
    let torn = || Err("it shows parts of different versions".to_owned());
    let presence = |exists: bool| if exists { Claim::Present } else { Claim::Absent };
    let found = match layout {
        ReplyLayout::Equal(wanted) => {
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
        ReplyLayout::Value | ReplyLayout::Sorted | ReplyLayout::Member if len > 1 => {
            return Err("it has several values".to_owned());
        }
        ReplyLayout::Sorted if len == 0 => return Ok(None),
        // For a missing key, GETRANGE returns an empty string and SMEMBERS returns no element.
        ReplyLayout::Member if leaf(0).is_none_or(<[u8]>::is_empty) => Claim::Absent,
        // RANDOMKEY returns a key name.
        ReplyLayout::Member if leaf(0).is_some_and(|name| name.starts_with(b"hunt:")) => Claim::Present,
        ReplyLayout::Value | ReplyLayout::Sorted | ReplyLayout::Member => match leaf(0) {
            Some(value) => version_claim(Some(value))?,
            None => Claim::Absent,
        },
        ReplyLayout::Names => presence(len > 0),
        ReplyLayout::Pairs if len == 0 => Claim::Absent,
        ReplyLayout::Pairs if len != 4 || leaf(1) != leaf(3) => return torn(),
        ReplyLayout::Pairs => version_claim(leaf(1))?,
        ReplyLayout::Scored if len == 0 => Claim::Absent,
        ReplyLayout::Scored => version_claim(leaf(1))?,
        ReplyLayout::Descending if len == 0 => Claim::Absent,
        ReplyLayout::Descending => {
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
        ReplyLayout::Entries | ReplyLayout::LastEntry if len == 0 => Claim::Absent,
        ReplyLayout::Entries | ReplyLayout::LastEntry => {
            let count = len / 3;
            let newest = entry_version(leaf(len - 3))?;
            for n in 0..count {
                let version = entry_version(leaf(3 * n))?;
                if version + (count - 1 - n) as u64 != newest || number(leaf(3 * n + 2))? != version {
                    return torn();
                }
            }
            if layout == ReplyLayout::Entries && (newest % 9).min(3) != count as u64 {
                return torn();
            }
            Claim::Is(newest)
        }
        ReplyLayout::Len => Claim::Len(number(leaf(0))?),
        ReplyLayout::Exists => presence(leaf(0) != Some(b"0")),
        ReplyLayout::Type => presence(leaf(0) != Some(b"none")),
        ReplyLayout::ExpiryTime | ReplyLayout::TimeToLive => match leaf(0) {
            Some(b"-2") => Claim::Absent,
            Some(_) if layout == ReplyLayout::TimeToLive => Claim::Present,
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
