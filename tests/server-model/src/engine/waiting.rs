//! Makes clients wait: for an element (`BLPOP`), for a module's thread (`SLOW.RPUSH`), or for the end of a pause (`CLIENT PAUSE`).

use super::table::flag;
use super::{ClientId, Engine};
use crate::dataset::lists::{pop_for_blpop, rpush};
use crate::wire::{OK, Outcome, Reply, SYNTAX, integer, is, text};
use bytes::Bytes;

/// The reason why a client's next commands are not executed yet.
#[derive(Debug)]
pub(super) enum Wait {
    Element {
        keys: Vec<Bytes>,
        until_ms: Option<i64>,
    },
    /// A module works on this `RPUSH` in a thread.
    Thread {
        args: Vec<Bytes>,
        until_ms: i64,
    },
    Pause,
    /// The shell is writing the RDB file.
    Save,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    until_ms: i64,
    includes_reads: bool,
}

impl Pause {
    pub(super) fn delays(self, flags: u32) -> bool {
        self.includes_reads || flags & (flag::WRITE | flag::MAY_REPLICATE) != 0
    }
}

impl Engine {
    pub(super) fn begin_wait(&mut self, id: ClientId, wait: Wait) {
        self.client(id).wait = Some(wait);
        self.waiting.push(id);
    }

    pub(super) fn end_wait(&mut self, id: ClientId, reply: Reply) {
        self.client(id).wait = None;
        self.waiting.retain(|other| *other != id);
        self.resumed.push_back(id);
        self.reply(id, reply);
    }

    /// Returns the waiting clients that `is_wanted` selects. The client that has waited longest comes first.
    fn waiters(&self, is_wanted: impl Fn(u32, &Wait) -> bool) -> Vec<ClientId> {
        let is_wanted = |id: &ClientId| {
            let client = &self.clients[id];
            client
                .wait
                .as_ref()
                .is_some_and(|wait| is_wanted(client.db, wait))
        };
        self.waiting.iter().copied().filter(is_wanted).collect()
    }

    pub(super) fn end_waits_that_timed_out(&mut self) {
        let now_ms = self.now.wall_ms;
        for id in
            self.waiters(|_, wait| matches!(wait, Wait::Element { until_ms: Some(at), .. } if *at < now_ms))
        {
            self.end_wait(id, Reply::NullArray);
        }
        let is_done = |_, wait: &Wait| matches!(wait, Wait::Thread { until_ms, .. } if *until_ms < now_ms);
        for id in self.waiters(is_done) {
            // Like Redis, the model does not check the slot again.
            if self.pause.is_none()
                && let Some(Wait::Thread { args, .. }) = self.client(id).wait.take()
            {
                let outcome = rpush(&mut self.keyspace(id), &args);
                self.end_wait(id, outcome.unwrap_or_else(Reply::Error));
                self.finish_unit();
            }
        }
        if self.pause.is_some_and(|pause| pause.until_ms < now_ms) {
            self.end_pause();
        }
    }

    pub(super) fn blpop(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        let (keys, timeout) = (&args[1..args.len() - 1], &args[args.len() - 1]);
        let seconds = text(timeout).parse::<f64>();
        let timeout_ms =
            (seconds.or(Err("ERR timeout is not a float or out of range"))? * 1000.0).ceil() as i64;
        if timeout_ms < 0 {
            return Err("ERR timeout is negative".to_owned());
        }
        for key in keys {
            if let Some(reply) = pop_for_blpop(&mut self.keyspace(id), key)? {
                return Ok(reply);
            }
        }
        if self.clients[&id].transaction.is_some() {
            return Ok(Reply::NullArray);
        }
        let until_ms = (timeout_ms > 0).then(|| self.now.wall_ms.saturating_add(timeout_ms));
        let keys = keys.to_vec();
        self.begin_wait(id, Wait::Element { keys, until_ms });
        Ok(Reply::Nothing)
    }

    /// `SLOW.RPUSH key value milliseconds` writes late, as `VADD … CAS` of Redis 8 does.
    pub(super) fn slow_rpush(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        let until_ms = self.now.wall_ms.saturating_add(integer(&args[3])?);
        let args = vec!["RPUSH".into(), args[1].clone(), args[2].clone()];
        self.begin_wait(id, Wait::Thread { args, until_ms });
        Ok(Reply::Nothing)
    }

    /// Gives the elements of a changed key to the clients that wait for it. Each pop is a unit of its own.
    pub(super) fn serve_blocked(&mut self, db: u32, key: &Bytes) {
        let waits_for_key =
            |of, wait: &Wait| of == db && matches!(wait, Wait::Element { keys, .. } if keys.contains(key));
        for id in self.waiters(waits_for_key) {
            if let Ok(Some(reply)) = pop_for_blpop(&mut self.keyspace(id), key) {
                self.end_wait(id, reply);
                self.client(id).has_new_element = true;
            }
            let changes = std::mem::take(&mut self.changes);
            self.propagate(&changes.effects);
            self.notify_watchers(&changes.touched);
            self.invalidate(&changes);
        }
    }

    /// Implements `CLIENT UNBLOCK`. A module's thread can't be interrupted. A paused client gets the error, and its command still runs.
    pub(super) fn unblock(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        let is_error = match &args[3..] {
            [] => false,
            [reason] if is(reason, "timeout") || is(reason, "error") => is(reason, "error"),
            [_] => return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR".to_owned()),
            _ => {
                let name = text(&args[1]);
                return Err(format!(
                    "ERR unknown subcommand or wrong number of arguments for '{name}'. Try CLIENT HELP."
                ));
            }
        };
        let target = ClientId(integer(&args[2])?);
        let client = self
            .clients
            .get(&target)
            .filter(|_| self.waiting.contains(&target));
        match client.and_then(|client| client.wait.as_ref()) {
            Some(Wait::Element { .. } | Wait::Pause) if is_error => {
                let error = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
                self.end_wait(target, Reply::Error(error.to_owned()));
            }
            Some(Wait::Element { .. }) => self.end_wait(target, Reply::NullArray),
            // Redis 7.0 crashes here.
            Some(Wait::Pause) => self.stop(Err("CLIENT UNBLOCK times a paused client out".to_owned())),
            _ => return Ok(Reply::Int(0)),
        }
        Ok(Reply::Int(1))
    }

    /// A server that becomes a replica closes the clients that wait for an element or a thread.
    pub(super) fn disconnect_blocked(&mut self) {
        const ERROR: &str =
            "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";
        for id in self.waiters(|_, wait| matches!(wait, Wait::Element { .. } | Wait::Thread { .. })) {
            self.end_wait(id, Reply::Error(ERROR.to_owned()));
            self.close_after_reply(id);
        }
    }

    pub(super) fn pause(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        let mut includes_reads = match &args[3..] {
            [] => true,
            [mode] if is(mode, "all") || is(mode, "write") => is(mode, "all"),
            _ => return Err(SYNTAX.to_owned()),
        };
        let mut until_ms = self.now.wall_ms.saturating_add(integer(&args[2])?);
        if let Some(earlier) = self.pause {
            until_ms = until_ms.max(earlier.until_ms);
            includes_reads |= earlier.includes_reads;
        }
        self.pause = Some(Pause {
            until_ms,
            includes_reads,
        });
        Ok(OK)
    }

    pub(super) fn unpause(&mut self, _: ClientId, _: &[Bytes]) -> Outcome {
        self.end_pause();
        Ok(OK)
    }

    fn end_pause(&mut self) {
        self.pause = None;
        for id in self.waiters(|_, wait| matches!(wait, Wait::Pause)) {
            self.end_wait(id, Reply::Nothing);
        }
    }
}
