//! Sends the proxy's own commands to the server. Each call waits for its replies, with a deadline.

use super::OWN;
use super::cause::Diagnosis;
use super::login::{Login, Upstream};
use super::protected_connections::{Purpose, Registered};
use crate::protocol::client_state::{ClientState, Repeated};
use bytes::{Bytes, BytesMut};
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_resp::reply::{ReplyScanner, Value, is_busy_or_loading};
use redoubt_resp_client::{Connection, Server, ServerError};
use std::io;
use std::pin::pin;
use std::task::Context;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// The size of one read. An INFO section fits.
const READ_BYTES: usize = 8 * 1024;
/// The longest reply to one of the proxy's own commands. A whole INFO has about 6 KB. COMMAND has 200 KB, and more with each module.
const REPLY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A server connection for the proxy's own commands.
///
/// After any failure, or after a call was dropped before its reply came, replies can no longer be matched to commands. The connection is
/// then *out of step*, and every further call fails.
pub struct Control {
    env: Env,
    /// Marks the connection as the proxy's own. This field is declared before `server`, so that the mark is dropped before the connection
    /// closes.
    registered: Option<Registered>,
    server: Server,
    /// The login to send before the first command.
    login: Option<Login>,
    /// Set after a failure that `server` does not know.
    failed: bool,
    /// A call waits at least this long, whatever deadline it names.
    pub(super) deadline_min: Duration,
}

impl Control {
    /// Connects to the server. If there is a login, the first call sends it in the same write.
    ///
    /// # Errors
    /// When connecting fails, or takes longer than `deadline`.
    pub async fn connect(env: &Env, upstream: &Upstream, deadline: Duration) -> io::Result<Self> {
        let server = Server::connect_through(env, upstream.net(env), upstream.address(), deadline).await?;
        Ok(Control::over(env, server.connection.conn).with_login_of(upstream))
    }

    /// Wraps an idle connection.
    pub fn over(env: &Env, conn: Box<dyn Conn>) -> Self {
        Control {
            env: env.clone(),
            registered: None,
            server: Server::over(env, Connection::new(conn, READ_BYTES), Duration::ZERO)
                .with_reply_limit(REPLY_BYTES_MAX),
            login: None,
            failed: false,
            deadline_min: Duration::ZERO,
        }
    }

    /// Makes the first call log in as the proxy's user.
    pub(crate) fn with_login_of(mut self, upstream: &Upstream) -> Self {
        self.login = upstream.login().cloned();
        self
    }

    /// Allows replies of any size.
    pub(crate) fn without_reply_limit(mut self) -> Self {
        self.server = self.server.with_reply_limit(usize::MAX);
        self
    }

    /// Sends one command and returns its reply, which may be an error reply.
    ///
    /// # Errors
    /// When the connection fails, or the reply can't be parsed or takes longer than `deadline`. `PermissionDenied` when the server refuses
    /// the login. The connection is unusable after any error.
    pub async fn call(&mut self, args: &[&[u8]], deadline: Duration) -> io::Result<Value> {
        let mut replies = self.call_all(&[args], deadline).await?;
        replies
            .pop()
            .ok_or_else(|| io::Error::other("the server sent no reply to a command"))
    }

    /// Sends several commands at once and returns their replies. A server refuses a connection by sending an error and closing it. There
    /// are then fewer replies, and the last is that error.
    ///
    /// # Errors
    /// As [`Control::call`].
    pub async fn call_all(&mut self, commands: &[&[&[u8]]], deadline: Duration) -> io::Result<Vec<Value>> {
        self.check_in_step()?;
        self.server.deadline = deadline.max(self.deadline_min);
        let result = self.exchange(commands).await;
        self.failed = result.is_err();
        result
    }

    /// Works like [`Control::call_all`], for commands that are built at run time.
    pub(crate) async fn call_each(
        &mut self,
        commands: &[Vec<impl AsRef<[u8]>>],
        deadline: Duration,
    ) -> io::Result<Vec<Value>> {
        let words = commands.iter().map(|command| command.iter().map(AsRef::as_ref));
        let commands = Vec::from_iter(words.map(Vec::from_iter));
        let commands = Vec::from_iter(commands.iter().map(Vec::as_slice));
        self.call_all(&commands, deadline).await
    }

    /// Logs the connection out with RESET. The connection then behaves like a new one, so its client must log in if the server requires
    /// that. The connection still reaches the same server process.
    ///
    /// # Errors
    /// As [`Control::call`], and when the server refuses RESET.
    pub async fn reset(&mut self, deadline: Duration) -> io::Result<()> {
        // The proxy hides its own commands from MONITOR, and recognizes them by the argument `OWN`. RESET can't take that argument. So a
        // marked INFO goes first, which makes the proxy hide the RESET that follows.
        let commands: &[&[&[u8]]] = &[&[b"INFO", b"reset", OWN], &[b"RESET"]];
        let replies = self.call_all(commands, deadline).await?;
        let reply = replies.last();
        if reply.and_then(Value::as_str) == Some("RESET") {
            return Ok(());
        }
        self.failed = true;
        let error = reply.and_then(Value::as_error).unwrap_or_default();
        let message = format!("RESET was answered with {reply:?}");
        Err(io::Error::other(Diagnosis::of_reply(error, message)))
    }

    /// Returns the bare connection, and the bytes that were received after the last reply.
    ///
    /// # Errors
    /// When the connection failed or is out of step.
    pub fn into_conn(self) -> io::Result<(Box<dyn Conn>, BytesMut)> {
        self.check_in_step()?;
        Ok((self.server.connection.conn, self.server.connection.input))
    }

    /// Returns the connection, which no longer counts as the proxy's own.
    ///
    /// # Errors
    /// As [`Control::into_conn`], and when the server has sent bytes that no command asked for.
    pub(crate) fn into_idle_conn(self) -> io::Result<Box<dyn Conn>> {
        self.into_registered_conn(Registered::release)
    }

    /// Like [`Control::into_idle_conn`], for a connection that clients share. It stays registered as the proxy's own.
    pub(crate) fn into_shared_conn(self) -> io::Result<Box<dyn Conn>> {
        self.into_registered_conn(|registered| registered.set_purpose(Purpose::Shared))
    }

    fn into_registered_conn(self, update: fn(&Registered)) -> io::Result<Box<dyn Conn>> {
        self.check_in_step()?;
        if !self.server.connection.input.is_empty() {
            return Err(io::Error::other("the server sent an unrequested reply"));
        }
        self.registered.iter().for_each(update);
        Ok(Box::new(RegisteredConn {
            _registered: self.registered,
            conn: self.server.connection.conn,
        }))
    }

    /// Marks the connection as the proxy's own, until a client gets it or it is closed.
    pub(super) fn register(&mut self, registered: Registered) {
        self.registered = Some(registered);
    }

    /// Returns the connection's id at the server, if the connection is proven.
    pub(crate) fn client_id(&self) -> Option<u64> {
        self.registered.as_ref().map(|registered| registered.id)
    }

    /// Whether the connection is still open and has received nothing. `cx` is woken when that changes.
    pub(crate) fn poll_is_idle(&mut self, cx: &mut Context<'_>) -> bool {
        pin!(
            self.server
                .connection
                .conn
                .read_buf(&mut self.server.connection.input)
        )
        .poll(cx)
        .is_pending()
    }

    async fn exchange(&mut self, commands: &[&[&[u8]]]) -> io::Result<Vec<Value>> {
        let login = self.login.take();
        let account = login.as_ref().map(|login| (login.user(), login.password()));
        let auth = account
            .as_ref()
            .map(|(user, password)| [b"AUTH", user.as_bytes(), password.as_bytes()]);
        let all = Vec::from_iter(auth.iter().map(|auth| &auth[..]).chain(commands.iter().copied()));
        let mut replies = Vec::with_capacity(all.len());
        let result = self.server.call_all_into(&all, &mut replies).await;
        if let Some(login) = login.filter(|_| !replies.is_empty())
            && let Some(error) = replies.remove(0).as_error()
        {
            return Err(login.on_refused(&self.env, error).await);
        }
        match result {
            Err(ServerError::Broken { .. }) if replies.last().and_then(Value::as_error).is_some() => {
                Ok(replies)
            }
            result => Ok(result.map(|()| replies)?),
        }
    }

    /// Sends an encoded command and returns its encoded reply. Don't use it on a connection that must log in first.
    ///
    /// # Errors
    /// As [`Control::call`].
    pub async fn pass(&mut self, command: &[u8], deadline: Duration) -> io::Result<Bytes> {
        let mut replies = self.pass_all(command, 1, deadline).await?;
        Ok(replies.pop().unwrap_or_default())
    }

    /// Works like [`Control::pass`], for `count` commands.
    async fn pass_all(
        &mut self,
        commands: &[u8],
        count: usize,
        deadline: Duration,
    ) -> io::Result<Vec<Bytes>> {
        self.check_in_step()?;
        self.failed = true;
        let connection = &mut self.server.connection;
        let exchange = async {
            connection.write(commands).await?;
            let mut replies = Vec::with_capacity(count);
            for _ in 0..count {
                replies.push(connection.frame(ReplyScanner::new()).await?);
            }
            Ok::<_, redoubt_resp_client::Error>(replies)
        };
        let reply = self.env.timeout(deadline, exchange).await;
        let reply = reply.map_err(|elapsed| io::Error::new(io::ErrorKind::TimedOut, elapsed))?;
        self.failed = reply.is_err();
        reply.map_err(|error| error.into_io("the server's reply is too long"))
    }

    /// Gives this new connection a client's state.
    ///
    /// # Errors
    /// As [`Control::call`], and when the state can't be repeated. The kind is `ResourceBusy` if a running script is the cause.
    pub(crate) async fn repeat(&mut self, state: &ClientState, deadline: Duration) -> io::Result<()> {
        let rounds = state.rounds();
        let rounds = rounds
            .ok_or_else(|| io::Error::other("the effect of one of the client's commands is unknown"))?;
        for round in &rounds {
            self.repeat_round(round, deadline).await?;
        }
        Ok(())
    }

    /// Works like [`Control::repeat`], for commands that may be sent together.
    pub(crate) async fn repeat_round(&mut self, round: &[Repeated], deadline: Duration) -> io::Result<()> {
        if round.is_empty() {
            return Ok(());
        }
        let replies = self
            .pass_all(&Repeated::pipeline(round), round.len(), deadline)
            .await?;
        let mut answered = round.iter().zip(replies);
        let Some((_, reply)) =
            answered.find(|(command, reply)| command.is_required && reply.starts_with(b"-"))
        else {
            return Ok(());
        };
        let kind = match reply.starts_with(b"-BUSY ") {
            true => io::ErrorKind::ResourceBusy,
            false => io::ErrorKind::Other,
        };
        Err(io::Error::new(
            kind,
            "the server refuses a command that it has accepted from this client before",
        ))
    }

    /// Fails if an earlier call failed or left replies unread.
    fn check_in_step(&self) -> io::Result<()> {
        match self.failed {
            true => Err(ServerError::OutOfStep.into()),
            false => Ok(self.server.check_in_step()?),
        }
    }
}

/// A connection that stays registered until it is dropped.
struct RegisteredConn {
    /// This field is declared before `conn`, so that the registration is dropped before the connection closes.
    _registered: Option<Registered>,
    conn: Box<dyn Conn>,
}

redoubt_env::delegate_io_to_conn!(RegisteredConn);

/// Rejects the replies of a busy or loading server. The proxy asks the server to describe itself, and keeps the replies for a whole
/// session. So the proxy must not keep a temporary error in place of such a reply.
///
/// # Errors
/// When one of the replies is `BUSY` or `LOADING`. A retry may succeed.
pub(crate) fn reject_busy_replies(replies: &[Value]) -> io::Result<()> {
    let mut errors = replies.iter().filter_map(Value::as_error);
    match errors.find(|error| is_busy_or_loading(error)) {
        Some(error) => Err(io::Error::other(Diagnosis::of_reply(error, error))),
        None => Ok(()),
    }
}
