//! Simulates the archive's object store. During a fault it is slow, refuses requests, and loses the answers to others. A fault
//! may also remove objects. In half of the seeds, the archiver may not delete.

use super::Shared;
use crate::machine::random::{self, Random};
use crate::machine::scheduler::delay;
use crate::machine::{self, process};
use crate::simulation::fail;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UploadPart,
};
use std::fmt;
use std::sync::Arc;

pub(crate) const LOSES_OBJECTS: &str = "the object store loses objects";

/// A fault of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trouble {
    pub(crate) delay_millis_max: u64,
    /// One of this many requests fails.
    pub(crate) fails_one_in: usize,
}

/// Clones share the objects and the faults.
#[derive(Clone, Default)]
pub(crate) struct Bucket {
    objects: Arc<InMemory>,
    /// The first deletion decides this.
    pub(crate) may_delete: Arc<Shared<Option<bool>>>,
    pub(crate) troubles: Arc<Shared<Vec<Trouble>>>,
}

impl Bucket {
    /// Removes some objects of each folder in a random group of folders.
    pub(crate) async fn lose_objects(&self, random: &mut Random) {
        let listed = self.objects.list(None).map_ok(|object| object.location);
        let mut paths: Vec<Path> = listed.try_collect().await.unwrap_or_default();
        let part = random.pick(&[
            "/",
            "/",
            "/stream/",
            "/stream/",
            "/bases/",
            ".rdb",
            "/settings/",
            "/pieces/",
        ]);
        paths.retain(|path| path.as_ref().contains(part));
        let (pattern, percent) = (
            random.pick(&["oldest", "newest", "any"]),
            random.pick(&[10, 50, 90, 100]),
        );
        tracing::info!(
            "the object store loses {percent} % of its objects with {part} in their names: {pattern}"
        );
        let folder = |path: &Path| {
            path.as_ref()
                .rsplit_once('/')
                .map(|(folder, _)| folder.to_owned())
        };
        for objects in paths.chunk_by(|a, b| folder(a) == folder(b)) {
            let count = (objects.len() * percent).div_ceil(100);
            for (index, path) in objects.iter().enumerate() {
                let is_lost = match pattern {
                    "oldest" => index < count,
                    "newest" => index + count >= objects.len(),
                    _ => random.below(100) < percent,
                };
                if is_lost {
                    machine::count(LOSES_OBJECTS);
                    drop(self.objects.delete(path).await);
                }
            }
        }
    }

    async fn answer<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        let Some(trouble) = self.troubles.get().pop() else {
            return request.await;
        };
        let (pause, fails, has_effect) = process::draw("object store", |random| {
            (
                random.millis(1..=trouble.delay_millis_max),
                random.one_in(trouble.fails_one_in),
                random.one_in(2),
            )
        });
        delay(pause).await;
        if !fails {
            return request.await;
        }
        if has_effect {
            machine::count("the object store loses an answer");
            drop(request.await);
        }
        Err(Error::Generic {
            store: "simulated",
            source: "503 Service Unavailable".into(),
        })
    }
}

#[async_trait::async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        if options.mode == PutMode::Overwrite && location.as_ref().contains("/stream/") {
            fail("an archiver may overwrite the stream, although the store has conditional writes");
        }
        self.answer(self.objects.put_opts(location, payload, options))
            .await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let upload = self
            .answer(self.objects.put_multipart_opts(location, options))
            .await?;
        Ok(Box::new(Upload(self.clone(), upload)))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.answer(self.objects.get_opts(location, options)).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let bucket = self.clone();
        let deleted = async move {
            if !*bucket
                .may_delete
                .lock()
                .get_or_insert_with(|| random::sequence("the right to delete").one_in(2))
            {
                let (path, source) = (String::new(), "AccessDenied".into());
                return Err(Error::PermissionDenied { path, source });
            }
            bucket
                .answer(bucket.objects.delete_stream(locations).try_collect::<Vec<_>>())
                .await
        };
        stream::once(deleted)
            .map_ok(|all| stream::iter(all).map(Ok))
            .try_flatten()
            .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (bucket, prefix) = (self.clone(), prefix.cloned());
        let listed = async move {
            bucket
                .answer(async { Ok(bucket.objects.list(prefix.as_ref())) })
                .await
        };
        stream::once(listed).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.answer(self.objects.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.answer(self.objects.copy_opts(from, to, options)).await
    }
}

/// An upload in parts. Each of its requests can fail too.
#[derive(Debug)]
struct Upload(Bucket, Box<dyn MultipartUpload>);

#[async_trait::async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let (bucket, part) = (self.0.clone(), self.1.put_part(data));
        Box::pin(async move { bucket.answer(part).await })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.0.answer(self.1.complete()).await
    }

    async fn abort(&mut self) -> Result<()> {
        self.0.answer(self.1.abort()).await
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the simulated store")
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
