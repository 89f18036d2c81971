//! Finds a live server whose dataset is at a committed offset after the base.

use super::build::{Compaction, CompactionError};
use super::candidates::{Candidate, KnownServers};
use super::live_replica::{self, LiveDataset, LiveError};
use crate::config::{
    COMMIT_POLL_EVERY, COMPACTION_CONFIRM_DEADLINE, CompactionConfig, LIVE_REPLICA_WAIT, MASTER_COMMIT_WAIT,
};
use crate::master::Shared;
use crate::scratch::ServerProgram;
use bytes::Bytes;
use redoubt_client::Description;
use redoubt_env::Env;
use redoubt_resp::psync::Auth;
use redoubt_resp_client::without_arguments;
use redoubt_types::{Offset, ReplId};
use std::ops::Range;
use std::path::Path;

/// Returns the servers that the replay knows now.
pub(super) fn servers(shared: &Shared) -> KnownServers<'_> {
    KnownServers {
        network: &shared.network,
        own_replicas: shared.registry().followers(),
        upstreams: shared.upstreams(),
    }
}

/// Returns the online replicas that other replays feed. Returns none if this replay has an online replica itself.
pub(super) async fn other_replicas(shared: &Shared, servers: &KnownServers<'_>) -> Vec<String> {
    if servers.own_replicas.iter().any(|replica| replica.is_online) {
        return Vec::new();
    }
    let nodes = shared.client.status().await;
    let reports = nodes.into_iter().filter_map(|(_, status)| status.ok());
    let mut others: Vec<String> = reports
        .flat_map(|status| status.replicas)
        .filter(|(_, report, _)| report.state == "online")
        .map(|(_, report, _)| report.address)
        .filter(|address| servers.own_replicas.iter().all(|own| own.address != *address))
        .collect();
    others.sort();
    others.dedup();
    others
}

pub(super) fn auth_for(shared: &Shared, server: &Candidate) -> Option<Auth> {
    shared.login().filter(|_| server.is_trusted)
}

/// Returns an `Env` that can connect to `server`, with TLS if needed.
pub(super) fn env_towards(
    shared: &Shared,
    config: &CompactionConfig,
    server: &Candidate,
) -> Result<Env, CompactionError> {
    let files = config.tls.as_ref().filter(|_| server.is_tls != Some(false));
    if files.is_none() && server.is_tls == Some(true) {
        return Err(CompactionError::NeedsTls(server.to_string()));
    }
    let env = shared.tls_to_servers.get(&shared.env, files);
    env.map_err(CompactionError::Tls)
}

/// Adds the server's name to its failure.
pub(super) fn live_error(shared: &Shared, server: &Candidate, error: LiveError) -> CompactionError {
    let is_withheld = !server.is_trusted && shared.login().is_some();
    let source = match error {
        LiveError::Refused(why) if is_withheld && why.starts_with("NOAUTH") => {
            return CompactionError::Untrusted(server.to_string());
        }
        LiveError::Refused(why) => LiveError::Refused(without_arguments(&why).to_owned()),
        other => other,
    };
    let server = server.to_string();
    CompactionError::Live { server, source }
}

impl Compaction<'_> {
    /// Reads the dataset of the first candidate server that a new base can be compared with. Also returns the offset at which that base
    /// must be built. With a `path`, the dataset is stored there, and the scratch server's `program` must be able to load it.
    pub(super) async fn read_live_server(
        &self,
        journal: &Description,
        program: &ServerProgram,
        path: Option<&Path>,
    ) -> Result<(Candidate, LiveDataset, Offset), CompactionError> {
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
                    Ok((live, committed)) => return Ok((server, live, committed)),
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
    ) -> Result<(LiveDataset, Offset), CompactionError> {
        let env = env_towards(self.shared, self.config, server)?;
        let auth = auth_for(self.shared, server);
        let version = program.identity.announced_version();
        let read = live_replica::read(&env, &server.address, auth, version, path).await;
        let read = read.and_then(|live| match live.content.summary.version {
            version if path.is_some() && version > program.rdb_version => Err(LiveError::Newer(version)),
            _ => Ok(live),
        });
        let live = read.map_err(|error| live_error(self.shared, server, error))?;
        let committed = self.wait_until_committed(server, &live).await?;
        if committed <= journal.base.as_ref().map_or(Offset::ZERO, |base| base.at()) {
            return Err(CompactionError::NothingNew {
                server: server.to_string(),
                at: committed,
            });
        }
        Ok((live, committed))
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
    async fn wait_until_committed(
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
