//! Provides the async interface to the bases on this node's disk. A *base* is an RDB file with the whole dataset at one offset. Worker
//! threads run the blocking file operations, one at a time.

use super::directory::{BaseDirectory, BaseSpaceReport, PartialBase, PutError, ReadBaseError};
use crate::workers::RecurringJob;
use bytes::Bytes;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_types::{Base, BaseName, BootTime};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// A base stays for this long after its capture, and after its last read. A reader may have chosen it.
pub(crate) const BASE_IN_USE_FOR: Duration = Duration::from_secs(60);

type Job = Box<dyn FnOnce(&mut BaseDirectory) + Send>;

/// The bases of one node. Cheap to clone.
#[derive(Clone)]
pub struct BaseStore {
    jobs: mpsc::Sender<Job>,
    worker: RecurringJob,
    held: watch::Sender<Vec<Base>>,
    env: Env,
    /// When each base was last read.
    last_reads: Arc<Mutex<BTreeMap<BaseName, BootTime>>>,
}

/// A base that this node is receiving.
pub struct Incoming {
    store: BaseStore,
    part: PartialBase,
}

fn worker_ended_error() -> io::Error {
    io::Error::other("this node's thread that stores the bases has stopped: restart the node")
}

impl BaseStore {
    /// Opens the bases under the data directory `dir`. Blocks.
    ///
    /// # Errors
    /// When the directory can't be read or cleaned, or no thread can be started.
    pub fn open(env: &Env, dir: &Path) -> io::Result<Self> {
        let mut directory = BaseDirectory::open(env.files().clone(), dir)?;
        let held = watch::Sender::new(directory.held());
        let (jobs, inbox) = mpsc::channel::<Job>();
        let worker = RecurringJob::new(env);
        worker.assign(move || {
            inbox.try_iter().for_each(|job| job(&mut directory));
            None
        })?;
        Ok(BaseStore {
            jobs,
            worker,
            held,
            env: env.clone(),
            last_reads: Arc::default(),
        })
    }

    /// Returns the complete bases under the data directory `dir`, and changes nothing. Blocks.
    ///
    /// # Errors
    /// When they can't be read.
    pub fn peek(env: &Env, dir: &Path) -> io::Result<Vec<Base>> {
        BaseDirectory::peek(env.files().clone(), dir)
    }

    /// Removes the incomplete bases under `dir`, to free disk space for a node that otherwise can't start. Blocks.
    ///
    /// # Errors
    /// When they can't be removed.
    pub fn clear(env: &Env, dir: &Path) -> io::Result<()> {
        BaseDirectory::remove_incomplete(&**env.files(), dir)
    }

    async fn run_job<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut BaseDirectory) -> T + Send + 'static,
    ) -> io::Result<T> {
        let (result_sender, result_receiver) = oneshot::channel();
        let held = self.held.clone();
        let job = Box::new(move |directory: &mut BaseDirectory| {
            let done = job(directory);
            let now = directory.held();
            held.send_if_modified(|held| std::mem::replace(held, now) != *held);
            // The caller may have stopped waiting.
            drop(result_sender.send(done));
        });
        self.jobs.send(job).map_err(|_| worker_ended_error())?;
        self.worker.wake();
        result_receiver.await.map_err(|_| worker_ended_error())
    }

    /// Runs a job that writes to the base `name`.
    async fn run_put_job<T: Send + 'static>(
        &self,
        name: BaseName,
        job: impl FnOnce(&mut BaseDirectory) -> Result<T, PutError> + Send + 'static,
    ) -> Result<T, PutError> {
        let done = self.run_job(job).await;
        done.map_err(|source| PutError::Io { name, source })?
    }

    /// Subscribes to the list of complete bases, oldest first.
    pub fn held(&self) -> watch::Receiver<Vec<Base>> {
        self.held.subscribe()
    }

    /// Whether a complete base with exactly this manifest is held.
    pub fn holds(&self, base: &Base) -> bool {
        self.held.borrow().contains(base)
    }

    /// Starts or resumes receiving a base. Returns `None` if this node already holds the base.
    ///
    /// # Errors
    /// When another transfer of the base is running, this node holds a base with the same name but a different manifest, or the base's file
    /// can't be allocated.
    pub async fn begin(&self, base: Base) -> Result<Option<Incoming>, PutError> {
        let begun = self.run_put_job(base.name, move |directory| directory.begin(&base));
        let store = self.clone();
        Ok(begun.await?.map(|part| Incoming { store, part }))
    }

    /// Reads a base from byte `from` to the end of the chunk that contains this byte. The result is empty if `from` is at or past the
    /// base's end.
    ///
    /// # Errors
    /// When the base is not held, is damaged or can't be opened.
    pub async fn read(&self, name: BaseName, from: u64) -> Result<Bytes, ReadBaseError> {
        let read = self.run_job(move |directory| directory.read(name, from)).await;
        let bytes = read.map_err(|source| ReadBaseError::Io { name, source })??;
        lock(&self.last_reads).insert(name, self.env.now());
        Ok(bytes)
    }

    /// Returns the bases that were read a short time ago. Their readers may ask for more.
    pub(crate) fn being_read(&self) -> Vec<BaseName> {
        let (now, mut last_reads) = (self.env.now(), lock(&self.last_reads));
        last_reads.retain(|_, at| now.since(*at) < BASE_IN_USE_FOR);
        last_reads.keys().copied().collect()
    }

    /// Lists the chunks that were found damaged. Each item is the name of a base and the offset at which the chunk begins.
    ///
    /// # Errors
    /// When the worker has ended.
    pub async fn damage(&self) -> io::Result<Vec<(BaseName, u64)>> {
        self.run_job(|directory| directory.damage()).await
    }

    /// Replaces the damaged chunk at `at` with `chunk`.
    ///
    /// # Errors
    /// When `chunk` doesn't have the recorded checksum, or can't be written.
    pub async fn mend(&self, name: BaseName, at: u64, chunk: Bytes) -> Result<(), PutError> {
        self.run_put_job(name, move |directory| directory.repair_chunk(name, at, &chunk))
            .await
    }

    /// Removes all bases that `keep` rejects, complete or not, and returns their names.
    ///
    /// # Errors
    /// When their files can't be removed.
    pub async fn retain(
        &self,
        keep: impl Fn(BaseName) -> bool + Send + 'static,
    ) -> io::Result<Vec<BaseName>> {
        self.run_job(move |directory| directory.retain(keep)).await?
    }

    /// Removes the files of abandoned transfers after a while, or at once if the log lacks space. Call this once a second.
    ///
    /// The call also sets a limit: from now on, a new base is accepted only if it leaves `min_free_bytes` bytes free.
    ///
    /// # Errors
    /// When files can't be removed.
    pub(crate) async fn tidy(
        &self,
        min_free_bytes: u64,
        log_lacks_space: bool,
    ) -> io::Result<BaseSpaceReport> {
        self.run_job(move |directory| directory.remove_abandoned(min_free_bytes, log_lacks_space))
            .await?
    }

    /// Returns the total size of the complete bases.
    ///
    /// # Errors
    /// When the worker has ended.
    pub async fn bytes(&self) -> io::Result<u64> {
        self.run_job(|directory| directory.bytes()).await
    }
}

impl Incoming {
    /// The number of bytes that were received and need not be sent again.
    pub fn came(&self) -> u64 {
        self.part.received_bytes()
    }

    /// Appends the next bytes of the base. If this write synced the file, the result also contains the number of bytes that are now
    /// durable.
    ///
    /// # Errors
    /// When the bytes exceed the base's size or can't be written. The caller must then begin the transfer again.
    pub async fn write(self, bytes: Bytes) -> Result<(Self, Option<u64>), PutError> {
        let Incoming { store, mut part } = self;
        let name = part.base.name;
        let job = move |directory: &mut BaseDirectory| match part.write(&bytes) {
            Ok(synced) => Ok((part, synced)),
            Err(e) => Err(directory.record_failure(&part.base, e)),
        };
        let (part, synced) = store.run_put_job(name, job).await?;
        let durable = synced.then(|| part.stored_bytes());
        Ok((Incoming { store, part }, durable))
    }

    /// Whether all bytes were received.
    pub fn is_whole(&self) -> bool {
        self.part.is_whole()
    }

    /// Ends the transfer. From now on the base is held.
    ///
    /// # Errors
    /// When the data doesn't match the manifest, or can't be stored.
    pub async fn finish(self) -> Result<(), PutError> {
        let Incoming { store, part } = self;
        store
            .run_put_job(part.base.name, move |directory| directory.finish(part))
            .await
    }
}
