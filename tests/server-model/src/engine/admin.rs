//! Implements the commands that list and close clients, change settings, save the dataset and end the server.

use super::waiting::Wait;
use super::{Action, ClientId, Engine, Flow};
use crate::wire::{OK, Outcome, Reply, SYNTAX, integer, is, lowercase, text};
use bytes::Bytes;

impl Engine {
    /// Returns the client's type, and the letter for that type in `CLIENT LIST`.
    fn client_type(&self, id: ClientId) -> (&'static str, char) {
        if self.master_client() == Some(id) {
            ("master", 'M')
        } else if self.replicas.contains_key(&id) {
            ("replica", 'S')
        } else if self.clients[&id].channels.is_empty() {
            ("normal", 'N')
        } else {
            ("pubsub", 'P')
        }
    }

    pub(super) fn describe_client(&self, id: ClientId) -> String {
        let (client, now_s) = (&self.clients[&id], self.now.wall_s());
        format!(
            "id={} addr={} laddr={} name={} age={} idle={} flags={} db={} sub={} psub=0 multi={} omem={} cmd={} user={} resp={}\n",
            id.0,
            client.address,
            client.local_address,
            text(client.name.as_deref().unwrap_or_default()),
            now_s - client.opened_s,
            now_s - client.heard_s,
            self.client_type(id).1,
            client.db,
            client.channels.len(),
            client
                .transaction
                .as_ref()
                .map_or(-1, |open| open.queued.len() as i64),
            client.output.len(),
            client.last_command,
            text(client.user.as_deref().unwrap_or(b"default")),
            2 + u8::from(client.is_resp3),
        )
    }

    /// Returns the clients that pass all `filters`, such as `TYPE normal`.
    fn select_clients(&self, filters: &[Bytes]) -> Result<Vec<ClientId>, String> {
        let mut ids: Vec<ClientId> = self.listed_clients().map(|(id, _)| id).collect();
        for filter in filters.chunks(2) {
            let value = filter.get(1).ok_or(SYNTAX)?;
            match lowercase(&filter[0]).as_str() {
                "id" => {
                    let wanted = ClientId(integer(value)?);
                    ids.retain(|id| *id == wanted);
                }
                "user" if *value == "default" => ids.retain(|id| self.clients[id].user.is_none()),
                "user" if self.users.contains_key(value) => {
                    ids.retain(|id| self.clients[id].user.as_ref() == Some(value))
                }
                "user" => return Err(format!("ERR No such user '{}'", text(value))),
                "addr" => ids.retain(|id| *value == self.clients[id].address),
                "type" => {
                    let wanted = lowercase(value).replace("slave", "replica");
                    if !["normal", "master", "replica", "pubsub"].contains(&wanted.as_str()) {
                        return Err(format!("ERR Unknown client type '{}'", text(value)));
                    }
                    ids.retain(|id| self.client_type(*id).0 == wanted);
                }
                _ => return Err(SYNTAX.to_owned()),
            }
        }
        Ok(ids)
    }

    pub(super) fn list_clients(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        let lines = self
            .select_clients(&args[2..])?
            .into_iter()
            .map(|id| self.describe_client(id));
        Ok(Reply::Verbatim(lines.collect()))
    }

    pub(super) fn kill_clients(&mut self, caller: ClientId, args: &[Bytes]) -> Outcome {
        let mut ids = self.select_clients(&args[2..])?;
        ids.retain(|id| *id != caller);
        ids.iter().for_each(|id| self.close(*id));
        Ok(Reply::count(ids.len()))
    }

    pub(super) fn config_get(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        let setting =
            |name: &Bytes| Some([name.clone(), self.config.get(&lowercase(name))?.to_owned().into()]);
        let words = args[2..].iter().filter_map(setting).flatten();
        Ok(Reply::Map(words.map(Reply::Bulk).collect()))
    }

    /// Resets only the count for which a replay sends this command.
    pub(super) fn config_resetstat(&mut self, _: ClientId, _: &[Bytes]) -> Outcome {
        self.stats.unexpected_error_replies = 0;
        Ok(OK)
    }

    pub(super) fn config_set(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        let mut config = self.config.clone();
        for pair in args[2..].chunks(2) {
            let result = config.set(&lowercase(&pair[0]), &text(pair.get(1).ok_or(SYNTAX)?));
            result.map_err(|error| format!("ERR {error}"))?;
        }
        self.config = config;
        Ok(OK)
    }

    pub(super) fn debug(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        match args {
            [_, name, value] if is(name, "set-active-expire") => self.expires_actively = value != "0",
            _ => return Err("ERR the model has only DEBUG SET-ACTIVE-EXPIRE".to_owned()),
        }
        Ok(OK)
    }

    pub(super) fn save(&mut self, id: ClientId, _: &[Bytes]) -> Outcome {
        let (rdb, client) = (self.rdb(), Some(id));
        self.actions.push(Action::Save { rdb, client });
        self.begin_wait(id, Wait::Save);
        self.saves_until = self.after(self.config.save_time);
        Ok(Reply::Nothing)
    }

    /// Answers the client's `SAVE`.
    pub(crate) fn saved(&mut self, id: ClientId, is_written: bool) {
        if self
            .clients
            .get(&id)
            .is_some_and(|client| client.flow == Flow::Open)
        {
            self.end_wait(
                id,
                if is_written {
                    OK
                } else {
                    Reply::Error("ERR".to_owned())
                },
            );
            self.serve_resumed();
        }
    }

    pub(super) fn shutdown(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        let has = |option| args[1..].iter().any(|arg| is(arg, option));
        if self.script.is_some() && !has("nosave") {
            return Err(super::dispatch::BUSY.to_owned());
        }
        if has("save") {
            let rdb = self.rdb();
            self.actions.push(Action::Save { rdb, client: None });
        }
        self.stop(Ok(()));
        Ok(Reply::Nothing)
    }
}
