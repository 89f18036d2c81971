//! Calls a server: connects, logs in, limits the time of each call, and names the command in each error.

use crate::{Connection, Error};
use bytes::Bytes;
use redoubt_env::net::Net;
use redoubt_env::{Elapsed, Env};
use redoubt_resp::command_table::has_subcommands;
use redoubt_resp::reply::Value;
use std::io;
use std::time::Duration;

/// The size of one read.
const READ_BYTES: usize = 64 * 1024;

/// The reason that a call failed. `command` is a name such as `CONFIG SET`. It never has arguments, because they may be secret.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the type and its variants explain the fields")]
pub enum ServerError {
    /// Connecting failed or took too long.
    #[error("the server can't be reached: {0}")]
    Unreachable(io::Error),
    /// The reply did not arrive in time. The command may still run.
    #[error("the server gave no answer to {command} within {deadline:?}")]
    Silent { command: String, deadline: Duration },
    /// The connection broke, or the reply is invalid or too long. The command may have run.
    #[error("{command} failed: {cause}")]
    Broken { command: String, cause: Error },
    /// An earlier call got no reply, so this call sent nothing.
    #[error("the connection to the server is unusable after an earlier failure")]
    OutOfStep,
    /// The server answered [`Server::log_in`] with this error.
    #[error("the server answered AUTH with: {0}")]
    LoginRefused(String),
    /// The server answered with the error `reply`.
    #[error("the server answered {command} with: {reply}")]
    Refused { command: String, reply: String },
    /// The reply has the wrong type.
    #[error("the server's reply to {command} has an unexpected form")]
    Unexpected { command: String },
}

/// Keeps the kind of an I/O error. Silence is `TimedOut`, a closed connection is `UnexpectedEof`, and a refused login is `PermissionDenied`.
impl From<ServerError> for io::Error {
    fn from(error: ServerError) -> io::Error {
        match error {
            ServerError::Unreachable(error) => error,
            ServerError::Silent { deadline, .. } => timed_out(Elapsed(deadline)),
            ServerError::Broken { cause, .. } => cause.into_io("the server's reply is too long"),
            ServerError::LoginRefused(_) => io::Error::new(io::ErrorKind::PermissionDenied, error),
            _ => io::Error::other(error),
        }
    }
}

/// A connection to a server, on which each call waits for its replies.
///
/// If a call ends or is dropped before its last reply, later replies would not match their commands. So every further call fails with
/// [`ServerError::OutOfStep`]. An error reply leaves the connection usable.
pub struct Server {
    env: Env,
    /// The connection, for exchanges that are no calls, such as a sync. Its user must read every reply before the next call.
    pub connection: Connection,
    /// The time limit of each call. `Duration::MAX` sets no timer, for a caller that limits the time itself.
    pub deadline: Duration,
    awaits_reply: bool,
}

impl Server {
    /// Connects to `address`. `deadline` limits the connection attempt, and then each call.
    pub async fn connect(env: &Env, address: &str, deadline: Duration) -> Result<Server, ServerError> {
        Self::connect_through(env, &**env.net(), address, deadline).await
    }

    /// Works like [`Server::connect`] on another network, such as one with TLS.
    pub async fn connect_through(
        env: &Env,
        net: &dyn Net,
        address: &str,
        deadline: Duration,
    ) -> Result<Server, ServerError> {
        let conn = within(env, deadline, net.connect(address)).await;
        let conn = conn.map_err(timed_out).flatten();
        let connection = Connection::new(conn.map_err(ServerError::Unreachable)?, READ_BYTES);
        Ok(Server::over(env, connection, deadline))
    }

    /// Wraps an idle connection.
    pub fn over(env: &Env, connection: Connection, deadline: Duration) -> Server {
        Server {
            env: env.clone(),
            connection,
            deadline,
            awaits_reply: false,
        }
    }

    /// Limits the size of a reply, as [`Connection::with_reply_limit`] does. A new connection has no limit.
    #[must_use]
    pub fn with_reply_limit(mut self, reply_bytes_max: usize) -> Server {
        self.connection.reply_bytes_max = reply_bytes_max;
        self
    }

    /// Logs in as `user`, or else as the default user.
    pub async fn log_in(&mut self, user: Option<&str>, password: &str) -> Result<(), ServerError> {
        let command = Vec::from_iter([Some("AUTH"), user, Some(password)].into_iter().flatten());
        let refused = |reply: &str| ServerError::LoginRefused(without_arguments(reply).to_owned());
        self.ask(&command).await?.reject_error(refused).map(drop)
    }

    /// Sends one command and returns its reply. An error reply becomes [`ServerError::Refused`].
    pub async fn call<W: AsRef<[u8]>>(&mut self, command: &[W]) -> Result<Value, ServerError> {
        let reply = self.ask(command).await?;
        reply.reject_error(|reply| ServerError::Refused {
            command: name_of(command),
            reply: without_arguments(reply).to_owned(),
        })
    }

    /// Sends one command and returns its reply, which may be an error reply.
    pub async fn ask<W: AsRef<[u8]>>(&mut self, command: &[W]) -> Result<Value, ServerError> {
        let command = Vec::from_iter(command.iter().map(W::as_ref));
        Ok(self.call_all(&[&command]).await?.swap_remove(0))
    }

    /// Returns the text of these sections of `INFO`, or else of the default sections.
    pub async fn info(&mut self, sections: &[&str]) -> Result<Bytes, ServerError> {
        match self.call(&[&["INFO"], sections].concat()).await? {
            Value::Bulk(text) | Value::Simple(text) => Ok(text),
            _ => Err(ServerError::Unexpected {
                command: "INFO".to_owned(),
            }),
        }
    }

    /// Sends the commands at once, and returns one reply for each. The replies may be error replies.
    pub async fn call_all(&mut self, commands: &[&[&[u8]]]) -> Result<Vec<Value>, ServerError> {
        let mut replies = Vec::with_capacity(commands.len());
        self.call_all_into(commands, &mut replies).await?;
        Ok(replies)
    }

    /// Works like [`Server::call_all`], but appends each reply to `replies`. So the caller keeps the replies that came before a failure,
    /// such as the error with which a server refuses and closes a connection.
    pub async fn call_all_into(
        &mut self,
        commands: &[&[&[u8]]],
        replies: &mut Vec<Value>,
    ) -> Result<(), ServerError> {
        self.check_in_step()?;
        self.awaits_reply = true;
        let mut answered = 0;
        let exchange = async {
            self.connection.send_bytes(commands).await?;
            while answered < commands.len() {
                replies.push(self.connection.reply().await?);
                answered += 1;
            }
            Ok(())
        };
        let result = within(&self.env, self.deadline, exchange).await;
        let command = || name_of(commands.get(answered).copied().unwrap_or_default());
        match result {
            Ok(Ok(())) => {
                self.awaits_reply = false;
                Ok(())
            }
            Ok(Err(cause)) => Err(ServerError::Broken {
                command: command(),
                cause,
            }),
            Err(Elapsed(deadline)) => Err(ServerError::Silent {
                command: command(),
                deadline,
            }),
        }
    }

    /// Fails if an earlier call has left a reply unread.
    pub fn check_in_step(&self) -> Result<(), ServerError> {
        match self.awaits_reply {
            true => Err(ServerError::OutOfStep),
            false => Ok(()),
        }
    }
}

/// Returns a server's error reply without the arguments that the server quotes for an unknown command. They may be keys, values or a
/// password.
pub fn without_arguments(error: &str) -> &str {
    error.split(", with args").next().unwrap_or_default()
}

fn name_of<W: AsRef<[u8]>>(command: &[W]) -> String {
    let mut words = command.iter().map(|word| String::from_utf8_lossy(word.as_ref()));
    let name = words.next().unwrap_or_default();
    let is_container = has_subcommands(name.as_bytes()) || name.eq_ignore_ascii_case("sentinel");
    match is_container.then(|| words.next()).flatten() {
        Some(subcommand) => format!("{name} {subcommand}"),
        None => name.into_owned(),
    }
}

async fn within<F: Future>(env: &Env, deadline: Duration, work: F) -> Result<F::Output, Elapsed> {
    match deadline {
        Duration::MAX => Ok(work.await),
        _ => env.timeout(deadline, work).await,
    }
}

fn timed_out(elapsed: Elapsed) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, elapsed)
}

#[cfg(test)]
mod tests;
