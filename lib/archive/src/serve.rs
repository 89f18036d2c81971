//! Serves an archive as a read-only journal node.
//!
//! So code that reads a journal can also read an archive. That code gets an `Env` in which connections to [`ENDPOINT`] reach a node inside
//! this process. No socket is opened, so no other process on the machine can read the data.

mod fetch;
mod open;
mod pipe;
mod reports;
mod service;
mod shards;
mod tail;
mod view;

use crate::contents::{Contents, Focus};
use crate::store::{ArchiveError, JournalArchive};
use fetch::RecentDownloads;
use open::OpenObjects;
use pipe::Pipe;
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use std::sync::Arc;
use view::ArchiveView;

/// The address of the node that serves the archive.
pub const ENDPOINT: &str = "archive:1";

/// Returns a copy of `env` in which a journal node at [`ENDPOINT`] serves the archive. If objects are added to the archive later, readers
/// see them after a delay.
///
/// # Errors
/// When the archive is empty or can't be read.
pub fn serve(env: &Env, archive: JournalArchive) -> BoxFuture<'_, Result<Env, ArchiveError>> {
    serve_for(env, archive, Focus::Any)
}

/// Like [`serve`], but the node lists only the bases that a restore of `focus` needs. That saves most requests.
///
/// # Errors
/// When the archive is empty or can't be read.
pub fn serve_for(
    env: &Env,
    archive: JournalArchive,
    focus: Focus,
) -> BoxFuture<'_, Result<Env, ArchiveError>> {
    Box::pin(async move {
        let (contents, refresh_task) = Contents::follow(env, &archive, focus).await?;
        let view = Arc::new(ArchiveView {
            env: env.clone(),
            contents,
            recent: RecentDownloads::default(),
            open: OpenObjects::new(),
            older_names: Arc::default(),
            archive,
        });
        let pipe = Pipe::open(env, service::ArchiveService { view }, refresh_task);
        Ok(env.clone().with_net(Arc::new(pipe)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{seed, source};
    use futures_util::StreamExt;
    use redoubt_proto::v1::{self, journal_server::Journal};

    #[tokio::test]
    async fn a_tail_takes_its_offset_from_start_as_at_a_node() {
        let (_dir, archive) = source(&seed(20)).await;
        let env = Env::real();
        let (contents, _refresh_task) = Contents::follow(&env, &archive, Focus::Any).await.unwrap();
        let view = Arc::new(ArchiveView {
            env,
            contents,
            recent: RecentDownloads::default(),
            open: OpenObjects::new(),
            older_names: Arc::default(),
            archive,
        });
        let request = v1::TailRequest {
            start: Some(99_999_999),
            ..Default::default()
        };
        let events = service::ArchiveService { view }
            .tail(tonic::Request::new(request))
            .await;
        let first = events.unwrap().into_inner().next().await.unwrap().unwrap();
        assert!(
            matches!(first.event, Some(v1::tail_response::Event::Refused(_))),
            "{first:?}"
        );
    }
}
