//! Runs a scratch server: a temporary stock server that is fed the journal up to one offset and then writes its RDB.
//!
//! The server listens only on a socket in its own directory, which only this process's user may enter.

mod ahead;
mod configuration;
mod content;
mod digests;
mod directory;
mod files;
mod fingerprint;
mod loaded;
mod loader;
pub(crate) mod memory;
mod start;

pub(crate) use content::{RdbContent, difference, uncompared_warning};
pub(crate) use digests::difference_by_server;
pub(crate) use directory::WorkDir;
pub(crate) use files::{differing_keys, set_stream_db};
pub(crate) use fingerprint::Fingerprint;
pub(crate) use loaded::LoadedRdb;
pub(crate) use loader::{Loader, MEND_KEY, RefusedKey, check_loads};
pub(crate) use start::{BadBase, NO_START, earlier_starts, examine_base};

use crate::config::{
    SCRATCH_FREE_BYTES_MIN, SCRATCH_POLL_EVERY, SCRATCH_SAVE_DEADLINE, SCRATCH_START_DEADLINE, ScratchConfig,
};
use crate::error::Error;
use crate::feed::{FailedCommands, Feed, Progress};
use crate::server::{ServerConnection, ServerError};
use crate::source::{HistoryError, StreamPosition};
use configuration::MasterConfiguration;
use content::ContentError;
use redoubt_client::{Client, Description};
use redoubt_env::files::{RealFiles, read_small, write_private};
use redoubt_env::net::UNIX;
use redoubt_env::{Child, Env, planted};
use redoubt_rdb::Summary;
use redoubt_resp::compatibility::ServerCapabilities;
use redoubt_resp::configuration::Lines;
use redoubt_resp::info::ServerInfo;
use redoubt_types::{Base, Offset, ReplId};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

/// The server's RDB, in its directory.
const RDB: &str = "dump.rdb";
/// The server's socket, in its directory.
const SOCKET: &str = "socket";
/// The server's configuration file, in its directory.
const LINES: &str = "server.conf";
/// The server's log, in its directory.
const LOG: &str = "server.log";
/// The words with which a server's log refuses an RDB.
const RDB_ERROR: &str = "error in RDB";
/// The number of databases to configure if the master's number of databases is unknown. The value is high, because a SELECT of a missing
/// database would fail silently in the stream (H17).
const DATABASES: u64 = 1024;

/// Why a scratch server failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScratchError {
    #[error("can't create the scratch server's directory in {dir}: {source}")]
    Directory { dir: PathBuf, source: io::Error },
    #[error("the disk of {0} is full")]
    Full(PathBuf),
    #[error("{program} can't be started: {source}")]
    Start { program: PathBuf, source: io::Error },
    #[error("{program} exited right after its start{}", log_suffix(.log))]
    Ended { program: PathBuf, log: String },
    #[error("can't send the journal to the scratch server: {0}")]
    Listen(#[from] Error),
    #[error("{0}")]
    Server(#[from] ServerError),
    #[error("it was killed, because it used up the memory of its host or container")]
    OutOfMemory,
    #[error("the scratch server is incompatible with this journal: {0}; see --redis-server")]
    Unfit(String),
    #[error("the scratch server lacks a module, a database or the new name of a renamed command for {0}")]
    Lacks(String),
    #[error("{0}")]
    Failed(Box<FailedCommands>),
    #[error("the base at offset {0} does not load, because {1}, and no earlier base leads to it")]
    BadBase(Offset, Box<RefusedKey>),
    /// A command has failed, and the user has not consented to skip it.
    #[error("{0}")]
    Unskipped(String),
    #[error("{0}")]
    History(#[from] HistoryError),
    #[error("can't send the master's uncommitted writes to the scratch server: {0}")]
    Ahead(io::Error),
    #[error("{0}")]
    Content(#[from] ContentError),
    #[error("the scratch server's RDB does not match the stream that it received: {0}")]
    Rdb(String),
}

impl ScratchError {
    /// Whether another host could succeed with the same journal.
    pub(crate) fn is_about_this_host(&self) -> bool {
        use ScratchError::{Directory, Ended, Full, Listen, OutOfMemory, Server, Start, Unfit};
        matches!(
            self,
            Directory { .. }
                | Full(_)
                | Start { .. }
                | Ended { .. }
                | Listen(_)
                | OutOfMemory
                | Server(ServerError::Call(_))
                | Unfit(_)
        )
    }
}

fn log_suffix(log: &str) -> String {
    if log.is_empty() {
        String::new()
    } else {
        format!(": {log}")
    }
}

/// Returns the version and capabilities of the server that last wrote `journal`.
pub(crate) fn writer_of(journal: &Description) -> Option<ServerCapabilities> {
    ServerCapabilities::parse(&journal.writer.session.as_ref()?.server)
}

/// The version and modules of the scratch server's program.
pub(crate) struct ServerProgram {
    pub(crate) identity: ServerInfo,
    modules: Vec<(String, u64)>,
    pub(crate) rdb_version: u32,
}

impl ServerProgram {
    /// Starts a scratch server briefly, to ask for its version and modules.
    ///
    /// # Errors
    /// When the program can't be used to make bases.
    pub(crate) async fn probe(env: &Env, config: &ScratchConfig) -> Result<Self, ScratchError> {
        let unusable = |source| ScratchError::Start {
            program: config.server.clone(),
            source,
        };
        let asked = env
            .timeout(
                SCRATCH_START_DEADLINE,
                check_is_server(Command::new(&config.server)),
            )
            .await;
        asked.map_err(io::Error::other).flatten().map_err(unusable)?;
        let (_scratch, program) = Scratch::launch(env, config, DATABASES, &Lines::default()).await?;
        Ok(program)
    }

    /// Checks that this program can make a base of `journal`.
    pub(crate) fn check_fits(&self, journal: &Description) -> Result<(), ScratchError> {
        let Some(writer) = writer_of(journal) else {
            return Ok(());
        };
        let databases = writer.databases().unwrap_or_default();
        let scratch_server = ServerCapabilities::new(&self.identity, databases, self.modules.clone());
        scratch_server
            .passes_over(&writer)
            .map_or(Ok(()), |why| Err(ScratchError::Unfit(why)))
    }

    /// Returns a module of this program that the last master lacks, or has in an older version (H24).
    pub(crate) fn newer_module(&self, journal: &Description) -> Option<String> {
        let writer = writer_of(journal)?;
        ServerCapabilities::new(
            &self.identity,
            writer.databases().unwrap_or_default(),
            self.modules.clone(),
        )
        .newer_module(&writer)
    }

    /// Returns the name of the last master's server, if that server may be unable to load this program's bases (H24).
    pub(crate) fn outdates(&self, journal: &Description) -> Option<String> {
        // An adopted server has made the first base, before it serves the journal.
        let master =
            writer_of(journal).or_else(|| ServerCapabilities::parse(&journal.base.as_ref()?.server))?;
        let is_outdated = master.may_refuse_rdb_of(&self.identity, self.rdb_version);
        (is_outdated && !planted::on("h24_newer_replay_compacts")).then(|| master.name())
    }
}

/// Runs `work` on another thread, so that a directory that hangs does not stop the replicas' links. The wait has a limit, so that the
/// compaction fails and another replay gets the turn.
async fn in_directory<T: Send + 'static>(
    env: &Env,
    config: &ScratchConfig,
    work: impl FnOnce(&Env, &Path) -> io::Result<T> + Send + 'static,
) -> Result<T, ScratchError> {
    let done = env
        .timeout(SCRATCH_START_DEADLINE, env.on_file_thread(&config.dir, work))
        .await;
    let dir = config.dir.clone();
    done.map_err(io::Error::other)
        .flatten()
        .map_err(|source| ScratchError::Directory { dir, source })
}

/// Checks that the disk of the scratch servers is not full. The size of the next RDB is unknown.
pub(crate) async fn check_space(env: &Env, config: &ScratchConfig) -> Result<(), ScratchError> {
    match in_directory(env, config, |env, dir| Ok(env.files().volume(dir).ok())).await? {
        // Some file systems report no size at all.
        Some(volume) if volume.total > 0 && volume.free < SCRATCH_FREE_BYTES_MIN => {
            Err(ScratchError::Full(config.dir.clone()))
        }
        _ => Ok(()),
    }
}

/// Returns the state of the scratch servers' files.
pub(crate) async fn read_fingerprint(env: &Env, config: &ScratchConfig) -> Result<Fingerprint, ScratchError> {
    let owned = config.clone();
    in_directory(env, config, move |_, _| Ok(Fingerprint::of(&owned))).await
}

/// Removes the servers and directories that a killed process has left.
pub(crate) async fn clear_directory(env: &Env, config: &ScratchConfig) {
    let cleared = in_directory(env, config, |env, dir| {
        directory::remove_orphans(env, dir);
        Ok(())
    });
    // The next use of the directory reports a failure.
    drop(cleared.await);
}

/// Creates a new directory for a scratch server, or for a live server's RDB.
pub(crate) async fn work_dir(env: &Env, config: &ScratchConfig) -> Result<WorkDir, ScratchError> {
    in_directory(env, config, WorkDir::create).await
}

/// A scratch server's process. Dropping it kills the server and removes the directory.
struct Process {
    /// This field comes before `dir`, so that a drop kills the server first. There is no need to wait: the file system frees the server's
    /// open files when it exits.
    child: Child,
    dir: WorkDir,
    config: ScratchConfig,
}

impl Process {
    async fn spawn(
        env: &Env,
        config: &ScratchConfig,
        databases: u64,
        renames: &Lines,
        (rdb, arguments): (Option<&Path>, &[&str]),
    ) -> Result<Self, ScratchError> {
        // Every user of the host could read a new name among the arguments.
        let file = (!renames.is_empty()).then_some(LINES);
        let (rdb, lines) = (rdb.map(Path::to_owned), renames.to_string());
        let prepared = in_directory(env, config, move |env, parent| {
            let dir = WorkDir::create(env, parent)?;
            let linked = rdb.map_or(Ok(()), |rdb| std::fs::hard_link(rdb, dir.path.join(RDB)));
            let write = |file: &str| write_private(&RealFiles, &dir.path.join(file), lines.as_bytes());
            let written = linked.and_then(|()| file.map_or(Ok(()), write));
            Ok((dir, written))
        });
        let (dir, written) = prepared.await?;
        let mut command = command(config, &dir.path, file, databases);
        command.args(arguments);
        let started = written.and_then(|()| Child::start(command));
        let child = started.map_err(|source| ScratchError::Start {
            program: config.server.clone(),
            source,
        })?;
        // Otherwise the kernel would kill the largest process, which is usually a cell's server.
        child.prefer_for_oom_kill();
        let config = config.clone();
        Ok(Process { child, dir, config })
    }

    async fn wait_for_connection(
        &mut self,
        config: &ScratchConfig,
    ) -> Result<ServerConnection, ScratchError> {
        let env = self.dir.env.clone();
        let until = env.now().plus(SCRATCH_START_DEADLINE);
        // Use the path through /proc, because a socket's path is limited to 107 bytes.
        let pid = self.child.pid();
        let address = format!("{UNIX}/proc/{pid}/cwd/{SOCKET}");
        loop {
            if self.child.has_ended() {
                let log = last_line(&env, &self.dir.path.join(LOG)).await;
                let program = config.server.clone();
                return Err(ScratchError::Ended { program, log });
            }
            match ServerConnection::connect(&env, &address).await {
                Ok(server) => return Ok(server),
                Err(e) if until.since(env.now()).is_zero() => return Err(e.into()),
                Err(_) => env.sleep(SCRATCH_POLL_EVERY).await,
            }
        }
    }
}

/// The treatment of a command that fails on a scratch server, although that server has the command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnFailure {
    Refuse,
    Skip,
}

/// Describes the dataset of a scratch server.
pub(crate) struct Saved {
    /// The commands whose effects it lacks.
    pub(crate) failed: Option<FailedCommands>,
    /// The replid under which the server was fed.
    pub(crate) replid: ReplId,
    pub(crate) position: StreamPosition,
    /// The number of keys, as the server counts them.
    keys: u64,
    /// How long the server needed to load the base and to save, without the stream between them.
    pub(crate) dataset_time: Duration,
}

/// A running scratch server, and a connection to it.
pub(crate) struct Scratch {
    process: Process,
    pub(crate) server: ServerConnection,
    /// Keeps the server's link up.
    feed: Option<Feed>,
}

impl Scratch {
    fn new(process: Process, server: ServerConnection) -> Self {
        Scratch {
            process,
            server,
            feed: None,
        }
    }

    /// Starts an empty server and waits until it replies. Checks that it would execute the stream of `journal` as the master did (H17).
    ///
    /// # Errors
    /// When the server can't start or is unfit for the journal. No files are left behind.
    pub(crate) async fn start(
        env: &Env,
        config: &ScratchConfig,
        client: &Client,
        journal: &Description,
    ) -> Result<(Self, ServerProgram), ScratchError> {
        let master = MasterConfiguration::read(client).await;
        let databases = writer_of(journal).and_then(|writer| writer.databases());
        let databases = databases.unwrap_or(DATABASES.max(master.lines.databases()));
        let (mut scratch, program) = Self::launch(env, config, databases, &Lines::default()).await?;
        program.check_fits(journal)?;
        let renames = master.renames(&mut scratch.server).await?;
        if !renames.is_empty() {
            (scratch, _) = Self::launch(env, config, databases, &renames).await?;
        }
        master.set_parameters(&mut scratch.server).await?;
        Ok((scratch, program))
    }

    /// Starts an empty server, and waits until it replies.
    async fn launch(
        env: &Env,
        config: &ScratchConfig,
        databases: u64,
        renames: &Lines,
    ) -> Result<(Self, ServerProgram), ScratchError> {
        let mut process = Process::spawn(env, config, databases, renames, (None, &[])).await?;
        let mut server = process.wait_for_connection(config).await?;
        let (identity, modules) = server.identity().await?;
        let program = ServerProgram {
            identity,
            modules,
            rdb_version: server.rdb_version().await?,
        };
        Ok((Scratch::new(process, server), program))
    }

    /// Starts a server from the file `rdb`, or else empty, and waits until it has loaded. The file must be below the directory of `config`.
    ///
    /// # Errors
    /// When the server can't start, or refuses the file.
    pub(crate) async fn load(
        env: &Env,
        config: &ScratchConfig,
        rdb: Option<&Path>,
    ) -> Result<Self, ScratchError> {
        Self::load_with(env, config, rdb, &[]).await
    }

    async fn load_with(
        env: &Env,
        config: &ScratchConfig,
        rdb: Option<&Path>,
        arguments: &[&str],
    ) -> Result<Self, ScratchError> {
        let mut process = Process::spawn(env, config, DATABASES, &Lines::default(), (rdb, arguments)).await?;
        let until = env.now().plus(SCRATCH_SAVE_DEADLINE);
        loop {
            let mut server = process.wait_for_connection(config).await?;
            match server.identity().await {
                Ok((identity, _)) if !identity.loading => return Ok(Scratch::new(process, server)),
                _ if until.since(env.now()).is_zero() => {
                    let why = format!("the server has not loaded its RDB within {SCRATCH_SAVE_DEADLINE:?}");
                    return Err(ServerError::Unexpected(why).into());
                }
                // The server is loading, or is exiting. The next round reports an exit with the server's reason.
                _ => env.sleep(SCRATCH_POLL_EVERY).await,
            }
        }
    }

    /// Feeds `base` and the stream up to `goal` to the server. If the server ends because `base` does not load, a new server takes its place.
    ///
    /// # Errors
    /// When feeding fails, or the server lacks a command. With [`OnFailure::Refuse`], also when a command fails.
    pub(crate) async fn feed(
        &mut self,
        client: &Client,
        (base, goal): (Option<Base>, Offset),
        on_failure: OnFailure,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<Saved, ScratchError> {
        let fed = self.feed_from(client, (base.clone(), goal), None, on_failure, progress);
        match (fed.await, base) {
            (Err(error @ ScratchError::Server(_)), Some(base)) => {
                Box::pin(self.feed_again(error, client, (base, goal), on_failure, progress)).await
            }
            (fed, _) => fed,
        }
    }

    /// Feeds this server. It gets the `file` of the given size in place of the base's RDB.
    async fn feed_from(
        &mut self,
        client: &Client,
        (base, goal): (Option<Base>, Offset),
        file: Option<(PathBuf, u64)>,
        on_failure: OnFailure,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<Saved, ScratchError> {
        let env = self.process.dir.env.clone();
        let password = Feed::new_password(&env);
        self.server.set_master_password(&password).await?;
        let feed = Feed::listen(&env, client.clone(), "127.0.0.1", Some(password), base, goal).await?;
        feed.replace_rdb(file);
        let (feed, began, mut loaded_at) = (self.feed.insert(feed), env.now(), None);
        let mut report = |Progress { fed, goal }| {
            loaded_at.get_or_insert_with(|| env.now());
            progress(format!("the scratch server has applied {fed} of {goal} bytes"))
        };
        let (replid, failed) = feed.drive_to_goal(&mut self.server, &mut report).await?;
        if let Some(command) = failed.as_ref().and_then(FailedCommands::lacking) {
            return Err(ScratchError::Lacks(command.to_string()));
        }
        match failed {
            Some(failed) if on_failure == OnFailure::Refuse => Err(ScratchError::Failed(failed.into())),
            failed => Ok(Saved {
                failed,
                replid,
                position: feed.take_position()?,
                keys: self.server.keys().await?,
                dataset_time: loaded_at.unwrap_or(env.now()).since(began),
            }),
        }
    }

    /// Works like [`Scratch::feed`], and then makes the server write its RDB.
    pub(crate) async fn save_at(
        &mut self,
        client: &Client,
        span: (Option<Base>, Offset),
        on_failure: OnFailure,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<Saved, ScratchError> {
        let env = self.process.dir.env.clone();
        let kills = memory::kills(&env);
        let saving = async {
            let mut saved = self.feed(client, span, on_failure, progress).await?;
            progress("the scratch server is writing its RDB".to_owned());
            let began = env.now();
            // Save while the server is still a replica. A master without replicas omits the stream's selected database from its RDB (H19).
            self.server.save(SCRATCH_SAVE_DEADLINE).await?;
            self.feed = None;
            saved.dataset_time += env.now().since(began);
            Ok(saved)
        };
        match saving.await {
            Err(ScratchError::Server(ServerError::Call(_)) | ScratchError::Listen(_))
                if memory::kills(&env) > kills =>
            {
                Err(ScratchError::OutOfMemory)
            }
            saved => saved,
        }
    }

    /// Ends the server, and reads its RDB. The RDB must match the result of [`Scratch::save_at`].
    pub(crate) async fn finish(
        &mut self,
        saved: &Saved,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<RdbContent, ScratchError> {
        progress("checking the scratch server's RDB".to_owned());
        let read = content::read(&self.process.dir.env, self.rdb());
        let mut content = tokio::join!(self.process.child.kill(), read).1?;
        check_position(&content.summary, saved.replid, &saved.position).map_err(ScratchError::Rdb)?;
        if content.unparsed.is_some() {
            content.summary.keys = saved.keys;
        }
        Ok(content)
    }

    /// Returns the path of the server's RDB.
    pub(crate) fn rdb(&self) -> PathBuf {
        self.process.dir.path.join(RDB)
    }
}

/// Checks that the RDB matches `position`. The RDB must have a checksum, which the reader has already verified. The RDB must name the
/// offset and the replid up to which the server was fed. It must also name the database that the stream has selected at that offset (H19).
pub(crate) fn check_position(rdb: &Summary, replid: ReplId, position: &StreamPosition) -> Result<(), String> {
    if !rdb.checksummed {
        return Err("the RDB has no checksum".to_owned());
    }
    if rdb.repl_offset != Some(position.at) || rdb.repl_id != Some(replid) {
        let (at, id) = (rdb.repl_offset.map(Offset::get), rdb.repl_id);
        return Err(format!(
            "the RDB's fields are `repl-offset`: {at:?}, `repl-id`: {id:?}, but should be {} and {replid}",
            position.at
        ));
    }
    // Both -1 and a missing field mean that no database is selected, as before the stream's first SELECT.
    if rdb.stream_db.unwrap_or_default() != position.db {
        let (db, want) = (rdb.stream_db, position.db.get());
        return Err(format!(
            "the stream has database {want} selected, but the RDB does not (its `repl-stream-db` field: {db:?})"
        ));
    }
    Ok(())
}

fn command(config: &ScratchConfig, dir: &Path, file: Option<&str>, databases: u64) -> Command {
    let mut command = Command::new(absolute_path(&config.server));
    command
        .current_dir(dir)
        .args(file)
        .args(["--port", "0", "--unixsocket", SOCKET, "--unixsocketperm", "700"])
        .args(["--dir", ".", "--dbfilename", RDB, "--logfile", LOG])
        .args(["--daemonize", "no", "--supervised", "no"])
        .args(["--databases", &databases.to_string()])
        // Turn off automatic saves. The replay requests one save when the server has reached the wanted offset.
        .args(["--save", "", "--appendonly", "no"])
        .args(["--rdbchecksum", "yes", "--rdbcompression", "yes"])
        .args(["--maxmemory", "0", "--replica-read-only", "yes"])
        // Load the base directly from the socket, without writing it to disk first.
        .args(["--repl-diskless-load", "on-empty-db"])
        .args(["--repl-backlog-size", "1mb"]);
    for module in &config.modules {
        command.arg("--loadmodule").arg(absolute_path(module));
    }
    command
}

/// Makes a path valid for a process in another directory. A bare name stays unchanged, because it is looked up on the PATH.
fn absolute_path(path: &Path) -> PathBuf {
    if path.components().count() > 1 {
        std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
    } else {
        path.to_owned()
    }
}

/// Returns the line of the server's log that refuses an RDB, or else the last line.
async fn last_line(env: &Env, log: &Path) -> String {
    const LOG_BYTES_MAX: usize = 1024 * 1024;
    let read = env.on_optional_file(log, |env, log| read_small(&**env.files(), log, LOG_BYTES_MAX));
    let log = read.await.unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let refusal = log.lines().find(|line| line.contains(RDB_ERROR));
    refusal
        .or(log.lines().last())
        .unwrap_or_default()
        .trim()
        .to_owned()
}

/// Checks that `command` names a server when it gets `--version`.
async fn check_is_server(mut command: Command) -> io::Result<()> {
    command.arg("--version");
    let output = Child::output_of(command).await?;
    match String::from_utf8_lossy(&output).trim() {
        text if text.contains("server v=") => Ok(()),
        text => Err(io::Error::other(format!(
            "it is not a redis-server: its --version printed \"{text:.200}\""
        ))),
    }
}
