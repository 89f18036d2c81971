//! Implements the commands that change the state of a client's own connection, and publishing to subscribers.

use super::{ClientId, Engine};
use crate::rdb::REDIS_VERSION;
use crate::wire::{OK, Outcome, Reply, SYNTAX, integer, is, text, wrong_arity};
use bytes::Bytes;

impl Engine {
    pub(super) fn ping(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        let message = args.get(1).cloned();
        if args.len() > 2 {
            Err(wrong_arity("ping"))
        } else if self.clients[&id].channels.is_empty() || self.clients[&id].is_resp3 {
            Ok(message.map_or(Reply::Status("PONG"), Reply::Bulk))
        } else {
            Ok(Reply::bulks(["pong".into(), message.unwrap_or_default()]))
        }
    }

    pub(super) fn select(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        let db = integer(&args[1])?;
        if db != 0 && self.cluster.is_some() {
            return Err("ERR SELECT is not allowed in cluster mode".to_owned());
        }
        if !(0..self.config.number("databases")).contains(&db) {
            return Err("ERR DB index is out of range".to_owned());
        }
        self.client(id).db = db as u32;
        Ok(OK)
    }

    pub(super) fn auth(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        match args {
            [_, _] if self.config.text("requirepass").is_empty() => Err(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is \
                 correct?"
                    .to_owned(),
            ),
            [_, password] => self.log_in(id, b"default", password),
            [_, user, password] => self.log_in(id, user, password),
            _ => Err(SYNTAX.to_owned()),
        }
    }

    fn log_in(&mut self, id: ClientId, user: &[u8], password: &[u8]) -> Outcome {
        let wanted = self.config.text("requirepass").as_bytes();
        let is_accepted = match self.users.get(user) {
            Some(user) => user.accepts(password),
            None => user == b"default" && (wanted.is_empty() || wanted == password),
        };
        if !is_accepted {
            return Err("WRONGPASS invalid username-password pair or user is disabled.".to_owned());
        }
        self.client(id).is_authenticated = true;
        self.client(id).user = (user != b"default").then(|| Bytes::copy_from_slice(user));
        Ok(OK)
    }

    pub(super) fn hello(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        if args
            .get(1)
            .is_some_and(|version| version != "2" && version != "3")
        {
            return Err("NOPROTO unsupported protocol version".to_owned());
        }
        let mut options = args.get(2..).unwrap_or_default();
        while let [option, rest @ ..] = options {
            options = match rest {
                [user, password, rest @ ..] if is(option, "auth") => {
                    self.log_in(id, user, password).and(Ok(rest))?
                }
                [name, rest @ ..] if is(option, "setname") => self.set_name(id, name).and(Ok(rest))?,
                _ => return Err(format!("ERR Syntax error in HELLO option '{}'", text(option))),
            };
        }
        if !self.clients[&id].is_authenticated {
            return Err("NOAUTH HELLO must be called with the client already authenticated".to_owned());
        }
        if let Some(version) = args.get(1) {
            self.client(id).is_resp3 = version == "3";
        }
        let fields = [
            ("server", Reply::text("redis")),
            ("version", Reply::text(REDIS_VERSION)),
            ("proto", Reply::Int(2 + i64::from(self.clients[&id].is_resp3))),
            ("id", Reply::Int(id.0)),
            ("mode", Reply::text(self.mode())),
            (
                "role",
                Reply::text(if self.is_master() { "master" } else { "replica" }),
            ),
            ("modules", Reply::bulks([])),
        ];
        let fields = fields
            .into_iter()
            .flat_map(|(name, value)| [Reply::text(name), value]);
        Ok(Reply::Map(fields.collect()))
    }

    pub(super) fn set_name(&mut self, id: ClientId, name: &Bytes) -> Outcome {
        if !name.iter().all(u8::is_ascii_graphic) {
            return Err("ERR Client names cannot contain spaces, newlines or special characters.".to_owned());
        }
        self.client(id).name = Some(name.clone()).filter(|name| !name.is_empty());
        Ok(OK)
    }

    pub(super) fn reset(&mut self, id: ClientId, _: &[Bytes]) -> Outcome {
        self.end_transaction(id);
        let needs_no_password = self.config.text("requirepass").is_empty();
        let client = self.client(id);
        (client.db, client.name, client.is_authenticated) = (0, None, needs_no_password);
        client.channels.clear();
        (client.user, client.is_read_only) = (None, false);
        (client.tracked, client.is_resp3) = (None, false);
        Ok(Reply::Status("RESET"))
    }

    pub(super) fn quit(&mut self, id: ClientId, _: &[Bytes]) -> Outcome {
        self.close_after_reply(id);
        Ok(OK)
    }

    pub(super) fn publish(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        match self.cluster {
            Some(_) => self.publish_on_bus(&args[1], &args[2]),
            None => self.changes.effects.push((self.clients[&id].db, args.to_vec())),
        }
        Ok(Reply::count(self.deliver(&args[1], &args[2])))
    }

    /// Sends a message to the channel's subscribers, and returns their number.
    pub(super) fn deliver(&mut self, channel: &Bytes, message: &Bytes) -> usize {
        let subscribers = self
            .listed_clients()
            .filter(|(_, client)| client.channels.contains(channel));
        let subscribers: Vec<ClientId> = subscribers.map(|(id, _)| id).collect();
        for subscriber in &subscribers {
            self.reply(
                *subscriber,
                Reply::Push(
                    ["message".into(), channel.clone(), message.clone()]
                        .map(Reply::Bulk)
                        .into(),
                ),
            );
        }
        subscribers.len()
    }

    pub(super) fn subscribe(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        for channel in &args[1..] {
            self.client(id).channels.insert(channel.clone());
            self.confirm_subscription(id, "subscribe", Some(channel.clone()));
        }
        Ok(Reply::Nothing)
    }

    pub(super) fn unsubscribe(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        let channels = match &args[1..] {
            [] => self.clients[&id].channels.iter().cloned().collect(),
            named => named.to_vec(),
        };
        if channels.is_empty() {
            self.confirm_subscription(id, "unsubscribe", None);
        }
        for channel in channels {
            self.client(id).channels.remove(&channel);
            self.confirm_subscription(id, "unsubscribe", Some(channel));
        }
        Ok(Reply::Nothing)
    }

    fn confirm_subscription(&mut self, id: ClientId, verb: &str, channel: Option<Bytes>) {
        let count = Reply::count(self.clients[&id].channels.len());
        self.reply(
            id,
            Reply::Push(vec![Reply::text(verb), Reply::bulk_or_null(channel), count]),
        );
    }
}
