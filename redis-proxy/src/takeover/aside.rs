//! What a server holds that the journal does not have, kept as a file before the server is fed again.
//!
//! Most often nobody was promised these writes: their clients got no answer. A person may want them all the same. But once most of the
//! journal's nodes were lost (docs/recovery.md), they may be the last copy of what was acknowledged. So what can't be judged is kept. A
//! server that has written no more than a master does by itself is left alone, as after each handover.

use super::look::{Look, Past};
use crate::adopt::snapshot::Snapshot;
use crate::capture::link::{Link, Target};
use crate::upstream::Upstream;
use bytes::BytesMut;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_env::files::Mode;
use redoubt_resp::stream::commands;
use redoubt_types::Offset;
use redoubt_types::limits::RPC_DEADLINE;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// What is looked at, instead of being kept unseen: a few commands. More has hardly been written by a master itself.
const LOOKED_AT_MAX: u64 = 64 * 1024;
/// How long those may take to come.
const COMES_WITHIN: Duration = Duration::from_secs(5);
/// What a master writes by itself.
const ITS_OWN: [&str; 3] = ["ping", "select", "replconf"];

/// A master that is to be fed.
pub(super) struct Former<'a> {
    pub(super) env: &'a Env,
    pub(super) client: &'a Client,
    pub(super) upstream: &'a Upstream,
    /// What it says of itself.
    pub(super) look: &'a Look,
}

impl Former<'_> {
    /// Keeps its dataset in `dir` if it holds a write that the journal does not have. Returns where, and how many bytes of its stream that were.
    ///
    /// # Errors
    /// A sentence: why it could not be kept.
    pub(super) async fn keep(&self, dir: &Path) -> Result<Option<(PathBuf, u64)>, String> {
        let (run_id, offset) = (self.look.server.run_id, self.look.replication.offset);
        let own = match self.client.describe(RPC_DEADLINE).await {
            Ok(journal) => self.look.beyond(&Past {
                session: journal.writer.session,
                lineage: journal.lineage,
                tail: journal.position.tail,
            }),
            // Nobody says what the journal has.
            Err(_) => offset.get(),
        };
        if own == 0 || (own <= LOOKED_AT_MAX && self.wrote_nothing(own).await) {
            return Ok(None);
        }
        let name = format!("aside-{offset}-{}.rdb", &run_id.to_string()[..8]);
        let path = dir.join(name);
        if self.env.files().open(&path, Mode::Read).is_ok() {
            // An earlier attempt has saved it, and may have ended right after the rename.
            self.env.files().sync_dir(dir).map_err(|e| e.to_string())?;
            return Ok(Some((path, own)));
        }
        let part = path.with_extension("part");
        let _absent = self.env.files().remove(&part);
        if let Err(error) = self.save(&part, &path, dir).await {
            let _absent = self.env.files().remove(&part);
            return Err(error.to_string());
        }
        Ok(Some((path, own)))
    }

    /// Writes the dataset to `part`, and makes it durable as `path`. Both lie in `dir`.
    async fn save(&self, part: &Path, path: &Path, dir: &Path) -> Result<(), Box<dyn Error + Send + Sync>> {
        // The server is not made to fork for a directory that can't be written.
        self.env.files().open(part, Mode::CreateNew)?;
        self.env.files().remove(part)?;
        let snapshot = Snapshot::ask(self.env, self.upstream, self.look.server.run_id).await?;
        snapshot.write_to(part, |_| {}).await?;
        let files = Arc::clone(self.env.files());
        let [part, path, dir] = [part, path, dir].map(Path::to_owned);
        let sync = move || {
            files.open(&part, Mode::Write)?.sync_data()?;
            files.rename(&part, &path)?;
            files.sync_dir(&dir)
        };
        // On a thread of its own: this cell passes clients on meanwhile.
        let (done, synced) = oneshot::channel();
        self.env.spawn_thread("aside", move || drop(done.send(sync())))?;
        Ok(synced.await??)
    }

    /// Whether the last `own` bytes of its stream are what a master writes by itself. `false` if they can't be had.
    async fn wrote_nothing(&self, own: u64) -> bool {
        let target = Target {
            upstream: self.upstream.clone(),
            run_id: self.look.server.run_id,
            under: self.look.replication.replid,
            from: Offset::new(self.look.replication.offset.get() - own),
            listening_port: 0,
        };
        let read = async {
            let (mut link, _) = Link::attach(self.env, &target).await.ok()?;
            let mut bytes = BytesMut::with_capacity(own as usize);
            while (bytes.len() as u64) < own {
                bytes.reserve(own as usize);
                if link.read(&mut bytes).await.ok()? == 0 {
                    return None;
                }
            }
            Some(bytes)
        };
        let Ok(Some(bytes)) = self.env.timeout(COMES_WITHIN, read).await else {
            return false;
        };
        let mut all = commands(&bytes);
        let own = all.all(|c| c.is_ok_and(|c| ITS_OWN.iter().any(|name| c.is(name))));
        own && all.rest().is_empty()
    }
}
