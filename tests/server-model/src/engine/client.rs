//! Holds the state of each connection, from its opening to its end.
//!
//! A closed client stays in the table until the shell forgets it. So a command can close any client, even its own.

use super::Engine;
use super::Fault;
use super::master::Announced;
use super::transaction::{Transaction, Watch};
use super::waiting::Wait;
use crate::wire::{Args, Reply, Requests};
use bytes::{Buf, Bytes, BytesMut};
use std::collections::BTreeSet;

/// The number that `CLIENT ID` returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientId(pub(super) i64);

/// Tells the shell what to do with a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Flow {
    /// Read and write.
    #[default]
    Open,
    /// Neither read nor write, because a script or a `SAVE` runs, or the RDB of this link is being loaded.
    Stalled,
    /// Write the remaining output, then close.
    Closing,
    Closed,
}

#[derive(Debug, Default)]
pub(super) struct Client {
    /// This field is never `Stalled`. [`Engine::flow`] derives that state.
    pub(super) flow: Flow,
    pub(super) address: String,
    pub(super) local_address: String,
    pub(super) requests: Requests,
    pub(super) output: BytesMut,
    pub(super) opened_s: i64,
    pub(super) heard_s: i64,
    pub(super) last_command: &'static str,

    pub(super) is_authenticated: bool,
    /// `None` for the user `default`.
    pub(super) user: Option<Bytes>,
    pub(super) name: Option<Bytes>,
    pub(super) db: u32,
    pub(super) is_resp3: bool,
    /// The keys that the client may have cached, or `None` without `CLIENT TRACKING`.
    pub(super) tracked: Option<BTreeSet<Bytes>>,
    pub(super) channels: BTreeSet<Bytes>,
    pub(super) transaction: Option<Transaction>,
    pub(super) watch: Watch,
    pub(super) wait: Option<Wait>,
    /// Whether another client's push has just ended the wait, and the shell has not seen the reply yet.
    pub(super) has_new_element: bool,
    /// A command that a pause has delayed. It runs before the client's other input.
    pub(super) postponed: Option<Args>,
    pub(super) announced: Announced,
    /// Whether a command has got too few or too many replies since the proxy's last receipt.
    pub(super) has_miscount: bool,
    /// Whether the last command was `ASKING`.
    pub(super) is_asking: bool,
    /// Whether the client has sent `READONLY`.
    pub(super) is_read_only: bool,
    /// Whether the connection carries the packets of the cluster bus.
    pub(super) is_bus: bool,
}

impl Engine {
    /// Registers a new connection.
    pub(crate) fn open(&mut self, address: String, local_address: String) -> ClientId {
        self.last_client.0 += 1;
        let client = Client {
            is_bus: self.cluster.is_some()
                && local_address.ends_with(&format!(":{}", self.config.text("cluster-port"))),
            address,
            local_address,
            opened_s: self.now.wall_s(),
            heard_s: self.now.wall_s(),
            last_command: "NULL",
            is_authenticated: self.config.text("requirepass").is_empty(),
            ..Client::default()
        };
        self.clients.insert(self.last_client, client);
        self.last_client
    }

    /// Executes all commands that `bytes` complete, unless the client has to wait.
    pub(crate) fn receive(&mut self, id: ClientId, bytes: &[u8]) {
        let now_s = self.now.wall_s();
        let client = self.client(id);
        client.heard_s = now_s;
        client.requests.input.extend_from_slice(bytes);
        if client.is_bus {
            return self.receive_packets(id);
        }
        if self.master_link() == Some(id) {
            self.receive_from_master(id, bytes);
        }
        self.serve(id);
        self.serve_resumed();
    }

    pub(crate) fn flow(&self, id: ClientId) -> Flow {
        let client = &self.clients[&id];
        match client.flow {
            _ if self.is_stopped || self.script_stalls(id) || self.saves_until.is_some() => Flow::Stalled,
            _ if self.is_loading() && self.master_link() == Some(id) => Flow::Stalled,
            Flow::Open
                if self.faults.contains(&Fault::StalledReplicas) && self.replicas.contains_key(&id) =>
            {
                Flow::Stalled
            }
            Flow::Closing if client.output.is_empty() => Flow::Closed,
            flow => flow,
        }
    }

    pub(crate) fn output(&self, id: ClientId) -> &[u8] {
        &self.clients[&id].output
    }

    /// Returns whether a push has ended the client's wait since the last call.
    pub(crate) fn take_new_element(&mut self, id: ClientId) -> bool {
        std::mem::take(&mut self.client(id).has_new_element)
    }

    /// Records that the connection has taken `count` bytes of the output.
    pub(crate) fn sent(&mut self, id: ClientId, count: usize) {
        self.client(id).output.advance(count);
    }

    /// Removes a client whose connection has ended. The client must not be stalled.
    pub(crate) fn forget(&mut self, id: ClientId) {
        self.close(id);
        self.clients.remove(&id);
    }

    pub(super) fn client(&mut self, id: ClientId) -> &mut Client {
        let client = self.clients.get_mut(&id);
        client.unwrap_or_else(|| unreachable!("{id:?} was forgotten"))
    }

    /// Returns the clients that `CLIENT LIST` shows. The link to a master counts only after its handshake.
    pub(super) fn listed_clients(&self) -> impl Iterator<Item = (ClientId, &Client)> {
        let handshake = self.master_link().filter(|_| self.master_client().is_none());
        let clients = self.clients.iter().map(|(id, client)| (*id, client));
        clients.filter(move |(id, client)| {
            client.flow != Flow::Closed && !client.is_bus && Some(*id) != handshake
        })
    }

    /// Returns the client's output buffer, and tells the shell to look at it.
    pub(super) fn output_to(&mut self, id: ClientId) -> &mut BytesMut {
        self.woken.insert(id);
        &mut self.client(id).output
    }

    pub(super) fn reply(&mut self, id: ClientId, reply: Reply) {
        if let Reply::Error(error) = &reply {
            let code = error.split(' ').next().unwrap_or_default();
            *self.stats.errors.entry(code.to_owned()).or_default() += 1;
        }
        if self.master_client() == Some(id) {
            if let Reply::Error(error) = reply {
                self.stats.unexpected_error_replies += 1;
                if self.config.text("propagation-error-behavior") != "ignore" {
                    self.stop(Err(format!("a command of the master's stream failed: {error}")));
                }
            }
        } else if !self.replicas.contains_key(&id) {
            reply.encode(self.clients[&id].is_resp3, self.output_to(id));
        } else if !matches!(reply, Reply::Nothing) {
            // A reply would corrupt the replica's stream.
            self.close(id);
        }
    }

    pub(super) fn close_after_reply(&mut self, id: ClientId) {
        let client = self.client(id);
        if client.flow == Flow::Open {
            client.flow = Flow::Closing;
        }
        self.woken.insert(id);
    }

    /// Closes the connection, and drops its unsent output (`freeClient`).
    pub(super) fn close(&mut self, id: ClientId) {
        self.output_to(id).clear();
        self.client(id).flow = Flow::Closed;
        self.waiting.retain(|other| *other != id);
        self.resumed.retain(|other| *other != id);
        if self.replicas.remove(&id).is_some() {
            self.history.no_replicas_since_s = self.now.wall_s();
        }
        if self.master_link() == Some(id) {
            self.lose_master_link();
        }
    }
}
