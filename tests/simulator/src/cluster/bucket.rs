//! Simulates the archive's object store. During a fault it is slow, refuses requests, and loses the answers to others.

use super::Shared;
use crate::machine::scheduler::delay;
use crate::machine::{self, process};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use std::fmt;
use std::sync::Arc;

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
    pub(crate) troubles: Arc<Shared<Vec<Trouble>>>,
}

impl Bucket {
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
        self.answer(self.objects.put_opts(location, payload, options))
            .await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.answer(self.objects.put_multipart_opts(location, options))
            .await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.answer(self.objects.get_opts(location, options)).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let bucket = self.clone();
        let deleted = async move {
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
