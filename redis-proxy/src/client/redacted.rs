//! Answers in which a server tells of its connections, and of what they said: the proxy's own are left out.
//!
//! Decides which commands are answered so, and what a client is shown of such an answer. `ROLE` and `INFO` name replicas for
//! clients to read from: nobody can connect to the one that captures the stream. Promises that every other byte is as the server
//! sent it. Must not know a connection: which ones are the proxy's own is asked of [`super::peers`].

use super::own_commands::{OwnCommands, is_marked};
use super::peers::{OwnConnection, Peers, Purpose};
use super::wait;
use bytes::{BufMut, Bytes, BytesMut};
use redoubt_resp::reply::{FrameEnd, ReplyScanner};
use redoubt_resp::request::RequestHead;
use redoubt_types::limits::REDACTED_BYTES_MAX;
use std::collections::VecDeque;

/// How many answers behind a question without a number are looked at: more than messages come in between, and few, since a client may have
/// stored what looks like one.
const LOOKS: u32 = 64;
/// Entries that `SLOWLOG GET` shows unless it is told how many.
const SLOWLOG_ENTRIES: usize = 10;

/// An answer from which something is left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Redacted {
    /// To `ROLE`.
    Role,
    /// To `INFO`.
    Info,
    /// To `CLIENT LIST`.
    ClientList,
    /// To `SLOWLOG GET` and the like: so many entries, or all.
    SlowLog(Option<usize>),
    /// To `SLOWLOG LEN`.
    SlowLogLength,
    /// To `EXEC`: those to queued commands, by their places.
    Exec(Vec<(usize, Redacted)>),
}

impl Redacted {
    /// Those that are known by what they say.
    const KNOWN: [Redacted; 3] = [Redacted::Role, Redacted::Info, Redacted::ClientList];

    /// How this command is answered, if something is left out of it.
    pub fn of(head: &RequestHead) -> Option<Self> {
        let is = |word: &str| head.is(0, word);
        let (is_slowlog, is_commandlog) = (is("slowlog"), is("commandlog"));
        match head.arg_count {
            1 if is("role") => Some(Redacted::Role),
            _ if is("info") => Some(Redacted::Info),
            _ if is("client") && head.is(1, "list") => Some(Redacted::ClientList),
            2 if is_slowlog && head.is(1, "len") => Some(Redacted::SlowLogLength),
            3 if is_commandlog && head.is(1, "len") => Some(Redacted::SlowLogLength),
            2 if is_slowlog && head.is(1, "get") => Some(Redacted::SlowLog(Some(SLOWLOG_ENTRIES))),
            3 if is_slowlog && head.is(1, "get") => entries(head.arg(2)),
            4 if is_commandlog && head.is(1, "get") => entries(head.arg(2)),
            _ => None,
        }
    }

    /// What the server is asked instead, if it has to tell more than the client wants to know.
    pub fn question(&self, head: &RequestHead) -> Option<Vec<Bytes>> {
        if !matches!(self, Redacted::SlowLog(_) | Redacted::SlowLogLength) {
            return None;
        }
        let mut args = vec![head.args.first()?.clone(), "GET".into(), "-1".into()];
        if head.is(0, "commandlog") {
            args.push(head.args.last()?.clone());
        }
        Some(args)
    }

    /// What a client is shown of `frame`; `None` for all of it.
    fn show(&self, frame: &[u8], peers: &Peers) -> Option<Vec<u8>> {
        match self {
            Redacted::Role => role(frame, &peers.own()),
            Redacted::Info => text(frame, |text| info(text, &peers.own())),
            Redacted::ClientList => text(frame, |text| client_list(text, &peers.own())),
            Redacted::SlowLog(max) => {
                let mut entries = slow_log(frame, &peers.own())?;
                entries.truncate(max.unwrap_or(usize::MAX));
                Some(array(&entries))
            }
            Redacted::SlowLogLength => {
                let count = slow_log(frame, &peers.own())?.len();
                Some(format!(":{count}\r\n").into_bytes())
            }
            Redacted::Exec(queued) => {
                let mut answers: Vec<Vec<u8>> = elements(frame)?.into_iter().map(<[u8]>::to_vec).collect();
                for (at, redacted) in queued {
                    let answer = answers.get_mut(*at)?;
                    if let Some(shown) = redacted.show(answer, peers) {
                        *answer = shown;
                    }
                }
                Some(array(&answers))
            }
        }
    }
}

/// As many entries as `SLOWLOG GET` is told; `None` for what the server complains of.
fn entries(count: &[u8]) -> Option<Redacted> {
    let text = std::str::from_utf8(count).ok()?;
    let count: i32 = text
        .parse()
        .ok()
        .filter(|n: &i32| n.to_string() == text && *n >= -1)?;
    Some(Redacted::SlowLog(usize::try_from(count).ok()))
}

/// Goes over a client's answers, and leaves something out of some.
#[derive(Debug, Default)]
pub struct Redactor {
    /// Which answers, by their numbers.
    awaited: VecDeque<(u64, Redacted)>,
    /// How many answers are looked at, since any of them may be one of those.
    looks: u32,
    /// What has come of the first of them.
    begun: BytesMut,
    /// It is too large to be looked at.
    passes: bool,
}

impl Redactor {
    /// The answer with this number, counted from 1, is one of those. Numbers grow.
    pub fn expect(&mut self, number: u64, redacted: Redacted) {
        self.awaited.push_back((number, redacted));
    }

    /// One that has no number is still to come: it is known by what it says.
    pub fn expect_any(&mut self) {
        self.looks = LOOKS;
    }

    /// Whether any is still to come.
    pub fn is_waiting(&self) -> bool {
        self.looks > 0 || !self.awaited.is_empty()
    }

    /// Appends to `out` what is shown of `bytes`, in which `frames` end, and has those end where they do in what is shown.
    /// `answered` answers came before them.
    pub fn show(
        &mut self,
        bytes: &[u8],
        frames: &mut [FrameEnd],
        mut answered: u64,
        peers: &Peers,
        out: &mut BytesMut,
    ) {
        let (mut start, shown_from) = (0, out.len());
        for frame in frames {
            self.take(&bytes[start..frame.end], answered + 1, out);
            start = frame.end;
            let begun = std::mem::take(&mut self.begun);
            if frame.is_push() {
                out.put(begun);
            } else {
                answered += 1;
                self.passes = false;
                let is_awaited = self
                    .awaited
                    .front()
                    .is_some_and(|(number, _)| *number <= answered);
                let awaited = is_awaited.then(|| self.awaited.pop_front()).flatten();
                let shown = match awaited {
                    Some((_, redacted)) => redacted.show(&begun, peers),
                    None if self.looks > 0 => known(&begun, peers).or_else(|| known_within(&begun, peers)),
                    None => None,
                };
                // The awaited answer may be within that of an EXEC, behind any number of these.
                self.looks = self.looks.saturating_sub(u32::from(begun != b"+QUEUED\r\n"[..]));
                match shown {
                    Some(shown) => out.extend_from_slice(&shown),
                    None => out.put(begun),
                }
            }
            frame.end = out.len() - shown_from;
        }
        self.take(&bytes[start..], answered + 1, out);
    }

    /// Keeps what belongs to an awaited answer, passes on everything else.
    fn take(&mut self, bytes: &[u8], number: u64, out: &mut BytesMut) {
        let is_awaited = self
            .awaited
            .front()
            .is_some_and(|(awaited, _)| *awaited == number);
        if !(is_awaited || self.looks > 0) || self.passes {
            return out.extend_from_slice(bytes);
        }
        self.begun.extend_from_slice(bytes);
        if self.begun.len() > REDACTED_BYTES_MAX {
            self.passes = true;
            out.put(std::mem::take(&mut self.begun));
        }
    }
}

/// The frames within an array.
fn elements(frame: &[u8]) -> Option<Vec<&[u8]>> {
    let line_end = frame.windows(2).position(|w| w == b"\r\n")?;
    let count: usize = std::str::from_utf8(frame[..line_end].strip_prefix(b"*")?)
        .ok()?
        .parse()
        .ok()?;
    let (mut all, mut rest) = (Vec::new(), &frame[line_end + 2..]);
    for _ in 0..count {
        let end = ReplyScanner::new().next_frame(rest).ok()??.end;
        let (element, behind) = rest.split_at(end);
        all.push(element);
        rest = behind;
    }
    Some(all)
}

fn array(elements: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", elements.len()).into_bytes();
    elements
        .iter()
        .for_each(|element| out.extend_from_slice(element.as_ref()));
    out
}

/// The same as [`Redacted::show`] of an answer that is known by what it says.
fn known(frame: &[u8], peers: &Peers) -> Option<Vec<u8>> {
    let mut kinds = Redacted::KNOWN.iter();
    kinds.find_map(|kind| kind.show(frame, peers))
}

/// The same of an `EXEC`'s answers.
fn known_within(frame: &[u8], peers: &Peers) -> Option<Vec<u8>> {
    let answers = elements(frame)?;
    let shown: Vec<_> = answers.iter().map(|answer| known(answer, peers)).collect();
    let is_changed = shown.iter().any(Option::is_some);
    let all = answers.into_iter().zip(shown);
    let all: Vec<_> = all
        .map(|(answer, shown)| shown.unwrap_or_else(|| answer.to_vec()))
        .collect();
    is_changed.then(|| array(&all))
}

/// What a string says.
fn string(frame: &[u8]) -> Option<&[u8]> {
    let content = frame.strip_suffix(b"\r\n")?;
    match frame.first()? {
        b'+' | b':' => Some(&content[1..]),
        b'$' | b'=' => {
            let line_end = content.windows(2).position(|w| w == b"\r\n")?;
            Some(&content[line_end + 2..])
        }
        _ => None,
    }
}

/// The same kind of text with what `change` makes of it, which is `None` when that is the same.
fn text(frame: &[u8], change: impl FnOnce(&str) -> Option<String>) -> Option<Vec<u8>> {
    let kind = char::from(*frame.first().filter(|kind| matches!(kind, b'$' | b'='))?);
    let said = std::str::from_utf8(string(frame)?).ok()?;
    // A verbatim string begins with what kind of text it is.
    let (format, said) = if kind == '=' {
        said.split_at_checked(4)?
    } else {
        ("", said)
    };
    let said = change(said)?;
    Some(format!("{kind}{}\r\n{format}{said}\r\n", format.len() + said.len()).into_bytes())
}

/// Without the replica that captures.
fn role(frame: &[u8], own: &[OwnConnection]) -> Option<Vec<u8>> {
    let [role, offset, replicas] = elements(frame)?[..] else {
        return None;
    };
    if string(role)? != b"master" {
        return None;
    }
    let mut shown = elements(replicas)?;
    shown.retain(|replica| {
        let of = elements(replica).unwrap_or_default();
        let field = |n: usize| of.get(n).and_then(|f| std::str::from_utf8(string(f)?).ok());
        !is_own_replica(own, field(0), field(1))
    });
    Some(array(&[role, offset, &array(&shown)]))
}

fn is_own_replica(own: &[OwnConnection], ip: Option<&str>, port: Option<&str>) -> bool {
    ip.zip(port)
        .is_some_and(|(ip, port)| own.iter().any(|own| own.is_replica_at(ip, port)))
}

/// The same, in the words of `INFO`: `slave0:ip=127.0.0.1,port=7001,state=online,…`.
fn info(text: &str, own: &[OwnConnection]) -> Option<String> {
    let is_own = |line: &str| {
        let (name, fields) = line.split_once(':')?;
        name.strip_prefix("slave")?.parse::<u32>().ok()?;
        let field = |name: &str| {
            fields
                .split(',')
                .find_map(|f| f.strip_prefix(name)?.strip_prefix('='))
        };
        Some(is_own_replica(own, field("ip"), field("port")))
    };
    let hidden = text.lines().filter(|line| is_own(line) == Some(true)).count();
    if hidden == 0 {
        return None;
    }
    let (mut out, mut replicas) = (String::with_capacity(text.len()), 0);
    for line in text.split_inclusive('\n') {
        let count = line
            .strip_prefix("connected_slaves:")
            .and_then(|n| n.trim_end().parse::<usize>().ok());
        match (is_own(line.trim_end()), count) {
            (Some(true), _) => {}
            // They are counted without a gap.
            (Some(false), _) => {
                let fields = line.split_once(':').map_or("", |(_, fields)| fields);
                out += &format!("slave{replicas}:{fields}");
                replicas += 1;
            }
            (None, Some(count)) => out += &format!("connected_slaves:{}\r\n", count.saturating_sub(hidden)),
            (None, None) => out += line,
        }
    }
    Some(out)
}

/// Without the proxy's own connections, but for those that stand for the clients who share them. `None` when there are none.
fn client_list(text: &str, own: &[OwnConnection]) -> Option<String> {
    let is_own = |line: &&str| {
        let id = line
            .split(' ')
            .find_map(|field| field.strip_prefix("id=")?.parse().ok());
        own.iter()
            .any(|own| Some(own.id) == id && own.purpose != Purpose::Shared)
    };
    let shown: String = text.split_inclusive('\n').filter(|line| !is_own(line)).collect();
    (shown.len() < text.len()).then_some(shown)
}

/// One entry of the slow log.
struct Entry<'a> {
    fields: Vec<&'a [u8]>,
    from: &'a [u8],
    /// The command as MONITOR shows it.
    said: String,
}

impl<'a> Entry<'a> {
    fn of(frame: &'a [u8]) -> Option<Self> {
        let fields = elements(frame)?;
        let args = elements(fields.get(3)?)?;
        let word = |arg: &&[u8]| format!("\"{}\"", string(arg).unwrap_or_default().escape_ascii());
        Some(Entry {
            from: fields.get(4).and_then(|addr| string(addr)).unwrap_or_default(),
            said: args.iter().map(word).collect::<Vec<_>>().join(" "),
            fields,
        })
    }

    /// As it is shown: a WAIT as what the client asked for, which stands behind the script that answers it.
    fn show(&self) -> Option<Vec<u8>> {
        let mut fields: Vec<Vec<u8>> = self.fields.iter().map(|field| field.to_vec()).collect();
        if wait::SHOWN_BEFORE
            .iter()
            .any(|script| self.said.starts_with(script))
        {
            fields[3] = array(elements(&fields[3])?.get(3..)?);
        }
        Some(array(&fields))
    }
}

/// The entries that clients made, the latest first, as the server has them.
fn slow_log(frame: &[u8], own: &[OwnConnection]) -> Option<Vec<Vec<u8>>> {
    /// No client of the proxy may say these.
    const REPLICAS: [&str; 2] = ["\"REPLCONF\"", "\"PSYNC\""];
    let entries: Option<Vec<Entry<'_>>> = elements(frame)?.into_iter().map(Entry::of).collect();
    let (entries, mut commands) = (entries?, OwnCommands::default());
    let mut shown = Vec::new();
    for (at, entry) in entries.iter().enumerate().rev() {
        let is_own = commands.is_next(entry.from, entry.said.as_bytes())
            || REPLICAS.iter().any(|word| entry.said.starts_with(word))
            || is_from_own(entry.from, own);
        // What follows an AUTH on its connection tells whose it is.
        let mut later = entries[..at].iter().rev();
        let authenticates = entry.said.starts_with("\"AUTH\"")
            && later
                .find(|e| e.from == entry.from)
                .is_some_and(|e| is_marked(e.said.as_bytes()));
        if !is_own && !authenticates {
            shown.push(entry.show()?);
        }
    }
    shown.reverse();
    Some(shown)
}

/// Whether nothing that comes from there is a client's.
fn is_from_own(addr: &[u8], own: &[OwnConnection]) -> bool {
    own.iter()
        .any(|own| own.purpose != Purpose::Shared && own.is_all_from(addr))
}

#[cfg(test)]
mod tests;
