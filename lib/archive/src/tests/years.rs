//! Tests the cost of an archive that has kept ten years: an object for each minute, a base for every tenth object, and 20,000 takeovers.
//! The store makes up each object when it is asked for it. The clock is paused, so no deadline passes while the store computes.

use super::{DEADLINE, base_at, client, cluster, command, config, finish, in_time, read, replid};
use crate::format::{self, Extras};
use crate::write::batch::SpanBuilder;
use crate::{Archive, ArchiveConfig, Contents, Focus, JournalArchive, Place, Span, serve_for, write};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use redoubt_client::TailedEntry;
use redoubt_env::Env;
use redoubt_types::{
    Base, Chain, Db, Epoch, JournalName, Lineage, LineageStep, Offset, Repair, RepairKind, ReplId, Txid,
    WallTime,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

const MINUTES_A_YEAR: u64 = 365 * 24 * 60;
const MINUTES_A_BASE: u64 = 10;
/// The journal is repaired in these minutes.
const REPAIRS: [u64; 2] = [7770, 7790];

fn incr() -> Vec<u8> {
    command(&[b"INCR", b"n"])
}

fn offset(minute: u64) -> Offset {
    Offset::new(minute * 21)
}

fn time(minute: u64) -> WallTime {
    WallTime::from_ms(minute * 60_000)
}

struct Years {
    /// The chain at the start of each minute, and at the end.
    chains: Vec<Chain>,
    lineage: Lineage,
    /// The objects that are not made up.
    others: InMemory,
    requests: Arc<AtomicUsize>,
}

/// The store.
#[derive(Clone)]
struct Bucket(Arc<Years>);

impl Bucket {
    async fn with_years(years: u64) -> (Bucket, Archive, JournalArchive) {
        let bytes = incr();
        let chains = std::iter::successors(Some(Chain::EMPTY), |chain| Some(chain.extend(&bytes)));
        let step = |number: u64| {
            let mut id = [0; 20];
            id[..8].copy_from_slice(&number.to_le_bytes());
            let replid = if number == 2000 * years {
                replid()
            } else {
                ReplId::from_random(id)
            };
            LineageStep {
                replid,
                from: Offset::ZERO,
                epoch: Epoch::new(number),
            }
        };
        let bucket = Bucket(Arc::new(Years {
            chains: Vec::from_iter(chains.take((years * MINUTES_A_YEAR) as usize + 1)),
            lineage: Lineage::from_steps(&Vec::from_iter((0..=2000 * years).map(step))).unwrap(),
            others: InMemory::new(),
            requests: Arc::default(),
        }));
        let place = Archive::in_store(Arc::new(bucket.clone()));
        let archive = || place.journal_archive(cluster(), &JournalName::default());
        archive().put_lineage(&bucket.0.lineage).await.unwrap();
        let archive = archive();
        (bucket, place, archive)
    }

    fn minutes(&self) -> u64 {
        self.0.chains.len() as u64 - 1
    }

    fn take_requests(&self) -> usize {
        self.0.requests.swap(0, Relaxed)
    }

    fn place(&self, minute: u64) -> Place {
        let chain = self.0.chains[minute as usize];
        Place {
            at: offset(minute),
            chain,
            groups: minute,
            db: Db::new(0),
        }
    }

    fn span(&self, minute: u64) -> Bytes {
        let mut builder = SpanBuilder::new(self.place(minute), time(minute));
        let entry = TailedEntry {
            start: offset(minute),
            bytes: incr().into(),
            chain_end: self.place(minute + 1).chain,
            epoch: Epoch::FIRST,
            replid: replid(),
            first_txid: Txid::FIRST,
            groups: 1,
            db: Db::new(0),
            at_group_start: true,
            trimmed: false,
            captured: time(minute + 1),
        };
        builder.push_until(&entry, None).unwrap();
        let (span, entries) = finish(builder);
        let span = Span {
            lineage: self.0.lineage.clone(),
            ..span
        };
        format::seal_span(&span, &Extras::default(), entries)
            .concat()
            .into()
    }

    fn base(&self, minute: u64) -> (Base, Bytes) {
        let (base, rdb) = base_at(&self.place(minute));
        let repaired = REPAIRS.into_iter().rfind(|it| *it <= minute);
        let repair = repaired.map(|it| Repair::by(&base_at(&self.place(it)).0, RepairKind::FromMaster));
        (
            Base {
                captured: time(minute),
                ..base
            }
            .marked(repair),
            rdb,
        )
    }

    fn made_up(&self, path: &Path) -> Option<Bytes> {
        let (folder, name) = path.as_ref().rsplit_once('/')?;
        let minute = name.get(..20)?.parse::<u64>().ok()? / offset(1).get();
        match (folder.rsplit('/').next()?, path.extension()) {
            ("stream", _) => Some(self.span(minute)),
            ("bases", Some("rdb")) => Some(self.base(minute).1),
            ("bases", _) => Some(format::seal_base(&self.base(minute).0).concat().into()),
            _ => None,
        }
    }

    fn list_after(&self, prefix: Option<&Path>, after: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.requests.fetch_add(1, Relaxed);
        let (folder, after) = (prefix.cloned().unwrap_or_default(), after.clone());
        let first = after.filename().and_then(|name| name.parse::<u64>().ok());
        let minutes = first.map_or(0, |at| at / offset(1).get())..self.minutes();
        let (base, rdb) = self.base(0);
        let name = |minute| format!("{:020}", offset(minute).get());
        let names: Box<dyn Iterator<Item = String> + Send> = match folder.filename() {
            Some("stream") => Box::new(minutes.map(name)),
            Some("bases") => {
                let minutes = minutes.filter(|it| *it > 0 && it % MINUTES_A_BASE == 0);
                let both = move |minute| {
                    ["base", "rdb"].map(|it| format!("{}-{:016x}.{it}", name(minute), base.name.checksum))
                };
                Box::new(minutes.flat_map(both))
            }
            _ => return self.0.others.list_with_offset(prefix, &after),
        };
        let paths = names
            .map(move |name| folder.clone().join(name))
            .filter(move |path| *path > after);
        let (requests, size) = (self.0.requests.clone(), rdb.len() as u64);
        let objects = paths.enumerate().map(move |(index, location)| {
            requests.fetch_add(usize::from(index > 0 && index % 1000 == 0), Relaxed);
            Ok(ObjectMeta {
                location,
                last_modified: Default::default(),
                size,
                e_tag: None,
                version: None,
            })
        });
        stream::iter(objects).boxed()
    }
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the test's bucket")
    }
}

impl std::fmt::Display for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self:?}")
    }
}

#[tonic::async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.0.others.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(&self, _: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        panic!("the archive has every base")
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.0.requests.fetch_add(1, Relaxed);
        let Some(object) = self.made_up(location) else {
            return self.0.others.get_opts(location, options).await;
        };
        let only = InMemory::new();
        only.put(location, object.into()).await?;
        only.get_opts(location, options).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.0.others.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_after(prefix, &Path::default())
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        after: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_after(prefix, after)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.0.others.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.0.others.copy_opts(from, to, options).await
    }
}

/// Returns the requests of a restore of the newest moment, those of a writer's start, and the size of an object.
async fn costs(years: u64) -> [usize; 3] {
    let (bucket, place, archive) = Bucket::with_years(years).await;
    bucket.take_requests();
    // `redoubt restore --latest` makes these calls.
    let found = place.overview().await.unwrap();
    assert_eq!(found[0].last.lineage, bucket.0.lineage);
    let contents = Contents::list_for(&archive, Focus::Newest).await.unwrap();
    assert_eq!(contents.base_after_end(&archive).await.unwrap(), None);
    let env = serve_for(&Env::real().with_tokio_clock(), archive, Focus::Newest)
        .await
        .unwrap();
    let reader = client(&env);
    let base = reader.bases().await.unwrap().0.pop().unwrap();
    assert_eq!(base.at(), offset(bucket.minutes() - MINUTES_A_BASE));
    assert!(
        reader
            .read_base(&base, 0, DEADLINE)
            .next()
            .await
            .unwrap()
            .is_some()
    );
    assert_eq!(
        read(&reader, base.at()).await.unwrap(),
        incr().repeat(MINUTES_A_BASE as usize)
    );
    reader.settings(DEADLINE).await.unwrap();
    let restore = bucket.take_requests();

    let config = ArchiveConfig {
        age_max: Duration::from_secs(60),
        ..config("a", 1000)
    };
    let _writer = env.spawn(write(env.clone(), reader, place, config));
    let mut start = 0;
    loop {
        // A paused clock advances only while the writer has nothing to do.
        env.sleep(Duration::from_millis(500)).await;
        match bucket.take_requests() {
            0 if start > 0 => return [restore, start, bucket.span(7).len()],
            more => start += more,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_tenth_year_costs_about_as_much_as_the_first() {
    let (first, tenth) = (in_time(costs(1)).await, in_time(costs(10)).await);
    let names = [
        "requests of a restore of the newest moment",
        "requests of a writer's start",
        "bytes of an object",
    ];
    for (index, name) in names.into_iter().enumerate() {
        let (first, tenth) = (first[index], tenth[index]);
        println!("{name}: {first} after one year, {tenth} after ten");
        // A search takes three more steps among ten times as many names.
        assert!(tenth < 500 && tenth <= first + first / 2, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn any_moment_among_160_000_bases_gets_its_base_and_its_stream() {
    let (bucket, _, archive) = Bucket::with_years(3).await;
    let env = Env::real().with_tokio_clock();
    for (focus, minute, requests_max) in [
        (Focus::Time(time(1_000_005)), 1_000_000, 500),
        (Focus::Transaction(15), 10, 500),
        (Focus::Offset(offset(777_777)), 777_770, 500),
        (Focus::Any, bucket.minutes() - 99_000, 21_000),
    ] {
        let reader = client(&serve_for(&env, archive.clone(), focus).await.unwrap());
        let (bases, _) = reader.bases().await.unwrap();
        for minute in [MINUTES_A_BASE, minute].into_iter().chain(REPAIRS) {
            assert!(bases.contains(&bucket.base(minute).0), "{focus:?}: {minute}");
        }
        let mut tail = reader.tail(offset(minute), false);
        for _ in 0..3 {
            let event = in_time(tail.next()).await.unwrap();
            assert!(matches!(event, redoubt_client::TailEvent::Entry(_)), "{event:?}");
        }
        let requests = bucket.take_requests();
        assert!(requests < requests_max, "{focus:?}: {requests}");
    }
}

#[tokio::test]
async fn a_lost_lineage_is_replaced_by_a_later_one_or_stored_again() {
    let (bucket, place, _) = Bucket::with_years(1).await;
    let fresh = || place.journal_archive(cluster(), &JournalName::default());
    let stored = bucket.0.others.list(None).next().await.unwrap().unwrap().location;
    bucket.0.others.put(&stored, "garbage".into()).await.unwrap();
    assert!(fresh().span(Offset::ZERO).await.unwrap_err().is_damage());
    fresh().restore_lineage(&bucket.0.lineage).await.unwrap();
    fresh().check_lineage(Offset::ZERO).await.unwrap();

    let mut later = bucket.0.lineage.clone();
    for number in 100..120 {
        let step = LineageStep {
            replid: ReplId::from_random([number; 20]),
            from: Offset::ZERO,
            epoch: None,
        };
        later.push(step, Offset::ZERO).unwrap();
    }
    fresh().put_lineage(&later).await.unwrap();
    bucket.0.others.delete(&stored).await.unwrap();
    assert_eq!(
        fresh().span(Offset::ZERO).await.unwrap().lineage,
        bucket.0.lineage
    );
}
