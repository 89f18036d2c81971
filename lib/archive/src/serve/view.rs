//! Holds the state that all readers of an archive share.

use super::fetch::RecentDownloads;
use super::open::OpenObjects;
use crate::contents::Contents;
use crate::format::StreamChunk;
use crate::store::JournalArchive;
use redoubt_env::Env;
use redoubt_types::Offset;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

pub(super) struct ArchiveView {
    pub(super) env: Env,
    /// The archive's contents, as of the last time that its objects were listed.
    pub(super) contents: watch::Receiver<Arc<Contents>>,
    pub(super) recent: RecentDownloads,
    /// The consecutive names that were last listed for a reader of older objects.
    pub(super) older_names: Arc<Mutex<BTreeSet<Offset>>>,
    pub(super) open: OpenObjects<StreamChunk>,
    pub(super) archive: JournalArchive,
}

impl ArchiveView {
    pub(super) fn contents(&self) -> Arc<Contents> {
        self.contents.borrow().clone()
    }
}
