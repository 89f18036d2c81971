//! Which objects there are, and what they are named.
//!
//! An object of the stream is named by the offset where the archive ended when it was written. So each has exactly one name that can
//! come next, and of all who write at once one gets it: there is one line of objects, whoever wrote which. A base's manifest is written
//! once its RDB is there, so that half a base is never seen.
//!
//! Knows nothing of the journal.

mod find;

use crate::format::{self, FormatError, Stretch};
use crate::limits::{HEADER_BYTES, PART_BYTES, PARTS_AT_ONCE, PARTS_MAX, READ_BYTES};
use crate::locate::Located;
use crate::span::{Piece, Span};
use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutMode, PutPayload, WriteMultipart};
use redoubt_security::redact;
use redoubt_types::{Base, BaseName, ClusterId, JournalName, Offset};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

/// Why an archive can't be read or written. Cheap to clone.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ArchiveError {
    /// It can't be understood where the archive is.
    #[error("{url:?} is no place for an archive: {why}")]
    Url {
        /// What was said.
        url: String,
        /// What is wrong with it.
        why: String,
    },
    /// The store failed.
    #[error("can't {doing}: {source}")]
    Store {
        /// Verb and object.
        doing: String,
        /// What it said.
        source: Arc<object_store::Error>,
    },
    /// An object is not what it should be.
    #[error("{object}: {source}")]
    Object {
        /// Its name in the store.
        object: String,
        /// What is wrong.
        source: FormatError,
    },
    /// Nothing is archived there.
    #[error("there is no archive at {0}")]
    Nothing(String),
    /// Nobody said which.
    #[error("there are archives of several clusters, say which one (--cluster): {0}")]
    Several(String),
}

impl ArchiveError {
    /// Whether the object is not there.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, ArchiveError::Store { source, .. } if matches!(**source, object_store::Error::NotFound { .. }))
    }

    /// Whether it says that something is damaged, and not that the store failed.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, ArchiveError::Object { .. }) || self.is_not_found()
    }
}

fn failed(doing: String) -> impl FnOnce(object_store::Error) -> ArchiveError {
    |source| ArchiveError::Store {
        doing,
        source: Arc::new(source),
    }
}

/// A place for archives: a directory, or a bucket. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Archive {
    url: String,
    store: Arc<dyn ObjectStore>,
    root: Path,
}

impl Archive {
    /// The archives at `url`: `s3://bucket/path`, `gs://bucket/path`, `az://container/path`, with the usual environment variables, or a
    /// directory, `file:///path` or just its path. Does no I/O.
    ///
    /// # Errors
    /// [`ArchiveError::Url`].
    pub fn at(url: &str) -> Result<Self, ArchiveError> {
        let Located { store, root } = Located::parse(url).map_err(|why| ArchiveError::Url {
            url: redact(url),
            why: redact(&why),
        })?;
        // The URL also tells archives apart, and Azure's name the container before an `@`.
        let has_secret =
            url::Url::parse(url).is_ok_and(|url| url.password().is_some() || url.query().is_some());
        Ok(Archive {
            url: if has_secret { redact(url) } else { url.to_owned() },
            store,
            root,
        })
    }

    /// The archives in a store that a test set up.
    #[cfg(test)]
    pub(crate) fn within(store: Arc<dyn ObjectStore>) -> Self {
        Archive {
            url: "test".to_owned(),
            store,
            root: Path::default(),
        }
    }

    /// Where it is, as it was said, without credentials.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The archive of one journal, whether there is anything yet or not.
    pub fn of(&self, cluster: ClusterId, journal: &JournalName) -> Shelf {
        let of = self.root.clone().join(cluster.to_string()).join(journal.as_str());
        Shelf {
            store: self.store.clone(),
            spans: of.clone().join("stream"),
            pieces: of.clone().join("pieces"),
            bases: of.clone().join("bases"),
            once: of.join("once"),
        }
    }
}

/// The archive of one journal. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Shelf {
    store: Arc<dyn ObjectStore>,
    spans: Path,
    pieces: Path,
    bases: Path,
    /// An object that nobody can make twice, where the store keeps to that.
    once: Path,
}

/// Whether an object may take the place of one of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Put {
    /// It is made only if there is none.
    Once,
    /// It does. Only for who writes alone, to a store that knows nothing else.
    Over,
}

/// What the name of a base's manifest ends with, and of its RDB.
const MANIFEST: &str = ".base";
const RDB: &str = ".rdb";

impl Shelf {
    /// What is said when there is nothing.
    pub(crate) fn nothing(&self) -> ArchiveError {
        ArchiveError::Nothing(self.spans.to_string())
    }

    fn span_path(&self, name: Offset) -> Path {
        self.spans.clone().join(format!("{:020}", name.get()))
    }

    fn base_path(&self, name: &BaseName, what: &str) -> Path {
        let name = format!("{:020}-{:016x}{what}", name.at.get(), name.checksum);
        self.bases.clone().join(name)
    }

    /// The names of the stream's objects, or of those behind `after`.
    pub(crate) async fn spans(&self, after: Option<Offset>) -> Result<BTreeSet<Offset>, ArchiveError> {
        let listed = match after {
            None => self.store.list(Some(&self.spans)),
            Some(after) => self
                .store
                .list_with_offset(Some(&self.spans), &self.span_path(after)),
        };
        let named = |path: &Path| path.filename()?.parse().ok().map(Offset::new);
        let names = listed.try_filter_map(|object| std::future::ready(Ok(named(&object.location))));
        names
            .try_collect()
            .await
            .map_err(failed(format!("list {}", self.spans)))
    }

    /// The header of an object.
    pub(crate) async fn span(&self, name: Offset) -> Result<Span, ArchiveError> {
        let path = self.span_path(name);
        let mut wanted = HEADER_BYTES;
        loop {
            let bytes = self.store.get_range(&path, 0..wanted).await;
            let bytes = bytes.map_err(failed(format!("read {path}")))?;
            match format::span_of(&bytes) {
                // Asked for once more only if there may be more than came.
                Err(FormatError::Short { wanted: more, .. }) if bytes.len() as u64 == wanted => {
                    wanted = more as u64;
                }
                read => return read.map_err(|source| self.bad(&path, source)),
            }
        }
    }

    /// An object: all of it, or if it is in pieces its header and the piece that holds what comes behind `at`.
    pub(crate) async fn stretch(&self, name: Offset, at: Offset) -> Result<Stretch, ArchiveError> {
        let path = self.span_path(name);
        let stretch = format::open_span(&self.all(&path).await?).map_err(|source| self.bad(&path, source))?;
        let Some(piece) = stretch.span.piece(at) else {
            return Ok(stretch);
        };
        let path = self.pieces.clone().join(piece.name.as_str());
        let entries =
            format::open_piece(&self.all(&path).await?, piece).map_err(|source| self.bad(&path, source))?;
        Ok(Stretch {
            span: stretch.span,
            entries,
        })
    }

    async fn all(&self, path: &Path) -> Result<Bytes, ArchiveError> {
        let mut chunks = self.chunks(path.clone(), 0);
        let mut all = BytesMut::new();
        while let Some(chunk) = chunks.try_next().await? {
            all.extend_from_slice(&chunk);
        }
        Ok(all.freeze())
    }

    /// The bytes of an object from `from` on, cut as they come. No request reads more than [`READ_BYTES`], so none takes long enough to be given up.
    fn chunks(&self, path: Path, from: u64) -> BoxStream<'static, Result<Bytes, ArchiveError>> {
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
                    // An object that lost all of its bytes has no first one, which is an error to stores, and damage to us.
                    Err(_) if from == 0 && store.head(&path).await.is_ok_and(|of| of.size == 0) => {
                        return Ok(None);
                    }
                    Err(e) => return Err(failed(format!("read {path}"))(e)),
                };
                let (end, size) = (read.range.end, read.meta.size);
                let chunks = read
                    .into_stream()
                    .map_err(move |e| failed(format!("read {path}"))(e));
                Ok(Some((chunks, (end < size).then_some(end))))
            }
        });
        requests.try_flatten().boxed()
    }

    fn bad(&self, path: &Path, source: FormatError) -> ArchiveError {
        ArchiveError::Object {
            object: path.to_string(),
            source,
        }
    }

    /// Writes an object; unless there is one of that name, if it is to be made [`Put::Once`]: `false` then, and it stays as it is.
    pub(crate) async fn put_span(
        &self,
        name: Offset,
        object: &[Bytes],
        put: Put,
    ) -> Result<bool, ArchiveError> {
        self.put(&self.span_path(name), object, put).await
    }

    async fn put(&self, path: &Path, object: &[Bytes], put: Put) -> Result<bool, ArchiveError> {
        let payload: PutPayload = object.iter().cloned().collect();
        let mode = match put {
            Put::Once => PutMode::Create,
            Put::Over => PutMode::Overwrite,
        };
        match self.store.put_opts(path, payload, mode.into()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            Err(e) => Err(failed(format!("write {path}"))(e)),
        }
    }

    /// Whether the store makes an object [`Put::Once`], or takes that for any other write: asked of it with an object that is there.
    pub(crate) async fn can_put_once(&self) -> Result<bool, ArchiveError> {
        let object = [Bytes::from_static(
            b"Whoever archives here makes sure that this can't be written twice.\n",
        )];
        if self.put(&self.once, &object, Put::Once).await.is_err() {
            // Some stores refuse the condition itself, and take all other writes.
            return self.put(&self.once, &object, Put::Over).await.map(|_| false);
        }
        Ok(!self.put(&self.once, &object, Put::Once).await?)
    }

    /// Writes a piece of the span `name`, whose first entry begins at `start`. `writer` is who writes it, and no other time.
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
        self.put(&path, &format::seal_piece(&piece, entries), Put::Over)
            .await?;
        Ok(piece)
    }

    /// The names of the pieces of spans from `first` on, by the name of the span that they are of, or were to be.
    pub(crate) async fn pieces(
        &self,
        first: Offset,
    ) -> Result<BTreeMap<Offset, BTreeSet<String>>, ArchiveError> {
        // Whatever the piece: more follows in its name.
        let before = self.pieces.clone().join(format!("{:020}", first.get()));
        let listed: Vec<_> = self
            .store
            .list_with_offset(Some(&self.pieces), &before)
            .try_collect()
            .await
            .map_err(failed(format!("list {}", self.pieces)))?;
        let mut pieces = BTreeMap::<_, BTreeSet<_>>::new();
        for name in listed.iter().filter_map(|object| object.location.filename()) {
            if let Some(of) = name.split('-').next().and_then(|of| of.parse().ok()) {
                pieces.entry(Offset::new(of)).or_default().insert(name.to_owned());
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
            // Somebody else removes too.
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(e) => Err(failed(format!("remove {path}"))(e)),
        }
    }

    /// The names of whole bases, and of RDBs that have no manifest: of uploads that are under way, or came to nothing.
    pub(crate) async fn base_names(&self) -> Result<(BTreeSet<BaseName>, BTreeSet<BaseName>), ArchiveError> {
        let listed: Vec<_> = self
            .store
            .list(Some(&self.bases))
            .try_collect()
            .await
            .map_err(failed(format!("list {}", self.bases)))?;
        let names = |what: &str| -> BTreeSet<BaseName> {
            let names = listed.iter().filter_map(|object| object.location.filename());
            names
                .filter_map(|name| base_name(name.strip_suffix(what)?))
                .collect()
        };
        let whole = names(MANIFEST);
        let alone = names(RDB).difference(&whole).copied().collect();
        Ok((whole, alone))
    }

    /// A base's manifest.
    pub(crate) async fn base(&self, name: &BaseName) -> Result<Base, ArchiveError> {
        let path = self.base_path(name, MANIFEST);
        let base = format::open_base(&self.all(&path).await?).map_err(|source| self.bad(&path, source))?;
        if base.name != *name {
            let what = FormatError::Invalid(format!("it is the manifest of {}", base.name));
            return Err(self.bad(&path, what));
        }
        Ok(base)
    }

    /// The bytes of a base's RDB from `from` on, cut as they come. Nothing says yet whether they are as the manifest says.
    ///
    /// # Errors
    /// [`ArchiveError`], also when the archive has no such base.
    pub async fn rdb(
        &self,
        name: &BaseName,
        from: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ArchiveError>>, ArchiveError> {
        let mut chunks = self.chunks(self.base_path(name, RDB), from);
        // Whether it is there at all.
        let first = chunks.try_next().await?;
        Ok(stream::iter(first.map(Ok)).chain(chunks).boxed())
    }

    /// Writes a base: its RDB, then its manifest.
    ///
    /// # Errors
    /// `Err(Ok(_))` is that of `rdb`. There is no manifest then.
    pub(crate) async fn put_base<E>(
        &self,
        base: &Base,
        rdb: impl Stream<Item = Result<Bytes, E>> + Send,
    ) -> Result<(), Result<E, ArchiveError>> {
        let path = self.base_path(&base.name, RDB);
        let store = |e| Err(failed(format!("write {path}"))(e));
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
                    // Parts that can't be removed either are for the store's own rules to clear.
                    let _left = upload.abort().await;
                    return Err(Ok(e));
                }
            }
        }
        upload.finish().await.map_err(store)?;
        let path = self.base_path(&base.name, MANIFEST);
        let manifest: PutPayload = format::seal_base(base).into_iter().collect();
        let put = self.store.put(&path, manifest).await;
        put.map(drop).map_err(|e| Err(failed(format!("write {path}"))(e)))
    }

    /// Removes a base: its manifest first, so that nobody begins to read what is going.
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
