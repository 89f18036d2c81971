//! Proves that a connection leads to the session's server process (H9).
//!
//! Two connections to the same name or address may reach different servers. A server that was killed and restarted answers at the same
//! port, with older data and plausible offsets. So the proxy sends no client data over a connection until the server has reported the
//! session's `run_id` on that same connection. The connection is then *proven*. One check is enough, because an open connection always
//! stays with the same process.

use super::cause::{Cause, HasCause};
use super::protected_connections::{OwnConnection, Purpose};
use super::server_bugs::ServerFaults;
use super::{Control, OWN, fetch_command_table};
use crate::session::{EndReason, Session};
use bytes::BytesMut;
use redoubt_env::net::Conn;
use redoubt_env::{Env, planted};
use redoubt_resp::command_table::CommandTable;
use redoubt_resp::compatibility::is_tested;
use redoubt_resp::info::{Flavor, parse_server};
use redoubt_resp::reply::{Value, is_busy_or_loading};
use redoubt_types::limits::{PROVE_DEADLINE, UPSTREAM_RETRY_PAUSE};
use std::io;

/// A connection to the session's server process.
pub struct Proven {
    /// The connection. It has carried only the commands that check the process.
    pub control: Control,
}

impl Proven {
    /// Returns the underlying connection, and any bytes that the server sent after its replies to the check.
    ///
    /// # Errors
    /// When the connection has failed.
    pub fn into_conn(self) -> io::Result<(Box<dyn Conn>, BytesMut)> {
        self.control.into_conn()
    }
}

/// Why a connection is not proven.
#[derive(Debug, thiserror::Error)]
pub enum ProveError {
    /// Another process answers. The session has been ended.
    #[error("{0}")]
    Changed(String),
    /// The server refuses the connection with this error.
    #[error("the server refuses the proxy's connection: {0}")]
    Refused(String),
    /// The connection failed, or no reply came. A retry may succeed.
    #[error("a request to the server failed: {0}")]
    Unavailable(#[from] io::Error),
}

impl HasCause for ProveError {
    fn root_cause(&self) -> Cause {
        match self {
            ProveError::Refused(reply) => Cause::of(reply),
            ProveError::Unavailable(error) => error.root_cause(),
            ProveError::Changed(_) => Cause::NoAnswer,
        }
    }
}

impl ProveError {
    /// Whether the server has answered, but refuses the connection or the login.
    pub(crate) fn is_refusal(&self) -> bool {
        match self {
            ProveError::Refused(_) => true,
            ProveError::Unavailable(error) => error.kind() == io::ErrorKind::PermissionDenied,
            ProveError::Changed(_) => false,
        }
    }
}

/// Connects to the session's server as the proxy's user, and checks the server's `run_id`. This function waits while a script keeps the
/// server busy (H11). The caller sets the deadline, if any.
///
/// # Errors
/// When the server refuses or can't be reached, or when another process answers. If another process answers, this function also ends the
/// session.
pub async fn prove(session: &Session, env: &Env) -> Result<Proven, ProveError> {
    let control = Control::connect(env, &session.upstream, PROVE_DEADLINE).await?;
    prove_open(session, env, control).await
}

/// Like [`prove`], for a connection that is open already.
pub(crate) async fn prove_open(
    session: &Session,
    env: &Env,
    mut control: Control,
) -> Result<Proven, ProveError> {
    loop {
        let sent_at = session.mark(env.now());
        let commands: &[&[&[u8]]] = &[&[b"INFO", b"server", OWN], &[b"CLIENT", b"INFO"]];
        let replies = control.call_all(commands, PROVE_DEADLINE).await?;
        if let Some(error) = replies.iter().find_map(Value::as_error) {
            if is_busy_or_loading(error) {
                session.refused_as_busy(error, sent_at, env.now());
                env.sleep(UPSTREAM_RETRY_PAUSE).await;
                continue;
            }
            return Err(ProveError::Refused(error.to_owned()));
        }
        let [server, client] = replies.as_slice() else {
            return Err(io::Error::other("the server did not answer both INFO and CLIENT INFO").into());
        };
        check_process(session, server)?;
        session.hold.busy_tracker().on_free();
        let own_connection = OwnConnection::of(client, Purpose::Asks).ok_or_else(|| {
            io::Error::other("the reply to CLIENT INFO lacks the connection's id or address")
        })?;
        control.register(session.peers.register(own_connection));
        return Ok(Proven { control });
    }
}

/// Returns the commands of the session's server. If the session lacks them, this function reads them through `control`, which must be
/// proven. The result of `reconnect` may replace `control`.
pub(crate) async fn load_commands(
    session: &Session,
    control: &mut Control,
    reconnect: impl Future<Output = Result<Control, ProveError>>,
) -> Result<CommandTable, ProveError> {
    if session.peers.commands().is_empty() {
        let reply = fetch_command_table(control, reconnect).await?;
        session.learn_commands(&CommandTable::from_reply(&reply));
    }
    Ok(session.peers.commands())
}

/// Opens a proven connection for a client, and then logs the proxy's user out. The server alone then decides what the client may do.
///
/// # Errors
/// The same as for [`prove`].
pub async fn prove_for_client(session: &Session, env: &Env) -> Result<Proven, ProveError> {
    let mut proven = prove(session, env).await?;
    if session.upstream.login().is_some() && !planted::on("client_has_the_proxys_login") {
        proven.control.reset(PROVE_DEADLINE).await?;
    }
    Ok(proven)
}

/// Connects to the session's server address without logging in. The process at the other end is unknown, so no command that reads or writes
/// data may pass over the connection.
///
/// # Errors
/// When connecting fails or times out.
pub(crate) async fn connect_unproven(session: &Session, env: &Env) -> io::Result<Control> {
    let conn = env
        .timeout(PROVE_DEADLINE, session.upstream.connect(env))
        .await
        .map_err(io::Error::other)??;
    Ok(Control::over(env, conn))
}

fn check_process(session: &Session, server: &Value) -> Result<(), ProveError> {
    let text = server
        .as_bytes()
        .ok_or_else(|| io::Error::other("the reply to INFO is not a string"))?;
    let info = parse_server(text).map_err(io::Error::other)?;
    if info.run_id != session.run_id && !planted::on("h09_no_run_id") {
        let why = format!(
            "the server at {} has restarted or was replaced: its run_id is {}, not {}",
            session.upstream, info.run_id, session.run_id
        );
        session.end(EndReason::ServerChanged(why.clone()));
        return Err(ProveError::Changed(why));
    }
    if !is_tested(&info) {
        session.peers.mark_untested();
    }
    session
        .peers
        .set_server(ServerFaults::of(&info), info.flavor == Flavor::Valkey);
    Ok(())
}
