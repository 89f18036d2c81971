//! Runs one compaction, from the start of the scratch server to the commit of the new base. The *scratch server* is a temporary Redis
//! server that loads the journal and saves it as an RDB file. That file becomes the new *base* only if its data matches the data of a *live
//! server*, which is a running replica or the master.

use super::candidates::Candidate;
use super::live_replica::{LiveDataset, LiveError};
use crate::config::{COMMIT_DEADLINE, COMPACTION_CONFIRM_DEADLINE, CompactionConfig};
use crate::master::Shared;
use crate::scratch::{
    RdbContent, Scratch, ScratchError, WorkDir, difference, difference_by_server, remove_orphans,
    uncompared_warning,
};
use redoubt_client::{ClientError, NoMajority, WriterError};
use redoubt_env::{planted, simulation};
use redoubt_rdb::{Digest, Summary};
use redoubt_types::{Base, Offset, ReplId};
use std::time::Duration;

/// The name of the live server's RDB, in a directory of its own.
const LIVE_RDB: &str = "live.rdb";

/// Why a compaction failed. The old base and all editlogs are unchanged.
#[derive(Debug, thiserror::Error)]
pub(super) enum CompactionError {
    #[error("can't get the journal's tail from its nodes: {0}")]
    Journal(#[from] ClientError),
    #[error("the scratch server failed: {0}")]
    Scratch(#[from] ScratchError),
    #[error("the scratch server is unsuitable for compaction: {0}; see --redis-server")]
    Unfit(String),
    #[error("the scratch server writes RDB version {version}, which the master's {master} can't load")]
    OneWay { version: u32, master: String },
    #[error("can't use TLS to connect to replicas: {0}")]
    Tls(std::io::Error),
    #[error(
        "can't check a new base, because this replay reaches no live replica or master: start a replica, or start the \
         serving cell's replay with --compact on"
    )]
    NoReplica,
    #[error("this replay reaches no live server to compare a base with: {0}")]
    Unreachable(String),
    #[error("can't compare the new base with {server}: {source}")]
    Live { server: String, source: LiveError },
    #[error(
        "{0} requires a password, but the replay logs in only to a replica that has itself sent that password: set that \
         server's masterauth"
    )]
    Untrusted(String),
    #[error("{0} requires TLS: set the replay's --tls-client-ca")]
    NeedsTls(String),
    #[error(
        "can't compare the new base with {server}: its data (offset {at} of replid {replid}) is not committed in this journal"
    )]
    Lineage {
        server: String,
        at: Offset,
        replid: ReplId,
    },
    #[error("{server} is at offset {at}, which the current base already covers: nothing to compact")]
    NothingNew { server: String, at: Offset },
    #[error("{server} differs from the journal at offset {at}: {detail}; {}", outcome(*.is_reloaded))]
    Differs {
        server: String,
        at: Offset,
        detail: String,
        is_reloaded: bool,
    },
    #[error(
        "{server} differs from the journal at offset {at}: {detail}; the dataset has an unknown type, so that finding is less \
         certain: the replay does not reload that server, which can still take over"
    )]
    DigestsDiffer {
        server: String,
        at: Offset,
        detail: String,
    },
    #[error(
        "{server} ({theirs}) differs from the scratch server ({ours}) at {at}: {detail}; their products or versions differ, so the \
         replay can't tell which one is wrong"
    )]
    DifferentServers {
        server: String,
        at: Offset,
        detail: String,
        ours: String,
        theirs: String,
    },
    #[error(transparent)]
    NoMajority(#[from] NoMajority),
    #[error("can't commit the new base to the journal: {0}")]
    Commit(WriterError),
}

fn outcome(is_reloaded: bool) -> &'static str {
    match is_reloaded {
        true => "the replay disconnects that server and gives it a full sync",
        false => "that server keeps its data, and the journal keeps its base",
    }
}

/// A compaction in progress.
pub(super) struct Compaction<'a> {
    pub(super) shared: &'a Shared,
    pub(super) config: &'a CompactionConfig,
    /// Whether the base may have a format that the master's server can't load.
    pub(super) may_be_one_way: bool,
    /// Receives the progress messages.
    pub(super) progress: &'a (dyn Fn(String) + Send + Sync),
}

impl Compaction<'_> {
    /// Builds a new base, uploads it and commits it. Fails if the base differs from the live server's data. Also returns the scratch
    /// server's time for its load and its save.
    pub(super) async fn run(self) -> Result<(Base, Duration), CompactionError> {
        remove_orphans(&self.shared.env, &self.config.scratch.dir);
        let mut stores_live_rdb = false;
        loop {
            match self.attempt(stores_live_rdb).await? {
                Some(done) => return Ok(done),
                None => stores_live_rdb = true,
            }
        }
    }

    /// Returns `None` if the parser can't read an RDB, and the live server's RDB was not stored. Only a scratch server can compare such files.
    async fn attempt(&self, stores_live_rdb: bool) -> Result<Option<(Base, Duration)>, CompactionError> {
        let Compaction { shared, config, .. } = *self;
        self.report_progress("starting a scratch server");
        let (journal, region) = shared
            .client
            .describe_with_region(COMPACTION_CONFIRM_DEADLINE)
            .await?;
        let (mut scratch, program) =
            Scratch::start(&shared.env, &config.scratch, &shared.client, &journal).await?;
        // A mirror gets the source's bases, so it needs none of its own to free space.
        let is_mirror = region.is_some_and(|it| !it.own.role.leads());
        if let Some(master) = program
            .outdates(&journal)
            .filter(|_| is_mirror || !self.may_be_one_way)
        {
            let version = program.rdb_version;
            return Err(CompactionError::OneWay { version, master });
        }
        // A dataset that had an unknown type probably still has one.
        let had_unknown_type = journal
            .base
            .as_ref()
            .is_some_and(|base| base.digest.to_be_bytes() == Digest::UNKNOWN.to_bytes());
        let create_dir = || {
            let dir = config.scratch.dir.clone();
            WorkDir::create(&shared.env, &dir).map_err(|source| ScratchError::Directory { dir, source })
        };
        let live_dir = (stores_live_rdb || had_unknown_type)
            .then(create_dir)
            .transpose()?;
        let live_rdb = live_dir.as_ref().map(|dir| dir.path.join(LIVE_RDB));
        let (server, live, at) = self
            .read_live_server(&journal, &program, live_rdb.as_deref())
            .await?;
        let lacks_file = |content: &RdbContent| content.unparsed.is_some() && live_rdb.is_none();
        if lacks_file(&live.content) {
            return Ok(None);
        }
        // If the live server is the master, its data may include writes that are not committed yet. The comparison needs those writes, so
        // read them now. The master's backlog may have dropped them by the time the base is saved.
        let mut uncommitted = None;
        if at < live.at {
            let part = (live.replid, at..live.at);
            uncommitted = Some(self.read_master_stream(&server, part).await?);
        }
        let saved = scratch.save_at(&shared.client, journal.base.clone(), at, self.progress);
        let saved = saved.await?;
        let mut content_ahead = None;
        if let Some(stream) = uncommitted {
            self.report_progress(
                "sending the master's uncommitted writes to the scratch server, only for the comparison",
            );
            content_ahead = Some(scratch.content_ahead(&stream, saved.replid, at..live.at).await?);
        }
        let content = scratch.finish(&saved, self.progress).await?;
        if !is_readable_by(&content.summary, &live.content.summary) {
            let format_version = |s: &Summary| format!("{} {}", s.magic, s.version);
            return Err(CompactionError::Unfit(format!(
                "it writes RDB version {}, but {server} writes {}, so that server may be unable to read the new base",
                format_version(&content.summary),
                format_version(&live.content.summary)
            )));
        }
        let compared = content_ahead.as_ref().unwrap_or(&content);
        if lacks_file(compared) {
            return Ok(None);
        }
        self.compare(&server, compared, &live).await?;
        drop(live_dir);
        let base = saved
            .position
            .manifest(live.replid, &content.summary, content.checksum);
        let previous = journal.base.as_ref().map(|b| b.name);
        let rate = config.bytes_per_second_max;
        let rdb = scratch.rdb();
        let upload = shared
            .client
            .upload_base(&base, &rdb, rate, |text| self.report_progress(&text));
        upload.await?;
        self.report_progress("committing the new base to the journal");
        simulation::delay_at("an uploaded base is committed late").await;
        let committed = shared.client.commit_base(&base, previous, COMMIT_DEADLINE).await;
        committed.map_err(CompactionError::Commit)?;
        Ok(Some((base, saved.dataset_time)))
    }

    pub(super) fn report_progress(&self, text: &str) {
        (self.progress)(text.to_owned());
    }

    /// Checks that the scratch server and the live server hold the same data.
    async fn compare(
        &self,
        server: &Candidate,
        content: &RdbContent,
        live: &LiveDataset,
    ) -> Result<(), CompactionError> {
        // This planted bug compares the RDB with itself, so a base that does not match the editlogs would pass (H19).
        let theirs = if planted::on("h19_compared_with_itself") {
            content
        } else {
            &live.content
        };
        let unparsed = content.unparsed.as_ref().or(theirs.unparsed.as_ref());
        let found = match (unparsed, &content.path, &theirs.path) {
            (Some(why), Some(ours), Some(theirs)) => {
                tracing::info!("a scratch server compares the new base with {server}, because {why}");
                self.report_progress("comparing the datasets in a scratch server");
                difference_by_server(&self.shared.env, &self.config.scratch, ours, theirs).await?
            }
            _ => {
                assert!(
                    unparsed.is_none(),
                    "an unparsed RDB is compared without both files"
                );
                difference(content, theirs)
            }
        };
        let Some(detail) = found else {
            if let Some(detail) =
                uncompared_warning(&content.summary, &theirs.summary).filter(|_| unparsed.is_none())
            {
                tracing::warn!(%server, "{detail}");
            }
            return Ok(());
        };
        let (links, own_links) = (&server.links, &server.own_links);
        let (server, at) = (server.to_string(), live.at);
        let name = |s: &Summary| s.server.clone().unwrap_or_else(|| "an unknown server".to_owned());
        let (ours, theirs) = (name(&content.summary), name(&theirs.summary));
        if ours != theirs {
            return Err(CompactionError::DifferentServers {
                server,
                at,
                detail,
                ours,
                theirs,
            });
        }
        if unparsed.is_some() {
            return Err(CompactionError::DigestsDiffer { server, at, detail });
        }
        for address in links {
            self.shared.mark_differing(address, own_links.contains(address));
        }
        Err(CompactionError::Differs {
            server,
            at,
            detail,
            is_reloaded: !links.is_empty(),
        })
    }
}

/// Whether the server that wrote `theirs` can read `ours` (H24).
fn is_readable_by(ours: &Summary, theirs: &Summary) -> bool {
    ours.magic == theirs.magic && ours.version <= theirs.version
}
