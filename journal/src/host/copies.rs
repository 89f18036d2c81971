//! Runs this node's copy of every named journal, and removes the copies of deleted journals.
//!
//! The catalog (the list of named journals) is stored in the journal `default`. A copy that is already on the disk starts without waiting
//! for the catalog, so that damage to `default` does not delay that copy.

use super::copy_dirs::{self, DELETED};
use super::{CopyHandle, CopyState, Host, lifecycle};
use crate::catalog::{JOURNALS, copy_dir, parse_copy_dir};
use crate::causes::with_causes;
use crate::config::{CopyConfig, MetadataStore, NamedJournal, NodeConfig};
use crate::storage::{MapMetadata, SharedDisk};
use crate::warnings::failing_loop;
use crate::workers;
use futures_util::future::join_all;
use redoubt_env::Task;
use redoubt_types::JournalName;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tracing::Instrument;

/// The pause after a disk error.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// The tasks of the named journals. Dropping this value stops them as a crash would.
pub(crate) struct CopyTasks {
    host: Arc<Host>,
    /// The disk that the named journals share. It is opened with the first named journal. Until then, the data directory keeps the layout
    /// of earlier versions.
    disk: Option<SharedDisk>,
    tasks: BTreeMap<u64, Task<()>>,
}

impl CopyTasks {
    pub(crate) fn new(host: Arc<Host>) -> Self {
        CopyTasks {
            host,
            disk: None,
            tasks: BTreeMap::new(),
        }
    }

    fn dir(&self) -> PathBuf {
        self.host.config.dir.join(JOURNALS)
    }

    /// Gives each copy on the disk a handle, so that its journal is never reported as unknown. Blocks.
    pub(crate) fn find_copies(&self) {
        match self.host.env.files().list(&self.dir()) {
            Ok(names) => {
                let mut copies = Vec::from_iter(names.iter().filter_map(|name| parse_copy_dir(name)));
                // The choice of threads is even only in the order of creation.
                copies.sort_by_key(|(_, number)| *number);
                for (name, number) in copies {
                    self.host.add(name, number);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::error!(%error, dir = %self.dir().display(), "can't read the directory of the named journals")
            }
        }
    }

    /// Starts the tasks of the named journals, and repeats that whenever the catalog changes.
    pub(crate) async fn follow_catalog(&mut self) -> Infallible {
        let mut catalogs = self.host.catalog.subscribe();
        let mut retry = self.host.env.retry();
        loop {
            catalogs.mark_unchanged();
            match self.reconcile().await {
                Ok(()) => {
                    retry.succeeded();
                    drop(catalogs.changed().await);
                }
                Err(error) => {
                    let cause = format!("no named journal can be opened yet: {}", with_causes(&error));
                    let remedy = format!(
                        "Make {} a directory that the user of redoubt-journal can write, on a disk with free space.",
                        self.dir().display()
                    );
                    let warning = failing_loop(&JournalName::default(), &cause, &remedy);
                    retry.failed(self.host.env.now(), warning);
                    self.host.env.sleep(RETRY_AFTER).await;
                }
            }
        }
    }

    /// Closes all copies cleanly.
    pub(crate) async fn stop(self) {
        self.host.named().iter().for_each(|handle| handle.stop());
        join_all(self.tasks.into_values()).await;
    }

    async fn reconcile(&mut self) -> io::Result<()> {
        let (host, catalog) = (self.host.clone(), self.host.catalog.borrow().clone());
        if catalog.is_unused() && host.named().is_empty() {
            return Ok(());
        }
        self.tasks.retain(|_, task| !task.is_finished());
        for (number, entry) in catalog.journals() {
            if host.copy_by_number(*number).is_none() && !self.tasks.contains_key(number) {
                host.add(entry.name.clone(), *number);
            }
        }
        let disk = self.disk().await?;
        for handle in host.named() {
            self.tasks.entry(handle.number).or_insert_with(|| {
                let (thread, span) = (handle.thread, handle.span.clone());
                let running = run_copy(host.clone(), handle, disk.clone());
                host.env.spawn_on(thread, running.instrument(span))
            });
        }
        Ok(())
    }

    async fn disk(&mut self) -> io::Result<SharedDisk> {
        if let Some(disk) = &self.disk {
            return Ok(disk.clone());
        }
        let (env, dir) = (self.host.env.clone(), self.dir());
        let open = move || {
            let disk = SharedDisk::open(&env, &dir).map_err(io::Error::other)?;
            for name in env.files().list(&dir)? {
                if name.strip_suffix(DELETED).and_then(parse_copy_dir).is_some()
                    && let Err(error) = env.files().remove_dir(&dir.join(&name))
                {
                    tracing::warn!(%error, name, "can't remove the remaining files of a deleted journal");
                }
            }
            io::Result::Ok(disk)
        };
        let disk = workers::run(&self.host.env, open).await??;
        Ok(self.disk.insert(disk).clone())
    }
}

/// Runs a named journal's copy until its handle is stopped, or removes it once the journal is deleted.
async fn run_copy(host: Arc<Host>, handle: Arc<CopyHandle>, disk: SharedDisk) {
    let running = async {
        if let Err(error) = lifecycle::run(&host, &handle, copy_config(&host, &handle, &disk)).await {
            let why = with_causes(&error);
            tracing::error!(
                "this journal is closed on this node until the node restarts, and the other journals keep running. \
                 Check the disk, then restart the node. Cause: {why}"
            );
            handle.state.send_replace(CopyState::Failed(why));
        }
    };
    let deleted = async {
        let mut catalogs = host.catalog.subscribe();
        // If the copy is stopping and its journal is also deleted, the copy's directory stays on the disk for now. The node removes that
        // directory after its next start.
        tokio::select! {
            biased; // a stop takes priority over a deletion
            () = handle.stopping() => return false,
            _ = catalogs.wait_for(|catalog| catalog.is_deleted(handle.number)) => {}
        }
        handle.stop();
        host.remove(handle.number);
        true
    };
    if let ((), true) = tokio::join!(running, deleted) {
        let (files, dir) = (host.env.files().clone(), host.config.dir.join(JOURNALS));
        let uses_sled = host.config.metadata == MetadataStore::Sled;
        let remove = move || {
            if uses_sled {
                disk.forget(handle.number);
            }
            copy_dirs::remove(&*files, &dir.join(copy_dir(&handle.name, handle.number)))
        };
        match workers::run(&host.env, remove).await.and_then(|removed| removed) {
            Ok(()) => tracing::info!("the journal is deleted, and its data is removed"),
            Err(error) => {
                tracing::error!(%error, "the journal is deleted, but its files can't be removed: the node tries again at its next start")
            }
        }
    }
}

fn copy_config(host: &Host, handle: &CopyHandle, disk: &SharedDisk) -> CopyConfig {
    let journals = host.config.dir.join(JOURNALS);
    CopyConfig {
        env: handle.env.clone().with_files(disk.files()).with_own_retries(),
        config: NodeConfig {
            dir: journals.join(copy_dir(&handle.name, handle.number)),
            storage: host.config.named_storage(),
            ..host.config.clone()
        },
        disk_needs: host.disk_needs.clone(),
        named: Some(NamedJournal {
            name: handle.name.clone(),
            number: handle.number,
            metadata: match host.config.metadata {
                MetadataStore::Sled => disk.metadata(handle.number),
                MetadataStore::Memory => Arc::new(MapMetadata::default()),
            },
            peers: host.peers.clone(),
        }),
    }
}
