//! Records a proxy's epoch in a file. If the proxy dies, the next proxy process on the same machine can then release the dead proxy's
//! lease.
//!
//! Without the file, every cell would have to wait until that lease expires. A proxy locks the file, and the kernel keeps the lock until
//! that process ends. So if a new process can lock the file, the recorded proxy has ended, and no client is served under its epoch any
//! more. This reasoning does not hold for a copy of the file, or for a record from before the machine's last boot. The new process ignores
//! both.
//!
//! The proxy can do without the file, so other threads make all calls, and no takeover waits for a write. An outdated record is harmless. The
//! journal refuses the release of an earlier epoch, and a record that lacks `served` only makes the next writer wait longer for its clock.

use redoubt_env::files::{DirLock, Mode, read_small};
use redoubt_env::{Env, Task};
use redoubt_types::{Epoch, HolderId, JournalName};
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

const FILE: &str = ".redoubt-proxy-lease";
/// The largest size of the file.
const BYTES_MAX: usize = 256;
/// This file's content changes with each boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// An epoch that a process held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PreviousEpoch {
    pub(super) epoch: Epoch,
    pub(super) holder: HolderId,
    /// Whether clients were served under it.
    pub(super) served: bool,
}

/// Records this process's epochs, if it can lock the file.
pub(super) struct EpochRecorder {
    env: Env,
    path: PathBuf,
    file: Arc<OnceLock<EpochFile>>,
    _writing: Option<Task<()>>,
}

impl EpochRecorder {
    pub(super) fn new(env: &Env, dir: &Path, journal: &JournalName) -> Self {
        EpochRecorder {
            env: env.clone(),
            path: path_in(dir, journal),
            file: Arc::default(),
            _writing: None,
        }
    }

    /// Locks the file, and returns the epoch of a previous process that has certainly died. It waits for a second at most. A later lock
    /// still serves [`EpochRecorder::write`].
    pub(super) async fn open(&self) -> Option<PreviousEpoch> {
        let slot = Arc::clone(&self.file);
        let opened = self.env.on_optional_file(&self.path, move |env, path| {
            let Some((file, previous)) = EpochFile::open(env, path) else {
                return Ok(None);
            };
            slot.get_or_init(|| file);
            Ok(previous)
        });
        opened.await.unwrap_or_else(|error| {
            tracing::warn!(
                "can't open {}, so the lease of a previous proxy process must expire: {error}",
                self.path.display()
            );
            None
        })
    }

    /// Begins to write `record`.
    pub(super) fn write(&mut self, record: PreviousEpoch) {
        let slot = Arc::clone(&self.file);
        self._writing = Some(self.env.write_in_background(&self.path, move |_, _| {
            if let Some(file) = slot.get() {
                file.write(record);
            }
        }));
    }
}

/// Cells of different journals may share the directory.
fn path_in(dir: &Path, journal: &JournalName) -> PathBuf {
    match journal.is_default() {
        true => dir.join(FILE),
        false => dir.join(format!("{FILE}.{journal}")),
    }
}

/// The locked file. Its calls block.
struct EpochFile {
    env: Env,
    path: PathBuf,
    /// Identifies the file and the machine's boot.
    file_identity: String,
    _lock: Box<dyn DirLock>,
}

fn read(env: &Env, path: &Path) -> Option<String> {
    let bytes = read_small(&**env.files(), path, BYTES_MAX).ok()?;
    String::from_utf8(bytes).ok()
}

impl EpochFile {
    /// Locks the file. Also returns the epoch of the previous process, if that process has certainly died. Returns `None` when the
    /// file can't be locked, because another proxy uses it or this proxy may not write to its directory.
    fn open(env: &Env, path: &Path) -> Option<(EpochFile, Option<PreviousEpoch>)> {
        let (lock, [device, number]) = env.files().lock_file(path).ok()?;
        let file_identity = format!("{} {device}:{number}", read(env, Path::new(BOOT_ID))?.trim());
        let previous = read(env, path).and_then(|text| {
            let mut words = text.strip_prefix(&file_identity)?.split_whitespace();
            Some(PreviousEpoch {
                epoch: Epoch::new(words.next()?.parse().ok()?)?,
                holder: HolderId::new(words.next()?.parse().ok()?)?,
                served: words.next()? == "served",
            })
        });
        let epoch_file = EpochFile {
            env: env.clone(),
            path: path.to_owned(),
            file_identity,
            _lock: lock,
        };
        Some((epoch_file, previous))
    }

    /// Records this process's epoch. The record is not synced to disk. Only a crash of the machine could lose it, and a record from before
    /// the last boot is ignored anyway.
    fn write(&self, record: PreviousEpoch) {
        let state = if record.served { "served" } else { "granted" };
        let text = format!(
            "{} {} {} {state}\n",
            self.file_identity,
            record.epoch.get(),
            record.holder.get()
        );
        let written = self.env.files().open(&self.path, Mode::Write).and_then(|file| {
            file.set_len(0)?;
            file.write_at(&[IoSlice::new(text.as_bytes())], 0)
        });
        if let Err(error) = written {
            tracing::debug!(%error, "can't save the epoch: a restarted proxy must wait until the lease ends");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn h18_only_a_dead_process_leaves_an_epoch_to_release() {
        let (env, dir) = (Env::real(), tempfile::tempdir().unwrap());
        let journal = JournalName::default();
        let open = |dir: &Path, journal: &JournalName| EpochFile::open(&env, &path_in(dir, journal));
        let record = PreviousEpoch {
            epoch: Epoch::new(7).unwrap(),
            holder: HolderId::new(9).unwrap(),
            served: true,
        };
        let (epoch_file, previous) = open(dir.path(), &journal).unwrap();
        assert_eq!(previous, None);
        epoch_file.write(record);
        assert!(open(dir.path(), &journal).is_none(), "it lives");
        let other = JournalName::parse("orders").unwrap();
        assert_eq!(open(dir.path(), &other).unwrap().1, None);
        // A copy of the file is not locked, but that does not prove that the process has died.
        let copy = tempfile::tempdir().unwrap();
        let copied_file = env
            .files()
            .open(&copy.path().join(FILE), Mode::CreateNew)
            .unwrap();
        let text = read(&env, &dir.path().join(FILE)).unwrap();
        copied_file.write_at(&[IoSlice::new(text.as_bytes())], 0).unwrap();
        assert_eq!(open(copy.path(), &journal).unwrap().1, None);
        drop(epoch_file);
        let (mut epoch_file, previous) = open(dir.path(), &journal).unwrap();
        assert_eq!(previous, Some(record));
        epoch_file.file_identity = epoch_file.file_identity.replacen('-', "0", 1);
        epoch_file.write(record);
        drop(epoch_file);
        assert_eq!(
            open(dir.path(), &journal).unwrap().1,
            None,
            "the machine was started since"
        );
    }
}
