//! Runs the clients, which record each request and its reply in their journal's history.
//!
//! A write pushes a new token to one or two lists, and its reply gives the token's positions. A read asks for the last token of a list.

use super::programs::BUSY_AFTER_MILLIS;
use super::readers::Reader;
use super::standby_clients::{self, Keys};
use super::users::UserAdmin;
use super::{Cell, Cluster, Journal, PROXY_PORT, Stage};
use crate::check::durable;
use crate::check::history::{LISTS_PER_DB, List, Outcome, Token};
use crate::machine::random::{self, Random};
use crate::machine::{self, clock, process};
use bytes::BytesMut;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_resp::stream::encode_command;
use redoubt_resp_client::{Connection, Error};
use redoubt_server_model::SPIN_SCRIPT;
use std::time::Duration;

pub(crate) const CHANNEL: &str = "tokens";
/// The number of keys that hold the large values.
const VALUE_KEYS: usize = 2;

/// Starts the clients of `journal`, each on its own host. Each cell gets a reader, and the first cell also gets a subscriber.
pub(super) fn add(cluster: &'static Cluster, journal: &'static Journal) {
    for _ in 0..cluster.setup.clients {
        let random = Random(random::draw(Random::next));
        start(cluster, "client", |env| {
            Client {
                env,
                cluster,
                journal,
                random,
                db: 0,
            }
            .run()
        });
    }
    if cluster.setup.has_users {
        let random = Random(random::draw(Random::next));
        start(cluster, "users", |env| UserAdmin::new(env, journal, random).run());
    }
    let cells = journal.cells.get();
    let readers = cells.iter().map(|cell| (*cell, false));
    for (cell, subscribes) in readers.chain(cells.first().map(|cell| (*cell, true))) {
        start(cluster, "reader", |env| {
            Reader {
                env,
                cluster,
                journal,
                cell,
            }
            .run(subscribes)
        });
    }
    if cluster.setup.standbys.have_clients {
        let keys = Keys {
            journals: vec![journal],
            history: &journal.history,
            prefix: String::new(),
        };
        standby_clients::add(cluster, keys);
    }
}

/// Runs a client on a new host, until the checks begin.
pub(crate) fn start<F: Future<Output = ()> + Send + 'static>(
    cluster: &'static Cluster,
    prefix: &str,
    run: impl FnOnce(Env) -> F,
) {
    let (host, name) = cluster.new_host(prefix);
    process::start(&name, host, &cluster.new_disk(), |env, _| {
        let running = run(env);
        Box::pin(async move {
            tokio::select! {
                biased;
                () = cluster.wait_for(Stage::Checks) => {}
                () = running => {}
            }
            Ok(())
        })
    });
}

pub(crate) async fn connect(env: &Env, cell: &Cell) -> Option<Connection> {
    connect_to(env, cell, PROXY_PORT).await
}

pub(super) async fn connect_to(env: &Env, cell: &Cell, port: u16) -> Option<Connection> {
    let address = format!("{}:{port}", cell.host.ip());
    let connected = env.timeout(Duration::from_millis(500), env.net().connect(&address));
    let conn = connected.await.ok()?.ok()?;
    (cell.strangers.get() == 0).then(|| Connection::new(conn, 4096))
}

struct Client {
    env: Env,
    cluster: &'static Cluster,
    journal: &'static Journal,
    random: Random,
    /// The selected database. The proxy serves a client of database 1 on a dedicated connection at first, and later in a group.
    db: u32,
}

/// A request that waits for its replies.
enum Request {
    /// The write gets `replies` replies. The last reply holds the token's positions.
    Write {
        token: Token,
        replies: usize,
    },
    Read {
        list: List,
        began: Duration,
    },
    /// The reply does not matter.
    Other,
}

fn encode(command: &[&str], output: &mut BytesMut) {
    encode_command(
        &Vec::from_iter(command.iter().map(|word| word.as_bytes())),
        output,
    );
}

impl Client {
    async fn run(mut self) {
        loop {
            let cell = self.random.pick(&self.journal.cells.get());
            if let Some(connection) = connect(&self.env, cell).await {
                let _any_end = self.send_requests(connection).await;
            }
            self.env.sleep(self.random.millis(16..=255)).await;
        }
    }

    /// Sends pipelines of requests, until an error or a timeout.
    async fn send_requests(&mut self, mut connection: Connection) -> Result<(), Error> {
        // Once the faults end, a client soon leaves a cell that does not answer.
        let longest = if *self.cluster.stage.borrow() == Stage::Faults {
            16_000
        } else {
            3000
        };
        let (env, patience) = (self.env.clone(), self.random.millis(256..=longest));
        self.db = u32::from(self.random.one_in(4));
        if self.db > 0
            && env
                .timeout(patience, connection.call(&["SELECT", "1"]))
                .await??
                .as_error()
                .is_some()
        {
            return Ok(());
        }
        while !self.random.one_in(100) {
            let mut output = BytesMut::new();
            let depth = self.random.pick(&[1, 1, 1, 2, 4]);
            let requests: Vec<_> = (0..depth).map(|_| self.next_request(&mut output)).collect();
            env.timeout(patience, connection.write(&output)).await??;
            for request in requests {
                env.timeout(patience, self.receive(&mut connection, request))
                    .await??;
            }
            self.think().await;
        }
        Ok(())
    }

    /// Pauses between two requests, but not during a burst.
    async fn think(&mut self) {
        let mut burst_end = self.cluster.burst_end.subscribe();
        if !self.cluster.is_in_burst() {
            let pause = Duration::from_millis(self.random.within(0..=self.cluster.setup.think_millis));
            let _no_burst = self.env.timeout(pause, burst_end.changed()).await;
        }
    }

    fn next_request(&mut self, output: &mut BytesMut) -> Request {
        let first = self.random.below(LISTS_PER_DB);
        let (one, other) = (List(self.db, first), List(self.db, (first + 1) % LISTS_PER_DB));
        let mut send = |command: &[&str]| encode(command, output);
        let begin = |lists: &[List]| self.journal.history.lock().begin_write(lists, clock::now());
        match self.random.below(100) {
            0..20 => {
                send(&["LINDEX", &one.key(), "-1"]);
                Request::Read {
                    list: one,
                    began: clock::now(),
                }
            }
            20..30 => {
                let (key, value) = self.key_and_value();
                send(&[
                    "SET",
                    &key,
                    &value,
                    "PX",
                    &self.random.scaled(1..=20_000).to_string(),
                ]);
                Request::Other
            }
            30..60 => {
                let (token, (key, value)) = (begin(&[one, other]), self.key_and_value());
                let text = token.to_string();
                send(&["MULTI"]);
                send(&["RPUSH", &one.key(), &text]);
                send(&["SET", &key, &value]);
                send(&["PUBLISH", CHANNEL, &text]);
                send(&["RPUSH", &other.key(), &text]);
                send(&["EXEC"]);
                Request::Write { token, replies: 6 }
            }
            60..62 if self.cluster.setup.has_scripts => {
                let (token, millis) = (
                    begin(&[one, other]),
                    self.random.scaled(1..=4 * BUSY_AFTER_MILLIS),
                );
                let text = token.to_string();
                send(&[
                    "EVAL",
                    SPIN_SCRIPT,
                    "2",
                    &one.key(),
                    &other.key(),
                    &millis.to_string(),
                    &text,
                    &text,
                ]);
                Request::Write { token, replies: 1 }
            }
            _ => {
                let token = begin(&[one]);
                send(&["RPUSH", &one.key(), &token.to_string()]);
                Request::Write { token, replies: 1 }
            }
        }
    }

    fn key_and_value(&mut self) -> (String, String) {
        let longest = self.cluster.setup.value_bytes_max;
        let len = match self.random.one_in(if self.cluster.is_in_burst() { 2 } else { 8 }) {
            true => self.random.within(1..=longest),
            false => self.random.scaled(1..=longest),
        } as usize;
        let mut value = format!("{:x}", self.random.next()).repeat(len / 8 + 1);
        value.truncate(len);
        (format!("value:{}", self.random.below(VALUE_KEYS)), value)
    }

    async fn receive(&self, connection: &mut Connection, request: Request) -> Result<(), Error> {
        let mut reply = connection.reply().await?;
        match request {
            Request::Other => {}
            Request::Read { list, began } => self.journal.note_read(list, &reply, began),
            Request::Write { token, replies } => {
                for _ in 1..replies {
                    reply = connection.reply().await?;
                }
                let positions = match &reply {
                    Value::Array(replies) => {
                        [replies.first(), replies.last()].into_iter().flatten().collect()
                    }
                    single => vec![single],
                };
                let outcome = match reply.as_error() {
                    Some(error) => Outcome::Refused(error.to_owned()),
                    None => Outcome::Acknowledged {
                        at: clock::now(),
                        positions: positions
                            .into_iter()
                            .map(|it| it.as_int().unwrap_or(0) as usize)
                            .collect(),
                    },
                };
                match reply.as_error() {
                    Some(error) if error.contains("BUSY") => machine::count("a client gets -BUSY"),
                    Some(_) => {}
                    None => durable::check(token, "an acknowledgement"),
                }
                self.journal.history.lock().end_write(token, outcome);
            }
        }
        Ok(())
    }
}
