//! Keeps the connections to the nodes, and tracks the nodes' health. There is one HTTP/2 channel for each node. Each tail (a request that
//! follows the journal's stream) gets an additional channel. A channel connects on first use, through the environment's network interface.

use crate::fault::NodeFault;
use crate::health::{Health, NodeSearch, SearchStep};
use crate::lineages::KnownLineage;
use crate::tls_probe::TlsProbe;
use hyper_util::rt::TokioIo;
use redoubt_env::blocking::lock;
use redoubt_env::{Env, planted};
use redoubt_proto::v1;
use redoubt_proto::v1::audit_client::AuditClient;
use redoubt_proto::v1::catalog_client::CatalogClient;
use redoubt_proto::v1::cluster_client::ClusterClient;
use redoubt_proto::v1::hosts_client::HostsClient;
use redoubt_proto::v1::journal_client::JournalClient;
use redoubt_proto::v1::lineages_client::LineagesClient;
use redoubt_proto::v1::reads_client::ReadsClient;
use redoubt_proto::v1::regions_client::RegionsClient;
use redoubt_proto::v1::repairs_client::RepairsClient;
use redoubt_proto::v1::reports_client::ReportsClient;
use redoubt_proto::v1::settings_client::SettingsClient;
use redoubt_proto::v1::settings_edits_client::SettingsEditsClient;
use redoubt_proto::v1::shard_masters_client::ShardMastersClient;
use redoubt_proto::v1::shards_client::ShardsClient;
use redoubt_types::limits::{
    CONNECT_DEADLINE, GRPC_CONNECTION_WINDOW_BYTES, GRPC_FRAME_BYTES_MAX, GRPC_MESSAGE_BYTES_MAX,
    GRPC_STREAM_WINDOW_BYTES, KEEPALIVE_EVERY, KEEPALIVE_TIMEOUT,
};
use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, ConnectError, Response, Status};

/// The maximum number of nodes that a client remembers in addition to its configured nodes. These are members that joined or moved after
/// the client started.
const LEARNED_MAX: usize = 32;

/// Awaits `short`, a call of `Lineages`, if some steps are `known`. Otherwise it awaits `whole`. An archive lacks that service,
/// and always gets `whole`.
pub(crate) async fn short_or_whole<T>(
    known: Option<v1::KnownSteps>,
    short: impl Future<Output = Result<Response<T>, Status>>,
    whole: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<Response<T>, Status> {
    if known.is_some() {
        match short.await {
            Err(status) if status.code() == Code::Unimplemented => {}
            response => return response,
        }
    }
    whole.await
}

/// The configured nodes, and the learned nodes. The client learns a node when another node reports its address.
pub(crate) struct Nodes {
    env: Env,
    endpoints: Vec<String>,
    learned: [OnceLock<String>; LEARNED_MAX],
    channels: Vec<OnceLock<Channel>>,
    health: Mutex<Health>,
    pub(crate) user_agent: Option<&'static str>,
    /// Whether a node replied with TLS on the latest connection, although this program does not use TLS.
    saw_tls_alert: Arc<AtomicBool>,
}

impl Nodes {
    /// Creates the set of nodes. It does no I/O before the first request.
    pub(crate) fn new(env: Env, endpoints: Vec<String>, user_agent: Option<&'static str>) -> Self {
        let channels = vec![OnceLock::new(); endpoints.len() + LEARNED_MAX];
        // Clients start at different nodes, to spread tails and requests.
        let first = (env.random_nonzero() % endpoints.len().max(1) as u64) as usize;
        let health = Mutex::new(Health::new(endpoints.len(), first));
        Nodes {
            env,
            endpoints,
            learned: [const { OnceLock::new() }; LEARNED_MAX],
            channels,
            health,
            user_agent,
            saw_tls_alert: Arc::default(),
        }
    }

    /// Returns the number of configured nodes.
    pub(crate) fn len(&self) -> usize {
        self.endpoints.len()
    }

    /// Returns the node's `host:port`.
    pub(crate) fn endpoint(&self, node: usize) -> &str {
        match node.checked_sub(self.endpoints.len()) {
            None => &self.endpoints[node],
            Some(learned) => self.learned[learned].get().map_or("", String::as_str),
        }
    }

    /// Returns the number of configured and learned nodes together. The learned nodes are numbered after the configured nodes.
    pub(crate) fn known_count(&self) -> usize {
        self.endpoints.len() + self.learned.iter().map_while(OnceLock::get).count()
    }

    /// Returns the node at `endpoint`, if it is known.
    pub(crate) fn find(&self, endpoint: &str) -> Option<usize> {
        (0..self.known_count()).find(|node| self.endpoint(*node) == endpoint)
    }

    /// Returns the node at `endpoint`, and adds the node if it is new. `endpoint` is an address that a node of the cluster has reported.
    /// The address may be new because the cluster has grown, or a member has moved, since this client started. Returns `None` if too many
    /// nodes have been learned.
    pub(crate) fn find_or_learn(&self, endpoint: &str) -> Option<usize> {
        // The lock serializes concurrent callers that add nodes.
        let mut health = self.health();
        if let Some(node) = self.find(endpoint) {
            return Some(node);
        }
        let free = self.learned.iter().position(|learned| learned.get().is_none())?;
        let _first = self.learned[free].set(endpoint.to_owned());
        health.add_node();
        // A program may make a new client for each attempt, so this can repeat.
        tracing::debug!(
            endpoint,
            "learnt of a journal node that is not among the configured endpoints"
        );
        Some(self.endpoints.len() + free)
    }

    /// Locks and returns the nodes' health.
    pub(crate) fn health(&self) -> MutexGuard<'_, Health> {
        lock(&self.health)
    }

    /// Returns the presumed leader, if it is a configured node.
    pub(crate) fn configured_leader(&self) -> Option<usize> {
        self.health().leader().filter(|node| *node < self.len())
    }

    /// Returns the next step of `search`.
    pub(crate) fn next_step(&self, search: &mut NodeSearch) -> SearchStep {
        search.next(&self.health(), self.env.now())
    }

    /// Records a failure, and backs off from the node.
    pub(crate) fn record_failure(&self, node: usize, fault: &NodeFault) {
        let endpoint = self.endpoint(node);
        tracing::debug!(
            node = endpoint,
            reason = fault.text,
            "a request to a journal node failed"
        );
        let now = self.env.now();
        self.health().record_failure(node, now);
    }

    /// Records that the node is not the leader. `hint` is the leader that it named, if any.
    pub(crate) fn record_not_leader(&self, node: usize, hint: Option<&str>) {
        let hint = hint.and_then(|h| self.find_or_learn(h)).filter(|h| *h != node);
        let mut health = self.health();
        health.record_response(node);
        health.record_not_leader(node);
        // Remember the reported leader only if it is a configured node or has responded before. Otherwise the client tries the reported
        // leader only after the other nodes.
        if let Some(leader) = hint.filter(|h| *h < self.len() || health.was_reached(*h)) {
            health.set_leader(leader);
        }
    }

    /// Records that the node acted as the leader.
    pub(crate) fn record_leader(&self, node: usize) {
        let mut health = self.health();
        health.record_response(node);
        health.set_leader(node);
    }

    /// Returns a client of the node's Journal service.
    pub(crate) fn journal(&self, node: usize) -> Result<JournalClient<Channel>, NodeFault> {
        Ok(JournalClient::new(self.channel(node)?)
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// Returns a client of the node's Lineages service.
    pub(crate) fn lineages(&self, node: usize) -> Result<LineagesClient<Channel>, NodeFault> {
        Ok(LineagesClient::new(self.channel(node)?).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// Returns clients of the node's Journal and Lineages services on a dedicated connection, for one tail. On a shared connection, a few
    /// stalled tails would use up the whole flow-control window and block all other responses.
    pub(crate) fn services_for_tail(
        &self,
        node: usize,
        window_bytes: u32,
    ) -> Result<(JournalClient<Channel>, LineagesClient<Channel>), NodeFault> {
        let channel = match planted::on("tails_share_a_connection") {
            true => self.channel(node)?,
            false => self.connect(node, window_bytes, window_bytes)?,
        };
        Ok((
            JournalClient::new(channel.clone()).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX),
            LineagesClient::new(channel).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX),
        ))
    }

    /// Returns the call that describes a journal without its `known` steps.
    pub(crate) fn describe(
        &self,
        node: usize,
        request: v1::DescribeRequest,
        known: &KnownLineage,
    ) -> Result<impl Future<Output = Result<Response<v1::DescribeResponse>, Status>> + use<>, NodeFault> {
        let (mut journal, mut lineages, known) = (self.journal(node)?, self.lineages(node)?, known.to_wire());
        let short = v1::ShortDescribeRequest {
            request: known.map(|_| request.clone()),
            known,
        };
        // Unboxed, this call would make the future of every caller tens of KB larger.
        Ok(Box::pin(async move {
            short_or_whole(known, lineages.describe(short), journal.describe(request)).await
        }))
    }

    /// Returns a client of the node's Hosts service.
    pub(crate) fn hosts(&self, node: usize) -> Result<HostsClient<Channel>, NodeFault> {
        Ok(HostsClient::new(self.channel(node)?))
    }

    /// Returns a client of the node's Cluster service.
    pub(crate) fn cluster(&self, node: usize) -> Result<ClusterClient<Channel>, NodeFault> {
        Ok(ClusterClient::new(self.channel(node)?).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// Returns a client of the node's Reports service.
    pub(crate) fn reports(&self, node: usize) -> Result<ReportsClient<Channel>, NodeFault> {
        Ok(ReportsClient::new(self.channel(node)?).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// Returns a client of the node's Reports service on a new connection.
    pub(crate) fn reports_for_probe(&self, node: usize) -> Result<ReportsClient<Channel>, NodeFault> {
        let channel = self.connect(node, GRPC_STREAM_WINDOW_BYTES, GRPC_CONNECTION_WINDOW_BYTES)?;
        Ok(ReportsClient::new(channel))
    }

    /// Returns a client of the node's Repairs service.
    pub(crate) fn repairs(&self, node: usize) -> Result<RepairsClient<Channel>, NodeFault> {
        Ok(RepairsClient::new(self.channel(node)?))
    }

    /// Returns a client of the node's Shards service.
    pub(crate) fn shards(&self, node: usize) -> Result<ShardsClient<Channel>, NodeFault> {
        Ok(ShardsClient::new(self.channel(node)?))
    }

    /// Returns a client of the node's ShardMasters service.
    pub(crate) fn shard_masters(&self, node: usize) -> Result<ShardMastersClient<Channel>, NodeFault> {
        Ok(ShardMastersClient::new(self.channel(node)?))
    }

    /// Returns a client of the node's Reads service.
    pub(crate) fn reads(&self, node: usize) -> Result<ReadsClient<Channel>, NodeFault> {
        Ok(ReadsClient::new(self.channel(node)?))
    }

    /// Returns a client of the node's Regions service.
    pub(crate) fn regions(&self, node: usize) -> Result<RegionsClient<Channel>, NodeFault> {
        Ok(RegionsClient::new(self.channel(node)?).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// Returns a client of the node's Settings service.
    pub(crate) fn settings(&self, node: usize) -> Result<SettingsClient<Channel>, NodeFault> {
        Ok(SettingsClient::new(self.channel(node)?).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// Returns a client of the node's SettingsEdits service.
    pub(crate) fn settings_edits(&self, node: usize) -> Result<SettingsEditsClient<Channel>, NodeFault> {
        Ok(SettingsEditsClient::new(self.channel(node)?).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// Returns a client of the node's Catalog service.
    pub(crate) fn catalog(&self, node: usize) -> Result<CatalogClient<Channel>, NodeFault> {
        Ok(CatalogClient::new(self.channel(node)?).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// Returns a client of the node's Audit service.
    pub(crate) fn audit(&self, node: usize) -> Result<AuditClient<Channel>, NodeFault> {
        Ok(AuditClient::new(self.channel(node)?).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// Awaits the response of one RPC for at most `timeout`.
    pub(crate) async fn call<T>(
        &self,
        timeout: Duration,
        rpc: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, NodeFault> {
        match self.env.timeout(timeout, rpc).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) if self.is_tls_required(&status) => Err(NodeFault::tls_required()),
            Ok(Err(status)) => Err(status.into()),
            Err(elapsed) => Err(NodeFault::new(elapsed.to_string())),
        }
    }

    /// Whether the request failed because the node requires TLS. Two kinds of failure never count as such. The first is an error that the
    /// node itself sent; such an error has no `source()`. The second is a failure to connect, which means that the node is down.
    fn is_tls_required(&self, status: &Status) -> bool {
        let mut causes = std::iter::successors(status.source(), |e| (*e).source());
        self.saw_tls_alert.load(Ordering::Relaxed)
            && status.source().is_some()
            && !causes.any(|cause| cause.is::<ConnectError>())
    }

    fn channel(&self, node: usize) -> Result<Channel, NodeFault> {
        if let Some(channel) = self.channels[node].get() {
            return Ok(channel.clone());
        }
        let channel = self.connect(node, GRPC_STREAM_WINDOW_BYTES, GRPC_CONNECTION_WINDOW_BYTES)?;
        Ok(self.channels[node].get_or_init(|| channel).clone())
    }

    /// Creates a channel that connects on first use, with these flow-control windows for each stream and for the connection.
    fn connect(&self, node: usize, stream_window: u32, connection_window: u32) -> Result<Channel, NodeFault> {
        let mut endpoint = Endpoint::from_shared(format!("http://{}", self.endpoint(node)))
            .map_err(|e| NodeFault::new(format!("`{}` is not a valid host:port: {e}", self.endpoint(node))))?
            .initial_stream_window_size(stream_window)
            .initial_connection_window_size(connection_window)
            .max_frame_size(GRPC_FRAME_BYTES_MAX)
            .http2_keep_alive_interval(KEEPALIVE_EVERY)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        if let Some(agent) = self.user_agent {
            let named = endpoint.user_agent(agent);
            endpoint = named.map_err(|e| NodeFault::new(e.to_string()))?;
        }
        let saw_alert = self.saw_tls_alert.clone();
        let (env, address) = (self.env.clone(), self.endpoint(node).to_owned());
        let connector = tower::service_fn(move |_: Uri| {
            let (env, address, saw_alert) = (env.clone(), address.clone(), saw_alert.clone());
            async move {
                let conn = env.connect_to_node(&address, CONNECT_DEADLINE).await;
                conn.map(|conn| TokioIo::new(TlsProbe::new(conn, saw_alert)))
            }
        });
        Ok(endpoint.connect_with_connector_lazy(connector))
    }
}
