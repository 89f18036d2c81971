//! Runs the clients of a *register*: a key that one writer sets, deletes and flushes. One reader reads it, and another one caches it.
//!
//! The writer sends one write at a time, so the register's values have a known order. A write without a reply may still run later. The
//! writer then goes on with a new register in the next database.

use super::clients::{connect, start, think};
use super::{Cluster, Journal, Shared, leak};
use crate::check::durable;
use crate::check::history::Token;
use crate::machine::random::{self, Random};
use crate::machine::{self, clock};
use crate::simulation::fail;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_resp_client::Connection;
use std::ops::Range;
use std::time::Duration;

/// The lists are in the databases before these.
const DATABASES: Range<u32> = 2..16;
const PATIENCE: Duration = Duration::from_secs(4);
/// The proxy does not look for the keys in a transaction of this size.
const LARGE_BYTES: u64 = 70 * 1024;

struct Register {
    db: u32,
    /// Each write's token, and whether the write sets the key. Only the last one may be unanswered.
    writes: Shared<Vec<(Token, bool)>>,
    /// The number of writes that some client knows to have run.
    known: Shared<usize>,
}

impl Register {
    fn new(db: u32) -> &'static Register {
        leak(Register {
            db,
            writes: Shared::default(),
            known: Shared::default(),
        })
    }

    /// Checks the reply to a read that began when `known` writes had run. Returns the failure's text.
    fn check_read(&self, known: usize, reply: &Value) -> Result<(), String> {
        let (writes, seen) = (self.writes.get(), reply.as_bytes().map(Token::parse));
        let last_of = |count: usize| writes[..count].last().copied();
        let shows = |count: &usize| last_of(*count).and_then(|(token, sets)| sets.then_some(token)) == seen;
        let count = (known..=writes.len()).find(shows);
        let count = count.ok_or_else(|| {
            format!(
                "the register of database {} holds {seen:?} after {:?}",
                self.db,
                last_of(known)
            )
        })?;
        if let Some((token, _)) = last_of(count) {
            durable::check(token, "a read");
        }
        self.known.set(count.max(self.known.get()));
        Ok(())
    }
}

/// Starts the writer and the readers of `journal`.
pub(super) fn add(cluster: &'static Cluster, journal: &'static Journal) {
    let current = leak(Shared::new(Register::new(DATABASES.start)));
    let client = |env| Client {
        env,
        cluster,
        journal,
        current,
        // A recovered journal inherits the keys of the former one.
        key: format!("register:{}", journal.id),
        random: random::sequence(("register", journal.name.to_string())),
    };
    start(cluster, "writer", |env| client(env).write());
    start(cluster, "reader", |env| client(env).read(false));
    start(cluster, "cache", |env| client(env).read(true));
}

/// Its methods return `None` when it must connect again.
struct Client {
    env: Env,
    cluster: &'static Cluster,
    journal: &'static Journal,
    current: &'static Shared<&'static Register>,
    key: String,
    random: Random,
}

impl Client {
    async fn connect(&mut self, register: &Register, is_resp3: bool) -> Option<Connection> {
        self.env.sleep(self.random.millis(16..=255)).await;
        let mut connection = connect(&self.env, self.random.pick(&self.journal.cells.get())).await?;
        let (db, version) = (register.db.to_string(), if is_resp3 { "3" } else { "2" });
        // A cell that does not serve leaves the read unanswered, and so costs no register.
        for command in [["HELLO", version], ["SELECT", &db], ["GET", "unused"]] {
            self.call(&mut connection, &[&command])
                .await?
                .reject_error(|_| ())
                .ok()?;
        }
        Some(connection)
    }

    /// Returns the reply to the last command.
    async fn call(&self, connection: &mut Connection, commands: &[&[&str]]) -> Option<Value> {
        let exchange = async {
            connection.send(commands).await.ok()?;
            for _ in 1..commands.len() {
                connection.reply().await.ok()?;
            }
            connection.reply().await.ok()
        };
        self.env.timeout(PATIENCE, exchange).await.ok()?
    }

    async fn write(mut self) {
        for register in DATABASES.map(Register::new) {
            self.current.set(register);
            let mut connection = None;
            while connection.is_none() {
                connection = self.connect(register, false).await;
            }
            while let Some(connection) = &mut connection
                && self.write_once(register, connection).await.is_some()
            {
                think(&self.env, self.cluster, &mut self.random).await;
            }
        }
    }

    async fn write_once(&mut self, register: &Register, connection: &mut Connection) -> Option<()> {
        let token = self.journal.history.lock().begin_write(&[], clock::now());
        let (choice, text) = (self.random.below(24), token.to_string());
        let is_large = choice == 0 && self.cluster.setup.value_bytes_max > LARGE_BYTES;
        let large = "v".repeat(if is_large { LARGE_BYTES as usize } else { 0 });
        let (set, mark): (&[&str], &[&str]) = (&["SET", &self.key, &text], &["SET", "mark", &text]);
        let (commands, sets): (&[&[&str]], _) = match choice {
            0 => (
                &[
                    &["MULTI"],
                    &["SET", "large", &large, "PX", "500"],
                    set,
                    mark,
                    &["EXEC"],
                ],
                true,
            ),
            1 => (&[&["MULTI"], &["FLUSHDB"], mark, &["EXEC"]], false),
            2 => (&[&["MULTI"], &["DEL", &self.key], mark, &["EXEC"]], false),
            _ => (&[set], true),
        };
        register.writes.lock().push((token, sets));
        let (reply, count) = (
            self.call(connection, commands).await?,
            register.writes.lock().len(),
        );
        match reply.as_error() {
            Some(error) if register.known.get() == count => {
                fail(&format!("a refused write ran: {token}: {error}"))
            }
            Some(_) => drop(register.writes.lock().pop()),
            None => {
                durable::check(token, "an acknowledgement");
                register.known.set(count);
            }
        }
        Some(())
    }

    async fn read(mut self, caches: bool) {
        loop {
            self.read_on_one_connection(caches).await;
        }
    }

    async fn read_on_one_connection(&mut self, caches: bool) -> Option<()> {
        let (register, is_resp3) = (self.current.get(), caches || self.random.one_in(2));
        let mut connection = self.connect(register, is_resp3).await?;
        if caches {
            self.call(&mut connection, &[&["CLIENT", "TRACKING", "ON"]])
                .await?
                .reject_error(|_| ())
                .ok()?;
        }
        let mut cached = None;
        while self.current.get().db == register.db {
            // A caching client reads another key. A change that it knows of must have sent its invalidation before that reply.
            let (known, key) = (
                register.known.get(),
                if cached.is_some() { "unused" } else { &self.key },
            );
            let (mut reply, was_cached) = (
                self.call(&mut connection, &[&["GET", key]]).await?,
                cached.is_some(),
            );
            while reply.as_array().is_some() {
                machine::count("a cache gets an invalidation");
                cached = None;
                reply = self.env.timeout(PATIENCE, connection.reply()).await.ok()?.ok()?;
            }
            let reply = reply.reject_error(|_| ()).ok()?;
            if let Some(cached) = &cached {
                register
                    .check_read(known, cached)
                    .unwrap_or_else(|why| fail(&format!("a cache is stale: {why}")));
            } else if !was_cached {
                register
                    .check_read(known, &reply)
                    .unwrap_or_else(|why| fail(&format!("the history is not linearizable: {why}")));
                cached = caches.then_some(reply);
            }
            think(&self.env, self.cluster, &mut self.random).await;
        }
        None
    }
}
