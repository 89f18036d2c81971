//! Downloads objects from the store in the background.
//!
//! To a reader, the archive looks like a journal node. If the reader waits too long for an object, the reader assumes that this node has
//! stopped responding, and reconnects. The download continues meanwhile, so a slow connection to the store only delays the reader. Readers
//! at almost the same offset share downloads.

use super::view::ArchiveView;
use crate::format::StreamChunk;
use crate::limits::RECENT_OBJECTS;
use crate::store::ArchiveError;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use redoubt_env::blocking::lock;
use redoubt_types::Offset;
use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

/// A download that yields an object, or `None` if its task panicked. The object is `None` if the archive begins later.
pub(super) type Download = Shared<BoxFuture<'static, Option<Result<Option<Arc<StreamChunk>>, ArchiveError>>>>;

/// The cached downloads, each with the offset that a reader wanted. The most recently requested download is at the back.
pub(super) type RecentDownloads = Mutex<VecDeque<(Offset, Download)>>;

/// Returns the name of the object that should hold the byte after `at`.
fn containing(names: &BTreeSet<Offset>, at: Offset) -> Option<Offset> {
    names.range(..=at).next_back().copied()
}

impl ArchiveView {
    /// Returns the download of the object or piece with the byte after `at`, and starts it unless it is cached.
    pub(super) fn fetch(&self, at: Offset) -> Download {
        let mut recent = lock(&self.recent);
        let cached = recent.iter().position(|(wanted, _)| *wanted == at);
        let cached = cached.and_then(|i| recent.remove(i));
        // A failed download is started again.
        let is_usable = |download: &Download| !matches!(download.peek(), Some(None | Some(Err(_))));
        let download = match cached {
            Some((_, download)) if is_usable(&download) => download,
            _ => self.start_download(at),
        };
        recent.push_back((at, download.clone()));
        if recent.len() > RECENT_OBJECTS {
            recent.pop_front();
        }
        download
    }

    fn start_download(&self, at: Offset) -> Download {
        let (archive, older) = (self.archive.clone(), Arc::clone(&self.older_names));
        let mut name = containing(&self.contents().spans, at).or_else(|| {
            let older = lock(&older);
            containing(&older, at).filter(|_| older.last() >= Some(&at))
        });
        let download = async move {
            if name.is_none() {
                let names = archive.spans_near(at).await?;
                name = containing(&names, at);
                *lock(&older) = names;
            }
            let Some(name) = name else { return Ok(None) };
            Ok(Some(Arc::new(archive.read_chunk(name, at).await?)))
        };
        self.env.spawn(download).boxed().shared()
    }
}
