//! Describes the simulated cluster: its nodes, journals and cells.
//!
//! One process, the director, holds the [`Cluster`]. It starts the programs, injects the faults, acts as the administrator, and runs the
//! checks. No fault hits the director.

pub(crate) mod admin;
pub(crate) mod adoption;
pub(crate) mod bucket;
pub(crate) mod clients;
pub(crate) mod front;
pub(crate) mod metadata;
pub(crate) mod news;
pub(crate) mod programs;
pub(crate) mod readers;
pub(crate) mod recover;
mod register;
pub(crate) mod restores;
pub(crate) mod sentinel;
pub(crate) mod service;
pub(crate) mod standby_clients;
pub(crate) mod steady;
pub(crate) mod users;
pub(crate) mod workers;

use crate::administrator::Administrator;
use crate::check::facts;
use crate::check::history::History;
use crate::check::record::Record;
use crate::machine::disk::Disk;
use crate::machine::host::Host;
use crate::monitor::Monitor;
use crate::operator::Instance;
use crate::plan::Setup;
use crate::regions::Regions;
use crate::repairs::Repairs;
use crate::shards::ShardedDataset;
use bucket::Bucket;
use redoubt_archive::Archive;
use redoubt_client::{Client, ClientConfig};
use redoubt_env::Env;
use redoubt_server_model::Server;
use redoubt_types::{ClusterId, JournalName};
use service::Service;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::{Deref, Range};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

pub(crate) const NODE_PORT: u16 = 7100;
pub(crate) const PROXY_PORT: u16 = 7000;
const STALE_READS_PORT: u16 = 7001;

/// A value that tasks share. No task holds the lock across an await.
#[derive(Default)]
pub(crate) struct Shared<T>(Mutex<T>);

impl<T> Shared<T> {
    pub(crate) const fn new(value: T) -> Self {
        Shared(Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.try_lock().expect("only one task runs at a time")
    }

    pub(crate) fn set(&self, value: T) {
        *self.lock() = value;
    }

    pub(crate) fn get(&self) -> T
    where
        T: Clone,
    {
        self.lock().clone()
    }
}

/// Keeps `value` until the simulation ends.
pub(crate) fn leak<T>(value: T) -> &'static T {
    Box::leak(Box::new(value))
}

/// A journal node.
#[derive(Clone, Copy)]
pub(crate) struct Node(pub(crate) &'static Service);

impl Node {
    pub(crate) fn address(self) -> String {
        format!("{}:{NODE_PORT}", self.host.ip())
    }
}

impl Deref for Node {
    type Target = &'static Service;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        self.host == other.host
    }
}

/// The arguments with which a cell's server starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerSetup {
    Usual,
    /// It starts as an empty master, which is then adopted.
    Adopted,
    /// It starts as an empty master, with a replid that no journal knows.
    Foreign,
    /// It has these further arguments, with which it must not become the master.
    Unfit(&'static str),
    /// It reports Redis 6.2.
    TooOld,
}

/// A host with a server, its replay and its proxy.
pub(crate) struct Cell {
    pub(crate) name: String,
    pub(crate) host: Host,
    pub(crate) server: &'static Service,
    pub(crate) replay: &'static Service,
    pub(crate) proxy: &'static Service,
    /// The state of the server's newest process.
    pub(crate) model: &'static Shared<Option<Server>>,
    /// The setup of the server's next process.
    pub(crate) server_setup: &'static Shared<ServerSetup>,
    /// The journal that the replay reads. It is the cell's own journal, unless the administrator has mistyped its name.
    pub(crate) replayed: &'static Shared<&'static Journal>,
    /// The number of stock servers that a fault has started at the proxy's address. The clients avoid the address meanwhile.
    pub(crate) strangers: Shared<u32>,
    /// Whether the cell never takes over.
    pub(crate) is_read_replica: bool,
}

impl Cell {
    /// Whether `error` is a `MOVED` to this cell.
    pub(crate) fn is_named_by(&self, error: &str) -> bool {
        error.starts_with("MOVED") && error.ends_with(&format!(" {}:{PROXY_PORT}", self.host.ip()))
    }
}

/// A journal with its cells and clients. A journal that is deleted and created again, or recovered, becomes another `Journal`.
pub(crate) struct Journal {
    pub(crate) name: JournalName,
    pub(crate) id: ClusterId,
    /// How often the journal has rejoined another region, as the director last heard it.
    pub(crate) rejoins: Shared<u32>,
    /// The members of the journal's cluster.
    pub(crate) members: &'static Shared<Vec<Node>>,
    pub(crate) cells: Shared<Vec<&'static Cell>>,
    /// The leader's address and the writer's name, as the director last heard them.
    pub(crate) roles: Shared<(Option<String>, String)>,
    pub(crate) history: Shared<History>,
    pub(crate) record: Shared<Record>,
    /// The number of faults that leave all its servers without memory. A server that starts meanwhile has them too.
    pub(crate) memory_faults: Shared<u32>,
    /// The number of elements that an adopted server had acknowledged directly.
    pub(crate) adopted: Shared<usize>,
    /// The commands that change a user, and have got no reply.
    pub(crate) unanswered_user_changes: Shared<Vec<String>>,
    /// The operators' instance, or `None` if no operators manage the cells.
    pub(crate) instance: Shared<Option<&'static Instance>>,
}

impl Journal {
    /// Returns the cluster id that clients use.
    pub(crate) fn public_id(&self) -> ClusterId {
        self.id.after_rejoins(self.rejoins.get())
    }

    /// Returns the values after whose change a client must be replaced.
    pub(crate) fn location(&self) -> (Vec<String>, ClusterId) {
        (addresses(self.members), self.public_id())
    }

    /// An administrator who may err changes the id unseen. So the clients of such a seed accept any cluster, as a command does.
    pub(crate) fn client_config(&self) -> ClientConfig {
        ClientConfig {
            endpoints: addresses(self.members),
            journal: self.name.clone(),
            cluster: (!facts::cluster().setup.has_administrator).then(|| self.public_id()),
        }
    }

    /// Returns the writer's cell, as the director last heard it.
    pub(crate) fn serving_cell(&self) -> Option<&'static Cell> {
        self.cells
            .get()
            .into_iter()
            .find(|cell| cell.name == self.roles.lock().1)
    }

    /// Returns a client that knows the current members.
    pub(crate) fn client(&self, env: &Env) -> Client {
        Client::new(env.clone(), self.client_config())
    }

    /// Returns a client that asks only `node`.
    pub(crate) fn client_at(&self, env: &Env, node: Node) -> Client {
        let config = ClientConfig {
            endpoints: vec![node.address()],
            ..self.client_config()
        };
        Client::new(env.clone(), config)
    }
}

pub(crate) fn addresses(nodes: &Shared<Vec<Node>>) -> Vec<String> {
    nodes.get().into_iter().map(Node::address).collect()
}

/// The stages of a simulation, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Faults,
    /// No fault begins or ends. Only the seeds that lose a cell have this stage.
    Frozen,
    /// All faults end, and the clients go on.
    Healing,
    /// The clients stop.
    Checks,
}

pub(crate) struct Cluster {
    /// The director's environment.
    pub(crate) env: Env,
    pub(crate) setup: Setup,
    pub(crate) stage: watch::Sender<Stage>,
    /// Until this time the clients send requests without a pause.
    pub(crate) burst_end: watch::Sender<Duration>,
    /// The current journals. The first is `default`.
    pub(crate) journals: Shared<Vec<&'static Journal>>,
    /// The journals that were deleted or recovered. Their cells and clients go on.
    pub(crate) former_journals: Shared<Vec<&'static Journal>>,
    pub(crate) services: Shared<Vec<&'static Service>>,
    pub(crate) bucket: Bucket,
    pub(crate) archive: Archive,
    /// The administrator makes one change of the nodes at a time.
    pub(crate) admin: tokio::sync::Mutex<()>,
    /// The node whose disk may be damaged. The guarantees hold only while a majority keeps its data.
    pub(crate) damaged: Shared<Option<Node>>,
    /// The paths of the files that have rotted. No file rots twice, because a node that loses both copies of its vote must be replaced.
    pub(crate) rotted: Shared<Vec<PathBuf>>,
    /// Whether a disk has been short of space, which overrides the retention.
    pub(crate) had_short_disk: Shared<bool>,
    /// The number of faults that wait for their end.
    pub(crate) lasting_faults: Shared<u32>,
    /// When each fault began and ended, by its number. The end is `Duration::MAX` while the fault lasts.
    pub(crate) fault_times: Shared<BTreeMap<usize, Range<Duration>>>,
    /// Whether a fault has begun that may end a session.
    pub(crate) is_disturbed: Shared<bool>,
    /// Whether a fault has begun that may give a server another history.
    pub(crate) may_need_full_syncs: Shared<bool>,
    /// Whether an administrator has changed a server's role without its proxy.
    pub(crate) has_direct_role_changes: Shared<bool>,
    pub(crate) sharded: Shared<Option<&'static ShardedDataset>>,
    /// The nodes and cells that lasting faults may hit.
    pub(crate) outside: Shared<Option<crate::faults::Outside>>,
    pub(crate) regions: Regions,
    pub(crate) administrator: Administrator,
    pub(crate) repairs: Repairs,
    pub(crate) monitor: Monitor,
    hosts: Shared<u8>,
}

impl Cluster {
    pub(crate) fn new(env: Env, setup: Setup) -> &'static Cluster {
        let (bucket, changes_writers) = (Bucket::default(), setup.operators > 0 || setup.extras.is_adopted);
        leak(Cluster {
            env,
            is_disturbed: Shared::new(changes_writers),
            may_need_full_syncs: Shared::new(changes_writers),
            setup,
            stage: watch::Sender::new(Stage::Faults),
            burst_end: watch::Sender::default(),
            journals: Shared::default(),
            former_journals: Shared::default(),
            services: Shared::default(),
            archive: Archive::in_store(Arc::new(bucket.clone())),
            bucket,
            admin: tokio::sync::Mutex::default(),
            damaged: Shared::default(),
            rotted: Shared::default(),
            had_short_disk: Shared::default(),
            lasting_faults: Shared::default(),
            fault_times: Shared::default(),
            has_direct_role_changes: Shared::default(),
            repairs: Repairs::default(),
            sharded: Shared::default(),
            outside: Shared::default(),
            regions: Regions::default(),
            administrator: Administrator::default(),
            monitor: Monitor::new(),
            hosts: Shared::default(),
        })
    }

    /// Returns an address that no host has had. A new host has the address's last number in its name.
    pub(crate) fn new_ip(&self) -> Ipv4Addr {
        *self.hosts.lock() += 1;
        Ipv4Addr::new(10, 0, 0, self.hosts.get())
    }

    /// Adds a host, and returns it with a name that begins with `prefix`.
    pub(crate) fn new_host(&self, prefix: &str) -> (Host, String) {
        let ip = self.new_ip();
        (Host::add(ip), format!("{prefix}-{}", ip.octets()[3]))
    }

    pub(crate) fn new_disk(&self) -> Disk {
        let disk = Disk::new(self.setup.sync_time);
        disk.files.set_capacity(Some(programs::DISK_BYTES));
        disk
    }

    pub(crate) fn journal(&self, number: usize) -> &'static Journal {
        self.journals.lock()[number]
    }

    pub(crate) fn members(&self) -> &'static Shared<Vec<Node>> {
        self.journal(0).members
    }

    pub(crate) fn is_in_burst(&self) -> bool {
        crate::machine::clock::now() < *self.burst_end.borrow()
    }

    /// Runs `task` until the simulation ends.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        std::mem::forget(self.env.spawn(task));
    }

    pub(crate) async fn wait_for(&self, stage: Stage) {
        drop(self.stage.subscribe().wait_for(|now| *now >= stage).await);
    }
}
