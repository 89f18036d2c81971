//! Reads and changes the slots of the cell's server.

use super::Failure;
use super::bus::STAND_IN;
use super::nodes::Nodes;
use super::routes::ServerFacts;
use crate::session::upstream::Upstream;
use crate::session::upstream::cause::{Cause, Diagnosis};
use crate::session::upstream::{Control, OWN};
use bytes::Bytes;
use redoubt_env::Env;
use redoubt_resp::info::{Flavor, parse_info, parse_server};
use redoubt_resp::reply::Value;
use redoubt_shards::Slots;
use redoubt_types::RunId;
use redoubt_types::limits::UPSTREAM_RETRY_PAUSE;
use redoubt_types::warning::with_remedy;
use std::io;
use std::ops::Range;
use std::time::Duration;

/// How long the server may take for one pipeline, or to act on a bus packet.
pub(crate) const DEADLINE: Duration = Duration::from_secs(3);
/// Ten years.
pub(crate) const NODE_TIMEOUT_MS_MIN: u64 = 315_360_000_000;
/// How many slots change their owner in one write. The server reads that much at once.
const SLOTS_PER_WRITE: usize = 64;
/// How many such writes a takeover sends without waiting.
const STEPS_PER_PIPELINE: usize = 32;
/// Valkey logs a line for each slot that changes its owner. Beyond this many slots, the proxy lowers the log level meanwhile.
const LOGGED_SLOTS_MAX: usize = 1024;

/// A command with its arguments.
pub(super) type Command = Vec<Bytes>;

/// Splits a line into a command.
pub(crate) fn words(line: impl AsRef<str>) -> Command {
    line.as_ref()
        .split(' ')
        .map(|word| word.to_owned().into())
        .collect()
}

/// A connection to one server process.
pub(crate) struct ClusterServer {
    pub(crate) env: Env,
    pub(crate) control: Control,
    /// The time limit for one pipeline.
    pub(super) deadline: Duration,
    pub(super) has_clients: bool,
}

impl ClusterServer {
    /// Sends a pipeline. Sends all of it again while a script keeps the server busy. An error reply is a refusal.
    pub(crate) async fn call_all(&mut self, commands: &[Command]) -> Result<Vec<Value>, Failure> {
        let until = self.env.now().plus(self.deadline);
        loop {
            let replies = self.control.call_each(commands, self.deadline).await?;
            let Some((at, error)) = replies
                .iter()
                .enumerate()
                .find_map(|(at, reply)| Some((at, reply.as_error()?)))
            else {
                return Ok(replies);
            };
            let why = Diagnosis::of_reply(error, refusal(&commands[at][0].escape_ascii().to_string(), error));
            match error.contains("BUSY ") || error.starts_with("LOADING ") {
                false => return Err(Failure::ErrorReply(why)),
                true if self.env.now() > until => return Err(Failure::StillBusy(why)),
                true => self.env.sleep(UPSTREAM_RETRY_PAUSE).await,
            }
        }
    }

    pub(crate) async fn call(&mut self, line: &str) -> Result<Value, Failure> {
        Ok(self.call_all(&[words(line)]).await?.pop().unwrap_or(Value::Null))
    }

    pub(crate) async fn text(&mut self, line: &str) -> Result<String, Failure> {
        Ok(String::from_utf8_lossy(self.call(line).await?.as_bytes().unwrap_or_default()).into_owned())
    }

    /// Returns fields of `INFO`. A missing field counts as 0.
    pub(crate) async fn numbers<const N: usize>(&mut self, names: [&str; N]) -> Result<[u64; N], Failure> {
        let info = self.text("INFO").await?;
        Ok(names.map(|name| parse_info(info.as_bytes()).number(name).unwrap_or(0)))
    }

    /// Returns a parameter's value, which is empty if this version lacks the parameter.
    pub(crate) async fn parameter(&mut self, name: &str) -> Result<String, Failure> {
        let reply = self.call(&format!("CONFIG GET {name}")).await?;
        let value = reply.field(name).and_then(Value::as_str);
        Ok(value.unwrap_or_default().to_owned())
    }

    pub(crate) async fn nodes(&mut self) -> Result<Nodes, Failure> {
        // The first command hides both from `MONITOR`.
        let commands = [
            vec!["INFO".into(), "nodes".into(), OWN.into()],
            words("CLUSTER NODES"),
        ];
        let reply = self.call_all(&commands).await?.pop().unwrap_or(Value::Null);
        let text = String::from_utf8_lossy(reply.as_bytes().unwrap_or_default());
        Ok(Nodes::parse(&text)
            .ok_or_else(|| io::Error::other(format!("can't parse CLUSTER NODES: {text:.200}")))?)
    }

    /// Returns the facts about the server, whose node id is `id`.
    pub(crate) async fn facts(&mut self, id: String) -> Result<ServerFacts, Failure> {
        let info = parse_server(self.text("INFO").await?.as_bytes());
        let (flavor, version) = info.map_or((Flavor::Other, (0, 0, 0)), |info| (info.flavor, info.version));
        let mut shard_id = None;
        if version >= (7, 2, 0) {
            match self.text("CLUSTER MYSHARDID").await {
                Ok(id) => shard_id = Some(id),
                Err(Failure::ErrorReply(_)) => {}
                Err(failure) => return Err(failure),
            }
        }
        let replica_fields = match flavor {
            Flavor::Valkey if version >= (8, 0, 0) => ",type=replica",
            Flavor::Redis if version >= (8, 6, 0) => ",io-thread=0",
            _ => "",
        };
        Ok(ServerFacts {
            id,
            shard_id,
            replica_fields,
        })
    }

    /// Gives the server the slots `own`, and the stand-in all others. Of those, `importing` stay open to commands after `ASKING`.
    /// `before` MUST be the last reply on this connection.
    pub(crate) async fn set_slots(
        &mut self,
        before: &Nodes,
        own: &Slots,
        importing: &Slots,
    ) -> Result<(), Failure> {
        let foreign = &Slots::all() - own;
        let (gained, lost) = (own - &before.own_slots, &foreign - &before.stand_in_slots);
        let assigned = &before.own_slots | &before.stand_in_slots;
        let release = |slots: &Slots| on_ranges("DELSLOTSRANGE", &(slots & &assigned));
        // These two commands also end an import.
        let gain = [release(&gained), on_ranges("ADDSLOTSRANGE", &gained)];
        self.run_at_once(gain.into_iter().flatten().collect()).await?;
        let is_quiet = lost.len() > LOGGED_SLOTS_MAX && self.parameter("loglevel").await? == "notice";
        if is_quiet {
            self.call("CONFIG SET loglevel warning").await?;
        }
        let steps = Vec::from_iter(Vec::from_iter(lost.iter()).chunks(SLOTS_PER_WRITE).map(|chunk| {
            let chunk = Slots::from_iter(chunk.iter().copied());
            [
                Vec::from_iter(release(&chunk)),
                set_each(&chunk, &format!("NODE {STAND_IN}")),
                mark_importing(&(&chunk & importing)),
            ]
            .concat()
        }));
        for steps in steps.chunks(if self.has_clients { 1 } else { STEPS_PER_PIPELINE }) {
            self.run_at_once(steps.concat()).await?;
        }
        if is_quiet {
            self.call("CONFIG SET loglevel notice").await?;
        }
        let ended = &(&(&before.importing - importing) - &gained) | &before.migrating;
        let unmarked = &(&(importing - &before.importing) - &lost) | &(importing & &before.migrating);
        let ended = set_each(&ended, "STABLE");
        self.call_all(&[ended, mark_importing(&unmarked)].concat())
            .await?;
        let after = self.nodes().await?;
        if !after.has_exactly(own, importing) {
            let why = "another client changed the server's slots while the proxy set them";
            return Err(io::Error::other(why).into());
        }
        Ok(())
    }

    /// Runs the commands without a client's command between them. That client would get `CLUSTERDOWN`.
    async fn run_at_once(&mut self, commands: Vec<Command>) -> Result<(), Failure> {
        if commands.is_empty() || !self.has_clients {
            return self.call_all(&commands).await.map(drop);
        }
        let transaction: Vec<Command> = [&[words("MULTI")], &commands[..], &[words("EXEC")]].concat();
        match self.call_all(&transaction).await {
            // A server at its memory limit queues no command. It still runs the commands of one read together.
            Err(Failure::ErrorReply(reply)) if reply.cause == Cause::Oom => {
                self.call_all(&commands).await.map(drop)
            }
            result => result.map(drop),
        }
    }
}

/// Describes the server's `error` for `command`.
pub(crate) fn refusal(command: &str, error: &str) -> String {
    let why = format!("the server answered {command} with {error}");
    match error.starts_with("NOPERM") {
        true => with_remedy(
            &why,
            "Send `ACL SETUSER USER +COMMAND` to the server. docs/setup/shards.md lists the rights that the proxy's user needs.",
        ),
        false => why,
    }
}

/// Returns a `CLUSTER` subcommand that takes ranges, unless `slots` is empty.
pub(crate) fn on_ranges(subcommand: &str, slots: &Slots) -> Option<Command> {
    let bounds = |range: Range<u16>| format!(" {} {}", range.start, range.end - 1);
    let ranges = String::from_iter(slots.ranges().map(bounds));
    (!slots.is_empty()).then(|| words(format!("CLUSTER {subcommand}{ranges}")))
}

fn set_each(slots: &Slots, state: &str) -> Vec<Command> {
    slots
        .iter()
        .map(|slot| words(format!("CLUSTER SETSLOT {slot} {state}")))
        .collect()
}

fn mark_importing(slots: &Slots) -> Vec<Command> {
    set_each(slots, &format!("IMPORTING {STAND_IN}"))
}

/// Connects to the server process `run_id`.
pub(crate) async fn connect(env: &Env, upstream: &Upstream, run_id: RunId) -> Result<ClusterServer, Failure> {
    let mut server = ClusterServer {
        env: env.clone(),
        control: Control::connect(env, upstream, DEADLINE).await?,
        deadline: DEADLINE,
        has_clients: false,
    };
    let info = server.text("INFO").await?;
    let info = parse_info(info.as_bytes());
    let is_same_process = info.get("run_id") == Some(run_id.as_str());
    match (is_same_process, info.get("cluster_enabled")) {
        (false, _) => Err(Failure::Interrupted("the server has restarted".to_owned())),
        (true, Some("1")) => Ok(server),
        (true, _) => Err(refused(
            "the server is not in cluster mode",
            "Restart it with `cluster-enabled yes`, and without `replicaof`.",
        )),
    }
}

pub(crate) fn refused(cause: &str, remedy: &str) -> Failure {
    Failure::Refused(with_remedy(cause, remedy))
}
