//! Serves an archive as a read-only journal node.
//!
//! Any reader of a journal can read an archive. The reader gets an environment whose network has an in-process node at [`ENDPOINT`]. No
//! socket is opened, so no other process on the machine can read the data.

mod fetch;
mod open;
mod pipe;
mod service;
mod tail;

use crate::contents::Contents;
use crate::format::Stretch;
use crate::store::{ArchiveError, Shelf};
use fetch::Fetcher;
use open::OpenObjects;
use pipe::Pipe;
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use std::sync::Arc;
use tokio::sync::watch;

/// The address of the node that serves the archive.
pub const ENDPOINT: &str = "archive:1";

/// The state that all readers of an archive share.
struct View {
    env: Env,
    /// The contents at the last listing.
    known: watch::Receiver<Arc<Contents>>,
    fetcher: Fetcher,
    open: OpenObjects<Stretch>,
    shelf: Shelf,
}

impl View {
    fn known(&self) -> Arc<Contents> {
        self.known.borrow().clone()
    }
}

/// Returns a copy of `env` in which the archive is the journal node at [`ENDPOINT`]. Objects that are archived later appear after a delay.
///
/// # Errors
/// When the archive is empty or can't be read.
pub fn serve(env: &Env, shelf: Shelf) -> BoxFuture<'_, Result<Env, ArchiveError>> {
    Box::pin(serve_shelf(env, shelf))
}

async fn serve_shelf(env: &Env, shelf: Shelf) -> Result<Env, ArchiveError> {
    let (known, looking) = Contents::follow(env, &shelf).await?;
    let view = View {
        env: env.clone(),
        known,
        fetcher: Fetcher::new(env.clone(), shelf.clone()),
        open: OpenObjects::new(),
        shelf,
    };
    let pipe = Pipe::open(env, service::ArchiveService::new(view), looking);
    Ok(env.clone().with_net(Arc::new(pipe)))
}
