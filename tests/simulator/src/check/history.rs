//! Checks the clients' history against the journal's final lists. This module is pure.
//!
//! Lists only grow, and every token is pushed once. So a list's length serves as its version. A token's final position is the version that
//! its write made, and the token that a read returns identifies the version that the read saw. The history is linearizable if this holds
//! for all requests A and B on one list: if A ended before B began, then B sees A's version or a later version.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use redoubt_server_model::Dataset;
use redoubt_shards::{Slots, slot_of};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) const LISTS_PER_DB: usize = 3;

/// A database, and the number of a list in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct List(pub(crate) u32, pub(crate) usize);

impl List {
    pub(crate) fn all() -> impl Iterator<Item = List> {
        (0..2).flat_map(|db| (0..LISTS_PER_DB).map(move |number| List(db, number)))
    }

    pub(crate) fn key(self) -> String {
        format!("list:{}", self.1)
    }
}

/// Identifies a write among the writes of all journals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Token(u64);

impl Token {
    const PREFIX: &str = "token-";

    /// Parses a token. If `text` is not a token, returns token 0, which no write uses.
    pub(crate) fn parse(text: &[u8]) -> Token {
        let number = str::from_utf8(text)
            .ok()
            .and_then(|text| text.strip_prefix(Self::PREFIX)?.parse().ok());
        Token(number.unwrap_or(0))
    }

    /// Returns the tokens in a part of a stream.
    pub(crate) fn all_in(bytes: &[u8]) -> impl Iterator<Item = Token> {
        let starts = memchr::memmem::find_iter(bytes, Self::PREFIX).map(|start| &bytes[start..]);
        starts.filter_map(|rest| Some(Token::parse(&rest[..memchr::memchr(b'\r', rest)?])))
    }

    /// Returns the tokens in those lists of `dataset` that lie in `slots`.
    pub(crate) fn listed_in(dataset: &Dataset, slots: Slots) -> impl Iterator<Item = Token> {
        let is_list = move |key: &[u8]| {
            slots.contains(slot_of(key)) && List::all().any(|list| key.ends_with(list.key().as_bytes()))
        };
        let elements = dataset
            .keys()
            .into_iter()
            .filter(move |(_, key)| is_list(key))
            .flat_map(|(db, key)| dataset.list(db, &key));
        elements.map(|text| Token::parse(&text))
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", Self::PREFIX, self.0)
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    /// No reply came, so the write may have run.
    Unknown,
    /// The reply was this error.
    Refused(String),
    /// The reply gave the token's position in each of its lists, counted from 1.
    Acknowledged { at: Duration, positions: Vec<usize> },
}

#[derive(Clone)]
struct Write {
    lists: Vec<List>,
    began: Duration,
    outcome: Outcome,
}

#[derive(Clone)]
struct Read {
    list: List,
    /// `None` if the list was empty.
    last: Option<Token>,
    /// Whether the read followed the previous read in one pipeline.
    is_pipelined: bool,
    during: Range<Duration>,
}

/// The requests of one journal's clients.
#[derive(Clone, Default)]
pub(crate) struct History {
    writes: BTreeMap<Token, Write>,
    reads: Vec<Read>,
    /// The messages that one subscriber has received, in their order.
    messages: Vec<Token>,
    jobs: BTreeSet<Token>,
    /// The time from which no write may be acknowledged, because the journal was deleted.
    pub(crate) ended: Option<Duration>,
}

/// A request that made or saw a version of a list.
struct Access {
    during: Range<Duration>,
    version: usize,
    /// The token, if the request is a write.
    wrote: Option<Token>,
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Access { during, version, .. } = self;
        match self.wrote {
            Some(token) => write!(
                f,
                "the write of {token} during {during:.6?} made version {version}"
            ),
            None => write!(f, "a read during {during:.6?} saw version {version}"),
        }
    }
}

impl History {
    pub(crate) fn begin_write(&mut self, lists: &[List], now: Duration) -> Token {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let token = Token(NEXT.fetch_add(1, Ordering::Relaxed));
        let write = Write {
            lists: lists.to_vec(),
            began: now,
            outcome: Outcome::Unknown,
        };
        self.writes.insert(token, write);
        token
    }

    pub(crate) fn end_write(&mut self, token: Token, outcome: Outcome) {
        self.writes
            .entry(token)
            .and_modify(|write| write.outcome = outcome);
    }

    pub(crate) fn note_read(&mut self, list: List, last: Option<&[u8]>, during: Range<Duration>) {
        self.note_reads(list, &[last], during);
    }

    /// Records the reads of one pipeline, in their order.
    pub(crate) fn note_reads(&mut self, list: List, lasts: &[Option<&[u8]>], during: Range<Duration>) {
        self.reads
            .extend(lasts.iter().enumerate().map(|(number, last)| Read {
                list,
                last: last.map(Token::parse),
                is_pipelined: number > 0,
                during: during.clone(),
            }));
    }

    pub(crate) fn note_message(&mut self, message: &[u8]) {
        self.messages.push(Token::parse(message));
    }

    /// Records a job that a client has taken from the queue.
    pub(crate) fn note_job(&mut self, job: Token) -> Result<(), String> {
        match self.jobs.insert(job) {
            true => Ok(()),
            false => Err(format!("a job is delivered twice: {job}")),
        }
    }

    /// Forgets the writes that a forced promotion has `lost`, and the replies that have shown them.
    pub(crate) fn forget_writes(&mut self, lost: &BTreeSet<Token>) {
        self.writes.retain(|token, _| !lost.contains(token));
        self.messages.retain(|token| !lost.contains(token));
        self.reads
            .retain(|read| read.last.is_none_or(|token| !lost.contains(&token)));
    }

    /// Forgets the reads that overlap `during`.
    pub(crate) fn forget_reads(&mut self, during: &Range<Duration>) {
        self.reads
            .retain(|read| read.during.end < during.start || read.during.start > during.end);
    }

    /// Allows a second delivery of all jobs so far, because a forced promotion may have lost their removal.
    pub(crate) fn forget_jobs(&mut self) {
        self.jobs.clear();
    }

    /// Adds the requests of another region. Its messages went to another subscriber, so they stay apart.
    pub(crate) fn join(&mut self, other: &History) -> Result<(), String> {
        self.writes.extend(other.writes.clone());
        self.reads.extend_from_slice(&other.reads);
        other.jobs.iter().try_for_each(|job| self.note_job(*job))
    }

    /// Checks that none of the `queued` jobs was delivered.
    pub(crate) fn check_queue(&self, queued: &[Bytes]) -> Result<(), String> {
        match queued
            .iter()
            .map(|job| Token::parse(job))
            .find(|job| self.jobs.contains(job))
        {
            Some(job) => Err(format!(
                "an acknowledged write is lost: the delivered job {job} is in the queue again"
            )),
            None => Ok(()),
        }
    }

    /// Returns the number of requests that got a reply.
    pub(crate) fn answered(&self) -> usize {
        let is_answered = |write: &&Write| !matches!(write.outcome, Outcome::Unknown);
        self.writes.values().filter(is_answered).count() + self.reads.len()
    }

    pub(crate) fn begun(&self) -> Vec<Token> {
        self.writes.keys().copied().collect()
    }

    /// Returns each acknowledged write, with the times of its request and of its reply.
    pub(crate) fn acknowledged(&self) -> Vec<(Token, Range<Duration>)> {
        let writes = self
            .writes
            .iter()
            .filter_map(|(token, write)| match write.outcome {
                Outcome::Acknowledged { at, .. } => Some((*token, write.began..at)),
                Outcome::Unknown | Outcome::Refused(_) => None,
            });
        writes.collect()
    }

    /// Returns a write that began after `time` and was acknowledged.
    pub(crate) fn acknowledged_since(&self, time: Duration) -> Option<Token> {
        let mut later = self
            .writes
            .iter()
            .rev()
            .take_while(|(_, write)| write.began > time);
        let found = later.find(|(_, write)| matches!(write.outcome, Outcome::Acknowledged { .. }));
        found.map(|(token, _)| *token)
    }

    /// Checks that a deleted journal acknowledged nothing more.
    pub(crate) fn check_end(&self) -> Result<(), String> {
        match self.ended.and_then(|ended| self.acknowledged_since(ended)) {
            Some(token) => Err(format!("a deleted journal acknowledges a write: {token}")),
            None => Ok(()),
        }
    }

    /// Checks the four guarantees. `contents` returns the final elements of a list in the journal. `inherited` returns the number of tokens
    /// that the list had before this history began.
    pub(crate) fn check(
        &self,
        contents: impl Fn(List) -> Vec<Bytes>,
        inherited: impl Fn(List) -> usize,
    ) -> Result<(), String> {
        let mut versions = BTreeMap::new();
        for list in List::all() {
            for (version, token) in (1..).zip(contents(list).iter().map(|text| Token::parse(text))) {
                let is_own = self
                    .writes
                    .get(&token)
                    .is_some_and(|write| write.lists.contains(&list));
                if !is_own && version > inherited(list) {
                    return Err(format!(
                        "a write is in the wrong journal or list: {token} in {list:?}"
                    ));
                }
                if versions.insert((list, token), version).is_some() {
                    return Err(format!("a write ran twice: {token} in {list:?}"));
                }
            }
        }
        let mut accesses: BTreeMap<List, Vec<Access>> = BTreeMap::new();
        for (token, write) in &self.writes {
            let found = Vec::from_iter(
                write
                    .lists
                    .iter()
                    .filter_map(|list| versions.get(&(*list, *token)).copied()),
            );
            let ended = check_write(*token, write, &found)?;
            for (list, version) in write.lists.iter().zip(found) {
                let (during, wrote) = (write.began..ended, Some(*token));
                accesses.entry(*list).or_default().push(Access {
                    during,
                    version,
                    wrote,
                });
            }
        }
        let mut previous = 0;
        for read in &self.reads {
            let Read {
                list, last, during, ..
            } = read;
            let version = match last {
                None => 0,
                Some(token) => *versions.get(&(*list, *token)).ok_or_else(|| {
                    format!("a client saw a lost write: a read during {during:.6?} returned {token}")
                })?,
            };
            if read.is_pipelined && version < previous {
                return Err(format!(
                    "a pipeline's reads are out of order: during {during:.6?}, version {version} followed {previous}"
                ));
            }
            previous = version;
            let (during, wrote) = (during.clone(), None);
            accesses.entry(*list).or_default().push(Access {
                during,
                version,
                wrote,
            });
        }
        let is_lost = |token: &&Token| List::all().all(|list| !versions.contains_key(&(list, **token)));
        if let Some(token) = self.messages.iter().find(is_lost) {
            return Err(format!("a client saw a lost write: a subscriber got {token}"));
        }
        for list in List::all() {
            let published = self
                .messages
                .iter()
                .filter_map(|token| versions.get(&(list, *token)));
            if !published.is_sorted_by(|earlier, later| earlier < later) {
                return Err(format!("messages are out of order: those of {list:?}"));
            }
        }
        accesses.values().try_for_each(|accesses| check_order(accesses))
    }
}

/// Compares a write's outcome with the positions at which its token was `found`. Returns the time by which the write had run.
fn check_write(token: Token, write: &Write, found: &[usize]) -> Result<Duration, String> {
    if !found.is_empty() && found.len() < write.lists.len() {
        return Err(format!("a part of a transaction survives: {token}"));
    }
    match &write.outcome {
        Outcome::Acknowledged { at, positions } if positions == found => Ok(*at),
        Outcome::Acknowledged { at, positions } => Err(format!(
            "an acknowledged write is lost: {token} was acknowledged at {at:.6?} at {positions:?}, and is at {found:?}"
        )),
        Outcome::Refused(error) if !found.is_empty() => Err(format!("a refused write ran: {token}: {error}")),
        Outcome::Refused(_) | Outcome::Unknown => Ok(Duration::MAX),
    }
}

/// Checks that the accesses to one list are linearizable.
fn check_order(accesses: &[Access]) -> Result<(), String> {
    let mut by_start = Vec::from_iter(accesses);
    by_start.sort_by_key(|access| access.during.start);
    let mut by_end = Vec::from_iter(accesses);
    by_end.sort_by_key(|access| access.during.end);
    let mut ended = by_end.into_iter().peekable();
    let mut newest: Option<&Access> = None;
    for access in by_start {
        while let Some(earlier) = ended.next_if(|earlier| earlier.during.end < access.during.start) {
            newest = newest
                .filter(|newest| newest.version >= earlier.version)
                .or(Some(earlier));
        }
        let is_stale =
            |newest: &&Access| access.version < newest.version + usize::from(access.wrote.is_some());
        if let Some(newest) = newest.filter(is_stale) {
            return Err(format!("the history is not linearizable: {newest}, but {access}"));
        }
    }
    Ok(())
}
