//! Asks a live server for the facts that a compaction needs: its stamp, its offset, its size and whether it could fork now. Also sends
//! the two commands of an automatic repair.

use super::candidates::Candidate;
use super::error::CompactionError;
use super::evidence::Stamp;
use super::live_replica::{LiveError, log_in};
use super::servers::{auth_for, env_towards, live_error};
use crate::config::{CompactionConfig, LIVE_SILENCE_MAX};
use crate::master::Shared;
use redoubt_resp::info::{Role, ServerInfo, parse_info, parse_replication, parse_server};
use redoubt_resp::rewrite_key::SCRIPT;
use redoubt_resp_client::Server;
use redoubt_types::{Db, Offset, ReplId};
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
    /// The memory of the server's host that the server does not use itself.
    pub(super) spare_bytes: Option<u64>,
    /// The server's counts of saves, and of changes since the last one. Each write changes this pair.
    pub(super) changes: Option<(u64, u64)>,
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
        // A server ignores the last word, for which the proxy hides the command from `MONITOR`.
        self.ask(&["default", "commandstats", "redoubt"], |text| {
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
                spare_bytes: (info.number("total_system_memory").filter(|total| *total > 0))
                    .map(|total| total.saturating_sub(sum(&["used_memory_rss"]))),
                changes: info
                    .number("rdb_saves")
                    .zip(info.number("rdb_changes_since_last_save")),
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

    /// Makes a master write its present state of `key` to its stream. No client sees a change.
    pub(super) async fn rewrite_key(&mut self, db: Db, key: &[u8]) -> Result<(), CompactionError> {
        // A large value takes long.
        self.server.deadline = LIVE_SILENCE_MAX;
        let db = db.get().to_string();
        let commands: [&[&[u8]]; 2] = [
            &[b"SELECT", db.as_bytes()],
            &[b"EVAL", SCRIPT.as_bytes(), b"1", key],
        ];
        for command in commands {
            let called = self.server.call(command).await;
            called.map_err(|error| live_error(self.shared, self.candidate, error.into()))?;
        }
        Ok(())
    }

    /// Resets a replica's statistics, and returns the number of commands that it had skipped. A server runs both commands without a pause.
    pub(super) async fn reset_skipped_commands(&mut self) -> Result<Option<u64>, CompactionError> {
        let failed = |error| live_error(self.shared, self.candidate, error);
        let commands: [&[&[u8]]; 2] = [&[b"INFO", b"stats"], &[b"CONFIG", b"RESETSTAT"]];
        let replies = self.server.call_all(&commands).await;
        let replies = replies.map_err(|error| failed(error.into()))?;
        match replies[1].as_error() {
            Some(why) => Err(failed(LiveError::Refused(why.to_owned()))),
            None => {
                Ok(parse_info(replies[0].as_bytes().unwrap_or_default()).number("unexpected_error_replies"))
            }
        }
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
