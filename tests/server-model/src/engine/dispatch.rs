//! Decides whether a command is refused, delayed, queued or executed, in the order of Redis' `processCommand`.
//!
//! A *unit* is one command, transaction or script. A unit's effects enter the replication stream together, when the unit ends.

use super::faults::NAME_WITHOUT_PING;
use super::table::{self, Command, Handler, flag};
use super::waiting::Wait;
use super::{ClientId, Engine, Flow};
use crate::wire::{Args, Reply};
use bytes::Bytes;

pub(super) const BUSY: &str =
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
const FOR_SUBSCRIBERS: [&str; 5] = ["ping", "subscribe", "unsubscribe", "quit", "reset"];
/// Inside a transaction, a server without memory refuses all other commands.
const END_TRANSACTION: [&str; 4] = ["exec", "discard", "quit", "reset"];
const NEVER_QUEUED: [&str; 6] = ["exec", "discard", "multi", "watch", "quit", "reset"];

impl Engine {
    /// Executes the client's commands until its input ends or it has to wait.
    pub(super) fn serve(&mut self, id: ClientId) {
        while self.flow(id) == Flow::Open && self.clients[&id].wait.is_none() {
            // The master's stream waits for the end of the handshake, and for the end of a script.
            let is_master = self.master_link() == Some(id);
            if is_master && (self.master_client().is_none() || self.script.is_some()) {
                return;
            }
            let client = self.client(id);
            let postponed = client.postponed.take();
            match postponed.map_or_else(|| client.requests.next(), |args| Ok(Some(args))) {
                Ok(Some(args)) => self.dispatch(id, args),
                Ok(None) => return,
                Err(_) if is_master => return self.reject_master_stream(id),
                Err(error) => {
                    self.reply(id, Reply::Error(format!("ERR {error}")));
                    return self.close_after_reply(id);
                }
            }
            if is_master {
                self.count_applied_stream(id);
            }
        }
    }

    pub(super) fn serve_resumed(&mut self) {
        while self.script.is_none()
            && self.saves_until.is_none()
            && let Some(id) = self.resumed.pop_front()
        {
            self.serve(id);
        }
    }

    fn dispatch(&mut self, id: ClientId, args: Args) {
        let command = match table::find(&args) {
            Ok(command) => command,
            Err(error) => return self.refuse(id, &args, error),
        };
        let client = self.client(id);
        client.last_command = command.name;
        let mut flags = command.flags;
        if let ("exec", Some(transaction)) = (command.name, &client.transaction) {
            flags |= transaction.write_flags();
        }
        let redirection = self.redirection(id, command, flags, &args);
        let client = self.client(id);
        let was_asking = client.is_asking;
        client.is_asking &= client.transaction.is_some() || command.name == "multi";
        match redirection {
            Some(error) if command.name == "exec" => {
                self.end_transaction(id);
                return self.reply(id, Reply::Error(error));
            }
            Some(error) => return self.refuse(id, &args, error),
            None => {}
        }
        if self.master_client() == Some(id)
            && flags & flag::WRITE != 0
            && self.disk_refusal().is_some()
            && !self.config.is_on("replica-ignore-disk-write-errors")
        {
            return self.stop(Err("Replica was unable to write command to disk.".to_owned()));
        }
        self.evict();
        if let Some(error) = self.refusal(id, command, flags, &args) {
            return self.refuse(id, &args, error);
        }
        if self.pause.is_some_and(|pause| pause.delays(flags)) && !self.replicas.contains_key(&id) {
            self.client(id).postponed = Some(args);
            self.client(id).is_asking = was_asking;
            return self.begin_wait(id, Wait::Pause);
        }
        if let Some(transaction) = &mut self.client(id).transaction
            && !NEVER_QUEUED.contains(&command.name)
        {
            transaction.queued.push_back((command, args));
            return self.reply(id, Reply::Status("QUEUED"));
        }
        let may_miscount = self.may_miscount(id, command.name, &args);
        let start = self.client(id).output.len();
        self.execute(id, command, &args);
        if may_miscount {
            self.miscount(id, command.name, start);
        }
        if self.script.is_none() {
            self.finish_unit();
        }
    }

    fn refusal(&self, id: ClientId, command: &Command, flags: u32, args: &[Bytes]) -> Option<String> {
        let client = &self.clients[&id];
        if !client.is_authenticated && flags & flag::NO_AUTH == 0 {
            return Some("NOAUTH Authentication required.".to_owned());
        }
        let user = client.user.as_ref().and_then(|name| self.users.get(name));
        let is_ping_refused =
            command.name == "ping" && client.name.as_ref().is_some_and(|name| name == NAME_WITHOUT_PING);
        if (is_ping_refused || user.is_some_and(|user| !user.has_commands)) && flags & flag::NO_AUTH == 0 {
            return Some(format!(
                "NOPERM this user has no permissions to run the '{}' command",
                command.name
            ));
        }
        if user.is_some_and(|user| user.keys.is_empty()) && !command.keys(args).is_empty() {
            return Some(
                "NOPERM this user has no permissions to access one of the keys used as arguments".to_owned(),
            );
        }
        if client.transaction.is_some() && flags & flag::NO_MULTI != 0 {
            return Some("ERR Command not allowed inside a transaction".to_owned());
        }
        let is_queued = client.transaction.is_some() && !END_TRANSACTION.contains(&command.name);
        if (flags & flag::DENY_OOM != 0 || is_queued)
            && let Some(error) = self.memory_refusal()
        {
            return Some(error.to_owned());
        }
        if (flags & flag::WRITE != 0 || command.name == "ping")
            && self.master_client() != Some(id)
            && let Some(error) = self.disk_refusal()
        {
            return Some(error.to_owned());
        }
        if flags & flag::WRITE != 0
            && let Some(error) = self.write_refusal(id)
        {
            return Some(error.to_owned());
        }
        if !client.channels.is_empty() && !client.is_resp3 && !FOR_SUBSCRIBERS.contains(&command.name) {
            return Some(format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                command.name
            ));
        }
        let queued = client
            .transaction
            .iter()
            .filter(|_| command.name == "exec")
            .flat_map(|open| &open.queued);
        if self.is_loading()
            && !queued
                .map(|(queued, _)| *queued)
                .chain([command])
                .all(Command::runs_while_loading)
        {
            return Some("LOADING Redis is loading the dataset in memory".to_owned());
        }
        (self.script.is_some() && flags & flag::ALLOW_BUSY == 0).then(|| BUSY.to_owned())
    }

    pub(super) fn write_refusal(&self, id: ClientId) -> Option<&'static str> {
        if self.is_master() {
            let wanted = self.config.number("min-replicas-to-write");
            let has_too_few = self.good_replicas().is_some_and(|good| good < wanted);
            return has_too_few.then_some("NOREPLICAS Not enough good replicas to write.");
        }
        let is_refused = self.master_client() != Some(id) && self.config.is_on("replica-read-only");
        is_refused.then_some("READONLY You can't write against a read only replica.")
    }

    pub(super) fn execute(&mut self, id: ClientId, command: &Command, args: &[Bytes]) {
        (self.config.on_command)(args);
        let outcome = match command.handler {
            Handler::Data(run) => run(&mut self.keyspace(id), args).inspect_err(|_| {
                self.stats.calls.entry(command.name).or_default().1 += 1;
            }),
            Handler::Server(run) => {
                self.stats.calls.entry(command.name).or_default().0 += 1;
                let outcome = run(self, id, args);
                self.stats.calls.entry(command.name).or_default().1 += u64::from(outcome.is_err());
                outcome
            }
        };
        if let Some(tracked) = self
            .client(id)
            .tracked
            .as_mut()
            .filter(|_| command.flags & flag::READONLY != 0)
        {
            tracked.extend(command.keys(args).iter().cloned());
        }
        self.reply(id, outcome.unwrap_or_else(Reply::Error));
    }

    /// Sends the unit's effects to the replicas, and tells the clients that watch or wait for its keys.
    pub(super) fn finish_unit(&mut self) {
        let changes = std::mem::take(&mut self.changes);
        self.propagate(&changes.effects);
        self.notify_watchers(&changes.touched);
        self.invalidate(&changes);
        for (db, key) in &changes.touched {
            self.serve_blocked(*db, key);
        }
    }
}
