//! Decides the size of a server's replication backlog (H13). This file is pure.
//!
//! A master counts its backlog towards `maxmemory`, up to the backlog's size. It does not count the further bytes that it keeps for a slow
//! replica. A smaller size takes effect at once, and a larger size keeps the contents.
//!
//! Redoubt raises the backlog to 1/64 of `maxmemory`, and to 256 MiB at most. It never goes below the server's *own size*, which is the
//! size that the server had before. An adopted master also gets a part of its unused memory, because an overrun loses the writes of its
//! direct clients.
//!
//! The backlog also gets at most 1/16 of the memory of the server's host or container. Otherwise the kernel could kill a server that has
//! little data and no `maxmemory`.
//!
//! There is one exception to the own size. The proxy's connections and the statistics of its commands need about 700 KiB in the server. A
//! small server would notice that, so it gets less than its *default* size instead.
//!
//! The own size must outlive the proxy, and must follow the raised size into a `CONFIG REWRITE`. So `repl-backlog-ttl` holds it. That
//! parameter only has to mean "never", and every value from [`TTL_BASE`] on is over 31 years. See [`Raise`].
//!
//! `keeper` follows a running server's limit, and `full_journal` handles an overrun that blocks a compaction.

use bytes::Bytes;
use redoubt_resp::info::Info;
use redoubt_types::limits::{BACKLOG_BYTES, UNCOMMITTED_BYTES_MAX};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const SIZE: &str = "repl-backlog-size";
const TTL: &str = "repl-backlog-ttl";
const LIMIT: &str = "maxmemory";
/// One `CONFIG GET` must read these parameters. Otherwise a change between two reads could make a raised size look like the own size.
pub(crate) const PARAMETERS: [&str; 3] = [SIZE, TTL, LIMIT];

/// The backlog gets one part in this many of `maxmemory`.
const LIMIT_DIVISOR: u64 = 64;
/// The backlog gets at most one part in this many of the memory of the server's host or container.
const MEMORY_DIVISOR: u64 = 16;
/// A raised size is a multiple of this.
const STEP_BYTES: u64 = 64 * KIB;
/// The memory that the connections of an adoption and a proxy need in the server, with the statistics of their commands.
const CONNECTIONS_BYTES: u64 = MIB;
/// The default sizes of Redis, and of Valkey from version 8 on.
const REDIS_DEFAULT_BYTES: u64 = MIB;
const VALKEY_DEFAULT_BYTES: u64 = 10 * MIB;
/// A server is small if its default backlog leaves less than this of its limit.
const SMALL_SERVER_BYTES: u64 = 31 * MIB;
/// The backlog of a small server. The backpressure keeps ordinary writes within it.
const SMALL_BACKLOG_BYTES: u64 = 768 * KIB;
/// The `repl-backlog-ttl` of a server that has its own size. All of Redoubt's values fit a 32-bit server.
const TTL_BASE: u64 = 1_000_000_000;
/// The number of own sizes, in KiB, that are below the largest raised size.
const OWN_SIZES: u64 = BACKLOG_BYTES / KIB;

/// The record that Redoubt has raised a backlog, or lowered that of a small server. It applies only while the server still has the size `to`.
///
/// The `repl-backlog-ttl` is `TTL_BASE + to / STEP_BYTES * OWN_SIZES + from / KIB`. For example, a raise from 1 MiB to 16 MiB gives
/// 1,000,000,000 + 256 * 262,144 + 1,024 = 1,067,109,888.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Raise {
    from: u64,
    to: u64,
}

impl Raise {
    /// The meaning of the value 0. Releases up to 0.1.1 set it with every raise, and record no own size.
    const FROM_DEFAULT_TO_LARGEST: Raise = Raise {
        from: REDIS_DEFAULT_BYTES,
        to: BACKLOG_BYTES,
    };

    fn encode(self) -> u64 {
        match self == Raise::FROM_DEFAULT_TO_LARGEST {
            true => 0,
            false => TTL_BASE + self.to / STEP_BYTES * OWN_SIZES + self.from.div_ceil(KIB).min(OWN_SIZES - 1),
        }
    }

    fn decode(ttl: u64) -> Option<Raise> {
        if ttl == 0 {
            return Some(Raise::FROM_DEFAULT_TO_LARGEST);
        }
        let code = ttl.checked_sub(TTL_BASE)?;
        let (from, to) = (code % OWN_SIZES * KIB, code / OWN_SIZES * STEP_BYTES);
        (from > 0 && to > 0 && to <= BACKLOG_BYTES).then_some(Raise { from, to })
    }
}

/// Values for the two parameters of a backlog. One `CONFIG SET` must set both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Parameters {
    pub(crate) size: u64,
    ttl: u64,
}

impl Parameters {
    /// Returns the arguments for `CONFIG SET`.
    pub(crate) fn arguments(self) -> [String; 4] {
        [
            SIZE.into(),
            self.size.to_string(),
            TTL.into(),
            self.ttl.to_string(),
        ]
    }

    /// Returns the server's own size, if Redoubt has set the current one.
    fn raised_from(self) -> Option<u64> {
        let raise = Raise::decode(self.ttl)?;
        (raise.to == self.size).then_some(raise.from)
    }
}

/// A server's backlog and memory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    pub(crate) parameters: Parameters,
    /// The length of the stream that the server can send again. It exceeds the size while a replica is slow.
    pub(crate) held: u64,
    /// Whether the server keeps a backlog. A master begins to keep one for its first replica.
    is_active: bool,
    is_valkey: bool,
    /// `maxmemory`.
    limit: Option<u64>,
    /// The memory of the server's host or container.
    memory: Option<u64>,
    /// The memory that counts towards the limit, without the backlog.
    used: u64,
    /// Whether the server is an adopted master that a proxy serves.
    pub(crate) is_adopted: bool,
}

impl Backlog {
    /// Reads a whole `INFO`, and the values of [`PARAMETERS`].
    pub(crate) fn of(info: Info<'_>, [size, ttl, limit]: [u64; 3]) -> Backlog {
        let number = |name| info.number(name).unwrap_or(0);
        let held = number("repl_backlog_histlen");
        let uncounted = number("mem_not_counted_for_evict") + held.min(size);
        Backlog {
            parameters: Parameters { size, ttl },
            held,
            is_active: number("repl_backlog_active") == 1,
            is_valkey: info.get("valkey_version").is_some(),
            limit: Some(limit).filter(|limit| *limit > 0),
            memory: info.number("total_system_memory").filter(|bytes| *bytes > 0),
            used: number("used_memory").saturating_sub(uncounted),
            is_adopted: false,
        }
    }

    /// Whether the data alone exceeds `maxmemory`.
    pub(crate) fn exceeds_limit(&self) -> bool {
        self.limit.is_some_and(|limit| self.used > limit)
    }

    /// Adds the limit of the server's container, which `INFO` does not show.
    pub(crate) fn within(self, container: Option<u64>) -> Backlog {
        let memory = self.memory.into_iter().chain(container).min();
        Backlog { memory, ..self }
    }

    /// Returns the parameters that suit the server's limit.
    pub(crate) fn fitted(&self) -> Parameters {
        let from = self.parameters.raised_from().unwrap_or(self.parameters.size);
        let is_default = from == REDIS_DEFAULT_BYTES || (self.is_valkey && from == VALKEY_DEFAULT_BYTES);
        let is_small = is_default && self.limit.is_some_and(|limit| limit < from + SMALL_SERVER_BYTES);
        let size = self
            .wanted_size()
            .max(if is_small { SMALL_BACKLOG_BYTES } else { from });
        let ttl = match size == from {
            true => TTL_BASE,
            false => Raise { from, to: size }.encode(),
        };
        Parameters { size, ttl }
    }

    fn wanted_size(&self) -> u64 {
        let share = self.memory.map_or(u64::MAX, |memory| memory / MEMORY_DIVISOR);
        self.size_for_limit().min(share).min(BACKLOG_BYTES) / STEP_BYTES * STEP_BYTES
    }

    fn size_for_limit(&self) -> u64 {
        let Some(limit) = self.limit else {
            return BACKLOG_BYTES;
        };
        let (size, share) = (self.parameters.size, limit / LIMIT_DIVISOR);
        let unused = limit.saturating_sub(self.used);
        // An adopted master gets a quarter of its unused memory, and keeps that size while it is an eighth to a half. So the size changes
        // seldom.
        let spare = match self.is_adopted {
            true if self.has_spare_memory() && (unused / 8..=unused / 2).contains(&size) => size,
            true => unused / 4,
            false => 0,
        };
        share.max(spare)
    }

    /// Whether Redoubt has raised the backlog beyond its share of the limit. The data may soon need that memory.
    pub(crate) fn has_spare_memory(&self) -> bool {
        let is_raised = self.parameters.raised_from().is_some() && self.parameters.size > SMALL_BACKLOG_BYTES;
        is_raised
            && self
                .limit
                .is_some_and(|limit| self.parameters.size > limit / LIMIT_DIVISOR)
    }

    /// Returns the parameters for a server that runs on. A size that somebody has set since Redoubt's raise stays until the next takeover.
    /// A replica is raised only at its takeover, because it has no use for a backlog before.
    pub(crate) fn followed(&self, is_master: bool) -> Parameters {
        let (current, fitted) = (self.parameters, self.fitted());
        let is_overridden = Raise::decode(current.ttl).is_some() && current.raised_from().is_none();
        match fitted.size < current.size || (is_master && !is_overridden) {
            true => fitted,
            false => current,
        }
    }

    /// Returns the parameters for an adoption. They never shrink the backlog, which may hold the only copy of a part of the stream.
    pub(crate) fn for_adoption(&self) -> Parameters {
        let fitted = self.fitted();
        match fitted.size < self.parameters.size {
            true => self.parameters,
            false => fitted,
        }
    }

    /// Returns how much more memory an adoption needs, and how much is free, if the server has too little.
    pub(crate) fn shortage_of_adoption(&self) -> Option<(u64, u64)> {
        let (current, size) = (self.parameters, self.for_adoption().size);
        let counted = self.held.min(current.size);
        // The server's own backlog would fill without an adoption too.
        let is_own = self.is_active && size == current.size && current.raised_from().is_none();
        let needed = CONNECTIONS_BYTES + if is_own { 0 } else { size - counted };
        let free = self.limit?.saturating_sub(self.used + counted);
        (needed > free).then_some((needed, free))
    }

    /// Whether a proxy can begin to capture this many bytes before the end of the stream. Half of the size is left for the writes that
    /// arrive until it has attached.
    pub(crate) fn reaches_back(&self, bytes: u64) -> bool {
        let size = self.parameters.size;
        bytes <= UNCOMMITTED_BYTES_MAX && bytes + size / 2 <= self.held.max(size)
    }

    /// Extends a client's `CONFIG SET` if its `maxmemory` needs a smaller backlog. A later command would come too late, because the server
    /// evicts keys at once. The server sets all parameters of a command or none, and checks the client's rights. Also returns the new size.
    pub(crate) fn extend_config_set(&self, mut args: Vec<Bytes>) -> Option<(Vec<Bytes>, u64)> {
        let mut pairs = args.get(2..)?.as_chunks::<2>().0.iter();
        let limit = pairs.find(|pair| pair[0].eq_ignore_ascii_case(LIMIT.as_bytes()))?;
        let limit = Some(parse_memory(&limit[1])?).filter(|limit| *limit > 0);
        let fitted = Backlog { limit, ..*self }.fitted();
        if fitted.size >= self.parameters.size || !args.len().is_multiple_of(2) {
            return None;
        }
        args.extend(fitted.arguments().map(Bytes::from));
        Some((args, fitted.size))
    }
}

/// Parses a size as the server does.
pub(crate) fn parse_memory(text: &[u8]) -> Option<u64> {
    let text = str::from_utf8(text).ok()?.to_ascii_lowercase();
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match &text[digits.len()..] {
        "" | "b" => 1,
        "k" => 1_000,
        "kb" => KIB,
        "m" => 1_000_000,
        "mb" => MIB,
        "g" => 1_000_000_000,
        "gb" => KIB * MIB,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests;
