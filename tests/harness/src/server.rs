//! Starts stock servers for a test, and connects to them.

use crate::{query, try_exec, try_query};
use redis::aio::MultiplexedConnection;
use redoubt_test_server::ServerProcess;
use std::path::Path;
use std::time::Duration;

/// A running redis-server. Dropping the handle kills it.
pub struct Server {
    /// Its port on loopback.
    pub port: u16,
    process: ServerProcess,
}

impl Server {
    /// Starts an empty server with extra arguments.
    pub async fn start(args: &[&str]) -> Server {
        Self::start_debuggable(Path::new("redis-server"), args).await
    }

    /// Starts an empty server from `program` and enables `DEBUG`. The version must support `--enable-debug-command`.
    pub async fn start_debuggable(program: &Path, args: &[&str]) -> Server {
        let args = [&["--enable-debug-command", "local"], args].concat();
        Self::start_program(program, &args).await
    }

    /// Starts an empty server of any version from `program`, with extra arguments.
    pub async fn start_program(program: &Path, args: &[&str]) -> Server {
        Self::start_with_password(program, args, "").await
    }

    /// Starts an empty server from `program`. The password of the server's default user is set to `password`.
    pub async fn start_with_password(program: &Path, args: &[&str], password: &str) -> Server {
        let password_args: &[&str] = &["--requirepass", password][..if password.is_empty() { 0 } else { 2 }];
        let process = ServerProcess::spawn(program, &[args, password_args].concat(), None);
        let port = process.port;
        let server = Server { port, process };
        crate::eventually("the server answers", Duration::from_secs(10), || async {
            let mut conn = try_connect_as(server.port, "", password).await?;
            try_query::<String>(&mut conn, "PING").await
        })
        .await;
        server
    }

    /// Returns `host:port`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Connects to the server.
    pub async fn connect(&self) -> MultiplexedConnection {
        connect(self.port).await
    }
}

/// Connects to a port on loopback.
///
/// # Panics
/// When the connection fails.
pub async fn connect(port: u16) -> MultiplexedConnection {
    try_connect(port)
        .await
        .unwrap_or_else(|e| panic!("can't connect to port {port}: {e}"))
}

/// Sets a server parameter with `CONFIG SET`.
///
/// # Panics
/// When the server refuses.
pub async fn config_set(server: &mut MultiplexedConnection, name: &str, value: &str) {
    let result = try_exec(server, ("CONFIG", "SET", name, value)).await;
    result.unwrap_or_else(|e| panic!("CONFIG SET {name} {value}: {e}"));
}

/// Connects to a port on loopback. The reply timeout is longer than a proxy's longest deadline.
///
/// # Errors
/// When the connection fails.
pub async fn try_connect(port: u16) -> redis::RedisResult<MultiplexedConnection> {
    try_connect_as(port, "", "").await
}

/// Connects to a port on loopback as `user`. An empty name means the default user. An empty password skips authentication.
///
/// # Errors
/// When the connection or the authentication fails.
pub async fn try_connect_as(
    port: u16,
    user: &str,
    password: &str,
) -> redis::RedisResult<MultiplexedConnection> {
    let login = match password {
        "" => String::new(),
        password => format!("{user}:{password}@"),
    };
    let client = redis::Client::open(format!("redis://{login}127.0.0.1:{port}/"))?;
    connect_client(&client).await
}

/// Connects with timeouts that outlast a failover. The crate's own timeouts are a second at most.
///
/// # Errors
/// When the server refuses the connection or the login.
pub async fn connect_client(client: &redis::Client) -> redis::RedisResult<MultiplexedConnection> {
    let config = redis::AsyncConnectionConfig::new()
        .set_response_timeout(Some(Duration::from_secs(100)))
        .set_connection_timeout(Some(Duration::from_secs(20)));
    client.get_multiplexed_async_connection_with_config(&config).await
}

/// Returns a field of an `INFO` section.
///
/// # Panics
/// When the server does not answer or has no such field.
pub async fn info_field(conn: &mut MultiplexedConnection, section: &str, field: &str) -> String {
    let text: String = query(conn, ("INFO", section)).await;
    let line = text
        .lines()
        .find_map(|l| l.strip_prefix(field)?.strip_prefix(':'));
    line.unwrap_or_else(|| panic!("INFO {section} has no {field}: {text}"))
        .to_owned()
}

/// Returns a server's `master_repl_offset`.
pub async fn master_offset(conn: &mut MultiplexedConnection) -> u64 {
    let offset = info_field(conn, "replication", "master_repl_offset").await;
    offset.parse().expect("an offset")
}
