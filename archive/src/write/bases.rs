//! Copies bases into an archive, and removes expired objects from it.

use super::State;
use crate::keep::needed_from;
use crate::limits::{BASE_CHUNK_DEADLINE, BASES_EVERY};
use crate::span::{Gap, Span};
use crate::store::{ArchiveError, Shelf};
use futures_util::stream;
use redoubt_client::{Client, ClientError};
use redoubt_env::Env;
use redoubt_types::{Base, BaseName, Offset};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

/// Why copying bases or removing objects failed.
#[derive(Debug, thiserror::Error)]
enum CareError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("the journal's bases: {0}")]
    Journal(#[from] ClientError),
}

/// The state of the task that maintains the archive's bases.
struct Care {
    env: Env,
    client: Client,
    shelf: Shelf,
    keep: Option<Duration>,
    there: BTreeMap<BaseName, Base>,
    /// Whether the archive's bases have been listed yet.
    listed: bool,
    /// The objects before this offset have been removed.
    removed_to: Offset,
}

/// Archives each base that the journal's nodes hold, and removes the objects that `keep` no longer needs. Runs for ever.
pub(super) async fn care(
    env: Env,
    client: Client,
    shelf: Shelf,
    keep: Option<Duration>,
    mut state: watch::Receiver<State>,
) {
    let mut care = Care {
        env: env.clone(),
        client,
        shelf,
        keep,
        there: BTreeMap::new(),
        listed: false,
        removed_to: Offset::ZERO,
    };
    loop {
        let last = state.borrow_and_update().last.clone();
        if let Some(last) = last
            && let Err(e) = care.look(&last).await
        {
            tracing::warn!("the archive's bases: {e}");
        }
        // Check again even if no object was written, because the journal may have a new base.
        let _came = env.timeout(BASES_EVERY, state.changed()).await;
    }
}

impl Care {
    async fn look(&mut self, last: &Span) -> Result<(), CareError> {
        let (held, _) = self.client.bases().await?;
        // Skip a base that the archived stream has not reached yet, or that lies in a gap. A restore could not use it.
        let missing = |base: &&Base| !self.there.contains_key(&base.name) && is_reached(base, last);
        let missing: Vec<_> = held.iter().filter(missing).cloned().collect();
        if !missing.is_empty() || !self.listed {
            self.list().await?;
        }
        let from = self.needed_from();
        for base in missing {
            if base.at() >= from && !self.there.contains_key(&base.name) {
                self.copy(&base).await?;
                self.there.insert(base.name, base);
            }
        }
        let from = self.needed_from();
        if from > self.removed_to {
            self.remove_before(from).await?;
            self.removed_to = from;
        }
        Ok(())
    }

    fn needed_from(&self) -> Offset {
        self.keep.map_or(Offset::ZERO, |keep| {
            needed_from(self.there.values(), keep, self.env.wall())
        })
    }

    async fn list(&mut self) -> Result<(), CareError> {
        let (whole, _) = self.shelf.base_names().await?;
        self.there.retain(|name, _| whole.contains(name));
        for name in whole {
            if !self.there.contains_key(&name) {
                self.there.insert(name, self.shelf.base(&name).await?);
            }
        }
        self.listed = true;
        Ok(())
    }

    async fn copy(&self, base: &Base) -> Result<(), CareError> {
        let reader = self.client.read_base(base, 0, BASE_CHUNK_DEADLINE);
        let rdb = stream::try_unfold(reader, |mut reader| async {
            let chunk = reader.next().await?;
            Ok::<_, ClientError>(chunk.map(|chunk| (chunk, reader)))
        });
        let copied = self.shelf.put_base(base, rdb).await;
        copied.map_err(|e| e.map_or_else(CareError::from, CareError::from))?;
        tracing::info!(base = %base.name, bytes = base.bytes, "archived a base");
        Ok(())
    }

    async fn remove_before(&self, from: Offset) -> Result<(), CareError> {
        let (whole, alone) = self.shelf.base_names().await?;
        for name in whole.iter().chain(&alone).filter(|name| name.at < from) {
            self.shelf.remove_base(name).await?;
        }
        // Each object ends at the next object's name. Remove the oldest first, so that a crash leaves a contiguous stream.
        let spans: Vec<_> = self.shelf.spans(None).await?.into_iter().collect();
        let old = spans.windows(2).filter(|two| two[1] <= from);
        let mut removed = 0;
        for two in old {
            self.shelf.remove_span(two[0]).await?;
            removed += 1;
        }
        // Remove the pieces of the removed spans only. The first remaining span still needs its pieces.
        let stays = spans.windows(2).find(|two| two[1] > from).map(|two| two[0]);
        let Some(first) = stays.or(spans.last().copied()) else {
            return Ok(());
        };
        for (_, pieces) in self.shelf.pieces(Offset::ZERO).await?.range(..first) {
            for piece in pieces {
                self.shelf.remove_piece(piece).await?;
            }
        }
        tracing::info!(before = %from, objects = removed, "removed what is too old from the archive");
        Ok(())
    }
}

fn is_reached(base: &Base, last: &Span) -> bool {
    let within = |gap: &Gap| gap.from < base.at() && base.at() < gap.to;
    base.at() <= last.end.at && !last.gaps.iter().any(within)
}
