//! Connections to other nodes.

use crate::server::channel;
use redoubt_env::Env;
use redoubt_proto::v1::raft_client::RaftClient;
use redoubt_types::limits::GRPC_MESSAGE_BYTES_MAX;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tonic::transport::Channel;

/// One connection to each address, made when it is first used and again when it breaks. Clones share the connections.
#[derive(Clone)]
pub(crate) struct Peers {
    env: Env,
    channels: Arc<Mutex<BTreeMap<String, Channel>>>,
}

impl Peers {
    pub(crate) fn new(env: Env) -> Self {
        Peers {
            env,
            channels: Arc::default(),
        }
    }

    /// The shared connection to `address`.
    pub(crate) fn channel(&self, address: &str) -> Channel {
        let mut channels = self.channels();
        let known = channels.entry(address.to_owned());
        known.or_insert_with(|| channel(&self.env, address)).clone()
    }

    /// The peer at `address`, over the shared connection.
    pub(super) fn at(&self, address: &str) -> RaftClient<Channel> {
        raft_client(self.channel(address))
    }

    /// The peer at `address`, over a new connection that closes when its last user is gone.
    pub(super) fn dedicated(&self, address: &str) -> RaftClient<Channel> {
        raft_client(channel(&self.env, address))
    }

    /// Makes later calls use a new connection.
    pub(crate) fn reconnect(&self, address: &str) {
        self.channels().remove(address);
    }

    fn channels(&self) -> MutexGuard<'_, BTreeMap<String, Channel>> {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn raft_client(channel: Channel) -> RaftClient<Channel> {
    RaftClient::new(channel)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
}
