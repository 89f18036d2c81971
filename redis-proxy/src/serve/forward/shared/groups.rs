//! Lets clients that have logged in, or selected a database, share a connection.
//!
//! A *group* is a worker whose connection has one [`Identity`]. Each thread has its own groups. A client logs in on a dedicated connection,
//! and keeps that connection as its [`Anchor`] while a group serves it. Three rules keep each client to its own rights (H31):
//!
//! - A client joins only the group with the user and the password that the server accepted from that client.
//! - A client joins only after its own connection has answered a command that was sent after the group's login. The server closes the
//!   connections of a deleted user. So both connections belong to the same user, and not to an earlier and a later user of one name.
//! - A group logs in once. When its connection is lost, its clients return to their anchors and the group ends.
//!
//! After a takeover, many clients repeat the same login at once. They may join without an anchor, if the server accepts that login on
//! another connection. The group makes that *check* after the clients have asked for it, and once for all clients that wait. A
//! lost connection closes the clients that still have no anchor.

use super::anchor::{Anchor, AnchorConnection, Returned};
use super::shareable::ShareableCommands;
use crate::protocol::identity::Identity;
use crate::serve::accept::incoming::IncomingClient;
use redoubt_env::blocking::lock;
use redoubt_env::{Task, planted};
use redoubt_types::limits::GROUPS_MAX;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use tokio::sync::{Semaphore, mpsc, oneshot};

/// A group starts only while this many dedicated connections are free, because clients need them more than a group does.
const FREE_PERMITS_MIN: usize = 1024;

/// The channel to a group's worker.
pub(super) type Arrivals = mpsc::Sender<IncomingClient>;
/// A client's request for a check of its login. The group answers only if the server accepts the login.
pub(super) type CheckRequest = oneshot::Sender<()>;
/// Starts a group's task. The task publishes its channel once it has logged in.
type StartGroup = Box<
    dyn Fn(Identity, ShareableCommands, Arc<GroupChannels>, mpsc::UnboundedReceiver<CheckRequest>) -> Task<()>
        + Send
        + Sync,
>;

/// The groups of one thread, for one session.
pub(crate) struct Groups {
    dedicated_permits: Arc<Semaphore>,
    start: StartGroup,
    groups: Mutex<BTreeMap<Identity, Group>>,
}

struct Group {
    channels: Arc<GroupChannels>,
    task: Task<()>,
}

/// The ways in which clients reach a group.
pub(super) struct GroupChannels {
    /// Set once the group has logged in.
    pub(super) arrivals: OnceLock<Arrivals>,
    checks: mpsc::UnboundedSender<CheckRequest>,
}

impl Groups {
    pub(super) fn new(dedicated_permits: Arc<Semaphore>, start: StartGroup) -> Self {
        Groups {
            dedicated_permits,
            start,
            groups: Mutex::default(),
        }
    }

    /// Returns the channels to the group for `identity`. Starts the group if there is room for it.
    fn find(&self, identity: &Identity, commands: &ShareableCommands) -> Option<Arc<GroupChannels>> {
        let mut groups = lock(&self.groups);
        let group = match planted::on("h31_any_group") {
            true => groups.values().next(),
            false => groups.get(identity),
        };
        if let Some(group) = group.filter(|group| !group.task.is_finished()) {
            return Some(Arc::clone(&group.channels));
        }
        groups.retain(|_, group| !group.task.is_finished());
        if groups.len() >= GROUPS_MAX || self.dedicated_permits.available_permits() < FREE_PERMITS_MIN {
            return None;
        }
        let ((checks, requests), arrivals) = (mpsc::unbounded_channel(), OnceLock::new());
        let channels = Arc::new(GroupChannels { arrivals, checks });
        let task = (self.start)(
            identity.clone(),
            commands.for_group(),
            Arc::clone(&channels),
            requests,
        );
        groups.insert(
            identity.clone(),
            Group {
                channels: Arc::clone(&channels),
                task,
            },
        );
        Some(channels)
    }

    /// Reserves a place for a client without an anchor, once the server has accepted `identity` in a check.
    pub(crate) async fn reserve_after_check(
        &self,
        identity: &Identity,
        commands: &ShareableCommands,
    ) -> Option<Reservation> {
        let (group, (request, accepted)) = (self.find(identity, commands)?, oneshot::channel());
        group.checks.send(request).ok()?;
        accepted.await.ok()?;
        group
            .arrivals
            .get()?
            .clone()
            .reserve_owned()
            .await
            .ok()
            .map(Reservation)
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
        let group = self.groups.find(identity, commands)?.arrivals.get()?.clone();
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
    /// Lets the group serve `client`. Returns the client when it needs its dedicated connection again, or `None` when it is gone.
    pub(crate) async fn join(
        self,
        mut client: IncomingClient,
        connection: AnchorConnection,
    ) -> Option<Returned> {
        let (anchor, returned) = Anchor::new(connection);
        client.anchor = Some(Box::new(anchor));
        self.0.send(client);
        returned.await.ok().map(|returned| *returned)
    }
}
