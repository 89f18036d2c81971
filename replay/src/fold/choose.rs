//! Finds a live server whose dataset stands at a committed offset after the base.

use super::build::{Fold, FoldError};
use super::candidates::{Candidate, Servers};
use super::live::{self, Live};
use crate::config::{COMMIT_POLL_EVERY, FOLD_CONFIRM_DEADLINE, LIVE_REPLICA_WAIT};
use crate::master::Shared;
use redoubt_client::Description;
use redoubt_env::Env;
use redoubt_env::net::tls::TlsNet;
use redoubt_types::Offset;
use std::sync::Arc;

/// The servers that the replay knows now.
pub(super) fn servers(shared: &Shared) -> Servers<'_> {
    Servers {
        network: &shared.network,
        own: shared.registry().followers(),
        upstreams: shared.upstreams(),
    }
}

impl Fold<'_> {
    /// Reads the first candidate that can be compared with a new base.
    pub(super) async fn live(
        &self,
        journal: &Description,
        version: Option<String>,
    ) -> Result<(Candidate, Live), FoldError> {
        let mut last = FoldError::NoReplica;
        for server in self.wait_for_candidates().await {
            self.say(&format!("reading what {server} holds"));
            match self.read(&server, journal, version.clone()).await {
                Ok(live) => return Ok((server, live)),
                Err(error @ FoldError::Journal(_)) => return Err(error),
                Err(error) => {
                    tracing::warn!("{error}");
                    last = error;
                }
            }
        }
        Err(last)
    }

    /// A replica that has just loaded its base counts only after its first acknowledgement, and after its replay's next report.
    async fn wait_for_candidates(&self) -> Vec<Candidate> {
        let env = &self.shared.env;
        let until = env.now().plus(LIVE_REPLICA_WAIT);
        loop {
            let servers = servers(self.shared);
            let has_own = servers.own.iter().any(|replica| replica.is_online);
            let others = if has_own {
                Vec::new()
            } else {
                self.other_replicas(&servers).await
            };
            if has_own || !others.is_empty() || servers.has_only_master() || env.now() >= until {
                return servers.candidates(&others);
            }
            self.say("waiting for a live replica");
            env.sleep(LIVE_REPLICA_WAIT / 16).await;
        }
    }

    /// The online replicas that other replays feed.
    async fn other_replicas(&self, servers: &Servers<'_>) -> Vec<String> {
        let nodes = self.shared.client.status().await;
        let reports = nodes.into_iter().filter_map(|(_, status)| status.ok());
        let mut others: Vec<String> = reports
            .flat_map(|status| status.replicas)
            .filter(|(_, report, _)| report.state == "online")
            .map(|(_, report, _)| report.address)
            .filter(|address| servers.own.iter().all(|own| own.address != *address))
            .collect();
        others.sort();
        others.dedup();
        others
    }

    async fn read(
        &self,
        server: &Candidate,
        journal: &Description,
        version: Option<String>,
    ) -> Result<Live, FoldError> {
        let auth = self.config.auth.clone().filter(|_| server.is_trusted);
        let is_withheld = auth.is_none() && self.config.auth.is_some();
        let read = live::read(&self.env_towards(server)?, &server.address, auth, version).await;
        let live = read.map_err(|source| match source {
            live::LiveError::Refused(why) if is_withheld && why.starts_with("NOAUTH") => {
                FoldError::Untrusted(server.to_string())
            }
            source => FoldError::Live {
                server: server.to_string(),
                source,
            },
        })?;
        self.wait_until_committed(server, &live).await?;
        if live.at <= journal.base.as_ref().map_or(Offset::ZERO, |base| base.at()) {
            return Err(FoldError::NothingNew {
                server: server.to_string(),
                at: live.at,
            });
        }
        Ok(live)
    }

    /// The environment whose network reaches `server`.
    fn env_towards(&self, server: &Candidate) -> Result<Env, FoldError> {
        let env = self.shared.env.clone();
        match (self.config.tls.clone(), server.is_tls) {
            (None, Some(true)) => Err(FoldError::NeedsTls(server.to_string())),
            (None, _) | (_, Some(false)) => Ok(env),
            (Some(files), _) => {
                let net = TlsNet::new(env.net().clone(), env.files().clone(), files, None);
                Ok(env.with_net(Arc::new(net.map_err(FoldError::Tls)?)))
            }
        }
    }

    /// A master is ahead of the journal, and its last writes may never be committed. The scratch server gets only committed bytes,
    /// so it could then never reach the master's offset (H19).
    async fn wait_until_committed(&self, server: &Candidate, live: &Live) -> Result<(), FoldError> {
        let env = &self.shared.env;
        let until = env.now().plus(FOLD_CONFIRM_DEADLINE);
        loop {
            let journal = self.shared.client.describe(FOLD_CONFIRM_DEADLINE).await?;
            let end = journal.lineage.end_of(&live.replid, journal.position.tail);
            if end.is_some_and(|end| live.at <= end) {
                return Ok(());
            }
            if journal.lineage.last().replid != live.replid || env.now() >= until {
                return Err(FoldError::Lineage {
                    server: server.to_string(),
                    at: live.at,
                    replid: live.replid,
                });
            }
            self.say(&format!("waiting until offset {} is committed", live.at));
            env.sleep(COMMIT_POLL_EVERY).await;
        }
    }
}
