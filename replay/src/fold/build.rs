//! Runs one compaction, from the start of the scratch server to the commit of the new base.

use super::candidates::Candidate;
use super::live::{Live, LiveError};
use crate::config::{COMMIT_DEADLINE, FOLD_CONFIRM_DEADLINE, FoldConfig};
use crate::master::Shared;
use crate::scratch::{Content, Scratch, ScratchError, clear_litter, difference, uncertain};
use crate::source::{Standpoint, walk};
use redoubt_client::{ClientError, NoMajority, WriterError};
use redoubt_env::planted;
use redoubt_rdb::Summary;
use redoubt_types::{Base, BaseName, Offset, ReplId};

/// Why a compaction failed. The old base and all editlogs are unchanged.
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
    #[error("no live replica to compare a base with, and no master that this replay can reach")]
    NoReplica,
    #[error("{server} can't be compared with: {source}")]
    Live { server: String, source: LiveError },
    #[error("{0} requires a password, and gets it only after it has sent it: set its masterauth")]
    Untrusted(String),
    #[error("{0} requires TLS: set the replay's --tls-client-ca")]
    NeedsTls(String),
    #[error("{server} is at {at} of {replid}, which is not of the journal's lineage, or not committed")]
    Lineage {
        server: String,
        at: Offset,
        replid: ReplId,
    },
    #[error("{server} stands at {at}, no further than the base")]
    NothingNew { server: String, at: Offset },
    #[error("{server} differs from the journal at {at}: {what}; {outcome}")]
    Differs {
        server: String,
        at: Offset,
        what: String,
        outcome: &'static str,
    },
    #[error(
        "{server} ({theirs}) differs from a scratch server ({ours}) at {at}: {what}; they are different servers, so \
         nobody is blamed"
    )]
    Unlike {
        server: String,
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

/// A compaction in progress.
pub(super) struct Fold<'a> {
    pub(super) shared: &'a Shared,
    pub(super) config: &'a FoldConfig,
    /// Receives the progress messages.
    pub(super) progress: &'a (dyn Fn(String) + Send + Sync),
}

impl Fold<'_> {
    /// Builds a new base, uploads it and commits it.
    ///
    /// # Errors
    /// When a step fails, or the base differs from the live server's data.
    pub(super) async fn run(self) -> Result<Base, FoldError> {
        let Fold { shared, config, .. } = self;
        clear_litter(&shared.env, &config.scratch.dir);
        self.say("starting a scratch server");
        let journal = shared.client.describe(FOLD_CONFIRM_DEADLINE).await?;
        let mut scratch = Scratch::start(&shared.env, &config.scratch, &journal).await?;
        let (server, live, at) = self.live(&journal, scratch.announced()).await?;
        // Read the master's uncommitted bytes now. Its backlog may have dropped them by the time the base is saved.
        let uncommitted = match at < live.at {
            true => Some(self.stream_of(&server, (live.replid, at..live.at)).await?),
            false => None,
        };
        let from = Standpoint::of(journal.base.as_ref());
        let here = walk(&shared.env, &shared.client, from, at);
        let saved = scratch.save_at(&shared.client, journal.base.clone(), at, here, self.progress);
        let (replid, here) = saved.await?;
        let mut ahead = None;
        if let Some(stream) = uncommitted {
            self.say("the scratch server gets the master's uncommitted writes, only to be compared");
            ahead = Some(scratch.content_ahead(&stream, replid, at..live.at).await?);
        }
        let content = scratch.finish(replid, &here, self.progress).await?;
        if !readable(&content.summary, &live.content.summary) {
            let of = |s: &Summary| format!("{} {}", s.magic, s.version);
            return Err(FoldError::Unfit(format!(
                "it writes RDBs of version {}, and {server} one of {}, so it may not read them",
                of(&content.summary),
                of(&live.content.summary)
            )));
        }
        self.compare(&server, ahead.as_ref().unwrap_or(&content), &live)?;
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

    pub(super) fn say(&self, text: &str) {
        (self.progress)(text.to_owned());
    }

    /// Checks that the scratch server and the live server hold the same data.
    fn compare(&self, server: &Candidate, content: &Content, live: &Live) -> Result<(), FoldError> {
        // This planted bug compares the RDB with itself, so a base that does not match the editlogs would pass (H19).
        let theirs = if planted::on("h19_compared_with_itself") {
            content
        } else {
            &live.content
        };
        let Some(what) = difference(content, theirs) else {
            if let Some(what) = uncertain(&content.summary, &theirs.summary) {
                tracing::warn!(%server, "{what}");
            }
            return Ok(());
        };
        let (links, server, at) = (&server.links, server.to_string(), live.at);
        let name = |s: &Summary| s.server.clone().unwrap_or_else(|| "an unknown server".to_owned());
        let (ours, theirs) = (name(&content.summary), name(&theirs.summary));
        if ours != theirs {
            return Err(FoldError::Unlike {
                server,
                at,
                what,
                ours,
                theirs,
            });
        }
        links.iter().for_each(|address| self.shared.differs(address));
        let outcome = match links.is_empty() {
            false => "it is sent away and gets a full sync",
            true => "it keeps its data, and the journal keeps its base",
        };
        Err(FoldError::Differs {
            server,
            at,
            what,
            outcome,
        })
    }
}

/// Whether the server that wrote `theirs` can read `ours` (H24).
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
