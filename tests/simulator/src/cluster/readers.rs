//! Runs the clients that only read and listen.
//!
//! A reader stays at one cell, and sends its next read without waiting for a reply. So if that cell is paused or cut off, the reader keeps
//! sending reads to the cell even after another cell has taken over. These reads test whether the old cell answers with stale data.

use super::clients::{CHANNEL, connect};
use super::{Cell, Cluster, Journal};
use crate::check::history::{LISTS_PER_DB, List, Token};
use crate::check::{durable, facts};
use crate::machine::{clock, process};
use bytes::Bytes;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_resp_client::{Connection, Error};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A reader connects again once this many of its reads have no reply.
const UNANSWERED_MAX: usize = 40;
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// Each read of a key that nobody writes has a key of its own, which begins like this.
pub(crate) const UNUSED: &str = "{unused}";

thread_local! {
    /// For each such key that awaits its reply, the servers that have read it.
    static SERVERS: RefCell<BTreeMap<Vec<u8>, Vec<String>>> = RefCell::default();
}

/// Records which server executes a read. A kept connection moves between masters, so its client can't tell.
pub(super) fn note_server(command: &[Bytes]) {
    if let Some(key) = command.get(1).filter(|key| key.starts_with(UNUSED.as_bytes())) {
        SERVERS.with_borrow_mut(|servers| {
            servers
                .entry(key.to_vec())
                .or_default()
                .push(process::current_name())
        });
    }
}

/// Returns the servers that have run a command on `key`, which begins with [`UNUSED`].
pub(crate) fn take_servers(key: &str) -> Option<Vec<String>> {
    SERVERS.with_borrow_mut(|servers| servers.remove(key.as_bytes()))
}

pub(super) struct Reader {
    pub(super) env: Env,
    pub(super) cluster: &'static Cluster,
    pub(super) journal: &'static Journal,
    pub(super) cell: &'static Cell,
}

impl Reader {
    pub(super) async fn run(self, subscribes: bool) {
        loop {
            let _any_end = match connect(&self.env, self.cell).await {
                Some(connection) if subscribes => self.listen(connection).await,
                Some(connection) => self.read(connection).await,
                None => Ok(()),
            };
            self.env.sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn listen(&self, mut connection: Connection) -> Result<(), Error> {
        connection.send(&[&["SUBSCRIBE", CHANNEL]]).await?;
        loop {
            let push = self
                .env
                .timeout(Duration::from_secs(5), connection.reply())
                .await??;
            match push.as_array() {
                Some([_, _, Value::Bulk(message)]) => {
                    durable::check(Token::parse(message), "a message");
                    self.journal.history.lock().note_message(message);
                }
                Some(_) => {}
                None => return Ok(()),
            }
        }
    }

    async fn read(&self, mut connection: Connection) -> Result<(), Error> {
        // A read of a key that nobody writes waits for no commit. Only the lease or a quorum holds its reply back.
        let list = process::draw("requests", |random| {
            random.one_in(2).then(|| List(0, random.below(LISTS_PER_DB)))
        });
        let (mut unanswered, mut burst_end) =
            (VecDeque::<(_, String)>::new(), self.cluster.burst_end.subscribe());
        let (mut pause, mut first_reply_at) = (self.env.timer(Duration::ZERO), None);
        while unanswered.len() < UNANSWERED_MAX {
            tokio::select! {
                biased;
                reply = connection.reply() => {
                    let (reply, Some((began, key))) = (reply?, unanswered.pop_front()) else { break };
                    if let Some(list) = list {
                        self.journal.note_read(list, &reply, began);
                    }
                    let servers = take_servers(&key);
                    if let Some(servers) = servers.filter(|_| reply.as_error().is_none()) {
                        facts::check_read(self.journal.id, *first_reply_at.get_or_insert(clock::now()), began, &servers);
                    }
                    if !self.cluster.is_in_burst() || !unanswered.is_empty() {
                        continue;
                    }
                }
                _ = burst_end.changed() => {}
                () = &mut pause => {}
            }
            let key = list.map_or_else(|| format!("{UNUSED}{}", self.env.random_nonzero()), List::key);
            unanswered.push_back((clock::now(), key.clone()));
            connection.send(&[&["LINDEX", &key, "-1"]]).await?;
            pause = self
                .env
                .timer(process::draw("requests", |random| random.millis(128..=511)));
        }
        Ok(())
    }
}

impl Journal {
    /// Records the reply to a `LINDEX` of the last token of `list`.
    pub(super) fn note_read(&self, list: List, reply: &Value, began: Duration) {
        if reply.as_error().is_some() {
            return;
        }
        if let Some(last) = reply.as_bytes() {
            durable::check(Token::parse(last), "a read");
        }
        self.history
            .lock()
            .note_read(list, reply.as_bytes(), began..clock::now());
    }
}
