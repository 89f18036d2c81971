//! Restores a past dataset into a server that is in use, as one of its clients. The server may be a running cluster's proxy.
//!
//! No existing key is touched unless the user asks to replace keys. Each value is sent with `RESTORE`, which the server refuses if the key
//! exists, so no concurrent write is lost. A server that holds keys is refused unless the user says what to do with them. So past and
//! current data are never mixed by accident.
//!
//! A restore can be interrupted at any moment and run again. While it runs, a marker key names the dataset. A later run that finds the
//! marker knows that the other keys come from the earlier run, and continues.
//!
//! Only a few hundred keys, or one large value, are in memory at a time.

use super::batch::passes;
use super::endpoint::Endpoint;
use super::filter::Filter;
use super::target::{Target, TargetError};
use super::translate::POSITION_DB;
use crate::config::RDB_READ_BYTES;
use bytes::BytesMut;
use redoubt_env::Env;
use redoubt_env::files::Mode;
use redoubt_env::net::{BoxFuture, Net};
use redoubt_rdb::{Item, KeyItem, RdbError, RdbReader, Summary};
use redoubt_resp::reply::Value;
use redoubt_resp::stream::encode_command;
use redoubt_types::{Db, Offset, WallTime};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The marker key in database 0, which names the dataset that is being restored.
const UNDER_WAY: &str = "redoubt:restoring";
/// The number of commands at which a pipeline is sent.
const COMMANDS_AT_ONCE: usize = 500;
/// The size at which a pipeline is sent.
const BYTES_AT_ONCE: usize = 1024 * 1024;
/// The pause between two attempts to reach the server.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long one pipeline is retried. It is longer than a failover takes.
const PATIENCE: Duration = Duration::from_secs(120);
/// The most bytes of a key's name that a message shows.
const NAME_BYTES_MAX: usize = 100;

/// What to do with the server's existing keys.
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
    /// What to do with its existing keys.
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
    /// The number of existing keys and libraries that were kept instead.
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
        "{target} was left as it was: it holds {keys} keys. Say --keep if those are to stay as they are, and only what is missing is to be \
         restored; or --replace if a restored key is to take the place of one that has its name"
    )]
    HasKeys {
        /// Its address.
        target: String,
        /// The number of keys.
        keys: u64,
    },
    /// The restore of another dataset is unfinished.
    #[error(
        "{target} was left as it was: another restore into it was not finished ({found}). Finish that by saying it again; or say --keep or \
         --replace"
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
    #[error("{target} refuses {what}: {error}. What was restored before stays; say the same again to go on")]
    Refused {
        /// Its address.
        target: String,
        /// The refused key or command.
        what: String,
        /// The server's error reply.
        error: String,
    },
    /// The server has been unavailable for too long.
    #[error("{target}: {why}. What was restored before stays; say the same again to go on")]
    Lost {
        /// Its address.
        target: String,
        /// What happened.
        why: String,
    },
    /// The RDB can't be read.
    #[error("the dataset can't be read: {0}")]
    Io(#[from] io::Error),
    /// The RDB is damaged.
    #[error("the dataset can't be read: {0}")]
    Rdb(#[from] RdbError),
}

/// The command that a reply belongs to.
enum Asked {
    Select(Db),
    Key(Vec<u8>),
    Function,
}

impl Asked {
    fn shown(&self) -> String {
        match self {
            Asked::Select(db) => format!("database {db}"),
            Asked::Key(name) => format!("the key \"{}\"", name.escape_ascii()),
            Asked::Function => "a function library".to_owned(),
        }
    }
}

/// A pipeline of commands.
#[derive(Default)]
struct Parcel {
    bytes: BytesMut,
    asked: Vec<Asked>,
    /// The database that is selected after the last command.
    db: Option<Db>,
}

impl Parcel {
    fn is_full(&self) -> bool {
        self.asked.len() >= COMMANDS_AT_ONCE || self.bytes.len() >= BYTES_AT_ONCE
    }

    fn push(&mut self, db: Db, args: &[&[u8]], asked: Asked) {
        if self.db != Some(db) {
            encode_command(&[b"SELECT", db.to_string().as_bytes()], &mut self.bytes);
            self.asked.push(Asked::Select(db));
            self.db = Some(db);
        }
        encode_command(args, &mut self.bytes);
        self.asked.push(asked);
    }
}

/// Turns the items of a dataset into commands. It is pure.
struct Packer<'a> {
    filter: &'a Filter,
    replace: bool,
    now: WallTime,
    parcel: Parcel,
    given: Given,
}

impl Packer<'_> {
    fn pack(&mut self, item: &Item<'_>) {
        match item {
            Item::ModuleAux => self.given.lacks_module_data = true,
            // Libraries belong to no database and no key, so any filter excludes them.
            Item::Function(_) if !self.filter.dbs.is_empty() || !self.filter.prefixes.is_empty() => {}
            Item::Function(code) if self.replace => {
                let args: [&[u8]; 4] = [b"FUNCTION", b"LOAD", b"REPLACE", code];
                self.parcel.push(POSITION_DB, &args, Asked::Function);
            }
            Item::Function(code) => {
                let args: [&[u8]; 3] = [b"FUNCTION", b"LOAD", code];
                self.parcel.push(POSITION_DB, &args, Asked::Function);
            }
            Item::Key(key) if !self.filter.has(key.db) || !self.filter.has_key(key.key) => {}
            Item::Key(key) if key.db == POSITION_DB && key.key == UNDER_WAY.as_bytes() => {}
            Item::Key(key) => self.key(key),
        }
    }

    fn key(&mut self, key: &KeyItem<'_>) {
        let expires_at_ms = key.expires_at_ms.unwrap_or(0);
        // Skip an expired key. With REPLACE, restoring it would delete the current key of that name.
        if key.expires_at_ms.is_some() && u64::try_from(expires_at_ms).unwrap_or(0) <= self.now.ms() {
            self.given.over += 1;
            return;
        }
        let (time, dump) = (expires_at_ms.to_string(), key.dump());
        let args: [&[u8]; 6] = [b"RESTORE", key.key, time.as_bytes(), &dump, b"ABSTTL", b"REPLACE"];
        let args = if self.replace { &args[..] } else { &args[..5] };
        let name = key.key[..key.key.len().min(NAME_BYTES_MAX)].to_vec();
        self.parcel.push(key.db, args, Asked::Key(name));
    }
}

/// Restores the RDB at `rdb`, which `summary` describes, into the server. `what` names the dataset.
///
/// # Errors
/// When the server is not a valid target, refuses a key or stays unavailable, or the RDB can't be read. Another call continues the restore.
pub(crate) fn give<'a>(
    env: &'a Env,
    net: Arc<dyn Net>,
    to: &'a Recipient,
    rdb: (&'a Path, &'a Summary),
    what: &'a str,
    progress: &'a (dyn Fn(String) + Send + Sync),
) -> BoxFuture<'a, Result<Given, GiveError>> {
    // The future is boxed so that only this crate compiles it.
    Box::pin(give_unboxed(env, net, to, rdb, what, progress))
}

async fn give_unboxed(
    env: &Env,
    net: Arc<dyn Net>,
    to: &Recipient,
    (rdb, summary): (&Path, &Summary),
    what: &str,
    progress: &(dyn Fn(String) + Send + Sync),
) -> Result<Given, GiveError> {
    let mut giver = Giver {
        env: env.clone(),
        net,
        to,
        conn: None,
    };
    giver.begin(summary, what).await?;
    let mut packer = Packer {
        filter: &to.filter,
        replace: to.existing == Existing::Replace,
        now: env.wall(),
        parcel: Parcel::default(),
        given: Given::default(),
    };
    let file = env.files().open(rdb, Mode::Read)?;
    let (mut reader, mut buf, mut at) = (RdbReader::new(), vec![0; RDB_READ_BYTES], 0);
    loop {
        let read = file.read_at(&mut buf, at)?;
        at += read as u64;
        reader.feed_items(&buf[..read], |item| packer.pack(&item))?;
        if packer.parcel.is_full() || read == 0 {
            giver
                .send(std::mem::take(&mut packer.parcel), &mut packer.given)
                .await?;
            let Given { keys, kept, .. } = packer.given;
            progress(format!("restored {keys} keys, kept {kept}, of {}", summary.keys));
        }
        if read == 0 {
            break;
        }
    }
    reader.finish()?;
    giver.call(&[b"DEL", UNDER_WAY.as_bytes()]).await?;
    Ok(packer.given)
}

struct Giver<'a> {
    env: Env,
    net: Arc<dyn Net>,
    to: &'a Recipient,
    /// The connection, which is kept between two pipelines.
    conn: Option<Target>,
}

impl Giver<'_> {
    fn target(&self) -> String {
        self.to.into.address().to_owned()
    }

    fn unfit(&self, why: String) -> GiveError {
        GiveError::Unfit {
            target: self.target(),
            why,
        }
    }

    /// Checks that the server may get the dataset, and writes the marker key.
    async fn begin(&mut self, summary: &Summary, what: &str) -> Result<(), GiveError> {
        let failed = |e: TargetError| GiveError::Unfit {
            target: self.to.into.address().to_owned(),
            why: e.to_string(),
        };
        let mut conn = Target::open(&self.env, &self.net, &self.to.into)
            .await
            .map_err(failed)?;
        let state = conn.state().await.map_err(failed)?;
        if state.is_cluster {
            return Err(self.unfit("it is part of a Redis cluster".to_owned()));
        }
        if state.is_replica {
            return Err(self.unfit("it is a replica: name its master, or the proxy".to_owned()));
        }
        let under_way = UNDER_WAY.as_bytes();
        let found = conn.call(&[b"GET", under_way]).await.map_err(failed)?;
        let found = found
            .as_bytes()
            .map(|found| String::from_utf8_lossy(found).into_owned());
        let keys: u64 = state.keys.iter().map(|(_, keys)| keys).sum();
        match (self.to.existing, found) {
            (Existing::Refuse, Some(found)) if found != what => {
                let target = self.target();
                return Err(GiveError::Unfinished { target, found });
            }
            (Existing::Refuse, None) if keys > 0 => {
                let target = self.target();
                return Err(GiveError::HasKeys { target, keys });
            }
            _ => {}
        }
        if !conn.reads(UNDER_WAY, summary.version).await.map_err(failed)? {
            return Err(self.unfit(format!(
                "it is {} and can't read what {} wrote (RDB version {}): name one like the cluster's servers by --redis-server",
                state.server,
                summary.server.as_deref().unwrap_or("the scratch server"),
                summary.version
            )));
        }
        for db in summary.keys_by_db.keys().filter(|db| self.to.filter.has(**db)) {
            let selected = conn.call(&[b"SELECT", db.to_string().as_bytes()]).await;
            selected.map_err(|e| failed(e.about(&format!("SELECT {db}"))))?;
        }
        conn.call(&[b"SELECT", b"0"]).await.map_err(failed)?;
        conn.call(&[b"SET", under_way, what.as_bytes()])
            .await
            .map_err(failed)?;
        self.conn = Some(conn);
        Ok(())
    }

    /// Sends a pipeline, and retries until all its commands are answered. A retry may find the keys that the earlier attempt restored.
    async fn send(&mut self, parcel: Parcel, given: &mut Given) -> Result<(), GiveError> {
        if parcel.asked.is_empty() {
            return Ok(());
        }
        let (begun, mut again) = (self.env.now(), false);
        loop {
            let why = match self.answers(&parcel).await {
                Ok(answers) => match self.count(&parcel, &answers, again, given)? {
                    None => return Ok(()),
                    Some(why) => why,
                },
                Err(TargetError::Lost(why) | TargetError::Later(why)) => why,
                Err(TargetError::Refused { command, error }) => {
                    return Err(GiveError::Refused {
                        target: self.target(),
                        what: command,
                        error,
                    });
                }
            };
            (self.conn, again) = (None, true);
            if self.env.now().since(begun) > PATIENCE {
                let target = self.target();
                return Err(GiveError::Lost { target, why });
            }
            self.env.sleep(RETRY_PAUSE).await;
        }
    }

    async fn answers(&mut self, parcel: &Parcel) -> Result<Vec<Value>, TargetError> {
        let mut conn = self.open().await?;
        let answers = conn.pipeline(&parcel.bytes, parcel.asked.len()).await?;
        self.conn = Some(conn);
        Ok(answers)
    }

    async fn open(&mut self) -> Result<Target, TargetError> {
        match self.conn.take() {
            Some(conn) => Ok(conn),
            None => Target::open(&self.env, &self.net, &self.to.into).await,
        }
    }

    /// Adds a pipeline's results to `given`, or returns the reason why it must be sent again.
    fn count(
        &self,
        parcel: &Parcel,
        answers: &[Value],
        again: bool,
        given: &mut Given,
    ) -> Result<Option<String>, GiveError> {
        let mut now = *given;
        for (asked, answer) in parcel.asked.iter().zip(answers) {
            let error = answer.as_error();
            // An existing library is reported only in the error's text, with no code.
            let is_there = error.is_some_and(|e| e.starts_with("BUSYKEY") || e.contains("already exists"));
            match (asked, error) {
                (_, Some(error)) if passes(error) => return Ok(Some(error.to_owned())),
                (Asked::Key(_) | Asked::Function, Some(_)) if is_there && !again => now.kept += 1,
                (_, Some(error)) if !is_there => {
                    return Err(GiveError::Refused {
                        target: self.target(),
                        what: asked.shown(),
                        error: error.to_owned(),
                    });
                }
                (Asked::Select(_), _) => {}
                (Asked::Key(_), _) => now.keys += 1,
                (Asked::Function, _) => now.functions += 1,
            }
        }
        *given = now;
        Ok(None)
    }

    /// Sends one command in database 0, and retries it like a pipeline.
    async fn call(&mut self, args: &[&[u8]]) -> Result<(), GiveError> {
        let mut parcel = Parcel::default();
        parcel.push(POSITION_DB, args, Asked::Select(POSITION_DB));
        self.send(parcel, &mut Given::default()).await
    }
}

/// Returns the dataset's name, by which [`give`] recognizes an earlier run.
pub(crate) fn named(cluster: impl std::fmt::Display, at: Offset, filter: &Filter) -> String {
    format!("cluster={cluster} offset={at} filter={filter}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_resp::stream::commands;

    /// A string that expires at 7, one that expires at 1000, and one in another database.
    const RDB: &[u8] = b"REDIS0012\xfe\x03\xfc\x07\0\0\0\0\0\0\0\0\x01k\x01v\
        \xfc\xe8\x03\0\0\0\0\0\0\0\x01l\x01v\
        \xfe\x04\0\x05other\x01v\xff\0\0\0\0\0\0\0\0";

    fn packed(filter: &Filter, replace: bool) -> (Vec<String>, Given) {
        let mut packer = Packer {
            filter,
            replace,
            now: WallTime::from_ms(500),
            parcel: Parcel::default(),
            given: Given::default(),
        };
        RdbReader::new()
            .feed_items(RDB, |item| packer.pack(&item))
            .unwrap();
        let words = |command: Result<redoubt_resp::stream::Command<'_>, _>| {
            let mut args = command.unwrap().args;
            if args.len() > 3 {
                // Drop the value.
                args.remove(3);
            }
            String::from_utf8(args.join(&b' ')).unwrap()
        };
        (commands(&packer.parcel.bytes).map(words).collect(), packer.given)
    }

    #[test]
    fn what_is_over_is_not_given_and_nothing_is_replaced_unasked() {
        let (kept, given) = packed(&Filter::default(), false);
        assert_eq!(
            kept,
            [
                "SELECT 3",
                "RESTORE l 1000 ABSTTL",
                "SELECT 4",
                "RESTORE other 0 ABSTTL"
            ]
        );
        assert_eq!(given.over, 1);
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
