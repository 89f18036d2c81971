//! Holds a replica at an offset, so that the replica's RDB can be compared with another server's RDB of that offset.

use super::budget::Share;
use super::shared::Shared;
use bytes::Bytes;
use redoubt_types::{Offset, WallTime};
use std::io;
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// Stops one link at a limit. Dropping the hold lets the link go on.
pub(crate) struct Hold<'a> {
    shared: &'a Shared,
    address: &'a str,
    id: u64,
    limit: Offset,
}

impl<'a> Hold<'a> {
    /// Stops the link of the replica at `address` at the offset `from`, or at once if it has passed that offset.
    pub(crate) fn begin(shared: &'a Shared, address: &'a str, from: Offset) -> Option<Self> {
        let (id, limit) = shared.registry().hold(address, from)?;
        Some(Hold {
            shared,
            address,
            id,
            limit,
        })
    }

    /// Returns the offset at which the link stops.
    pub(crate) fn limit(&self) -> Offset {
        self.limit
    }

    /// Whether the link may still have bytes to send before the limit.
    pub(crate) fn is_ahead_of_link(&self) -> bool {
        let sent = self.shared.registry().sent_offset(self.address, self.id);
        sent.is_some_and(|sent| sent < self.limit)
    }

    /// Whether the hold keeps bytes from the replica. Until then, the hold costs nothing.
    pub(crate) fn withholds(&self) -> bool {
        self.shared.registry().withholds(self.address, self.id)
    }

    /// Lets the link go on up to `limit`, unless the limit is higher already.
    pub(crate) fn raise_to(&mut self, limit: Offset) {
        self.limit = self.limit.max(limit);
        self.set_limit(Some(self.limit));
    }

    fn set_limit(&self, limit: Option<Offset>) {
        self.shared.registry().set_limit(self.address, self.id, limit);
        self.shared.limits.send_replace(());
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.set_limit(None);
    }
}

/// Writes the `bytes` of an entry, which begin at `at`, to the link `id` of the replica at `address`. Waits at the limit of a hold.
pub(super) async fn send(
    shared: &Shared,
    (address, id): (&str, u64),
    (mut at, mut bytes, captured): (Offset, Bytes, WallTime),
    (share, writer): (&Share<'_>, &mut (impl AsyncWrite + Unpin)),
) -> io::Result<()> {
    let end = at.advance(bytes.len() as u64);
    loop {
        // The bytes count as sent before they are written. Otherwise the replica could acknowledge them first.
        let allowed = shared.registry().send_up_to(address, id, end, captured);
        let part = bytes.split_to(allowed.since(at).unwrap_or(0) as usize);
        share.write(&shared.env, writer.write_all(&part)).await?;
        if allowed == end {
            return Ok(());
        }
        at = allowed;
        share.write(&shared.env, writer.flush()).await?;
        let mut limits = shared.limits.subscribe();
        if shared.registry().limit(address, id) == Some(at) {
            let _never_closed = limits.changed().await;
        }
    }
}
