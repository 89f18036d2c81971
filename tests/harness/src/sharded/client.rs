//! A small cluster client. It never repeats a command that may have run, so a test sees every error.

use crate::{try_connect, try_exec};
use redis::aio::MultiplexedConnection;
use redis::{Cmd, ErrorKind, FromRedisValue, RedisResult, ToRedisArgs, Value};
use redoubt_shards::{SLOT_COUNT, slot_of};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

/// How many redirections one command may get. go-redis has this limit, and other libraries allow more.
const REDIRECTIONS_MAX: u64 = 3;

/// Returns a key in `slot` that ends with `name`.
pub fn key_in_slot(slot: u16, name: impl std::fmt::Display) -> String {
    static TAGS: LazyLock<Vec<Option<u32>>> = LazyLock::new(|| {
        let mut tags = vec![None; SLOT_COUNT.into()];
        // The numbers in this range reach every slot.
        for tag in 0..110_000_u32 {
            tags[usize::from(slot_of(tag.to_string().as_bytes()))].get_or_insert(tag);
        }
        tags
    });
    format!("{{{}}}{name}", TAGS[usize::from(slot)].expect("a tag"))
}

/// Follows `MOVED` and `ASK` between ports on loopback. It connects to 127.0.0.1, even if a cell advertises another loopback address.
pub struct ClusterClient {
    /// The time that a command may take at one port.
    pub timeout: Duration,
    /// The number of redirections so far.
    pub redirections: u64,
    seeds: Vec<u16>,
    owners: BTreeMap<u16, u16>,
    connections: BTreeMap<u16, MultiplexedConnection>,
}

impl ClusterClient {
    /// Returns a client that asks the first of these ports, and the next port after each error.
    pub fn new(seeds: impl IntoIterator<Item = u16>) -> ClusterClient {
        ClusterClient {
            timeout: super::SOON,
            redirections: 0,
            seeds: seeds.into_iter().collect(),
            owners: BTreeMap::new(),
            connections: BTreeMap::new(),
        }
    }

    /// Learns the owners of all slots. Otherwise the client learns each owner from `MOVED`.
    pub async fn load_slots(&mut self) {
        for range in self.query::<Vec<Vec<Value>>>(("CLUSTER", "SLOTS")).await {
            let master = range[2].as_sequence().expect("a node");
            let number = |value| u16::from_redis_value_ref(value).expect("a number");
            let [first, last, port] = [&range[0], &range[1], &master[1]].map(number);
            self.owners.extend((first..=last).map(|slot| (slot, port)));
        }
    }

    /// Sends a command, such as `("SET", key, 1)`, to the last known owner of its first argument.
    ///
    /// # Errors
    /// When the connection fails, the time runs out, or the last reply is an error.
    pub async fn try_query<T: FromRedisValue>(&mut self, command: impl ToRedisArgs) -> RedisResult<T> {
        let (words, mut request) = (command.to_redis_args(), Cmd::new());
        request.arg(&words);
        let slot = words.get(1).map_or(0, |key| slot_of(key));
        let (mut asked_port, redirections_max) = (None, self.redirections + REDIRECTIONS_MAX);
        loop {
            let port = asked_port
                .or(self.owners.get(&slot).copied())
                .unwrap_or(self.seeds[0]);
            let reply = tokio::time::timeout(self.timeout, self.send(port, asked_port.is_some(), &request));
            let error = match reply.await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(error)) => error,
                Err(elapsed) => std::io::Error::from(elapsed).into(),
            };
            let next = error
                .redirect_node()
                .filter(|_| self.redirections < redirections_max);
            let port_of = |to: &str| to.strip_prefix("127.0.0.")?.split_once(':')?.1.parse().ok();
            let Some(next) = next.and_then(|(to, _)| port_of(to)) else {
                self.owners.retain(|_, owner| *owner != port);
                self.seeds.rotate_left(1);
                return Err(error);
            };
            self.redirections += 1;
            asked_port = (error.kind() == ErrorKind::Server(redis::ServerErrorKind::Ask)).then_some(next);
            if asked_port.is_none() {
                self.owners.insert(slot, next);
            }
        }
    }

    /// Like [`ClusterClient::try_query`], for a command that must succeed.
    pub async fn query<T: FromRedisValue>(&mut self, command: impl ToRedisArgs) -> T {
        let words = command.to_redis_args();
        let reply = self.try_query(&words).await;
        reply.unwrap_or_else(|e| panic!("{:.100}: {e}", String::from_utf8_lossy(&words.join(&b' '))))
    }

    /// Like [`ClusterClient::query`], but drops the reply.
    pub async fn exec(&mut self, command: impl ToRedisArgs) {
        self.query(command).await
    }

    /// Keeps the connection only if a reply has arrived.
    async fn send<T: FromRedisValue>(&mut self, port: u16, is_asking: bool, request: &Cmd) -> RedisResult<T> {
        let mut conn = match self.connections.remove(&port) {
            Some(conn) => conn,
            None => try_connect(port).await?,
        };
        if is_asking {
            try_exec(&mut conn, "ASKING").await?;
        }
        let reply = request.query_async(&mut conn).await;
        if reply.as_ref().err().is_none_or(|error| error.code().is_some()) {
            self.connections.insert(port, conn);
        }
        reply
    }
}
