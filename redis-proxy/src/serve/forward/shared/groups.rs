//! Lets clients that have logged in, or selected a database, share a connection.
//!
//! A *group* is a worker whose connection has one [`Identity`]. Each thread has its own groups. A client logs in on a dedicated connection,
//! and keeps that connection as its [`Anchor`] while a group serves it. Three rules keep each client to its own rights (H31):
//!
//! - A client joins only the group with the user and the password that the server accepted from that client.
//! - A client joins only after its own connection has answered a command that was sent after the group's login. The server closes the
//!   connections of a deleted user. So both connections belong to the same user, and not to an earlier and a later user of one name.
//! - A group logs in once. When its connection is lost, its clients return to their anchors and the group ends.

use super::anchor::Anchor;
use super::shareable::ShareableCommands;
use crate::protocol::identity::Identity;
use crate::serve::accept::incoming::IncomingClient;
use crate::serve::forward::moving_client::MovingClient;
use redoubt_env::blocking::lock;
use redoubt_env::net::Conn;
use redoubt_env::{Task, planted};
use redoubt_types::BootTime;
use redoubt_types::limits::GROUPS_MAX;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use tokio::sync::{Semaphore, mpsc};

/// A group starts only while this many dedicated connections are free, because clients need them more than a group does.
const FREE_PERMITS_MIN: usize = 1024;

/// The channel to a group's worker.
pub(super) type Arrivals = mpsc::Sender<IncomingClient>;
/// Starts a group's task. The task publishes its channel once it has logged in.
type StartGroup = Box<dyn Fn(Identity, ShareableCommands, Arc<OnceLock<Arrivals>>) -> Task<()> + Send + Sync>;

/// The groups of one thread, for one session.
pub(crate) struct Groups {
    dedicated_permits: Arc<Semaphore>,
    start: StartGroup,
    groups: Mutex<BTreeMap<Identity, Group>>,
}

struct Group {
    /// Set once the group has logged in.
    arrivals: Arc<OnceLock<Arrivals>>,
    task: Task<()>,
}

impl Groups {
    pub(super) fn new(dedicated_permits: Arc<Semaphore>, start: StartGroup) -> Self {
        Groups {
            dedicated_permits,
            start,
            groups: Mutex::default(),
        }
    }

    /// Returns the channel to the group for `identity`, if that group has logged in. Starts the group if there is room for it.
    fn find(&self, identity: &Identity, commands: &ShareableCommands) -> Option<Arrivals> {
        let mut groups = lock(&self.groups);
        let group = match planted::on("h31_any_group") {
            true => groups.values().next(),
            false => groups.get(identity),
        };
        if let Some(group) = group.filter(|group| !group.task.is_finished()) {
            return group.arrivals.get().cloned();
        }
        groups.retain(|_, group| !group.task.is_finished());
        if groups.len() < GROUPS_MAX && self.dedicated_permits.available_permits() >= FREE_PERMITS_MIN {
            let arrivals = Arc::default();
            let task = (self.start)(identity.clone(), commands.for_group(), Arc::clone(&arrivals));
            groups.insert(identity.clone(), Group { arrivals, task });
        }
        None
    }
}

/// Looks for a group on behalf of one dedicated connection.
pub(crate) struct GroupSearch {
    groups: Arc<Groups>,
    /// The group that was found last, and the number of replies that the connection had received by then.
    found: Option<(Arrivals, u64)>,
}

impl GroupSearch {
    pub(crate) fn new(groups: Arc<Groups>) -> Self {
        GroupSearch { groups, found: None }
    }

    /// Reserves a place in the group for `identity`, if the client may join now. The connection MUST have the replies to all its commands,
    /// and `reply_count` is their number.
    pub(crate) fn reserve(
        &mut self,
        identity: &Identity,
        commands: &ShareableCommands,
        reply_count: u64,
    ) -> Option<Reservation> {
        let group = self.groups.find(identity, commands)?;
        match &self.found {
            Some((found, count)) if found.same_channel(&group) => {
                let group = (reply_count > *count).then_some(group)?;
                group.try_reserve_owned().ok().map(Reservation)
            }
            _ => {
                self.found = Some((group, reply_count));
                None
            }
        }
    }
}

/// A client's place in a group.
pub(crate) struct Reservation(mpsc::OwnedPermit<IncomingClient>);

impl Reservation {
    /// Lets the group serve `client`, whose dedicated connection is `upstream`. Returns both when the client needs that connection again.
    /// Returns `None` when the client is gone.
    pub(crate) async fn join(
        self,
        mut client: IncomingClient,
        upstream: Box<dyn Conn>,
        now: BootTime,
    ) -> Option<(MovingClient, Box<dyn Conn>)> {
        let (anchor, returned) = Anchor::new(upstream, now);
        client.anchor = Some(Box::new(anchor));
        self.0.send(client);
        returned.await.ok().map(|returned| *returned)
    }
}
