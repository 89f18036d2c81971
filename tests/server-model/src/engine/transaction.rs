//! Implements `MULTI`, `EXEC` and `WATCH`.

use super::table::{Command, flag};
use super::{ClientId, Engine};
use crate::wire::{Args, OK, Outcome, Reply, is};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// A transaction lasts from `MULTI` until `EXEC` has executed its last command.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub(super) queued: VecDeque<(&'static Command, Args)>,
    /// Whether the server has refused one of its commands.
    is_aborted: bool,
}

impl Transaction {
    /// Returns the flags that `EXEC` inherits from the queued commands.
    pub(super) fn write_flags(&self) -> u32 {
        let all = self
            .queued
            .iter()
            .fold(0, |all, (command, _)| all | command.flags);
        all & (flag::WRITE | flag::MAY_REPLICATE | flag::DENY_OOM)
    }
}

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The watched keys. The value says whether the key had already expired at `WATCH`. The deletion of such a key does not count as a
    /// change.
    keys: BTreeMap<(u32, Bytes), bool>,
    has_changed: bool,
}

impl Engine {
    pub(super) fn multi(&mut self, id: ClientId, _: &[Bytes]) -> Outcome {
        let transaction = &mut self.client(id).transaction;
        if transaction.is_some() {
            return Err("ERR MULTI calls can not be nested".to_owned());
        }
        *transaction = Some(Transaction::default());
        Ok(OK)
    }

    pub(super) fn discard(&mut self, id: ClientId, _: &[Bytes]) -> Outcome {
        if self.clients[&id].transaction.is_none() {
            return Err("ERR DISCARD without MULTI".to_owned());
        }
        self.end_transaction(id);
        Ok(OK)
    }

    pub(super) fn exec(&mut self, id: ClientId, _: &[Bytes]) -> Outcome {
        let client = &self.clients[&id];
        let transaction = client.transaction.as_ref().ok_or("ERR EXEC without MULTI")?;
        if transaction.is_aborted {
            self.end_transaction(id);
            return Err("EXECABORT Transaction discarded because of previous errors.".to_owned());
        }
        let has_expired = |((db, key), was_expired): (&(u32, Bytes), &bool)| {
            !was_expired && self.data.is_expired(*db, key, self.now.wall_ms)
        };
        if client.watch.has_changed || client.watch.keys.iter().any(has_expired) {
            self.end_transaction(id);
            return Ok(Reply::NullArray);
        }
        self.reply(id, Reply::ArrayHeader(transaction.queued.len()));
        self.run_queued(id);
        Ok(Reply::Nothing)
    }

    /// Executes the queued commands. If one of them starts a script, the rest runs when that script ends.
    pub(super) fn run_queued(&mut self, id: ClientId) {
        while self.script.is_none()
            && let Some(transaction) = &mut self.client(id).transaction
        {
            match transaction.queued.pop_front() {
                Some((command, args)) => self.execute(id, command, &args),
                None => self.end_transaction(id),
            }
        }
    }

    pub(super) fn end_transaction(&mut self, id: ClientId) {
        let client = self.client(id);
        (client.transaction, client.watch) = (None, Watch::default());
        client.is_asking = false;
    }

    /// Refuses a command without executing it. That aborts an open transaction (`rejectCommand`).
    pub(super) fn refuse(&mut self, id: ClientId, args: &[Bytes], mut error: String) {
        if is(&args[0], "exec") {
            self.end_transaction(id);
            let reason = error.strip_prefix("ERR ").unwrap_or(&error);
            error = format!("EXECABORT Transaction discarded because of: {reason}");
        } else if let Some(transaction) = &mut self.client(id).transaction {
            transaction.is_aborted = true;
        }
        self.reply(id, Reply::Error(error));
    }

    pub(super) fn watch(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        if self.clients[&id].transaction.is_some() {
            return Err("ERR WATCH inside MULTI is not allowed".to_owned());
        }
        let db = self.clients[&id].db;
        for key in &args[1..] {
            let is_expired = self.data.is_expired(db, key, self.now.wall_ms);
            self.client(id)
                .watch
                .keys
                .entry((db, key.clone()))
                .or_insert(is_expired);
        }
        Ok(OK)
    }

    pub(super) fn unwatch(&mut self, id: ClientId, _: &[Bytes]) -> Outcome {
        self.client(id).watch = Watch::default();
        Ok(OK)
    }

    pub(super) fn notify_watchers(&mut self, touched: &[(u32, Bytes)]) {
        for key in touched {
            for Watch { keys, has_changed } in self.clients.values_mut().map(|client| &mut client.watch) {
                if let Some(was_expired) = keys.get_mut(key) {
                    *has_changed |= !*was_expired || self.data.get(key.0, &key.1).is_some();
                }
            }
        }
    }
}
