//! Queries and controls a stock server over one RESP connection. The replay sends the journal's data to that server.

use crate::config::{SERVER_DEADLINE, SERVER_REPLY_BYTES_MAX};
use crate::keyspace::keys_by_db;
use redoubt_env::Env;
use redoubt_resp::info::{
    InfoError, ReplicationInfo, ServerInfo, parse_info, parse_replication, parse_server,
};
use redoubt_resp::reply::{ReplyError, Value};
use redoubt_resp::stream::encoded;
use redoubt_resp_client::{Connection, Error};
use std::io;
use std::time::Duration;

/// A failure of the server.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServerError {
    #[error("the server can't be reached: {0}")]
    Io(#[from] io::Error),
    #[error("the server gave no answer to {0} within {1:?}")]
    Silent(String, Duration),
    #[error("the server closed the connection")]
    Closed,
    #[error("the server does not answer like a redis-server: {0}")]
    Reply(#[from] ReplyError),
    #[error("the server does not answer like a redis-server: {0}")]
    Info(#[from] InfoError),
    #[error("the server answered {command} with: {reply}")]
    Refused { command: String, reply: String },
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

/// A connection to the server.
pub(crate) struct ServerConnection {
    env: Env,
    conn: Connection,
}

impl ServerConnection {
    /// Connects to `address` (`host:port`).
    pub(crate) async fn connect(env: &Env, address: &str) -> Result<Self, ServerError> {
        let connecting = env.timeout(SERVER_DEADLINE, env.net().connect(address)).await;
        let conn = connecting
            .map_err(|_| ServerError::Silent("a connection attempt".to_owned(), SERVER_DEADLINE))??;
        Ok(ServerConnection {
            env: env.clone(),
            conn: Connection::new(conn, 4096).with_reply_limit(SERVER_REPLY_BYTES_MAX),
        })
    }

    /// Returns the IP address at which the server sees this program. The server can connect back to that address, unless there is address
    /// translation in between.
    pub(crate) async fn local_address(&mut self) -> Result<String, ServerError> {
        let reply = self.call(&["CLIENT", "INFO"]).await?;
        let address = reply
            .as_str()
            .and_then(|t| t.split(' ').find_map(|field| field.strip_prefix("addr=")));
        let ip = address
            .and_then(|a| a.rsplit_once(':'))
            .map(|(ip, _)| ip.trim_matches(['[', ']']));
        ip.map(str::to_owned)
            .ok_or_else(|| unexpected("CLIENT INFO", &reply))
    }

    /// Reads the state that decides whether the server is a valid target for a rebuild.
    pub(crate) async fn state(&mut self) -> Result<ServerState, ServerError> {
        let text = &self.call_bytes(&["INFO"]).await?;
        let server = parse_server(text)?;
        let replication = parse_replication(text)?;
        let keys = keys_by_db(parse_info(text)).map(|(_, keys)| keys).sum();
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
        let reply = self.call(&["FUNCTION", "LIST"]).await?;
        reply
            .as_array()
            .map(<[Value]>::len)
            .ok_or_else(|| unexpected("FUNCTION LIST", &reply))
    }

    /// Reads the replication section of INFO.
    pub(crate) async fn replication(&mut self) -> Result<ReplicationInfo, ServerError> {
        let text = &self.call_bytes(&["INFO", "replication"]).await?;
        Ok(parse_replication(text)?)
    }

    /// Makes the server a replica of `host:port`.
    pub(crate) async fn replicate_from(&mut self, host: &str, port: &str) -> Result<(), ServerError> {
        self.call_ok(&["REPLICAOF", host, port]).await
    }

    /// Returns the password that the server sends to its master, or an empty string if it has none.
    pub(crate) async fn master_password(&mut self) -> Result<String, ServerError> {
        let reply = self.call(&["CONFIG", "GET", "masterauth"]).await?;
        let password = reply.field("masterauth").and_then(Value::as_str);
        password
            .map(str::to_owned)
            .ok_or_else(|| ServerError::Unexpected("the server's masterauth can't be read".to_owned()))
    }

    /// Sets the password that the server sends to its master.
    pub(crate) async fn set_master_password(&mut self, password: &str) -> Result<(), ServerError> {
        // Replace the errors that `call_ok` returns, because they quote the whole command, including the password.
        let command = "CONFIG SET masterauth".to_owned();
        match self.call_ok(&["CONFIG", "SET", "masterauth", password]).await {
            Err(ServerError::Silent(_, deadline)) => Err(ServerError::Silent(command, deadline)),
            Err(ServerError::Refused { .. }) => {
                Err(ServerError::Unexpected(format!("the server refused {command}")))
            }
            other => other,
        }
    }

    /// Sets a parameter whose value is no secret.
    pub(crate) async fn set_parameter(&mut self, name: &str, value: &str) -> Result<(), ServerError> {
        self.call_ok(&["CONFIG", "SET", name, value]).await
    }

    /// Whether the server knows `command` as a write.
    pub(crate) async fn is_write(&mut self, command: &str) -> Result<bool, ServerError> {
        let reply = self.call(&["COMMAND", "INFO", command]).await?;
        let flags = || reply.as_array()?.first()?.as_array()?.get(2)?.as_array();
        Ok(flags().is_some_and(|flags| flags.iter().any(|flag| flag.as_str() == Some("write"))))
    }

    /// Makes the server a master again, and restores its `master_password` if one is given.
    pub(crate) async fn detach(&mut self, master_password: Option<&str>) -> Result<(), ServerError> {
        self.call_ok(&["REPLICAOF", "NO", "ONE"]).await?;
        match master_password {
            Some(password) => self.set_master_password(password).await,
            None => Ok(()),
        }
    }

    /// Returns the server's identity, and its modules with their versions.
    pub(crate) async fn identity(&mut self) -> Result<(ServerInfo, Vec<(String, u64)>), ServerError> {
        let text = &self.call_bytes(&["INFO", "everything"]).await?;
        Ok((parse_server(text)?, parse_info(text).modules()))
    }

    /// Returns the reply to `FUNCTION DUMP`, which shows the version of the server's RDB format.
    pub(crate) async fn function_dump(&mut self) -> Result<Vec<u8>, ServerError> {
        let reply = self.call(&["FUNCTION", "DUMP"]).await?;
        Ok(reply.as_bytes().unwrap_or_default().to_vec())
    }

    /// Loads a function library. Returns the server's reason if it refuses the library.
    pub(crate) async fn load_library(&mut self, code: &[u8]) -> Result<Option<String>, ServerError> {
        let command = encoded(&[b"FUNCTION", b"LOAD", code]);
        let exchange = async {
            self.conn.write(&command).await?;
            self.conn.reply().await
        };
        let reply = self.env.timeout(SERVER_DEADLINE, exchange).await;
        let reply = reply.map_err(|_| ServerError::Silent("FUNCTION LOAD".to_owned(), SERVER_DEADLINE))?;
        let reply = reply.map_err(|error| ServerError::Unexpected(error.to_string()))?;
        Ok(reply.as_error().map(str::to_owned))
    }

    /// Makes the server write its RDB in the foreground. It answers no client meanwhile.
    pub(crate) async fn save(&mut self, deadline: Duration) -> Result<(), ServerError> {
        let reply = self.call_within(deadline, &["SAVE"]).await?;
        match reply.as_str() {
            Some("OK") => Ok(()),
            _ => Err(unexpected("SAVE", &reply)),
        }
    }

    async fn call_bytes(&mut self, command: &[&str]) -> Result<Vec<u8>, ServerError> {
        let reply = self.call(command).await?;
        let bytes = reply.as_bytes().map(<[u8]>::to_vec);
        bytes.ok_or_else(|| unexpected(&command.join(" "), &reply))
    }

    async fn call_ok(&mut self, command: &[&str]) -> Result<(), ServerError> {
        let reply = self.call(command).await?;
        // A server that is already in the requested state adds text after the OK.
        match reply.as_str() {
            Some(text) if text.starts_with("OK") => Ok(()),
            _ => Err(unexpected(&command.join(" "), &reply)),
        }
    }

    /// Sends one command and returns its reply. An error reply becomes [`ServerError::Refused`].
    async fn call(&mut self, command: &[&str]) -> Result<Value, ServerError> {
        self.call_within(SERVER_DEADLINE, command).await
    }

    async fn call_within(&mut self, deadline: Duration, command: &[&str]) -> Result<Value, ServerError> {
        let name = command.join(" ");
        let reply = self.env.timeout(deadline, self.conn.call(command)).await;
        let reply = reply.map_err(|_| ServerError::Silent(name.clone(), deadline))?;
        let reply = reply.map_err(|error| match error {
            Error::Io(error) => ServerError::Io(error),
            Error::Reply(error) => ServerError::Reply(error),
            Error::Closed => ServerError::Closed,
            Error::TooLong => ServerError::Unexpected(format!(
                "the server's answer to {} has more than {SERVER_REPLY_BYTES_MAX} bytes",
                command[0]
            )),
            other => ServerError::Unexpected(other.to_string()),
        })?;
        reply.reject_error(|error| ServerError::Refused {
            command: name,
            reply: error.to_owned(),
        })
    }
}

/// Returns a server's error reply without the arguments that the server quotes for an unknown command. They may be keys, values or a
/// password.
pub(crate) fn without_arguments(error: &str) -> &str {
    error.split(", with args").next().unwrap_or_default()
}

fn unexpected(command: &str, reply: &Value) -> ServerError {
    ServerError::Refused {
        command: command.to_owned(),
        reply: format!("{reply:?}").chars().take(200).collect(),
    }
}
