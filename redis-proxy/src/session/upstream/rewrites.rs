//! Writes a master's present state to its stream, after a command whose result may be missing there (H23).
//!
//! A connection adds a *rewrite* when that command's reply arrives, and only then lets the reply join a batch. The barrier task runs all
//! rewrites before each barrier, as the proxy's user. So the reply leaves only once the journal has their effects. A rewrite copies the
//! state that it finds, so it is safe to run late or twice.

use super::Control;
use super::barrier::BarrierResult;
use bytes::Bytes;
use redoubt_env::blocking::lock;
use redoubt_resp::reply::{Value, is_busy_or_loading};
use redoubt_resp::rewrite_key;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

/// Defines the Lua function `deliveries`. It writes the time and the count of a consumer's deliveries to the stream, for the entries that
/// a read after `id` has returned. `XCLAIM` would drop a delivery whose entry is gone. Redis 7.2 would pass a round number on as `2e+9`.
pub(crate) const DELIVERIES: &str = "local function deliveries(key, group, consumer, id, count)
  local function digits(number) return string.format('%.0f', number) end
  count = tonumber(count)
  local pending = redis.pcall('XPENDING', key, group, id, '+', digits(count > 0 and count < 1e9 and count + 1 or 2e9), consumer)
  for _, entry in ipairs(pending) do
    if redis.call('XRANGE', key, entry[1], entry[1])[1] then
      redis.call('XCLAIM', key, group, consumer, 0, entry[1], 'IDLE', digits(entry[3]), 'RETRYCOUNT', digits(entry[4]), 'JUSTID')
    end
  end
  return pending.err and pending
end";

/// The most rewrites of one pipeline. The barrier task gives up a connection whose replies take too long.
const PART_MAX: usize = 256;
/// These errors show that the state is gone, or belongs to another shard.
const OBSOLETE: [&str; 3] = ["NOGROUP", "WRONGTYPE", "MOVED"];

/// The state that a rewrite copies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// A whole key.
    Key(Bytes),
    /// The arguments of [`DELIVERIES`].
    Deliveries(Box<[Bytes; 5]>),
}

/// A database, and a state in it.
pub(crate) type Rewrite = (u32, Subject);

impl Subject {
    /// Returns the first subject of the kind [`Subject::Deliveries`] for `key`, in the order of subjects.
    pub(crate) fn first_deliveries(key: Bytes) -> Self {
        Subject::Deliveries(Box::new([
            key,
            Bytes::new(),
            Bytes::new(),
            Bytes::new(),
            Bytes::new(),
        ]))
    }

    fn command(&self) -> Vec<Bytes> {
        let (script, args): (Bytes, &[Bytes]) = match self {
            Subject::Key(key) => (rewrite_key::SCRIPT.into(), std::slice::from_ref(key)),
            Subject::Deliveries(args) => {
                let script =
                    format!("#!lua flags=allow-oom\n{DELIVERIES}\nreturn deliveries(KEYS[1], unpack(ARGV))");
                (script.into(), &args[..])
            }
        };
        [&["EVAL".into(), script, "1".into()], args].concat()
    }
}

/// The rewrites of one session.
#[derive(Debug, Default)]
pub(crate) struct Rewrites(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    waiting: BTreeSet<Rewrite>,
    /// The rewrites that the server has not confirmed. They stay here if a barrier's attempt fails.
    running: BTreeSet<Rewrite>,
    /// The number of calls to [`Rewrites::add`]: in all, up to the last call to [`Rewrites::begin`], and those that are done.
    added: u64,
    begun: u64,
    done: u64,
}

impl Rewrites {
    /// Adds rewrites for the next barrier. Returns the number for [`Rewrites::is_done`].
    pub(crate) fn add(&self, rewrites: impl IntoIterator<Item = Rewrite>) -> u64 {
        let mut state = lock(&self.0);
        state.waiting.extend(rewrites);
        state.added += 1;
        state.added
    }

    pub(crate) fn is_done(&self, number: u64) -> bool {
        lock(&self.0).done >= number
    }

    /// Takes all rewrites for the next barrier.
    pub(super) fn begin(&self) {
        let state = &mut *lock(&self.0);
        state.running.append(&mut state.waiting);
        state.begun = state.added;
    }

    /// Returns the next rewrites to run, or `None` if the barrier may follow.
    pub(super) fn next_part(&self) -> Option<Vec<Rewrite>> {
        let mut state = lock(&self.0);
        if state.running.is_empty() {
            state.done = state.begun;
            return None;
        }
        Some(state.running.iter().take(PART_MAX).cloned().collect())
    }

    /// Runs a `part`. An error stands for the barrier's result, and the barrier is not sent. Cancel-safe.
    pub(super) async fn run(
        &self,
        part: &[Rewrite],
        control: &mut Control,
        deadline: Duration,
    ) -> Result<(), BarrierResult> {
        let mut commands = Vec::new();
        for rewrites in part.chunk_by(|(one, _), (other, _)| one == other) {
            commands.push(vec!["SELECT".into(), rewrites[0].0.to_string().into()]);
            commands.extend(rewrites.iter().map(|(_, subject)| subject.command()));
        }
        let replies = control.call_each(&commands, deadline).await.ok();
        let replies = replies.filter(|all| all.len() == commands.len());
        check(&replies.ok_or(BarrierResult::NoReply)?)?;
        let mut state = lock(&self.0);
        part.iter().for_each(|rewrite| _ = state.running.remove(rewrite));
        Ok(())
    }
}

/// A server that refuses a rewrite would refuse it for ever, and no client would get a reply again. So a refusal is only logged.
fn check(replies: &[Value]) -> Result<(), BarrierResult> {
    let mut errors = replies.iter().filter_map(Value::as_error);
    if let Some(busy) = errors.clone().find(|error| is_busy_or_loading(error)) {
        return Err(BarrierResult::Busy(busy.to_owned()));
    }
    if let Some(error) = errors.find(|error| !OBSOLETE.iter().any(|start| error.starts_with(start))) {
        tracing::warn!(
            error,
            "can't write a command's result to the journal, so a failover may lose it: give the proxy's user {} on every server",
            rewrite_key::RIGHTS
        );
    }
    Ok(())
}
