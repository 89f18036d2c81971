//! Runs the clients, which record each request and its reply in their journal's history.
//!
//! A write pushes a new token to one or two lists, and its reply gives the token's positions. A read asks for the last token of a list.
//! The clients also pass jobs through a queue, and send commands that the proxy answers itself.

use super::programs::BUSY_AFTER_MILLIS;
use super::readers::Reader;
use super::service::Service;
use super::standby_clients::{self, Keys};
use super::users::{UserAdmin, create_users_during_faults};
use super::{Cell, Cluster, Journal, PROXY_PORT, Stage, front, register, restores, sentinel};
use crate::check::history::{LISTS_PER_DB, List, Outcome, Token};
use crate::check::{durable, facts};
use crate::machine::memory;
use crate::machine::random::{self, Random};
use crate::machine::{self, clock, process};
use crate::simulation::fail;
use bytes::BytesMut;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_resp::stream::encode_command;
use redoubt_resp_client::{Connection, Error};
use redoubt_server_model::{BUSY_SCRIPT, SPIN_SCRIPT};
use std::time::Duration;

pub(crate) const CHANNEL: &str = "tokens";
/// The number of keys that hold the large values.
const VALUE_KEYS: usize = 2;
pub(crate) const QUEUE: &str = "queue";
/// A flood is one pipeline of this many writes. It is more than twice what the proxy forwards between two barriers.
const FLOOD_WRITES: usize = 160;
const FLOOD_VALUE_BYTES: usize = 60 * 1024;
const UNREAD_REPLIES: usize = 800;

/// Starts the clients of `journal`, each on its own host. Each cell gets a reader, and the first cell also gets a subscriber.
pub(super) fn add(cluster: &'static Cluster, journal: &'static Journal, front: Option<&'static Service>) {
    for _ in 0..cluster.setup.clients {
        let random = random::sequence(("client", journal.name.to_string()));
        start(cluster, "client", |env| {
            Client {
                env,
                cluster,
                journal,
                front,
                random,
                db: 0,
            }
            .run()
        });
    }
    if cluster.setup.has_users {
        let random = random::sequence(("users", journal.name.to_string()));
        start(cluster, "users", |env| UserAdmin::new(env, journal, random).run());
        start(cluster, "users", |env| async move {
            loop {
                env.sleep(Duration::from_millis(500)).await;
                create_users_during_faults(&env, cluster, journal).await;
            }
        });
    }
    if cluster.setup.extras.has_register {
        register::add(cluster, journal);
    }
    if cluster.setup.extras.has_restores {
        restores::add(cluster, journal);
    }
    if cluster.setup.extras.has_flood {
        start(cluster, "flood", |env| async move {
            while flood(&env, cluster, journal).await.is_none() {}
        });
        start(cluster, "stalled", |env| async move {
            while stop_reading(&env, journal).await.is_none() {}
        });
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

pub(crate) async fn connect_to(env: &Env, cell: &Cell, port: u16) -> Option<Connection> {
    let address = format!("{}:{port}", cell.host.ip());
    let connected = env.timeout(Duration::from_millis(500), env.net().connect(&address));
    let conn = connected.await.ok()?.ok()?;
    (cell.strangers.get() == 0).then(|| Connection::new(conn, 4096))
}

/// Pauses between two requests, but not during a burst.
pub(super) async fn think(env: &Env, cluster: &Cluster, random: &mut Random) {
    let mut burst_end = cluster.burst_end.subscribe();
    if !cluster.is_in_burst() {
        let pause = Duration::from_millis(random.within(0..=cluster.setup.think_millis));
        let _no_burst = env.timeout(pause, burst_end.changed()).await;
    }
}

/// Sends a flood just after the next fault has begun. Returns `None` unless all of it is answered.
async fn flood(env: &Env, cluster: &Cluster, journal: &Journal) -> Option<()> {
    env.sleep(Duration::from_secs(2)).await;
    let mut connection = connect(env, journal.serving_cell()?).await?;
    cluster.burst_end.subscribe().changed().await.ok()?;
    env.sleep(6 * cluster.setup.commit_time()).await;
    let value = "v".repeat(FLOOD_VALUE_BYTES);
    connection
        .send(&[&["SET", "flood", &value, "PX", "500"][..]; FLOOD_WRITES])
        .await
        .ok()?;
    for _ in 0..FLOOD_WRITES {
        connection.reply().await.ok()?;
    }
    machine::count("a flood is answered");
    Some(())
}

/// Asks for many large values, and reads none. The proxy must leave most of them in the server. Returns `None` if a fault has interfered.
async fn stop_reading(env: &Env, journal: &Journal) -> Option<()> {
    env.sleep(Duration::from_secs(1)).await;
    let (cell, grant) = (journal.serving_cell()?, facts::newest_grant(journal.id));
    let (mut connection, pid) = (connect(env, cell).await?, cell.proxy.pid()?);
    let value = "v".repeat(FLOOD_VALUE_BYTES);
    let stored = env
        .timeout(
            Duration::from_secs(1),
            connection.call(&["SET", "unread", &value, "PX", "1000"]),
        )
        .await;
    stored.ok()?.ok()?.reject_error(|_| ()).ok()?;
    let before = memory::used_by(pid);
    connection
        .send(&[&["GET", "unread"][..]; UNREAD_REPLIES])
        .await
        .ok()?;
    env.sleep(Duration::from_secs(1)).await;
    let growth = memory::used_by(pid).saturating_sub(before);
    if growth > (UNREAD_REPLIES * FLOOD_VALUE_BYTES / 2) as u64 {
        // A drain may read the replies. A further command then gets no reply, or gets it from the master of a later epoch.
        connection.send(&[&["PING"]]).await.ok()?;
        for _ in 0..=UNREAD_REPLIES {
            connection.reply().await.ok()?;
        }
        (facts::newest_grant(journal.id) == grant).then_some(())?;
        fail(&format!(
            "unread replies fill a proxy: {} has grown by {growth} bytes",
            cell.proxy.name
        ));
    }
    machine::count("a client stops reading");
    Some(())
}

struct Client {
    env: Env,
    cluster: &'static Cluster,
    journal: &'static Journal,
    front: Option<&'static Service>,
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
    /// The write has no position in a list.
    Unlisted(Token),
    /// `WATCH`, `LLEN`, a pause, and a transaction that pushes the token.
    WatchedWrite(Token),
    Pop,
    Wait,
    OwnUser,
    /// A command that the proxy refuses, and then an `ECHO`.
    Forbidden,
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
            let mut cell = self.random.pick(&self.journal.cells.get());
            if self.cluster.setup.extras.has_sentinel && self.random.one_in(2) {
                cell = sentinel::master_named_by(&self.env, self.journal, cell)
                    .await
                    .unwrap_or(cell);
            }
            let connection = match self.front.filter(|_| self.random.one_in(2)) {
                Some(front) => front::connect(&self.env, front).await,
                None => connect(&self.env, cell).await,
            };
            if let Some(connection) = connection {
                let _any_end = self.send_requests(connection).await;
            }
            self.env.sleep(self.random.millis(16..=255)).await;
        }
    }

    /// Sends pipelines of requests, until an error or a timeout.
    async fn send_requests(&mut self, mut connection: Connection) -> Result<(), Error> {
        // Once the faults end, a client soon leaves a cell that does not answer.
        let longest = match *self.cluster.stage.borrow() {
            Stage::Faults => 16_000,
            _ => 3000 + 2 * self.cluster.monitor.first_write_delay().as_millis() as u64,
        };
        let (env, patience) = (self.env.clone(), self.random.millis(256..=longest));
        if self.random.one_in(4) {
            env.timeout(patience, connection.call(&["HELLO", "3"])).await??;
        }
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
            think(&env, self.cluster, &mut self.random).await;
        }
        Ok(())
    }

    fn next_request(&mut self, output: &mut BytesMut) -> Request {
        let first = self.random.below(LISTS_PER_DB);
        let (one, other) = (List(self.db, first), List(self.db, (first + 1) % LISTS_PER_DB));
        let mut send = |command: &[&str]| encode(command, output);
        let begin = |lists: &[List]| self.journal.history.lock().begin_write(lists, clock::now());
        match self.random.below(118) {
            0..20 => {
                send(&["LINDEX", &one.key(), "-1"]);
                Request::Read {
                    list: one,
                    began: clock::now(),
                }
            }
            20..30 => {
                let (token, (key, value)) = (begin(&[]), self.key_and_value());
                // The journal may cut the value inside one of the two tokens.
                let value = format!("{value}{token}\r{token}");
                send(&[
                    "SET",
                    &key,
                    &value,
                    "PX",
                    &self.random.scaled(1..=20_000).to_string(),
                ]);
                Request::Unlisted(token)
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
            100..104 => {
                let token = begin(&[one]);
                send(&["WATCH", &one.key()]);
                send(&["LLEN", &one.key()]);
                // Other clients may write meanwhile.
                send(&["BLPOP", "unused", "0.01"]);
                send(&["MULTI"]);
                send(&["RPUSH", &one.key(), &token.to_string()]);
                send(&["EXEC"]);
                Request::WatchedWrite(token)
            }
            104..109 => {
                let token = begin(&[]);
                send(&["RPUSH", QUEUE, &token.to_string()]);
                Request::Unlisted(token)
            }
            109..113 => {
                send(&["BLPOP", QUEUE, "0.2"]);
                Request::Pop
            }
            113..115 => {
                send(&["WAIT", "1", "1"]);
                Request::Wait
            }
            116 => {
                send(&["ACL", "WHOAMI"]);
                Request::OwnUser
            }
            117 => {
                let token = begin(&[]);
                send(&["EVAL", BUSY_SCRIPT, "1", QUEUE, &token.to_string()]);
                Request::Unlisted(token)
            }
            115 => {
                send(&["REPLICAOF", "NO", "ONE"]);
                send(&["ECHO", "after"]);
                Request::Forbidden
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
        let count = match request {
            Request::Write { replies, .. } => replies,
            Request::WatchedWrite(_) => 6,
            Request::Forbidden => 2,
            _ => 1,
        };
        let mut replies = Vec::new();
        for _ in 0..count {
            replies.push(connection.reply().await?);
            if matches!(
                (&request, &replies[0]),
                (Request::Forbidden, Value::Simple(_) | Value::Bulk(_))
            ) {
                fail(&format!("a reply is wrong: REPLICAOF returns {replies:?}"));
            }
        }
        if replies
            .iter()
            .filter_map(Value::as_error)
            .any(|error| error.contains("BUSY"))
        {
            machine::count("a client gets -BUSY");
        }
        match (request, &replies[..]) {
            (Request::Read { list, began }, [reply]) => self.journal.note_read(list, reply, began),
            (Request::Unlisted(token), [Value::Error(error)]) if *error == format!("BUSY {token}") => {
                self.acknowledge(token, [])
            }
            (Request::OwnUser, [user]) if user.as_error().is_some() || user.as_str() == Some("default") => {}
            (
                Request::Write { token, .. } | Request::Unlisted(token) | Request::WatchedWrite(token),
                [.., Value::Error(error)],
            ) => {
                self.end_write(
                    token,
                    Outcome::Refused(String::from_utf8_lossy(error).into_owned()),
                );
            }
            (Request::WatchedWrite(token), [.., Value::Null]) => {
                machine::count("a watched key has changed");
                self.end_write(token, Outcome::Refused("the watched key has changed".to_owned()));
            }
            (Request::WatchedWrite(_), [Value::Simple(_), Value::Int(before), .., Value::Array(after)])
                if after[..] != [Value::Int(before + 1)] =>
            {
                fail(&format!("a watched key changes unnoticed: {replies:?}"));
            }
            (Request::WatchedWrite(token), [.., Value::Array(position)]) => self.acknowledge(token, position),
            (Request::Write { token, .. }, [.., Value::Array(all)]) => {
                self.acknowledge(token, all.first().into_iter().chain(all.last()))
            }
            (Request::Write { token, .. }, [.., position]) => self.acknowledge(token, [position]),
            (Request::Unlisted(token), _) => self.acknowledge(token, []),
            (Request::Pop, [Value::Array(popped)]) => {
                let job = Token::parse(popped.last().and_then(Value::as_bytes).unwrap_or_default());
                durable::check(job, "a job");
                self.journal
                    .history
                    .lock()
                    .note_job(job)
                    .unwrap_or_else(|message| fail(&message));
                machine::count("a job is delivered");
            }
            (Request::Wait, [Value::Error(error)]) if !error.starts_with(b"ERR") => {}
            (Request::Wait, [Value::Int(1)]) | (Request::Pop, [Value::Null | Value::Error(_)]) => {}
            (Request::Forbidden, [_, echo])
                if echo.as_error().is_some() || echo.as_str() == Some("after") => {}
            _ => fail(&format!("a reply is wrong: {replies:?}")),
        }
        Ok(())
    }

    fn acknowledge<'a>(&self, token: Token, positions: impl IntoIterator<Item = &'a Value>) {
        durable::check(token, "an acknowledgement");
        let positions = positions
            .into_iter()
            .map(|it| it.as_int().unwrap_or(0) as usize)
            .collect();
        self.end_write(
            token,
            Outcome::Acknowledged {
                at: clock::now(),
                positions,
            },
        );
    }

    fn end_write(&self, token: Token, outcome: Outcome) {
        self.journal.history.lock().end_write(token, outcome);
    }
}
