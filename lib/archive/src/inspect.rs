//! Looks at the store, and finds the newest moment that it can restore.
//!
//! That moment needs the newest base and an unbroken stream after it. So an inspection lists only the objects from that base on, and
//! reads only the headers that it has not seen before. It downloads only an object whose size has changed, so it misses most damage
//! inside an object.

pub(crate) mod chain;

use crate::contents::Contents;
use crate::limits::REQUESTS_AT_ONCE;
use crate::span::Piece;
use crate::store::{ArchiveError, JournalArchive};
use chain::{Findings, Link, Readability};
use futures_util::future::try_join_all;
use redoubt_types::{Base, Offset};
use std::collections::BTreeMap;

/// Inspects one archive repeatedly.
pub(crate) struct Inspector {
    archive: JournalArchive,
    /// The newest base at the last inspection.
    base: Option<Base>,
    /// The headers from the object that holds the base's offset on, by the object's name.
    headers: BTreeMap<Offset, Header>,
}

struct Header {
    /// The object's size. Another size shows that the object was overwritten.
    bytes: u64,
    link: Link,
    pieces: Vec<Piece>,
}

impl Inspector {
    pub(crate) fn new(archive: JournalArchive) -> Self {
        Inspector {
            archive,
            base: None,
            headers: BTreeMap::new(),
        }
    }

    /// Returns the number of objects that the last inspection has followed.
    pub(crate) fn objects(&self) -> usize {
        self.headers.len()
    }

    /// Inspects the archive, which is known to have reached the offset `end`.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn inspect(&mut self, end: Offset) -> Result<Findings, ArchiveError> {
        // A base is uploaded after the stream has reached it, so the bases must be listed first.
        self.base = self.newest_base().await?;
        let sizes = self.list_stream().await?;
        self.read_headers(&sizes).await?;
        let has_pieces = |(_, header): &(&Offset, &Header)| !header.pieces.is_empty();
        let stored = match self.headers.iter().find(has_pieces) {
            Some((first, _)) => self.archive.pieces(*first).await?,
            None => BTreeMap::new(),
        };
        let link = |name: &Offset| {
            let Some(Header { link, pieces, .. }) = self.headers.get(name) else {
                return Link::damaged(*name);
            };
            let is_stored = |piece: &Piece| stored.get(name).is_some_and(|names| names.contains(&piece.name));
            match pieces.iter().all(is_stored) {
                true => *link,
                false => Link {
                    readability: Readability::LacksPieces,
                    ..*link
                },
            }
        };
        let links = Vec::from_iter(sizes.keys().map(link));
        Ok(chain::follow(self.base.as_ref().map(Base::at), &links, end))
    }

    async fn newest_base(&self) -> Result<Option<Base>, ArchiveError> {
        if let Some(known) = &self.base {
            let listed = self.archive.base_objects(known.at()).await?;
            for name in Vec::from_iter(listed.complete().rev()) {
                let usable = match known.name == name && listed.has_rdb(known) {
                    true => Some(known.clone()),
                    false => self.archive.usable_base(name, &listed).await?,
                };
                if usable.is_some() {
                    return Ok(usable);
                }
            }
        }
        self.archive.newest_base(Offset::new(u64::MAX), |_| true).await
    }

    /// Lists the stream from the last object whose name is at or before the base's offset.
    async fn list_stream(&self) -> Result<BTreeMap<Offset, u64>, ArchiveError> {
        let base_at = self.base.as_ref().map_or(Offset::ZERO, Base::at);
        let known = self.headers.range(..=base_at).next_back().map(|(name, _)| *name);
        let mut sizes = match known {
            Some(known) => self.archive.span_sizes(known).await?,
            None => BTreeMap::new(),
        };
        if sizes.range(..=base_at).next().is_none() {
            sizes = self.archive.span_sizes_near(base_at).await?;
        }
        let first = sizes
            .range(..=base_at)
            .next_back()
            .map_or(base_at, |(name, _)| *name);
        Ok(sizes.split_off(&first))
    }

    async fn read_headers(&mut self, sizes: &BTreeMap<Offset, u64>) -> Result<(), ArchiveError> {
        self.headers.retain(|name, _| sizes.contains_key(name));
        let unread = sizes.iter().filter_map(|(name, bytes)| {
            let known = self.headers.get(name).map(|header| header.bytes);
            (known != Some(*bytes)).then_some((*name, *bytes, known.is_some()))
        });
        for batch in Vec::from_iter(unread).chunks(REQUESTS_AT_ONCE) {
            let read = |&(name, bytes, has_changed)| read_header(&self.archive, name, bytes, has_changed);
            let read = try_join_all(Vec::from_iter(batch.iter().map(read))).await?;
            self.headers.extend(
                read.into_iter()
                    .flatten()
                    .map(|header| (header.link.name, header)),
            );
        }
        Ok(())
    }
}

/// Reads the whole object if its size `has_changed`, because it may be cut short. Returns `None` for a new object with a damaged header,
/// whose intact copy may have the same size.
async fn read_header(
    archive: &JournalArchive,
    name: Offset,
    bytes: u64,
    has_changed: bool,
) -> Result<Option<Header>, ArchiveError> {
    let read = match has_changed {
        true => archive.read_chunk(name, name).await.map(|chunk| chunk.span),
        false => archive.short_span(name).await,
    };
    let span = match read {
        Ok(span) => span,
        Err(error) if error.is_damage() => {
            let (link, pieces) = (Link::damaged(name), Vec::new());
            return Ok(has_changed.then_some(Header { bytes, link, pieces }));
        }
        Err(error) => return Err(error),
    };
    let link = Link {
        name,
        start: span.start.at,
        end: span.end.at,
        captured: span.captured,
        readability: Readability::Whole,
    };
    Ok(Some(Header {
        bytes,
        link,
        pieces: span.pieces,
    }))
}

impl Contents {
    /// Says why the newest moment can't be restored, as far as the objects' names and headers show.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn obstacle(&self, archive: &JournalArchive) -> Result<Option<String>, ArchiveError> {
        Ok(Inspector::new(archive.clone())
            .inspect(self.last.end.at)
            .await?
            .obstacle())
    }
}
