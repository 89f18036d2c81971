//! Saves a replica's dataset before a full sync overwrites acknowledged writes that a recovery has dropped from the journal (H35), or
//! that the stream does not reproduce (H36).
//!
//! A stock replica sends its RDB only while its link to its master is up. So the replay first answers the replica's PSYNC with `+CONTINUE`
//! under the replica's own replid, and sends no byte on that link. It asks for the RDB on a second connection, and closes the link as soon
//! as the replica has forked. The replica's data, replid and offset do not change. When the replica asks again, the file exists, and the
//! full sync may begin.
//!
//! The file's name ends with the replica's position. So no position is saved twice, even after a restart of the replay.
//!
//! A server with data from another history is saved in the same way. A server without a replication position can't accept `+CONTINUE`, so
//! the replay refuses it.
//!
//! Other threads make the file calls. While they hang, only the replicas that may need a save wait.

use crate::config::{
    HANDSHAKE_DEADLINE, LIVE_REPLY_DEADLINE, LIVE_SILENCE_MAX, ReplicaLogin, SAVE_PAUSE, SERVER_DEADLINE,
    SERVER_REPLY_BYTES_MAX,
};
use crate::server::{TlsEnv, command_count};
use bytes::BytesMut;
use redoubt_env::blocking::lock;
use redoubt_env::net::Conn;
use redoubt_env::{Env, PartialFile};
use redoubt_resp::info::parse_info;
use redoubt_resp::psync::{HandshakeOutcome, MasterHandshake, PsyncAnswer, ReplicaIdentity};
use redoubt_resp::reply::Value;
use redoubt_resp_client::{Connection, Server, ServerError};
use redoubt_types::{BootTime, HostPort, Lineage, Offset, ReplId};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Mutex, MutexGuard, Notify};

/// The size of one write.
const WRITE_BYTES: usize = 1024 * 1024;
const DIRECTORY: &str = "Make the `aside-dir` of redoubt-replay a directory that it can write, with space for the dataset's RDB file. \
                         Don't restart that replica, which would lose the writes.";
const LOGIN: &str = "Set `replica-password-file` of redoubt-replay to a file with the servers' password, and restart the replay. Run \
                     `CONFIG SET masterauth PASSWORD` on that replica, with the same password. The replay's user needs PING, REPLCONF \
                     and PSYNC. Don't restart that replica, which would lose the writes.";
const BY_HAND: &str = "Send `SAVE` to that replica, and move the RDB file out of its `dir`. Then restart it without RDB and AOF files. \
                       `redoubt restore --saved FILE` brings the writes back.";

/// Why a server that has started with other data gets no full sync, and the remedy.
pub(super) const OTHER_DATA: (&str, &str) = (
    "the server has started with data that is not from this journal, and a full sync would erase that data",
    "To keep the data, restart that server without its `replicaof` line, and run `redoubt adopt` for an empty journal, as \
     docs/guides/adoption.md shows. To discard it, stop that server, move the RDB and AOF files out of its `dir`, and \
     start it.",
);

/// The result of examining a replica's data before a full sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Data {
    /// Nothing shows that the data is from another history.
    Replaceable,
    Other,
    /// The server demands a login that the replay lacks.
    Locked,
}

/// The servers that must be saved.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Who {
    AnyServer,
    /// Only a master has had a write that the stream does not reproduce.
    FormerMaster,
}

/// Why a replica's dataset is not saved.
#[derive(Clone, Debug)]
pub(super) struct NotSaved {
    pub(super) why: String,
    pub(super) remedy: &'static str,
}

fn not_saved(why: impl Display, remedy: &'static str) -> NotSaved {
    let why =
        format!("the replica may hold acknowledged writes that the journal lacks, and can't be saved: {why}");
    NotSaved { why, remedy }
}

fn unreadable(why: impl Display) -> NotSaved {
    not_saved(why, BY_HAND)
}

fn unwritable(path: &Path, error: &io::Error) -> NotSaved {
    not_saved(format!("{}: {error}", path.display()), DIRECTORY)
}

/// The last failed download, and the time before which no other download begins.
type LastFailure = Option<(NotSaved, BootTime)>;

/// Saves one replica at a time.
pub(crate) struct Saver {
    dir: PathBuf,
    login: ReplicaLogin,
    /// The file with the password of the replay's port. That is usually the servers' password too.
    port_password_file: Option<PathBuf>,
    with_tls: TlsEnv,
    /// The `run_id` of each address whose server had other data at its last examination.
    other_data: std::sync::Mutex<BTreeMap<String, String>>,
    turn: Mutex<LastFailure>,
    saved: Notify,
}

impl Saver {
    pub(crate) fn new(dir: PathBuf, login: ReplicaLogin, port_password_file: Option<PathBuf>) -> Self {
        Saver {
            // The log names the file for a command that runs in another directory.
            dir: std::path::absolute(&dir).unwrap_or(dir),
            login,
            port_password_file,
            with_tls: TlsEnv::default(),
            other_data: std::sync::Mutex::default(),
            turn: Mutex::new(None),
            saved: Notify::new(),
        }
    }

    /// Names the saved files in the replay's report. A proxy may save its files in the same directory, and names those itself.
    pub(crate) async fn warn_of_files(&self, env: &Env) {
        let counts = |parts: &[&str]| matches!(parts, [_, _, replid] if replid.len() == 8);
        match env.warn_of_saved_files(&self.dir, counts, &self.saved).await {}
    }

    /// Asks the replica at `address` whether its data is from another history than the journal's. A replica that does not answer counts
    /// as replaceable, because a replay need not reach its replicas.
    pub(super) async fn examine(
        &self,
        env: &Env,
        address: &str,
        handshake: &MasterHandshake,
        journal: (&Lineage, Offset),
    ) -> Data {
        let inspecting = self.inspect(env, address, handshake);
        let Ok(Ok((_, info))) = env.timeout(HANDSHAKE_DEADLINE, inspecting).await else {
            return Data::Replaceable;
        };
        if login_demand(&info).is_some() {
            return Data::Locked;
        }
        let text = info.as_bytes().unwrap_or_default();
        let run_id = parse_info(text).get("run_id").unwrap_or_default().to_owned();
        let mut other_data = lock(&self.other_data);
        // A later write to the journal does not make this process's AOF a standby's own.
        let is_new_process = other_data.remove(address).as_ref() != Some(&run_id);
        if !has_other_data(text, journal, is_new_process) {
            return Data::Replaceable;
        }
        other_data.insert(address.to_owned(), run_id);
        Data::Other
    }

    /// Prepares to save the replica at `address`, which has sent `handshake`. Returns `None` if the replica may be overwritten.
    ///
    /// # Errors
    /// When the replica must be saved, but can't be.
    pub(super) async fn prepare(
        &self,
        env: &Env,
        (address, who): (&str, Who),
        (replid, held): (ReplId, Offset),
        handshake: &MasterHandshake,
    ) -> Result<Option<Download<'_>>, NotSaved> {
        let turn = self.turn.lock().await;
        let dir = &self.dir;
        let ending = format!("-{}-{}.rdb", held.get(), &replid.as_str()[..8]);
        // Compaction may use the same directory, and these calls must not wait for its calls.
        let (saves, saved_ending) = (dir.join("aside-*.rdb"), ending.clone());
        let is_saved = env.on_file_thread(&saves, move |env, saves| {
            let dir = saves.parent().unwrap_or(saves);
            let names = env.files().list(dir).unwrap_or_default();
            match names.iter().any(|name| name.ends_with(&saved_ending)) {
                // The attempt that saved the file may have stopped right after the rename.
                true => env.files().sync_dir(dir).map(|()| true),
                false => Ok(false),
            }
        });
        if is_saved.await.map_err(|e| unwritable(dir, &e))? {
            return Ok(None);
        }
        let inspecting = env.timeout(SERVER_DEADLINE, self.inspect(env, address, handshake));
        let (server, info) = match inspecting.await.map_err(unreadable).flatten() {
            Ok((_, info)) if who == Who::FormerMaster && !was_master(info.as_bytes().unwrap_or_default()) => {
                return Ok(None);
            }
            // Most replicas were never masters, and must not stay wrong because they can't be asked. A proxy saves its own master too.
            Err(_) if who == Who::FormerMaster => return Ok(None),
            inspected => inspected?,
        };
        if let Some(why) = login_demand(&info) {
            return Err(not_saved(why, LOGIN));
        }
        if is_empty(info.as_bytes().unwrap_or_default(), replid) {
            tracing::info!(
                address,
                "the replica is not saved before its full sync: it is empty"
            );
            return Ok(None);
        }
        if let Some((failure, until)) = &*turn
            && env.now() < *until
        {
            return Err(failure.clone());
        }
        // Create the file first, so that the replica does not fork for nothing.
        let path = dir.join(format!("aside-{}{ending}", env.wall().ms() / 1000));
        let part = path.with_extension("part");
        let part = env
            .on_file_thread(&saves, move |env, _| PartialFile::create(env, part))
            .await;
        Ok(Some(Download {
            env: env.clone(),
            turn,
            server,
            position: (replid, held),
            part: part.map_err(|e| unwritable(dir, &e))?,
            dir,
            path,
            saved: &self.saved,
        }))
    }

    /// Logs in to the replica, and returns its reply to `INFO`. That is an error reply if the replay lacks the login or the right.
    async fn inspect(
        &self,
        env: &Env,
        address: &str,
        handshake: &MasterHandshake,
    ) -> Result<(Connection, Value), NotSaved> {
        if HostPort::parse(address).is_some_and(|address| address.port() == 0) {
            return Err(unreadable(
                "it announces no TCP port, and the replay does not know its Unix socket",
            ));
        }
        let tls = self.login.tls.as_ref();
        let towards = self.with_tls.get(env, tls).map_err(unreadable)?;
        let server = Server::connect(&towards, address, Duration::MAX).await;
        let server =
            server.map_err(|e| unreadable(format!("can't connect to {address}: {}", io::Error::from(e))))?;
        let mut server = server.with_reply_limit(SERVER_REPLY_BYTES_MAX);
        self.log_in(env, &mut server, self.login.password_file.as_ref(), handshake)
            .await?;
        let command = ["INFO", "default", "commandstats"];
        let mut info = server.ask(&command).await.map_err(unreadable)?;
        // A server without a password refuses every login, so try the port's password only on demand.
        if login_demand(&info).is_some()
            && self
                .log_in(env, &mut server, self.port_password_file.as_ref(), handshake)
                .await?
        {
            info = server.ask(&command).await.map_err(unreadable)?;
        }
        Ok((server.connection, info))
    }

    /// Logs in with the password in `file`, and returns whether it has done so. A replica announces its own address, and may lie. So it
    /// gets only a password that it has sent itself (H28).
    async fn log_in(
        &self,
        env: &Env,
        server: &mut Server,
        file: Option<&PathBuf>,
        handshake: &MasterHandshake,
    ) -> Result<bool, NotSaved> {
        let Some(file) = file else { return Ok(false) };
        let password = env.read_password_again(file).await.ok();
        let Some(password) = password.filter(|password| handshake.has_shown(password)) else {
            return Ok(false);
        };
        match server.log_in(self.login.user.as_deref(), &password).await {
            Ok(()) => Ok(true),
            Err(ServerError::LoginRefused(why)) => Err(not_saved(why, LOGIN)),
            Err(error) => Err(unreadable(error)),
        }
    }
}

fn login_demand(reply: &Value) -> Option<&str> {
    reply.as_error().filter(|why| why.starts_with("NOAUTH"))
}

/// Whether the reply to `INFO` shows that the server has changed its role. The proxy also tries these commands with invalid calls.
fn was_master(info: &[u8]) -> bool {
    let count = |command, field| command_count(parse_info(info), command, field);
    ["replicaof", "slaveof", "cluster|failover"]
        .iter()
        .any(|it| count(it, "calls=") > count(it, "failed_calls="))
}

/// Whether the journal with this lineage and tail has the history of a server that holds the stream `replid` up to `held`. An adopted
/// server may have acknowledged writes of direct clients beyond the journal's bytes.
pub(super) fn knows((lineage, tail): (&Lineage, Offset), replid: ReplId, held: Offset) -> bool {
    let end = lineage.end_of(&replid, tail);
    end.is_some_and(|end| held <= end || !lineage.is_adopted(replid))
}

/// Whether the reply to `INFO` shows a replica with data, and nothing connects that data with the journal.
fn has_other_data(text: &[u8], journal @ (_, tail): (&Lineage, Offset), is_new_process: bool) -> bool {
    let info = parse_info(text);
    // Only a replica without a link has this field. It is -1 if the server has had no link since it became a replica.
    let Some(down_since) = info.get("master_link_down_since_seconds") else {
        return false;
    };
    let is_known = |field, held: Option<u64>| {
        let replid = info.get(field).and_then(|id| ReplId::parse(id.as_bytes()).ok());
        replid.is_some_and(|replid| knows(journal, replid, Offset::new(held.unwrap_or(0))))
    };
    let has_data = info.keys() > 0 || info.number("number_of_libraries") > Some(0);
    // A demotion is a decision to replace the data. The proxy makes it only after its own checks and its own save.
    let is_demoted = was_master(text) || info.number("second_repl_offset").is_some();
    // An AOF names no replid, so a standby's own AOF looks like any other. But an empty journal has filled no standby.
    let may_have_own_aof = is_new_process && tail > Offset::ZERO && info.number("aof_enabled") == Some(1);
    has_data
        && !is_known("master_replid", info.number("master_repl_offset"))
        && !is_known("master_replid2", None)
        && !(down_since == "-1" && (is_demoted || may_have_own_aof))
}

/// Whether the reply to `INFO` is from the replica of the stream `replid`, and shows that it holds nothing.
fn is_empty(info: &[u8], replid: ReplId) -> bool {
    let info = parse_info(info);
    info.get("master_replid") == Some(replid.as_str())
        && info.keys() == 0
        && info.number("number_of_libraries") == Some(0)
}

/// A save that is ready to begin. No other save begins while it exists.
pub(super) struct Download<'a> {
    env: Env,
    turn: MutexGuard<'a, LastFailure>,
    server: Connection,
    position: (ReplId, Offset),
    part: PartialFile,
    dir: &'a Path,
    path: PathBuf,
    saved: &'a Notify,
}

impl Download<'_> {
    /// Answers the PSYNC on the replica's `link`, saves the dataset, and logs the result. The link is of no further use. After a failure,
    /// the replica's next link is refused with the reason. `version` is the version that the replica has announced.
    pub(super) async fn run(mut self, address: &str, link: &mut Box<dyn Conn>, version: Option<String>) {
        tracing::warn!(
            address,
            "the replica may hold acknowledged writes that the journal lacks, so it is saved before its full sync"
        );
        match self.save(link, version).await {
            Ok(()) => {
                self.saved.notify_one();
                let path = self.path.display();
                tracing::warn!(
                    address,
                    "the replica's dataset is saved. To bring back the lost writes, run `redoubt restore --saved {path} --into \
                     …` as docs/run/disasters.md shows, and then delete the file"
                );
            }
            Err(failure) => {
                tracing::error!(address, "{}", failure.why);
                *self.turn = Some((failure, self.env.now().plus(SAVE_PAUSE)));
            }
        }
    }

    async fn save(&mut self, link: &mut Box<dyn Conn>, version: Option<String>) -> Result<(), NotSaved> {
        let env = self.env.clone();
        let requested = env
            .timeout(LIVE_REPLY_DEADLINE, self.request(link, version))
            .await;
        let _closed = env.timeout(HANDSHAKE_DEADLINE, link.shutdown()).await;
        requested.map_err(unreadable)??;

        let (part, dir) = (&self.part, self.dir);
        let write = move |chunk: Vec<u8>, at: u64| async move {
            part.write_at(chunk, at).await.map_err(|e| unwritable(dir, &e))
        };
        let download = self
            .server
            .download(&env, LIVE_SILENCE_MAX, WRITE_BYTES, unreadable, write);
        download.await?;
        let published = self.part.publish(&self.path).await;
        published.map_err(|e| unwritable(self.dir, &e))
    }

    /// Brings the link up, and waits until the replica announces an RDB at its position.
    async fn request(&mut self, link: &mut Box<dyn Conn>, version: Option<String>) -> Result<(), NotSaved> {
        let (replid, from) = self.position;
        let mut answer = BytesMut::new();
        PsyncAnswer::Continue { replid, from }.encode(true, &mut answer);
        link.write_all(&answer).await.map_err(unreadable)?;
        // The replica's first acknowledgement shows that it counts the link as up.
        let acknowledged = self.env.timeout(HANDSHAKE_DEADLINE, link.read_u8()).await;
        acknowledged.map_err(unreadable)?.map_err(unreadable)?;

        let identity = ReplicaIdentity {
            auth: None,
            listening_port: 0,
            version,
            rdb_only: true,
        };
        // No server knows this random replid, so the request forces a full sync.
        let unknown = (ReplId::from_random(self.env.random_bytes()), Offset::ZERO);
        let asking = self
            .server
            .psync(&self.env, identity, unknown, || LIVE_SILENCE_MAX);
        match asking.await.map_err(unreadable)? {
            HandshakeOutcome::FullResync { replid, offset } if (replid, offset) == self.position => Ok(()),
            HandshakeOutcome::Refused(why) if why.starts_with("NOPERM") => Err(not_saved(why, LOGIN)),
            HandshakeOutcome::Retry(why) | HandshakeOutcome::Refused(why) => Err(unreadable(why)),
            _ => Err(unreadable(
                "another server answers at the address that it announces",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn h35_data_counts_as_other_data_unless_something_connects_it_with_the_journal() {
        let own = ReplId::from_random([7; 20]);
        let demoted = "db0:keys=1 cmdstat_replicaof:calls=1,failed_calls=0";
        let at = |offset| format!("db0:keys=1 master_replid:{own} master_repl_offset:{offset}");
        for (down_since, fields, tail, is_other) in [
            (-1, "db0:keys=1", 9, true),
            (-1, "number_of_libraries:1", 9, true),
            (-1, "number_of_libraries:0", 9, false),
            (-1, demoted, 9, false),
            (-1, "db0:keys=1 second_repl_offset:5", 9, false),
            (-1, "db0:keys=1 aof_enabled:1", 0, true),
            (-1, "db0:keys=1 aof_enabled:1", 9, false),
            // These servers have had a link, for example to a deleted journal or for a save that has failed.
            (3, "db0:keys=1", 9, true),
            (3, demoted, 9, true),
            (3, "db0:keys=1 aof_enabled:1", 9, true),
            (3, &at(9), 9, false),
            (3, &at(10), 9, true),
            (3, &format!("db0:keys=1 master_replid2:{own}"), 9, false),
        ] {
            let info = format!("master_link_down_since_seconds:{down_since} {fields} ").replace(' ', "\r\n");
            let found = has_other_data(info.as_bytes(), (&Lineage::new(own), Offset::new(tail)), true);
            assert_eq!(found, is_other, "{info}");
        }
        let refused = b"master_link_down_since_seconds:-1\r\ndb0:keys=1\r\naof_enabled:1\r\n";
        assert!(has_other_data(
            refused,
            (&Lineage::new(own), Offset::new(9)),
            false
        ));
    }

    #[test]
    fn h35_only_an_empty_server_needs_no_copy() {
        let replid = ReplId::from_random([7; 20]);
        let is_saved = |id: ReplId, libraries: u64, keyspace: &str| {
            let info = format!("number_of_libraries:{libraries}\r\nmaster_replid:{id}\r\n{keyspace}\r\n");
            !is_empty(info.as_bytes(), replid)
        };
        assert!(is_saved(replid, 0, "db3:keys=1,expires=0"));
        assert!(is_saved(replid, 1, ""), "it has a function");
        assert!(
            is_saved(ReplId::from_random([8; 20]), 0, ""),
            "another server answers"
        );
        assert!(!is_saved(replid, 0, ""));
        assert!(!is_empty(b"", replid), "INFO is refused");
    }
}
