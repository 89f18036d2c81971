//! Keeps a client's connection open while the master changes.
//!
//! > A proxy sends a command to a master again only if it has proof that the command did not run, or if the command can't write. It keeps
//! > a connection only if the new master accepts all its state. Otherwise it closes the connection.
//!
//! The proxy that has the client's socket keeps the client. That is the serving cell, a standby or a front. It wraps the socket in a
//! [`KeptClient`], and lends that to one master at a time. Between two masters, the client is *parked*.
//!
//! | module | job |
//! |---|---|
//! | `client` | Moves the bytes between the socket and the borrower |
//! | `conversation` | Matches replies to commands, and decides which bytes the next master gets |
//! | `commands` | Knows which commands may be sent twice, and which leave state that can't be repeated |
//! | `scripts` | Remembers the scripts that clients rely on |
//! | `stream_ends` | Replaces the id `$` of a read that waits |
//! | `budget` | Limits the memory for unanswered commands |
//! | `ending` | Says what a master proves when it lets a client go |
//! | `lend` | Gets a connection back from its borrower |
//!
//! The next master's server gets the client's state as ordinary commands. So it judges the login as it judges that of a new client (H31).

mod budget;
mod client;
mod commands;
mod conversation;
pub(crate) mod ending;
pub(crate) mod lend;
mod scripts;
mod stream_ends;

pub(crate) use budget::Share;
pub(crate) use client::KeptClient;

use crate::session::config::{Config, KeepClients};
use budget::KeptBytes;
use bytes::BytesMut;
use conversation::Conversation;
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_metrics::Page;
use scripts::ScriptStore;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;

/// How many clients may load their scripts at one time. The later ones then find most scripts at the master.
const SCRIPT_TURNS: usize = 16;
/// The range of [`login_delay`], in milliseconds.
const LOGIN_DELAY_MS: std::ops::Range<u64> = 500..2500;

/// Returns a random delay for a login that no command waits for. Such logins then don't delay the first commands at a new master.
pub(crate) fn login_delay(env: &Env) -> Duration {
    Duration::from_millis(
        LOGIN_DELAY_MS.start + env.random_nonzero() % (LOGIN_DELAY_MS.end - LOGIN_DELAY_MS.start),
    )
}

/// The state that all kept clients of a proxy share.
pub(crate) struct Keeper {
    /// Whether a client that connects while this cell may be the master is kept too.
    pub(crate) keeps_own_clients: bool,
    /// At a shard, a question of the proxy's own would use up the client's `ASKING`.
    asks_for_stream_ends: bool,
    scripts: Arc<ScriptStore>,
    bytes: Arc<KeptBytes>,
    pub(crate) script_turns: Arc<Semaphore>,
    pub(crate) resumed: AtomicU64,
    pub(crate) lost: AtomicU64,
    /// Each parked client holds a clone.
    parked: Arc<()>,
}

impl Keeper {
    /// Returns `None` if the proxy keeps no client.
    pub(crate) fn new(config: &Config) -> Option<Arc<Self>> {
        // Sentinel clients and a virtual IP cut their connections to a former master. They must not find a command on its way there.
        let is_followed =
            config.has_virtual_ip || config.sentinel.is_some() || config.sentinel_tls_listen.is_some();
        let keeper = Keeper {
            keeps_own_clients: config.keep_clients == KeepClients::All || !is_followed,
            asks_for_stream_ends: config.shard_bus.is_none(),
            scripts: Arc::default(),
            bytes: KeptBytes::new(config.kept_bytes_max as usize),
            script_turns: Arc::new(Semaphore::new(SCRIPT_TURNS)),
            resumed: AtomicU64::default(),
            lost: AtomicU64::default(),
            parked: Arc::default(),
        };
        (config.keep_clients != KeepClients::None).then(|| Arc::new(keeper))
    }

    /// Begins to keep a client. `input` has the bytes that were read from it already.
    pub(crate) fn keep(&self, env: &Env, conn: Box<dyn Conn>, input: BytesMut) -> KeptClient {
        let mut conversation = Conversation::new(input, Arc::clone(&self.scripts), self.share());
        conversation.asks_for_stream_ends = self.asks_for_stream_ends;
        KeptClient::new(env.clone(), conn, conversation)
    }

    /// Returns a new share of the memory for unanswered commands.
    pub(crate) fn share(&self) -> Share {
        self.bytes.share()
    }

    /// Counts a client as parked, until the result is dropped.
    pub(crate) fn count_parked(&self) -> Arc<()> {
        Arc::clone(&self.parked)
    }

    pub(crate) fn add_metrics(&self, page: &mut Page) {
        page.gauge(
            "parked_clients",
            "Clients that have left one master, and wait for the next",
            Arc::strong_count(&self.parked) as u64 - 1,
        );
        page.gauge(
            "kept_bytes",
            "Bytes of unanswered commands, which count against --kept-bytes-max",
            self.bytes.used() as u64,
        );
        let outcomes = [("kept", &self.resumed), ("closed", &self.lost)];
        page.counters(
            "interrupted_clients",
            "Clients whose master has handed over or failed",
            outcomes.map(|(outcome, count)| {
                (
                    vec![("outcome", outcome.to_owned())],
                    count.load(Ordering::Relaxed),
                )
            }),
        );
    }
}
