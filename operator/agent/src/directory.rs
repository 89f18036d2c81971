//! Reads and writes the agent's directory. Only `open` and `run` are async. All other methods block, so call them through
//! [`Directory::run`].
//!
//! ```text
//! LOCK
//! records/NAME.json      {"format": 1, "record": ...}
//! workloads/NAME/        data/, secrets/, server.conf, PROCESS.log, PROCESS.log.1, PROCESS.pid
//! aside/NAME-TIME/       the directory of a removed member
//! trial/                 the files of a check of settings, while it runs
//! ```

use crate::record::Record;
use crate::render::Role;
use redoubt_env::Env;
use redoubt_env::files::{DirLock, Files, RealFiles, if_found, read_through, write_private};
use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use serde_json::{Value, json};
use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The version of the records, and of the layout that they refer to.
const FORMAT: u64 = 1;
/// The size limit for reading a file. It is far larger than any file that the agent writes.
const FILE_BYTES_MAX: usize = 16 << 20;
/// How long a starting agent waits for the directory's lock. A killed agent still holds that lock for a moment.
const LOCK_WAIT: Duration = Duration::from_secs(2);

/// The agent's locked directory. Clones share the lock, so it is held until the last write has ended.
#[derive(Clone)]
pub(crate) struct Directory {
    pub(crate) env: Env,
    root: PathBuf,
    _lock: Arc<dyn DirLock>,
}

impl Directory {
    /// Creates and locks the directory.
    pub(crate) async fn open(env: &Env, root: &str) -> io::Result<Directory> {
        let (env, root) = (env.clone(), PathBuf::from(root));
        blocking(move || {
            for part in ["records", "workloads"] {
                create_private(&**env.files(), &root.join(part))?;
            }
            let _lock = wait_for_lock(&env, || env.files().lock_dir(&root))
                .map_err(failed("lock", &root))?
                .into();
            Ok(Directory { env, root, _lock })
        })
        .await
    }

    /// Runs `work` on another thread. `work` runs to completion even if the caller is cancelled.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let directory = self.clone();
        blocking(move || work(&directory)).await
    }

    pub(crate) fn files(&self) -> &dyn Files {
        &**self.env.files()
    }

    pub(crate) fn workload(&self, name: &str) -> PathBuf {
        self.root.join("workloads").join(name)
    }

    pub(crate) fn log(&self, name: &str, role: Role) -> PathBuf {
        self.workload(name).join(format!("{role}.log"))
    }

    pub(crate) fn pid_file(&self, name: &str, role: Role) -> PathBuf {
        self.workload(name).join(format!("{role}.pid"))
    }

    /// Reads all records. An unreadable record is an error, because skipping it would be unsafe.
    ///
    /// A record holds the highest token that the agent has accepted for a workload. A *token* is a number that orders the actions on that
    /// workload. If the agent skipped the record, it would forget that token, and so could accept an outdated request. The agent would also
    /// wrongly report that a quorum member has no data.
    pub(crate) fn load(&self) -> io::Result<Vec<(String, Record)>> {
        let dir = self.root.join("records");
        // The previous agent may have died after it renamed a record and before it synced the directory.
        self.files().sync_dir(&dir).map_err(failed("sync", &dir))?;
        let mut records = Vec::new();
        for file in self.files().list(&dir).map_err(failed("list", &dir))? {
            if let Some(name) = file.strip_suffix(".json") {
                let path = dir.join(&file);
                let record = read_record(&path).map_err(failed("read", &path))?;
                records.push((name.to_owned(), record));
            }
        }
        Ok(records)
    }

    /// Replaces a record, atomically and durably.
    pub(crate) fn store(&self, name: &str, record: &Record) -> io::Result<()> {
        let dir = self.root.join("records");
        let content = json!({ "format": FORMAT, "record": record });
        write_text(&dir.join(format!("{name}.json")), &format!("{content:#}\n"))?;
        self.files().sync_dir(&dir).map_err(failed("sync", &dir))
    }

    pub(crate) fn create_data(&self, name: &str) -> io::Result<()> {
        create_private(self.files(), &self.workload(name).join("data"))
    }

    pub(crate) fn secrets(&self, name: &str) -> PathBuf {
        self.workload(name).join("secrets")
    }

    pub(crate) fn create_secrets(&self, name: &str) -> io::Result<PathBuf> {
        let dir = self.secrets(name);
        create_private(self.files(), &dir).map(|()| dir)
    }

    /// Creates an empty directory for a check of settings, and returns its path.
    pub(crate) fn create_trial(&self) -> io::Result<PathBuf> {
        let dir = self.root.join("trial");
        if_found(self.files().remove_dir(&dir)).map_err(failed("remove", &dir))?;
        create_private(self.files(), &dir).map(|()| dir)
    }

    /// Whether a quorum member has data. An unreadable directory counts as having data. That is the safe answer, because the operator
    /// bootstraps a new quorum if no member has data.
    pub(crate) fn has_data(&self, name: &str, role: Role) -> bool {
        let (dir, suffix) = match role {
            Role::Node => ("data", ""),
            // Only the WAL counts. An etcd that has lost its data still creates other files before it refuses to start.
            Role::Etcd => ("data/member/wal", ".wal"),
            Role::Replay | Role::Server | Role::Proxy => return false,
        };
        match self.files().list(&self.workload(name).join(dir)) {
            Ok(entries) => entries.iter().any(|entry| entry.ends_with(suffix)),
            Err(error) => error.kind() != ErrorKind::NotFound,
        }
    }

    /// Deletes a workload's directory durably, if it exists.
    pub(crate) fn delete(&self, name: &str) -> io::Result<()> {
        let dir = self.workload(name);
        if_found(self.files().remove_dir(&dir)).map_err(failed("remove", &dir))?;
        self.files().sync_dir(&self.root.join("workloads"))
    }

    /// Moves a workload's directory aside durably, if it exists.
    pub(crate) fn move_aside(&self, name: &str) -> io::Result<()> {
        let (dir, aside) = (self.workload(name), self.root.join("aside"));
        create_private(self.files(), &aside)?;
        let target = aside.join(format!("{name}-{}", self.env.wall()));
        if_found(self.files().rename(&dir, &target)).map_err(failed("move", &dir))?;
        self.files().sync_dir(&aside)?;
        self.files().sync_dir(&self.root.join("workloads"))
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "with one storage thread, a workload's hung disk would delay the others"
)]
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// Prevents any agent from locking `root` until the result is dropped. This function writes nothing. It fails with `WouldBlock` if a
/// running agent already uses `root`.
pub(crate) async fn exclude_agent(env: &Env, root: &Path) -> io::Result<OwnedFd> {
    let (env, path) = (env.clone(), root.join("LOCK"));
    blocking(move || {
        let file = rustix::fs::open(&path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
        wait_for_lock(&env, || Ok(flock(&file, FlockOperation::NonBlockingLockShared)?))?;
        Ok(file)
    })
    .await
}

fn wait_for_lock<T>(env: &Env, try_lock: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let deadline = env.now().plus(LOCK_WAIT);
    while env.now() < deadline {
        match try_lock() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => env.block(LOCK_WAIT / 40),
            result => return result,
        }
    }
    Err(io::Error::new(
        ErrorKind::WouldBlock,
        "another agent uses this directory",
    ))
}

fn read_record(path: &Path) -> io::Result<Record> {
    let mut content: Value = serde_json::from_str(&read_text(path)?)?;
    if content["format"] != FORMAT {
        let found = &content["format"];
        return Err(io::Error::other(format!(
            "it has format {found}, but this version of the agent reads only format {FORMAT}"
        )));
    }
    Ok(serde_json::from_value(content["record"].take())?)
}

fn create_private(files: &dyn Files, dir: &Path) -> io::Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    // `create_dir` makes the new directory durable.
    let durable = created.and_then(|()| files.create_dir(dir));
    durable.map_err(failed("create", dir))
}

pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&read_through(path, FILE_BYTES_MAX)?).into_owned())
}

/// Replaces a file atomically. Only the agent's user can read it.
pub(crate) fn write_text(path: &Path, text: &str) -> io::Result<()> {
    write_private(&RealFiles, path, text.as_bytes()).map_err(failed("write", path))
}

/// Returns a function that prefixes an error with the failed operation and its path.
pub(crate) fn failed(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("can't {verb} {}: {error}", path.display()))
}
