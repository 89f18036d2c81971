//! An archive as a journal node that can only be read.
//!
//! Whatever works with a journal works with an archive: it is given an environment in whose network [`ENDPOINT`] is a node. No socket is
//! opened for that, so nobody else on the machine can read along.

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

/// The address of the node that an archive is read at.
pub const ENDPOINT: &str = "archive:1";

/// What all readers of an archive share.
struct View {
    env: Env,
    /// As of the last look.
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

/// The environment in which the archive is the journal node at [`ENDPOINT`], and everything else as in `env`. What is archived later is
/// seen after a while.
///
/// # Errors
/// When there is nothing in the archive, or it can't be read.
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
