//! Opens a client's links to the standby's server and to the master, each when the client first needs it.
//!
//! One link has accepted the client's login, and the other repeats it. A server closes the connections of a deleted user. So the client
//! is closed with its link to the standby's server, or with its link to the master if it has no other.
//!
//! A client's subscriptions and blocked reads wait on its *listening link*. That is the link to the master, unless the reads may be old. The
//! link to the standby's server then takes that role for as long as the client waits.

use super::cell::ReplicaCell;
use super::freshness::Freshness;
use super::link::{Link, LinkState, LoginResult, ServerLink, UNUSED_MAX};
use super::subscriptions::Subscriptions;
use crate::protocol::client_names::ClientNames;
use crate::protocol::identity::Identity;
use crate::protocol::receipt::Receipts;
use crate::serve::accept::incoming::TOO_MANY_CLIENTS;
use crate::serve::own_server::connect_for_client;
use crate::serve::relay;
use bytes::Bytes;
use redoubt_env::Retry;
use redoubt_types::limits::PROVE_DEADLINE;
use redoubt_types::{BootTime, ServerCondition};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// After the standby's server has failed or refused a client, the master serves that client for this long.
const SERVER_PAUSE: Duration = Duration::from_secs(1);

pub(super) const REMOVED: &str =
    "CLUSTERDOWN this node's shard does not exist: ask another node of the cluster";

pub(super) const SERVER_HAS_CLOSED: &str = "the client's connection to the server has ended";

/// Why a client has no link to the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoMaster {
    /// A later try may succeed.
    Unreachable,
    /// The client gets this error.
    Refused(&'static str),
}

/// The links of one client.
pub(super) struct Links<'a> {
    cell: &'a ReplicaCell,
    pub(super) peer: &'a str,
    pub(super) server: Option<Box<ServerLink>>,
    pub(super) master: Option<Link>,
    /// The link on which the client waits at the standby's server. It excludes a link to the master.
    pub(super) local: Option<Box<ServerLink>>,
    pub(super) identity: Identity,
    pub(super) names: ClientNames,
    /// Whether a server has said that the client must log in.
    pub(super) needs_login: bool,
    pub(super) subscriptions: Subscriptions,
    /// Whether the client has turned on client-side caching.
    pub(super) is_tracking: bool,
    server_due_at: BootTime,
}

impl<'a> Links<'a> {
    pub(super) fn new(cell: &'a ReplicaCell, peer: &'a str) -> Self {
        Links {
            cell,
            peer,
            server: None,
            master: None,
            local: None,
            identity: Identity::default(),
            names: ClientNames::default(),
            needs_login: false,
            subscriptions: Subscriptions::default(),
            is_tracking: false,
            server_due_at: BootTime::default(),
        }
    }

    /// Forgets all state, as `RESET` does.
    pub(super) fn reset(&mut self) {
        *self = Links::new(self.cell, self.peer);
    }

    /// Whether a server pushes messages to the client.
    pub(super) fn is_listening(&self) -> bool {
        self.is_tracking || !self.subscriptions.is_empty()
    }

    /// Whether a server has seen the client, and so has said whether the client must log in.
    pub(super) fn has_link(&self) -> bool {
        self.server.is_some() || self.has_listening_link()
    }

    pub(super) fn has_listening_link(&self) -> bool {
        self.master.is_some() || self.local.is_some()
    }

    pub(super) fn listening_link(&mut self) -> Option<&mut Link> {
        self.master
            .as_mut()
            .or(self.local.as_mut().map(|local| &mut local.link))
    }

    /// Makes the link to the standby's server the listening link, unless it is already. Returns whether it is now.
    pub(super) fn listen_locally(&mut self, freshness: &Freshness) -> bool {
        if self.local.is_none()
            && let Some(mut server) = self.server.take_if(|server| server.is_usable())
        {
            server.link.ended =
                Some(freshness.listening_ends(self.cell, server.run_id, server.settings_round));
            (self.local, self.master) = (Some(server), None);
        }
        self.local.is_some()
    }

    /// Ends [`Links::listen_locally`], unless the client has subscriptions.
    pub(super) fn stop_listening_locally(&mut self) {
        if let Some(mut server) = self.local.take_if(|_| self.subscriptions.is_empty()) {
            (server.link.ended, server.link.is_watched) = (None, false);
            server.identity = self.identity.clone();
            self.server = Some(server);
        }
    }

    /// Drops the link to the standby's server, if the client will use only the master for a while. A server with a `timeout` would close
    /// that link, and the client with it.
    pub(super) fn leave_server_if(&mut self, waits_at_master: bool) {
        let now = self.cell.context.env.now();
        let is_unused = |server: &ServerLink| waits_at_master || now.since(server.used_at) >= UNUSED_MAX;
        let has_other = self.has_listening_link();
        self.server
            .take_if(|server| has_other && !server.link.is_closed && is_unused(server));
    }

    /// Drops the listening link after a failure.
    ///
    /// # Errors
    /// When the client depends on that link, and must be closed.
    pub(super) fn lose_master(&mut self) -> io::Result<()> {
        self.master = None;
        let was_local = self.local.take().is_some();
        match was_local
            || self.is_listening()
            || (self.server.is_none() && self.identity.credentials.is_some())
        {
            true => Err(io::Error::other("the client's listening link has ended")),
            false => Ok(()),
        }
    }

    /// Returns whether the client has a link to the standby's server now.
    ///
    /// # Errors
    /// When the server has closed the link, or may have missed that the master has closed the user's connections (H32).
    pub(super) async fn open_server(&mut self) -> io::Result<bool> {
        // A master's server has uncommitted writes.
        if self.cell.is_master() {
            return Ok(false);
        }
        let env = &self.cell.context.env;
        let is_useless = |server: &ServerLink| {
            let is_silent = self.cell.status.server.borrow().condition == ServerCondition::Silent;
            is_silent || server.needs_replacement(|| !self.cell.rounds.are_failing())
        };
        self.server
            .take_if(|server| is_useless(server) && !server.link.is_closed);
        if let Some(server) = &self.server {
            let round = self.cell.settings_round(server.run_id);
            return match server.link.is_closed
                || round.is_some_and(|round| Some(round) != server.settings_round)
            {
                true => Err(io::Error::other(SERVER_HAS_CLOSED)),
                false => Ok(true),
            };
        }
        if env.now() >= self.server_due_at {
            match Box::pin(env.timeout(PROVE_DEADLINE, self.connect_to_server())).await {
                Ok(Ok(server)) => self.server = server,
                _ => self.server_due_at = env.now().plus(SERVER_PAUSE),
            }
        }
        Ok(self.server.is_some())
    }

    async fn connect_to_server(&mut self) -> io::Result<Option<Box<ServerLink>>> {
        let cell = self.cell;
        let fit = cell.fit_server().map(|(run_id, _)| run_id);
        // A server logs a connection in as `default` when it accepts it. So the connection is opened after this wait.
        let has_users = match fit {
            Some(run_id) if self.identity.credentials.is_none() => cell.admits_anonymous(run_id).await,
            Some(run_id) => cell.has_current_settings(run_id).await,
            None => false,
        };
        let settings_round = fit.and_then(|run_id| cell.settings_round(run_id));
        let is_provisional = !has_users
            && settings_round.is_some()
            && cell.rounds.are_failing()
            && (self.identity.credentials.is_none() || self.master.is_some());
        let (true, Ok(permit)) = (
            has_users || is_provisional,
            Arc::clone(&cell.link_permits).try_acquire_owned(),
        ) else {
            return Ok(None);
        };
        let (conn, run_id) = connect_for_client(&cell.context).await?;
        let mut link = Link::new(conn, permit);
        let login = link.log_in(&self.identity, &self.names).await?;
        // The master has served this client without a login, which the server would not.
        let is_demoted = login == LoginResult::NeedsLogin && self.has_listening_link() && !self.needs_login;
        if login == LoginResult::Refused || is_demoted || fit.is_some_and(|fit| fit != run_id) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        self.needs_login |= login == LoginResult::NeedsLogin;
        Ok(Some(Box::new(ServerLink {
            link,
            identity: self.identity.clone(),
            run_id,
            settings_round: settings_round.or(cell.settings_round(run_id)),
            used_at: cell.context.env.now(),
            state: match is_provisional {
                true => LinkState::Provisional,
                false => LinkState::Ready,
            },
            refuses_probes: false,
            receipts: Receipts::new(cell.context.env.random_bytes()),
            refuses_ping: false,
        })))
    }

    /// Runs a command that reads no data on a new connection to the standby's server. A server that runs a script does not say which
    /// process it is, so it gives no client a link.
    pub(super) async fn call_busy_server(&mut self, command: &[u8]) -> io::Result<Bytes> {
        let (env, upstream) = (&self.cell.context.env, &self.cell.context.upstream);
        let permit = Arc::clone(&self.cell.link_permits).try_acquire_owned();
        let call = async {
            let mut link = Link::new(
                (upstream.connect(env).await?, Default::default()),
                permit.map_err(io::Error::other)?,
            );
            if link.log_in(&self.identity, &self.names).await? == LoginResult::Refused {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            link.send(command).await?;
            link.frame().await
        };
        env.timeout(PROVE_DEADLINE, call)
            .await
            .map_err(io::Error::other)?
    }

    /// Makes one attempt to link the client to the master, unless it has a listening link. The attempt ends by `until`.
    pub(super) async fn open_master(&mut self, until: BootTime, retry: &mut Retry) -> Result<(), NoMaster> {
        if !self.has_listening_link() {
            let env = &self.cell.context.env;
            let connected = env
                .timeout(until.since(env.now()), Box::pin(self.connect_to_master(retry)))
                .await;
            self.master = Some(connected.unwrap_or(Err(NoMaster::Unreachable))?);
        }
        Ok(())
    }

    /// Opens a connection to this cell's own session, or else to the serving cell.
    async fn reach_master(&mut self, retry: &mut Retry) -> Result<Link, NoMaster> {
        let cell = self.cell;
        let (env, location) = (&cell.context.env, &cell.status.writer_location);
        let take_permit = || {
            let permit = Arc::clone(&cell.link_permits).try_acquire_owned();
            permit.map_err(|_| NoMaster::Refused(TOO_MANY_CLIENTS))
        };
        if let Some(own_port) = cell.own_port.as_ref().filter(|_| cell.is_master()) {
            let permit = take_permit()?;
            let conn = own_port.connect(self.peer).await.ok_or(NoMaster::Unreachable)?;
            let mut link = Link::new((conn, Default::default()), permit);
            // The session closes the link itself.
            link.ended = Some(Box::pin(std::future::pending()));
            return Ok(link);
        }
        if cell.is_removed() {
            return Err(NoMaster::Refused(REMOVED));
        }
        let Some(master) = location.borrow().other_serving_cell() else {
            retry.waits(env.now());
            return Err(NoMaster::Unreachable);
        };
        let permit = take_permit()?;
        let reached = relay::reach(env, &cell.options, location, (self.peer, false), &master, retry).await;
        let reached = reached.map_err(|_| NoMaster::Unreachable)?;
        if !reached.early.is_empty() {
            return Err(NoMaster::Refused(TOO_MANY_CLIENTS));
        }
        let mut link = Link::new((reached.conn, reached.early), permit);
        link.ended = Some(Box::pin(relay::last_replies(
            env.clone(),
            location.clone(),
            master,
        )));
        Ok(link)
    }

    async fn connect_to_master(&mut self, retry: &mut Retry) -> Result<Link, NoMaster> {
        let mut link = self.reach_master(retry).await?;
        match link.log_in(&self.identity, &self.names).await {
            Err(_) => Err(NoMaster::Unreachable),
            Ok(LoginResult::Accepted) => Ok(link),
            Ok(LoginResult::NeedsLogin) if self.server.is_none() || self.needs_login => {
                self.needs_login = true;
                Ok(link)
            }
            Ok(_) => Err(NoMaster::Refused(
                "ERR the master must answer this command, but it refuses this connection's login: connect again",
            )),
        }
    }
}
