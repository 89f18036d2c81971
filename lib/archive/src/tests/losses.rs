//! Tests that a writer notices the objects that its store has lost, and that it needs few requests and no right to delete.

use super::{
    base_at, base_offsets, client, cluster, config, empty, entries, in_time, objects, put, rdb_stream, seed,
    verified, verify_intact,
};
use crate::inspect::Inspector;
use crate::limits::BASE_CHUNK_DEADLINE;
use crate::{Archive, ArchiveConfig, CheckKind, Contents, JournalArchive, serve, write};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use redoubt_env::planted::assert_catches;
use redoubt_env::{Env, Task};
use redoubt_types::{ArchiveCheck, JournalName, Offset, Settings, WallTime};
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

const SOON: Duration = Duration::from_secs(8);

/// A store in memory whose key may not delete.
#[derive(Debug, Default)]
struct Bucket {
    objects: InMemory,
    /// The number of reads, plus the number of listed objects.
    cost: Arc<AtomicUsize>,
    /// A read of this object never ends.
    stalling: OnceLock<Path>,
    has_stalled: Notify,
}

impl std::fmt::Display for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the test's bucket")
    }
}

impl Bucket {
    fn counted(
        &self,
        listed: BoxStream<'static, Result<ObjectMeta>>,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let cost = self.cost.clone();
        listed.inspect(move |_| _ = cost.fetch_add(1, Relaxed)).boxed()
    }

    /// Returns the objects whose paths contain `part`.
    async fn paths(&self, part: &str) -> Vec<Path> {
        let all: Vec<Path> = self
            .objects
            .list(None)
            .map_ok(|it| it.location)
            .try_collect()
            .await
            .unwrap();
        Vec::from_iter(all.into_iter().filter(|path| path.as_ref().contains(part)))
    }

    async fn overwrite(&self, path: &Path, content: impl Into<PutPayload>) {
        self.objects.put(path, content.into()).await.unwrap();
    }

    async fn lose(&self, paths: &[Path]) {
        assert!(!paths.is_empty());
        for path in paths {
            self.objects.delete(path).await.unwrap();
        }
    }
}

#[tonic::async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.objects.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.objects.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.cost.fetch_add(1, Relaxed);
        if self.stalling.get() == Some(location) {
            self.has_stalled.notify_one();
            return std::future::pending().await;
        }
        self.objects.get_opts(location, options).await
    }

    fn delete_stream(&self, _: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let (path, source) = (String::new(), "AccessDenied".into());
        stream::iter([Err(Error::PermissionDenied { path, source })]).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.counted(self.objects.list(prefix))
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.counted(self.objects.list_with_offset(prefix, offset))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, options).await
    }
}

/// A journal with settings and one base, and a bucket for its archive.
struct Setup {
    env: Env,
    tail: Offset,
    base_at: Offset,
    bucket: Arc<Bucket>,
    archive: JournalArchive,
    _dir: tempfile::TempDir,
}

impl Setup {
    /// The base follows the fifth of a dozen objects. The journal begins with the object `first`.
    async fn new(first: usize) -> Setup {
        let (objects, (dir, source)) = (objects(&entries(&seed(100))), empty());
        for object in &objects[first..] {
            put(&source, object.0.start.at, object.clone()).await;
        }
        let (base, rdb) = base_at(&objects[5].0.start);
        source.put_base(&base, rdb_stream(rdb)).await.unwrap();
        let mut settings = Settings::default();
        (settings.revision, settings.is_on) = (3, true);
        source.put_settings(&settings).await.unwrap();
        let bucket = Arc::new(Bucket::default());
        Setup {
            env: serve(&Env::real(), source).await.unwrap(),
            tail: objects[objects.len() - 1].0.end.at,
            base_at: base.at(),
            archive: Archive::in_store(bucket.clone()).journal_archive(cluster(), &JournalName::default()),
            bucket,
            _dir: dir,
        }
    }

    fn start(&self, config: ArchiveConfig) -> Task<Infallible> {
        let place = Archive::in_store(self.bucket.clone());
        self.env
            .spawn(write(self.env.clone(), client(&self.env), place, config))
    }

    async fn wait_until(&self, state: &str, is_reached: impl AsyncFn() -> bool) {
        let reached = async {
            while !is_reached().await {
                self.env.sleep(Duration::from_millis(20)).await;
            }
        };
        let waited = self
            .env
            .timeout(redoubt_env::planted::patience(SOON), reached)
            .await;
        assert!(waited.is_ok(), "{state}: {:?}", verified(&self.archive).await);
    }

    /// Waits until the archive has the base, the settings, and an intact stream up to the tail.
    async fn wait_until_whole(&self, case: &str) {
        self.wait_until(case, async || {
            let found = verified(&self.archive).await;
            let has_settings = self.archive.settings().await.is_ok_and(|it| it.revision == 3);
            found.damage.is_empty() && (found.end, found.bases) == (self.tail, 1) && has_settings
        })
        .await;
    }
}

#[test]
fn catches_a_writer_that_trusts_its_memory() {
    assert_catches(
        "a_writer_uploads_each_kind_of_lost_object_again",
        "archive_trusts_its_memory",
    );
}

#[test]
fn catches_a_writer_that_uploads_its_settings_once() {
    assert_catches(
        "a_writer_uploads_each_kind_of_lost_object_again",
        "lost_settings_stay_lost",
    );
}

#[tokio::test]
async fn a_writer_uploads_each_kind_of_lost_object_again() {
    let setup = Setup::new(5).await;
    let (bucket, _writer) = (&setup.bucket, setup.start(config("a", 60)));
    setup.wait_until_whole("at first").await;
    for part in ["/settings/", ".rdb", ".base", "/pieces/", "/stream/", "/"] {
        bucket.lose(&bucket.paths(part).await).await;
        setup.wait_until_whole(part).await;
    }
    let settings = bucket.paths("/settings/").await;
    bucket.overwrite(&settings[0], "garbage").await;
    setup.wait_until_whole("damaged settings").await;
    for part in ["oldest", "middle", "newest"] {
        let stream = bucket.paths("/stream/").await;
        let first = ["oldest", "middle"]
            .iter()
            .position(|it| *it == part)
            .map_or(stream.len() - 3, |n| 4 * n);
        bucket.lose(&stream[first..first + 3]).await;
        setup.wait_until_whole(part).await;
    }
    assert_eq!(verify_intact(&setup.archive).await.beginning, setup.base_at);
}

/// An archive with a gap stays damaged until the writer has copied a base.
#[tokio::test(start_paused = true)]
async fn a_writer_does_not_wait_for_a_base_that_the_nodes_have_removed() {
    let (nodes, place) = (
        Arc::new(Bucket::default()),
        Archive::in_store(Arc::new(InMemory::new())),
    );
    let archive_in = |place: &Archive| place.journal_archive(cluster(), &JournalName::default());
    let (source, archive) = (archive_in(&Archive::in_store(nodes.clone())), archive_in(&place));
    let objects = objects(&entries(&seed(100)));
    let add_with_base = async |n: usize| {
        let (base, rdb) = base_at(&objects[n].0.start);
        source.put_base(&base, rdb_stream(rdb)).await.unwrap();
        put(&source, base.at(), objects[n].clone()).await;
        base.at()
    };
    add_with_base(5).await;
    let removed = nodes.paths(".rdb").await;
    nodes.stalling.set(removed[0].clone()).unwrap();
    let env = Env::real().with_tokio_clock();
    let env = serve(&env, source.clone()).await.unwrap();
    let _writer = env.spawn(write(env.clone(), client(&env), place, config("a", 3000)));
    in_time(nodes.has_stalled.notified()).await;

    nodes.lose(&removed).await;
    let newer = add_with_base(6).await;
    env.sleep(BASE_CHUNK_DEADLINE / 2).await;
    assert_eq!(base_offsets(&archive).await, [newer]);
}

#[tokio::test]
async fn a_verification_mends_a_hole_before_the_base_and_stores_other_damage() {
    let setup = Setup::new(0).await;
    let writer = setup.start(config("a", 3000));
    setup.wait_until_whole("at first").await;
    drop(writer);
    let stream = setup.bucket.paths("/stream/").await;
    setup.bucket.lose(&stream[1..2]).await;
    let verify_every = Some(Duration::from_millis(200));
    let _writer = setup.start(ArchiveConfig {
        verify_every,
        ..config("a", 3000)
    });
    let last = async || setup.archive.last_check(CheckKind::Verification).await.unwrap();
    setup
        .wait_until("a result", async || last().await.is_some())
        .await;
    assert_eq!(last().await.unwrap().failure, None);
    assert_eq!(verify_intact(&setup.archive).await.beginning, Offset::ZERO);

    setup.bucket.overwrite(&stream[2], "garbage").await;
    let names_object = |check: ArchiveCheck| check.failure.is_some_and(|it| it.contains(stream[2].as_ref()));
    setup
        .wait_until("damage", async || last().await.is_some_and(names_object))
        .await;
}

#[tokio::test]
async fn verify_fails_for_an_archive_that_is_empty_or_lacks_its_base_or_its_users() {
    let setup = Setup::new(5).await;
    let damage = async || verified(&setup.archive).await.damage.concat();
    assert!(damage().await.contains("is empty"));
    let writer = setup.start(config("a", 3000));
    setup.wait_until_whole("at first").await;
    drop(writer);
    setup.bucket.lose(&setup.bucket.paths("/settings/").await).await;
    assert!(
        damage().await.contains("users and parameters"),
        "{}",
        damage().await
    );
    setup.bucket.lose(&setup.bucket.paths("/bases/").await).await;
    assert!(damage().await.contains("has no base"), "{}", damage().await);
}

#[test]
fn catches_a_writer_that_needs_to_delete() {
    assert_catches("a_writer_needs_no_right_to_delete", "archive_needs_to_delete");
}

#[tokio::test]
async fn a_writer_needs_no_right_to_delete() {
    let setup = Setup::new(0).await;
    // A writer that has lost the race for the first object has left a piece.
    let first = objects(&entries(&seed(100))).remove(0);
    put(&setup.archive, Offset::ZERO, first).await;
    let orphan = (Offset::ZERO, Bytes::from_static(b"x"));
    setup.archive.put_piece(Offset::ZERO, 7, orphan).await.unwrap();
    let keep = Some(Duration::from_secs(1));
    let _writer = setup.start(ArchiveConfig {
        keep,
        ..config("a", 3000)
    });
    setup.wait_until_whole("without deletions").await;
}

#[tokio::test]
async fn expired_objects_go_and_the_newest_moment_stays() {
    let (setup, (dir, archive)) = (Setup::new(0).await, empty());
    let config = ArchiveConfig {
        keep: Some(Duration::from_secs(1)),
        ..config("a", 3000)
    };
    let _writer = setup.env.spawn(write(
        setup.env.clone(),
        client(&setup.env),
        super::archive_in(&dir),
        config,
    ));
    let is_pruned = async || {
        let found = verified(&archive).await;
        found.end == setup.tail && found.beginning.advance(3000) > setup.base_at
    };
    setup.wait_until("pruned", is_pruned).await;
    assert!(verify_intact(&archive).await.beginning <= setup.base_at);
    assert_eq!(base_offsets(&archive).await, [setup.base_at]);
}

#[tokio::test]
async fn an_inspection_lists_only_the_objects_since_the_newest_base() {
    let (setup, objects) = (Setup::new(0).await, objects(&entries(&seed(2000))));
    let (archive, count) = (&setup.archive, objects.len());
    for (index, object) in objects.iter().enumerate() {
        put(archive, object.0.start.at, object.clone()).await;
        if index % 10 == count % 10 {
            let (base, rdb) = base_at(&object.0.start);
            archive.put_base(&base, rdb_stream(rdb)).await.unwrap();
        }
    }
    let mut inspector = Inspector::new(archive.clone());
    assert!(inspector.inspect(Offset::ZERO).await.unwrap().is_whole());
    setup.bucket.cost.store(0, Relaxed);
    assert!(inspector.inspect(Offset::ZERO).await.unwrap().is_whole());
    assert!(count > 200);
    assert_eq!(
        setup.bucket.cost.load(Relaxed),
        12,
        "two objects of the base, and ten of the stream"
    );
}

#[tokio::test]
async fn a_restore_ignores_a_damaged_first_object_and_incomplete_bases() {
    let (setup, objects) = (Setup::new(0).await, objects(&entries(&seed(100))));
    for object in &objects[..3] {
        put(&setup.archive, object.0.start.at, object.clone()).await;
        let (base, rdb) = base_at(&object.0.end);
        setup.archive.put_base(&base, rdb_stream(rdb)).await.unwrap();
    }
    let manifests = setup.bucket.paths(".base").await;
    setup.bucket.overwrite(&manifests[0], "garbage").await;
    setup.bucket.lose(&setup.bucket.paths(".rdb").await[2..]).await;
    let oldest = setup.bucket.paths("/stream/").await.remove(0);
    setup.bucket.overwrite(&oldest, "").await;
    let contents = in_time(Contents::list(&setup.archive)).await.unwrap();
    assert_eq!(
        Vec::from_iter(contents.bases.iter().map(|base| base.at())),
        [objects[1].0.end.at]
    );
    assert_eq!(contents.obstacle(&setup.archive).await.unwrap(), None);
}

#[tokio::test]
async fn the_last_stored_result_counts_even_after_a_clock_was_ahead() {
    let (_dir, archive) = empty();
    assert_eq!(archive.last_check(CheckKind::Drill).await.unwrap(), None);
    for (ended, failure) in [(9000, Some("it fails".to_owned())), (5000, None)] {
        let mut check = ArchiveCheck::default();
        (check.ended, check.keys, check.failure) = (WallTime::from_ms(ended), 7, failure);
        archive.put_check(CheckKind::Drill, &check).await.unwrap();
        assert_eq!(archive.last_check(CheckKind::Drill).await.unwrap(), Some(check));
    }
    assert_eq!(archive.last_check(CheckKind::Verification).await.unwrap(), None);
}

#[tokio::test]
async fn an_inspection_notices_an_object_that_is_cut_short_and_its_repair() {
    let (setup, objects) = (Setup::new(0).await, objects(&entries(&seed(100))));
    for object in &objects[..3] {
        put(&setup.archive, object.0.start.at, object.clone()).await;
    }
    let (mut inspector, path) = (
        Inspector::new(setup.archive.clone()),
        setup.bucket.paths("/stream/").await.remove(1),
    );
    let intact = setup
        .bucket
        .objects
        .get(&path)
        .await
        .unwrap()
        .bytes()
        .await
        .unwrap();
    for (bytes, last_restorable) in [
        (intact.clone(), 2),
        (intact.slice(..intact.len() - 100), 0),
        (intact, 2),
    ] {
        setup.bucket.overwrite(&path, bytes).await;
        for _ in 0..2 {
            let found = inspector.inspect(Offset::ZERO).await.unwrap();
            assert_eq!(found.restorable.unwrap().0, objects[last_restorable].0.end.at);
        }
    }
}
