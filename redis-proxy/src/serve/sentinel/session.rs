//! Executes the commands of one client of the Sentinel port, and keeps that client's state. This module does no I/O. It takes a command and
//! the current view of the cells, and produces the bytes of the reply.

#[cfg(test)]
mod tests;

use super::events::{self, Event};
use super::replies::{Context, SENTINEL_VERSION};
use super::subscriptions::Subscriptions;
use super::view::View;
use crate::protocol::login::{Step, steps};
use crate::protocol::number::parse_number;
use crate::protocol::reply::{Reply, bulk};
use crate::protocol::resp_version::Protocol;
use crate::serve::lettuce;
use bytes::{Bytes, BytesMut};
use redoubt_resp::request::RequestHead;
use std::io;
use std::ops::RangeInclusive;

/// An error message quotes at most this many characters of a client's command.
const QUOTED_CHARS_MAX: usize = 128;

/// Returns how many words the command may have, including its name. Returns `None` for an unknown command.
fn arity(name: &str) -> Option<RangeInclusive<usize>> {
    Some(match name {
        "role" | "reset" | "readonly" => 1..=1,
        "ping" => 1..=2,
        "auth" => 2..=3,
        "select" => 2..=2,
        "hello" | "info" | "command" | "quit" | "unsubscribe" | "punsubscribe" => 1..=usize::MAX,
        "subscribe" | "psubscribe" | "client" | "sentinel" => 2..=usize::MAX,
        "client|id" | "client|getname" | "client|info" | "command|count" => 2..=2,
        "client|setname" | "client|no-evict" | "client|no-touch" => 3..=3,
        "client|setinfo" => 4..=4,
        "client|list" | "client|capa" | "client|tracking" => 2..=usize::MAX,
        "sentinel|masters" | "sentinel|myid" | "sentinel|pending-scripts" => 2..=2,
        "sentinel|master" | "sentinel|get-master-addr-by-name" | "sentinel|ckquorum" => 3..=3,
        "sentinel|replicas" | "sentinel|slaves" | "sentinel|sentinels" => 3..=3,
        _ => return None,
    })
}

fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

fn quoted(word: &[u8]) -> String {
    text(word).chars().take(QUOTED_CHARS_MAX).collect()
}

fn ok() -> Reply {
    Reply::Simple("OK".to_owned())
}

/// Returns the command's name in lower case, such as `ping` or `client|id`, or the error for a command that is unknown or malformed.
fn resolve_command_name(first: &[u8], args: &[Bytes]) -> Result<String, String> {
    let mut name = text(first).to_ascii_lowercase();
    if name.contains('|') || arity(&name).is_none() {
        let args: String = args.iter().map(|arg| format!("'{}' ", quoted(arg))).collect();
        let (name, args) = (quoted(first), quoted(args.as_bytes()));
        return Err(format!(
            "ERR unknown command '{name}', with args beginning with: {args}"
        ));
    }
    if let Some(word) = args.first() {
        let full = format!("{name}|{}", text(word).to_ascii_lowercase());
        match (arity(&full), &*name) {
            (Some(_), _) => name = full,
            (None, "client") => {
                return Err(format!(
                    "ERR unknown subcommand '{}'. Try CLIENT HELP.",
                    quoted(word)
                ));
            }
            (None, "sentinel") => {
                return Err(format!(
                    "ERR unknown subcommand '{}': this is Redoubt, not a real Sentinel; to change the master, use `redoubt failover`",
                    quoted(word).to_ascii_lowercase()
                ));
            }
            (None, _) => {}
        }
    }
    match arity(&name).is_some_and(|words| words.contains(&(1 + args.len()))) {
        true => Ok(name),
        false => Err(format!("ERR wrong number of arguments for '{name}' command")),
    }
}

/// One connection's state.
#[derive(Debug, Default)]
pub(super) struct Session {
    id: i64,
    name: Bytes,
    resp: Protocol,
    subscriptions: Subscriptions,
    is_lettuce: bool,
    pub(super) has_quit: bool,
}

impl Session {
    pub(super) fn new(id: i64) -> Self {
        Session {
            id,
            ..Session::default()
        }
    }

    /// Returns `view` with the replicas that this client is told about.
    pub(super) fn shown(&self, mut view: View) -> View {
        view.replicas
            .extend(view.master_reads.take().filter(|_| self.is_lettuce));
        view
    }

    pub(super) fn write(&self, reply: &Reply, out: &mut BytesMut) {
        reply.write(self.resp, out);
    }

    /// Writes the messages that the client gets for `event`, according to its subscriptions.
    pub(super) fn publish(&self, event: &Event, out: &mut BytesMut) {
        for message in self.subscriptions.messages(event) {
            self.write(&message, out);
        }
    }

    /// Executes a command and writes its replies. After an error, the caller closes the connection.
    pub(super) fn execute(
        &mut self,
        command: &[Bytes],
        context: &Context<'_>,
        out: &mut BytesMut,
    ) -> io::Result<()> {
        self.subscriptions.check_size()?;
        let Some((first, args)) = command.split_first() else {
            return Ok(());
        };
        let replies = match resolve_command_name(first, args) {
            // node-redis asks for the replicas, then subscribes to this pattern on another connection, and asks again only after an event.
            // It would never learn of a replica that came up in between.
            Ok(name) if name == "psubscribe" && args.iter().any(|it| it == events::NEW_REPLICA) => {
                let mut replies = self.subscriptions.change(&name, args);
                let announcements = events::all_replicas(context.name, context.view);
                replies.extend(announcements.flat_map(|event| self.subscriptions.messages(&event)));
                replies
            }
            Ok(name) if name.ends_with("subscribe") => self.subscriptions.change(&name, args),
            Ok(name) => vec![self.reply_to(&name, args, context).unwrap_or_else(Reply::Error)],
            Err(error) => vec![Reply::Error(error)],
        };
        replies.iter().for_each(|reply| self.write(reply, out));
        Ok(())
    }

    fn reply_to(&mut self, name: &str, args: &[Bytes], context: &Context<'_>) -> Result<Reply, String> {
        // In RESP2 a subscriber can't distinguish a reply from a published message, so most commands are refused while it is subscribed.
        let is_resp2_subscriber = self.resp == Protocol::Resp2 && self.subscriptions.count() > 0;
        let word = |i: usize| args.get(i).cloned().unwrap_or_default();
        Ok(match name {
            "ping" if is_resp2_subscriber => Reply::Array(vec![bulk("pong"), Reply::Bulk(word(0))]),
            "ping" if args.is_empty() => Reply::Simple("PONG".to_owned()),
            "ping" => Reply::Bulk(word(0)),
            "quit" => {
                self.has_quit = true;
                ok()
            }
            "reset" => {
                *self = Session::new(self.id);
                Reply::Simple("RESET".to_owned())
            }
            _ if is_resp2_subscriber => {
                return Err(format!(
                    "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
                ));
            }
            "hello" => self.hello(args)?,
            "client|id" => Reply::Int(self.id),
            "client|getname" if self.name.is_empty() => Reply::NullBulk,
            "client|getname" => Reply::Bulk(self.name.clone()),
            "client|setname" => self.set_name(word(1)).map(|()| ok())?,
            "client|setinfo" => {
                self.is_lettuce |= lettuce::is_named_by(&word(1), &word(2));
                ok()
            }
            "client|info" | "client|list" => bulk(self.describe()),
            "command" => Reply::Array(Vec::new()),
            "command|count" => Reply::Int(0),
            "role" => Reply::Array(vec![bulk("sentinel"), Reply::Array(vec![bulk(context.name)])]),
            "info" => bulk(context.info(args)),
            _ => match name.strip_prefix("sentinel|") {
                Some(subcommand) => context.sentinel_reply(subcommand, &word(1))?,
                // Clients send the master's login and connection options to the Sentinel port too. Accept those commands without a check,
                // because the Sentinel port has no data that a password would protect.
                None => ok(),
            },
        })
    }

    fn hello(&mut self, args: &[Bytes]) -> Result<Reply, String> {
        let head = RequestHead::new([&[Bytes::from("hello")], args].concat(), 1 + args.len());
        let mut resp = self.resp;
        for step in steps(&head) {
            match step {
                Step::Version(Some(version)) => resp = version,
                Step::Version(None) if parse_number::<i64>(head.arg(1)).is_some() => {
                    return Err("NOPROTO unsupported protocol version".to_owned());
                }
                Step::Version(None) => {
                    return Err("ERR Protocol version is not an integer or out of range".to_owned());
                }
                Step::Name(name) => self.set_name(Bytes::copy_from_slice(name))?,
                Step::Unknown(option) => {
                    return Err(format!("ERR Syntax error in HELLO option '{}'", quoted(option)));
                }
                Step::Login(..) | Step::Select(_) => {}
            }
        }
        self.resp = resp;
        Ok(Reply::Map(vec![
            ("server", bulk("redis")),
            ("version", bulk(SENTINEL_VERSION)),
            ("proto", Reply::Int(resp as i64)),
            ("id", Reply::Int(self.id)),
            ("mode", bulk("sentinel")),
            ("modules", Reply::Array(Vec::new())),
        ]))
    }

    fn set_name(&mut self, name: Bytes) -> Result<(), String> {
        if !name.iter().all(u8::is_ascii_graphic) {
            return Err("ERR Client names cannot contain spaces, newlines or special characters.".to_owned());
        }
        self.name = name;
        Ok(())
    }

    /// This client's line of `CLIENT LIST`.
    fn describe(&self) -> String {
        let Subscriptions { channels, patterns } = &self.subscriptions;
        format!(
            "id={} name={} db=0 sub={} psub={} user=default resp={}\n",
            self.id,
            text(&self.name),
            channels.len(),
            patterns.len(),
            self.resp as u8
        )
    }
}
