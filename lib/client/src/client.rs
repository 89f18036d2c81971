//! Defines the client, which knows the nodes and queries the journal's state.

use crate::common_time::CommonTime;
use crate::convert;
use crate::error::ClientError;
use crate::fault::NodeFault;
use crate::health::{NodeSearch, SearchStep, SearchTarget};
use crate::leader::leader_among;
use crate::lineages::KnownLineage;
use crate::nodes::Nodes;
use crate::printable::printable;
use crate::read_ahead::ReadAhead;
use crate::reason::Reason;
use crate::refusal::{NodeError, NodeFailures, Refusal};
use crate::types::{CheckFound, Description, Member, NodeIdentity};
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_proto::v1::{self, describe_response};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, Chain, ClusterId, JournalName, Offset, RegionStatus};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// Where the journal is.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Every node's `host:port`.
    pub endpoints: Vec<String>,
    /// The journal's name.
    pub journal: JournalName,
    /// The expected cluster. With `None`, the client binds permanently to the first cluster that a quorum confirms.
    pub cluster: Option<ClusterId>,
}

/// A client of the journal. Clones are cheap, and share connections and the nodes' health.
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<ClientShared>,
    pub(crate) read_ahead: ReadAhead,
    /// The zone that this client names in a cell's reports.
    pub(crate) zone: Option<redoubt_types::Zone>,
    /// Whether this client may become the writer of a shard.
    pub(crate) is_shard_writer: bool,
}

pub(crate) struct ClientShared {
    pub(crate) env: Env,
    pub(crate) nodes: Nodes,
    pub(crate) name: JournalName,
    /// The journal's name as a string, ready for requests.
    pub(crate) journal: String,
    /// The configured or first confirmed cluster. A client never talks to two clusters.
    pub(crate) cluster: OnceLock<ClusterId>,
    /// The cluster ids that configured nodes have reported before the client was bound to a cluster.
    candidates: Mutex<Vec<ClusterId>>,
    /// A counter that selects the node that the next tail stream asks first.
    tail_counter: AtomicUsize,
    /// Whether an appender of this client waits so long for an answer that its cell should appeal.
    pub(crate) are_appends_stalled: AtomicBool,
    pub(crate) common_time: Mutex<CommonTime>,
}

impl ClientShared {
    /// Returns the node that a new tail stream asks first. The choice rotates, so that a process spreads its tail streams over the nodes.
    pub(crate) fn node_for_tail(&self) -> usize {
        self.tail_counter.fetch_add(1, Ordering::Relaxed) % self.nodes.len().max(1)
    }

    pub(crate) fn known_lineage(&self, node: usize) -> KnownLineage {
        KnownLineage::of(&self.journal, self.nodes.endpoint(node))
    }

    /// Returns the cluster id for a request, or an empty string while it is unknown.
    pub(crate) fn cluster_id(&self) -> String {
        self.cluster.get().map(ToString::to_string).unwrap_or_default()
    }

    /// Records the cluster id from a response of `node`, and returns whether the response counts as confirmed (H26).
    ///
    /// Only a response that a quorum has confirmed binds the client to a cluster. A single node is not enough: it may be left over from
    /// before a recovery of the cluster, or it may still hold a deleted journal.
    ///
    /// A node that is not among the configured endpoints can bind the client only to an id that a configured node has also reported. The
    /// client knows such a node only because another node named its address as the leader's. A node of another cluster may listen at that
    /// address by now.
    ///
    /// # Errors
    /// When another cluster is expected.
    pub(crate) fn learn_cluster(
        &self,
        node: usize,
        cluster: ClusterId,
        confirmed: bool,
    ) -> Result<bool, NodeError> {
        if self.cluster.get().is_none() {
            let mut candidates = lock(&self.candidates);
            if node < self.nodes.len() && !candidates.contains(&cluster) {
                candidates.push(cluster);
            }
            if !confirmed || !candidates.contains(&cluster) {
                return Ok(false);
            }
        }
        self.bind_cluster(cluster).map_err(NodeError::Refused)?;
        Ok(confirmed)
    }

    /// Binds the client to a cluster.
    ///
    /// # Errors
    /// When another cluster is expected.
    pub(crate) fn bind_cluster(&self, cluster: ClusterId) -> Result<(), Refusal> {
        self.cluster.get_or_init(|| {
            lock(bound_clusters()).insert(cluster);
            cluster
        });
        self.check_cluster(cluster)
    }

    /// Checks that `cluster` is the client's cluster. Any id passes while the client is not bound to a cluster.
    ///
    /// # Errors
    /// When another cluster is expected.
    pub(crate) fn check_cluster(&self, cluster: ClusterId) -> Result<(), Refusal> {
        let Some(expected) = self.cluster.get().filter(|expected| **expected != cluster) else {
            return Ok(());
        };
        let message = format!(
            "the node belongs to cluster {cluster}, not to {expected}: check --endpoints and --cluster"
        );
        Err(Refusal::new(Reason::WrongCluster, message))
    }
}

/// How long a node may stay silent during a check. A node sends nothing while it waits for a slow disk.
const CHECK_SILENCE_MAX: Duration = Duration::from_secs(60);

/// Returns every id to which a client of this process has bound itself. A rejoin makes such a client useless.
pub(crate) fn bound_clusters() -> &'static Mutex<BTreeSet<ClusterId>> {
    static BOUND: Mutex<BTreeSet<ClusterId>> = Mutex::new(BTreeSet::new());
    redoubt_env::simulation::per_process(&BOUND, Mutex::default)
}

impl Client {
    /// A client of the nodes in `config`. Does no I/O: connections are made when they are first needed.
    pub fn new(env: Env, config: ClientConfig) -> Self {
        Client::with_user_agent(env, config, None)
    }

    /// Like [`Client::new`], for an administrator's command. The nodes add this client's reads to their audit records. They do so whichever
    /// certificate the client has, and even if it does not use TLS.
    pub fn for_admin(env: Env, config: ClientConfig) -> Self {
        Client::with_user_agent(env, config, Some(redoubt_proto::ADMIN_USER_AGENT))
    }

    pub(crate) fn with_user_agent(
        env: Env,
        mut config: ClientConfig,
        user_agent: Option<&'static str>,
    ) -> Self {
        // Skip the empty item of a list that ends in a comma.
        config.endpoints.retain(|endpoint| !endpoint.is_empty());
        let nodes = Nodes::new(env.clone(), config.endpoints, user_agent);
        let cluster = config.cluster.map_or_else(OnceLock::new, OnceLock::from);
        let journal = config.journal.as_str().to_owned();
        Client {
            read_ahead: ReadAhead::LARGE,
            zone: None,
            is_shard_writer: false,
            inner: Arc::new(ClientShared {
                // The counter starts at a random value, so that different processes open their first tail streams at different nodes.
                tail_counter: AtomicUsize::new(env.random_nonzero() as u32 as usize),
                env,
                nodes,
                name: config.journal,
                journal,
                cluster,
                candidates: Mutex::default(),
                are_appends_stalled: AtomicBool::new(false),
                common_time: Mutex::default(),
            }),
        }
    }

    /// Returns the journal's state as a quorum confirms it. Asks the nodes in turn until a response is confirmed.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] when no confirmed response came within `deadline`. [`ClientError::Refused`] when every node refused
    /// permanently.
    pub async fn describe(&self, deadline: Duration) -> Result<Description, ClientError> {
        Ok(self.describe_with_region(deadline).await?.0)
    }

    /// Works like [`Client::describe`]. If the journal was ever paired with another region, it also returns the state of that pair.
    ///
    /// # Errors
    /// The same as for [`Client::describe`].
    pub async fn describe_with_region(
        &self,
        deadline: Duration,
    ) -> Result<(Description, Option<RegionStatus>), ClientError> {
        let nodes = &self.inner.nodes;
        let until = self.inner.env.now().plus(deadline);
        let mut failures = NodeFailures::new(nodes.len());
        let mut search = NodeSearch::new(SearchTarget::Leader);
        while let Some((node, remaining)) = self.next_node(&mut search, until).await {
            match self
                .describe_region_at(node, true, remaining.min(RPC_DEADLINE))
                .await
            {
                Ok((found, region)) => {
                    self.record_leader(node, &found);
                    if found.confirmed {
                        return Ok((found, region));
                    }
                    failures
                        .record_transient(node, "the node's answer is not confirmed by a quorum".to_owned());
                }
                Err(error) => failures.record(nodes, node, error),
            }
            if let Some(refused) = failures.permanent_refusal() {
                return Err(refused.into());
            }
        }
        Err(ClientError::Unavailable(failures.summary(nodes)))
    }

    /// Works like [`Client::describe`], but also tries to learn the time that is left of the lease. Only the leader knows that time, and
    /// `describe` may never reach a leader that is not among the endpoints.
    ///
    /// # Errors
    /// The same as for [`Client::describe`].
    pub async fn describe_with_lease(&self, deadline: Duration) -> Result<Description, ClientError> {
        let first = self.describe(deadline).await?;
        let writer = &first.writer;
        let lacks_time = writer.epoch.is_some() && !writer.released && writer.lease_remaining.is_none();
        let Some(leader) = first.leader.as_deref().filter(|_| lacks_time) else {
            return Ok(first);
        };
        let second = self.describe_node(leader, true).await;
        Ok(second.ok().filter(|second| second.confirmed).unwrap_or(first))
    }

    /// Returns one node's view of the journal, confirmed or not.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] when the node does not respond. [`ClientError::Refused`] when it refuses.
    pub async fn describe_node(&self, endpoint: &str, confirm: bool) -> Result<Description, ClientError> {
        let node = self.node(endpoint)?;
        Ok(self.describe_at(node, confirm, RPC_DEADLINE).await?)
    }

    /// Like [`Client::describe_node`] without a quorum, but returns `None` if the node runs and its copy can't answer yet.
    ///
    /// # Errors
    /// When the node does not answer, or refuses for another reason.
    pub async fn describe_if_open(&self, endpoint: &str) -> Result<Option<Description>, ClientError> {
        use crate::reason::Reason::{Damaged, NotBootstrapped, NotReady, UnknownJournal};
        match self.describe_at(self.node(endpoint)?, false, RPC_DEADLINE).await {
            Ok(found) => Ok(Some(found)),
            Err(NodeError::Refused(Refusal {
                reason: NotReady | NotBootstrapped | UnknownJournal | Damaged,
                ..
            })) => Ok(None),
            Err(NodeError::Fault(fault)) if fault.code.is_opening_by_itself() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns a clone whose tail streams and base readers each buffer about a tenth of the usual amount. They are slower when round trips
    /// are long.
    pub fn with_small_buffers(&self) -> Client {
        Client {
            read_ahead: ReadAhead::SMALL,
            ..self.clone()
        }
    }

    /// Returns the cluster that this client is bound to. It is the configured cluster, or else the first that a quorum has confirmed.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.inner.cluster.get().copied()
    }

    /// Returns the number of configured nodes.
    pub fn nodes(&self) -> usize {
        self.inner.nodes.len()
    }

    /// Returns the cluster's current members, including those that are not configured. Returns the configured nodes if no node lists the
    /// members.
    pub(crate) async fn members(&self) -> Vec<usize> {
        let nodes = &self.inner.nodes;
        let responses = self.status().await;
        let reached = responses
            .iter()
            .filter_map(|(at, status)| Some((status.as_ref().ok()?.identity.node, nodes.find(at)?)));
        let reached = BTreeMap::from_iter(reached);
        let statuses = responses.iter().flat_map(|(_, status)| status);
        let newest = leader_among(&responses).or(statuses.rev().max_by_key(|status| status.members.len()));
        // The address at which the client reaches a member may differ from the address that the member advertises.
        let index_of = |m: &Member| match reached.get(&m.node) {
            Some(node) => Some(*node),
            None => nodes.find_or_learn(&m.address),
        };
        let found: Vec<usize> = newest
            .iter()
            .flat_map(|it| &it.members)
            .filter_map(index_of)
            .collect();
        match found.is_empty() {
            true => (0..nodes.len()).collect(),
            false => found,
        }
    }

    /// Makes the node at `endpoint` verify all its data, reading the journal up to `until`. Calls `on_finding` with each finding.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] when the node does not respond or falls silent. [`ClientError::Refused`] when it refuses.
    pub async fn check(
        &self,
        endpoint: &str,
        until: Offset,
        mut on_finding: impl FnMut(CheckFound),
    ) -> Result<(), ClientError> {
        use v1::check_response::Found;
        let nodes = &self.inner.nodes;
        let mut cluster = nodes.cluster(self.node(endpoint)?)?;
        let request = v1::CheckRequest {
            journal: self.inner.journal.clone(),
            until: until.get(),
        };
        let mut events = nodes.call(CHECK_SILENCE_MAX, cluster.check(request)).await?;
        loop {
            let event = self.inner.env.timeout(CHECK_SILENCE_MAX, events.message()).await;
            let event = event.map_err(|e| ClientError::Unavailable(e.to_string()))?;
            match event.map_err(NodeFault::from)?.and_then(|e| e.found) {
                Some(Found::Read(read)) => on_finding(CheckFound::Read {
                    bytes: read.bytes,
                    of: read.of,
                }),
                Some(Found::Damage(damage)) => on_finding(CheckFound::Damage(printable(&damage))),
                Some(Found::Unchecked(why)) => on_finding(CheckFound::Unchecked(printable(&why))),
                Some(Found::Chain(chain)) => on_finding(CheckFound::Chain(Chain::from_u64(chain))),
                Some(Found::Refused(refused)) => return Err(Refusal::from_wire(&refused).into()),
                None => return Ok(()),
            }
        }
    }

    /// Returns the identity of the node at `endpoint`.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] when the node does not respond. [`ClientError::Invalid`] when its response can't be read.
    pub async fn identify(&self, endpoint: &str) -> Result<NodeIdentity, ClientError> {
        let found = self.identify_at(self.node(endpoint)?, RPC_DEADLINE).await?;
        Ok(convert::identity(&found)?)
    }

    /// Returns the time left before `until`, or `None` if it has passed.
    pub(crate) fn time_left(&self, until: BootTime) -> Option<Duration> {
        let remaining = until.since(self.inner.env.now());
        (!remaining.is_zero()).then_some(remaining)
    }

    /// Returns the next node to ask and the time that is left, or `None` once `until` has passed. Pauses after each round of the nodes.
    pub(crate) async fn next_node(
        &self,
        search: &mut NodeSearch,
        until: BootTime,
    ) -> Option<(usize, Duration)> {
        loop {
            let remaining = self.time_left(until)?;
            match self.inner.nodes.next_step(search) {
                SearchStep::Node(node) => return Some((node, remaining)),
                SearchStep::Pause(pause) => self.inner.env.sleep(pause.min(remaining)).await,
            }
        }
    }

    pub(crate) async fn identify_at(
        &self,
        node: usize,
        timeout: Duration,
    ) -> Result<v1::IdentifyResponse, NodeFault> {
        let nodes = &self.inner.nodes;
        let mut cluster = nodes.cluster(node)?;
        let rpc = cluster.identify(v1::IdentifyRequest {});
        nodes.call(timeout, rpc).await
    }

    pub(crate) async fn describe_at(
        &self,
        node: usize,
        confirm: bool,
        timeout: Duration,
    ) -> Result<Description, NodeError> {
        Ok(self.describe_region_at(node, confirm, timeout).await?.0)
    }

    async fn describe_region_at(
        &self,
        node: usize,
        confirm: bool,
        timeout: Duration,
    ) -> Result<(Description, Option<RegionStatus>), NodeError> {
        let nodes = &self.inner.nodes;
        let request = v1::DescribeRequest {
            cluster_id: self.inner.cluster_id(),
            journal: self.inner.journal.clone(),
            confirm,
        };
        let (known, mut region) = (self.inner.known_lineage(node), Ok(None));
        let describe = nodes.describe(node, request, &known)?;
        let call = async {
            let response = describe.await;
            response.inspect(|response| region = redoubt_proto::region::read(response.metadata()))
        };
        match nodes.call(timeout, call).await?.outcome {
            Some(describe_response::Outcome::Description(d)) => {
                let found = convert::description(&d, &known)?;
                let confirmed = self.inner.learn_cluster(node, found.cluster, found.confirmed)?;
                Ok((Description { confirmed, ..found }, region?))
            }
            Some(describe_response::Outcome::Refused(r)) => Err(NodeError::refused(&r)),
            None => Err(NodeError::fault(
                "the node's status answer is empty: check its version",
            )),
        }
    }

    pub(crate) fn record_leader(&self, node: usize, found: &Description) {
        let nodes = &self.inner.nodes;
        match found.leader.as_deref().and_then(|l| nodes.find_or_learn(l)) {
            Some(leader) if leader == node => nodes.record_leader(node),
            Some(_) => nodes.record_not_leader(node, found.leader.as_deref()),
            None => nodes.health().record_response(node),
        }
    }

    pub(crate) fn node(&self, endpoint: &str) -> Result<usize, ClientError> {
        self.inner.nodes.find(endpoint).ok_or_else(|| {
            ClientError::Unavailable(format!("`{endpoint}` is not among the configured endpoints"))
        })
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("journal", &self.inner.journal)
            .finish_non_exhaustive()
    }
}
