//! Runs *steady* clients, which never reconnect and never resend. Each has a login, a database, a name and a list of its own. So it knows
//! every reply in advance, and notices a command that ran twice, a reply out of order, and state that was lost.

use super::Cluster;
use crate::machine::random::Random;
use crate::simulation::fail;
use redoubt_resp::reply::Value;
use redoubt_resp_client::Connection;
use redoubt_server_model::SPIN_SCRIPT;
use std::collections::BTreeSet;

pub(crate) const USER: &str = "steady";
pub(crate) const PASSWORD: &str = "steady-secret";
pub(crate) const DB: &str = "2";
/// The keys `scanned:0` and so on exist in [`DB`], and no key is added while a client scans.
pub(crate) const SCANNED_KEYS: usize = 12;

/// The commands that a client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Habit {
    Pipelines,
    /// It sends each command of a transaction alone. One of them is a script's hash.
    Transacts,
    /// It changes a key that it watches, so its transaction must never run.
    Watches,
    Blocks,
    Reads,
    Scans,
    /// It sends nothing until the end.
    Idles,
}

impl Habit {
    pub(crate) const ALL: [Habit; 7] = [
        Habit::Pipelines,
        Habit::Transacts,
        Habit::Watches,
        Habit::Blocks,
        Habit::Reads,
        Habit::Scans,
        Habit::Idles,
    ];
}

pub(crate) struct SteadyClient {
    cluster: &'static Cluster,
    connection: Connection,
    pub(crate) habit: Habit,
    name: String,
    random: Random,
    length: i64,
    sha: String,
    /// Whether one of the unanswered commands may write.
    is_writing: bool,
}

fn show(reply: &Value) -> String {
    match reply {
        Value::Array(items) => Vec::from_iter(items.iter().map(show)).join(" "),
        Value::Int(number) => number.to_string(),
        Value::Null => "nil".to_owned(),
        other => other.as_str().map_or_else(|| format!("{other:?}"), str::to_owned),
    }
}

impl SteadyClient {
    /// Returns `None` if the cluster does not serve the client yet.
    pub(crate) async fn greet(
        cluster: &'static Cluster,
        mut connection: Connection,
        (habit, name): (Habit, String),
        mut random: Random,
    ) -> Option<Self> {
        let version = random.pick(&["2", "3"]);
        let mut sha = String::new();
        for command in [
            &["HELLO", version, "AUTH", USER, PASSWORD, "SETNAME", &name][..],
            &["SELECT", DB],
            &["DEL", &name],
            &["SCRIPT", "LOAD", SPIN_SCRIPT],
        ] {
            if command[0] != "SCRIPT" || habit == Habit::Transacts {
                sha = show(&connection.call(command).await.ok()?.reject_error(|_| ()).ok()?);
            }
        }
        Some(SteadyClient {
            cluster,
            connection,
            habit,
            name,
            random,
            length: 0,
            sha,
            is_writing: false,
        })
    }

    /// Whether a crash must close this client, because its command may have run or its reply was cut.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_writing || !self.connection.input.is_empty()
    }

    /// Repeats the client's habit until `is_over`, and then checks its state. Returns `None` when the connection closes.
    pub(crate) async fn run(&mut self, is_over: impl Fn() -> bool) -> Option<()> {
        let list = self.name.clone();
        let push = format!("RPUSH {list} x");
        while !is_over() {
            match self.habit {
                Habit::Pipelines => {
                    let pushes = (0..self.random.within(1..=4)).map(|_| (push.clone(), self.grow()));
                    let pushes = Vec::from_iter(pushes);
                    self.expect(&pushes, true).await?;
                }
                Habit::Transacts => {
                    self.expect(&[("MULTI", "OK")], false).await?;
                    self.expect(&[(&push, "QUEUED")], false).await?;
                    let script = format!("EVALSHA {} 2 {list} {list} 0  x", self.sha);
                    self.expect(&[(script, "QUEUED")], false).await?;
                    let lengths = format!("{} 0 {}", self.grow(), self.grow());
                    self.expect(&[("EXEC", lengths)], true).await?;
                }
                Habit::Watches => {
                    self.expect(&[(format!("WATCH {list}"), "OK")], false).await?;
                    let length = self.grow();
                    self.expect(&[(&push, length)], true).await?;
                    self.expect(&[("MULTI", "OK")], false).await?;
                    self.expect(&[(&push[..], "QUEUED"), ("EXEC", "nil")], true)
                        .await?;
                }
                Habit::Blocks => {
                    let commands = [
                        ("BLPOP unused 0.3".to_owned(), "nil".to_owned()),
                        (push.clone(), self.grow()),
                    ];
                    self.expect(&commands, true).await?;
                }
                Habit::Reads => {
                    let word = self.random.next().to_string();
                    let commands = [
                        (format!("ECHO {word}"), word),
                        ("GET scanned:0".to_owned(), "x".to_owned()),
                    ];
                    self.expect(&commands, false).await?;
                }
                Habit::Scans => self.scan().await?,
                Habit::Idles => self.pause().await,
            }
        }
        let state = [
            ("ACL WHOAMI".to_owned(), USER.to_owned()),
            ("CLIENT GETNAME".to_owned(), list.clone()),
            (format!("LLEN {list}"), self.length.to_string()),
            ("GET scanned:0".to_owned(), "x".to_owned()),
        ];
        self.expect(&state, false).await
    }

    /// Returns the list's length after the next push.
    fn grow(&mut self) -> String {
        self.length += 1;
        self.length.to_string()
    }

    async fn pause(&mut self) {
        self.cluster.env.sleep(self.random.millis(8..=127)).await;
    }

    /// Sends a pipeline, and compares each reply with the text beside its command.
    async fn expect(
        &mut self,
        commands: &[(impl AsRef<str>, impl AsRef<str>)],
        may_write: bool,
    ) -> Option<()> {
        let words = Vec::from_iter(
            commands
                .iter()
                .map(|(line, _)| Vec::from_iter(line.as_ref().split(' '))),
        );
        // The proxy has closed the client before these commands, if the write fails.
        self.is_writing = may_write;
        self.connection
            .send(&Vec::from_iter(words.iter().map(Vec::as_slice)))
            .await
            .ok()?;
        for (line, expected) in commands {
            let (line, expected) = (line.as_ref(), expected.as_ref());
            let reply = show(&self.connection.reply().await.ok()?);
            if reply != expected {
                fail(&format!(
                    "a kept client gets a wrong reply: {line} returns {reply}, not {expected}"
                ));
            }
        }
        self.is_writing = false;
        self.pause().await;
        Some(())
    }

    async fn scan(&mut self) -> Option<()> {
        let (mut cursor, mut found) = ("0".to_owned(), BTreeSet::new());
        loop {
            // No list of proven reads has `SCAN`.
            self.is_writing = true;
            let reply = self
                .connection
                .call(&["SCAN", &cursor, "MATCH", "scanned:*", "COUNT", "2"])
                .await;
            let reply = show(&reply.ok()?);
            self.is_writing = false;
            let mut words = reply.split_whitespace().map(str::to_owned);
            cursor = words.next()?;
            found.extend(words);
            if cursor == "0" && found.len() != SCANNED_KEYS {
                fail(&format!("a scan misses keys: it finds {found:?}"));
            } else if cursor == "0" {
                return Some(());
            }
            self.pause().await;
        }
    }
}
