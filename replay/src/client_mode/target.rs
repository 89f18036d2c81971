//! Manages one connection to the target, which is the server that receives the journal's commands.
//!
//! Each batch of commands runs in one transaction, and ends by writing the replay's position in the journal to a key on the target. A batch
//! is sent only after the server has replied OK to MULTI. Otherwise a server that refused MULTI, for example because of an ACL, could apply
//! a batch's commands without the position. Before each MULTI, the replay sends a WATCH of the position's key and a GET that checks the
//! key's value. WATCH, GET and MULTI are pipelined after the previous EXEC, so they cost no round trip.

use super::batch::{Batch, Outcome, is_temporary, outcome_of};
use super::endpoint::Endpoint;
use super::position::Unfollowable;
use bytes::BytesMut;
use redoubt_env::net::Net;
use redoubt_env::{Env, planted};
use redoubt_rdb::empty_dump;
use redoubt_resp::info::parse_info;
use redoubt_resp::reply::Value;
use redoubt_resp::stream::encode_command;
use redoubt_resp_client::{Error, Server};
use redoubt_types::Db;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The words in the error for a value of an unreadable RDB version. That error has no code of its own.
pub(crate) const UNREADABLE_VERSION: &str = "DUMP payload version";
/// The deadline for connecting, and for the replies to small requests.
const REQUEST_DEADLINE: Duration = Duration::from_secs(20);
/// The deadline for one batch. It is long, because a large FLUSHALL takes a while.
///
/// It does no harm if the server executes a batch after the deadline, even if the replay has sent that batch again. Every batch watches the
/// position's key and changes it. So only one batch can succeed from each position.
const APPLY_DEADLINE: Duration = Duration::from_secs(120);
/// A connection that is slower than this counts as stalled.
const BYTES_PER_SECOND_MIN: u64 = 256 * 1024;
/// The connection's name in the server's CLIENT LIST.
const CLIENT_NAME: &[u8] = b"redoubt-replay";

/// A failure of the target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TargetError {
    /// The server refuses for a temporary reason, or the connection broke or could not be made. Commands in flight may or may not have been
    /// executed.
    #[error("{0}")]
    Temporary(String),
    /// The server refuses, and would refuse a retry too.
    #[error("the target answered {command} with: {error}")]
    Refused {
        /// The command's name.
        command: String,
        /// The server's error reply.
        error: String,
    },
}

/// The state that the server reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerState {
    /// Its product and version, such as `redis 7.4.1`.
    pub(crate) server: String,
    /// The number of keys in each database.
    pub(crate) keys: Vec<(Db, u64)>,
    pub(crate) is_replica: bool,
    pub(crate) is_cluster: bool,
    /// Whether it evicts keys when it reaches a memory limit.
    evicts: bool,
    /// The number of keys that it has evicted, if it reports that.
    evicted_keys: Option<u64>,
}

impl ServerState {
    fn from_info(text: &[u8]) -> Self {
        let info = parse_info(text);
        ServerState {
            server: info.product_and_version().unwrap_or_default(),
            keys: info.keys_by_db().collect(),
            is_replica: info.get("role") == Some("slave"),
            is_cluster: info.get("cluster_enabled") == Some("1"),
            evicted_keys: info.number("evicted_keys"),
            evicts: info.get("maxmemory").is_some_and(|max| max != "0")
                && info
                    .get("maxmemory_policy")
                    .is_some_and(|policy| policy != "noeviction"),
        }
    }

    /// Refuses a target without proof that it has evicted no key, and a new one that may evict.
    pub(crate) fn check_eviction(&self) -> Result<(), Unfollowable> {
        match self.evicted_keys {
            None => Err(Unfollowable::HidesEvictions),
            Some(0) if self.evicts && self.keys.is_empty() => Err(Unfollowable::MayEvict),
            Some(0) => Ok(()),
            Some(count) => Err(Unfollowable::HasEvicted(count)),
        }
    }
}

/// A connection to the target.
pub(crate) struct Target {
    env: Env,
    server: Server,
}

impl Target {
    /// Connects, and authenticates if the endpoint has a password.
    pub(crate) async fn open(
        env: &Env,
        net: &Arc<dyn Net>,
        endpoint: &Endpoint,
    ) -> Result<Self, TargetError> {
        let server = Server::connect_through(env, &**net, endpoint.address(), REQUEST_DEADLINE).await;
        let unreachable =
            |e| TargetError::Temporary(format!("the target can't be reached: {}", io::Error::from(e)));
        let mut target = Target {
            env: env.clone(),
            server: server.map_err(unreachable)?,
        };
        if let Some(auth) = endpoint.auth() {
            target.call(&auth).await?;
        }
        // The name only helps administrators, and some servers refuse the command. So ignore an error reply.
        target.reply_to(&[b"CLIENT", b"SETNAME", CLIENT_NAME]).await?;
        Ok(target)
    }

    /// Reads the state that decides whether the server is a valid target.
    pub(crate) async fn state(&mut self) -> Result<ServerState, TargetError> {
        let reply = self.call(&[b"INFO"]).await?;
        Ok(ServerState::from_info(reply.as_bytes().unwrap_or_default()))
    }

    /// Returns the number of function libraries, or 0 if the server has no functions.
    pub(crate) async fn functions(&mut self) -> Result<usize, TargetError> {
        let libraries = self.reply_to(&[b"FUNCTION", b"LIST"]).await?;
        Ok(libraries.as_array().map_or(0, <[Value]>::len))
    }

    /// Watches `key` and returns its value.
    pub(crate) async fn watch(&mut self, key: &str) -> Result<Option<Vec<u8>>, TargetError> {
        self.call(&[b"WATCH", key.as_bytes()]).await?;
        let value = self.call(&[b"GET", key.as_bytes()]).await?;
        Ok(value.as_bytes().map(<[u8]>::to_vec))
    }

    /// Whether the server can read serialized values of this RDB version (H24). To find out, this function sends a RESTORE for `key`. The
    /// dump in that command has the RDB version but contains no value. A server that accepts the version complains about the missing value.
    /// Any other server complains about the version. Nothing is written in either case.
    pub(crate) async fn reads_rdb_version(
        &mut self,
        key: &str,
        rdb_version: u32,
    ) -> Result<bool, TargetError> {
        let dump = empty_dump(rdb_version);
        let probe: [&[u8]; 5] = [b"RESTORE", key.as_bytes(), b"0", &dump, b"REPLACE"];
        match self.reply_to(&probe).await?.as_error() {
            Some(error) if error.contains("Bad data format") => Ok(true),
            Some(error) if error.contains(UNREADABLE_VERSION) => Ok(false),
            other => Err(refused("RESTORE", other.unwrap_or("an unexpected reply"))),
        }
    }

    /// Selects `db`. A refusal names that database.
    pub(crate) async fn select(&mut self, db: Db) -> Result<(), TargetError> {
        let reply = self.reply_to(&[b"SELECT", db.to_string().as_bytes()]).await?;
        accepted(&format!("SELECT {db}"), reply).map(drop)
    }

    /// Begins a transaction.
    pub(crate) async fn multi(&mut self) -> Result<(), TargetError> {
        self.call(&[b"MULTI"]).await.map(drop)
    }

    /// Executes `batch`, which ends by setting `key` to `value`, and begins the next transaction. Call it only after [`Target::multi`], or
    /// after the previous call returned [`Outcome::Applied`]. After any other outcome or an error, the connection is unusable.
    pub(crate) async fn apply(
        &mut self,
        batch: &Batch,
        key: &str,
        value: &str,
    ) -> Result<Outcome, TargetError> {
        let env = self.env.clone();
        let applied = env.timeout(APPLY_DEADLINE, self.execute(batch, key, value)).await;
        applied.map_err(|e| TargetError::Temporary(format!("the target did not answer EXEC: {e}")))?
    }

    async fn execute(&mut self, batch: &Batch, key: &str, value: &str) -> Result<Outcome, TargetError> {
        let mut trailer = BytesMut::new();
        encode_command(&[b"EXEC"], &mut trailer);
        let next: [&[&[u8]]; 3] = [
            &[b"WATCH", key.as_bytes()],
            &[b"GET", key.as_bytes()],
            &[b"MULTI"],
        ];
        if planted::on("position_apart_from_the_data") {
            self.send(batch.bytes()).await?;
            self.send(&trailer).await?;
            self.read_replies(batch.commands() + 1).await?;
            self.env.sleep(Duration::from_millis(5)).await;
            trailer.clear();
            encode_command(&[b"SET", key.as_bytes(), value.as_bytes()], &mut trailer);
            next.iter().for_each(|c| encode_command(c, &mut trailer));
            self.send(&trailer).await?;
            self.read_replies(4).await?;
            return Ok(Outcome::Applied);
        }
        next.iter()
            .for_each(|command| encode_command(command, &mut trailer));
        self.send(batch.bytes()).await?;
        self.send(&trailer).await?;
        let queued = self.read_replies(batch.commands()).await?;
        let outcome = outcome_of(batch, &queued, &self.read_reply().await?);
        if outcome != Outcome::Applied {
            return Ok(outcome);
        }
        // Without the WATCH, a delayed batch could be applied twice.
        accepted("WATCH", self.read_reply().await?)?;
        let get = accepted("GET", self.read_reply().await?)?;
        accepted("MULTI", self.read_reply().await?)?;
        // Another client may have written the position between EXEC and WATCH.
        let unchanged = get.as_bytes() == Some(value.as_bytes());
        Ok(if unchanged {
            Outcome::Applied
        } else {
            Outcome::PositionChanged
        })
    }

    /// Sends one command and returns its reply. An error reply becomes an `Err`.
    pub(crate) async fn call(&mut self, args: &[&[u8]]) -> Result<Value, TargetError> {
        accepted(&String::from_utf8_lossy(args[0]), self.reply_to(args).await?)
    }

    /// Sends one command and returns its reply, even an error reply.
    pub(crate) async fn reply_to(&mut self, args: &[&[u8]]) -> Result<Value, TargetError> {
        let reply = self.server.ask(args).await;
        reply.map_err(|e| TargetError::Temporary(e.to_string()))
    }

    /// Sends several commands and returns all their replies, including error replies.
    pub(crate) async fn call_many(&mut self, commands: &[Vec<&[u8]>]) -> Result<Vec<Value>, TargetError> {
        let commands = Vec::from_iter(commands.iter().map(Vec::as_slice));
        let replies = self.server.call_all(&commands).await;
        replies.map_err(|e| TargetError::Temporary(e.to_string()))
    }

    /// Sends encoded commands and returns all their replies, including error replies.
    pub(crate) async fn pipeline(
        &mut self,
        commands: &[u8],
        reply_count: usize,
    ) -> Result<Vec<Value>, TargetError> {
        // A large value needs more time on a slow connection.
        let deadline = APPLY_DEADLINE + Duration::from_secs(commands.len() as u64 / BYTES_PER_SECOND_MIN);
        let env = self.env.clone();
        let exchange = async {
            self.send(commands).await?;
            self.read_replies(reply_count).await
        };
        let result = env.timeout(deadline, exchange).await;
        result.map_err(|e| TargetError::Temporary(format!("the target did not answer: {e}")))?
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), TargetError> {
        let sent = self.server.connection.write(bytes).await;
        sent.map_err(|e| TargetError::Temporary(format!("the connection failed: {e}")))
    }

    async fn read_replies(&mut self, count: usize) -> Result<Vec<Value>, TargetError> {
        let mut replies = Vec::with_capacity(count);
        for _ in 0..count {
            replies.push(self.read_reply().await?);
        }
        Ok(replies)
    }

    async fn read_reply(&mut self) -> Result<Value, TargetError> {
        self.server.connection.reply().await.map_err(|error| match error {
            Error::Io(e) => TargetError::Temporary(format!("the connection failed: {e}")),
            Error::Closed => TargetError::Temporary(error.to_string()),
            e => TargetError::Temporary(format!("the target does not speak the Redis protocol: {e}")),
        })
    }
}

/// Turns an error reply to `command` into an `Err`.
pub(super) fn accepted(command: &str, reply: Value) -> Result<Value, TargetError> {
    reply.reject_error(|error| refused(command, error))
}

fn refused(command: &str, error: &str) -> TargetError {
    if is_temporary(error) {
        TargetError::Temporary(error.to_owned())
    } else {
        TargetError::Refused {
            command: command.to_owned(),
            error: error.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_count_of_evicted_keys_is_no_proof() {
        let check = |info: &str| ServerState::from_info(info.as_bytes()).check_eviction();
        assert!(check("role:master\r\nevicted_keys:0\r\n").is_ok());
        assert!(matches!(
            check("role:master\r\n"),
            Err(Unfollowable::HidesEvictions)
        ));
    }
}
