//! Tracks the proxy's own connections to the server, and the ACL users that the proxy relies on. A client's command must not kill those
//! connections or change those users.
//!
//! A connection is registered when the server reports its id, and stays registered until it is closed. A connection that is still being
//! opened is not registered: if a client kills it, the proxy just opens another. A connection that becomes a client's dedicated connection
//! is *released*: it no longer counts as the proxy's own, but its address stays known. Each session has its own registry, since ids are
//! valid only in one server process.

use super::client_list::ClientList;
use super::prefixed_scripts::{Prefixed, PrefixedScripts};
use super::server_bugs::ServerFaults;
use super::{DEFAULT_USER, Upstream};
use crate::protocol::port_kind::PortKind;
use crate::protocol::script_sha::Sha;
use redoubt_env::blocking::lock;
use redoubt_env::net::BoxFuture;
use redoubt_resp::command_table::CommandTable;
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;
use redoubt_types::Epoch;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

/// The name of a shared connection, for people who read `CLIENT LIST`. The proxy's other connections have no name.
pub(crate) const SHARED_NAME: &str = "redoubt-shared";

/// The purpose of one of the proxy's own connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The connection carries the proxy's own commands, or is kept ready to become a client's dedicated connection.
    Asks,
    /// Clients share it.
    Shared,
    /// It carries the master's stream. The server shows it as a replica that listens on this port.
    Captures(u16),
}

/// One of the proxy's own connections, as the server sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnConnection {
    /// The client id at the server.
    pub id: u64,
    /// The proxy's end of the connection.
    pub addr: String,
    /// The server's end of the connection.
    pub laddr: String,
    /// The connection's purpose.
    pub purpose: Purpose,
}

/// Why the journal could not keep a change of a user (H32).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UserLimit {
    /// The proxy's user may not read and write users.
    NoRights,
    /// The journal has no space for more users.
    Full,
    /// The journal has no space for more rules of the existing users either.
    NoGrowth,
}

/// A sharded dataset, as a shard's clients see it in place of the server's own cluster.
pub(crate) trait DatasetView: std::fmt::Debug + Send + Sync {
    /// Returns the view for the clients at `port`.
    fn at_port(&self, port: PortKind) -> Arc<dyn DatasetView>;
    /// Returns the reply that a master's client gets in place of the server's description of its cluster. Returns `None` for other replies.
    fn describe(&self, frame: &[u8]) -> Option<Vec<u8>>;
    /// Puts the shard's cells into the server's reply to `ROLE` or `INFO`. Returns `None` for other replies.
    fn describe_replication(&self, frame: &[u8]) -> Option<Vec<u8>>;
    /// Returns a future that ends once the view is at least as new as this call for the shards in a move, or after a second. Returns `None`
    /// if the proxy knows the map, and the map shows no move.
    fn refresh(&self) -> Option<BoxFuture<'static, ()>>;
}

/// Knows how much space the journal has for users.
pub(crate) trait UserSpace: std::fmt::Debug + Send + Sync {
    fn limit(&self) -> Option<UserLimit>;
    /// Whether the server has the user `name`.
    fn has_user(&self, name: &[u8]) -> bool;
    /// Returns the hashes of the passwords whose removal from the user `name` must succeed, even if it is repeated.
    fn removable_passwords(&self, _name: &[u8]) -> BTreeSet<Vec<u8>> {
        BTreeSet::new()
    }
}

/// The commands that a server allows only to local clients, because a setting has the value `local`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalOnly {
    /// `CONFIG SET` of a protected parameter.
    pub(crate) configs: bool,
    /// `DEBUG`.
    pub(crate) debug: bool,
}

/// The proxy's own connections to one server process; cheap to clone.
#[derive(Clone, Debug)]
pub struct Peers {
    shared: Arc<Mutex<Shared>>,
    /// The kind of port whose addresses the dataset's view shows.
    port: PortKind,
    /// The commands that this client may not send, because it is on another host.
    pub(crate) denied: LocalOnly,
}

#[derive(Debug, Default)]
struct Shared {
    own: BTreeMap<u64, OwnConnection>,
    /// The open connections that the proxy has made, and that a client may kill.
    released: BTreeMap<u64, OwnConnection>,
    protected_users: BTreeSet<Vec<u8>>,
    user_space: Option<Arc<dyn UserSpace>>,
    shard: Option<Arc<dyn DatasetView>>,
    faults: ServerFaults,
    is_valkey: bool,
    /// Set if the server is a session's master.
    epoch: Option<Epoch>,
    prefixed: PrefixedScripts,
    commands: CommandTable,
    /// Whether the server is newer than every tested release.
    is_untested: bool,
    allowed_subcommands: Arc<[String]>,
    clients: ClientList,
}

/// A guard. While it exists, its connection counts as the proxy's own.
#[derive(Debug)]
pub struct Registered {
    peers: Peers,
    pub(super) id: u64,
}

impl OwnConnection {
    /// Parses a connection's reply to `CLIENT INFO`: `id=7 addr=127.0.0.1:5000 laddr=… …`.
    pub fn of(client_info: &Value, purpose: Purpose) -> Option<Self> {
        let text = client_info.as_str()?;
        let field = |name| super::client_list::field(text, name);
        Some(OwnConnection {
            id: field("id")?.parse().ok()?,
            addr: field("addr")?.to_owned(),
            laddr: field("laddr").unwrap_or_default().to_owned(),
            purpose,
        })
    }

    /// Whether `addr` is the address of this connection and of no other. This is never true for a unix socket, because all its connections
    /// share one address.
    pub(crate) fn is_all_from(&self, addr: &[u8]) -> bool {
        self.addr.as_bytes() == addr && self.addr.parse().is_ok_and(|addr: SocketAddr| addr.port() != 0)
    }

    /// Whether the server shows this connection as the replica at this address.
    pub(crate) fn is_replica_at(&self, ip: &str, port: &str) -> bool {
        let Purpose::Captures(own_port) = self.purpose else {
            return false;
        };
        let own_ip = match self.addr.parse::<SocketAddr>() {
            Ok(addr) => addr.ip().to_string() == ip,
            // A unix socket has no IP address, and servers differ in what they show instead.
            Err(_) => ip.parse::<std::net::IpAddr>().is_err(),
        };
        own_ip && port.parse() == Ok(own_port)
    }
}

impl Peers {
    /// Creates an empty registry for a server where the proxy logs in as `own_user`.
    pub fn new(own_user: &str) -> Self {
        let peers = Peers {
            shared: Arc::default(),
            port: PortKind::default(),
            denied: LocalOnly::default(),
        };
        peers.guard(own_user);
        peers
    }

    /// Creates an empty registry for the server `upstream`.
    pub(crate) fn of(upstream: &Upstream) -> Self {
        let peers = Peers::new(upstream.own_user());
        lock(&peers.shared).allowed_subcommands = upstream.allowed_subcommands.clone();
        peers
    }

    /// Whether the administrator has allowed the unknown subcommand `name`, such as `acl|setrole`.
    pub(crate) fn allows(&self, name: &[u8]) -> bool {
        let allowed = &lock(&self.shared).allowed_subcommands;
        allowed.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()))
    }

    pub(crate) fn mark_untested(&self) {
        lock(&self.shared).is_untested = true;
    }

    pub(crate) fn is_untested(&self) -> bool {
        lock(&self.shared).is_untested
    }

    /// Records that the proxy also relies on the connections of `user`.
    pub fn guard(&self, user: &str) {
        lock(&self.shared)
            .protected_users
            .insert(user.as_bytes().to_vec());
    }

    /// Whether the proxy relies on connections of the user `name`. Clients may neither change that user nor kill its connections.
    pub fn guards(&self, name: &[u8]) -> bool {
        lock(&self.shared).protected_users.contains(name)
    }

    pub(crate) fn limit_users(&self, space: Arc<dyn UserSpace>) {
        lock(&self.shared).user_space = Some(space);
    }

    pub(crate) fn user_space(&self) -> Option<Arc<dyn UserSpace>> {
        lock(&self.shared).user_space.clone()
    }

    pub(crate) fn user_limit(&self) -> Option<UserLimit> {
        self.user_space()?.limit()
    }

    pub(crate) fn set_shard(&self, shard: Arc<dyn DatasetView>) {
        lock(&self.shared).shard = Some(shard);
    }

    /// Returns the view of the dataset, if the server belongs to a shard.
    pub(crate) fn shard(&self) -> Option<Arc<dyn DatasetView>> {
        lock(&self.shared)
            .shard
            .as_ref()
            .map(|view| view.at_port(self.port))
    }

    /// Returns the same registry, for a client that has connected at this kind of port.
    pub(crate) fn for_port(&self, port: PortKind) -> Peers {
        Peers { port, ..self.clone() }
    }

    pub(crate) fn set_server(&self, faults: ServerFaults, is_valkey: bool) {
        let mut shared = lock(&self.shared);
        (shared.faults, shared.is_valkey) = (faults, is_valkey);
    }

    pub(crate) fn faults(&self) -> ServerFaults {
        lock(&self.shared).faults
    }

    pub(crate) fn is_valkey(&self) -> bool {
        lock(&self.shared).is_valkey
    }

    pub(crate) fn in_epoch(self, epoch: Epoch) -> Self {
        lock(&self.shared).epoch = Some(epoch);
        self
    }

    pub(crate) fn epoch(&self) -> Option<Epoch> {
        lock(&self.shared).epoch
    }

    /// Returns the script that clients know as `name`, if it has a prefix.
    pub(crate) fn prefixed(&self, name: &Sha) -> Option<Prefixed> {
        lock(&self.shared).prefixed.get(name)
    }

    pub(crate) fn add_prefixed(&self, name: Sha, script: Prefixed) {
        lock(&self.shared).prefixed.insert(name, script);
    }

    pub(crate) fn set_commands(&self, commands: CommandTable) {
        lock(&self.shared).commands = commands;
    }

    /// Returns the server's commands. The table is empty until the server has listed them.
    pub(crate) fn commands(&self) -> CommandTable {
        lock(&self.shared).commands.clone()
    }

    /// Whether the server would reject the command because it has the wrong number of arguments, according to the server's reply to
    /// `COMMAND`.
    pub(crate) fn has_wrong_arity(&self, head: &RequestHead) -> bool {
        let commands = self.commands();
        let command = commands.find(head.name(), head.arg(1));
        command.is_some_and(|command| !command.accepts(head.arg_count))
    }

    /// Registers one of the proxy's own connections. The guard MUST be dropped before the connection is closed. After the close, another
    /// connection may get the same address, and would be mistaken for the proxy's own.
    pub fn register(&self, own: OwnConnection) -> Registered {
        let id = own.id;
        lock(&self.shared).own.insert(id, own);
        Registered {
            peers: self.clone(),
            id,
        }
    }

    pub(crate) fn clients(&self) -> ClientList {
        lock(&self.shared).clients.clone()
    }

    /// Returns the proxy's current connections.
    pub fn own(&self) -> Vec<OwnConnection> {
        lock(&self.shared).own.values().cloned().collect()
    }

    /// Returns the TCP addresses at which the server sees an own or a released connection.
    pub(crate) fn addresses(&self) -> BTreeSet<Vec<u8>> {
        let shared = lock(&self.shared);
        let all = shared.own.values().chain(shared.released.values());
        BTreeSet::from_iter(
            all.filter(|it| it.is_all_from(it.addr.as_bytes()))
                .map(|it| it.addr.clone().into()),
        )
    }
}

impl Default for Peers {
    fn default() -> Self {
        Peers::new(DEFAULT_USER)
    }
}

impl Registered {
    /// Ends the connection's protection.
    pub(crate) fn release(&self) {
        let mut shared = lock(&self.peers.shared);
        if let Some(connection) = shared.own.remove(&self.id) {
            shared.released.insert(self.id, connection);
        }
    }

    /// Changes the connection's purpose.
    pub(crate) fn set_purpose(&self, purpose: Purpose) {
        if let Some(own) = lock(&self.peers.shared).own.get_mut(&self.id) {
            own.purpose = purpose;
        }
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        let mut shared = lock(&self.peers.shared);
        shared.own.remove(&self.id);
        shared.released.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_client_info(text: &'static str, purpose: Purpose) -> Option<OwnConnection> {
        OwnConnection::of(&Value::Bulk(text.into()), purpose)
    }

    #[test]
    fn a_connection_is_the_proxys_own_until_it_is_dropped() {
        let peers = Peers::default();
        let text = "id=7 addr=127.0.0.1:5000 laddr=127.0.0.1:6379 fd=8 name= age=0\n";
        let own = parse_client_info(text, Purpose::Asks).unwrap();
        assert_eq!(
            (own.id, &*own.addr, &*own.laddr),
            (7, "127.0.0.1:5000", "127.0.0.1:6379")
        );
        let registered = peers.register(own);
        registered.set_purpose(Purpose::Shared);
        let own = peers.own();
        assert_eq!((own.len(), own[0].id, own[0].purpose), (1, 7, Purpose::Shared));
        drop(registered);
        assert_eq!(peers.own(), []);
        assert_eq!(parse_client_info("fd=8", Purpose::Asks), None);
        assert_eq!(OwnConnection::of(&Value::Null, Purpose::Asks), None);
    }

    #[test]
    fn unix_socket_address_identifies_no_single_connection() {
        for (addr, is_alone) in [
            ("127.0.0.1:5000", true),
            ("[::1]:5000", true),
            ("/run/redis.sock:0", false),
            ("redis.sock:0", false),
        ] {
            let own = OwnConnection {
                id: 1,
                addr: addr.to_owned(),
                laddr: String::new(),
                purpose: Purpose::Asks,
            };
            assert_eq!(own.is_all_from(addr.as_bytes()), is_alone, "{addr}");
            assert!(!own.is_all_from(b"127.0.0.1:5001"));
        }
    }

    #[test]
    fn only_the_capture_link_is_shown_as_a_replica() {
        let at = |addr: &'static str, purpose| {
            let own = parse_client_info(addr, purpose).unwrap();
            own.is_replica_at("127.0.0.1", "7001")
        };
        assert!(at("id=1 addr=127.0.0.1:5000", Purpose::Captures(7001)));
        assert!(!at("id=1 addr=127.0.0.1:5000", Purpose::Captures(7002)));
        assert!(!at("id=1 addr=10.0.0.1:5000", Purpose::Captures(7001)));
        assert!(!at("id=1 addr=127.0.0.1:7001", Purpose::Asks));
        let own = parse_client_info("id=1 addr=/run/redis.sock:0", Purpose::Captures(7001)).unwrap();
        assert!(own.is_replica_at("?", "7001") && !own.is_replica_at("127.0.0.1", "7001"));
    }
}
