//! One fold, from the turn to the commit.

use super::live::{self, Live, LiveError};
use crate::config::{COMMIT_DEADLINE, FOLD_CONFIRM_DEADLINE, FoldConfig, LIVE_REPLICA_WAIT};
use crate::master::Shared;
use crate::scratch::{Content, Scratch, ScratchError, clear_litter, difference, uncertain};
use crate::source::{Standpoint, walk};
use redoubt_client::{ClientError, Description, NoMajority, WriterError};
use redoubt_env::net::tls::TlsNet;
use redoubt_env::planted;
use redoubt_rdb::Summary;
use redoubt_types::{Base, BaseName, Offset, ReplId};
use std::sync::Arc;

/// Why there is no new base. The old one, and every editlog, are as they were.
#[derive(Debug, thiserror::Error)]
pub(super) enum FoldError {
    #[error("the journal's tail can't be confirmed: {0}")]
    Journal(#[from] ClientError),
    #[error("the scratch server: {0}")]
    Scratch(#[from] ScratchError),
    #[error("the scratch server is not one to fold with: {0}; see --redis-server")]
    Unfit(String),
    #[error("TLS towards replicas can't be used: {0}")]
    Tls(std::io::Error),
    #[error("no live replica to compare a base with")]
    NoReplica,
    #[error("replica {address} can't be compared with: {source}")]
    Live { address: String, source: LiveError },
    #[error("replica {address} is at {at} of {replid}, which is not of the journal's lineage")]
    Lineage {
        address: String,
        at: Offset,
        replid: ReplId,
    },
    #[error("replica {address} stands at {at}, no further than the base")]
    NothingNew { address: String, at: Offset },
    #[error(
        "replica {address} differs from the journal at {at}: {what}; it is sent away and gets a full sync"
    )]
    Differs {
        address: String,
        at: Offset,
        what: String,
    },
    #[error(
        "replica {address} ({theirs}) differs from a scratch server ({ours}) at {at}: {what}; they are different servers, so \
         nobody is blamed"
    )]
    Unlike {
        address: String,
        at: Offset,
        what: String,
        ours: String,
        theirs: String,
    },
    #[error(transparent)]
    NoMajority(#[from] NoMajority),
    #[error("it can't be made the journal's base: {0}")]
    Commit(WriterError),
}

/// A fold in progress.
pub(super) struct Fold<'a> {
    pub(super) shared: &'a Shared,
    pub(super) config: &'a FoldConfig,
    /// Where its progress goes.
    pub(super) progress: &'a (dyn Fn(String) + Send + Sync),
}

impl Fold<'_> {
    /// Makes a new base and has the journal take it.
    ///
    /// # Errors
    /// [`FoldError`].
    pub(super) async fn run(self) -> Result<Base, FoldError> {
        let Fold { shared, config, .. } = self;
        clear_litter(&shared.env, &config.scratch.dir);
        self.say("starting a scratch server");
        let journal = shared.client.describe(FOLD_CONFIRM_DEADLINE).await?;
        let mut scratch = Scratch::start(&shared.env, &config.scratch, &journal).await?;
        let live = self.live(&journal, scratch.announced()).await?;
        let from = Standpoint::of(journal.base.as_ref());
        let here = walk(&shared.env, &shared.client, from, live.at);
        let made = scratch.make(&shared.client, journal.base.clone(), live.at, here, self.progress);
        let (here, content) = made.await?;
        if !readable(&content.summary, &live.content.summary) {
            let of = |s: &Summary| format!("{} {}", s.magic, s.version);
            return Err(FoldError::Unfit(format!(
                "it writes RDBs of version {}, and replica {} one of {}, so it may not read them",
                of(&content.summary),
                live.address,
                of(&live.content.summary)
            )));
        }
        self.compare(&content, &live)?;
        let base = manifest(&content, &live, &here);
        let previous = journal.base.as_ref().map(|b| b.name);
        let rate = config.bytes_per_second_max;
        let rdb = scratch.rdb();
        let given = shared.client.give_base(&base, &rdb, rate, |text| self.say(&text));
        given.await?;
        self.say("making it the journal's base");
        let committed = shared.client.commit_base(&base, previous, COMMIT_DEADLINE).await;
        committed.map_err(FoldError::Commit)?;
        Ok(base)
    }

    fn say(&self, text: &str) {
        (self.progress)(text.to_owned());
    }

    /// What a live replica holds, the furthest one that answers.
    async fn live(&self, journal: &Description, version: Option<String>) -> Result<Live, FoldError> {
        let shared = self.shared;
        let candidates = self.wait_for_candidates().await;
        let env = match self.config.tls.clone() {
            None => shared.env.clone(),
            Some(files) => {
                let (net, own) = (shared.env.net().clone(), shared.env.files().clone());
                let net = TlsNet::new(net, own, files, None).map_err(FoldError::Tls)?;
                shared.env.clone().with_net(Arc::new(net))
            }
        };
        let mut last = FoldError::NoReplica;
        for address in candidates {
            self.say(&format!("reading what replica {address} holds"));
            let auth = self.config.auth.clone();
            match live::read(&env, &address, auth, version.clone()).await {
                Ok(live) => return self.placed(journal, live).await,
                Err(source) => {
                    tracing::warn!(address, "a replica can't be compared with: {source}");
                    last = FoldError::Live { address, source };
                }
            }
        }
        Err(last)
    }

    /// A replica that has just loaded its base counts only after its first acknowledgement, and after its replay's next report.
    async fn wait_for_candidates(&self) -> Vec<String> {
        let env = &self.shared.env;
        let until = env.now().plus(LIVE_REPLICA_WAIT);
        loop {
            let candidates = self.candidates().await;
            if !candidates.is_empty() || env.now() >= until {
                return candidates;
            }
            self.say("waiting for a live replica");
            env.sleep(LIVE_REPLICA_WAIT / 16).await;
        }
    }

    /// Replicas that follow: this replay's own, else those that others feed.
    async fn candidates(&self) -> Vec<String> {
        let own = self.shared.registry().followers();
        if !own.is_empty() {
            return own;
        }
        let nodes = self.shared.client.status().await;
        let reports = nodes.into_iter().filter_map(|(_, status)| status.ok());
        let mut others: Vec<String> = reports
            .flat_map(|status| status.replicas)
            .filter(|(_, report, _)| report.state == "online")
            .map(|(_, report, _)| report.address)
            .collect();
        others.sort();
        others.dedup();
        others
    }

    /// Whether what the replica holds is of the journal, further than the base, and committed. A replica that was promoted meanwhile
    /// may have written what never will be: the scratch server is fed from what is committed only, and would wait for ever.
    async fn placed(&self, journal: &Description, live: Live) -> Result<Live, FoldError> {
        let now = self.shared.client.describe(FOLD_CONFIRM_DEADLINE).await?;
        let end = now.lineage.end_of(&live.replid, now.position.tail);
        let Live {
            address, at, replid, ..
        } = &live;
        if end.is_none_or(|end| *at > end) {
            return Err(FoldError::Lineage {
                address: address.clone(),
                at: *at,
                replid: *replid,
            });
        }
        if journal.base.as_ref().is_some_and(|base| *at <= base.at()) || *at == Offset::ZERO {
            return Err(FoldError::NothingNew {
                address: address.clone(),
                at: *at,
            });
        }
        Ok(live)
    }

    /// Whether the scratch server and the live replica hold the same.
    fn compare(&self, content: &Content, live: &Live) -> Result<(), FoldError> {
        // Two readings of one RDB: a base that the editlogs did not lead to would pass (H19).
        let theirs = if planted::on("h19_compared_with_itself") {
            content
        } else {
            &live.content
        };
        let Some(what) = difference(content, theirs) else {
            if let Some(what) = uncertain(&content.summary, &theirs.summary) {
                tracing::warn!(replica = live.address, "{what}");
            }
            return Ok(());
        };
        let (address, at) = (live.address.clone(), live.at);
        let name = |s: &Summary| s.server.clone().unwrap_or_else(|| "an unknown server".to_owned());
        let (ours, theirs) = (name(&content.summary), name(&theirs.summary));
        if ours != theirs {
            return Err(FoldError::Unlike {
                address,
                at,
                what,
                ours,
                theirs,
            });
        }
        self.shared.differs(&address);
        Err(FoldError::Differs { address, at, what })
    }
}

/// Whether a server that wrote `theirs` reads `ours` (H24).
fn readable(ours: &Summary, theirs: &Summary) -> bool {
    ours.magic == theirs.magic && ours.version <= theirs.version
}

fn manifest(content: &Content, live: &Live, here: &Standpoint) -> Base {
    let Content {
        summary, checksum, ..
    } = content;
    Base {
        name: BaseName {
            at: here.at,
            checksum: *checksum,
        },
        replid: live.replid,
        chain: here.chain,
        groups: here.groups,
        db: here.db,
        captured: here.captured,
        bytes: summary.bytes,
        rdb_version: summary.version,
        server: summary.server.clone().unwrap_or_default(),
        keys: summary.keys,
        digest: u128::from_be_bytes(summary.digest.to_bytes()),
    }
}
