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
use std::collections::BTreeMap;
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
    /// The clients by their own ids.
    all: BTreeMap<u64, Arc<ListedClient>>,
    /// The own id for each id that the server has given, and that still names a client.
    own_ids: BTreeMap<u64, u64>,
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
    listed_id: u64,
    waker: Option<Waker>,
}

/// A guard. While it exists, its client is listed.
pub(crate) struct Listing {
    list: ClientList,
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
        clients.all.insert(client.own_id, Arc::clone(&client));
        let list = self.clone();
        Listing { list, client }
    }

    /// Returns the clients that are not killed, oldest first.
    pub(crate) fn all(&self) -> Vec<Arc<ListedClient>> {
        Vec::from_iter(lock(&self.0).all.values().filter(|it| !it.is_killed()).cloned())
    }

    /// Returns the client that `id` names, unless it is killed.
    pub(crate) fn find(&self, id: u64) -> Option<Arc<ListedClient>> {
        let clients = lock(&self.0);
        let client = clients.all.get(clients.own_ids.get(&id).unwrap_or(&id))?;
        (!client.is_killed()).then(|| Arc::clone(client))
    }

    /// Records that a list has shown `client` with this `id`.
    pub(crate) fn set_listed_id(&self, client: &ListedClient, id: u64) {
        self.change_ids(client, |details| details.listed_id = id);
    }

    fn change_ids(&self, client: &ListedClient, change: impl FnOnce(&mut Details)) {
        let (mut clients, mut details) = (lock(&self.0), client.details());
        for id in [details.server_id, details.listed_id] {
            clients.own_ids.remove(&id);
        }
        change(&mut details);
        for id in [details.server_id, details.listed_id] {
            if (1..FIRST_OWN_ID).contains(&id) && clients.all.contains_key(&client.own_id) {
                clients.own_ids.insert(id, client.own_id);
            }
        }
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

    fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Relaxed)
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
        self.list.change_ids(&self.client, |details| {
            details.server_id = id.unwrap_or(0);
            details.has_connection = is_open;
        });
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
        self.client.is_killed()
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        lock(&self.list.0).all.remove(&self.client.own_id);
        self.list.change_ids(&self.client, |_| ());
    }
}
