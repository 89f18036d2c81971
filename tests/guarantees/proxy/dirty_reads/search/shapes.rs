//! Defines the kinds of register, called *shapes*. A *register* is one key, or several keys that are written together. Its successive
//! values are numbered and are called versions. Each shape defines the commands that write a version, and what a reader must see in that
//! version. This module does no I/O.
//!
//! Each version is written by one command, script or transaction on the register's keys, and adds one transaction to the journal. So the
//! journal's nth transaction on a register is the register's version n. That transaction contains the number n, if the command has an
//! argument that can carry the number.

use super::shared_state::Register;
use super::wire::encode_args;
use bytes::BytesMut;

/// A time that is later than the end of any test run, in milliseconds since 1970. For `Shape::Deadline`, version n sets the expiry time
/// `EXPIRY_BASE_MS + n`.
pub const EXPIRY_BASE_MS: u64 = 4_000_000_000_000;
/// The longest period, in versions, after which a shape's pattern repeats.
pub const PERIOD_MAX: u64 = 48;
/// The time to live of a key that must expire.
const SHORT_TTL_MS: &str = "25";
/// The time to live of a key that must not expire during the run. Readers return to old registers until the run ends.
const LONG_TTL_SECONDS: &str = "31536000";

/// A kind of register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A string that is set, renamed, copied and deleted, and that expires.
    Text,
    /// Two fields that are always equal.
    Hash,
    /// A list that holds the version numbers written since the list was last empty, newest first.
    List,
    /// A set that has one member or none.
    Set,
    /// A sorted set with one member, whose score is the version number.
    Sorted,
    /// A stream of the last three versions.
    Stream,
    /// A counter.
    Count,
    /// An expiry time.
    Deadline,
    /// Three keys that are written atomically. Most writes also publish a message.
    MultiKey,
    /// A key in its own database, which is flushed.
    Flush,
    /// A key in a database that is swapped with another.
    Swap,
    /// A key that is moved or copied in from another database.
    Moved,
    /// One expiring key per version, for keyspace notifications.
    Notification,
}

/// The state of a register that a read shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// Exactly this version.
    Is(u64),
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
    /// The key has this number of elements.
    Len(u64),
}

impl Shape {
    /// Returns how many databases a register of this shape needs for its exclusive use.
    pub fn databases(self) -> u64 {
        match self {
            Shape::Flush => 1,
            Shape::Swap => 2,
            _ => 0,
        }
    }

    /// Whether version `n` sets a key that soon expires. The expiry counts as the next version, which no client writes.
    pub fn expires(self, n: u64) -> bool {
        self == Shape::Text && n % 48 == 6
    }

    /// Whether the key is absent in version `n`.
    pub fn is_absent(self, n: u64) -> bool {
        if n == 0 {
            return true;
        }
        match self {
            Shape::Text => matches!(n % 12, 0 | 3 | 5 | 7 | 10),
            Shape::Hash => n.is_multiple_of(6),
            Shape::List => n.is_multiple_of(8),
            Shape::Set => matches!(n % 6, 0 | 2 | 4),
            Shape::Sorted => n.is_multiple_of(7),
            Shape::Stream => n.is_multiple_of(9),
            Shape::MultiKey => n.is_multiple_of(10),
            Shape::Flush | Shape::Moved => n.is_multiple_of(2),
            Shape::Count | Shape::Deadline | Shape::Swap | Shape::Notification => false,
        }
    }

    fn elements(self, n: u64) -> u64 {
        match self {
            Shape::List => n % 8,
            Shape::Stream => (n % 9).min(3),
            Shape::Hash => 2 * u64::from(!self.is_absent(n)),
            _ => u64::from(!self.is_absent(n)),
        }
    }

    /// Whether version `n` matches `claim`.
    pub fn fits(self, claim: Claim, n: u64) -> bool {
        match claim {
            Claim::Is(v) => v == n && !self.is_absent(n),
            Claim::Absent => self.is_absent(n),
            Claim::Present => !self.is_absent(n),
            Claim::Len(len) => self.elements(n) == len,
        }
    }

    /// Returns the argument that identifies version `n` in the journal's transaction, if there is one.
    pub fn token(self, n: u64) -> Option<String> {
        match self {
            Shape::Count => None,
            _ if self.is_absent(n) => None,
            Shape::Deadline => Some((EXPIRY_BASE_MS + n).to_string()),
            _ => Some(n.to_string()),
        }
    }
}

/// A buffer of commands, with the number of replies that they will produce.
struct Commands<'a> {
    out: &'a mut BytesMut,
    reply_count: usize,
}

impl Commands<'_> {
    fn put(&mut self, args: &[&str]) {
        encode_args(args, self.out);
        self.reply_count += 1;
    }
}

const SET: &str = "return redis.call('SET', KEYS[1], ARGV[1])";
const HSET: &str = "return redis.call('HSET', KEYS[1], 'a', ARGV[1], 'b', ARGV[1])";
const LPUSH: &str = "return redis.call('LPUSH', KEYS[1], ARGV[1])";
const XADD: &str = "return redis.call('XADD', KEYS[1], 'MAXLEN', '=', '3', ARGV[1] .. '-1', 'f', ARGV[1])";
const INCR: &str = "return redis.call('INCR', KEYS[1])";
const MANY: &str = "redis.call('SET', KEYS[1], ARGV[1]) redis.call('HSET', KEYS[3], 'f', ARGV[1]) \
                    return redis.call('SET', KEYS[2], ARGV[1])";

impl Register {
    /// Encodes the setup that precedes the first version. Returns the number of replies.
    pub fn prepare(&self, out: &mut BytesMut) -> usize {
        encode_args(&["RPUSH", &self.key("s"), &self.id.to_string()], out);
        1
    }

    /// Encodes the commands that turn the previous version into version `n`. Returns the number of replies.
    pub fn write(&self, n: u64, out: &mut BytesMut) -> usize {
        let (k, t, v) = (&*self.key("k"), &*self.key("t"), &*n.to_string());
        let mut c = Commands { out, reply_count: 0 };
        match self.shape {
            Shape::Text => self.write_text(n, &mut c),
            Shape::Hash => match n % 6 {
                0 => c.put(&["HDEL", k, "a", "b"]),
                3 => {
                    c.put(&["MULTI"]);
                    c.put(&["HSET", k, "a", v]);
                    c.put(&["HSET", k, "b", v]);
                    c.put(&["EXEC"]);
                }
                4 => c.put(&["EVAL", HSET, "1", k, v]),
                5 => c.put(&["HMSET", k, "a", v, "b", v]),
                _ => c.put(&["HSET", k, "a", v, "b", v]),
            },
            Shape::List => match n % 8 {
                0 => c.put(&["DEL", k]),
                2 => c.put(&["LPUSHX", k, v]),
                4 => {
                    c.put(&["RPUSH", t, v]);
                    c.put(&["LMOVE", t, k, "LEFT", "LEFT"]);
                }
                6 => c.put(&["EVAL", LPUSH, "1", k, v]),
                _ => c.put(&["LPUSH", k, v]),
            },
            Shape::Set => match n % 6 {
                0 => c.put(&["SPOP", k, "1"]),
                2 => c.put(&["SPOP", k]),
                4 => c.put(&["SREM", k, &(n - 1).to_string()]),
                5 => {
                    c.put(&["SADD", t, v]);
                    c.put(&["SMOVE", t, k, v]);
                }
                _ => c.put(&["SADD", k, v]),
            },
            Shape::Sorted => match n % 7 {
                0 => c.put(&["ZREM", k, "m"]),
                3 => c.put(&["ZADD", k, "GT", v, "m"]),
                4 => {
                    c.put(&["ZADD", t, v, "m"]);
                    c.put(&["ZRANGESTORE", k, t, "0", "-1"]);
                }
                5 => {
                    c.put(&["ZADD", t, v, "m"]);
                    c.put(&["ZUNIONSTORE", k, "1", t]);
                }
                _ => c.put(&["ZADD", k, v, "m"]),
            },
            Shape::Stream => match n % 9 {
                0 => c.put(&["DEL", k]),
                5 => c.put(&["EVAL", XADD, "1", k, v]),
                _ => c.put(&["XADD", k, "MAXLEN", "=", "3", &format!("{n}-1"), "f", v]),
            },
            Shape::Count => match n % 15 {
                0 | 3 | 6 | 9 | 12 => c.put(&["INCRBY", k, "1"]),
                5 | 10 => c.put(&["EVAL", INCR, "1", k]),
                _ => c.put(&["INCR", k]),
            },
            Shape::Deadline => {
                let at = &*(EXPIRY_BASE_MS + n).to_string();
                match n % 4 {
                    _ if n == 1 => c.put(&["SET", k, "x", "PXAT", at]),
                    0 => c.put(&["GETEX", k, "PXAT", at]),
                    _ => c.put(&["PEXPIREAT", k, at]),
                }
            }
            Shape::MultiKey => self.write_many(n, &mut c),
            Shape::Flush | Shape::Swap | Shape::Moved => self.write_across_databases(n, &mut c),
            Shape::Notification => c.put(&["SET", &self.key(&format!("n{n}")), v, "PX", SHORT_TTL_MS]),
        }
        c.reply_count
    }

    fn write_text(&self, n: u64, c: &mut Commands<'_>) {
        let (k, t, v) = (&*self.key("k"), &*self.key("t"), &*n.to_string());
        match n % 12 {
            0 => c.put(&["UNLINK", k]),
            2 => c.put(&["GETSET", k, v]),
            3 | 7 => c.put(&["DEL", k]),
            4 => {
                c.put(&["SET", t, v]);
                c.put(&["RENAME", t, k]);
            }
            5 => c.put(&["GETDEL", k]),
            6 if self.shape.expires(n) => c.put(&["SET", k, v, "PX", SHORT_TTL_MS]),
            8 => c.put(&["SET", k, v, "EX", LONG_TTL_SECONDS]),
            9 => {
                c.put(&["SET", t, v]);
                c.put(&["COPY", t, k, "REPLACE"]);
            }
            10 => c.put(&["EXPIRE", k, "-1"]),
            11 => c.put(&["EVAL", SET, "1", k, v]),
            _ => c.put(&["SET", k, v]),
        }
    }

    fn write_many(&self, n: u64, c: &mut Commands<'_>) {
        let (a, b, h) = (&*self.key("a"), &*self.key("b"), &*self.key("h"));
        let v = &*n.to_string();
        if n.is_multiple_of(10) {
            c.put(&["DEL", a, b, h]);
        } else if n.is_multiple_of(3) {
            c.put(&["EVAL", MANY, "3", a, b, h, v]);
        } else {
            c.put(&["MULTI"]);
            if n % 4 == 1 {
                c.put(&["MSET", a, v, b, v]);
            } else {
                c.put(&["SET", a, v]);
                c.put(&["SET", b, v]);
            }
            c.put(&["PUBLISH", &self.key("news"), v]);
            c.put(&["HSET", h, "f", v]);
            c.put(&["EXEC"]);
        }
    }

    fn write_across_databases(&self, n: u64, c: &mut Commands<'_>) {
        let (k, v) = (&*self.key("k"), &*n.to_string());
        let [a, b] = self.dbs.map(|db| db.to_string());
        let (a, b) = (&*a, &*b);
        match (self.shape, n % 4) {
            (Shape::Flush, 1 | 3) => {
                c.put(&["SELECT", a]);
                c.put(&["SET", k, v]);
            }
            (Shape::Flush, 2) => {
                c.put(&["SELECT", a]);
                c.put(&["FLUSHDB"]);
            }
            (Shape::Flush, _) => {
                c.put(&["SELECT", a]);
                c.put(&["FLUSHDB", "ASYNC"]);
            }
            (Shape::Swap, 0 | 2) => {
                c.put(&["SELECT", b]);
                c.put(&["MULTI"]);
                c.put(&["SET", k, v]);
                c.put(&["SWAPDB", a, b]);
                c.put(&["EXEC"]);
            }
            (Shape::Swap, _) => {
                c.put(&["SELECT", b]);
                c.put(&["SET", k, v]);
                c.put(&["SWAPDB", b, a]);
            }
            (_, 1) => {
                c.put(&["SELECT", "1"]);
                c.put(&["SET", k, v]);
                c.put(&["MOVE", k, "0"]);
            }
            (_, 3) => {
                c.put(&["SELECT", "1"]);
                c.put(&["SET", k, v]);
                c.put(&["COPY", k, k, "DB", "0", "REPLACE"]);
            }
            _ => {
                c.put(&["SELECT", "0"]);
                c.put(&["DEL", k]);
            }
        }
        c.put(&["SELECT", "0"]);
    }
}
