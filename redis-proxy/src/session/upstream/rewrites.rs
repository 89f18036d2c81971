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
/// a read after `id` has returned. `XCLAIM` would drop a delivery whose entry is gone.
pub(crate) const DELIVERIES: &str = "local function deliveries(key, group, consumer, id, count)
  count = tonumber(count)
  local pending = redis.pcall('XPENDING', key, group, id, '+', count > 0 and count < 1e9 and count + 1 or 2000000000, consumer)
  for _, entry in ipairs(pending) do
    if redis.call('XRANGE', key, entry[1], entry[1])[1] then
      redis.call('XCLAIM', key, group, consumer, 0, entry[1], 'IDLE', entry[3], 'RETRYCOUNT', entry[4], 'JUSTID')
    end
  end
  return pending.err and pending
end";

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
    /// The number of calls to [`Rewrites::add`], and how many of them are done.
    added: u64,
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

    /// Runs all rewrites. An error stands for the barrier's result, and the barrier is not sent. Cancel-safe.
    pub(super) async fn run(&self, control: &mut Control, deadline: Duration) -> Result<(), BarrierResult> {
        let (mut commands, mut selected) = (Vec::new(), None);
        let added = {
            let state = &mut *lock(&self.0);
            state.running.append(&mut state.waiting);
            for (db, subject) in &state.running {
                if selected.replace(db) != Some(db) {
                    commands.push(vec!["SELECT".into(), db.to_string().into()]);
                }
                commands.push(subject.command());
            }
            state.added
        };
        if !commands.is_empty() {
            let replies = control.call_each(&commands, deadline).await.ok();
            let replies = replies.filter(|all| all.len() == commands.len());
            check(&replies.ok_or(BarrierResult::NoReply)?)?;
        }
        let mut state = lock(&self.0);
        (state.running, state.done) = (BTreeSet::new(), added);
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
