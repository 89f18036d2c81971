//! Finds a live server whose dataset is at a committed offset after the base, to compare a scratch server with.

use super::build::{Compaction, LiveServer};
use super::candidates::Candidate;
use super::error::CompactionError;
use super::inspect::{inspect, unchanged_stamp};
use super::live_replica::{self, LiveDataset, LiveError};
use super::servers::{auth_for, env_towards, fork, live_error, other_replicas, servers};
use crate::config::{COMMIT_POLL_EVERY, COMPACTION_CONFIRM_DEADLINE, LIVE_REPLICA_WAIT, MASTER_COMMIT_WAIT};
use crate::scratch::ServerProgram;
use bytes::Bytes;
use redoubt_client::Description;
use redoubt_types::{Offset, ReplId};
use std::ops::Range;
use std::path::Path;

impl Compaction<'_> {
    /// Reads the dataset of the first candidate server that a new base can be compared with.
    /// With a `path`, the dataset is stored there, and the scratch server's `program` must be able to load it.
    pub(super) async fn read_live_server(
        &self,
        journal: &Description,
        program: &ServerProgram,
        path: Option<&Path>,
    ) -> Result<LiveServer, CompactionError> {
        let (mut tried, mut last_error) = (Vec::new(), CompactionError::NoReplica);
        let mut candidates = self.wait_for_candidates().await;
        while !candidates.is_empty() {
            for next in 0..candidates.len() {
                self.postpone_silent(&mut candidates[next..]).await;
                let server = candidates[next].clone();
                self.report_progress(&format!(
                    "reading the dataset of {server} to compare it with the new base"
                ));
                match self.read(&server, journal, program, path).await {
                    Ok(read) => return Ok(read),
                    Err(error @ CompactionError::Journal(_)) => return Err(error),
                    Err(error) => {
                        tracing::warn!("{error}");
                        last_error = error;
                    }
                }
                tried.push(server.address);
            }
            // The list of servers may be older than a failover. The former master may be dead, ahead of the journal, or behind it.
            self.report_progress("waiting for a new list of the cells' servers");
            self.shared.wait_for_upstreams(LIVE_REPLICA_WAIT).await;
            candidates = servers(self.shared).candidates(&[]);
            candidates.retain(|server| server.is_trusted && !tried.contains(&server.address));
        }
        Err(last_error)
    }

    /// Moves the first candidate to the end until one answers. A read would wait a minute for a paused server, because a fork is silent too.
    async fn postpone_silent(&self, candidates: &mut [Candidate]) {
        for _ in 1..candidates.len() {
            let server = &candidates[0];
            let Ok(env) = env_towards(self.shared, self.config, server) else {
                return;
            };
            let login = live_replica::try_login(&env, &server.address, auth_for(self.shared, server), false);
            let Err(error @ LiveError::Silent(_)) = login.await else {
                return;
            };
            tracing::info!("the compaction tries {server} last, because {error}");
            candidates.rotate_left(1);
        }
    }

    /// Returns the candidate servers. If no replica is online, it first waits briefly for one. A replica that has just loaded its base does
    /// not appear as online at once. The replica must first send an acknowledgement, and its replay must then send the next report.
    async fn wait_for_candidates(&self) -> Vec<Candidate> {
        let env = &self.shared.env;
        let until = env.now().plus(LIVE_REPLICA_WAIT);
        loop {
            let servers = servers(self.shared);
            let has_own_replica = servers.own_replicas.iter().any(|replica| replica.is_online);
            let others = other_replicas(self.shared, &servers).await;
            if has_own_replica || !others.is_empty() || servers.has_only_master() || env.now() >= until {
                return servers.candidates(&others);
            }
            self.report_progress("waiting for a live replica");
            env.sleep(LIVE_REPLICA_WAIT / 16).await;
        }
    }

    async fn read(
        &self,
        server: &Candidate,
        journal: &Description,
        program: &ServerProgram,
        path: Option<&Path>,
    ) -> Result<LiveServer, CompactionError> {
        let (shared, config) = (self.shared, self.config);
        let mut stamp = None;
        if servers(shared).own_standby().as_ref() == Some(server) {
            stamp = (inspect(shared, config, server).await.ok()).and_then(|before| before.stamp.ok());
        }
        let forked = fork(shared, config, server, program.identity.announced_version()).await?;
        let read = forked.read(path).await;
        let read = read.and_then(|live| match live.content.summary.version {
            version if path.is_some() && version > program.rdb_version => Err(LiveError::Newer(version)),
            _ => Ok(live),
        });
        let live = read.map_err(|error| live_error(self.shared, server, error))?;
        let stamp = unchanged_stamp(shared, config, server, stamp).await;
        let committed = self.committed_offset(server, &live, journal).await?;
        Ok(LiveServer {
            server: server.clone(),
            live,
            committed,
            stamp,
        })
    }

    /// Returns the offset at which a base must be built to be compared with `live`.
    pub(super) async fn committed_offset(
        &self,
        server: &Candidate,
        live: &LiveDataset,
        journal: &Description,
    ) -> Result<Offset, CompactionError> {
        let at = self.wait_until_committed(server, live).await?;
        if at <= journal.base.as_ref().map_or(Offset::ZERO, |base| base.at()) {
            let server = server.to_string();
            return Err(CompactionError::NothingNew { server, at });
        }
        Ok(at)
    }

    /// Reads a part of the master's stream.
    pub(super) async fn read_master_stream(
        &self,
        master: &Candidate,
        part: (ReplId, Range<Offset>),
    ) -> Result<Bytes, CompactionError> {
        let env = env_towards(self.shared, self.config, master)?;
        let read = live_replica::stream(&env, &master.address, auth_for(self.shared, master), part).await;
        read.map_err(|error| live_error(self.shared, master, error))
    }

    /// Waits until the server's offset is committed, and returns that offset. If the server is a master that stays ahead of the journal,
    /// returns the journal's tail instead, because a base may hold only committed writes (H19).
    pub(super) async fn wait_until_committed(
        &self,
        server: &Candidate,
        live: &LiveDataset,
    ) -> Result<Offset, CompactionError> {
        let env = &self.shared.env;
        let wait = if server.is_master {
            MASTER_COMMIT_WAIT
        } else {
            COMPACTION_CONFIRM_DEADLINE
        };
        let until = env.now().plus(wait);
        loop {
            let journal = self.shared.client.describe(COMPACTION_CONFIRM_DEADLINE).await?;
            let end = journal.lineage.end_of(&live.replid, journal.position.tail);
            if end.is_some_and(|end| live.at <= end) {
                return Ok(live.at);
            }
            let (is_current, is_late) = (journal.lineage.last().replid == live.replid, env.now() >= until);
            if is_current && is_late && server.is_master {
                return Ok(journal.position.tail);
            }
            if !is_current || is_late {
                return Err(CompactionError::Lineage {
                    server: server.to_string(),
                    at: live.at,
                    replid: live.replid,
                });
            }
            self.report_progress(&format!("waiting until offset {} is committed", live.at));
            env.sleep(COMMIT_POLL_EVERY).await;
        }
    }
}
