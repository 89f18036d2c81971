//! Queries and controls a stock server over one RESP connection. The replay sends the journal's data to that server.

use crate::config::{SERVER_DEADLINE, SERVER_REPLY_BYTES_MAX};
use redoubt_env::Env;
use redoubt_env::net::tls::{ClientFiles, TlsNet};
use redoubt_rdb::split_dump;
use redoubt_resp::command_table::CommandTable;
use redoubt_resp::info::{
    Info, InfoError, ReplicationInfo, ServerInfo, parse_info, parse_replication, parse_server,
};
use redoubt_resp::reply::Value;
use redoubt_resp_client::{Server, ServerError as CallError};
use redoubt_types::HostPort;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A failure of the server.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServerError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the server does not answer like a redis-server: {0}")]
    Info(#[from] InfoError),
    #[error("{0}")]
    Unexpected(String),
}

/// The state that the server reports.
pub(crate) struct ServerState {
    pub(crate) server: ServerInfo,
    pub(crate) replication: ReplicationInfo,
    /// The number of keys in all databases.
    pub(crate) keys: u64,
    /// The number of function libraries.
    pub(crate) functions: usize,
}

/// A replica's counts of failed commands.
pub(crate) struct FailedCalls {
    /// The errors of its master's commands.
    pub(crate) total: u64,
    /// The errors of all clients, by the name of the command without its subcommand.
    by_name: BTreeMap<String, u64>,
}

impl FailedCalls {
    /// Returns the commands that have failed since `earlier`.
    pub(crate) fn names_since(&self, earlier: &FailedCalls) -> BTreeSet<String> {
        let has_failed =
            |(name, count): &(&String, &u64)| **count > earlier.by_name.get(*name).copied().unwrap_or(0);
        self.by_name
            .iter()
            .filter(has_failed)
            .map(|(name, _)| name.clone())
            .collect()
    }
}

/// Returns a `field` of the `INFO commandstats` of `command`, such as `calls=`.
pub(crate) fn command_count(info: Info<'_>, command: &str, field: &str) -> u64 {
    let statistics = info.get(&format!("cmdstat_{command}"));
    let count = statistics.and_then(|text| text.split(',').find_map(|it| it.strip_prefix(field)));
    count.and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// Keeps the environment that connects to servers with TLS, from its first use on.
#[derive(Default)]
pub(crate) struct TlsEnv(OnceLock<Env>);

impl TlsEnv {
    /// Returns `env`, with TLS if `files` are given.
    pub(crate) fn get(&self, env: &Env, files: Option<&ClientFiles>) -> io::Result<Env> {
        match (files, self.0.get()) {
            (None, _) => Ok(env.clone()),
            (_, Some(with_tls)) => Ok(with_tls.clone()),
            (Some(files), None) => {
                let net = TlsNet::new(env.net().clone(), env.files().clone(), files.clone(), None)?;
                Ok(self.0.get_or_init(|| env.clone().with_net(Arc::new(net))).clone())
            }
        }
    }
}

/// A connection to the server.
pub(crate) struct ServerConnection(Server);

impl ServerConnection {
    /// Connects to `address` (`host:port`).
    pub(crate) async fn connect(env: &Env, address: &str) -> Result<Self, ServerError> {
        let server = Server::connect(env, address, SERVER_DEADLINE).await?;
        Ok(ServerConnection(server.with_reply_limit(SERVER_REPLY_BYTES_MAX)))
    }

    /// Returns the connection, for calls with large replies that may take up to `deadline`.
    pub(crate) fn without_limits(mut self, deadline: Duration) -> Server {
        self.0.deadline = deadline;
        self.0.with_reply_limit(usize::MAX)
    }

    /// Returns the IP address at which the server sees this program. The server can connect back to that address, unless there is address
    /// translation in between.
    pub(crate) async fn local_address(&mut self) -> Result<String, ServerError> {
        let reply = self.0.call(&["CLIENT", "INFO"]).await?;
        let mut fields = reply.as_str().unwrap_or_default().split(' ');
        let address = fields.find_map(|field| HostPort::parse(field.strip_prefix("addr=")?));
        Ok(address
            .ok_or_else(|| unexpected("CLIENT INFO"))?
            .host()
            .to_owned())
    }

    /// Reads the state that decides whether the server is a valid target for a rebuild.
    pub(crate) async fn state(&mut self) -> Result<ServerState, ServerError> {
        let text = &self.0.info(&[]).await?;
        let server = parse_server(text)?;
        let replication = parse_replication(text)?;
        let keys = parse_info(text).keys();
        // A server before 7.0 has no functions, and a loading server does not list them. Neither is a valid target anyway.
        let listable = server.version >= (7, 0, 0) && !server.loading;
        let functions = if listable { self.functions().await? } else { 0 };
        Ok(ServerState {
            server,
            replication,
            keys,
            functions,
        })
    }

    async fn functions(&mut self) -> Result<usize, ServerError> {
        let reply = self.0.call(&["FUNCTION", "LIST"]).await?;
        Ok(reply.as_array().ok_or_else(|| unexpected("FUNCTION LIST"))?.len())
    }

    /// Reads the replication section of INFO.
    pub(crate) async fn replication(&mut self) -> Result<ReplicationInfo, ServerError> {
        Ok(parse_replication(&self.0.info(&["replication"]).await?)?)
    }

    /// Reads the replication section of INFO, and the number of the master's commands that have failed up to that offset.
    pub(crate) async fn progress(&mut self) -> Result<(ReplicationInfo, u64), ServerError> {
        let text = &self.0.info(&["replication", "stats"]).await?;
        let errors = parse_info(text).number("unexpected_error_replies");
        Ok((parse_replication(text)?, errors.unwrap_or(0)))
    }

    /// Reads the counts of failed commands.
    pub(crate) async fn failed_calls(&mut self) -> Result<FailedCalls, ServerError> {
        let text = self.0.info(&["stats", "commandstats"]).await?;
        let (info, mut by_name) = (parse_info(&text), BTreeMap::new());
        for command in info
            .fields()
            .filter_map(|(name, _)| str::from_utf8(name).ok()?.strip_prefix("cmdstat_"))
        {
            let failed =
                ["failed_calls=", "rejected_calls="].map(|field| command_count(info, command, field));
            let name = command.split('|').next().unwrap_or_default().to_ascii_lowercase();
            *by_name.entry(name).or_default() += failed.iter().sum::<u64>();
        }
        let total = info.number("unexpected_error_replies").unwrap_or(0);
        Ok(FailedCalls { total, by_name })
    }

    /// Returns the original name of `command` and a table with its entry, or `None` if the server lacks it.
    pub(crate) async fn command_entry(
        &mut self,
        command: &[u8],
    ) -> Result<Option<(String, CommandTable)>, ServerError> {
        let reply = self.0.call(&[&b"COMMAND"[..], b"INFO", command]).await?;
        let name = || reply.as_array()?.first()?.as_array()?.first()?.as_str();
        Ok(name().map(|name| (name.to_ascii_lowercase(), CommandTable::from_reply(&reply))))
    }

    /// Makes the server a replica of `master`.
    pub(crate) async fn replicate_from(&mut self, master: &str) -> Result<(), ServerError> {
        let address = HostPort::parse(master);
        let address = address.ok_or_else(|| ServerError::Unexpected(format!("{master} has no port")))?;
        self.0
            .call(&["REPLICAOF", address.host(), &address.port().to_string()])
            .await?;
        Ok(())
    }

    /// Returns the password that the server sends to its master, or an empty string if it has none.
    pub(crate) async fn master_password(&mut self) -> Result<String, ServerError> {
        let reply = self.0.call(&["CONFIG", "GET", "masterauth"]).await?;
        let password = reply.field("masterauth").and_then(Value::as_str);
        Ok(password.ok_or_else(|| unexpected("CONFIG GET"))?.to_owned())
    }

    /// Sets the password that the server sends to its master.
    pub(crate) async fn set_master_password(&mut self, password: &str) -> Result<(), ServerError> {
        // The server's own words may quote the password.
        let refused = || ServerError::Unexpected("the server refused CONFIG SET masterauth".to_owned());
        self.set_parameter("masterauth", password)
            .await?
            .then_some(())
            .ok_or_else(refused)
    }

    /// Sets a parameter, and returns whether the server has accepted it.
    pub(crate) async fn set_parameter(&mut self, name: &str, value: &str) -> Result<bool, ServerError> {
        Ok(self.0.ask(&["CONFIG", "SET", name, value]).await?.as_str() == Some("OK"))
    }

    /// Whether the server knows `command` as a write.
    pub(crate) async fn is_write(&mut self, command: &str) -> Result<bool, ServerError> {
        let entry = self.command_entry(command.as_bytes()).await?;
        Ok(entry.is_some_and(|(name, table)| table.get(name.as_bytes()).is_some_and(|info| info.is_write)))
    }

    /// Makes the server a master again, and restores its `master_password` if one is given.
    pub(crate) async fn detach(&mut self, master_password: Option<&str>) -> Result<(), ServerError> {
        self.0.call(&["REPLICAOF", "NO", "ONE"]).await?;
        match master_password {
            Some(password) => self.set_master_password(password).await,
            None => Ok(()),
        }
    }

    /// Returns the server's identity, and its modules with their versions.
    pub(crate) async fn identity(&mut self) -> Result<(ServerInfo, Vec<(String, u64)>), ServerError> {
        let text = &self.0.info(&["everything"]).await?;
        Ok((parse_server(text)?, parse_info(text).modules()))
    }

    /// Returns the version of the server's RDB format. The reply to `FUNCTION DUMP` names it, even if the server has no functions.
    pub(crate) async fn rdb_version(&mut self) -> Result<u32, ServerError> {
        let reply = self.0.call(&["FUNCTION", "DUMP"]).await?;
        let dump = reply.as_bytes().and_then(split_dump);
        Ok(dump.ok_or_else(|| unexpected("FUNCTION DUMP"))?.1)
    }

    /// Returns the number of keys in all databases, including the expired ones.
    pub(crate) async fn keys(&mut self) -> Result<u64, ServerError> {
        Ok(parse_info(&self.0.info(&["keyspace"]).await?).keys())
    }

    /// Loads a function library. Returns the server's reason if it refuses the library.
    pub(crate) async fn load_library(&mut self, code: &[u8]) -> Result<Option<String>, ServerError> {
        let reply = self.0.ask(&[&b"FUNCTION"[..], b"LOAD", code]).await?;
        Ok(reply.as_error().map(str::to_owned))
    }

    /// Makes the server write its RDB in the foreground. It answers no client meanwhile.
    pub(crate) async fn save(&mut self, deadline: Duration) -> Result<(), ServerError> {
        self.0.deadline = deadline;
        let saved = self.0.call(&["SAVE"]).await;
        self.0.deadline = SERVER_DEADLINE;
        Ok(saved.map(drop)?)
    }
}

pub(crate) fn unexpected(command: &str) -> CallError {
    let command = command.to_owned();
    CallError::Unexpected { command }
}
