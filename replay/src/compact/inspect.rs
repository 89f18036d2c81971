//! Asks a live server for the facts that a compaction needs: its stamp, its offset, its size and whether it could fork now.

use super::candidates::Candidate;
use super::error::CompactionError;
use super::evidence::Stamp;
use super::live_replica::{LiveError, log_in};
use super::servers::{auth_for, env_towards, live_error};
use crate::config::CompactionConfig;
use crate::master::Shared;
use redoubt_resp::info::{Role, ServerInfo, parse_info, parse_replication, parse_server};
use redoubt_resp_client::Server;
use redoubt_types::{Offset, ReplId};
use std::time::Duration;

/// The fields of `INFO` that show a child process. A server has at most one.
const CHILDREN: [&str; 3] = [
    "rdb_bgsave_in_progress",
    "aof_rewrite_in_progress",
    "module_fork_in_progress",
];
/// The parts of `used_memory` that a scratch server does not need.
const BUFFERS: [&str; 2] = ["mem_total_replication_buffers", "mem_clients_normal"];

/// The state of a live server.
pub(super) struct Inspection {
    pub(super) identity: ServerInfo,
    pub(super) modules: Vec<(String, u64)>,
    /// The error says why the server can't qualify.
    pub(super) stamp: Result<Stamp, &'static str>,
    pub(super) has_child: bool,
    /// The server's replid, if it is a master.
    pub(super) master_replid: Option<ReplId>,
    /// How long the server's last fork took.
    pub(super) fork_time: Duration,
    /// The CPU time of the server's children that have ended.
    pub(super) children_time: Option<Duration>,
    /// The memory that a copy of the dataset would need.
    pub(super) dataset_bytes: u64,
    /// The number of keys in the last RDB that the server has loaded.
    pub(super) loaded_keys: Option<u64>,
}

/// A connection to a live server.
pub(super) struct Inspector<'a> {
    shared: &'a Shared,
    candidate: &'a Candidate,
    server: Server,
}

impl<'a> Inspector<'a> {
    pub(super) async fn connect(
        shared: &'a Shared,
        config: &CompactionConfig,
        candidate: &'a Candidate,
    ) -> Result<Self, CompactionError> {
        let env = env_towards(shared, config, candidate)?;
        let server = log_in(&env, &candidate.address, auth_for(shared, candidate)).await;
        Ok(Inspector {
            shared,
            candidate,
            server: server.map_err(|error| live_error(shared, candidate, error))?,
        })
    }

    pub(super) async fn inspect(&mut self) -> Result<Inspection, CompactionError> {
        self.ask(&["default", "commandstats"], |text| {
            let info = parse_info(text);
            let sum = |names: &[&str]| names.iter().filter_map(|name| info.number(name)).sum::<u64>();
            let seconds = |name| Duration::try_from_secs_f64(info.get(name)?.parse().ok()?).ok();
            let children = seconds("used_cpu_sys_children").zip(seconds("used_cpu_user_children"));
            Ok(Inspection {
                children_time: children.map(|(system, user)| system.saturating_add(user)),
                identity: parse_server(text)?,
                modules: info.modules(),
                stamp: Stamp::of(info),
                has_child: sum(&CHILDREN) > 0,
                master_replid: parse_replication(text)
                    .ok()
                    .filter(|it| it.role == Role::Master)
                    .map(|it| it.replid),
                fork_time: Duration::from_micros(sum(&["latest_fork_usec"])),
                dataset_bytes: sum(&["used_memory"]).saturating_sub(sum(&BUFFERS)),
                loaded_keys: info.number("rdb_last_load_keys_loaded"),
            })
        })
        .await
    }

    /// Returns the end of the stream that the server has applied.
    pub(super) async fn offset(&mut self) -> Result<Offset, CompactionError> {
        self.ask(&["replication"], |text| Ok(parse_replication(text)?.offset))
            .await
    }

    /// Returns the end of the stream that a replica has read. It has applied all whole transactions before that offset, unless it is paused.
    pub(super) async fn read_offset(&mut self) -> Result<Offset, CompactionError> {
        self.ask(&["replication"], |text| {
            let read = parse_info(text).number("slave_read_repl_offset");
            Ok(read.map_or(parse_replication(text)?.offset, Offset::new))
        })
        .await
    }

    async fn ask<T>(
        &mut self,
        sections: &[&str],
        parse: impl FnOnce(&[u8]) -> Result<T, LiveError>,
    ) -> Result<T, CompactionError> {
        let text = self.server.info(sections).await.map_err(LiveError::from);
        let parsed = text.and_then(|text| parse(&text));
        parsed.map_err(|error| live_error(self.shared, self.candidate, error))
    }
}

/// Inspects `server` on a new connection.
pub(super) async fn inspect(
    shared: &Shared,
    config: &CompactionConfig,
    server: &Candidate,
) -> Result<Inspection, CompactionError> {
    Inspector::connect(shared, config, server).await?.inspect().await
}

/// Returns the stamp `before`, if the server still has it. The stamp then also holds for an RDB that the server has made meanwhile.
pub(super) async fn unchanged_stamp(
    shared: &Shared,
    config: &CompactionConfig,
    server: &Candidate,
    before: Option<Stamp>,
) -> Option<Stamp> {
    let before = before?;
    let after = inspect(shared, config, server).await.ok()?.stamp.ok()?;
    (after == before).then_some(before)
}
