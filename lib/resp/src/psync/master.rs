//! Implements the master's side of PSYNC. It answers a stock replica's handshake, and parses its acknowledgements.

use super::PsyncAsk;
use crate::number::{parse_signed, parse_unsigned};
use crate::request::{RequestError, RequestEvent, RequestScanner};
use crate::stream;
use bytes::{BufMut, Bytes, BytesMut};
use redoubt_types::limits::HANDSHAKE_REQUEST_BYTES_MAX;
use redoubt_types::{Offset, ReplId};

/// The reason that a replica's connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The replica's bytes are not valid requests.
    #[error("a replica sent an invalid request: {0}")]
    Protocol(#[from] RequestError),
    /// A request is larger than [`HANDSHAKE_REQUEST_BYTES_MAX`].
    #[error("a replica sent a request of more than {HANDSHAKE_REQUEST_BYTES_MAX} bytes")]
    TooLarge,
    /// The replica sent a command other than REPLCONF while it received the stream.
    #[error("a replica sent a command other than REPLCONF during replication")]
    Unexpected,
}

/// A replica's PSYNC request, and the details that it announced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PsyncRequest {
    /// The position from which the replica wants to continue.
    pub ask: PsyncAsk,
    /// Whether the replica accepts an RDB of unknown length (`capa eof`).
    pub eof: bool,
    /// Whether the replica accepts another replid with `+CONTINUE` (`capa psync2`).
    pub psync2: bool,
    /// The port that the replica announces.
    pub port: Option<u16>,
    /// The address that the replica announces, if that differs from its source address.
    pub ip: Option<String>,
    /// The version that the replica announces. Redis announces none.
    pub version: Option<String>,
}

/// Answers a connecting replica until the replica sends PSYNC. The caller then replies to PSYNC, and may send newlines before that reply.
/// After that reply, the caller may send only the stream (H15).
#[derive(Debug, Default)]
pub struct MasterHandshake {
    requests: RequestScanner,
    eof: bool,
    psync2: bool,
    port: Option<u16>,
    ip: Option<String>,
    version: Option<String>,
    password: Password,
    expects_auth: bool,
}

/// The password of a replica's last AUTH. Debug output hides it.
#[derive(Default)]
struct Password(Option<Bytes>);

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

impl MasterHandshake {
    /// Starts a handshake.
    pub fn new() -> Self {
        MasterHandshake::default()
    }

    /// Starts a handshake for a port with a password. If a PING arrives before AUTH, the handshake answers `NOAUTH`, as a stock master
    /// does. Before the caller answers PSYNC, it must check the password with [`MasterHandshake::has_shown`].
    pub fn expecting_auth() -> Self {
        MasterHandshake {
            expects_auth: true,
            ..MasterHandshake::default()
        }
    }

    /// Consumes requests from `input` and appends their replies to `out`. Returns the PSYNC request once it arrives. Later bytes stay in
    /// `input` for [`ReplicaAcks`].
    ///
    /// # Errors
    /// When a request is malformed or too large. The caller should send `out` before it closes the connection.
    pub fn feed(
        &mut self,
        input: &mut BytesMut,
        out: &mut BytesMut,
    ) -> Result<Option<PsyncRequest>, HandshakeError> {
        while let Some(args) = next_request(&mut self.requests, input)? {
            if let Some(ask) = self.handle_request(&args, out) {
                return Ok(Some(PsyncRequest {
                    ask,
                    eof: self.eof,
                    psync2: self.psync2,
                    port: self.port,
                    ip: self.ip.take(),
                    version: self.version.take(),
                }));
            }
        }
        Ok(None)
    }

    /// Whether the replica's last AUTH had this password, for any user. The time taken does not depend on how many bytes match.
    pub fn has_shown(&self, password: &str) -> bool {
        self.password.0.as_ref().is_some_and(|received| {
            let pairs = received.iter().zip(password.bytes());
            let difference = pairs.fold(0, |all, (a, b)| all | (a ^ b));
            received.len() == password.len() && difference == 0
        })
    }

    fn handle_request(&mut self, args: &[Bytes], out: &mut BytesMut) -> Option<PsyncAsk> {
        let (name, args) = args.split_first()?;
        let reply: &[u8] = match name.to_ascii_lowercase().as_slice() {
            b"ping" if self.expects_auth && self.password.0.is_none() => {
                b"-NOAUTH Authentication required.\r\n"
            }
            b"ping" => b"+PONG\r\n",
            b"auth" => {
                self.password = Password(args.last().cloned());
                b"+OK\r\n"
            }
            b"replconf" => match self.apply_replconf(args) {
                Ok(()) => b"+OK\r\n",
                Err(text) => text,
            },
            b"psync" => match parse_psync(args) {
                Ok(ask) => return Some(ask),
                Err(text) => text,
            },
            b"sync" => b"-ERR SYNC is not supported, use PSYNC\r\n",
            _ => b"-ERR this port serves only replicas, not client commands\r\n",
        };
        out.put_slice(reply);
        None
    }

    /// Applies the arguments of REPLCONF, which are pairs of an option and its value. Like a stock master, this function returns an error
    /// at the first unknown option. Every supported replica continues its handshake after that error.
    fn apply_replconf(&mut self, args: &[Bytes]) -> Result<(), &'static [u8]> {
        if args.is_empty() || args.len() % 2 == 1 {
            return Err(b"-ERR syntax error\r\n");
        }
        for pair in args.as_chunks::<2>().0 {
            let text = || Some(String::from_utf8_lossy(&pair[1]).into_owned());
            match pair[0].to_ascii_lowercase().as_slice() {
                b"listening-port" => {
                    let port = parse_signed(&pair[1]).and_then(|n| u16::try_from(n).ok());
                    self.port = Some(port.ok_or(&b"-ERR value is not an integer or out of range\r\n"[..])?);
                }
                b"ip-address" => self.ip = text(),
                b"version" => self.version = text(),
                b"capa" if pair[1].eq_ignore_ascii_case(b"eof") => self.eof = true,
                b"capa" if pair[1].eq_ignore_ascii_case(b"psync2") => self.psync2 = true,
                // Ignore unknown capabilities.
                b"capa" => {}
                _ => return Err(b"-ERR Unrecognized REPLCONF option\r\n"),
            }
        }
        Ok(())
    }
}

fn parse_psync(args: &[Bytes]) -> Result<PsyncAsk, &'static [u8]> {
    let [replid, number] = args else {
        // Only the FAILOVER command sends a third argument. A master uses that command to hand its role to the receiver.
        return Err(b"-ERR PSYNC takes a replication id and an offset here\r\n");
    };
    let number = parse_signed(number).ok_or(&b"-ERR value is not an integer or out of range\r\n"[..])?;
    // Like a stock master, treat `? -1` and any invalid position as a request for a full sync.
    Ok(match (ReplId::parse(replid), Offset::from_psync(number)) {
        (Ok(replid), Some(held)) => PsyncAsk::Partial { replid, held },
        _ => PsyncAsk::Full,
    })
}

/// Returns the arguments of the next whole request.
fn next_request(
    requests: &mut RequestScanner,
    input: &mut BytesMut,
) -> Result<Option<Vec<Bytes>>, HandshakeError> {
    // The first piece of a body always follows its head at once.
    let mut head = Vec::new();
    while let Some(event) = requests.next(input)? {
        match event {
            RequestEvent::Head(found) => head = found.args,
            RequestEvent::Body { bytes, last } => {
                if !last || bytes.len() > HANDSHAKE_REQUEST_BYTES_MAX {
                    return Err(HandshakeError::TooLarge);
                }
                return Ok(Some(all_args(head, &bytes)));
            }
        }
    }
    if input.len() > HANDSHAKE_REQUEST_BYTES_MAX {
        return Err(HandshakeError::TooLarge);
    }
    Ok(None)
}

/// Returns all arguments of a request. `head` has only the first few, and a replica's list of capabilities can be longer.
fn all_args(head: Vec<Bytes>, raw: &Bytes) -> Vec<Bytes> {
    match stream::commands(raw).next() {
        Some(Ok(command)) => command.args.iter().map(|arg| raw.slice_ref(arg)).collect(),
        _ => head,
    }
}

/// A replica's acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The offset up to which it has applied the stream.
    pub offset: Offset,
    /// The offset up to which its AOF is durable, if it reports that (7.2 and later, with an AOF).
    pub durable: Option<Offset>,
}

/// Parses a replica's input during the stream: acknowledgements, and newlines while it is loading.
#[derive(Debug, Default)]
pub struct ReplicaAcks {
    requests: RequestScanner,
}

impl ReplicaAcks {
    /// Creates a parser for the bytes after PSYNC.
    pub fn new() -> Self {
        ReplicaAcks::default()
    }

    /// Consumes requests from `input`, and reports every acknowledgement in order.
    ///
    /// # Errors
    /// When the replica sends anything other than REPLCONF.
    pub fn feed(&mut self, input: &mut BytesMut, mut on_ack: impl FnMut(Ack)) -> Result<(), HandshakeError> {
        while let Some(args) = next_request(&mut self.requests, input)? {
            let name = args.first();
            if !name.is_some_and(|name| name.eq_ignore_ascii_case(b"replconf")) {
                return Err(HandshakeError::Unexpected);
            }
            let option = |want: &str| {
                let mut pairs = args[1..].as_chunks::<2>().0.iter();
                let pair = pairs.find(|pair| pair[0].eq_ignore_ascii_case(want.as_bytes()))?;
                // A replica that never had a master can report the offset -1. That value does not parse, and is treated as absent.
                parse_unsigned(&pair[1]).map(Offset::new)
            };
            if let Some(offset) = option("ack") {
                let durable = option("fack");
                on_ack(Ack { offset, durable });
            }
        }
        Ok(())
    }
}
