//! Records the state that a client's commands leave on a server's connection, and returns the commands that repeat it on another one.
//!
//! The server alone judges a command. So a command changes the record only when the server's reply accepts it (H31). The record has the
//! [`Identity`], the [`ClientNames`], the open transaction, and whether the client watches keys. This module does no I/O.

use super::client_names::{ClientName, ClientNames};
use super::identity::{Credentials, Identity};
use super::login::{Step, steps};
use super::resp_version::Protocol;
use super::subscriptions::Subscriptions;
use super::transaction::{Boundary, Phase, TransactionState};
use bytes::Bytes;
use redoubt_env::planted;
use redoubt_resp::request::{Name, RequestEvent, RequestHead, RequestScanner};
use redoubt_resp::stream::encoded;
use redoubt_types::Epoch;
use redoubt_types::limits::IDENTITY_CHANGES_MAX;
use std::collections::VecDeque;
use std::fmt;

/// A command that no server knows. It aborts a transaction.
const ABORT: &[u8] = b"*1\r\n$14\r\nREDOUBT-ABORTS\r\n";
/// The name of the command that precedes the subscriptions in a [`FormerLogin`]. Its argument is the former master's epoch.
const SUBSCRIBER: &str = "REDOUBT-SUBSCRIBER";

/// The subcommands of `CLIENT` that switch a mode of the connection on or off.
const MODES: [&str; 2] = ["NO-EVICT", "NO-TOUCH"];

/// A command that repeats a part of a client's state. This type has no `Debug`, because it may hold a password.
#[derive(Clone)]
pub(crate) struct Repeated {
    pub(crate) bytes: Bytes,
    /// Whether the server must accept the command.
    pub(crate) is_required: bool,
}

impl Repeated {
    pub(crate) fn new(args: &[&[u8]], is_required: bool) -> Self {
        let bytes = encoded(args);
        Repeated { bytes, is_required }
    }

    /// Returns the bytes of all `commands`.
    pub(crate) fn pipeline(commands: &[Repeated]) -> Bytes {
        let parts = Vec::from_iter(commands.iter().map(|command| &command.bytes[..]));
        parts.concat().into()
    }
}

/// Returns the commands that give a new connection this identity and these names.
pub(crate) fn greeting(identity: &Identity, names: &ClientNames) -> Vec<Repeated> {
    let required = |args: &[&[u8]]| Repeated::new(args, true);
    let login = identity.credentials.as_ref();
    let commands = [
        login.map(|login| required(&[b"AUTH", &login.user, &login.password])),
        (identity.protocol == Protocol::Resp3).then(|| required(&[b"HELLO", b"3"])),
        (identity.db != 0).then(|| required(&[b"SELECT", identity.db.to_string().as_bytes()])),
        identity.is_readonly.then(|| required(&[b"READONLY"])),
    ];
    let names = names.commands().into_iter();
    let names = names.map(|args| Repeated::new(&args, false));
    commands.into_iter().flatten().chain(names).collect()
}

/// The state that a client has had at its former master. A server MUST accept it before the client's next command runs.
#[derive(Clone)]
pub(crate) struct FormerLogin {
    pub(crate) identity: Identity,
    pub(crate) names: ClientNames,
    pub(crate) subscriber: Option<Subscriber>,
}

/// A client that has got every message up to the end of `epoch`.
#[derive(Clone)]
pub(crate) struct Subscriber {
    pub(crate) epoch: Epoch,
    pub(crate) subscriptions: Subscriptions,
}

impl FormerLogin {
    pub(crate) fn encode(&self) -> Bytes {
        let mut commands = greeting(&self.identity, &self.names);
        if let Some(subscriber) = &self.subscriber {
            let epoch = subscriber.epoch.get().to_string();
            commands.push(Repeated::new(&[SUBSCRIBER.as_bytes(), epoch.as_bytes()], true));
            commands.extend(subscriber.subscriptions.commands());
        }
        Repeated::pipeline(&commands)
    }

    /// Returns `None` unless `bytes` is a result of [`FormerLogin::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut state, mut scanner, mut input) =
            (ClientState::default(), RequestScanner::new(), bytes.into());
        let mut subscriber: Option<Subscriber> = None;
        while let Some(event) = scanner.next(&mut input).ok()? {
            let RequestEvent::Body { bytes, .. } = event else {
                continue;
            };
            let head = RequestHead::whole(&bytes)?;
            if let Some(subscriber) = &mut subscriber {
                subscriber.subscriptions.restore(&head).then_some(())?;
            } else if head.is(0, SUBSCRIBER) {
                let epoch = Epoch::new(str::from_utf8(head.arg(1)).ok()?.parse().ok()?)?;
                let mut subscriptions = Subscriptions::default();
                subscriptions.uses_arrays = state.protocol() == Protocol::Resp2;
                subscriber = Some(Subscriber { epoch, subscriptions });
            } else {
                state.record(&bytes, false);
            }
        }
        state.login(subscriber).filter(|login| login.encode() == bytes)
    }

    pub(crate) fn into_state(self) -> ClientState {
        ClientState::new(self.identity, self.names)
    }
}

/// The effect of a command, if the server accepts it.
#[derive(Debug)]
enum Change {
    Auth(Credentials),
    Select(u32),
    Hello(Protocol, Option<Credentials>, Option<ClientName>),
    Name(ClientName),
    ReadOnly(bool),
    /// The position of one of [`MODES`], and whether it is on.
    Mode(usize, bool),
    Watch,
    Unwatch,
    Reset,
    /// The proxy can't tell the effect. The value says whether even a refused command may log the client in.
    Unclear(bool),
}

impl Change {
    fn of(head: &RequestHead, is_exact: bool) -> Option<Self> {
        let is = |name| head.command == name;
        Some(match steps(head)[..] {
            [] if is(Name::Watch) => Change::Watch,
            [] if is(Name::Unwatch) => Change::Unwatch,
            [] if is(Name::Reset) => Change::Reset,
            [] if is(Name::Readonly) || is(Name::Readwrite) => Change::ReadOnly(is(Name::Readonly)),
            [] if is(Name::Client)
                && let Some(mode) = MODES.iter().position(|mode| head.is(1, mode)) =>
            {
                Change::Mode(mode, head.is(2, "on"))
            }
            [] if is_exact => Change::Name(ClientName::set_by(head)?),
            [] => ClientName::set_by(head).map(|_| Change::Unclear(false))?,
            [Step::Login(user, password)] if is_exact => Change::Auth(Credentials::new(user, password)),
            [Step::Select(db)] => Change::Select(db),
            [Step::Version(protocol)] => {
                protocol.map_or(Change::Unclear(false), |it| Change::Hello(it, None, None))
            }
            [Step::Version(Some(protocol)), ref options @ ..] if is_exact => Self::hello(protocol, options),
            [Step::Version(_), ..] => Change::Unclear(true),
            _ => Change::Unclear(false),
        })
    }

    fn hello(protocol: Protocol, options: &[Step<'_>]) -> Self {
        let (mut login, mut name) = (None, None);
        for option in options {
            match *option {
                Step::Login(user, password) if login.is_none() => {
                    login = Some(Credentials::new(user, password));
                }
                Step::Name(value) => name = Some(ClientName::of_client(value)),
                _ => return Change::Unclear(true),
            }
        }
        Change::Hello(protocol, login, name)
    }

    fn concerns_watch(&self) -> bool {
        matches!(self, Change::Watch | Change::Unwatch)
    }
}

/// The change of a [`ClientState`] that waits for its command's reply.
#[derive(Debug)]
pub(crate) struct Effect {
    boundary: Option<Boundary>,
    change: Option<Box<Change>>,
}

/// The state of one client.
#[derive(Default)]
pub(crate) struct ClientState {
    identity: Identity,
    names: ClientNames,
    transaction: TransactionState,
    /// The commands of the open transaction. Only [`ClientState::queue`] adds to them.
    queued: Vec<Repeated>,
    is_watching: bool,
    modes: [bool; MODES.len()],
    /// Whether the server has accepted a change that this record lacks.
    is_incomplete: bool,
    /// Whether a refused command may have logged the connection in. Redis 7.0 accepts the login of a `HELLO` before it refuses the name.
    has_doubtful_login: bool,
    /// The numbers of the changes that wait for a reply: those of the watched keys, and all others.
    unanswered_watches: usize,
    unanswered_changes: usize,
}

impl fmt::Debug for ClientState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClientState").field(&self.identity).finish()
    }
}

impl ClientState {
    pub(crate) fn new(identity: Identity, names: ClientNames) -> Self {
        ClientState {
            identity,
            names,
            ..Self::default()
        }
    }

    /// Records that command `number` was sent. `is_exact` says whether `head` holds all arguments as the server reads them. The caller
    /// MUST pass the result to [`ClientState::on_reply`] once the command has its reply.
    #[must_use]
    pub(crate) fn on_command(&mut self, number: u64, head: &RequestHead, is_exact: bool) -> Option<Effect> {
        let (boundary, mut change) = (Boundary::of(head), Change::of(head, is_exact).map(Box::new));
        if let Some(boundary) = boundary {
            self.transaction.on_command(number, boundary);
        }
        match &change {
            None => {}
            Some(change) if change.concerns_watch() => self.unanswered_watches += 1,
            Some(_) if self.unanswered_changes < IDENTITY_CHANGES_MAX => self.unanswered_changes += 1,
            Some(_) => (self.is_incomplete, change) = (true, None),
        }
        (boundary.is_some() || change.is_some()).then_some(Effect { boundary, change })
    }

    /// Adds a command to the open transaction, if there is one. Call this function before [`ClientState::on_reply`].
    pub(crate) fn queue(&mut self, bytes: Bytes, is_error: bool) {
        if !self.is_in_transaction() {
            return;
        }
        // Only some servers abort a transaction because of these two commands. So the next server decides.
        let name = || RequestHead::first(&bytes, 1).map(|head| head.command);
        let bytes = if is_error && !matches!(name(), Some(Name::Multi | Name::Watch)) {
            ABORT.into()
        } else {
            bytes
        };
        if !is_error || self.queued.last().is_none_or(|last| last.bytes != bytes) {
            self.queued.push(Repeated {
                bytes,
                is_required: !is_error,
            });
        }
    }

    /// Records the server's reply to the command that has this `effect`.
    pub(crate) fn on_reply(&mut self, effect: Effect, is_error: bool) {
        if let Some(change) = effect.change {
            match change.concerns_watch() {
                true => self.unanswered_watches -= 1,
                false => self.unanswered_changes -= 1,
            }
            self.apply(*change, is_error);
        }
        if let Some(boundary) = effect.boundary {
            let was_open = self.is_in_transaction();
            self.transaction.on_reply(boundary, is_error);
            if was_open && !self.is_in_transaction() {
                self.end_transaction();
            }
        }
    }

    /// Records that the server has ended the open transaction.
    pub(crate) fn end_transaction(&mut self) {
        self.transaction.end();
        (self.queued, self.is_watching) = (Vec::new(), false);
    }

    fn apply(&mut self, change: Change, is_error: bool) {
        let in_transaction = self.is_in_transaction();
        match change {
            Change::Hello(_, Some(_), _) | Change::Unclear(true) if is_error => {
                self.has_doubtful_login = true
            }
            _ if is_error => {}
            Change::Reset => (self.identity, self.names, self.is_watching, self.modes) = Default::default(),
            Change::Watch => self.is_watching = true,
            Change::Unwatch => self.is_watching &= in_transaction,
            Change::Select(db) if db == self.identity.db => {}
            // The server has only queued the command, and may never run it.
            _ if in_transaction => self.is_incomplete = true,
            Change::Auth(credentials) => self.identity.credentials = Some(credentials),
            Change::Select(db) => self.identity.db = db,
            Change::Hello(protocol, credentials, name) => {
                self.identity.protocol = protocol;
                self.identity.credentials = credentials.or(self.identity.credentials.take());
                name.into_iter().for_each(|name| self.names.set(name));
            }
            Change::Name(name) => self.names.set(name),
            Change::ReadOnly(is_readonly) => self.identity.is_readonly = is_readonly,
            Change::Mode(mode, is_on) => self.modes[mode] = is_on,
            Change::Unclear(_) => self.is_incomplete = true,
        }
    }

    /// Records a command together with its reply. `command` MUST be whole, and every earlier command MUST have its reply.
    pub(crate) fn record(&mut self, command: &Bytes, is_error: bool) {
        let effect = RequestHead::whole(command).and_then(|head| self.on_command(0, &head, true));
        self.queue(command.clone(), is_error);
        if let Some(effect) = effect {
            self.on_reply(effect, is_error);
        }
    }

    /// Forgets the commands that have no reply, because they did not run.
    pub(crate) fn forget_pending(&mut self) {
        self.unanswered_watches = 0;
        self.unanswered_changes = 0;
        self.transaction.forget_unanswered();
    }

    /// Returns the identity that the server's connection has for certain. A change that waits for its reply makes it uncertain.
    pub(crate) fn identity(&self) -> Option<&Identity> {
        let is_changing = self.unanswered_changes > 0;
        (!self.is_incomplete && !self.has_doubtful_login && !is_changing).then_some(&self.identity)
    }

    /// Whether no transaction is open, and no change waits for its reply.
    pub(crate) fn is_settled(&self) -> bool {
        self.transaction.is_settled() && self.unanswered_watches + self.unanswered_changes == 0
    }

    /// Returns the state, if the client has no open transaction and no mode, and is a `subscriber`, has logged in or has left database 0.
    pub(crate) fn login(&self, subscriber: Option<Subscriber>) -> Option<FormerLogin> {
        let identity = self.identity().filter(|it| {
            self.is_settled() && !self.modes.contains(&true) && (subscriber.is_some() || !it.is_anonymous())
        })?;
        Some(FormerLogin {
            identity: identity.clone(),
            names: self.names.clone(),
            subscriber,
        })
    }

    pub(crate) fn has_logged_in(&self) -> bool {
        self.identity.credentials.is_some()
    }

    /// Returns the state without the database, for a connection that carries no data. A busy server would refuse `SELECT`.
    pub(crate) fn without_database(&self) -> Self {
        let mut state = ClientState {
            identity: Identity {
                db: 0,
                is_readonly: false,
                ..self.identity.clone()
            },
            names: self.names.clone(),
            queued: self.queued.clone(),
            ..*self
        };
        state.forget_pending();
        state
    }

    /// Returns the last database that the server has confirmed.
    pub(crate) fn database(&self) -> u32 {
        self.identity.db
    }

    pub(crate) fn protocol(&self) -> Protocol {
        self.identity.protocol
    }

    /// Whether a transaction was open at the last reply.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.transaction.is_open()
    }

    /// Returns the treatment that the server will give the client's next command.
    pub(crate) fn phase(&self) -> Phase {
        self.transaction.phase()
    }

    pub(crate) fn is_watching(&self) -> bool {
        self.is_watching
    }

    pub(crate) fn into_names(self) -> ClientNames {
        self.names
    }

    /// Returns the commands that repeat the state, or `None` if the record is incomplete. They don't repeat a `WATCH`.
    ///
    /// The commands come in rounds. The server MUST accept a round before it gets the next one. Otherwise a refused login or `MULTI` would
    /// let it run the queued commands.
    pub(crate) fn rounds(&self) -> Option<VecDeque<Vec<Repeated>>> {
        let mut first = greeting(&self.identity, &self.names);
        if self.identity.credentials.is_some() && planted::on("kept_without_login") {
            first.remove(0);
        }
        let modes = MODES.iter().zip(self.modes).filter(|(_, is_on)| *is_on);
        first.extend(modes.map(|(mode, _)| Repeated::new(&[b"CLIENT", mode.as_bytes(), b"on"], true)));
        let mut rounds = VecDeque::from([first]);
        if self.is_in_transaction() {
            rounds.extend([vec![Repeated::new(&[b"MULTI"], true)], self.queued.clone()]);
        }
        (!self.is_incomplete && !self.has_doubtful_login).then_some(rounds)
    }
}

#[cfg(test)]
mod tests;
