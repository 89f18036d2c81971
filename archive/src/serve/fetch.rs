//! Downloads objects from the store in the background.
//!
//! A reader that waits too long for an object reconnects, as it does when a node is silent. The download continues meanwhile, so a slow
//! connection only delays the reader. Readers at almost the same offset share downloads.

use crate::format::Stretch;
use crate::limits::RECENT_OBJECTS;
use crate::store::{ArchiveError, Shelf};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use redoubt_env::Env;
use redoubt_types::Offset;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

/// A download that yields an object, or `None` if its task panicked.
pub(super) type Fetched = Shared<BoxFuture<'static, Option<Result<Arc<Stretch>, ArchiveError>>>>;

/// An object's name and the wanted offset in it. If the object is split into pieces, the offset selects the piece.
pub(super) type Wanted = (Offset, Offset);

/// Starts downloads and caches the most recent ones.
pub(super) struct Fetcher {
    env: Env,
    shelf: Shelf,
    /// The most recently requested download is at the back.
    recent: Mutex<VecDeque<(Wanted, Fetched)>>,
}

impl Fetcher {
    pub(super) fn new(env: Env, shelf: Shelf) -> Self {
        Fetcher {
            env,
            shelf,
            recent: Mutex::default(),
        }
    }

    /// Returns the download for `wanted`, and starts it unless it is cached.
    pub(super) fn fetch(&self, wanted: Wanted) -> Fetched {
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        let had = recent.iter().position(|(of, _)| *of == wanted);
        let had = had.and_then(|i| recent.remove(i));
        // A failed download is started again.
        let good = |fetched: &Fetched| !matches!(fetched.peek(), Some(None | Some(Err(_))));
        let fetched = match had {
            Some((_, fetched)) if good(&fetched) => fetched,
            _ => {
                let shelf = self.shelf.clone();
                let task = self
                    .env
                    .spawn(async move { shelf.stretch(wanted.0, wanted.1).await.map(Arc::new) });
                task.boxed().shared()
            }
        };
        recent.push_back((wanted, fetched.clone()));
        if recent.len() > RECENT_OBJECTS {
            recent.pop_front();
        }
        fetched
    }
}
