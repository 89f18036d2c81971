//! The pure core of the server. It receives bytes and the time, and produces bytes and [`Action`]s. It must not know sockets, files or
//! clocks.
//!
//! The submodules follow the functions of Redis 7.0. Comments name those functions where the name helps a comparison. Like Redis, the
//! engine measures all timeouts with the wall clock. Only a script's duration uses the monotonic clock.

mod client;
mod dispatch;
mod faults;
pub(crate) mod table;

mod admin;
mod info;
mod scan;
mod script;
mod session;
mod tracking;
mod transaction;
mod unreplicated;
mod users;
mod waiting;

mod cluster;
mod history;
mod master;
mod replica;

pub(crate) use client::{ClientId, Flow};
pub use faults::{Damage, Fault, NAME_WITHOUT_PING};
pub use script::{BUSY_SCRIPT, SPIN_SCRIPT};
pub use unreplicated::UNREPLICATED_SCRIPT;

use crate::config::Config;
use crate::dataset::{Changes, Dataset, Expiry, Keyspace};
use crate::rdb;
use client::Client;
use cluster::Cluster;
use history::History;
use master::Replica;
use redoubt_types::{BootTime, ReplId};
use replica::Upstream;
use script::Script;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use waiting::Pause;

/// How often the shell must call [`Engine::cron`].
pub(crate) const CRON_EVERY: Duration = Duration::from_millis(100);
const CRONS_PER_SECOND: u64 = 10;

/// The readings of both clocks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Now {
    pub(crate) boot: BootTime,
    pub(crate) wall_ms: i64,
}

impl Now {
    fn wall_s(self) -> i64 {
        self.wall_ms / 1000
    }
}

/// A request to the shell.
#[derive(Debug)]
pub(crate) enum Action {
    /// Connect to `address`. Then call [`Engine::connected`] or [`Engine::bus_connected`], and serve the connection as the client `link`.
    Connect { link: ClientId, address: String },
    /// Write the RDB file. If there is a `client`, then call [`Engine::saved`].
    Save { rdb: Vec<u8>, client: Option<ClientId> },
    /// Write [`Engine::nodes_file`] to nodes.conf.
    SaveNodes,
    /// End the server.
    Stop(Result<(), String>),
}

pub(crate) struct Engine {
    pub(crate) config: Config,
    pub(crate) data: Dataset,
    /// The shell sets the time before each call.
    pub(crate) now: Now,
    pub(crate) actions: Vec<Action>,
    /// The clients that the shell must poll again, because their [`Engine::flow`] or their output may have changed.
    pub(crate) woken: BTreeSet<ClientId>,
    /// The faults that have begun and not ended. A fault that has begun twice is listed twice.
    pub(crate) faults: Vec<Fault>,
    /// The number of commands that [`Fault::Miscounts`] could have hit.
    miscount_chances: u64,

    clients: BTreeMap<ClientId, Client>,
    last_client: ClientId,
    /// All users except `default`.
    users: BTreeMap<bytes::Bytes, users::User>,
    /// The clients that wait for a key, for the end of a pause or for a `SAVE`, in the order in which they began to wait.
    waiting: Vec<ClientId>,
    /// The clients that have stopped waiting, and may have more commands.
    resumed: VecDeque<ClientId>,
    changes: Changes,
    script: Option<Script>,
    /// The loaded scripts, by their SHA-1 in hexadecimal digits.
    scripts: BTreeMap<String, bytes::Bytes>,
    pause: Option<Pause>,
    /// The ends of a load and of a `SAVE`. The first cron after such a time ends the work.
    loads_until: Option<BootTime>,
    saves_until: Option<BootTime>,

    history: History,
    replicas: BTreeMap<ClientId, Replica>,
    /// The replica's relation to its master, or `None` on a master.
    upstream: Option<Upstream>,
    /// `None` unless the server is in cluster mode.
    cluster: Option<Cluster>,

    run_id: ReplId,
    random_state: u64,
    started_s: i64,
    /// The time and the offset of the last snapshot.
    last_snapshot: (i64, u64),
    crons: u64,
    expires_actively: bool,
    is_stopped: bool,
    stats: Stats,
    /// The number of full syncs that this replica has loaded.
    pub(crate) full_syncs: u64,
    pub(crate) was_promoted: bool,
}

/// The counters of `INFO stats` and `INFO errorstats`.
#[derive(Debug, Default)]
struct Stats {
    /// The bytes of all RDBs and streams that the server has received from its masters.
    replication_input_bytes: u64,
    evicted_keys: u64,
    /// The number of keys in the last RDB that the server has loaded.
    loaded_keys: u64,
    /// The number of calls of each command that concerns the server, and how many of them have failed.
    calls: BTreeMap<&'static str, (u64, u64)>,
    sync_full: u64,
    sync_partial_ok: u64,
    sync_partial_err: u64,
    unexpected_error_replies: u64,
    /// The number of error replies, by their first word.
    errors: BTreeMap<String, u64>,
}

impl Engine {
    /// All ids that the server ever makes follow from `seed`.
    pub(crate) fn new(config: Config, mut seed: u64) -> Self {
        Engine {
            data: Dataset::default(),
            now: Now::default(),
            actions: Vec::new(),
            woken: BTreeSet::new(),
            users: BTreeMap::new(),
            faults: Vec::new(),
            miscount_chances: 0,
            clients: BTreeMap::new(),
            last_client: ClientId::default(),
            waiting: Vec::new(),
            resumed: VecDeque::new(),
            changes: Changes::default(),
            script: None,
            scripts: BTreeMap::new(),
            pause: None,
            loads_until: None,
            saves_until: None,
            history: History::new(random_id(&mut seed)),
            replicas: BTreeMap::new(),
            upstream: config
                .master()
                .map(|(host, port)| Upstream::new(host, port, None)),
            cluster: None,
            run_id: random_id(&mut seed),
            random_state: seed,
            started_s: 0,
            last_snapshot: (0, 0),
            crons: 0,
            expires_actively: true,
            is_stopped: false,
            stats: Stats::default(),
            full_syncs: 0,
            was_promoted: false,
            config,
        }
    }

    /// Starts with the content of the RDB file, if there is one (`loadDataFromDisk`).
    pub(crate) fn start(&mut self, file: Option<&[u8]>) -> Result<(), String> {
        self.started_s = self.now.wall_s();
        self.last_snapshot.0 = self.started_s;
        self.add_configured_user()?;
        let Some(file) = file else {
            return Ok(());
        };
        let summary;
        (self.data, summary) = self.load(file)?;
        self.loads_until = self.after(self.config.load_time);
        if let (Some(replid), Some(offset), Some(db)) =
            (summary.repl_id, summary.repl_offset, summary.stream_db)
        {
            let new_replid = std::mem::replace(&mut self.history.replid, replid);
            self.history.offset = offset.get();
            match &mut self.upstream {
                Some(upstream) => upstream.resumable_in_db = Some(db.get()),
                None => {
                    self.history.continue_as(new_replid);
                    self.history.keep_backlog();
                    self.history.no_replicas_since_s = self.started_s;
                }
            }
        }
        Ok(())
    }

    fn load(&mut self, file: &[u8]) -> Result<(Dataset, redoubt_rdb::Summary), String> {
        let (data, summary) = rdb::load(file)?;
        self.stats.loaded_keys = summary.keys;
        if data
            .databases()
            .any(|(db, _)| i64::from(db) >= self.config.number("databases"))
        {
            return Err("the RDB has more databases than the server".to_owned());
        }
        Ok((data, summary))
    }

    /// Returns the end of some work that begins now, or `None` if the work takes no time.
    fn after(&self, time: Duration) -> Option<BootTime> {
        (!time.is_zero()).then(|| self.now.boot.plus(time))
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.loads_until.is_some()
    }

    pub(crate) fn is_master(&self) -> bool {
        self.upstream.is_none()
    }

    pub(crate) fn replid(&self) -> ReplId {
        self.history.replid
    }

    pub(crate) fn offset(&self) -> u64 {
        self.history.offset
    }

    /// Does the periodic work. Like `serverCron`, it does not run during a script, a load or a `SAVE`.
    pub(crate) fn cron(&mut self) {
        let is_over = |until: Option<BootTime>| until.is_none_or(|until| until <= self.now.boot);
        if self.script.is_some()
            || self.is_stopped
            || !is_over(self.loads_until)
            || !is_over(self.saves_until)
        {
            return;
        }
        if self.saves_until.take().is_some() {
            self.woken.extend(self.clients.keys());
        }
        if self.loads_until.take().is_some()
            && let Some(link) = self.master_link()
        {
            self.continue_handshake(link, true);
            self.woken.insert(link);
            self.resumed.push_back(link);
        }
        self.end_children();
        self.end_waits_that_timed_out();
        while self.expires_actively
            && let Some((db, key)) = self.data.first_expired(self.now.wall_ms)
            && self.expiry() == Expiry::Delete
        {
            self.keyspace_in(db, Expiry::Delete).exists(&key);
            self.finish_unit();
        }
        if self.crons.is_multiple_of(CRONS_PER_SECOND) {
            self.tend_master_link();
            self.tend_replicas(self.crons / CRONS_PER_SECOND);
        }
        self.tend_bus();
        self.snapshot_if_due();
        self.crons += 1;
        self.serve_resumed();
    }

    /// Follows the first point of the setting `save`. Any growth of the stream counts as enough changes.
    fn snapshot_if_due(&mut self) {
        let seconds = self
            .config
            .text("save")
            .split(' ')
            .next()
            .and_then(|it| it.parse::<i64>().ok());
        let ((last_s, last_offset), now) = (self.last_snapshot, (self.now.wall_s(), self.offset()));
        if seconds.is_some_and(|seconds| now.0 - last_s > seconds)
            && now.1 != last_offset
            && self.disk_refusal().is_none()
        {
            self.last_snapshot = now;
            self.actions.push(Action::Save {
                rdb: self.rdb(),
                client: None,
            });
        }
    }

    fn expiry(&self) -> Expiry {
        match self.is_master() && self.pause.is_none() {
            true => Expiry::Delete,
            false => Expiry::Hide,
        }
    }

    /// Returns the view of the keys for a command that the client `id` has sent.
    fn keyspace(&mut self, id: ClientId) -> Keyspace<'_> {
        let expiry = match self.master_client() == Some(id) {
            true => Expiry::Ignore,
            false => self.expiry(),
        };
        self.keyspace_in(self.clients[&id].db, expiry)
    }

    fn keyspace_in(&mut self, db: u32, expiry: Expiry) -> Keyspace<'_> {
        Keyspace {
            data: &mut self.data,
            db,
            now_ms: self.now.wall_ms,
            expiry,
            changes: &mut self.changes,
        }
    }

    /// Returns the dataset as an RDB. The RDB records a position in the stream only if the server has a position (`rdbPopulateSaveInfo`).
    fn rdb(&self) -> Vec<u8> {
        let db = match (&self.upstream, self.master_client()) {
            (None, _) => self
                .history
                .has_backlog()
                .then(|| self.history.selected_db.unwrap_or(0)),
            (Some(_), Some(link)) => Some(self.clients[&link].db),
            (Some(upstream), None) => upstream.resumable_in_db,
        };
        let (replid, offset) = (self.history.replid, self.history.offset);
        let position = db.map(|db| rdb::StreamPosition { replid, offset, db });
        rdb::write(&self.data, position, self.now.wall_s())
    }

    fn stop(&mut self, result: Result<(), String>) {
        self.is_stopped = true;
        self.actions.push(Action::Stop(result));
    }

    fn new_id(&mut self) -> ReplId {
        random_id(&mut self.random_state)
    }
}

/// Makes an id of 40 hexadecimal digits with the generator SplitMix64.
fn random_id(state: &mut u64) -> ReplId {
    ReplId::from_random(std::array::from_fn(|_| {
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed >> 56) as u8
    }))
}
