//! Encodes a client's requests and checks the replies.
//!
//! This module does no I/O. Every value begins with its key's number, so the client can check that the reply to a GET is for the right key.

use redoubt_resp::reply::{Value, parse_frame};
use std::collections::VecDeque;
use std::io::Write;

/// The number of digits in a key's number.
const DIGITS: usize = 12;
/// The prefix of every key. `redis-benchmark` writes values in another format, so this prefix differs from the prefix of its keys.
pub(super) const PREFIX: &str = "row:";

/// `WAITAOF 1 1`, which returns once the server and one replica have synced the preceding writes. It gives up after 2 s.
const WAITAOF: &[u8] = b"*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$4\r\n2000\r\n";

/// The prefix of the transactions' keys.
const COUNTER_PREFIX: &[u8] = b"row:count:";
/// The key of the list of jobs.
const JOBS: &[u8] = b"row:jobs";

/// Returns the name of the key with this number.
pub(crate) fn key_name(number: u64) -> String {
    format!("{PREFIX}{number:0DIGITS$}")
}

/// The kind of operation that a reply completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Set,
    Get,
}

/// A reply that the client expects.
#[derive(Clone, Copy, Debug)]
enum Expected {
    /// The reply to a SET. It completes the write unless a WAITAOF follows.
    Stored { counts: bool },
    /// The reply to a GET of this key.
    Value(u64),
    /// The reply to a GET of a key that does not exist.
    Nil,
    /// The reply to the WAITAOF after this many SETs. It completes them, unless it has timed out.
    Synced(usize),
    /// The replies to a transaction of two commands, each of which returns a number.
    Executed,
    /// The reply to a BRPOP. It completes a read, unless it has timed out.
    Job,
}

/// The requests that a client has in flight.
pub(crate) struct Requests {
    set: Vec<u8>,
    /// The positions of the key's and the value's digits in `set`.
    set_digits: [usize; 2],
    get: Vec<u8>,
    /// The first line of a reply to a GET.
    head: Vec<u8>,
    /// The length of a value.
    bytes: usize,
    /// The number of SETs since the last WAITAOF, or `None` if writes don't wait.
    unsynced: Option<usize>,
    expected: VecDeque<Expected>,
}

impl Requests {
    /// Creates requests for values of `bytes` bytes. With `waits`, a write is complete only when a WAITAOF confirms it.
    pub(crate) fn new(bytes: usize, waits: bool) -> Self {
        assert!(bytes >= DIGITS, "a value has room for its key's number");
        let key = [PREFIX.as_bytes(), &[b'0'; DIGITS]].concat();
        let key = [format!("${}\r\n", key.len()).as_bytes(), &key, b"\r\n"].concat();
        let head = format!("${bytes}\r\n").into_bytes();
        let set_head = [&b"*3\r\n$3\r\nSET\r\n"[..], &key, &head].concat();
        let get = [&b"*2\r\n$3\r\nGET\r\n"[..], &key].concat();
        Requests {
            set_digits: [set_head.len() - head.len() - 2 - DIGITS, set_head.len()],
            set: [&set_head[..], &vec![b'x'; bytes], b"\r\n"].concat(),
            get,
            head,
            bytes,
            unsynced: waits.then_some(0),
            expected: VecDeque::new(),
        }
    }

    /// Adds a write to `out`.
    pub(crate) fn set(&mut self, key: u64, out: &mut Vec<u8>) {
        let digits = digits(key);
        for at in self.set_digits {
            self.set[at..at + DIGITS].copy_from_slice(&digits);
        }
        out.extend_from_slice(&self.set);
        let counts = self.unsynced.is_none();
        self.expected.push_back(Expected::Stored { counts });
        self.unsynced = self.unsynced.map(|sets| sets + 1);
    }

    /// Adds a transaction that counts an event and renews the counter's lifetime.
    pub(crate) fn count(&mut self, key: u64, out: &mut Vec<u8>) {
        let key = &[COUNTER_PREFIX, &digits(key)].concat();
        self.transaction([&[b"INCR", key], &[b"EXPIRE", key, b"600"]], out);
    }

    /// Adds a transaction that queues a job, as Sidekiq does.
    pub(crate) fn add_job(&mut self, number: u64, out: &mut Vec<u8>) {
        let mut job = digits(number).to_vec();
        job.resize(self.bytes, b'x');
        self.transaction([&[b"SADD", b"row:queues", JOBS], &[b"LPUSH", JOBS, &job]], out);
    }

    /// Adds a blocking pop of a job.
    pub(crate) fn take_job(&mut self, out: &mut Vec<u8>) {
        encode(&[b"BRPOP", JOBS, b"0.1"], out);
        self.expected.push_back(Expected::Job);
    }

    fn transaction(&mut self, [first, second]: [&[&[u8]]; 2], out: &mut Vec<u8>) {
        for command in [&[&b"MULTI"[..]][..], first, second, &[b"EXEC"]] {
            encode(command, out);
        }
        self.expected.push_back(Expected::Executed);
    }

    /// Adds a WAITAOF to `out`, if writes wait for one.
    pub(crate) fn end_pipeline(&mut self, out: &mut Vec<u8>) {
        if let Some(sets @ 1..) = self.unsynced {
            out.extend_from_slice(WAITAOF);
            self.expected.push_back(Expected::Synced(sets));
            self.unsynced = Some(0);
        }
    }

    /// Adds a read to `out`.
    pub(crate) fn get(&mut self, key: u64, out: &mut Vec<u8>) {
        self.add_get(key, Expected::Value(key), out);
    }

    /// Adds a read of a key that does not exist to `out`.
    pub(crate) fn get_missing(&mut self, key: u64, out: &mut Vec<u8>) {
        self.add_get(key, Expected::Nil, out);
    }

    fn add_get(&mut self, key: u64, expected: Expected, out: &mut Vec<u8>) {
        let at = self.get.len() - 2 - DIGITS;
        self.get[at..at + DIGITS].copy_from_slice(&digits(key));
        out.extend_from_slice(&self.get);
        self.expected.push_back(expected);
    }

    /// Whether every request has its reply.
    pub(crate) fn is_done(&self) -> bool {
        self.expected.is_empty()
    }

    /// Consumes the whole replies at the start of `input`, and calls `on_complete` for each complete operation. Returns the number of bytes
    /// consumed.
    ///
    /// # Errors
    /// When a reply does not match its request.
    pub(crate) fn consume_replies(
        &mut self,
        input: &[u8],
        mut on_complete: impl FnMut(Kind),
    ) -> Result<usize, String> {
        let mut at = 0;
        while at < input.len() {
            let Some(expected) = self.expected.front() else {
                return Err(format!("an answer to nothing: {}", format_excerpt(&input[at..])));
            };
            let rest = &input[at..];
            let (length, kind, completed) = match expected {
                Expected::Stored { counts } => {
                    (check_prefix(rest, b"+OK\r\n")?, Kind::Set, usize::from(*counts))
                }
                Expected::Synced(sets) => match check_wait_reply(rest)? {
                    Some((length, is_synced)) => (Some(length), Kind::Set, if is_synced { *sets } else { 0 }),
                    None => break,
                },
                Expected::Executed => (check_executed(rest)?, Kind::Set, 1),
                Expected::Job => match parse_frame(rest).map_err(|e| e.to_string())? {
                    Some((Value::Array(_), length)) => (Some(length), Kind::Get, 1),
                    Some((Value::Null, length)) => (Some(length), Kind::Get, 0),
                    Some(_) => return Err(format!("BRPOP was answered with {}", format_excerpt(rest))),
                    None => break,
                },
                Expected::Value(key) => (self.check_value(rest, *key)?, Kind::Get, 1),
                Expected::Nil => (check_prefix(rest, b"$-1\r\n")?, Kind::Get, 1),
            };
            let Some(length) = length else {
                break;
            };
            at += length;
            self.expected.pop_front();
            (0..completed).for_each(|_| on_complete(kind));
        }
        Ok(at)
    }

    /// Checks the reply to a GET of `key`. Returns its length once it is complete.
    fn check_value(&self, input: &[u8], key: u64) -> Result<Option<usize>, String> {
        let Some(head) = check_prefix(input, &self.head)? else {
            return Ok(None);
        };
        let end = head + self.bytes + 2;
        if input.len() < end {
            return Ok(None);
        }
        if input[head..head + DIGITS] != digits(key) || input[end - 2..end] != *b"\r\n" {
            return Err(format!("the value of key {key} is {}", format_excerpt(input)));
        }
        Ok(Some(end))
    }
}

/// Checks that `input` begins with `wanted`. Returns the length of `wanted`, or `None` if more input is needed.
fn check_prefix(input: &[u8], wanted: &[u8]) -> Result<Option<usize>, String> {
    let available = input.len().min(wanted.len());
    if input[..available] != wanted[..available] {
        let (found, wanted) = (format_excerpt(input), format_excerpt(wanted));
        return Err(format!("{found} instead of {wanted}"));
    }
    Ok((available == wanted.len()).then_some(available))
}

fn encode(args: &[&[u8]], out: &mut Vec<u8>) {
    write!(out, "*{}\r\n", args.len()).expect("a vector takes all bytes");
    for arg in args {
        write!(out, "${}\r\n", arg.len()).expect("a vector takes all bytes");
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

/// Checks the replies to a transaction of two commands. Returns their length once they are complete.
fn check_executed(input: &[u8]) -> Result<Option<usize>, String> {
    let Some(mut at) = check_prefix(input, b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n")? else {
        return Ok(None);
    };
    for _ in 0..2 {
        check_prefix(&input[at..], b":")?;
        match input[at..].iter().position(|byte| *byte == b'\n') {
            Some(end) => at += end + 1,
            None => return Ok(None),
        }
    }
    Ok(Some(at))
}

/// Checks the reply to a WAITAOF. Once it is complete, returns its length and whether the server and a replica have synced.
fn check_wait_reply(input: &[u8]) -> Result<Option<(usize, bool)>, String> {
    const LENGTH: usize = "*2\r\n:1\r\n:1\r\n".len();
    check_prefix(input, b"*2\r\n:")?;
    match input.get(..LENGTH) {
        None => Ok(None),
        Some([.., local, b'\r', b'\n', b':', replicas, b'\r', b'\n']) => {
            Ok(Some((LENGTH, *local != b'0' && *replicas != b'0')))
        }
        Some(_) => Err(format!("WAITAOF was answered with {}", format_excerpt(input))),
    }
}

/// Formats `number` with leading zeros.
fn digits(mut number: u64) -> [u8; DIGITS] {
    let mut text = [b'0'; DIGITS];
    for digit in text.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
    text
}

/// Formats the start of a reply for an error message.
fn format_excerpt(bytes: &[u8]) -> String {
    let text = bytes[..bytes.len().min(80)].escape_ascii();
    format!("\"{text}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(requests: &mut Requests, input: &[u8]) -> Result<(usize, Vec<Kind>), String> {
        let mut kinds = Vec::new();
        let taken = requests.consume_replies(input, |kind| kinds.push(kind))?;
        Ok((taken, kinds))
    }

    #[test]
    fn a_value_begins_with_its_keys_number() {
        let (mut requests, mut out) = (Requests::new(14, false), Vec::new());
        requests.set(42, &mut out);
        requests.get(7, &mut out);
        let wanted = "*3\r\n$3\r\nSET\r\n$16\r\nrow:000000000042\r\n$14\r\n000000000042xx\r\n\
                      *2\r\n$3\r\nGET\r\n$16\r\nrow:000000000007\r\n";
        assert_eq!(String::from_utf8(out).unwrap(), wanted);
    }

    #[test]
    fn replies_are_parsed_when_split_at_any_byte() {
        let replies = b"+OK\r\n$14\r\n000000000007xx\r\n+OK\r\n";
        for cut in 0..=replies.len() {
            let mut requests = Requests::new(14, false);
            let mut out = Vec::new();
            requests.set(1, &mut out);
            requests.get(7, &mut out);
            requests.set(2, &mut out);
            let (taken, mut kinds) = all(&mut requests, &replies[..cut]).unwrap();
            let (rest, more) = all(&mut requests, &replies[taken..]).unwrap();
            kinds.extend(more);
            assert_eq!(taken + rest, replies.len());
            assert_eq!(kinds, [Kind::Set, Kind::Get, Kind::Set]);
            assert!(requests.is_done());
        }
    }

    #[test]
    fn a_pipeline_with_a_wait_counts_once_a_replica_has_synced_it() {
        for (reply, completed) in [
            ("*2\r\n:1\r\n:2\r\n", Some(2)),
            ("*2\r\n:1\r\n:0\r\n", Some(0)),
            ("-ERR no\r\n", None),
        ] {
            let (mut requests, mut out) = (Requests::new(14, true), Vec::new());
            requests.set(1, &mut out);
            requests.set(2, &mut out);
            requests.end_pipeline(&mut out);
            assert!(out.ends_with(WAITAOF));
            assert_eq!(all(&mut requests, b"+OK\r\n+OK\r\n*2").unwrap(), (10, vec![]));
            let result = all(&mut requests, reply.as_bytes());
            assert_eq!(result.ok().map(|(_, kinds)| kinds.len()), completed);
        }
    }

    #[test]
    fn a_transaction_counts_once_and_a_pop_only_with_a_job() {
        let replies = b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:17\r\n:1\r\n*-1\r\n*2\r\n$1\r\nl\r\n$1\r\nj\r\n";
        for cut in 0..=replies.len() {
            let (mut requests, mut out) = (Requests::new(14, false), Vec::new());
            requests.count(1, &mut out);
            requests.take_job(&mut out);
            requests.take_job(&mut out);
            let (taken, kinds) = all(&mut requests, &replies[..cut]).unwrap();
            let (_, more) = all(&mut requests, &replies[taken..]).unwrap();
            assert_eq!([kinds, more].concat(), [Kind::Set, Kind::Get]);
        }
    }

    #[test]
    fn a_missing_key_must_read_as_nil() {
        let mut requests = Requests::new(14, false);
        requests.get_missing(7, &mut Vec::new());
        assert!(all(&mut requests, b"$14\r\n000000000007xx\r\n").is_err());
        assert_eq!(all(&mut requests, b"$-1\r\n").unwrap(), (5, vec![Kind::Get]));
    }

    #[test]
    fn a_wrong_reply_is_an_error() {
        for wrong in [
            &b"$-1\r\n"[..],
            b"-ERR no\r\n",
            b"$14\r\n000000000008xx\r\n",
            b"$14\r\n000000000007xxx\n",
            b"+OK\r\n",
            b"$14\r\n000000000007xx\r\n+OK\r\n",
        ] {
            let mut requests = Requests::new(14, false);
            requests.get(7, &mut Vec::new());
            assert!(all(&mut requests, wrong).is_err(), "{}", format_excerpt(wrong));
        }
        let mut requests = Requests::new(14, false);
        requests.set(7, &mut Vec::new());
        assert!(all(&mut requests, b"-READONLY\r\n").is_err());
    }
}
