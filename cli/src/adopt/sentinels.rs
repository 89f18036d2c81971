//! Finds the Sentinels that manage a server, and learns whether they can fail over.
//!
//! A Sentinel names its connections `sentinel-ID-cmd` and `sentinel-ID-pubsub`. Every 2 s it announces its address and the master's name
//! on a channel of the server. Any client may publish there, so an announced address never gets a password, and announced words are quoted.

use super::server::{self, REPLY_TIMEOUT, value_of};
use crate::args::Running;
use crate::quote::shell_word;
use futures_util::future::join_all;
use redoubt_env::Env;
use redoubt_proxy::upstream::Upstream;
use redoubt_resp::reply::Value;
use redoubt_resp_client::Connection;
use redoubt_types::HostPort;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

const HELLO_CHANNEL: &str = "__sentinel__:hello";
/// A connection's name has this many characters of its Sentinel's id.
const ID_CHARS: usize = 8;
/// No deployment has this many Sentinels, so they never reach this quorum.
const UNREACHABLE_QUORUM: u32 = 99;
/// More announcements than this are not from Sentinels.
const SENTINELS_MAX: usize = 64;

/// The announcement of one Sentinel.
#[derive(Debug, PartialEq)]
struct Hello {
    host: String,
    port: u16,
    master_name: String,
}

/// The Sentinels that are connected to a server.
#[derive(Debug, Default)]
pub(super) struct Sentinels {
    /// The ids in the names of their connections.
    connected: BTreeSet<String>,
    announced: BTreeMap<String, Hello>,
}

/// Whether the Sentinels can replace the master.
#[derive(Debug, PartialEq)]
pub(super) enum Failover {
    Impossible,
    Possible,
    /// Holds the reason.
    Unknown(String),
}

/// Returns the id of the Sentinel that has given a connection this name.
pub(super) fn sentinel_id(name: &str) -> Option<&str> {
    let (id, kind) = name.strip_prefix("sentinel-")?.split_once('-')?;
    (id.len() == ID_CHARS && matches!(kind, "cmd" | "pubsub")).then_some(id)
}

impl Hello {
    /// Parses a message, and returns its Sentinel's id too.
    fn parse(message: &str) -> Option<(String, Hello)> {
        let [host, port, id, _epoch, master_name, _, _, _] = Vec::from_iter(message.split(','))[..] else {
            return None;
        };
        let hello = Hello {
            host: host.to_owned(),
            port: port.parse().ok()?,
            master_name: master_name.to_owned(),
        };
        Some((id.get(..ID_CHARS)?.to_owned(), hello))
    }

    fn address(&self) -> String {
        HostPort::new(&self.host, self.port).to_string()
    }

    /// Asks the Sentinel, of which `heard` have announced themselves.
    async fn failover(&self, env: &Env, running: &Running, heard: usize) -> Failover {
        let address = self.address();
        let without_login = Running {
            password_file: None,
            ..running.clone()
        };
        let reply = async {
            let sentinel = server::upstream(env, &without_login, &address).map_err(io::Error::other)?;
            let mut control = server::connect(env, &sentinel).await?;
            server::ask(&mut control, &["SENTINEL", "MASTER", &self.master_name]).await
        };
        match reply.await {
            Ok(master) => judge(&master, heard),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Failover::Unknown(format!(
                "this command sends no password to {address}, which answers {error}"
            )),
            Err(error) => Failover::Unknown(format!("{address} does not answer: {error}")),
        }
    }
}

/// Judges one Sentinel's reply to `SENTINEL MASTER`. A single Sentinel with a low quorum can start a failover, because the others vote for
/// it whatever their own quorum. So a Sentinel that is absent now may still start one.
fn judge(master: &Value, heard: usize) -> Failover {
    let text = |name: &str| master.field(name).and_then(Value::as_str);
    let number = |name: &str| text(name)?.parse::<usize>().ok();
    let (Some(quorum), Some(others)) = (number("quorum"), number("num-other-sentinels")) else {
        return Failover::Unknown("a Sentinel's reply lacks its quorum".to_owned());
    };
    let is_failing_over = text("flags").is_some_and(|flags| flags.contains("failover_in_progress"));
    if is_failing_over || quorum <= heard.max(others + 1) {
        return Failover::Possible;
    }
    match others < heard {
        true => Failover::Impossible,
        false => Failover::Unknown(format!("only {heard} of {} Sentinels are present", others + 1)),
    }
}

impl Sentinels {
    /// Returns `None` if no Sentinel is connected to the server. Otherwise waits a few seconds for their announcements.
    pub(super) async fn find(env: &Env, upstream: &Upstream) -> io::Result<Option<Sentinels>> {
        let mut control = server::connect(env, upstream).await?;
        let clients = server::ask_for_text(&mut control, &["CLIENT", "LIST"]).await?;
        let id = |line: &str| sentinel_id(value_of(line, ' ', "name")?).map(str::to_owned);
        let mut found = Sentinels {
            connected: clients.lines().filter_map(id).collect(),
            announced: BTreeMap::new(),
        };
        // A Sentinel whose user may not name its connections still subscribes.
        let subscribers = server::ask(&mut control, &["PUBSUB", "NUMSUB", HELLO_CHANNEL]).await;
        let count = |reply: Value| usize::try_from(reply.as_array()?.get(1)?.as_int()?).ok();
        let subscribers = subscribers.ok().and_then(count).unwrap_or(0);
        if found.connected.is_empty() && subscribers == 0 {
            return Ok(None);
        }
        if server::ask(&mut control, &["SUBSCRIBE", HELLO_CHANNEL])
            .await
            .is_ok()
        {
            let (conn, input) = control.into_conn()?;
            let mut connection = Connection::new(conn, 1024);
            connection.input = input;
            let _late = env.timeout(REPLY_TIMEOUT, found.listen(&mut connection)).await;
        }
        Ok(Some(found))
    }

    async fn listen(&mut self, connection: &mut Connection) {
        while (self.connected.is_empty() || !self.has_heard_all()) && self.announced.len() < SENTINELS_MAX {
            let Ok(message) = connection.reply().await else {
                return;
            };
            let text = message.as_array().and_then(|parts| parts.get(2)?.as_str());
            self.announced.extend(text.and_then(Hello::parse));
        }
    }

    fn has_heard_all(&self) -> bool {
        !self.announced.is_empty() && self.connected.iter().all(|id| self.announced.contains_key(id))
    }

    /// Returns a sentence that names the Sentinels and their master.
    pub(super) fn describe(&self) -> String {
        if self.announced.is_empty() {
            return format!(
                "Sentinels manage this server, but nothing could be heard on their channel {HELLO_CHANNEL}"
            );
        }
        let names = BTreeSet::from_iter(self.announced.values().map(|hello| hello.master_name.as_str()));
        let addresses = BTreeSet::from_iter(self.announced.values().map(Hello::address));
        format!(
            "Sentinels manage this server as `{}`: {}",
            Vec::from_iter(names).join("`, `"),
            Vec::from_iter(addresses).join(", ")
        )
    }

    /// Returns the commands that stop the failovers, each on an indented line of its own.
    pub(super) fn commands_against_failover(&self) -> String {
        let command = |host: &str, port: &str, name: &str| {
            format!("\n    redis-cli -h {host} -p {port} sentinel set {name} quorum {UNREACHABLE_QUORUM}")
        };
        let known = self.announced.values();
        let known = known.map(|hello| {
            command(
                &shell_word(&hello.host),
                &hello.port.to_string(),
                &shell_word(&hello.master_name),
            )
        });
        let others =
            (!self.has_heard_all()).then(|| command("SENTINEL-HOST", "SENTINEL-PORT", "MASTER-NAME"));
        BTreeSet::from_iter(known).into_iter().chain(others).collect()
    }

    /// Asks each Sentinel that has announced itself.
    pub(super) async fn failover(&self, env: &Env, running: &Running) -> Failover {
        let heard = self.announced.len();
        let questions = self
            .announced
            .values()
            .map(|hello| hello.failover(env, running, heard));
        let mut answers = join_all(questions).await;
        if !self.has_heard_all() {
            answers.push(Failover::Unknown(
                "not every Sentinel has announced its address".to_owned(),
            ));
        }
        if answers.contains(&Failover::Possible) {
            return Failover::Possible;
        }
        let unknown = answers.into_iter().find(|answer| *answer != Failover::Impossible);
        unknown.unwrap_or(Failover::Impossible)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failovers_are_impossible_only_if_all_sentinels_are_present_and_too_few() {
        let judged = |quorum: &str, others: &str, flags: &str, heard| {
            let words = ["flags", flags, "num-other-sentinels", others, "quorum", quorum];
            let bulk = |word: &str| Value::Bulk(word.to_owned().into());
            judge(&Value::Array(words.map(bulk).into()), heard)
        };
        assert_eq!(judged("99", "2", "master", 3), Failover::Impossible);
        assert_eq!(judged("4", "2", "master", 3), Failover::Impossible);
        assert_eq!(judged("3", "2", "master", 3), Failover::Possible);
        assert_eq!(judged("3", "2", "master", 2), Failover::Possible);
        assert_eq!(
            judged("99", "2", "master,failover_in_progress", 3),
            Failover::Possible
        );
        assert!(matches!(judged("99", "2", "master", 2), Failover::Unknown(_)));
    }

    #[test]
    fn a_pasted_command_runs_nothing_that_a_hello_has_brought() {
        let hello = Hello::parse("10.0.0.2,26379,0123456789abcdef,0,a';ls,10.0.0.1,6379,0");
        let sentinels = Sentinels {
            connected: ["01234567".to_owned()].into(),
            announced: hello.into_iter().collect(),
        };
        assert_eq!(
            sentinels.commands_against_failover().trim(),
            r"redis-cli -h 10.0.0.2 -p 26379 sentinel set 'a'\'';ls' quorum 99"
        );
        assert_eq!(Hello::parse("h,1;ls,0123456789abcdef,0,a,h,1,0"), None);
    }
}
