//! A port that speaks Sentinel's protocol: applications that find their master through Sentinel find the serving cell.

mod answers;

use super::port;
use super::report::REPORT_LIFE;
use super::whereabouts::Whereabouts;
use answers::{Answer, At, Known};
use bytes::{BufMut, Bytes, BytesMut};
use redoubt_client::{Client, NodeStatus};
use redoubt_env::Env;
use redoubt_env::net::{Conn, Listener};
use redoubt_resp::reply::{Value, parse_frame};
use redoubt_security::limits::{PortOptions, close_with};
use redoubt_types::limits::{HANDSHAKE_REQUEST_BYTES_MAX, RPC_DEADLINE};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

/// Connections at most: each client of an application keeps one or two.
const CONNECTIONS_MAX: usize = 4096;
/// What is told when another cell serves.
const SWITCH: &str = "+switch-master";

/// The port.
pub(crate) struct Sentinel {
    pub(crate) env: Env,
    pub(crate) client: Client,
    pub(crate) listener: Box<dyn Listener>,
    pub(crate) ports: PortOptions,
    /// What clients call the master.
    pub(crate) name: String,
    /// Where this port is reached, as other cells tell it.
    pub(crate) own: String,
    pub(crate) whereabouts: watch::Receiver<Whereabouts>,
}

/// Where clients were served last.
type Serving = Option<(At, u64)>;

/// What all connections share.
struct Common {
    env: Env,
    client: Client,
    name: String,
    own: String,
    serving: watch::Receiver<Serving>,
}

impl Sentinel {
    /// Answers for ever.
    pub(crate) async fn run(self) {
        let (told, serving) = watch::channel(None);
        let _following = self.env.spawn(follow(self.whereabouts, told));
        let common = Arc::new(Common {
            env: self.env.clone(),
            client: self.client,
            name: self.name,
            own: self.own,
            serving,
        });
        let answer = |conn| {
            let common = Arc::clone(&common);
            async move { serve(&common, conn).await }
        };
        let limits = self.ports.limits(CONNECTIONS_MAX, CONNECTIONS_MAX / 4);
        port::serve(&self.env, self.listener, limits, "sentinel", answer).await;
    }
}

/// Keeps where clients are served; while nobody serves, that is where it was.
async fn follow(mut whereabouts: watch::Receiver<Whereabouts>, told: watch::Sender<Serving>) {
    loop {
        let serving = {
            let known = whereabouts.borrow_and_update();
            known
                .writer()
                .filter(|writer| writer.serves())
                .and_then(|writer| {
                    let at = At::of(writer.holder_address.as_deref()?)?;
                    Some((at, writer.epoch?.get()))
                })
        };
        if serving.is_some() {
            told.send_if_modified(|now| {
                let is_news = *now != serving;
                *now = serving;
                is_news
            });
        }
        if whereabouts.changed().await.is_err() {
            return;
        }
    }
}

/// What a client has subscribed to.
#[derive(Default)]
struct Heard {
    channels: BTreeSet<String>,
    patterns: BTreeSet<String>,
}

/// Whether a pattern means the event. Clients use `*` or a name.
fn means(pattern: &str, event: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == event,
        Some((head, tail)) => {
            event.starts_with(head) && (tail.is_empty() || tail == "*" || event.ends_with(tail))
        }
    }
}

impl Heard {
    /// Fails once the subscriptions take more room than one request may. Sentinel has a few dozen events.
    fn check_size(&self) -> io::Result<()> {
        let bytes: usize = self.channels.iter().chain(&self.patterns).map(String::len).sum();
        if bytes > HANDSHAKE_REQUEST_BYTES_MAX {
            return Err(io::Error::other("too many subscriptions"));
        }
        Ok(())
    }

    /// Takes a subscription, or gives it up; `None` for any other command.
    fn take(&mut self, command: &[String]) -> Option<Vec<Value>> {
        let word = command.first()?.to_ascii_lowercase();
        let (of, takes) = match &*word {
            "subscribe" => (&mut self.channels, true),
            "unsubscribe" => (&mut self.channels, false),
            "psubscribe" => (&mut self.patterns, true),
            "punsubscribe" => (&mut self.patterns, false),
            _ => return None,
        };
        let mut names: Vec<String> = command[1..].to_vec();
        if names.is_empty() && !takes {
            names = of.iter().cloned().collect();
        }
        let mut said = Vec::new();
        for name in &names {
            if takes {
                of.insert(name.clone());
            } else {
                of.remove(name);
            }
            said.push(name.clone());
        }
        let count = (self.channels.len() + self.patterns.len()) as i64;
        let confirm = |name: Value| Value::Array(vec![text(&word), name, Value::Int(count)]);
        Some(match said.is_empty() {
            true => vec![confirm(Value::Null)],
            false => said.iter().map(|name| confirm(text(name))).collect(),
        })
    }

    /// What it hears of an event.
    fn hears(&self, event: &str, payload: &str) -> Vec<Value> {
        let channels = self.channels.iter().filter(|name| *name == event);
        let channels = channels.map(|_| vec![text("message"), text(event), text(payload)]);
        let patterns = self.patterns.iter().filter(|pattern| means(pattern, event));
        let patterns = patterns.map(|p| vec![text("pmessage"), text(p), text(event), text(payload)]);
        channels.chain(patterns).map(Value::Array).collect()
    }
}

fn text(text: &str) -> Value {
    Value::Bulk(Bytes::copy_from_slice(text.as_bytes()))
}

async fn serve(common: &Common, mut conn: Box<dyn Conn>) -> io::Result<()> {
    let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
    let (mut heard, mut resp) = (Heard::default(), Resp::Two);
    let mut serving = common.serving.clone();
    let mut before = serving.borrow_and_update().clone();
    loop {
        while let Some(command) = take_command(&mut input).transpose() {
            let command = match command.and_then(|command| heard.check_size().map(|()| command)) {
                Ok(command) => command,
                Err(error) => {
                    line(
                        &mut output,
                        b'-',
                        format!("ERR Protocol error: {error}").as_bytes(),
                    );
                    close_with(&common.env, &mut conn, &output).await;
                    return Err(error);
                }
            };
            let is_last = command
                .first()
                .is_some_and(|word| word.eq_ignore_ascii_case("quit"));
            if command
                .first()
                .is_some_and(|word| word.eq_ignore_ascii_case("hello"))
            {
                resp = match command.get(1).map(String::as_str) {
                    Some("2") => Resp::Two,
                    Some("3") => Resp::Three,
                    _ => resp,
                };
            }
            match heard.take(&command) {
                Some(confirmed) => confirmed.iter().for_each(|value| resp.push(value, &mut output)),
                None => resp.put(&common.answer(&command).await, &mut output),
            }
            if is_last {
                return conn.write_all(&output).await;
            }
        }
        conn.write_all(&output).await?;
        output.clear();
        tokio::select! {
            biased;
            Ok(()) = serving.changed() => {
                let now = serving.borrow_and_update().clone();
                if let (Some((old, _)), Some((new, _))) = (&before, &now) && old != new {
                    let payload = format!("{} {} {} {} {}", common.name, old.host, old.port, new.host, new.port);
                    heard.hears(SWITCH, &payload).iter().for_each(|value| resp.push(value, &mut output));
                }
                before = now;
            }
            read = conn.read_buf(&mut input) => if read? == 0 { return Ok(()) },
        }
    }
}

impl Common {
    async fn answer(&self, command: &[String]) -> Value {
        let mut known = Known {
            name: self.name.clone(),
            master: self.serving.borrow().clone(),
            ..Known::default()
        };
        if let Answer::Says(value) = known.answer(command, false) {
            return value;
        }
        let described = self.client.describe(RPC_DEADLINE).await;
        let journal = described.as_ref().ok();
        let (cluster, writer) = (journal.map(|j| j.cluster), journal.and_then(|j| j.writer.holder));
        known.no_quorum = described.err().map(|e| e.to_string());
        for (_, status) in self.client.status().await {
            // Any node answers this question, whichever cluster it belongs to.
            let is_ours = |status: &NodeStatus| cluster.is_none() || status.identity.cluster == cluster;
            let Some(status) = status.ok().filter(is_ours) else {
                continue;
            };
            // Never a server's own address: a client there would bypass the hold once the server is promoted (H27).
            let standbys = status.cells.iter().filter(|(cell, age)| {
                cluster.is_some()
                    && *age < REPORT_LIFE
                    && cell.unfit.is_empty()
                    && Some(cell.holder) != writer
            });
            for (cell, _) in standbys {
                if let Some(at) = At::of(&cell.stale_reads)
                    && !known.replicas.iter().any(|(known, _)| *known == at)
                {
                    known.replicas.push((at, cell.offset.get()));
                }
            }
            let others = status.cells.iter().filter(|(cell, _)| cell.sentinel != self.own);
            known
                .sentinels
                .extend(others.filter_map(|(cell, _)| At::of(&cell.sentinel)));
        }
        match known.answer(command, true) {
            Answer::Says(value) => value,
            Answer::Asks => Value::Null,
        }
    }
}

/// The next command of `input`, once it is whole.
fn take_command(input: &mut BytesMut) -> io::Result<Option<Vec<String>>> {
    if input.first().is_some_and(|b| *b != b'*') {
        // Inline, as people say it.
        let Some(end) = input.iter().position(|b| *b == b'\n') else {
            return too_long(input).map(|()| None);
        };
        let line = input.split_to(end + 1);
        let line = String::from_utf8_lossy(&line);
        return Ok(Some(line.split_whitespace().map(str::to_owned).collect()));
    }
    let frame = parse_frame(input).map_err(io::Error::other)?;
    let Some((value, end)) = frame else {
        return too_long(input).map(|()| None);
    };
    let _ = input.split_to(end);
    let words = value.as_array().unwrap_or_default().iter();
    let words = words.map(|word| String::from_utf8_lossy(word.as_bytes().unwrap_or_default()).into_owned());
    Ok(Some(words.collect()))
}

fn too_long(input: &BytesMut) -> io::Result<()> {
    match input.len() > HANDSHAKE_REQUEST_BYTES_MAX {
        true => Err(io::Error::other("a command is too long")),
        false => Ok(()),
    }
}

/// The version of RESP that a client has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resp {
    Two,
    Three,
}

/// Errors quote the client's words. A line end among them would make a second reply of the rest.
fn line(out: &mut BytesMut, kind: u8, text: &[u8]) {
    out.put_u8(kind);
    out.extend(text.iter().map(|b| if b"\r\n".contains(b) { b' ' } else { *b }));
    out.put_slice(b"\r\n");
}

impl Resp {
    /// Writes what a client hears without having asked.
    fn push(self, value: &Value, out: &mut BytesMut) {
        let from = out.len();
        self.put(value, out);
        if self == Resp::Three {
            out[from] = b'>';
        }
    }

    fn put(self, value: &Value, out: &mut BytesMut) {
        match value {
            Value::Simple(text) => line(out, b'+', text),
            Value::Error(text) => line(out, b'-', text),
            Value::Int(n) => line(out, b':', n.to_string().as_bytes()),
            Value::Null if self == Resp::Three => line(out, b'_', b""),
            Value::Null => line(out, b'*', b"-1"),
            Value::Bulk(text) => {
                line(out, b'$', text.len().to_string().as_bytes());
                out.put_slice(text);
                out.put_slice(b"\r\n");
            }
            Value::Array(items) => {
                line(out, b'*', items.len().to_string().as_bytes());
                items.iter().for_each(|item| self.put(item, out));
            }
            Value::Map(pairs) => {
                match self {
                    Resp::Three => line(out, b'%', pairs.len().to_string().as_bytes()),
                    Resp::Two => line(out, b'*', (2 * pairs.len()).to_string().as_bytes()),
                }
                for (name, value) in pairs {
                    self.put(name, out);
                    self.put(value, out);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_come_whole_inline_or_not() {
        let mut input = BytesMut::from(&b"*2\r\n$8\r\nSENTINEL\r\n$7\r\nmas"[..]);
        assert_eq!(take_command(&mut input).unwrap(), None);
        input.extend_from_slice(b"ters\r\nPING\r\n");
        assert_eq!(
            take_command(&mut input).unwrap().unwrap(),
            ["SENTINEL", "masters"]
        );
        assert_eq!(take_command(&mut input).unwrap().unwrap(), ["PING"]);
        assert_eq!(take_command(&mut input).unwrap(), None);
        let mut endless = BytesMut::from(&vec![b'x'; HANDSHAKE_REQUEST_BYTES_MAX + 1][..]);
        assert!(take_command(&mut endless).is_err());
    }

    #[test]
    fn a_client_is_answered_in_the_version_that_it_chose() {
        let map = Value::Map(vec![(text("a"), Value::Null)]);
        let written = |resp: Resp, push: bool| {
            let mut out = BytesMut::new();
            match push {
                true => resp.push(&Value::Array(vec![map.clone()]), &mut out),
                false => resp.put(&map, &mut out),
            }
            String::from_utf8(out.to_vec()).unwrap()
        };
        assert_eq!(written(Resp::Two, false), "*2\r\n$1\r\na\r\n*-1\r\n");
        assert_eq!(written(Resp::Three, false), "%1\r\n$1\r\na\r\n_\r\n");
        assert!(written(Resp::Two, true).starts_with('*') && written(Resp::Three, true).starts_with('>'));
    }

    #[test]
    fn a_line_end_in_a_commands_name_forges_no_second_reply() {
        let Answer::Says(refusal) = Known::default().answer(&["x\r\n+OK".to_owned()], true) else {
            panic!("no answer");
        };
        let mut out = BytesMut::new();
        Resp::Two.put(&refusal, &mut out);
        assert_eq!(&out[..], b"-ERR unknown command 'x  +ok'\r\n");
    }

    #[test]
    fn who_subscribes_by_name_or_pattern_hears_of_a_switch() {
        let mut heard = Heard::default();
        let command = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert!(heard.take(&command("PING")).is_none());
        assert_eq!(
            heard
                .take(&command("SUBSCRIBE +switch-master +sdown"))
                .unwrap()
                .len(),
            2
        );
        assert_eq!(heard.take(&command("PSUBSCRIBE *")).unwrap().len(), 1);
        assert_eq!(heard.hears(SWITCH, "a b").len(), 2);
        heard.take(&command("UNSUBSCRIBE")).unwrap();
        assert_eq!(heard.hears(SWITCH, "a b").len(), 1);
        assert!(means("+*", SWITCH) && !means("-*", SWITCH));
    }
}
