//! Tries the target before a dataset is built: its address, its login, the user's rights, and whether its keys allow the restore. No
//! check changes the target.

use super::error::GiveError;
use super::options::{Existing, FIRST_DB, MARKER_KEY, RestoreRequest, Selection};
use super::outcome::{Outcome, Tally};
use super::router::{Request, Router};
use super::session::LiveRestore;
use crate::client_mode::target::UNREADABLE_VERSION;
use crate::config::ScratchConfig;
use crate::restore::dataset::RestoreError;
use crate::scratch::{Scratch, ScratchError};
use redoubt_env::Env;
use redoubt_env::net::{BoxFuture, Net};
use redoubt_rdb::{KeyName, Summary, empty_dump};
use redoubt_resp::info::{parse_info, parse_replication};
use redoubt_types::{Db, ReplId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The code of the error for a command or key that the user may not use.
const NO_RIGHT: &str = "NOPERM";

impl LiveRestore {
    /// Connects to the target, and checks it. `list` receives a line for each conflict. In a dry run, and if the keys are named, it
    /// receives a line for every key.
    ///
    /// # Errors
    /// When the target can't be reached, the login lacks a right, or the target holds keys that the options don't allow.
    pub fn connect<'a>(
        env: &'a Env,
        net: Arc<dyn Net>,
        request: RestoreRequest,
        list: Box<dyn Fn(String) + Send + Sync>,
    ) -> BoxFuture<'a, Result<Self, GiveError>> {
        Box::pin(async move {
            let selection = Selection {
                filter: request.filter.clone(),
                keys: request.keys.clone(),
            };
            let tally = Tally {
                outcome: Outcome::default(),
                is_dry_run: request.is_dry_run,
                lists_all: request.is_dry_run || selection.is_by_name(),
                list,
            };
            let mut live = LiveRestore {
                env: env.clone(),
                router: Router::connect(env, net, &request.into).await?,
                selection,
                request,
                tally,
            };
            live.check_rights().await?;
            live.check_settings_rights().await?;
            live.check_existing(None).await?;
            Ok(live)
        })
    }

    /// Returns the current and the previous replid of each master. They show which archives are the target's own. A merge omits the
    /// previous ones, because the archive from before a recovery has those too, and not the fork.
    ///
    /// # Errors
    /// When a master does not answer.
    pub fn replids(&mut self) -> BoxFuture<'_, Result<Vec<ReplId>, GiveError>> {
        Box::pin(async move {
            let mut replids = Vec::new();
            for (_, answer) in self.router.ask_masters(&[b"INFO", b"replication"]).await? {
                if let Ok(info) = parse_replication(answer.replies[0].as_bytes().unwrap_or_default()) {
                    replids.push(info.replid);
                    replids.extend(info.replid2.filter(|_| !self.request.is_merge));
                }
            }
            Ok(replids)
        })
    }

    /// Returns the key that the checks use. A user who restores named keys may have no right to any other key.
    fn probe_key(&self) -> Vec<u8> {
        let named = self
            .selection
            .keys
            .first()
            .filter(|_| self.selection.is_by_name());
        named.map_or(MARKER_KEY, Vec::as_slice).to_vec()
    }

    /// Sends each needed command in a form that changes nothing.
    async fn check_rights(&mut self) -> Result<(), GiveError> {
        let (key, writes) = (self.probe_key(), !self.request.is_dry_run);
        let mut request = Request::about(&key);
        if self.request.is_merge || !writes {
            request = request.and(&[b"DUMP", &key]).and(&[b"PEXPIRETIME", &key]);
        }
        if writes {
            request = request.and(&[b"RESTORE", &key, b"0", b"no value"]);
        }
        if writes && self.request.is_merge {
            request = request.and(&[b"WATCH", &key]).and(&[b"MULTI"]).and(&[b"DISCARD"]);
        }
        if writes && self.needs_marker() {
            // The server checks the user's rights first, and then refuses the time to live.
            request = request.and(&[b"SET", &key, b"", b"PX", b"0"]);
        }
        let answer = self.router.send(FIRST_DB, &[request]).await?.remove(0);
        let mut errors = answer.replies.iter().filter_map(|reply| reply.as_error());
        match errors.find(|error| error.starts_with(NO_RIGHT)) {
            Some(error) => Err(self.router.unfit(format!(
                "the user {} lacks a right: {error}. Name another user in the URL, as in redis://USER@HOST:PORT",
                self.router.seed().user()
            ))),
            None => Ok(()),
        }
    }

    /// Refuses to mix the dataset `name` with existing keys by accident. While the name is unknown, every unfinished restore passes.
    pub(super) async fn check_existing(&mut self, name: Option<&str>) -> Result<(), GiveError> {
        if self.request.existing != Existing::Refuse || self.request.is_merge {
            return Ok(());
        } else if !self.needs_marker() {
            return self.check_named_keys().await;
        }
        let target = self.router.seed().address().to_owned();
        let request = Request::about(MARKER_KEY).and(&[b"GET", MARKER_KEY]);
        let marker = self.router.call(FIRST_DB, request, "GET").await?;
        if let Some(found) = marker.replies[0].as_bytes() {
            let found = String::from_utf8_lossy(found).into_owned();
            return match name {
                Some(name) if name != found => Err(GiveError::Unfinished { target, found }),
                _ => Ok(()),
            };
        }
        let mut keys = 0;
        for (_, answer) in self.router.ask_masters(&[b"INFO", b"keyspace"]).await? {
            self.router.check(&answer, "INFO")?;
            let info = parse_info(answer.replies[0].as_bytes().unwrap_or_default());
            keys += info.keys();
        }
        match keys {
            0 => Ok(()),
            _ => Err(GiveError::HasKeys { target, keys }),
        }
    }

    /// Looks for the named keys in the selected databases, or else in the first. The restore itself notices a key in another database.
    async fn check_named_keys(&mut self) -> Result<(), GiveError> {
        let mut dbs = self.selection.filter.dbs.clone();
        if dbs.is_empty() {
            dbs.insert(FIRST_DB);
        }
        for db in dbs {
            for name in self.selection.keys.clone() {
                let request = Request::about(&name).and(&[b"EXISTS", &name]);
                if self.router.call(db, request, "EXISTS").await?.replies[0].as_int() != Some(0) {
                    let key = KeyName::new(db, &name);
                    return Err(self.router.unfit(format!(
                        "it holds the key {key}. Pass --replace to overwrite it, or --keep to restore only the missing keys"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Whether a named key would be overwritten in every database that has it.
    pub(super) fn replaces_in_any_database(&self) -> bool {
        self.request.existing == Existing::Replace
            && !self.selection.keys.is_empty()
            && self.selection.filter.dbs.is_empty()
    }

    /// Refuses to overwrite a named key in several databases, unless the user has named them. `keys` are the source's.
    pub(super) fn check_one_database<'a>(
        &self,
        keys: impl Iterator<Item = &'a (Db, Vec<u8>)>,
    ) -> Result<(), GiveError> {
        let mut dbs_by_name = BTreeMap::<&[u8], BTreeSet<Db>>::new();
        for (db, name) in keys.filter(|(_, name)| self.selection.keys.contains(name)) {
            dbs_by_name.entry(name).or_default().insert(*db);
        }
        match dbs_by_name.iter().find(|(_, dbs)| dbs.len() > 1) {
            Some((name, dbs)) if self.replaces_in_any_database() => Err(self.router.unfit(format!(
                "the source has the key \"{}\" in the databases {}. Name those that you want with --only-db",
                name.escape_ascii(),
                Vec::from_iter(dbs.iter().map(Db::to_string)).join(", ")
            ))),
            _ => Ok(()),
        }
    }

    /// Checks that the scratch server starts, and that the target reads its values.
    pub(super) async fn check_scratch(&mut self, config: &ScratchConfig) -> Result<(), RestoreError> {
        let mut scratch = Scratch::load(&self.env, config, None).await?;
        let version = scratch.server.rdb_version().await.map_err(ScratchError::from)?;
        if !self.reads_rdb_version(version).await? {
            let why = format!(
                "it can't read what {} writes (RDB version {version}): pass a --redis-server of the same product and version as the target",
                config.server.display()
            );
            return Err(self.router.unfit(why).into());
        }
        Ok(())
    }

    /// Returns `false` if the target refuses values of this RDB version (H24). The probe has no value, so it writes nothing.
    pub(super) async fn reads_rdb_version(&mut self, version: u32) -> Result<bool, GiveError> {
        // A named key may exist, and the server would then refuse the probe without reading it.
        let key = [b"{", &self.probe_key()[..], b"}:probe"].concat();
        let key = if self.selection.is_by_name() {
            &key[..]
        } else {
            MARKER_KEY
        };
        let request = Request::about(key).and(&[b"RESTORE", key, b"0", &empty_dump(version)]);
        let answer = self.router.send(FIRST_DB, &[request]).await?.remove(0);
        Ok(!answer
            .error()
            .is_some_and(|error| error.contains(UNREADABLE_VERSION)))
    }

    /// Checks that the target has the wanted databases of a dataset.
    pub(super) async fn check_databases(&mut self, summary: &Summary) -> Result<(), GiveError> {
        let mut dbs = Vec::from_iter(summary.keys_by_db.keys().copied());
        dbs.retain(|db| *db != FIRST_DB && self.selection.filter.has_db(*db) && !self.selection.is_by_name());
        // The highest database decides which line the target needs.
        if let Some(db) = dbs.into_iter().max() {
            let request = Request::about(MARKER_KEY).and(&[b"SELECT", db.to_string().as_bytes()]);
            let request = request.and(&[b"SELECT", b"0"]);
            let what = format!(
                "database {db}, which has keys to restore (its servers need the line `databases {}` or a higher number, or --only-db 0 \
                 leaves those keys out)",
                u64::from(db.get()) + 1
            );
            self.router.call(FIRST_DB, request, &what).await?;
        }
        Ok(())
    }
}
