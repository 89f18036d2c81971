//! Limits the connections that a node admits.
//!
//! Each role has its own quota, so readers can't lock out the writer or other nodes. A new connection counts as waiting until it gets a
//! slot in a quota. It tries to get that slot when it makes a request. The connection's role comes from its certificate. Without TLS, the
//! connection has the role that its request needs.

use crate::budget::Account;
use crate::limits::ConnectionLimits;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_security::limits::{Limiter, PortOptions, ROLE_CONNECTIONS_MAX, Refusal, Slot, Ticket};
use redoubt_security::{Caller, Role};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// A limiter for each role.
pub(crate) struct Quotas {
    readers: Limiter,
    writers: Limiter,
    admins: Limiter,
    nodes: Limiter,
}

impl Quotas {
    pub(crate) fn new(env: &Env, ports: &PortOptions, limits: ConnectionLimits) -> Self {
        let limiter = |connections: usize| Limiter::new(env, ports.limits(connections, connections / 4));
        Quotas {
            readers: limiter(limits.readers),
            writers: limiter(ROLE_CONNECTIONS_MAX),
            admins: limiter(ROLE_CONNECTIONS_MAX),
            nodes: limiter(ROLE_CONNECTIONS_MAX),
        }
    }

    fn limiter_for(&self, role: Role) -> &Limiter {
        match role {
            Role::Reader => &self.readers,
            Role::Writer => &self.writers,
            Role::Admin => &self.admins,
            Role::Node => &self.nodes,
        }
    }
}

/// Tells apart the certificates whose [`Caller`] is a reader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The caller has exactly the rights of its roles.
    General,
    /// A node of the other region, which may also read users and parameters.
    Mirror,
    /// A front, which may read no data.
    Front,
}

/// The other end of a connection.
pub(crate) struct Peer {
    pub(crate) address: String,
    /// `None` without TLS.
    pub(crate) caller: Option<Caller>,
    pub(crate) purpose: Purpose,
    pub(crate) account: Arc<Account>,
    is_privileged: AtomicBool,
    quotas: Arc<Quotas>,
    state: Mutex<ConnectionState>,
}

enum ConnectionState {
    Waiting { _ticket: Ticket },
    Admitted { _slot: Slot },
}

impl Peer {
    pub(crate) fn new(
        address: String,
        (caller, purpose): (Option<Caller>, Purpose),
        account: Arc<Account>,
        quotas: Arc<Quotas>,
        ticket: Ticket,
    ) -> Self {
        Peer {
            address,
            caller,
            purpose,
            account,
            is_privileged: AtomicBool::new(false),
            quotas,
            state: Mutex::new(ConnectionState::Waiting { _ticket: ticket }),
        }
    }

    /// Whether the connection has made a call that a reader may not make.
    pub(crate) fn is_privileged(&self) -> bool {
        self.is_privileged.load(Ordering::Relaxed)
    }

    pub(crate) fn note_privileged_call(&self) {
        self.is_privileged.store(true, Ordering::Relaxed);
    }

    /// Admits the connection, if it is not admitted yet, for a call of `method` that needs the role `required_role`.
    pub(crate) fn admit(&self, method: &str, required_role: Role) -> Result<(), (Role, Refusal)> {
        let mut state = lock(&self.state);
        if matches!(*state, ConnectionState::Admitted { .. }) {
            return Ok(());
        }
        let certificate_role = self.caller.as_ref().and_then(|caller| caller.all_roles().max());
        let role = certificate_role.unwrap_or(required_role);
        match self.quotas.limiter_for(role).admit(&self.address) {
            Ok(slot) => *state = ConnectionState::Admitted { _slot: slot },
            // Writers, nodes and admins begin with these calls. The calls need only the reader role, so without TLS these callers look like
            // readers. A full readers' quota must not lock them out, so serve these calls without a slot. The connection still counts as
            // waiting, and tries again to get a slot at its next call.
            Err(_)
                if certificate_role.is_none()
                    && matches!(
                        method,
                        "Identify"
                            | "Describe"
                            | "Status"
                            | "GetStatus"
                            | "WatchWriter"
                            | "ListJournals"
                            | "ConfirmTail"
                            | "ReadClock"
                    ) => {}
            Err(refusal) => return Err((role, refusal)),
        }
        Ok(())
    }
}
