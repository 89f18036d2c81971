//! Reads a journal from the data directory of a stopped node, for `redoubt restore --saved DIRECTORY`.
//!
//! The command copies the journal's files, makes the copy a cluster of one node, and runs that node in its own process. The node opens no
//! port. The original directory does not change.

use crate::connect::plain_client;
use crate::failure::Failure;
use redoubt_client::Client;
use redoubt_env::net::{BoxFuture, Conn, Listener, Net};
use redoubt_env::{Env, Task};
use redoubt_journal::config::{MetadataStore, NodeConfig, NodeError};
use redoubt_journal::recover::Survivor;
use redoubt_journal::server::start;
use redoubt_journal::storage::Options;
use redoubt_journal::verify::NamedCopy;
use redoubt_types::{JournalName, Quota};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, oneshot};

/// The node's address in the [`Pipes`].
const ADDRESS: &str = "127.0.0.1:1";
const PIPE_BYTES: usize = 1024 * 1024;
/// How long the node may take to read its log.
const OPEN_DEADLINE: Duration = Duration::from_secs(3600);
/// The entries of a data directory that the copy does not need: the other journals, and what a node rebuilds.
const SKIPPED: [&str; 3] = ["journals", "metadata", "lost+found"];

/// A running node on a copy of one journal.
pub(super) struct SavedJournal {
    pub(super) client: Client,
    stop: oneshot::Sender<()>,
    node: Task<Result<(), NodeError>>,
    _copy: TemporaryDir,
}

impl SavedJournal {
    /// Opens `journal` of the data directory `dir`. The copy goes into `scratch`.
    pub(super) async fn open(
        env: &Env,
        dir: &Path,
        journal: &JournalName,
        scratch: &Path,
    ) -> Result<Self, Failure> {
        let failed =
            |why: &dyn std::fmt::Display| Failure::failed(format!("can't read {}: {why}", dir.display()));
        let copy = TemporaryDir(scratch.join(format!("redoubt-saved-{:016x}", env.random_nonzero())));
        copy_journal(env, dir, journal, &copy.0)?;
        let survivor = Survivor::of(env, &copy.0, &mut drop).map_err(|e| failed(&e))?;
        if let Some(damage) = survivor.damage.first() {
            return Err(failed(&format!(
                "{damage}. Pass the directory of another node of that cluster"
            )));
        }
        survivor
            .make_new_cluster(env, &copy.0, ADDRESS)
            .map_err(|e| failed(&e))?;

        let env = env.clone().with_net(Arc::new(Pipes::new()));
        let (stop, stopped) = oneshot::channel();
        let config = NodeConfig {
            storage: Options::fitting(Quota::DISK_BYTES_MIN),
            metadata: MetadataStore::Memory,
            ..NodeConfig::new(survivor.name, ADDRESS.to_owned(), copy.0.clone())
        };
        let mut node = env.spawn(start(
            env.clone(),
            config,
            Box::pin(async { drop(stopped.await) }),
        ));
        // The copy of a named journal is now the journal `default` of its own node.
        let client = plain_client(&env, &[ADDRESS.to_owned()]);
        tokio::select! {
            biased;
            ended = &mut node => {
                let why = ended.and_then(Result::err).map_or("its node has stopped".to_owned(), |e| e.to_string());
                return Err(failed(&why));
            }
            described = client.describe(OPEN_DEADLINE) => drop(described.map_err(|e| failed(&e))?),
        }
        Ok(SavedJournal {
            client,
            stop,
            node,
            _copy: copy,
        })
    }

    /// Stops the node, and then removes the copy.
    pub(super) async fn close(self) {
        drop(self.stop);
        self.node.await;
    }
}

fn copy_journal(env: &Env, dir: &Path, journal: &JournalName, to: &Path) -> Result<(), Failure> {
    let (files, shown) = (env.files(), dir.display());
    let names = files.list(dir).map_err(Failure::at("read", dir))?;
    if !names.iter().any(|name| name == "identity") {
        return Err(Failure::failed(format!(
            "{shown} is neither an RDB file nor the data directory of a journal node"
        )));
    }
    let _lock = files.lock_dir(dir).map_err(|e| {
        Failure::failed(format!(
            "can't lock {shown}: {e}. Stop its node first, and run this command as the directory's owner"
        ))
    })?;
    let mut from = dir.to_owned();
    if !journal.is_default() {
        let copies = NamedCopy::all_in(env, dir).map_err(|e| Failure::failed(format!("{shown}: {e}")))?;
        // A lower number belongs to a deleted journal of the same name.
        let newest = copies.into_iter().rfind(|copy| copy.name == *journal);
        from = newest
            .ok_or_else(|| Failure::failed(format!("{shown} has no copy of journal {journal}")))?
            .dir;
    }
    let copied = files.create_dir(to).and_then(|()| files.make_private(to));
    let copied = copied.and_then(|()| copy_entries(env, &from, to));
    copied.map_err(|e| {
        Failure::io(
            format_args!("copy {shown} to {} (--dir names another place)", to.display()),
            &e,
        )
    })
}

fn copy_entries(env: &Env, from: &Path, to: &Path) -> io::Result<()> {
    for name in env.files().list(from)? {
        let (from, to) = (from.join(&name), to.join(&name));
        // The copy itself lies in the directory if the command runs there.
        if SKIPPED.contains(&name.as_str()) || name.starts_with("redoubt-saved-") {
            continue;
        } else if from.is_dir() {
            env.files().create_dir(&to)?;
            copy_entries(env, &from, &to)?;
        } else {
            std::fs::copy(from, to)?;
        }
    }
    Ok(())
}

/// A directory that is removed with this value.
struct TemporaryDir(PathBuf);

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        let _absent = std::fs::remove_dir_all(&self.0);
    }
}

/// A network inside this process, with one listener at [`ADDRESS`].
#[derive(Clone)]
struct Pipes {
    connections: mpsc::Sender<DuplexStream>,
    accepted: Arc<tokio::sync::Mutex<mpsc::Receiver<DuplexStream>>>,
}

impl Pipes {
    fn new() -> Pipes {
        let (connections, accepted) = mpsc::channel(1);
        let accepted = Arc::new(accepted.into());
        Pipes {
            connections,
            accepted,
        }
    }
}

impl Net for Pipes {
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        Box::pin(async move {
            let (client_end, node_end) = tokio::io::duplex(PIPE_BYTES);
            match addr == ADDRESS && self.connections.send(node_end).await.is_ok() {
                true => Ok(Box::new(client_end) as Box<dyn Conn>),
                false => Err(io::ErrorKind::ConnectionRefused.into()),
            }
        })
    }

    fn listen<'a>(&'a self, _addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async { Ok(Box::new(self.clone()) as Box<dyn Listener>) })
    }
}

impl Listener for Pipes {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Conn>, String)>> {
        Box::pin(async {
            let conn = self.accepted.lock().await.recv().await;
            let conn = conn.ok_or(io::ErrorKind::BrokenPipe)?;
            Ok((Box::new(conn) as Box<dyn Conn>, ADDRESS.to_owned()))
        })
    }

    fn local_addr(&self) -> String {
        ADDRESS.to_owned()
    }
}
