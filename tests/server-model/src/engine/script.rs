//! Runs the few scripts that the model recognises by their text. The model has no Lua.
//!
//! ```text
//!  EVAL            busy-reply-threshold                      the end
//!  |--- stalled ---|--- other clients get -BUSY -------------|--- the effects enter the stream
//! ```

use super::{ClientId, Engine};
use crate::dataset::lists::rpush;
use crate::wire::{Args, OK, Outcome, Reply, integer, is, lowercase};
use bytes::Bytes;
use redoubt_types::BootTime;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use std::time::Duration;

/// A script that keeps a server busy. It does the same on the model and on Redis 7.0.
///
/// `EVAL SPIN_SCRIPT 2 list1 list2 MS value1 value2` pushes `value1` to `list1` unless that value is empty. Then it spins for `MS`
/// milliseconds, and pushes `value2` to `list2`. It returns the lengths of both lists, with 0 for a skipped push.
pub const SPIN_SCRIPT: &str = "\
local function now() local time = redis.call('TIME') return time[1] * 1000 + time[2] / 1000 end
local first = 0
if ARGV[2] ~= '' then first = redis.call('RPUSH', KEYS[1], ARGV[2]) end
local deadline = now() + ARGV[1]
while now() < deadline do end
return {first, redis.call('RPUSH', KEYS[2], ARGV[3])}";

/// `EVAL BUSY_SCRIPT 1 list value` pushes the value, and then returns the error `BUSY value`.
pub const BUSY_SCRIPT: &str =
    "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.error_reply('BUSY ' .. ARGV[1])";

/// The proxy sends these scripts in place of `WAIT` and `WAITAOF`.
const WAIT_SCRIPT: &str = "return 1 -- Redoubt: WAIT";
const WAITAOF_SCRIPT: &str = "return {1,1} -- Redoubt: WAITAOF";

const UNKILLABLE: &str = "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the script \
                          termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.";

/// A script that is spinning.
#[derive(Debug)]
pub(super) struct Script {
    client: ClientId,
    /// Keys don't expire during a script: it sees the time of its start.
    started_ms: i64,
    /// The time at which the server begins to answer other clients. The field is `None` after that time.
    stalls_until: Option<BootTime>,
    ends_at: BootTime,
    is_killed: bool,
    /// The reply to the first push, unless it was skipped.
    first_length: Option<Reply>,
    second_push: Args,
}

impl Engine {
    /// Implements `SCRIPT LOAD`, and returns the script's SHA-1.
    pub(super) fn load_script(&mut self, body: &Bytes) -> Reply {
        let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, body);
        let sha = String::from_iter(hash.as_ref().iter().map(|byte| format!("{byte:02x}")));
        self.scripts.insert(sha.clone(), body.clone());
        Reply::Bulk(sha.into())
    }

    pub(super) fn scripts_exist(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        let exists = |sha: &Bytes| Reply::Int(self.scripts.contains_key(&lowercase(sha)).into());
        Ok(Reply::Array(args[2..].iter().map(exists).collect()))
    }

    pub(super) fn evalsha(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        let body = self.scripts.get(&lowercase(&args[1])).cloned();
        let body = body.ok_or("NOSCRIPT No matching script. Please use EVAL.")?;
        self.eval(id, &[&["EVAL".into(), body], &args[2..]].concat())
    }

    pub(super) fn eval(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        self.load_script(&args[1]);
        match args {
            [_, script, ..] if script == WAIT_SCRIPT => Ok(Reply::Int(1)),
            [_, script, ..] if script == WAITAOF_SCRIPT => {
                Ok(Reply::Array(vec![Reply::Int(1), Reply::Int(1)]))
            }
            [_, script, _, list, value] if script == BUSY_SCRIPT => {
                self.push_from_script(id, &["RPUSH".into(), list.clone(), value.clone()])?;
                Err(format!("BUSY {}", crate::wire::text(value)))
            }
            [name, script, key_count, list1, list2, ms, value1, value2]
                if is(name, "eval") && script == SPIN_SCRIPT && key_count == "2" =>
            {
                let after = |ms: i64| self.now.boot.plus(Duration::from_millis(ms.max(0) as u64));
                let mut script = Script {
                    client: id,
                    started_ms: self.now.wall_ms,
                    stalls_until: Some(after(self.config.number("busy-reply-threshold"))),
                    ends_at: after(integer(ms)?),
                    is_killed: false,
                    first_length: None,
                    second_push: vec!["RPUSH".into(), list2.clone(), value2.clone()],
                };
                if !value1.is_empty() {
                    let push = ["RPUSH".into(), list1.clone(), value1.clone()];
                    script.first_length = Some(self.push_from_script(id, &push)?);
                }
                if script.ends_at == self.now.boot {
                    return self.finish_script(script);
                }
                self.script = Some(script);
                Ok(Reply::Nothing)
            }
            _ => (self.run_unreplicated(id, &args[1], &args[3..]))
                .unwrap_or_else(|| Err("ERR the model does not know this script".to_owned())),
        }
    }

    pub(super) fn restore_functions(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        if args[2] != crate::rdb::empty_function_dump() {
            return Err("ERR the model has no functions".to_owned());
        }
        self.changes.effects.push((self.clients[&id].db, args.to_vec()));
        Ok(OK)
    }

    fn push_from_script(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        match self
            .disk_refusal()
            .or(self.write_refusal(id))
            .or(self.memory_refusal())
        {
            Some(error) => Err(error.to_owned()),
            None => rpush(&mut self.keyspace(id), args),
        }
    }

    fn finish_script(&mut self, script: Script) -> Outcome {
        if script.is_killed {
            return Err("ERR Script killed by user with SCRIPT KILL...".to_owned());
        }
        // A script that has written is not refused halfway, even if the replicas have fallen silent meanwhile.
        let second = match script.first_length {
            Some(_) => rpush(&mut self.keyspace(script.client), &script.second_push)?,
            None => self.push_from_script(script.client, &script.second_push)?,
        };
        Ok(Reply::Array(vec![
            script.first_length.unwrap_or(Reply::Int(0)),
            second,
        ]))
    }

    pub(super) fn script_stalls(&self, id: ClientId) -> bool {
        let script = self.script.as_ref();
        script.is_some_and(|script| script.client == id || script.stalls_until.is_some())
    }

    /// Returns when the shell must call [`Engine::advance_script`].
    pub(crate) fn script_deadline(&self) -> Option<BootTime> {
        let script = self.script.as_ref()?;
        Some(script.ends_at.min(script.stalls_until.unwrap_or(script.ends_at)))
    }

    pub(crate) fn advance_script(&mut self) {
        let now = self.now;
        self.woken.extend(self.clients.keys());
        if let Some(script) = &mut self.script {
            script.stalls_until.take_if(|until| *until <= now.boot);
        }
        let Some(script) = self.script.take_if(|script| script.ends_at <= now.boot) else {
            return;
        };
        let id = script.client;
        self.now.wall_ms = script.started_ms;
        let outcome = self.finish_script(script);
        self.reply(id, outcome.unwrap_or_else(Reply::Error));
        self.run_queued(id);
        self.now = now;
        if self.script.is_none() {
            self.finish_unit();
            self.resumed.push_front(id);
            self.resumed.extend(self.master_client());
            self.serve_resumed();
        }
    }

    /// Implements `SCRIPT KILL` and `FUNCTION KILL`.
    pub(super) fn kill_script(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        let script = self
            .script
            .as_mut()
            .ok_or("NOTBUSY No scripts in execution right now.")?;
        if script.first_length.is_some() {
            return Err(UNKILLABLE.to_owned());
        }
        if is(&args[0], "function") {
            return Err(super::dispatch::BUSY.to_owned());
        }
        (script.is_killed, script.ends_at) = (true, self.now.boot);
        Ok(OK)
    }
}
