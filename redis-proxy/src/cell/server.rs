//! Inspects and changes the cell's server for the takeover.
//!
//! A command that changes the server is sent only on a connection on which the server has just reported the expected run_id (H9). A master
//! is never changed on the basis of an older inspection.

use super::compatibility::Settings;
use super::server_state::{MAJOR_MIN, Promotion, ServerState};
use crate::cell::settings::summary;
use crate::session::backlog::{self, Backlog, Parameters};
use crate::session::upstream::cause::{Cause, Diagnosis, HasCause};
use crate::session::upstream::unblock;
use crate::session::upstream::{Control, Upstream};
use redoubt_env::{Env, planted};
use redoubt_resp::info::{InfoError, parse_info, parse_replication, parse_server};
use redoubt_resp::reply::Value;
use redoubt_types::{BootTime, HostPort, RunId, ServerCondition};
use std::io;
use std::time::Duration;

/// The time limit for one command. A server does not reply while it forks, so this limit is longer than the time that a large server needs
/// to fork.
const CALL_DEADLINE: Duration = Duration::from_secs(3);
/// How long a promoted server stays paused if no proxy ends the pause. Capture usually attaches within milliseconds. A shard first waits
/// for a commit.
const PROMOTION_PAUSE_MS: &[u8] = b"5000";

/// Why a request to the server failed. A later attempt may succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServerError {
    #[error("the server can't be asked: {0}")]
    Unreachable(#[from] io::Error),
    #[error("the server answered {asked} with {answer}")]
    Answer { asked: &'static str, answer: Diagnosis },
    #[error("{0}")]
    Changed(String),
}

impl ServerError {
    /// Returns the server's condition, if an inspection has failed with this error.
    pub(crate) fn condition(&self) -> ServerCondition {
        match self {
            _ if self.root_cause() == Cause::Busy => ServerCondition::Busy,
            ServerError::Unreachable(_) => ServerCondition::Silent,
            _ => ServerCondition::Answers,
        }
    }
}

impl HasCause for ServerError {
    fn root_cause(&self) -> Cause {
        match self {
            ServerError::Unreachable(error) => error.root_cause(),
            ServerError::Answer { answer, .. } => answer.root_cause(),
            ServerError::Changed(_) => Cause::NoAnswer,
        }
    }
}

/// A connection to the server, opened when it is needed.
pub(crate) struct Server {
    env: Env,
    upstream: Upstream,
    /// The replay's host and port.
    replay: (String, String),
    control: Option<Control>,
    /// Whether the last inspection found the server in cluster mode.
    pub(crate) is_in_cluster_mode: bool,
    /// How much of the stream the server had read at the last inspection, if it was a replica.
    pub(crate) read_offset: u64,
    /// Whether the last inspection found that the server's last snapshot had failed.
    pub(crate) has_failed_snapshot: bool,
    /// The backlog that the last inspection found.
    pub(crate) backlog: Backlog,
    /// Whether the last inspection found scripts in the server's cache.
    has_cached_scripts: bool,
    /// When the server was paused for its promotion, until this proxy ends that pause.
    pub(crate) paused_at: Option<BootTime>,
}

impl Server {
    pub(crate) fn new(env: Env, upstream: Upstream, replay: &str) -> Self {
        let replay = HostPort::parse(replay).unwrap_or(HostPort::new(replay, 6379));
        Server {
            env,
            upstream,
            replay: (replay.host().to_owned(), replay.port().to_string()),
            control: None,
            is_in_cluster_mode: false,
            read_offset: 0,
            has_failed_snapshot: false,
            backlog: Backlog::default(),
            has_cached_scripts: false,
            paused_at: None,
        }
    }

    /// Closes the connection. The next inspection connects again, and may reach a different server at the same address.
    pub(crate) fn disconnect(&mut self) {
        self.control = None;
    }

    /// Inspects the server. Only this function opens a connection, so every change follows an inspection on the same connection.
    pub(crate) async fn inspect(&mut self) -> Result<ServerState, ServerError> {
        if self.control.is_some()
            && let Ok(state) = self.inspect_on_open_connection().await
        {
            return Ok(state);
        }
        // There was no connection, or its server is gone. Another server may listen at the address now.
        self.control = Some(Control::connect(&self.env, &self.upstream, CALL_DEADLINE).await?);
        self.inspect_on_open_connection().await
    }

    async fn inspect_on_open_connection(&mut self) -> Result<ServerState, ServerError> {
        let reply = self.call("INFO", &[]).await?;
        let text = reply.as_bytes().unwrap_or_default();
        let invalid_info = |e: InfoError| unexpected_reply("INFO", e.to_string());
        let server = parse_server(text).map_err(invalid_info)?;
        let replication = parse_replication(text).map_err(invalid_info)?;
        self.is_in_cluster_mode = parse_info(text).get("cluster_enabled") == Some("1");
        self.read_offset = parse_info(text).number("slave_read_repl_offset").unwrap_or(0);
        self.has_failed_snapshot = parse_info(text).get("rdb_last_bgsave_status") == Some("err");
        // An older server reads only one parameter at a time, and is refused anyway.
        if server.version.0 >= MAJOR_MIN {
            let values = self.call("CONFIG GET", &backlog::PARAMETERS).await?;
            let value = |name| values.field(name)?.as_str()?.parse().ok();
            let values = backlog::PARAMETERS.map(|name| value(name).unwrap_or(0));
            self.backlog = Backlog::of(parse_info(text), values).within(self.upstream.memory);
        }
        self.has_cached_scripts = cached_scripts(text) > Some(0);
        let settings = Settings {
            modules: parse_info(text).modules(),
            databases: self.databases().await?,
            read_only: self.config_get("replica-read-only").await? == "yes",
            ignores_maxmemory: self.config_get("replica-ignore-maxmemory").await? == "yes",
        };
        Ok(ServerState {
            server,
            replication,
            settings,
        })
    }

    /// Returns the value of [`Settings::databases`].
    async fn databases(&mut self) -> Result<u64, ServerError> {
        if !self.is_in_cluster_mode {
            return Ok(self.config_get("databases").await?.parse().unwrap_or_default());
        }
        let count = self.config_get("cluster-databases").await?.parse().ok();
        Ok(count.filter(|count| *count > 1).unwrap_or_default())
    }

    /// Returns the server's settings that are not replicated through the stream, each as `name=value`. Omits the users if the proxy's
    /// Redis user has no permission to read them. Returns `None` if a request fails, because nobody would compare the missing setting.
    pub(crate) async fn settings(&mut self, state: &ServerState) -> Option<Vec<String>> {
        let mut settings = Vec::new();
        for name in ["databases", "maxmemory", "maxmemory-policy"] {
            let has_effect = !(self.is_in_cluster_mode && name == "databases");
            if has_effect {
                let value = self.config_get(name).await.ok()?;
                settings.push(format!("{name}={value}"));
            }
        }
        let mut control = self.take_control().ok()?;
        settings.extend(summary::read(&mut control, state.server.version).await.ok()?);
        self.control = Some(control);
        Some(settings)
    }

    /// Returns the value of a configuration parameter.
    pub(crate) async fn config_get(&mut self, name: &str) -> Result<String, ServerError> {
        let reply = self.call("CONFIG GET", &[name]).await?;
        let value = reply.field(name).and_then(Value::as_str);
        Ok(value.unwrap_or_default().to_owned())
    }

    /// Fits the replica's backlog to its `maxmemory`, and keeps it from being freed. The size matters after the promotion: if many keys
    /// expire at once, the master writes a burst of `DEL` commands. If the proxy's replication link is down at that moment, the backlog
    /// must hold the whole burst (H13).
    pub(crate) async fn prepare(&mut self, run_id: RunId) -> Result<(), ServerError> {
        let state = self.inspect_same_process(run_id).await?;
        if state.is_master() {
            return Err(ServerError::Changed(
                "another client has made the server a master".to_owned(),
            ));
        }
        self.set_backlog(self.backlog.fitted()).await
    }

    /// Gives the backlog these parameters, unless the last inspection found them.
    pub(crate) async fn set_backlog(&mut self, parameters: Parameters) -> Result<(), ServerError> {
        let from = self.backlog.parameters;
        if parameters == from || (planted::on("h13_no_backlog") && !self.replay.0.is_empty()) {
            return Ok(());
        }
        let arguments = parameters.arguments();
        self.call_expecting_ok("CONFIG SET", &arguments.each_ref().map(String::as_str))
            .await?;
        if parameters.size != from.size {
            tracing::info!(
                from = from.size,
                to = parameters.size,
                "changed the server's repl-backlog-size"
            );
        }
        self.backlog.parameters = parameters;
        Ok(())
    }

    /// Returns the error with which the server refuses `CLIENT UNBLOCK`, if it does. No connection has the id 0.
    pub(crate) async fn refusal_to_unblock(&mut self) -> Option<String> {
        let reply = self.ask("CLIENT UNBLOCK", &["0"]).await.ok()?;
        reply
            .as_error()
            .filter(|error| unblock::is_refusal(error))
            .map(str::to_owned)
    }

    /// Makes the server write something to its stream that changes no data.
    pub(crate) async fn write_no_op(&mut self) -> Result<(), ServerError> {
        if self.is_in_cluster_mode {
            // Cluster mode does not replicate PUBLISH. A WAIT for more replicas than exist writes REPLCONF GETACK, and times out after 1 ms.
            return self.call("WAIT", &["1000000", "1"]).await.map(drop);
        }
        self.call("PUBLISH", &["redoubt", "adopts"]).await.map(drop)
    }

    /// Closes the replica's link, and waits briefly until the replica is ready for `promotion` again.
    pub(crate) async fn reconnect(&mut self, promotion: &Promotion) -> Result<(), ServerError> {
        const WAIT_MAX: Duration = Duration::from_millis(1500);
        self.inspect_same_process(promotion.run_id).await?;
        self.call("CLIENT KILL", &["TYPE", "master"]).await?;
        let until = self.env.now().plus(WAIT_MAX);
        while self.inspect().await?.promotable(promotion).is_err() && self.env.now() < until {
            self.env.sleep(WAIT_MAX / 300).await;
        }
        Ok(())
    }

    /// Checks the server once more, and promotes it. `Ok(Err(_))` says why nothing was done.
    ///
    /// The new master's writes are paused, so it evicts and expires no key. Those deletions could overrun its backlog before capture has
    /// attached (H13). The caller ends the pause with [`Server::unpause`].
    pub(crate) async fn promote(
        &mut self,
        promotion: &Promotion,
    ) -> Result<Result<ServerState, String>, ServerError> {
        let state = self.inspect().await?;
        if let Err(why) = state.promotable(promotion) {
            return Ok(Err(format!("the check before REPLICAOF NO ONE failed: {why}")));
        }
        // The server has only now got the journal's `maxmemory`, and counts its backlog from the promotion on.
        self.set_backlog(self.backlog.fitted()).await?;
        // No proxy may have checked these scripts for `set_repl` (H10). Clients load their scripts again after any failover.
        if self.has_cached_scripts
            && let Err(error) = self.call("SCRIPT FLUSH", &[]).await
        {
            tracing::warn!(
                "can't remove the server's cached scripts, so EVALSHA may run one that names set_repl: {error}"
            );
        }
        // A direct client may have paused the replica, which an idle journal does not reveal. The reply also shows whether the proxy could
        // end its own pause. If it can't, that pause would delay all clients.
        let may_pause = self.unpause().await?;
        if let Err(error) = self.close_clients_and_promote(may_pause).await {
            // A paused replica does not apply the stream. If the reply is lost, the server may be a master. The connection is then gone
            // too, so the pause stays for the next attempt.
            let _ = self.unpause().await;
            return Err(error);
        }
        if self.backlog.exceeds_limit() {
            tracing::warn!(
                "the new master's data exceeds its `maxmemory`, so it now evicts keys or refuses writes. Send a proxy `CONFIG SET maxmemory \
                 SIZE` with a higher limit. `redoubt restore --keep`, with a --to-time before this line, brings evicted keys back"
            );
        }
        Ok(Ok(self.inspect().await?))
    }

    /// Ends any pause of the server. Returns false if the server refuses, as it does if the proxy's user lacks the right.
    pub(crate) async fn unpause(&mut self) -> Result<bool, ServerError> {
        self.paused_at = None;
        Ok(self.ask("CLIENT UNPAUSE", &[]).await?.as_error().is_none())
    }

    /// Closes the connections of all clients that are connected directly to the replica, and then promotes the replica. Those clients
    /// bypass the proxy. After the promotion they could read uncommitted writes, and would get replies without waiting for a commit (H27).
    /// All commands are sent in one socket write, so no client can connect between them.
    ///
    /// The pause must precede the promotion, because a master evicts keys before it runs any command.
    async fn close_clients_and_promote(&mut self, may_pause: bool) -> Result<(), ServerError> {
        let mut control = self.take_control()?;
        let asked = if self.is_in_cluster_mode {
            "CLUSTER FAILOVER TAKEOVER"
        } else {
            "REPLICAOF NO ONE"
        };
        let promotion = Vec::from_iter(asked.split(' ').map(str::as_bytes));
        let commands: [&[&[u8]]; 4] = [
            &[b"CLIENT", b"PAUSE", PROMOTION_PAUSE_MS, b"WRITE"],
            &[b"CLIENT", b"KILL", b"TYPE", b"normal"],
            &[b"CLIENT", b"KILL", b"TYPE", b"pubsub"],
            &promotion,
        ];
        let commands = &commands[usize::from(!may_pause)..];
        let sent_at = self.env.now();
        let mut replies = control.call_all(commands, CALL_DEADLINE).await?;
        self.control = Some(control);
        let promoted = replies.pop().unwrap_or(Value::Null);
        let mut errors = replies.iter().map(Value::as_error);
        let is_paused = may_pause && errors.next() == Some(None);
        self.paused_at = is_paused.then_some(sent_at);
        if !is_paused {
            tracing::info!(
                "can't pause the server's writes for its promotion, so the takeover may fail if the server evicts or expires many keys \
                 at once. Give the proxy's user `+client|pause +client|unpause`"
            );
        }
        if let Some(error) = errors.flatten().next() {
            tracing::warn!(
                "can't close the server's direct clients, which can now see writes that may be lost. Allow the proxy's \
                 user to run CLIENT KILL, and restart those clients: {error}{}",
                advice(error)
            );
        }
        expect_ok(asked, &reject_error_reply(asked, promoted)?)
    }

    /// Makes the server a replica of the replay (the process that feeds replicas from the journal), unless it already is one.
    pub(crate) async fn demote(&mut self, run_id: RunId) -> Result<(), ServerError> {
        let state = self.inspect_same_process(run_id).await?;
        let (host, port) = self.replay.clone();
        if state.follows(&format!("{host}:{port}")) {
            return Ok(());
        }
        self.call_expecting_ok("REPLICAOF", &[host.as_str(), port.as_str()])
            .await?;
        // A handover or a promotion may have paused the server's writes, and a paused replica does not apply the stream. If this call
        // fails, the pause soon ends by itself.
        let _ = self.unpause().await;
        Ok(())
    }

    async fn inspect_same_process(&mut self, run_id: RunId) -> Result<ServerState, ServerError> {
        let state = self.inspect().await?;
        if state.server.run_id != run_id {
            let found = state.server.run_id;
            let why = format!("the server has restarted: its run_id is {found} now, it was {run_id}");
            return Err(ServerError::Changed(why));
        }
        Ok(state)
    }

    async fn call_expecting_ok(&mut self, asked: &'static str, args: &[&str]) -> Result<(), ServerError> {
        expect_ok(asked, &self.call(asked, args).await?)
    }

    /// Sends the command `asked` with `args`, on the connection that the last inspection used. So the command reaches the same server
    /// process that was inspected.
    async fn call(&mut self, asked: &'static str, args: &[&str]) -> Result<Value, ServerError> {
        reject_error_reply(asked, self.ask(asked, args).await?)
    }

    /// Like [`Server::call`], but the reply may be an error.
    async fn ask(&mut self, asked: &str, args: &[&str]) -> Result<Value, ServerError> {
        let mut control = self.take_control()?;
        let mut command = Vec::from_iter(asked.split(' ').map(str::as_bytes));
        command.extend(args.iter().map(|arg| arg.as_bytes()));
        let reply = control.call(&command, CALL_DEADLINE).await?;
        self.control = Some(control);
        Ok(reply)
    }

    fn take_control(&mut self) -> Result<Control, ServerError> {
        let lost = || ServerError::Changed("the connection to the server was lost".to_owned());
        self.control.take().ok_or_else(lost)
    }
}

/// Returns the reply, unless it is an error.
fn reject_error_reply(asked: &'static str, reply: Value) -> Result<Value, ServerError> {
    reply.reject_error(|error| ServerError::Answer {
        asked,
        answer: Diagnosis::of_reply(error, format!("{error}{}", advice(error))),
    })
}

fn expect_ok(asked: &'static str, reply: &Value) -> Result<(), ServerError> {
    if reply.as_str().is_some_and(|text| text.starts_with("OK")) {
        return Ok(());
    }
    Err(unexpected_reply(asked, format!("{reply:?}")))
}

fn unexpected_reply(asked: &'static str, message: String) -> ServerError {
    let cause = Cause::NoAnswer;
    let answer = Diagnosis { message, cause };
    ServerError::Answer { asked, answer }
}

/// Returns advice for an error that retrying would not fix.
fn advice(error: &str) -> &'static str {
    match error.split(' ').next() {
        Some("NOAUTH") => {
            " The server requires a password: give the proxy a login with --upstream-user and --upstream-password-file"
        }
        Some("NOPERM") => " The proxy's user needs more rights: docs/run/operations.md lists them",
        _ => "",
    }
}

/// Returns the number of scripts in a server's cache, from its reply to `INFO`.
pub(crate) fn cached_scripts(info: &[u8]) -> Option<u64> {
    parse_info(info).number("number_of_cached_scripts")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicaof_names_an_ipv6_replay_without_its_brackets() {
        let server = Server::new(Env::real(), String::new().into(), "[::1]:7301");
        assert_eq!(server.replay, ("::1".to_owned(), "7301".to_owned()));
    }
}
