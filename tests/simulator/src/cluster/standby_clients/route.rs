//! Sends one client's requests to the master or to a standby, and follows its keys from shard to shard.

use crate::check::history::{History, List, Outcome, Token};
use crate::check::{durable, facts};
use crate::cluster::clients::connect_to;
use crate::cluster::{Cell, Cluster, Journal, PROXY_PORT, STALE_READS_PORT, Shared};
use crate::machine::{clock, process};
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_resp_client::Connection;
use std::ops::Range;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(6);

/// The keys of one journal, or of one slot.
pub(crate) struct Keys {
    /// The journals that may own the keys.
    pub(crate) journals: Vec<&'static Journal>,
    pub(crate) history: &'static Shared<History>,
    /// The slot's hash tag in braces. It is empty without shards.
    pub(crate) prefix: String,
}

impl Keys {
    pub(super) fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

/// A connection that is opened again after each error.
pub(super) struct Route {
    env: Env,
    cluster: &'static Cluster,
    keys: &'static Keys,
    /// The journal that owns the keys, as far as the client knows.
    journal: &'static Journal,
    /// The number of the standby, or `None` for the master. The master stands in if the journal has no standby.
    standby: Option<usize>,
    list: List,
    connection: Option<Connection>,
}

impl Route {
    pub(super) fn new(
        env: &Env,
        cluster: &'static Cluster,
        keys: &'static Keys,
        standby: Option<usize>,
        db: u32,
    ) -> Route {
        Route {
            env: env.clone(),
            cluster,
            keys,
            journal: keys.journals[0],
            standby,
            list: List(db, 1),
            connection: None,
        }
    }

    /// Reads the list's last token `count` times in one pipeline, and records the replies. In a shard, some pipelines are a
    /// transaction.
    pub(super) async fn read_list(&mut self, count: usize) -> Option<()> {
        let key = self.keys.key(&self.list.key());
        let read: &[&str] = &["LINDEX", &key, "-1"];
        let mut commands = vec![read; count];
        let is_transaction =
            self.cluster.setup.is_sharded && process::draw("requests", |random| random.one_in(8));
        if is_transaction {
            commands.insert(0, &["MULTI"]);
            commands.push(&["EXEC"]);
        }
        let (mut replies, during) = self.call_all(&commands).await?;
        if is_transaction {
            replies = replies.pop()?.as_array()?.to_vec();
        }
        let answered = replies.iter().filter(|reply| reply.as_error().is_none());
        let lasts = Vec::from_iter(answered.map(Value::as_bytes));
        for last in lasts.iter().flatten() {
            durable::check(Token::parse(last), "a read");
        }
        self.keys.history.lock().note_reads(self.list, &lasts, during);
        Some(())
    }

    /// Pushes a new token to the list. Returns `None` unless the write is acknowledged.
    pub(super) async fn push(&mut self) -> Option<()> {
        let (history, key) = (self.keys.history, self.keys.key(&self.list.key()));
        let token = history.lock().begin_write(&[self.list], clock::now());
        let (reply, during) = self.call(&["RPUSH", &key, &token.to_string()]).await?;
        durable::check(token, "an acknowledgement");
        let (at, positions) = (during.end, vec![reply.as_int().unwrap_or(0) as usize]);
        history
            .lock()
            .end_write(token, Outcome::Acknowledged { at, positions });
        Some(())
    }

    /// Returns the reply and the time that it took, unless the reply is an error.
    pub(super) async fn call(&mut self, command: &[&str]) -> Option<(Value, Range<Duration>)> {
        let (mut replies, during) = self.call_all(&[command]).await?;
        let reply = replies.pop().filter(|reply| reply.as_error().is_none())?;
        Some((reply, during))
    }

    async fn call_all(&mut self, commands: &[&[&str]]) -> Option<(Vec<Value>, Range<Duration>)> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let (began, mut replies) = (clock::now(), Vec::new());
        let exchange = async {
            connection.send(commands).await.ok()?;
            for _ in commands {
                replies.push(connection.reply().await.ok()?);
            }
            Some(())
        };
        self.env.timeout(PATIENCE, exchange).await.ok()??;
        if let Some(error) = replies.iter().find_map(Value::as_error) {
            let mut journals = self.keys.journals.iter().copied();
            let owner = journals.find(|it| it.cells.get().iter().any(|cell| cell.is_named_by(error)));
            self.journal = owner.unwrap_or(self.journal);
        } else if !process::draw("requests", |random| random.one_in(64)) {
            self.connection = Some(connection);
        }
        Some((replies, began..clock::now()))
    }

    async fn connect(&mut self) -> Option<Connection> {
        self.env
            .sleep(process::draw("requests", |random| random.millis(4..=63)))
            .await;
        let db = self.list.0.to_string();
        let (port, first_command) = match (self.standby, self.cluster.setup.is_sharded) {
            (None, _) => (PROXY_PORT, Vec::new()),
            (Some(_), true) => (PROXY_PORT, vec!["READONLY"]),
            (Some(_), false) => (STALE_READS_PORT, vec!["SELECT", db.as_str()]),
        };
        let cell = self.cell();
        let mut connection = connect_to(&self.env, cell, port).await?;
        if !first_command.is_empty() {
            let reply = self.env.timeout(PATIENCE, connection.call(&first_command)).await;
            if reply.ok()?.ok()?.as_error().is_some() {
                return None;
            }
        }
        Some(connection)
    }

    fn cell(&self) -> &'static Cell {
        let (mut cells, grant) = (self.journal.cells.get(), facts::newest_grant(self.journal.id));
        let serving = grant.and_then(|(_, name)| cells.iter().position(|cell| cell.name == name));
        let serving = cells.remove(serving.unwrap_or(0));
        match self.standby {
            Some(number) if !cells.is_empty() => cells[number % cells.len()],
            _ => serving,
        }
    }
}
