//! Hides the proxy's own connections and commands in replies that list the server's connections or their commands.
//!
//! For example, `ROLE` and `INFO` list the server's replicas, and clients may try to read from those replicas. The proxy's replication
//! connection (the capture link) is listed there too, but no client can connect to it, so it is hidden. Every other byte stays as the
//! server sent it.
//!
//! This module does no I/O and does not track connections. It asks [`crate::session::upstream::protected_connections`] which connections are the
//! proxy's own.

use super::proxy_commands::{OwnCommands, is_marked};
use crate::protocol::number::parse_number;
use crate::serve::inspect::wait;
use crate::session::upstream::client_list;
use crate::session::upstream::protected_connections::{OwnConnection, Peers, Purpose};
use bytes::Bytes;
use redoubt_resp::reply::ReplyScanner;
use redoubt_resp::request::{Name, RequestHead};

/// The default number of entries that `SLOWLOG GET` shows.
const SLOWLOG_ENTRIES: usize = 10;

/// A kind of reply that is redacted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Redacted {
    /// The reply to `ROLE`.
    Role,
    /// The reply to `INFO`, or a description of the cluster from a shard's server.
    Info,
    /// The reply to `CLIENT LIST`.
    ClientList,
    /// The reply to `SLOWLOG GET` or `COMMANDLOG GET`. The value is the number of entries that the client asked for. `None` means all
    /// entries.
    SlowLog(Option<usize>),
    /// The reply to `SLOWLOG LEN` or `COMMANDLOG LEN`.
    SlowLogLength,
}

impl Redacted {
    /// The kinds that can be recognised by their content.
    const KNOWN: [Redacted; 3] = [Redacted::Role, Redacted::Info, Redacted::ClientList];

    /// Returns the kind of this command's reply, if it is redacted.
    pub(crate) fn of(head: &RequestHead) -> Option<Self> {
        match (head.command, head.arg_count) {
            (Name::Role, 1) => Some(Redacted::Role),
            (Name::Info, _) => Some(Redacted::Info),
            (Name::Client, _) if head.is(1, "list") => Some(Redacted::ClientList),
            (Name::Slowlog, 2) | (Name::Commandlog, 3) if head.is(1, "len") => Some(Redacted::SlowLogLength),
            (Name::Slowlog, 2) if head.is(1, "get") => Some(Redacted::SlowLog(Some(SLOWLOG_ENTRIES))),
            (Name::Slowlog, 3) | (Name::Commandlog, 4) if head.is(1, "get") => entries(head.arg(2)),
            _ => None,
        }
    }

    /// Returns the command to send in place of the client's command, if the proxy needs more data to redact the reply. For example,
    /// `SLOWLOG LEN` becomes `SLOWLOG GET -1`, so that the proxy can count only the clients' entries.
    pub(crate) fn question(&self, head: &RequestHead) -> Option<Vec<Bytes>> {
        if let Some(args) = crate::protocol::cluster_commands::marked(head) {
            return Some(args);
        }
        if !matches!(self, Redacted::SlowLog(_) | Redacted::SlowLogLength) {
            return None;
        }
        let mut args = vec![head.args.first()?.clone(), "GET".into(), "-1".into()];
        if head.command == Name::Commandlog {
            args.push(head.args.last()?.clone());
        }
        Some(args)
    }

    /// Returns the redacted `frame`, or `None` if it stays unchanged.
    pub(crate) fn show(&self, frame: &[u8], peers: &Peers) -> Option<Vec<u8>> {
        match self {
            Redacted::Role => with_standbys(frame, redact_role(frame, &peers.own()), peers),
            Redacted::Info => {
                let shown = text(frame, |text| redact_info(text, &peers.own()));
                with_standbys(frame, shown, peers).or_else(|| peers.shard()?.describe(frame))
            }
            Redacted::ClientList => text(frame, |text| redact_client_list(text, &peers.own())),
            Redacted::SlowLog(max) => {
                let mut entries = redact_slow_log(frame, &peers.own())?;
                entries.truncate(max.unwrap_or(usize::MAX));
                Some(array(&entries))
            }
            // A refusal names the command that the server got.
            Redacted::SlowLogLength if frame.starts_with(b"-") => {
                let error = str::from_utf8(frame).ok()?;
                Some(error.replacen("log|get'", "log|len'", 1).into_bytes())
            }
            Redacted::SlowLogLength => {
                let count = redact_slow_log(frame, &peers.own())?.len();
                Some(format!(":{count}\r\n").into_bytes())
            }
        }
    }
}

/// Lists a shard's standbys in a reply to `ROLE` or `INFO`. `shown` is that reply without the capture link, if it had the link.
fn with_standbys(frame: &[u8], shown: Option<Vec<u8>>, peers: &Peers) -> Option<Vec<u8>> {
    let listed = peers
        .shard()
        .and_then(|view| view.describe_replication(shown.as_deref().unwrap_or(frame)));
    listed.or(shown)
}

/// Parses the count of `SLOWLOG GET`. Returns `None` for a count that the server refuses.
fn entries(count: &[u8]) -> Option<Redacted> {
    let count = parse_number::<i32>(count).filter(|n| *n >= -1)?;
    Some(Redacted::SlowLog(usize::try_from(count).ok()))
}

/// Splits an array into its frames.
fn elements(frame: &[u8]) -> Option<Vec<&[u8]>> {
    let line_end = frame.windows(2).position(|w| w == b"\r\n")?;
    let count = std::str::from_utf8(frame[..line_end].strip_prefix(b"*")?).ok()?;
    let count: usize = count.parse().ok()?;
    let (mut all, mut rest) = (Vec::new(), &frame[line_end + 2..]);
    for _ in 0..count {
        let end = ReplyScanner::new().next_frame(rest).ok()??.end;
        let (element, remaining) = rest.split_at(end);
        all.push(element);
        rest = remaining;
    }
    Some(all)
}

/// Returns the array `frame` with changed elements. Each of the `edits` has a position. `show` returns `None` to keep an element.
pub(super) fn edit_elements<T>(
    frame: &[u8],
    edits: impl IntoIterator<Item = (usize, T)>,
    show: impl Fn(T, &[u8]) -> Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    let mut replies = Vec::from_iter(elements(frame)?.into_iter().map(<[u8]>::to_vec));
    for (at, edit) in edits {
        if let Some(shown) = show(edit, replies.get(at)?) {
            replies[at] = shown;
        }
    }
    Some(array(&replies))
}

fn array(elements: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", elements.len()).into_bytes();
    for element in elements {
        out.extend_from_slice(element.as_ref());
    }
    out
}

/// Like [`Redacted::show`], for a reply that is recognised by its content, and for the replies inside an `EXEC`'s reply.
pub(super) fn redact_by_content(frame: &[u8], peers: &Peers) -> Option<Vec<u8>> {
    let show = |reply| Redacted::KNOWN.iter().find_map(|kind| kind.show(reply, peers));
    if let Some(shown) = show(frame) {
        return Some(shown);
    }
    let (mut replies, mut is_changed) = (Vec::new(), false);
    for reply in elements(frame)? {
        let shown = show(reply);
        is_changed |= shown.is_some();
        replies.push(shown.unwrap_or_else(|| reply.to_vec()));
    }
    is_changed.then(|| array(&replies))
}

/// Returns the content of a string frame.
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

/// Applies `change` to the text of a bulk or verbatim string. If `change` returns `None`, the text is unchanged and the result is `None`.
pub(super) fn text(frame: &[u8], change: impl FnOnce(&str) -> Option<String>) -> Option<Vec<u8>> {
    let kind = char::from(*frame.first().filter(|kind| matches!(kind, b'$' | b'='))?);
    let content = std::str::from_utf8(string(frame)?).ok()?;
    // A verbatim string begins with its format.
    let (format, content) = if kind == '=' {
        content.split_at_checked(4)?
    } else {
        ("", content)
    };
    let content = change(content)?;
    Some(format!("{kind}{}\r\n{format}{content}\r\n", format.len() + content.len()).into_bytes())
}

/// Removes the capture link from the reply to `ROLE`.
fn redact_role(frame: &[u8], own: &[OwnConnection]) -> Option<Vec<u8>> {
    let [role_name, offset, replicas] = elements(frame)?[..] else {
        return None;
    };
    if string(role_name)? != b"master" {
        return None;
    }
    let mut shown = elements(replicas)?;
    shown.retain(|replica| {
        let fields = elements(replica).unwrap_or_default();
        let field = |n: usize| fields.get(n).and_then(|f| std::str::from_utf8(string(f)?).ok());
        !is_own_replica(own, field(0), field(1))
    });
    Some(array(&[role_name, offset, &array(&shown)]))
}

fn is_own_replica(own: &[OwnConnection], ip: Option<&str>, port: Option<&str>) -> bool {
    ip.zip(port)
        .is_some_and(|(ip, port)| own.iter().any(|own| own.is_replica_at(ip, port)))
}

/// Removes the capture link from the text of `INFO`: `slave0:ip=127.0.0.1,port=7001,state=online,…`.
fn redact_info(text: &str, own: &[OwnConnection]) -> Option<String> {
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
            // Number the remaining replicas without a gap.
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

/// Removes the proxy's own connections from `CLIENT LIST`. Shared connections stay, until [`super::clients`] lists their clients instead.
/// Returns `None` if nothing is removed.
fn redact_client_list(text: &str, own: &[OwnConnection]) -> Option<String> {
    let is_own = |line: &&str| {
        let id = client_list::field(line, "id").and_then(|id| id.parse().ok());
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
    command: String,
}

impl<'a> Entry<'a> {
    fn parse(frame: &'a [u8]) -> Option<Self> {
        let fields = elements(frame)?;
        let args = elements(fields.get(3)?)?;
        let word = |arg: &&[u8]| format!("\"{}\"", string(arg).unwrap_or_default().escape_ascii());
        Some(Entry {
            from: fields.get(4).and_then(|addr| string(addr)).unwrap_or_default(),
            command: args.iter().map(word).collect::<Vec<_>>().join(" "),
            fields,
        })
    }

    /// Returns the entry as the client should see it. The proxy replaces a client's WAIT with a script that has the WAIT command in its
    /// arguments. An entry for that script is shown as the original WAIT.
    fn show(&self) -> Option<Vec<u8>> {
        let mut fields: Vec<Vec<u8>> = self.fields.iter().map(|field| field.to_vec()).collect();
        let begins_command = |script: &&str| self.command.starts_with(*script);
        if wait::MONITOR_PREFIXES.iter().any(begins_command) {
            fields[3] = array(elements(&fields[3])?.get(3..)?);
        }
        Some(array(&fields))
    }
}

/// Returns only the slow log entries that come from clients' commands. They are ordered newest first, as on the server.
fn redact_slow_log(frame: &[u8], own: &[OwnConnection]) -> Option<Vec<Vec<u8>>> {
    /// The proxy does not let clients send these commands, so their entries never come from a client.
    const REPLICAS: [&str; 2] = ["\"REPLCONF\"", "\"PSYNC\""];
    let entries: Option<Vec<Entry<'_>>> = elements(frame)?.into_iter().map(Entry::parse).collect();
    let (entries, mut commands) = (entries?, OwnCommands::default());
    let mut shown = Vec::new();
    for (at, entry) in entries.iter().enumerate().rev() {
        let is_own = commands.is_own_command(entry.from, entry.command.as_bytes())
            || REPLICAS.iter().any(|word| entry.command.starts_with(word))
            || is_from_own(entry.from, own);
        // An AUTH is the proxy's if the next command on the same connection ends with the marker word that identifies the proxy's commands.
        let mut later = entries[..at].iter().rev();
        let authenticates = entry.command.starts_with("\"AUTH\"")
            && later
                .find(|e| e.from == entry.from)
                .is_some_and(|e| is_marked(e.command.as_bytes()));
        if !is_own && !authenticates {
            shown.push(entry.show()?);
        }
    }
    shown.reverse();
    Some(shown)
}

/// Whether all commands from `addr` are the proxy's own.
fn is_from_own(addr: &[u8], own: &[OwnConnection]) -> bool {
    own.iter()
        .any(|own| own.purpose != Purpose::Shared && own.is_all_from(addr))
}

#[cfg(test)]
mod tests;
