//! Runs the clients, which record each request and its reply in their journal's history.
//!
//! A write pushes a new token to one or two lists, and its reply gives the token's positions. A read asks for the last token of a list.

use super::programs::BUSY_AFTER_MILLIS;
use super::{Cluster, Journal, PROXY_PORT, Stage};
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

const CHANNEL: &str = "tokens";
/// The number of keys that hold the large values.
pub(crate) const VALUE_KEYS: usize = 2;

/// Starts the clients of `journal`, each on its own host. The first also has a subscription.
pub(super) fn add(cluster: &'static Cluster, journal: &'static Journal) {
    for number in 0..cluster.setup.clients {
        let (host, name) = cluster.new_host("client");
        process::start(&name, host, &cluster.new_disk(), |env, _| {
            let new = move || Client {
                env: env.clone(),
                cluster,
                journal,
                random: Random(random::draw(Random::next)),
                db: 0,
                only_reads: number == 1,
            };
            let (client, subscriber) = (new(), (number == 0).then(new));
            Box::pin(async move {
                let _subscriber = subscriber.map(|it| it.env.clone().spawn(it.run(true)));
                tokio::select! {
                    biased;
                    () = cluster.wait_for(Stage::Checks) => {}
                    () = client.run(false) => {}
                }
                Ok(())
            })
        });
    }
}

struct Client {
    env: Env,
    cluster: &'static Cluster,
    journal: &'static Journal,
    random: Random,
    /// The selected database. The proxy gives a client of database 1 a dedicated connection.
    db: u32,
    /// A client that never writes never waits for a commit of its own, so it goes on reading from a cell that is cut off.
    only_reads: bool,
}

/// A request that waits for its replies.
enum Request {
    /// The last of `replies` replies holds the positions.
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
    async fn run(mut self, subscribes: bool) {
        loop {
            let _any_end = match self.connect().await {
                Some(connection) if subscribes => self.listen(connection).await,
                Some(connection) => self.send_requests(connection).await,
                None => Ok(()),
            };
            self.env.sleep(self.random.millis(16..=255)).await;
        }
    }

    async fn connect(&mut self) -> Option<Connection> {
        let cell = self.random.pick(&self.journal.cells.get());
        let address = format!("{}:{PROXY_PORT}", cell.host.ip());
        let connected = self
            .env
            .timeout(Duration::from_millis(500), self.env.net().connect(&address));
        let conn = connected.await.ok()?.ok()?;
        (cell.strangers.get() == 0).then(|| Connection::new(conn, 4096))
    }

    async fn listen(&mut self, mut connection: Connection) -> Result<(), Error> {
        connection.send(&[&["SUBSCRIBE", CHANNEL]]).await?;
        loop {
            let push = self
                .env
                .timeout(Duration::from_secs(5), connection.reply())
                .await??;
            match push.as_array() {
                Some([_, _, Value::Bulk(token)]) => self.journal.history.lock().note_message(token),
                Some(_) => {}
                None => return Ok(()),
            }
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
            // Some requests come in bursts.
            let longest = if self.random.one_in(3) {
                1
            } else {
                self.cluster.setup.think_millis
            };
            env.sleep(Duration::from_millis(self.random.within(0..=longest)))
                .await;
        }
        Ok(())
    }

    fn next_request(&mut self, output: &mut BytesMut) -> Request {
        let first = self.random.below(LISTS_PER_DB);
        let (one, other) = (List(self.db, first), List(self.db, (first + 1) % LISTS_PER_DB));
        let mut send = |command: &[&str]| encode(command, output);
        let begin = |lists: &[List]| self.journal.history.lock().begin_write(lists, clock::now());
        let choice = if self.only_reads {
            0
        } else {
            self.random.below(100)
        };
        match choice {
            0..35 => {
                send(&["LINDEX", &one.key(), "-1"]);
                Request::Read {
                    list: one,
                    began: clock::now(),
                }
            }
            35..43 => {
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
            43..60 => {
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
        let len = self.random.scaled(1..=self.cluster.setup.value_bytes_max) as usize;
        let mut value = format!("{:x}", self.random.next()).repeat(len / 8 + 1);
        value.truncate(len);
        (format!("value:{}", self.random.below(VALUE_KEYS)), value)
    }

    async fn receive(&self, connection: &mut Connection, request: Request) -> Result<(), Error> {
        let mut reply = connection.reply().await?;
        match request {
            Request::Other => {}
            Request::Read { .. } if reply.as_error().is_some() => {}
            Request::Read { list, began } => {
                self.journal
                    .history
                    .lock()
                    .note_read(list, reply.as_bytes(), began..clock::now());
            }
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
                if reply.as_error().is_some_and(|error| error.contains("BUSY")) {
                    machine::count("a client gets -BUSY");
                }
                self.journal.history.lock().end_write(token, outcome);
            }
        }
        Ok(())
    }
}
