//! Implements the replica's side of PSYNC. The proxy uses it to request a stock master's stream, as a replica would.

use crate::number::parse_unsigned;
use crate::stream::encode_command;
use bytes::{Buf, Bytes, BytesMut};
use redoubt_types::limits::LINE_BYTES_MAX;
use redoubt_types::{Offset, ReplId};

/// The credentials for the master.
#[derive(Clone, PartialEq, Eq)]
pub struct Auth {
    /// The user, or `None` for the default user.
    pub user: Option<String>,
    /// The password.
    pub password: String,
}

impl std::fmt::Debug for Auth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Auth")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

/// The details that the replica announces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaIdentity {
    /// The credentials, if the master requires them.
    pub auth: Option<Auth>,
    /// The port that the master shows in INFO and ROLE.
    pub listening_port: u16,
    /// The server version to announce, if any. Masters from Valkey 9.1 on adapt their output to this version. Other masters reply with an
    /// error, which is harmless.
    pub version: Option<String>,
    /// Whether to request only the dataset. The master then buffers no stream for the replica, and closes the connection after the RDB.
    pub rdb_only: bool,
}

/// The result of the handshake. The bytes after the master's reply belong to the stream, and stay in the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandshakeOutcome {
    /// The stream continues from the requested byte.
    Continue {
        /// The master's replid. `None` after a bare `+CONTINUE`, which means the requested replid.
        replid: Option<ReplId>,
    },
    /// The master can't continue, and is about to send its whole dataset. The proxy never accepts that when it captures the stream, and
    /// closes the connection.
    FullResync {
        /// The master's replid.
        replid: ReplId,
        /// The offset of its dataset.
        offset: Offset,
    },
    /// The master can't answer now: it is loading, busy, or not connected to its own master. Close the connection and try again.
    Retry(String),
    /// The master refused, with this error text.
    Refused(String),
}

/// A reply from the master that can't be understood. The connection must be closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("replication failed: the master answered {step} with the unexpected reply {}", .line.escape_ascii())]
pub struct MasterAnswerError {
    /// The request that was answered.
    pub step: &'static str,
    /// The beginning of the reply.
    pub line: Bytes,
}

/// The steps in order. Each is sent after the previous one was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Ping,
    Auth,
    Port,
    Capabilities,
    Version,
    RdbOnly,
    Psync,
    Done,
}

/// Requests a stock master's stream from one offset on.
#[derive(Clone, Debug)]
pub struct ReplicaHandshake {
    identity: ReplicaIdentity,
    replid: ReplId,
    held: Offset,
    step: Step,
}

impl ReplicaHandshake {
    /// Starts a handshake that requests the stream of `replid` after the offset `held`. Appends the first request to `out`.
    pub fn start(identity: ReplicaIdentity, replid: ReplId, held: Offset, out: &mut BytesMut) -> Self {
        let handshake = ReplicaHandshake {
            identity,
            replid,
            held,
            step: Step::Ping,
        };
        handshake.send(out);
        handshake
    }

    /// Consumes replies from `input` and appends the next request to `out`. Returns the outcome once it is known. `feed` must not be called
    /// after that.
    ///
    /// # Errors
    /// When a reply can't be understood.
    pub fn feed(
        &mut self,
        input: &mut BytesMut,
        out: &mut BytesMut,
    ) -> Result<Option<HandshakeOutcome>, MasterAnswerError> {
        while self.step != Step::Done {
            let Some(line) = self.take_line(input)? else {
                return Ok(None);
            };
            if let Some(outcome) = self.interpret_reply(&line)? {
                self.step = Step::Done;
                return Ok(Some(outcome));
            }
            self.step = match self.step {
                Step::Ping if self.identity.auth.is_some() => Step::Auth,
                Step::Ping | Step::Auth => Step::Port,
                Step::Port => Step::Capabilities,
                Step::Capabilities if self.identity.version.is_some() => Step::Version,
                Step::Capabilities | Step::Version if self.identity.rdb_only => Step::RdbOnly,
                Step::Capabilities | Step::Version | Step::RdbOnly => Step::Psync,
                Step::Psync | Step::Done => Step::Done,
            };
            self.send(out);
        }
        Ok(None)
    }

    /// Whether PSYNC was sent and not yet answered. A master that can continue answers at once. If the master sends newlines instead, it
    /// has postponed a full sync: it waits for its diskless sync delay, or its forked child is busy with another sync.
    pub fn awaits_psync(&self) -> bool {
        self.step == Step::Psync
    }

    fn send(&self, out: &mut BytesMut) {
        match self.step {
            Step::Ping => encode_command(&[b"PING"], out),
            Step::Auth => {
                if let Some(Auth { user, password }) = &self.identity.auth {
                    let mut args: Vec<&[u8]> = vec![b"AUTH"];
                    args.extend(user.as_ref().map(String::as_bytes));
                    args.push(password.as_bytes());
                    encode_command(&args, out);
                }
            }
            Step::Port => {
                let port = self.identity.listening_port.to_string();
                encode_command(&[b"REPLCONF", b"listening-port", port.as_bytes()], out);
            }
            Step::Capabilities => encode_command(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"], out),
            Step::Version => {
                if let Some(version) = &self.identity.version {
                    encode_command(&[b"REPLCONF", b"version", version.as_bytes()], out);
                }
            }
            Step::RdbOnly => encode_command(&[b"REPLCONF", b"rdb-only", b"1"], out),
            Step::Psync => {
                let number = self.held.psync().to_string();
                encode_command(&[b"PSYNC", self.replid.as_bytes(), number.as_bytes()], out);
            }
            Step::Done => {}
        }
    }

    /// Takes the next reply's line, without its CR LF. It skips the newlines that a master sends to keep a waiting replica alive.
    fn take_line(&self, input: &mut BytesMut) -> Result<Option<Bytes>, MasterAnswerError> {
        let keepalive_newlines = input.iter().take_while(|b| **b == b'\n').count();
        input.advance(keepalive_newlines);
        let Some(lf) = input.iter().take(LINE_BYTES_MAX).position(|b| *b == b'\n') else {
            if input.len() >= LINE_BYTES_MAX {
                return Err(self.unexpected_reply_error(input));
            }
            return Ok(None);
        };
        let line = input.split_to(lf + 1).freeze();
        match line.strip_suffix(b"\r\n") {
            Some(text) => Ok(Some(line.slice_ref(text))),
            None => Err(self.unexpected_reply_error(&line)),
        }
    }

    fn unexpected_reply_error(&self, line: &[u8]) -> MasterAnswerError {
        let step = match self.step {
            Step::Ping => "PING",
            Step::Auth => "AUTH",
            Step::Port => "REPLCONF listening-port",
            Step::Capabilities => "REPLCONF capa",
            Step::Version => "REPLCONF version",
            Step::RdbOnly => "REPLCONF rdb-only",
            Step::Psync | Step::Done => "PSYNC",
        };
        MasterAnswerError {
            step,
            line: Bytes::copy_from_slice(&line[..line.len().min(128)]),
        }
    }

    /// Interprets a reply at the current step. Returns `None` if the handshake continues.
    fn interpret_reply(&self, line: &Bytes) -> Result<Option<HandshakeOutcome>, MasterAnswerError> {
        if self.step == Step::Version && line.starts_with(b"-ERR") {
            return Ok(None);
        }
        if let Some(error) = line.strip_prefix(b"-") {
            let text = String::from_utf8_lossy(error).into_owned();
            // A master with a password may refuse even PING before AUTH. A master that can't write to its disk refuses PING, but not PSYNC.
            let needs_login = self.identity.auth.is_some() && text.starts_with("NOAUTH");
            if self.step == Step::Ping && (needs_login || text.starts_with("MISCONF")) {
                return Ok(None);
            }
            const RETRYABLE_ERRORS: [&str; 4] = ["LOADING", "BUSY", "MASTERDOWN", "NOMASTERLINK"];
            let code = text.split(' ').next().unwrap_or_default();
            return Ok(Some(if RETRYABLE_ERRORS.contains(&code) {
                HandshakeOutcome::Retry(text)
            } else {
                HandshakeOutcome::Refused(text)
            }));
        }
        let words: Vec<&[u8]> = line.split(|b| *b == b' ').collect();
        match (self.step, words.as_slice()) {
            (Step::Ping, [b"+PONG"])
            | (Step::Auth | Step::Port | Step::Capabilities | Step::Version | Step::RdbOnly, [b"+OK"]) => {
                Ok(None)
            }
            (Step::Psync, [b"+CONTINUE"]) => Ok(Some(HandshakeOutcome::Continue { replid: None })),
            (Step::Psync, [b"+CONTINUE", replid]) => {
                let replid = ReplId::parse(replid).map_err(|_| self.unexpected_reply_error(line))?;
                Ok(Some(HandshakeOutcome::Continue { replid: Some(replid) }))
            }
            (Step::Psync, [b"+FULLRESYNC", replid, offset]) => {
                let replid = ReplId::parse(replid).map_err(|_| self.unexpected_reply_error(line))?;
                let offset = parse_unsigned(offset).map(Offset::new);
                let offset = offset.ok_or_else(|| self.unexpected_reply_error(line))?;
                Ok(Some(HandshakeOutcome::FullResync { replid, offset }))
            }
            _ => Err(self.unexpected_reply_error(line)),
        }
    }
}
