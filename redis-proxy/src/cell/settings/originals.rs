//! Remembers the value that a server had before the journal first kept a user or parameter, so that a rejoin can undo that change.
//!
//! Say that `app` is in every server's configuration, and a cut-off source changes its password. The promoted region's journal has no entry
//! for `app`. After the rejoin, neither has this journal, and only the earlier value can replace that password.
//!
//! The values are in a file in `--aside-dir`, because a rejoin ends every proxy. They belong to one server process. So the file needs no
//! sync: a crash of the machine also ends that process. The proxy can do without the file, so other threads make all calls.

use super::server::{self, CallError};
use crate::session::upstream::{Control, DEFAULT_USER};
use redoubt_client::{Client, SETTINGS_FILE_BYTES_MAX, WriterError, settings_from_file, settings_to_file};
use redoubt_env::blocking::lock;
use redoubt_env::files::{read_small, write_private};
use redoubt_env::{Env, Task, planted};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{
    ClusterId, RegionRole, RunId, Setting, SettingName, Settings, SettingsTable, WallTime, payload_crc,
};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::oneshot;

/// The most users whose rules are remembered, besides `default`. Each new one rewrites the file.
const USERS_MAX: usize = 256;
/// A mirror copies the settings beside the stream. This bounds their delay, and the difference of two hosts' clocks.
const MIRRORED_WITHIN_MS: u64 = 60_000;
/// The longest time by which a write of the file delays a takeover, or a client's change.
const SAVE_WAIT_MAX: Duration = Duration::from_millis(250);

/// The earlier values of one cell's server.
pub(super) struct Originals {
    env: Env,
    client: Client,
    path: PathBuf,
    record: Mutex<Option<Record>>,
    /// The last write of the file, and a channel that closes at its end.
    saving: Mutex<Option<Task<()>>>,
    saved: Mutex<Option<oneshot::Receiver<()>>>,
}

#[derive(Debug, PartialEq, Eq)]
struct Record {
    run_id: RunId,
    /// The journal's id when the server got its settings. A later id of that journal shows a rejoin.
    cluster: Option<ClusterId>,
    /// Each name's earlier value, and when the server got its first change. A user that did not exist has no value.
    values: BTreeMap<SettingName, (Option<Vec<u8>>, WallTime)>,
}

impl Record {
    fn empty(run_id: RunId) -> Record {
        Record {
            run_id,
            cluster: None,
            values: BTreeMap::new(),
        }
    }

    fn entries(&self) -> impl Iterator<Item = Setting> {
        self.values.iter().map(|(name, (value, _))| Setting {
            name: name.clone(),
            value: value.clone(),
            is_created: false,
        })
    }

    /// The file has a line with the run id, the cluster id and the time of each entry, and then the format of `redoubt settings export`.
    fn encode(&self) -> Vec<u8> {
        let mut settings = Settings::default();
        settings.entries.extend(self.entries());
        let cluster = self.cluster.map(|id| id.to_string()).unwrap_or_default();
        let times = String::from_iter(self.values.values().map(|(_, at)| format!(" {}", at.ms())));
        [
            format!("{} {cluster}{times}\n", self.run_id).into_bytes(),
            settings_to_file(&settings),
        ]
        .concat()
    }

    /// Returns `None` for a damaged file, and for that of another process.
    fn decode(file: &[u8], run_id: RunId) -> Option<Record> {
        let mut parts = file
            .strip_prefix(format!("{run_id} ").as_bytes())?
            .splitn(2, |b| *b == b'\n');
        let mut words = std::str::from_utf8(parts.next()?).ok()?.split(' ');
        let cluster = words.next()?.parse().ok();
        let entries = settings_from_file(parts.next()?).ok()?.entries;
        let values = BTreeMap::from_iter(entries.into_iter().map(|it| (it.name, it.value)));
        let timed = values.into_iter().map(|(name, value)| {
            let changed_at = WallTime::from_ms(words.next()?.parse().ok()?);
            Some((name, (value, changed_at)))
        });
        Some(Record {
            run_id,
            cluster,
            values: timed.collect::<Option<_>>()?,
        })
    }

    /// Whether the mirror had the first change of `name` before its promotion, which has kept the stream up to `kept_until`. If the source
    /// lacks such a name, an administrator has removed it, and its earlier value may be a password that was revoked long ago.
    fn was_mirrored(&self, name: &SettingName, kept_until: Option<WallTime>) -> bool {
        let times = self.values.get(name).zip(kept_until);
        times.is_some_and(|((_, changed), kept)| changed.ms() + MIRRORED_WITHIN_MS < kept.ms())
    }

    /// Returns the names among `entries` whose earlier value is still needed. The journal itself deletes a created user in a rejoin.
    fn lacking<'a>(&self, entries: impl IntoIterator<Item = &'a Setting>) -> Vec<&'a SettingName> {
        let mut users = self.values.keys().filter(|name| name.is_user()).count();
        let new = entries
            .into_iter()
            .filter(|it| !it.is_created && !self.values.contains_key(&it.name));
        let has_room = |name: &&SettingName| {
            users += usize::from(name.is_user());
            !name.is_user() || users <= USERS_MAX || name.as_bytes() == DEFAULT_USER.as_bytes()
        };
        new.map(|entry| &entry.name).filter(has_room).collect()
    }
}

impl Originals {
    /// Several cells may share `dir`, so the file's name depends on the `server`'s address.
    pub(super) fn new(env: Env, client: Client, dir: &Path, server: &str) -> Self {
        let name = format!(".redoubt-proxy-settings-{:08x}", payload_crc(server.as_bytes()));
        Originals {
            env,
            client,
            path: dir.join(name),
            record: Mutex::default(),
            saving: Mutex::default(),
            saved: Mutex::default(),
        }
    }

    /// Reads the record of the process `run_id` from the file, unless that was done. A file that does not answer counts as lost.
    pub(super) async fn load(&self, run_id: RunId) {
        let loaded = lock(&self.record).as_ref().map(|record| record.run_id);
        if loaded == Some(run_id) {
            return;
        }
        let read = self.env.on_optional_file(&self.path, |env, path| {
            read_small(&**env.files(), path, SETTINGS_FILE_BYTES_MAX)
        });
        let stored = read.await.ok().and_then(|file| Record::decode(&file, run_id));
        let mut record = lock(&self.record);
        // Another task may have loaded and changed the record meanwhile.
        record.take_if(|record| record.run_id != run_id);
        record.get_or_insert_with(|| stored.unwrap_or_else(|| Record::empty(run_id)));
    }

    /// Calls `task` with the record of the process `run_id`, which must be loaded.
    fn with_record<T>(&self, run_id: RunId, task: impl FnOnce(&mut Record) -> T) -> T {
        let mut record = lock(&self.record);
        record.take_if(|record| record.run_id != run_id);
        task(record.get_or_insert_with(|| Record::empty(run_id)))
    }

    /// Begins to write the file.
    fn save(&self, record: &Record) {
        let (bytes, (done, saved)) = (record.encode(), oneshot::channel::<()>());
        let saving = self.env.write_in_background(&self.path, move |env, path| {
if let Err(error) = write_private(&**env.files(), path, &bytes) {
                tracing::info!(%error, "can't write to --aside-dir, so this cell's server must restart after a `redoubt mirror rejoin`");
            }
            drop(done);
        });
        *lock(&self.saving) = Some(saving);
        *lock(&self.saved) = Some(saved);
    }

    /// Waits briefly for the last write, so that a working disk has a value before the server or the journal loses it.
    pub(super) async fn wait_until_saved(&self) {
        let saved = lock(&self.saved).take();
        if let Some(saved) = saved {
            let _saved_or_late = self.env.timeout(SAVE_WAIT_MAX, saved).await;
        }
    }

    /// Remembers the values that the process `run_id` had before it got `entries`. `earlier` returns `None` for an unknown value. Call
    /// [`Originals::load`] first.
    pub(super) fn remember<'a>(
        &self,
        run_id: RunId,
        entries: impl IntoIterator<Item = &'a Setting>,
        earlier: impl Fn(&SettingName) -> Option<Option<Vec<u8>>>,
    ) {
        self.with_record(run_id, |record| {
            let names = record.lacking(entries).into_iter();
            let values = names.filter_map(|name| Some((name.clone(), (earlier(name)?, self.env.wall()))));
            let values = Vec::from_iter(values);
            if !values.is_empty() {
                record.values.extend(values);
                record.cluster = record.cluster.or(self.client.cluster());
                self.save(record);
            }
        });
    }

    /// Works like [`Originals::remember`], and reads the values from a server that is about to get `entries`.
    pub(super) async fn read(
        &self,
        control: &mut Control,
        run_id: RunId,
        entries: &[&Setting],
    ) -> Result<(), CallError> {
        self.load(run_id).await;
        let names = self.with_record(run_id, |record| record.lacking(entries.iter().copied()));
        let (users, parameters): (Vec<_>, Vec<_>) = names.into_iter().partition(|name| name.is_user());
        let patterns = Vec::from_iter(parameters.into_iter().map(SettingName::as_bytes));
        let parameters = match patterns.is_empty() {
            true => None,
            false => server::read_parameters(control, &patterns).await?,
        };
        let users = server::read_users(control, &users).await?;
        self.remember(run_id, entries.iter().copied(), |name| match name.is_user() {
            true => Some(users.as_ref()?.get(name).cloned()),
            false => parameters.as_ref()?.get(name).cloned().map(Some),
        });
        self.wait_until_saved().await;
        Ok(())
    }

    /// Returns the entries that undo the changes which a rejoin has removed from `kept`. Call [`Originals::forget`] once the server has
    /// them. A name that an administrator has removed needs no entry, because each server keeps that value until it restarts.
    ///
    /// # Errors
    /// When the journal can't tell why it lacks a name.
    pub(super) async fn discarded(
        &self,
        run_id: RunId,
        kept: &SettingsTable,
    ) -> Result<Vec<Setting>, WriterError> {
        self.load(run_id).await;
        let (missing, cluster) = self.with_record(run_id, |record| {
            let is_missing = |name: &SettingName| kept.get(name).is_none();
            let any = record.values.keys().any(is_missing);
            let missing = any.then(|| Vec::from_iter(record.entries().filter(|it| is_missing(&it.name))));
            (missing.unwrap_or_default(), record.cluster)
        });
        if missing.is_empty() && (cluster.is_none() || cluster == self.client.cluster()) {
            return Ok(missing);
        }
        let seen = match self.client.region(RPC_DEADLINE).await {
            Ok(seen) => Some(seen),
            Err(_) if missing.is_empty() => None,
            Err(error) => return Err(error),
        };
        // A rejoin changes the id and copies the settings in either order. A journal has a lag only once it has the source's settings.
        let has_rejoined = seen.as_ref().is_some_and(|seen| {
            seen.status.own.role == RegionRole::Joining
                || cluster.is_some_and(|id| seen.journal.cluster.is_rejoin_of(id))
        });
        let undoes = has_rejoined && kept.is_on() && !planted::on("rejoin_keeps_unmirrored_values");
        let source = seen.as_ref().and_then(|it| it.status.remote.as_ref());
        let kept_until = source.and_then(|it| it.forced_at).map(|(_, at)| at);
        let (unmirrored, removed): (Vec<_>, Vec<_>) = self.with_record(run_id, |record| {
            let is_unmirrored = |it: &Setting| undoes && !record.was_mirrored(&it.name, kept_until);
            missing.into_iter().partition(is_unmirrored)
        });
        self.forget(run_id, &removed);
        if !unmirrored.is_empty() {
            return Ok(unmirrored);
        }
        if let Some(seen) =
            seen.filter(|it| it.status.own.lag.is_some() && it.settings_revision == kept.revision())
        {
            self.with_record(run_id, |record| {
                if record.cluster.replace(seen.journal.cluster) != record.cluster {
                    self.save(record);
                }
            });
        }
        Ok(Vec::new())
    }

    /// Forgets the earlier values of `entries`.
    pub(super) fn forget(&self, run_id: RunId, entries: &[Setting]) {
        if !entries.is_empty() {
            self.with_record(run_id, |record| {
                for entry in entries {
                    record.values.remove(&entry.name);
                }
                self.save(record);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str, is_created: bool) -> Setting {
        Setting {
            name: SettingName::User(name.into()),
            value: Some("on".into()),
            is_created,
        }
    }

    fn record() -> Record {
        let [first, second] = [1000, 2000].map(WallTime::from_ms);
        let values = BTreeMap::from([
            (user("app", false).name, (None, first)),
            (SettingName::Parameter("save".into()), (Some(Vec::new()), second)),
        ]);
        Record {
            run_id: RunId::from_random([1; 20]),
            cluster: Some(ClusterId::new([2; 16])),
            values,
        }
    }

    #[test]
    fn only_a_change_long_before_the_promotion_counts_as_mirrored() {
        let name = user("app", false).name;
        let was_mirrored = |ms: Option<u64>| record().was_mirrored(&name, ms.map(WallTime::from_ms));
        assert!(was_mirrored(Some(3_600_000)) && !was_mirrored(Some(5000)) && !was_mirrored(None));
    }

    #[test]
    fn only_the_same_process_gets_the_values_of_a_whole_file() {
        let (file, run_id) = (record().encode(), record().run_id);
        assert_eq!(Record::decode(&file, run_id), Some(record()));
        assert_eq!(Record::decode(&file, RunId::from_random([3; 20])), None);
        assert!((0..file.len()).all(|len| Record::decode(&file[..len], run_id).is_none()));
    }

    #[test]
    fn the_first_value_stays_and_default_always_has_room() {
        assert!(
            record()
                .lacking(&[user("app", false), user("new", true)])
                .is_empty()
        );
        let mut many = Vec::from_iter((0..1000).map(|n| user(&n.to_string(), false)));
        many.push(user(DEFAULT_USER, false));
        let lacking = record().lacking(&many);
        assert_eq!(
            (lacking.len(), lacking.last().copied()),
            (USERS_MAX, Some(&many[1000].name))
        );
    }
}
