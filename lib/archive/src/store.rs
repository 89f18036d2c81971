//! Names, lists, reads and writes the objects of an archive.
//!
//! An object that holds a part of the journal's stream is called a *span*. A span's name is the offset at which the archive ended before
//! the span was written. The next span therefore has only one possible name, and only one of several concurrent writers can create it. As a
//! result, the spans form one sequence even if different writers wrote them. A span that is too large for one object keeps its entries in
//! further objects, called *pieces*. A base's manifest is written after its RDB, so a partial base is never visible.
//!
//! This module only handles the objects. It never talks to the journal's nodes.

mod access;
mod find;
mod location;
mod settings;

pub use find::Overview;

use crate::format::{self, FormatError, StreamChunk};
use crate::limits::{HEADER_BYTES, PART_BYTES, PARTS_AT_ONCE, PARTS_MAX, READ_BYTES};
use crate::span::{Piece, Span};
use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutMode, PutPayload, WriteMultipart};
use redoubt_shards::Shard;
use redoubt_types::{Base, BaseName, ClusterId, JournalName, Offset, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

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
    /// The store failed.
    #[error("can't {doing}: {source}")]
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
        matches!(self, ArchiveError::Store { source, .. } if matches!(**source, object_store::Error::NotFound { .. }))
    }

    /// Whether the error means a damaged or missing object, as opposed to a failure of the store.
    pub(crate) fn is_damage(&self) -> bool {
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
    store: Arc<dyn ObjectStore>,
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
            probe: directory.join("once"),
        }
    }
}

/// The archive of one journal. Cheap to clone.
#[derive(Clone, Debug)]
pub struct JournalArchive {
    store: Arc<dyn ObjectStore>,
    spans: Path,
    pieces: Path,
    bases: Path,
    settings: Path,
    /// The object that tests whether the store refuses to create an object twice.
    probe: Path,
}

/// Whether a write may replace an existing object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PutPolicy {
    /// Creates the object only if it does not exist.
    CreateOnly,
    /// Replaces an existing object. Only for a single writer, on a store that has no conditional writes.
    Overwrite,
}

/// The name suffixes of a base's manifest and of its RDB.
const MANIFEST: &str = ".base";
const RDB: &str = ".rdb";

impl JournalArchive {
    /// Returns the error for an empty archive.
    pub(crate) fn empty_error(&self) -> ArchiveError {
        ArchiveError::Nothing(self.spans.to_string())
    }

    fn span_path(&self, name: Offset) -> Path {
        self.spans.clone().join(format!("{:020}", name.get()))
    }

    fn base_path(&self, name: &BaseName, suffix: &str) -> Path {
        let name = format!("{:020}-{:016x}{suffix}", name.at.get(), name.checksum);
        self.bases.clone().join(name)
    }

    /// Lists the names of the objects in `dir`. With `after`, it lists only the objects whose paths sort after it.
    async fn names(&self, dir: &Path, after: Option<Path>) -> Result<Vec<String>, ArchiveError> {
        let listed = match after {
            None => self.store.list(Some(dir)),
            Some(after) => self.store.list_with_offset(Some(dir), &after),
        };
        let names = listed.try_filter_map(|object| ready(Ok(object.location.filename().map(str::to_owned))));
        names.try_collect().await.map_err(list_error(dir))
    }

    /// Lists the names of the stream's objects. With `after`, it lists only later names.
    pub(crate) async fn spans(&self, after: Option<Offset>) -> Result<BTreeSet<Offset>, ArchiveError> {
        let after = after.map(|after| self.span_path(after));
        let names = self.names(&self.spans, after).await?;
        let offsets = names.iter().filter_map(|name| name.parse().ok());
        Ok(offsets.map(Offset::new).collect())
    }

    /// Reads the header of an object.
    pub(crate) async fn span(&self, name: Offset) -> Result<Span, ArchiveError> {
        self.header(name, format::decode_span_header).await
    }

    /// Reads the slot record in the header of an object. It is valid for all bytes up to that object's end.
    pub(crate) async fn shard(&self, name: Offset) -> Result<Option<Shard>, ArchiveError> {
        self.header(name, format::decode_shard_header).await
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
            let bytes = self.store.get_range(&path, 0..wanted).await;
            let bytes = bytes.map_err(store_error(format!("read {path}")))?;
            match decode(&bytes) {
                // Read again only if the object may be longer than the bytes received.
                Err(FormatError::Short { wanted: more, .. }) if bytes.len() as u64 == wanted => {
                    wanted = more as u64;
                }
                read => return read.map_err(|e| format_error(&path, e)),
            }
        }
    }

    /// Reads the whole span `name`. If the span keeps its entries in pieces, this reads only the span's header and the piece that holds the
    /// byte after offset `at`.
    pub(crate) async fn read_chunk(&self, name: Offset, at: Offset) -> Result<StreamChunk, ArchiveError> {
        let path = self.span_path(name);
        let chunk = format::open_span(&self.read_object(&path).await?).map_err(|e| format_error(&path, e))?;
        let Some(piece) = chunk.span.piece(at) else {
            return Ok(chunk);
        };
        let path = self.pieces.clone().join(piece.name.as_str());
        let entries =
            format::open_piece(&self.read_object(&path).await?, piece).map_err(|e| format_error(&path, e))?;
        Ok(StreamChunk { entries, ..chunk })
    }

    async fn read_object(&self, path: &Path) -> Result<Bytes, ArchiveError> {
        let mut chunks = self.stream_bytes(path.clone(), 0);
        let mut all = BytesMut::new();
        while let Some(chunk) = chunks.try_next().await? {
            all.extend_from_slice(&chunk);
        }
        Ok(all.freeze())
    }

    /// Streams an object from byte `from`, in chunks as they arrive. Each request reads at most [`READ_BYTES`]. A single request for a
    /// large object could take so long that it would be abandoned.
    fn stream_bytes(&self, path: Path, from: u64) -> BoxStream<'static, Result<Bytes, ArchiveError>> {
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
                    // A store refuses a range request on an empty object. Return no bytes, so that the caller reports damage.
                    Err(_) if from == 0 && store.head(&path).await.is_ok_and(|meta| meta.size == 0) => {
                        return Ok(None);
                    }
                    Err(e) => return Err(store_error(format!("read {path}"))(e)),
                };
                let (end, size) = (read.range.end, read.meta.size);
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
        match self.store.put_opts(path, payload, mode.into()).await {
            Ok(_) => Ok(true),
            // A store reports every conflict in this way, even if it has refused to overwrite.
            Err(object_store::Error::AlreadyExists { .. }) if put == PutPolicy::CreateOnly => Ok(false),
            Err(e) => Err(store_error(format!("write {path}"))(e)),
        }
    }

    /// Whether the store honours [`PutPolicy::CreateOnly`]. Finds out by trying to create an object that already exists.
    pub(crate) async fn can_put_once(&self) -> Result<bool, ArchiveError> {
        if self.put_probe(PutPolicy::CreateOnly).await.is_err() {
            // Some stores refuse conditional writes but accept all others.
            return self.put_probe(PutPolicy::Overwrite).await.map(|_| false);
        }
        Ok(!self.put_probe(PutPolicy::CreateOnly).await?)
    }

    /// Tries whether the store accepts a write. It writes only the object of [`JournalArchive::can_put_once`]. A store checks the right
    /// to write before it finds that this object exists.
    pub(crate) async fn try_write(&self) -> Result<(), ArchiveError> {
        if self.put_probe(PutPolicy::CreateOnly).await.is_err() {
            self.put_probe(PutPolicy::Overwrite).await?;
        }
        Ok(())
    }

    async fn put_probe(&self, policy: PutPolicy) -> Result<bool, ArchiveError> {
        let text = b"Whoever archives here makes sure that this can't be written twice.\n";
        self.put(&self.probe, &[Bytes::from_static(text)], policy).await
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
        let path = self.pieces.clone().join(piece.name.as_str());
        self.put(&path, &format::seal_piece(&piece, entries), PutPolicy::Overwrite)
            .await?;
        Ok(piece)
    }

    /// Lists the pieces of the spans from `first` on, grouped by span name. Includes pieces whose span was never written.
    pub(crate) async fn pieces(
        &self,
        first: Offset,
    ) -> Result<BTreeMap<Offset, BTreeSet<String>>, ArchiveError> {
        // The listing returns only names that sort after `before`. Each piece of `first` has a name that starts with `before` and is
        // longer, so the listing includes all these pieces.
        let before = self.pieces.clone().join(format!("{:020}", first.get()));
        let mut pieces = BTreeMap::<_, BTreeSet<_>>::new();
        for name in self.names(&self.pieces, Some(before)).await? {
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

    /// Returns two sets: the complete bases, and the RDBs that have no manifest because their upload is running or has failed.
    pub(crate) async fn base_names(&self) -> Result<(BTreeSet<BaseName>, BTreeSet<BaseName>), ArchiveError> {
        let listed = self.names(&self.bases, None).await?;
        let names = |suffix: &str| -> BTreeSet<BaseName> {
            let stems = listed.iter().filter_map(|name| name.strip_suffix(suffix));
            stems.filter_map(base_name).collect()
        };
        let complete = names(MANIFEST);
        let without_manifest = names(RDB).difference(&complete).copied().collect();
        Ok((complete, without_manifest))
    }

    /// Reads a base's manifest.
    pub(crate) async fn base(&self, name: &BaseName) -> Result<Base, ArchiveError> {
        let path = self.base_path(name, MANIFEST);
        let base = format::open_base(&self.read_object(&path).await?).map_err(|e| format_error(&path, e))?;
        if base.name != *name {
            let error = FormatError::Invalid(format!("it describes another base, {}", base.name));
            return Err(format_error(&path, error));
        }
        Ok(base)
    }

    /// Streams a base's RDB from byte `from`, in chunks as they arrive. Does not check the bytes against the manifest.
    ///
    /// # Errors
    /// When the store fails, or the archive has no such base.
    pub async fn rdb(
        &self,
        name: &BaseName,
        from: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ArchiveError>>, ArchiveError> {
        let mut chunks = self.stream_bytes(self.base_path(name, RDB), from);
        // Read the first chunk now, to find out whether the RDB exists.
        let first = chunks.try_next().await?;
        Ok(stream::iter(first.map(Ok)).chain(chunks).boxed())
    }

    /// Writes a base: its RDB, then its manifest.
    ///
    /// # Errors
    /// When `rdb` or the store fails. No manifest is written if `rdb` fails.
    pub(crate) async fn put_base<E: From<ArchiveError>>(
        &self,
        base: &Base,
        rdb: impl Stream<Item = Result<Bytes, E>> + Send,
    ) -> Result<(), E> {
        let path = self.base_path(&base.name, RDB);
        let store = |e| store_error(format!("write {path}"))(e);
        let upload = self.store.put_multipart(&path).await.map_err(store)?;
        let part = usize::try_from(base.bytes / PARTS_MAX).unwrap_or(usize::MAX);
        let mut upload = WriteMultipart::new_with_chunk_size(upload, part.max(PART_BYTES));
        let mut rdb = pin!(rdb);
        while let Some(bytes) = rdb.next().await {
            match bytes {
                Ok(bytes) => {
                    upload.wait_for_capacity(PARTS_AT_ONCE).await.map_err(store)?;
                    upload.put(bytes);
                }
                Err(e) => {
                    // If the abort fails too, the store's lifecycle rules must remove the uploaded parts.
                    let _abort_result = upload.abort().await;
                    return Err(e);
                }
            }
        }
        upload.finish().await.map_err(store)?;
        let path = self.base_path(&base.name, MANIFEST);
        let manifest: PutPayload = format::seal_base(base).into_iter().collect();
        let put = self.store.put(&path, manifest).await;
        put.map_err(store_error(format!("write {path}")))?;
        Ok(())
    }

    /// Removes a base. The manifest goes first, so that no reader starts on an RDB that is being removed.
    pub(crate) async fn remove_base(&self, name: &BaseName) -> Result<(), ArchiveError> {
        self.remove(self.base_path(name, MANIFEST)).await?;
        self.remove(self.base_path(name, RDB)).await
    }
}

fn base_name(name: &str) -> Option<BaseName> {
    let (at, checksum) = name.split_once('-')?;
    Some(BaseName {
        at: Offset::new(at.parse().ok()?),
        checksum: u64::from_str_radix(checksum, 16).ok()?,
    })
}
