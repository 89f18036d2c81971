//! Names, lists, reads and writes the objects of an archive.
//!
//! An object that holds a part of the journal's stream is called a *span*. A span's name is the offset at which the archive ended before
//! the span was written. The next span therefore has only one possible name, and only one of several concurrent writers can create it. As a
//! result, the spans form one sequence even if different writers wrote them. A span that is too large for one object keeps its entries in
//! further objects, called *pieces*.
//!
//! This module only handles the objects. It never talks to the journal's nodes.

mod access;
mod bases;
mod checks;
pub(crate) mod connection;
mod find;
mod lineage;
mod location;
mod pages;
mod probe;
mod settings;

pub(crate) use bases::BaseObjects;
pub use checks::CheckKind;
pub use find::Overview;

use crate::fault::{self, StoreFault};
use crate::format::{self, Extras, FormatError, StreamChunk};
use crate::limits::{HEADER_BYTES, HEADER_BYTES_MAX, LARGE_OBJECT_BYTES_MAX, READ_BYTES};
use crate::span::{Piece, Span};
use bytes::{Bytes, BytesMut};
use connection::Connection;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStoreExt, PutMode, PutPayload};
use redoubt_types::{ClusterId, JournalName, Offset, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::{Arc, Mutex};

/// Why an archive can't be read or written. Cheap to clone.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The archive's location is invalid.
    #[error("{url:?} is not a valid archive location: {why}")]
    Url {
        /// The URL as given, without credentials.
        url: String,
        /// A description of the fault.
        why: String,
    },
    /// The store failed. The text names the kind of the failure, and has the store's own message.
    #[error("can't {doing}: {}", fault::describe(.source))]
    Store {
        /// The failed operation, as verb and object.
        doing: String,
        /// The store's error.
        source: Arc<object_store::Error>,
    },
    /// An object is damaged or invalid.
    #[error("{object}: {source}")]
    Object {
        /// Its name in the store.
        object: String,
        /// A description of the fault.
        source: FormatError,
    },
    /// Nothing is archived there.
    #[error("there is no archive at {0}")]
    Nothing(String),
    /// Several clusters have an archive there, and none was chosen. The text has a line with the id and the dates of each.
    #[error("there are archives of several clusters; choose one with --cluster:{0}")]
    Several(String),
}

impl ArchiveError {
    /// Whether the object does not exist.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, ArchiveError::Store { source, .. } if fault::is_missing_object(source))
    }

    /// Returns the kind of the store's failure, if this is one.
    pub(crate) fn fault(&self) -> Option<StoreFault> {
        match self {
            ArchiveError::Store { source, .. } => Some(StoreFault::of(source)),
            _ => None,
        }
    }

    /// Whether the error means a damaged or missing object, as opposed to a failure of the store.
    pub fn is_damage(&self) -> bool {
        matches!(self, ArchiveError::Object { .. }) || self.is_not_found()
    }
}

fn store_error(doing: String) -> impl FnOnce(object_store::Error) -> ArchiveError {
    |source| ArchiveError::Store {
        doing,
        source: Arc::new(source),
    }
}

fn list_error(dir: &impl std::fmt::Display) -> impl FnOnce(object_store::Error) -> ArchiveError {
    store_error(format!("list {dir}"))
}

fn format_error(path: &Path, source: FormatError) -> ArchiveError {
    let object = path.to_string();
    ArchiveError::Object { object, source }
}

/// A place for archives: a directory, or a bucket. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Archive {
    url: String,
    store: Connection,
    root: Path,
    directory: Option<std::path::PathBuf>,
}

impl Archive {
    /// Returns the archive of one journal, which may still be empty.
    pub fn journal_archive(&self, cluster: ClusterId, journal: &JournalName) -> JournalArchive {
        let directory = self.root.clone().join(cluster.to_string()).join(journal.as_str());
        JournalArchive {
            store: self.store.clone(),
            spans: directory.clone().join("stream"),
            pieces: directory.clone().join("pieces"),
            bases: directory.clone().join("bases"),
            settings: directory.clone().join("settings"),
            lineages: directory.clone().join("lineages"),
            remembered: Arc::default(),
            directory,
            lists_in_order: self.directory.is_none() && !self.url.contains("--x-s3"),
        }
    }
}

/// The archive of one journal. Cheap to clone.
#[derive(Clone, Debug)]
pub struct JournalArchive {
    store: Connection,
    spans: Path,
    pieces: Path,
    bases: Path,
    settings: Path,
    lineages: Path,
    remembered: Arc<Mutex<lineage::Remembered>>,
    /// The folder that holds all objects.
    directory: Path,
    /// False for a file system, and for a directory bucket of S3, whose name ends with `--x-s3`.
    lists_in_order: bool,
}

/// Whether a write may replace an existing object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PutPolicy {
    /// Creates the object only if it does not exist.
    CreateOnly,
    /// Replaces an existing object. Only for a single writer, on a store that has no conditional writes.
    Overwrite,
}

/// Returns the path of the object in `dir` that is named after `number`.
fn numbered_path(dir: &Path, number: u64) -> Path {
    dir.clone().join(format!("{number:020}"))
}

fn names_of(page: &pages::Page) -> BTreeSet<Offset> {
    page.numbered().into_keys().map(Offset::new).collect()
}

impl JournalArchive {
    /// Returns the error for an empty archive.
    pub(crate) fn empty_error(&self) -> ArchiveError {
        ArchiveError::Nothing(self.spans.to_string())
    }

    fn span_path(&self, name: Offset) -> Path {
        numbered_path(&self.spans, name.get())
    }

    /// Lists the names and sizes of the objects in `dir`. With `after`, it lists only the names that sort after that number.
    async fn list(&self, dir: &Path, after: Option<u64>) -> Result<Vec<(String, u64)>, ArchiveError> {
        self.list_at_most(dir, after, usize::MAX).await
    }

    async fn list_at_most(
        &self,
        dir: &Path,
        after: Option<u64>,
        count: usize,
    ) -> Result<Vec<(String, u64)>, ArchiveError> {
        let after = after.map(|number| numbered_path(dir, number));
        let listed = match &after {
            None => self.store.list(Some(dir)),
            Some(after) => self.store.list_with_offset(Some(dir), after),
        };
        // Some stores ignore the offset.
        let later = listed.try_filter(|object| ready(Some(&object.location) > after.as_ref()));
        let named = later.try_filter_map(|object| {
            ready(Ok(object
                .location
                .filename()
                .map(|name| (name.to_owned(), object.size))))
        });
        named.take(count).try_collect().await.map_err(list_error(dir))
    }

    /// Like [`JournalArchive::list`], for objects that are named after a number.
    async fn numbered(&self, dir: &Path, after: Option<u64>) -> Result<BTreeMap<u64, u64>, ArchiveError> {
        let listed = self.list(dir, after).await?.into_iter();
        Ok(listed
            .filter_map(|(name, bytes)| Some((name.parse().ok()?, bytes)))
            .collect())
    }

    /// Lists the names of the stream's objects. With `after`, it lists only later names.
    pub(crate) async fn spans(&self, after: Option<Offset>) -> Result<BTreeSet<Offset>, ArchiveError> {
        let names = self.numbered(&self.spans, after.map(Offset::get)).await?;
        Ok(names.into_keys().map(Offset::new).collect())
    }

    /// Like [`JournalArchive::numbered`], but without `after` it may leave out all names before the last page.
    async fn last_numbered(
        &self,
        dir: &Path,
        after: Option<u64>,
    ) -> Result<BTreeMap<u64, u64>, ArchiveError> {
        match after {
            Some(_) => self.numbered(dir, after).await,
            None => Ok(self.page_with(dir, u64::MAX).await?.numbered()),
        }
    }

    /// Returns the name of the stream's newest object, unless that is `known` or an earlier one.
    pub(crate) async fn newest_span(&self, known: Option<Offset>) -> Result<Option<Offset>, ArchiveError> {
        let newest = self
            .last_numbered(&self.spans, known.map(Offset::get))
            .await?
            .pop_last();
        Ok(newest.map(|(name, _)| Offset::new(name)))
    }

    /// Lists consecutive objects of the stream. They include the last one at or before `at`, or else the oldest one.
    pub(crate) async fn spans_near(&self, at: Offset) -> Result<BTreeSet<Offset>, ArchiveError> {
        Ok(names_of(&self.page_with(&self.spans, at.get()).await?))
    }

    /// Lists the first and the last objects of the stream.
    pub(crate) async fn stream_ends(&self) -> Result<[BTreeSet<Offset>; 2], ArchiveError> {
        let first = self.page(&self.spans, None).await?;
        let last = self.search(&self.spans, first.clone(), u64::MAX).await?;
        Ok([&first, &last].map(names_of))
    }

    /// Like [`JournalArchive::span_sizes`], from the last object at or before `at` on. It may add earlier objects.
    pub(crate) async fn span_sizes_near(&self, at: Offset) -> Result<BTreeMap<Offset, u64>, ArchiveError> {
        let page = self.page_with(&self.spans, at.get()).await?;
        let mut sizes = page.numbered();
        if !page.is_last {
            sizes.extend(self.numbered(&self.spans, page.last()).await?);
        }
        Ok(sizes
            .into_iter()
            .map(|(name, bytes)| (Offset::new(name), bytes))
            .collect())
    }

    /// Lists the names and sizes of the stream's objects from the name `first` on.
    pub(crate) async fn span_sizes(&self, first: Offset) -> Result<BTreeMap<Offset, u64>, ArchiveError> {
        let sizes = self.numbered(&self.spans, first.get().checked_sub(1)).await?;
        Ok(sizes
            .into_iter()
            .map(|(name, bytes)| (Offset::new(name), bytes))
            .collect())
    }

    /// Lists the names of the stream's objects up to the name `last`, and asks for no needless page.
    pub(crate) async fn spans_up_to(&self, last: Offset) -> Result<BTreeSet<Offset>, ArchiveError> {
        let (mut listed, mut names) = (self.store.list(Some(&self.spans)), BTreeSet::new());
        while let Some(object) = listed.try_next().await.map_err(list_error(&self.spans))? {
            match object
                .location
                .filename()
                .and_then(|name| name.parse().ok())
                .map(Offset::new)
            {
                Some(name) if name <= last => drop(names.insert(name)),
                Some(_) if self.lists_in_order => break,
                _ => {}
            }
        }
        Ok(names)
    }

    /// Lists the names of the stream's objects in their order, each with the time at which the store has taken it.
    pub(crate) async fn span_times(&self) -> Result<Vec<(Offset, WallTime)>, ArchiveError> {
        let timed = self.store.list(Some(&self.spans)).try_filter_map(|object| {
            let name = object.location.filename().and_then(|name| name.parse().ok());
            let time = WallTime::from_ms(object.last_modified.timestamp_millis().max(0) as u64);
            ready(Ok(name.map(|name| (Offset::new(name), time))))
        });
        let timed: BTreeMap<_, _> = timed.try_collect().await.map_err(list_error(&self.spans))?;
        Ok(Vec::from_iter(timed))
    }

    /// Reads the header of an object. Its lineage may lack the first steps.
    pub(crate) async fn short_span(&self, name: Offset) -> Result<Span, ArchiveError> {
        self.header(name, format::decode_span_header).await
    }

    /// Reads the first [short](JournalArchive::short_span) header among `names` that is readable. Damage to the oldest objects must not keep a restore from later moments.
    pub(crate) async fn first_span(
        &self,
        names: &BTreeSet<Offset>,
    ) -> Result<Option<(Offset, Span)>, ArchiveError> {
        for name in names {
            match self.short_span(*name).await {
                Err(error) if error.is_damage() && Some(name) != names.last() => {}
                read => return Ok(Some((*name, read?))),
            }
        }
        Ok(None)
    }

    /// Reads the further facts in the header of an object.
    pub(crate) async fn extras(&self, name: Offset) -> Result<Extras, ArchiveError> {
        self.header(name, format::decode_extras).await
    }

    /// Reads the time of an object's first entry, without the rest of the object.
    pub(crate) async fn first_capture(&self, name: Offset) -> Result<WallTime, ArchiveError> {
        self.header(name, format::decode_first_capture).await
    }

    async fn header<T>(
        &self,
        name: Offset,
        decode: fn(&[u8]) -> Result<T, FormatError>,
    ) -> Result<T, ArchiveError> {
        let path = self.span_path(name);
        let mut wanted = HEADER_BYTES;
        loop {
            let bytes = match self.store.get_range(&path, 0..wanted).await {
                Ok(bytes) => bytes,
                Err(e) if !fault::is_missing_object(&e) && is_empty(&self.store, &path).await => Bytes::new(),
                Err(e) => return Err(store_error(format!("read {path}"))(e)),
            };
            match decode(&bytes) {
                // Read again only if the object may be longer than the bytes received.
                Err(FormatError::Short { wanted: more, .. }) if bytes.len() as u64 == wanted => {
                    wanted = more as u64;
                    if wanted > HEADER_BYTES_MAX {
                        return Err(format_error(
                            &path,
                            FormatError::Damaged("its first entry's length is too large"),
                        ));
                    }
                }
                read => return read.map_err(|e| format_error(&path, e)),
            }
        }
    }

    /// Reads the whole span `name`. If the span keeps its entries in pieces, this reads only the span's header and the piece that holds the
    /// byte after offset `at`.
    pub(crate) async fn read_chunk(&self, name: Offset, at: Offset) -> Result<StreamChunk, ArchiveError> {
        let path = self.span_path(name);
        let object = self.read_object(&path, LARGE_OBJECT_BYTES_MAX).await?;
        let chunk = format::open_span(&object).map_err(|e| format_error(&path, e))?;
        let Some(piece) = chunk.span.piece(at) else {
            return Ok(chunk);
        };
        let path = self.pieces.clone().join(piece.name.as_str());
        let object = self.read_object(&path, LARGE_OBJECT_BYTES_MAX).await?;
        let entries = format::open_piece(&object, piece).map_err(|e| format_error(&path, e))?;
        Ok(StreamChunk { entries, ..chunk })
    }

    /// Reads a whole object. An object of more than `bytes_max` counts as damaged.
    async fn read_object(&self, path: &Path, bytes_max: u64) -> Result<Bytes, ArchiveError> {
        let mut chunks = self.stream_bytes(path.clone(), 0, bytes_max);
        let mut all = BytesMut::new();
        while let Some(chunk) = chunks.try_next().await? {
            all.extend_from_slice(&chunk);
        }
        Ok(all.freeze())
    }

    /// Streams an object from byte `from`, in chunks as they arrive. Each request reads at most [`READ_BYTES`]. A single request for a
    /// large object could take so long that it would be abandoned. It reads no content of an object that has more than `bytes_max`.
    fn stream_bytes(
        &self,
        path: Path,
        from: u64,
        bytes_max: u64,
    ) -> BoxStream<'static, Result<Bytes, ArchiveError>> {
        let store = self.store.clone();
        let requests = stream::try_unfold(Some(from), move |from| {
            let (store, path) = (store.clone(), path.clone());
            async move {
                let Some(from) = from else {
                    return Ok(None);
                };
                let options = GetOptions {
                    range: Some(GetRange::Bounded(from..from + READ_BYTES)),
                    ..GetOptions::default()
                };
                let read = match store.get_opts(&path, options).await {
                    Ok(read) => read,
                    Err(_) if from == 0 && is_empty(&store, &path).await => {
                        return Ok(None);
                    }
                    Err(e) => return Err(store_error(format!("read {path}"))(e)),
                };
                let (end, size) = (read.range.end, read.meta.size);
                if size > bytes_max {
                    return Err(format_error(
                        &path,
                        FormatError::TooLarge {
                            bytes: size,
                            bytes_max,
                        },
                    ));
                }
                let chunks = read
                    .into_stream()
                    .map_err(move |e| store_error(format!("read {path}"))(e));
                Ok(Some((chunks, (end < size).then_some(end))))
            }
        });
        requests.try_flatten().boxed()
    }

    /// Writes an object. With [`PutPolicy::CreateOnly`], it returns `false` and changes nothing if the object exists.
    pub(crate) async fn put_span(
        &self,
        name: Offset,
        object: &[Bytes],
        put: PutPolicy,
    ) -> Result<bool, ArchiveError> {
        self.put(&self.span_path(name), object, put).await
    }

    async fn put(&self, path: &Path, object: &[Bytes], put: PutPolicy) -> Result<bool, ArchiveError> {
        let payload: PutPayload = object.iter().cloned().collect();
        let mode = match put {
            PutPolicy::CreateOnly => PutMode::Create,
            PutPolicy::Overwrite => PutMode::Overwrite,
        };
        match self.store.put(path, payload, mode).await {
            Ok(()) => Ok(true),
            // A store reports every conflict in this way, even if it has refused to overwrite.
            Err(object_store::Error::AlreadyExists { .. }) if put == PutPolicy::CreateOnly => Ok(false),
            Err(e) => Err(store_error(format!("write {path}"))(e)),
        }
    }

    /// Writes an object that another writer, or an earlier attempt, may have written already. Google denies an overwrite to a key that may
    /// not delete, so a stored object with the same bytes counts as written.
    async fn put_unless_equal(&self, path: &Path, object: &[Bytes]) -> Result<(), ArchiveError> {
        match self.put(path, object, PutPolicy::Overwrite).await {
            Err(error) if error.fault() == Some(StoreFault::Denied) => {
                let object = object.concat();
                match self.read_object(path, object.len() as u64).await {
                    Ok(stored) if stored == object => Ok(()),
                    _ => Err(error),
                }
            }
            written => written.map(drop),
        }
    }

    /// Writes a piece of the span `name`. The piece's first entry begins at `start`. `writer` is a number that is unique to this attempt to
    /// write the span.
    pub(crate) async fn put_piece(
        &self,
        name: Offset,
        writer: u64,
        (start, entries): (Offset, Bytes),
    ) -> Result<Piece, ArchiveError> {
        let piece = Piece {
            name: format!("{:020}-{writer:016x}-{:020}", name.get(), start.get()),
            start,
        };
        self.put_named_piece(&piece, entries).await?;
        Ok(piece)
    }

    /// Writes a piece whose name is known.
    pub(crate) async fn put_named_piece(&self, piece: &Piece, entries: Bytes) -> Result<(), ArchiveError> {
        let path = self.pieces.clone().join(piece.name.as_str());
        self.put_unless_equal(&path, &format::seal_piece(piece, entries))
            .await
    }

    /// Lists the pieces of the spans from `first` on, grouped by span name. Includes pieces whose span was never written.
    pub(crate) async fn pieces(
        &self,
        first: Offset,
    ) -> Result<BTreeMap<Offset, BTreeSet<String>>, ArchiveError> {
        let mut pieces = BTreeMap::<_, BTreeSet<_>>::new();
        // Each name begins with its span's name and is longer, so it sorts after that number.
        for (name, _) in self.list(&self.pieces, Some(first.get())).await? {
            if let Some(span) = name.split('-').next().and_then(|span| span.parse::<u64>().ok()) {
                pieces.entry(Offset::new(span)).or_default().insert(name);
            }
        }
        Ok(pieces)
    }

    /// Removes a piece.
    pub(crate) async fn remove_piece(&self, name: &str) -> Result<(), ArchiveError> {
        self.remove(self.pieces.clone().join(name)).await
    }

    /// Removes an object of the stream.
    pub(crate) async fn remove_span(&self, name: Offset) -> Result<(), ArchiveError> {
        self.remove(self.span_path(name)).await
    }

    async fn remove(&self, path: Path) -> Result<(), ArchiveError> {
        match self.store.delete(&path).await {
            // Another writer may have removed it.
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(e) => Err(store_error(format!("remove {path}"))(e)),
        }
    }
}

/// A store refuses a range request on an empty object. Such an object is damaged, and the store has not failed.
async fn is_empty(store: &Connection, path: &Path) -> bool {
    store.head(path).await.is_ok_and(|meta| meta.size == 0)
}
