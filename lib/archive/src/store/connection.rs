//! Holds the client of a store, and finds out whether uploads need a checksum header.
//!
//! Amazon refuses an upload without that header in a bucket with Object Lock. Some other stores refuse the header. No request tells
//! which is the case without further rights, so a refused upload is repeated the other way.

use crate::fault::StoreFault;
use object_store::path::Path;
use object_store::{Error, ObjectStore, PutMode, PutPayload, Result};
use redoubt_env::planted;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

type Client = Arc<dyn ObjectStore>;
/// Builds the client that sends checksums. Returns `None` if the store has no such header.
pub(crate) type BuildWithChecksums = Box<dyn FnOnce() -> Option<Client> + Send>;

/// The way to one store. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    plain: Client,
    with_checksums: Arc<LazyLock<Option<Client>, BuildWithChecksums>>,
    sends_checksums: Arc<AtomicBool>,
}

impl Connection {
    pub(crate) fn new(plain: Client, with_checksums: BuildWithChecksums) -> Self {
        Connection {
            plain,
            with_checksums: Arc::new(LazyLock::new(with_checksums)),
            sends_checksums: Arc::default(),
        }
    }

    pub(crate) fn without_checksums(plain: Client) -> Self {
        Connection::new(plain, Box::new(|| None))
    }

    pub(super) async fn put(&self, path: &Path, payload: PutPayload, mode: PutMode) -> Result<()> {
        let sends = self.sends_checksums.load(Ordering::Relaxed);
        let put = |checksums| {
            self.client(checksums)
                .put_opts(path, payload.clone(), mode.clone().into())
        };
        match put(sends).await {
            Err(error) if self.may_differ_the_other_way(&error) => match put(!sends).await {
                Err(again) if StoreFault::of(&again) == StoreFault::Unsupported => Err(error),
                result => {
                    self.sends_checksums.store(!sends, Ordering::Relaxed);
                    result.map(drop)
                }
            },
            result => result.map(drop),
        }
    }

    /// Writes an object that only tries the store. Returns `false` if the store has kept an existing one.
    pub(super) async fn put_trial(&self, path: &Path, text: &'static str) -> Result<bool> {
        // Create first, because Google denies an overwrite to a key that may not delete.
        match self.put(path, text.into(), PutMode::Create).await {
            Err(Error::AlreadyExists { .. }) => Ok(false),
            // Some stores refuse conditional writes but accept all others. A file system without hard links denies them.
            Err(error)
                if matches!(
                    StoreFault::of(&error),
                    StoreFault::Unsupported | StoreFault::Denied
                ) =>
            {
                self.put(path, text.into(), PutMode::Overwrite)
                    .await
                    .map(|()| true)
            }
            created => created.map(|()| true),
        }
    }

    /// Records that an upload in parts has failed. It can't be repeated here, so the caller's next attempt goes the other way.
    pub(super) fn note_failed_upload(&self, error: &Error) {
        if self.may_differ_the_other_way(error) {
            self.sends_checksums.fetch_xor(true, Ordering::Relaxed);
        }
    }

    fn may_differ_the_other_way(&self, error: &Error) -> bool {
        StoreFault::of(error) == StoreFault::Unsupported
            && self.with_checksums.is_some()
            && !planted::on("uploads_lack_checksums")
    }

    fn client(&self, checksums: bool) -> &(dyn ObjectStore + 'static) {
        let chosen = checksums.then(|| Option::as_ref(&self.with_checksums)).flatten();
        &**chosen.unwrap_or(&self.plain)
    }
}

impl std::ops::Deref for Connection {
    type Target = dyn ObjectStore;

    fn deref(&self) -> &Self::Target {
        self.client(self.sends_checksums.load(Ordering::Relaxed))
    }
}
