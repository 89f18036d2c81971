//! Sends the proxy's own commands to the server. Each call waits for its replies, with a deadline.

use super::OWN;
use super::cause::Diagnosis;
use super::login::{Login, Upstream};
use super::protected_connections::{Purpose, Registered};
use bytes::{Bytes, BytesMut};
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_resp::reply::{ReplyError, ReplyScanner, Value, is_busy_or_loading, parse_frame};
use redoubt_resp_client::{Connection, Error};
use std::io::{self, Write};
use std::pin::pin;
use std::task::Context;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// The size of one read. An INFO section fits.
const READ_BYTES: usize = 8 * 1024;
/// The longest reply to one of the proxy's own commands. A whole INFO has about 6 KB. COMMAND has 200 KB, and more with each module.
const REPLY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A string of this size is not copied. The copy of a large key's dump could block the thread until the lease lapses.
const UNCOPIED_BYTES_MIN: usize = 1024 * 1024;

/// A server connection for the proxy's own commands.
///
/// After any failure, or after a call was dropped before its reply came, replies can no longer be matched to commands. The connection is
/// then *out of step*, and every further call fails.
pub struct Control {
    env: Env,
    /// Marks the connection as the proxy's own. This field is declared before `server`, so that the mark is dropped before the connection
    /// closes.
    registered: Option<Registered>,
    server: Connection,
    /// The login to send before the first command.
    login: Option<Login>,
    /// The number of replies that are still unread.
    unread_replies: usize,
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
        let conn = env
            .timeout(deadline, upstream.connect(env))
            .await
            .map_err(timed_out)??;
        Ok(Control {
            login: upstream.login().cloned(),
            ..Control::over(env, conn)
        })
    }

    /// Wraps an idle connection.
    pub fn over(env: &Env, conn: Box<dyn Conn>) -> Self {
        Control {
            env: env.clone(),
            registered: None,
            server: Connection::new(conn, READ_BYTES).with_reply_limit(REPLY_BYTES_MAX),
            login: None,
            unread_replies: 0,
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
        let env = self.env.clone();
        let deadline = deadline.max(self.deadline_min);
        let result = env.timeout(deadline, self.exchange(commands)).await;
        let result = result.unwrap_or_else(|elapsed| Err(timed_out(elapsed)));
        self.failed = result.is_err();
        result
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
        Ok((self.server.conn, self.server.input))
    }

    /// Returns the bare connection.
    ///
    /// # Errors
    /// As [`Control::into_conn`], and when the server has sent bytes that no command asked for.
    pub(crate) fn into_idle_conn(self) -> io::Result<Box<dyn Conn>> {
        self.check_idle()?;
        Ok(self.server.conn)
    }

    /// Like [`Control::into_idle_conn`], for a connection that clients share. It stays registered as the proxy's own.
    pub(crate) fn into_shared_conn(self) -> io::Result<Box<dyn Conn>> {
        self.check_idle()?;
        if let Some(registered) = &self.registered {
            registered.set_purpose(Purpose::Shared);
        }
        Ok(Box::new(RegisteredConn {
            _registered: self.registered,
            conn: self.server.conn,
        }))
    }

    fn check_idle(&self) -> io::Result<()> {
        self.check_in_step()?;
        if !self.server.input.is_empty() {
            return Err(io::Error::other("the server sent an unrequested reply"));
        }
        Ok(())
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
    pub fn poll_is_idle(&mut self, cx: &mut Context<'_>) -> bool {
        pin!(self.server.conn.read_buf(&mut self.server.input))
            .poll(cx)
            .is_pending()
    }

    async fn exchange(&mut self, commands: &[&[&[u8]]]) -> io::Result<Vec<Value>> {
        let login = self.login.take();
        let account = login.as_ref().map(|login| (login.user(), login.password()));
        let auth = account
            .as_ref()
            .map(|(user, password)| [b"AUTH", user.as_bytes(), password.as_bytes()]);
        self.unread_replies = commands.len() + usize::from(login.is_some());
        let all = Vec::from_iter(auth.iter().map(|auth| &auth[..]).chain(commands.iter().copied()));
        write_commands(&mut self.server, &all).await?;
        if let Some(login) = &login {
            let reply = self.read_reply().await?;
            if let Some(error) = reply.as_error() {
                return Err(login.on_refused(&self.env, error));
            }
            self.unread_replies -= 1;
        }
        let mut replies = Vec::with_capacity(commands.len());
        while self.unread_replies > 0 {
            match self.read_reply().await {
                Ok(reply) => replies.push(reply),
                Err(_) if replies.last().is_some_and(|a: &Value| a.as_error().is_some()) => {
                    return Ok(replies);
                }
                Err(error) => return Err(error),
            }
            self.unread_replies -= 1;
        }
        Ok(replies)
    }

    /// Sends an encoded command and returns its encoded reply. Don't use it on a connection that must log in first.
    ///
    /// # Errors
    /// As [`Control::call`].
    pub async fn pass(&mut self, command: &[u8], deadline: Duration) -> io::Result<Bytes> {
        self.check_in_step()?;
        self.unread_replies = 1;
        let env = self.env.clone();
        let exchange = async {
            self.server.write(command).await?;
            self.server.frame(ReplyScanner::new()).await.map_err(io_error)
        };
        let reply = env.timeout(deadline, exchange).await.map_err(timed_out)??;
        self.unread_replies = 0;
        Ok(reply)
    }

    async fn read_reply(&mut self) -> io::Result<Value> {
        let frame = self
            .server
            .frame(ReplyScanner::shallow())
            .await
            .map_err(io_error)?;
        if let [b'$', ..] = frame[..]
            && let Some(header_end) = frame.iter().position(|byte| *byte == b'\n')
            && frame.len() > UNCOPIED_BYTES_MIN
        {
            return Ok(Value::Bulk(frame.slice(header_end + 1..frame.len() - 2)));
        }
        let parsed = parse_frame(&frame).and_then(|parsed| parsed.ok_or(ReplyError::BadContent));
        Ok(parsed.map_err(io::Error::other)?.0)
    }

    /// Fails if an earlier call failed or left replies unread.
    fn check_in_step(&self) -> io::Result<()> {
        if self.failed || self.unread_replies > 0 {
            return Err(io::Error::other(
                "the connection to the server is unusable after an earlier failure",
            ));
        }
        Ok(())
    }
}

/// A connection that stays registered as the proxy's own until it is dropped.
struct RegisteredConn {
    /// This field is declared before `conn`, so that the registration is dropped before the connection closes.
    _registered: Option<Registered>,
    conn: Box<dyn Conn>,
}

redoubt_env::delegate_io_to_conn!(RegisteredConn);

/// Sends the commands in one write, unless an argument is large.
pub(crate) async fn write_commands(connection: &mut Connection, commands: &[&[&[u8]]]) -> io::Result<()> {
    let mut output = Vec::new();
    for args in commands {
        write!(output, "*{}\r\n", args.len())?;
        for arg in *args {
            write!(output, "${}\r\n", arg.len())?;
            if arg.len() < UNCOPIED_BYTES_MIN {
                output.extend_from_slice(arg);
            } else {
                connection.write(&std::mem::take(&mut output)).await?;
                connection.write(arg).await?;
            }
            output.extend_from_slice(b"\r\n");
        }
    }
    connection.write(&output).await
}

fn io_error(error: Error) -> io::Error {
    error.into_io("the server's reply is too long")
}

fn timed_out(elapsed: redoubt_env::Elapsed) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, elapsed)
}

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
