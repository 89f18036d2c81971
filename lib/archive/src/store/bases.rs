//! Lists, reads and writes an archive's bases. A base's manifest is written after its RDB, so a partial base is never visible.

use super::{ArchiveError, JournalArchive, format_error, store_error};
use crate::format::{self, FormatError};
use crate::limits::{PART_BYTES, PARTS_AT_ONCE, PARTS_MAX, REQUESTS_AT_ONCE, SMALL_OBJECT_BYTES_MAX};
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectStoreExt, WriteMultipart};
use redoubt_types::{Base, BaseName, Offset};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

/// The name suffixes of a base's manifest and of its RDB.
const MANIFEST: &str = ".base";
const RDB: &str = ".rdb";

/// The objects of bases. An RDB lacks its manifest while its upload runs. A bucket's expiry rule may remove either first.
#[derive(Debug, Default)]
pub(crate) struct BaseObjects {
    pub(crate) manifests: BTreeSet<BaseName>,
    /// The size of each RDB.
    pub(crate) rdbs: BTreeMap<BaseName, u64>,
}

impl BaseObjects {
    fn of(objects: &[(String, u64)]) -> Self {
        let mut found = BaseObjects::default();
        for (name, bytes) in objects {
            found
                .manifests
                .extend(name.strip_suffix(MANIFEST).and_then(base_name));
            found
                .rdbs
                .extend(name.strip_suffix(RDB).and_then(base_name).zip(Some(*bytes)));
        }
        found
    }

    /// Returns the bases that have both objects, oldest first.
    pub(crate) fn complete(&self) -> impl DoubleEndedIterator<Item = BaseName> {
        self.manifests
            .iter()
            .copied()
            .filter(|name| self.rdbs.contains_key(name))
    }

    /// Whether the RDB of `base` is there, and has the right size.
    pub(crate) fn has_rdb(&self, base: &Base) -> bool {
        self.rdbs.get(&base.name) == Some(&base.bytes)
    }
}

impl JournalArchive {
    fn base_path(&self, name: &BaseName, suffix: &str) -> Path {
        let name = format!("{:020}-{:016x}{suffix}", name.at.get(), name.checksum);
        self.bases.clone().join(name)
    }

    /// Lists the objects of the bases at offset `from` and later.
    pub(crate) async fn base_objects(&self, from: Offset) -> Result<BaseObjects, ArchiveError> {
        // Each name begins with its base's offset and is longer, so it sorts after that number.
        let after = Some(from.get()).filter(|at| *at > 0);
        Ok(BaseObjects::of(&self.list(&self.bases, after).await?))
    }

    /// Returns the first usable base after the offset `after`, if the next page has one.
    pub(crate) async fn base_after(&self, after: Offset) -> Result<Option<Base>, ArchiveError> {
        let listed = BaseObjects::of(&self.page(&self.bases, Some(after.get() + 1)).await?.objects);
        self.first_usable(Vec::from_iter(listed.complete()), &listed)
            .await
    }

    /// Returns the newest usable base at or before the offset `until`, among those that `count`.
    pub(crate) async fn newest_base(
        &self,
        until: Offset,
        counts: impl Fn(Offset) -> bool,
    ) -> Result<Option<Base>, ArchiveError> {
        let mut goal = Some(until.get());
        while let Some(until) = goal {
            let page = self.page_with(&self.bases, until).await?;
            let listed = BaseObjects::of(&page.objects);
            let names = listed
                .complete()
                .rev()
                .filter(|it| it.at.get() <= until && counts(it.at));
            if let Some(base) = self.first_usable(Vec::from_iter(names), &listed).await? {
                return Ok(Some(base));
            }
            goal = page
                .first()
                .filter(|_| !page.is_first)
                .and_then(|it| it.min(until).checked_sub(1));
        }
        Ok(None)
    }

    /// Lists the objects of the bases from the last one at or before `at` on. It may add earlier bases.
    pub(crate) async fn base_objects_near(&self, at: Offset) -> Result<BaseObjects, ArchiveError> {
        let mut page = self.page_with(&self.bases, at.get()).await?;
        if !page.is_last {
            page.objects.extend(self.list(&self.bases, page.last()).await?);
        }
        Ok(BaseObjects::of(&page.objects))
    }

    async fn first_usable(
        &self,
        names: Vec<BaseName>,
        listed: &BaseObjects,
    ) -> Result<Option<Base>, ArchiveError> {
        for name in names {
            if let Some(base) = self.usable_base(name, listed).await? {
                return Ok(Some(base));
            }
        }
        Ok(None)
    }

    /// Reads a base's manifest.
    pub(crate) async fn base(&self, name: &BaseName) -> Result<Base, ArchiveError> {
        let path = self.base_path(name, MANIFEST);
        let object = self.read_object(&path, SMALL_OBJECT_BYTES_MAX).await?;
        let base = format::open_base(&object).map_err(|e| format_error(&path, e))?;
        if base.name != *name {
            let error = FormatError::Invalid(format!("it describes another base, {}", base.name));
            return Err(format_error(&path, error));
        }
        Ok(base)
    }

    /// Reads the manifest of a listed base. Returns `None` if the base is visibly damaged. A restore then starts from an earlier one.
    pub(crate) async fn usable_base(
        &self,
        name: BaseName,
        listed: &BaseObjects,
    ) -> Result<Option<Base>, ArchiveError> {
        match self.base(&name).await {
            Ok(base) => Ok(listed.has_rdb(&base).then_some(base)),
            Err(error) if error.is_damage() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Adds the usable bases among `names` to `known`. It reads only the manifests that `known` lacks.
    pub(crate) async fn read_bases(
        &self,
        mut names: Vec<BaseName>,
        listed: &BaseObjects,
        known: &mut BTreeMap<BaseName, Base>,
    ) -> Result<(), ArchiveError> {
        names.retain(|name| !known.contains_key(name));
        for names in names.chunks(REQUESTS_AT_ONCE) {
            let reads = Vec::from_iter(names.iter().map(|name| self.usable_base(*name, listed)));
            let usable = try_join_all(reads).await?.into_iter().flatten();
            known.extend(usable.map(|base| (base.name, base)));
        }
        Ok(())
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
        let mut chunks = self.stream_bytes(self.base_path(name, RDB), from, u64::MAX);
        // Read the first chunk now, to find out whether the RDB exists.
        let first = chunks.try_next().await?;
        Ok(stream::iter(first.map(Ok)).chain(chunks).boxed())
    }

    /// Writes a base: its RDB, then its manifest. It keeps an RDB that is there already, because a store may forbid overwriting.
    ///
    /// # Errors
    /// When `rdb` or the store fails. No manifest is written if `rdb` fails.
    pub(crate) async fn put_base<E: From<ArchiveError>>(
        &self,
        base: &Base,
        rdb: impl Stream<Item = Result<Bytes, E>> + Send,
    ) -> Result<(), E> {
        let listed = self.base_objects(base.at()).await?;
        if !listed.has_rdb(base) {
            self.put_rdb(base, rdb).await?;
        }
        if !listed.manifests.contains(&base.name) || self.base(&base.name).await.is_err() {
            self.put_unless_equal(&self.base_path(&base.name, MANIFEST), &format::seal_base(base))
                .await?;
        }
        Ok(())
    }

    async fn put_rdb<E: From<ArchiveError>>(
        &self,
        base: &Base,
        rdb: impl Stream<Item = Result<Bytes, E>> + Send,
    ) -> Result<(), E> {
        let path = self.base_path(&base.name, RDB);
        let failed = |e| {
            self.store.note_failed_upload(&e);
            store_error(format!("write {path}"))(e)
        };
        let upload = self.store.put_multipart(&path).await.map_err(failed)?;
        let part = usize::try_from(base.bytes / PARTS_MAX).unwrap_or(usize::MAX);
        let mut upload = WriteMultipart::new_with_chunk_size(upload, part.max(PART_BYTES));
        let mut rdb = pin!(rdb);
        while let Some(bytes) = rdb.next().await {
            match bytes {
                Ok(bytes) => {
                    upload.wait_for_capacity(PARTS_AT_ONCE).await.map_err(failed)?;
                    upload.put(bytes);
                }
                Err(e) => {
                    // If the abort fails too, the store's lifecycle rules must remove the uploaded parts.
                    let _abort_result = upload.abort().await;
                    return Err(e);
                }
            }
        }
        upload.finish().await.map_err(failed)?;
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
