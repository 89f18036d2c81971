//! Lists a session's clients. The server knows no client that shares a connection, and sees the proxy's address for all others.
//!
//! A client has its *own id* from the proxy. While it has a connection to the server, it shows that connection's id instead, because
//! `CLIENT UNBLOCK` and `CLIENT TRACKING … REDIRECT` need the server's id.

use crate::protocol::client_names::ClientNames;
use crate::protocol::identity::Identity;
use crate::protocol::resp_version::Protocol;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_types::BootTime;
use slab::Slab;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

/// No server reaches this id, and JavaScript's numbers still hold it.
const FIRST_OWN_ID: u64 = 1_000_000_000_000;

/// The clients of one session; cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct ClientList(Arc<Mutex<Clients>>);

#[derive(Default)]
struct Clients {
    all: Slab<Arc<ListedClient>>,
    added: u64,
    /// The clock, once a client has come.
    env: Option<Env>,
}

impl std::fmt::Debug for ClientList {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClientList")
    }
}

/// One client. Its times are whole seconds.
pub(crate) struct ListedClient {
    pub(crate) own_id: u64,
    pub(crate) address: Box<str>,
    pub(crate) added_at: u32,
    active_at: AtomicU32,
    is_killed: AtomicBool,
    details: Mutex<Details>,
}

/// The facts about a client that change. The server has newer ones for a client with a connection.
#[derive(Default)]
pub(crate) struct Details {
    pub(crate) names: ClientNames,
    /// `None` stands for `default`.
    pub(crate) user: Option<Arc<[u8]>>,
    pub(crate) db: u32,
    pub(crate) is_resp3: bool,
    /// The id of the client's current or last connection to the server, or 0.
    pub(crate) server_id: u64,
    pub(crate) has_connection: bool,
    /// The id in the last list. It names the client even after the client has changed its connection.
    pub(crate) listed_id: u64,
    waker: Option<Waker>,
}

/// A guard. While it exists, its client is listed.
pub(crate) struct Listing {
    list: ClientList,
    key: usize,
    client: Arc<ListedClient>,
}

impl std::fmt::Debug for Listing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Listing").field(&self.client.own_id).finish()
    }
}

/// Returns the name and the value of each field in a line of `CLIENT LIST`.
pub(crate) fn fields(line: &str) -> impl Iterator<Item = (&str, &str)> {
    line.split([' ', '\n']).filter_map(|field| field.split_once('='))
}

pub(crate) fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    Some(fields(line).find(|(it, _)| *it == name)?.1)
}

fn second(env: &Env) -> u32 {
    env.now_for_monitoring().since(BootTime::default()).as_secs() as u32
}

impl ClientList {
    pub(crate) fn add(&self, address: &str, env: &Env) -> Listing {
        let (mut clients, now) = (lock(&self.0), second(env));
        let client = Arc::new(ListedClient {
            own_id: FIRST_OWN_ID + clients.added,
            address: address.into(),
            added_at: now,
            active_at: now.into(),
            is_killed: false.into(),
            details: Mutex::default(),
        });
        clients.added += 1;
        clients.env.get_or_insert_with(|| env.clone());
        let (list, key) = (self.clone(), clients.all.insert(Arc::clone(&client)));
        Listing { list, key, client }
    }

    /// Returns the clients that are not killed and that `matches` accepts, oldest first. `matches` must not use the list.
    pub(crate) fn matching(&self, matches: impl Fn(&ListedClient) -> bool) -> Vec<Arc<ListedClient>> {
        let is_wanted =
            |client: &&Arc<ListedClient>| !client.is_killed.load(Ordering::Relaxed) && matches(client);
        let mut all = Vec::from_iter(
            lock(&self.0)
                .all
                .iter()
                .map(|(_, it)| it)
                .filter(is_wanted)
                .cloned(),
        );
        all.sort_by_key(|client| client.own_id);
        all
    }

    pub(crate) fn now(&self) -> u32 {
        lock(&self.0).env.as_ref().map_or(0, second)
    }
}

impl ListedClient {
    pub(crate) fn details(&self) -> MutexGuard<'_, Details> {
        lock(&self.details)
    }

    /// Returns when the client last sent bytes on a shared connection.
    pub(crate) fn active_at(&self) -> u32 {
        self.active_at.load(Ordering::Relaxed)
    }

    /// Makes the client's task close it.
    pub(crate) fn kill(&self) {
        self.is_killed.store(true, Ordering::Relaxed);
        let waker = self.details().waker.take();
        waker.into_iter().for_each(Waker::wake);
    }
}

impl Listing {
    pub(crate) fn describe(&self, identity: &Identity, names: &ClientNames) {
        let mut details = self.client.details();
        details.user = identity.credentials.as_ref().map(|it| Arc::clone(&it.user));
        details.is_resp3 = identity.protocol == Protocol::Resp3;
        details.db = identity.db;
        details.names.clone_from(names);
    }

    pub(crate) fn set_names(&self, names: &ClientNames) {
        self.client.details().names.clone_from(names);
    }

    /// Records the `id` of the client's latest connection to the server, if the server has told it.
    pub(crate) fn set_connection(&self, id: Option<u64>, is_open: bool) {
        let mut details = self.client.details();
        (details.server_id, details.has_connection) = (id.unwrap_or(0), is_open);
    }

    pub(crate) fn mark_active(&self, env: &Env) {
        self.client.active_at.store(second(env), Ordering::Relaxed);
    }

    pub(crate) fn idle_seconds(&self, env: &Env) -> u32 {
        second(env).saturating_sub(self.client.active_at())
    }

    /// Makes a kill wake `waker`. Call it after the client has moved to another task, and check [`Listing::is_killed`] afterwards.
    pub(crate) fn wake_with(&self, waker: &Waker) {
        self.client.details().waker = Some(waker.clone());
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.client.is_killed.load(Ordering::Relaxed)
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        lock(&self.list.0).all.remove(self.key);
    }
}
