//! Sends the same sequence of steps to a plain server and through the proxy, and compares the replies.
//!
//! In a step, one connection sends some commands and then a *sentinel*: a `PING` or `ECHO` that marks the end. Commands of different
//! connections never run concurrently. A step ends when each side has either delivered all replies or blocked the client. The plain
//! server's replies determine how many replies to expect from the proxy.

use super::frame::{self, Frame};
use super::generate::{CONNECTIONS, ConnectionState, SentCommand, Step};
use super::match_replies::{IsAllowed, ReplyMatcher};
use super::special;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// How long the proxy may take to send the replies that the plain server has already sent.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// One connection to one server.
pub(crate) struct Connection {
    stream: TcpStream,
    received: Vec<u8>,
    is_closed: bool,
    /// The server's id for this connection, or 0 if the test has not asked for it.
    id: u64,
}

impl Connection {
    pub(crate) fn open(port: u16, asks_id: bool) -> Connection {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap_or_else(|e| panic!("port {port}: {e}"));
        stream.set_nodelay(true).expect("a socket takes its options");
        let mut connection = Connection {
            stream,
            received: Vec::new(),
            is_closed: false,
            id: 0,
        };
        if asks_id {
            connection.id = connection.call(&["CLIENT", "ID"]).int().expect("an id") as u64;
        }
        connection
    }

    pub(crate) fn call(&mut self, words: &[&str]) -> Frame {
        let args: Vec<Vec<u8>> = words.iter().map(|w| w.as_bytes().to_vec()).collect();
        self.call_bytes(&args)
    }

    fn call_bytes(&mut self, args: &[Vec<u8>]) -> Frame {
        self.send(&encode_array(args));
        self.read_frame(Instant::now() + REPLY_TIMEOUT)
            .expect("an answer")
    }

    /// Sends bytes and ignores errors. If the server has closed the connection, the caller notices it when it reads the last replies.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        let _ = self.stream.write_all(bytes);
    }

    /// Reads the bytes that arrive within `wait`. Returns whether bytes arrived or the connection closed.
    fn fill(&mut self, wait: Duration) -> bool {
        if self.is_closed {
            return false;
        }
        let wait = wait.max(Duration::from_micros(100));
        self.stream
            .set_read_timeout(Some(wait))
            .expect("a socket takes its options");
        let mut buf = [0; 64 * 1024];
        match self.stream.read(&mut buf) {
            Ok(0) => self.is_closed = true,
            Ok(n) => self.received.extend_from_slice(&buf[..n]),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return false,
            // A signal interrupts a read that has a timeout. The connection is still open.
            Err(e) if e.kind() == ErrorKind::Interrupted => return self.fill(wait),
            Err(_) => self.is_closed = true,
        }
        true
    }

    /// Returns the next frame, if all of it arrives before `end`.
    pub(crate) fn read_frame(&mut self, end: Instant) -> Option<Frame> {
        loop {
            if let Some((frame, len)) = (!self.received.is_empty())
                .then(|| frame::parse(&self.received))
                .flatten()
            {
                self.received.drain(..len);
                return Some(frame);
            }
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() || self.is_closed {
                return None;
            }
            self.fill(left);
        }
    }

    /// Returns all complete frames received so far.
    fn take_frames(&mut self) -> Vec<Frame> {
        let (mut frames, mut at) = (Vec::new(), 0);
        while at < self.received.len()
            && let Some((frame, len)) = frame::parse(&self.received[at..])
        {
            frames.push(frame);
            at += len;
        }
        self.received.drain(..at);
        frames
    }
}

/// One side of the comparison: its client connections, and a direct connection to the server that executes their commands.
struct Side {
    port: u16,
    /// Whether each connection asks for its id. `CLIENT ID` keeps a client of the proxy on a dedicated connection.
    asks_ids: bool,
    connections: Vec<Connection>,
    control: Connection,
}

/// A server's view of one of its clients.
#[derive(Debug)]
struct ClientView {
    blocked: bool,
    /// The client's last command, if the server has processed all its input.
    last_command: Option<String>,
}

impl Side {
    fn open(port: u16, server: u16, asks_ids: bool) -> Side {
        Side {
            port,
            asks_ids,
            connections: (0..CONNECTIONS)
                .map(|_| Connection::open(port, asks_ids))
                .collect(),
            control: Connection::open(server, false),
        }
    }

    /// Returns the server's view of a connection, or `None` if the server no longer has that client.
    fn client_view(&mut self, connection: usize) -> Option<ClientView> {
        let id = self.connections[connection].id.to_string();
        let reply = self.control.call(&["CLIENT", "LIST", "ID", &id]);
        let text = String::from_utf8_lossy(reply.bytes()).into_owned();
        let field = |name: &str| {
            text.split_whitespace()
                .find_map(|f| f.strip_prefix(name))
                .unwrap_or_default()
        };
        let read = field("qbuf=") == "0";
        (!text.is_empty()).then(|| ClientView {
            blocked: field("flags=").contains('b'),
            last_command: read.then(|| field("cmd=").to_owned()),
        })
    }

    fn encode(&self, step: &Step, plain: bool, sentinel: &[&str; 2]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for sent in &step.commands {
            match sent.raw {
                Some(raw) => bytes.extend_from_slice(raw.as_bytes()),
                // The proxy refuses this command, so the plain server gets an unknown command, which it also refuses.
                None if plain && sent.refused.is_some() => {
                    bytes.extend_from_slice(&encode_array(&[b"REFUSED-BY-THE-PROXY".to_vec()]));
                }
                None if sent.inline => {
                    bytes.extend_from_slice(&sent.args.join(&b' '));
                    bytes.extend_from_slice(b"\r\n");
                }
                None => {
                    let resolve_id = |arg: &Vec<u8>| match special::parse_id_placeholder(arg) {
                        Some(n) => self.connections[n].id.to_string().into_bytes(),
                        None => arg.clone(),
                    };
                    bytes.extend_from_slice(&encode_array(
                        &sent.args.iter().map(resolve_id).collect::<Vec<_>>(),
                    ));
                }
            }
        }
        bytes.extend_from_slice(&encode_array(&sentinel.map(|w| w.as_bytes().to_vec())));
        bytes
    }
}

pub(crate) fn encode_array(args: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        bytes.extend_from_slice(arg);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// How a step ended on the plain server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StepOutcome {
    /// The server answered the step's last command, the sentinel.
    Answered,
    /// The server processed the sentinel but sent no recognizable reply, because it queued the sentinel or suppressed the reply.
    Executed,
    Blocked,
    Closed,
}

/// The sentinel command and token that end a step.
#[derive(Clone, Debug, Default)]
struct StepSentinel {
    token: String,
    sentinel: &'static str,
}

/// Both sides of the comparison.
pub(crate) struct Comparison {
    plain: Side,
    proxied: Side,
    matchers: Vec<ReplyMatcher>,
    /// For each blocked connection, the sentinel that it still waits for.
    blocked: Vec<Option<StepSentinel>>,
    steps: u64,
    is_allowed: Box<IsAllowed>,
}

impl Comparison {
    /// Connects to a plain server, to a proxy, and directly to the proxy's server.
    pub(crate) fn open(plain: u16, proxy: u16, master: u16) -> Comparison {
        Self::with_sides(Side::open(plain, plain, true), Side::open(proxy, master, true))
    }

    /// Connects in the same way, but lets the proxy's clients share connections. Their ids stay unknown, so no step may block, kill a
    /// client or leave a transaction open.
    pub(crate) fn open_sharing(plain: u16, proxy: u16, master: u16) -> Comparison {
        Self::with_sides(Side::open(plain, plain, true), Side::open(proxy, master, false))
    }

    fn with_sides(plain: Side, proxied: Side) -> Comparison {
        Comparison {
            plain,
            proxied,
            matchers: (0..CONNECTIONS).map(|_| ReplyMatcher::default()).collect(),
            blocked: vec![None; CONNECTIONS],
            steps: 0,
            is_allowed: Box::new(|_, _, _| false),
        }
    }

    /// Permits further differences. `is_allowed` gets a command, the plain server's reply and the proxy's reply.
    pub(crate) fn allow_differences(
        &mut self,
        is_allowed: impl Fn(&SentCommand, &Frame, &Frame) -> bool + 'static,
    ) {
        self.is_allowed = Box::new(is_allowed);
    }

    /// Sends a command to both sides, and returns the plain server's reply.
    pub(crate) fn call_both(&mut self, args: &[Vec<u8>]) -> Frame {
        self.proxied.connections[0].call_bytes(args);
        self.plain.connections[0].call_bytes(args)
    }

    pub(crate) fn states(&self) -> Vec<ConnectionState> {
        self.matchers.iter().map(ReplyMatcher::state).collect()
    }

    pub(crate) fn may_send(&self, connection: usize) -> bool {
        self.blocked[connection].is_none()
    }

    /// Returns the blocked connections.
    pub(crate) fn blocked(&self) -> Vec<usize> {
        (0..CONNECTIONS).filter(|c| self.blocked[*c].is_some()).collect()
    }

    /// Runs one step on both sides.
    ///
    /// # Errors
    /// When the sides differ.
    pub(crate) fn run(&mut self, step: Step, covered: &mut super::table::Coverage) -> Result<(), String> {
        let c = step.connection;
        self.steps += 1;
        let token = format!("token-{}-{c}", self.steps);

        // `PING` and `ECHO` alternate as sentinels. If a sentinel gets no reply, the test asks CLIENT LIST whether the server has processed
        // it. CLIENT LIST shows only the name of a client's last command, so this step's sentinel must differ from the previous one.
        let sentinel = self.matchers[c].next_sentinel();
        for (side, plain) in [(&mut self.plain, true), (&mut self.proxied, false)] {
            let bytes = side.encode(&step, plain, &[sentinel, &token]);
            side.connections[c].send(&bytes);
        }
        let kills = step.commands.iter().any(|sent| sent.name == "client|kill");
        let wait_through = step.waits_for_timeout;
        self.matchers[c].record_sent(step.commands);
        let mut last = SentCommand::from_words(&[sentinel, &token]);
        last.sentinel = true;
        self.matchers[c].record_sent(vec![last]);
        self.finish_step(c, &StepSentinel { token, sentinel }, wait_through, covered)?;
        for other in (0..CONNECTIONS).filter(|other| *other != c) {
            let step_sentinel = self.blocked[other].clone();
            if step_sentinel.is_none() && !kills {
                continue;
            }
            // If this step unblocked or closed the other connection, compare that connection's remaining replies.
            let view = self.plain.client_view(other);
            if view
                .as_ref()
                .is_none_or(|view| step_sentinel.is_some() && !view.blocked)
            {
                self.finish_step(other, &step_sentinel.unwrap_or_default(), false, covered)?;
            }
        }
        Ok(())
    }

    fn finish_step(
        &mut self,
        c: usize,
        step_sentinel: &StepSentinel,
        wait_through: bool,
        covered: &mut super::table::Coverage,
    ) -> Result<(), String> {
        let outcome = wait_for_outcome(&mut self.plain, c, step_sentinel, wait_through)?;
        let mut plain = self.plain.connections[c].take_frames();
        let (mut proxied, end) = (Vec::new(), Instant::now() + REPLY_TIMEOUT);
        while (proxied.len() < plain.len() || outcome == StepOutcome::Closed)
            && let Some(frame) = self.proxied.connections[c].read_frame(end)
        {
            proxied.push(frame);
        }
        // A server runs an unblocked client's sentinel between two reads of the other client's pipeline. So pushes may come on either side.
        if self.blocked[c].take().is_some() {
            for frames in [&mut plain, &mut proxied] {
                frames.sort_by_key(|frame| frame.has_text(&step_sentinel.token));
            }
        }
        let compared = self.matchers[c].compare(&plain, &proxied, &*self.is_allowed, covered);
        compared.map_err(|difference| match self.proxied.connections[c].is_closed {
            true => format!("{difference}; the proxy has closed the connection"),
            false => difference,
        })?;
        match outcome {
            StepOutcome::Answered => {}
            // Without the client's id, the test can't ask the proxy's server. The replies so far have been compared.
            StepOutcome::Executed if !self.proxied.asks_ids => {}
            StepOutcome::Executed | StepOutcome::Blocked => {
                self.blocked[c] = (outcome == StepOutcome::Blocked).then(|| step_sentinel.clone());
                self.await_master(c, outcome, step_sentinel, end)?;
            }
            StepOutcome::Closed => {
                if !self.proxied.connections[c].is_closed {
                    return Err(format!(
                        "connection {c}: closed by the plain server, open at the proxy"
                    ));
                }
                self.plain.connections[c] = Connection::open(self.plain.port, self.plain.asks_ids);
                self.proxied.connections[c] = Connection::open(self.proxied.port, self.proxied.asks_ids);
                self.matchers[c] = ReplyMatcher::default();
            }
        }
        Ok(())
    }

    /// Waits until the proxy's server has caught up with the plain server.
    fn await_master(
        &mut self,
        c: usize,
        outcome: StepOutcome,
        step_sentinel: &StepSentinel,
        end: Instant,
    ) -> Result<(), String> {
        loop {
            let has_caught_up = match self.proxied.client_view(c) {
                None => {
                    return Err(format!(
                        "connection {c}: closed by the proxy, {outcome:?} on the plain server"
                    ));
                }
                Some(view) if outcome == StepOutcome::Blocked => view.blocked,
                Some(view) => view.last_command.as_deref() == Some(step_sentinel.sentinel),
            };
            if has_caught_up {
                return Ok(());
            }
            if Instant::now() > end {
                return Err(format!(
                    "connection {c}: {outcome:?} on the plain server, not on the proxy's"
                ));
            }
        }
    }
}

/// Waits until the plain server has executed as much of connection `c`'s input as it can.
fn wait_for_outcome(
    plain: &mut Side,
    c: usize,
    step_sentinel: &StepSentinel,
    wait_through: bool,
) -> Result<StepOutcome, String> {
    let (end, last) = (
        Instant::now() + REPLY_TIMEOUT,
        format!("{}\r\n", step_sentinel.token),
    );
    loop {
        if Instant::now() > end {
            let view = plain.client_view(c);
            return Err(format!(
                "the plain server does not get on with connection {c}: {view:?}, {step_sentinel:?}"
            ));
        }
        if plain.connections[c].is_closed {
            return Ok(StepOutcome::Closed);
        }
        if plain.connections[c].received.ends_with(last.as_bytes()) {
            return Ok(StepOutcome::Answered);
        }
        if plain.connections[c].fill(Duration::from_millis(1)) {
            continue;
        }
        let outcome = match plain.client_view(c) {
            None => None,
            Some(view) if view.blocked => (!wait_through).then_some(StepOutcome::Blocked),
            Some(view) => (view.last_command.as_deref() == Some(step_sentinel.sentinel))
                .then_some(StepOutcome::Executed),
        };
        if let Some(outcome) = outcome {
            // Query the server once more. When it answers, it has already written all replies from the previous iteration of its event
            // loop.
            plain.client_view(c);
            while plain.connections[c].fill(Duration::from_micros(100)) {}
            match plain.connections[c].received.ends_with(last.as_bytes()) {
                true => return Ok(StepOutcome::Answered),
                false if plain.connections[c].is_closed => return Ok(StepOutcome::Closed),
                false => return Ok(outcome),
            }
        }
    }
}
