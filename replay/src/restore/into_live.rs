//! Restores a past dataset into a server that is in use. The restore connects as an ordinary client, so the target may also be the proxy of
//! a running cluster.
//!
//! No existing key is touched unless the user asks to replace keys. Each value is sent with `RESTORE`. Without the option `REPLACE`, the
//! server refuses that command if the key exists, so no concurrent write is lost. If the server already holds keys, the restore starts only
//! if the user says what to do with those keys. So past and current data are never mixed by accident.
//!
//! A restore can be interrupted at any moment and run again. During the restore, a marker key in the server holds the name of the dataset.
//! If a later run finds that marker, it treats the other keys as the work of the earlier run, and continues.
//!
//! Only a few hundred keys, or one large value, are in memory at a time.

use crate::client_mode::batch::is_temporary;
use crate::client_mode::endpoint::Endpoint;
use crate::client_mode::filter::Filter;
use crate::client_mode::target::{Target, TargetError};
use crate::client_mode::translate::POSITION_DB;
use crate::config::RDB_READ_BYTES;
use bytes::BytesMut;
use redoubt_env::Env;
use redoubt_env::files::Mode;
use redoubt_env::net::{BoxFuture, Net};
use redoubt_rdb::{Item, KeyItem, RdbError, RdbReader, Summary};
use redoubt_resp::reply::Value;
use redoubt_resp::stream::encode_command;
use redoubt_types::{Db, WallTime};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The marker key in database 0, which names the dataset that is being restored.
const MARKER_KEY: &str = "redoubt:restoring";
/// A pipeline is sent once it holds this many commands.
const COMMANDS_AT_ONCE: usize = 500;
/// A pipeline is also sent once it holds this many bytes.
const BYTES_AT_ONCE: usize = 1024 * 1024;
/// The pause between two attempts to reach the server.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long one pipeline is retried. The time is long enough to outlast a failover.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// The most bytes of a key's name that a message shows.
const NAME_BYTES_MAX: usize = 100;

/// The treatment of the server's existing keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// The server must have no keys.
    Refuse,
    /// Existing keys stay.
    Keep,
    /// A restored key replaces a key of the same name. All other keys stay.
    Replace,
}

/// The target and options of a restore.
#[derive(Clone, Debug)]
pub struct Recipient {
    /// The server.
    pub into: Endpoint,
    /// The treatment of the server's existing keys.
    pub existing: Existing,
    /// The databases and key prefixes to restore.
    pub filter: Filter,
}

/// The counts of a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Given {
    /// The number of restored keys.
    pub keys: u64,
    /// The number of restored function libraries.
    pub functions: u64,
    /// The number of keys and libraries that were not restored, because they already existed in the server.
    pub kept: u64,
    /// The number of keys that were skipped because they have expired.
    pub over: u64,
    /// Whether the dataset has module data that belongs to no key. No command can restore such data.
    pub lacks_module_data: bool,
}

/// Why a restore is incomplete. The keys restored so far stay.
#[derive(Debug, thiserror::Error)]
pub enum GiveError {
    /// The server has keys.
    #[error(
        "{target} was left as it was: it holds {keys} keys. Pass --keep to keep them and restore only the missing keys, or \
         --replace to overwrite the keys that have the same names"
    )]
    HasKeys {
        /// Its address.
        target: String,
        /// The number of keys.
        keys: u64,
    },
    /// The restore of another dataset is unfinished.
    #[error(
        "{target} was left as it was: another restore into it was not finished ({found}). Repeat that restore to finish it, or \
         pass --keep or --replace"
    )]
    Unfinished {
        /// Its address.
        target: String,
        /// The name of that dataset.
        found: String,
    },
    /// The server is not a valid target.
    #[error("{target} was left as it was: {why}")]
    Unfit {
        /// Its address.
        target: String,
        /// The reason.
        why: String,
    },
    /// The server refuses a key or a command.
    #[error(
        "{target} refuses {what}: {error}. The keys that were restored so far stay; run the same command to resume"
    )]
    Refused {
        /// Its address.
        target: String,
        /// The refused key or command.
        what: String,
        /// The server's error reply.
        error: String,
    },
    /// The server has been unavailable for too long.
    #[error("{target}: {why}. The keys that were restored so far stay; run the same command to resume")]
    Lost {
        /// Its address.
        target: String,
        /// The cause of the failure.
        why: String,
    },
    /// The RDB can't be read.
    #[error("the RDB file to restore can't be read: {0}")]
    Io(#[from] io::Error),
    /// The RDB is damaged.
    #[error("the RDB file to restore can't be read: {0}")]
    Rdb(#[from] RdbError),
}

/// The command that a reply belongs to.
enum CommandKind {
    Select(Db),
    Key(Vec<u8>),
    Function,
}

impl CommandKind {
    fn describe(&self) -> String {
        match self {
            CommandKind::Select(db) => format!("database {db}"),
            CommandKind::Key(name) => format!("the key \"{}\"", name.escape_ascii()),
            CommandKind::Function => "a function library".to_owned(),
        }
    }
}

/// A pipeline of commands.
#[derive(Default)]
struct CommandBatch {
    bytes: BytesMut,
    kinds: Vec<CommandKind>,
    /// The database that is selected after the last command.
    db: Option<Db>,
}

impl CommandBatch {
    fn is_full(&self) -> bool {
        self.kinds.len() >= COMMANDS_AT_ONCE || self.bytes.len() >= BYTES_AT_ONCE
    }

    fn push(&mut self, db: Db, args: &[&[u8]], kind: CommandKind) {
        if self.db != Some(db) {
            encode_command(&[b"SELECT", db.to_string().as_bytes()], &mut self.bytes);
            self.kinds.push(CommandKind::Select(db));
            self.db = Some(db);
        }
        encode_command(args, &mut self.bytes);
        self.kinds.push(kind);
    }
}

/// Turns the items of a dataset into commands. It is pure.
struct BatchBuilder<'a> {
    filter: &'a Filter,
    replace: bool,
    now: WallTime,
    batch: CommandBatch,
    counts: Given,
}

impl BatchBuilder<'_> {
    fn add_item(&mut self, item: &Item<'_>) {
        match item {
            Item::ModuleAux => self.counts.lacks_module_data = true,
            // Libraries belong to no database and no key, so any filter excludes them.
            Item::Function(_) if !self.filter.dbs.is_empty() || !self.filter.prefixes.is_empty() => {}
            Item::Function(code) if self.replace => {
                let args: [&[u8]; 4] = [b"FUNCTION", b"LOAD", b"REPLACE", code];
                self.batch.push(POSITION_DB, &args, CommandKind::Function);
            }
            Item::Function(code) => {
                let args: [&[u8]; 3] = [b"FUNCTION", b"LOAD", code];
                self.batch.push(POSITION_DB, &args, CommandKind::Function);
            }
            Item::Key(key) if !self.filter.has_db(key.db) || !self.filter.has_key(key.key) => {}
            Item::Key(key) if key.db == POSITION_DB && key.key == MARKER_KEY.as_bytes() => {}
            Item::Key(key) => self.add_key(key),
        }
    }

    fn add_key(&mut self, key: &KeyItem<'_>) {
        let expires_at_ms = key.expires_at_ms.unwrap_or(0);
        // Skip an expired key. With REPLACE, restoring it would delete the current key of that name.
        if key.expires_at_ms.is_some() && u64::try_from(expires_at_ms).unwrap_or(0) <= self.now.ms() {
            self.counts.over += 1;
            return;
        }
        let (time, dump) = (expires_at_ms.to_string(), key.dump());
        let args: [&[u8]; 6] = [b"RESTORE", key.key, time.as_bytes(), &dump, b"ABSTTL", b"REPLACE"];
        let args = if self.replace { &args[..] } else { &args[..5] };
        let name = key.key[..key.key.len().min(NAME_BYTES_MAX)].to_vec();
        self.batch.push(key.db, args, CommandKind::Key(name));
    }
}

/// Restores the RDB at `rdb`, which `summary` describes, into the server. `name` names the dataset.
///
/// # Errors
/// When the server is not a valid target, refuses a key or stays unavailable, or the RDB can't be read. Another call continues the restore.
pub(crate) fn restore_live<'a>(
    env: &'a Env,
    net: Arc<dyn Net>,
    to: &'a Recipient,
    (rdb, summary): (&'a Path, &'a Summary),
    name: &'a str,
    progress: &'a (dyn Fn(String) + Send + Sync),
) -> BoxFuture<'a, Result<Given, GiveError>> {
    // The future is boxed so that only this crate compiles it.
    Box::pin(async move {
        let mut restore = LiveRestore {
            env: env.clone(),
            net,
            to,
            conn: None,
        };
        restore.begin(summary, name).await?;
        let mut builder = BatchBuilder {
            filter: &to.filter,
            replace: to.existing == Existing::Replace,
            now: env.wall(),
            batch: CommandBatch::default(),
            counts: Given::default(),
        };
        let file = env.files().open(rdb, Mode::Read)?;
        let (mut reader, mut buf, mut at) = (RdbReader::new(), vec![0; RDB_READ_BYTES], 0);
        loop {
            let read = file.read_at(&mut buf, at)?;
            at += read as u64;
            reader.feed_items(&buf[..read], |item| builder.add_item(&item))?;
            if builder.batch.is_full() || read == 0 {
                restore
                    .send(std::mem::take(&mut builder.batch), &mut builder.counts)
                    .await?;
                let Given { keys, kept, .. } = builder.counts;
                progress(format!(
                    "restored {keys} keys and kept {kept} existing keys, of {} in all",
                    summary.keys
                ));
            }
            if read == 0 {
                break;
            }
        }
        reader.finish()?;
        restore.call(&[b"DEL", MARKER_KEY.as_bytes()]).await?;
        Ok(builder.counts)
    })
}

struct LiveRestore<'a> {
    env: Env,
    net: Arc<dyn Net>,
    to: &'a Recipient,
    /// The connection, which is kept between two pipelines.
    conn: Option<Target>,
}

impl LiveRestore<'_> {
    fn target(&self) -> String {
        self.to.into.address().to_owned()
    }

    /// Checks that the server is a valid target for the dataset, and writes the marker key.
    async fn begin(&mut self, summary: &Summary, name: &str) -> Result<(), GiveError> {
        let address = self.to.into.address();
        let unfit = |why: String| GiveError::Unfit {
            target: address.to_owned(),
            why,
        };
        let failed = |e: TargetError| unfit(e.to_string());
        let mut conn = Target::open(&self.env, &self.net, &self.to.into)
            .await
            .map_err(failed)?;
        let state = conn.state().await.map_err(failed)?;
        if state.is_cluster {
            return Err(unfit(
                "it is part of a Redis cluster, which is not supported".to_owned(),
            ));
        }
        if state.is_replica {
            return Err(unfit(
                "it is a replica: restore into its master, or through the proxy".to_owned(),
            ));
        }
        let marker_key = MARKER_KEY.as_bytes();
        let found = conn.call(&[b"GET", marker_key]).await.map_err(failed)?;
        let found = found
            .as_bytes()
            .map(|found| String::from_utf8_lossy(found).into_owned());
        let keys: u64 = state.keys.iter().map(|(_, keys)| keys).sum();
        match (self.to.existing, found) {
            (Existing::Refuse, Some(found)) if found != name => {
                let target = self.target();
                return Err(GiveError::Unfinished { target, found });
            }
            (Existing::Refuse, None) if keys > 0 => {
                let target = self.target();
                return Err(GiveError::HasKeys { target, keys });
            }
            _ => {}
        }
        let reads = conn.reads_rdb_version(MARKER_KEY, summary.version).await;
        if !reads.map_err(failed)? {
            return Err(unfit(format!(
                "it is {} and can't read what {} wrote (RDB version {}): pass a --redis-server of the same product and version as the target",
                state.server,
                summary.server.as_deref().unwrap_or("the scratch server"),
                summary.version
            )));
        }
        for db in summary.keys_by_db.keys().filter(|db| self.to.filter.has_db(**db)) {
            conn.select(*db).await.map_err(failed)?;
        }
        conn.call(&[b"SELECT", b"0"]).await.map_err(failed)?;
        conn.call(&[b"SET", marker_key, name.as_bytes()])
            .await
            .map_err(failed)?;
        self.conn = Some(conn);
        Ok(())
    }

    /// Sends a pipeline, and retries until all its commands are answered. On a retry, some keys may already exist because the earlier
    /// attempt restored them.
    async fn send(&mut self, batch: CommandBatch, counts: &mut Given) -> Result<(), GiveError> {
        if batch.kinds.is_empty() {
            return Ok(());
        }
        let (started_at, mut is_retry) = (self.env.now(), false);
        loop {
            let why = match self.send_once(&batch).await {
                Ok(replies) => match self.count(&batch, &replies, is_retry, counts)? {
                    None => return Ok(()),
                    Some(why) => why,
                },
                Err(TargetError::Temporary(why)) => why,
                Err(TargetError::Refused { command, error }) => {
                    return Err(GiveError::Refused {
                        target: self.target(),
                        what: command,
                        error,
                    });
                }
            };
            (self.conn, is_retry) = (None, true);
            if self.env.now().since(started_at) > RETRY_TIMEOUT {
                let target = self.target();
                return Err(GiveError::Lost { target, why });
            }
            self.env.sleep(RETRY_PAUSE).await;
        }
    }

    async fn send_once(&mut self, batch: &CommandBatch) -> Result<Vec<Value>, TargetError> {
        let mut conn = match self.conn.take() {
            Some(conn) => conn,
            None => Target::open(&self.env, &self.net, &self.to.into).await?,
        };
        let replies = conn.pipeline(&batch.bytes, batch.kinds.len()).await?;
        self.conn = Some(conn);
        Ok(replies)
    }

    /// Adds a pipeline's results to `counts`, or returns the reason why the pipeline must be sent again.
    fn count(
        &self,
        batch: &CommandBatch,
        replies: &[Value],
        is_retry: bool,
        counts: &mut Given,
    ) -> Result<Option<String>, GiveError> {
        let mut counted = *counts;
        for (kind, reply) in batch.kinds.iter().zip(replies) {
            let error = reply.as_error();
            // The error for an existing library has no error code of its own, so check the error's text.
            let already_exists =
                error.is_some_and(|e| e.starts_with("BUSYKEY") || e.contains("already exists"));
            match (kind, error) {
                (_, Some(error)) if is_temporary(error) => return Ok(Some(error.to_owned())),
                (CommandKind::Key(_) | CommandKind::Function, Some(_)) if already_exists && !is_retry => {
                    counted.kept += 1
                }
                (_, Some(error)) if !already_exists => {
                    return Err(GiveError::Refused {
                        target: self.target(),
                        what: kind.describe(),
                        error: error.to_owned(),
                    });
                }
                (CommandKind::Select(_), _) => {}
                (CommandKind::Key(_), _) => counted.keys += 1,
                (CommandKind::Function, _) => counted.functions += 1,
            }
        }
        *counts = counted;
        Ok(None)
    }

    /// Sends one command in database 0, and retries it like a pipeline.
    async fn call(&mut self, args: &[&[u8]]) -> Result<(), GiveError> {
        let mut batch = CommandBatch::default();
        batch.push(POSITION_DB, args, CommandKind::Select(POSITION_DB));
        self.send(batch, &mut Given::default()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_resp::stream::commands;

    /// An RDB with three string keys. One expires at 7 ms, one expires at 1000 ms, and one is in another database.
    const RDB: &[u8] = b"REDIS0012\xfe\x03\xfc\x07\0\0\0\0\0\0\0\0\x01k\x01v\
        \xfc\xe8\x03\0\0\0\0\0\0\0\x01l\x01v\
        \xfe\x04\0\x05other\x01v\xff\0\0\0\0\0\0\0\0";

    fn packed(filter: &Filter, replace: bool) -> (Vec<String>, Given) {
        let mut builder = BatchBuilder {
            filter,
            replace,
            now: WallTime::from_ms(500),
            batch: CommandBatch::default(),
            counts: Given::default(),
        };
        RdbReader::new()
            .feed_items(RDB, |item| builder.add_item(&item))
            .unwrap();
        let words = |command: Result<redoubt_resp::stream::Command<'_>, _>| {
            let mut args = command.unwrap().args;
            if args.len() > 3 {
                // Drop the value.
                args.remove(3);
            }
            String::from_utf8(args.join(&b' ')).unwrap()
        };
        (
            commands(&builder.batch.bytes).map(words).collect(),
            builder.counts,
        )
    }

    #[test]
    fn expired_keys_are_skipped_and_keys_are_replaced_only_on_request() {
        let (kept, counts) = packed(&Filter::default(), false);
        assert_eq!(
            kept,
            [
                "SELECT 3",
                "RESTORE l 1000 ABSTTL",
                "SELECT 4",
                "RESTORE other 0 ABSTTL"
            ]
        );
        assert_eq!(counts.over, 1);
        let only = Filter {
            prefixes: [b"oth".to_vec()].into(),
            ..Filter::default()
        };
        assert_eq!(
            packed(&only, true).0,
            ["SELECT 4", "RESTORE other 0 ABSTTL REPLACE"]
        );
    }
}
