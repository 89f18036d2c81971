//! Writes a file that gets its final name only once it is whole and durable.

use crate::Env;
use crate::files::{File, Mode};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::oneshot;

/// A new file under a temporary name. Dropping it removes the file, unless [`PartialFile::publish`] has renamed it.
pub struct PartialFile {
    env: Env,
    path: PathBuf,
    file: Arc<dyn File>,
}

impl PartialFile {
    /// Creates an empty file at the temporary `path`.
    ///
    /// # Errors
    /// When the file exists, or can't be created.
    pub fn create(env: &Env, path: PathBuf) -> io::Result<Self> {
        let (env, file) = (env.clone(), env.files().open(&path, Mode::CreateNew)?);
        Ok(PartialFile { env, path, file })
    }

    /// The open file.
    pub fn file(&self) -> &dyn File {
        &*self.file
    }

    /// Syncs the file, and durably renames it to `path` in the same directory. Another thread does that, so the caller's other tasks go on.
    ///
    /// # Errors
    /// When a step fails. The file may then have its new name, although that name is not durable.
    pub async fn publish(&self, path: &Path) -> io::Result<()> {
        let (files, file) = (Arc::clone(self.env.files()), Arc::clone(&self.file));
        let (from, to) = (self.path.clone(), path.to_owned());
        let sync = move || {
            file.sync_data()?;
            files.rename(&from, &to)?;
            files.sync_dir(to.parent().unwrap_or(&to))
        };
        let (done, synced) = oneshot::channel();
        self.env.spawn_thread("aside", move || drop(done.send(sync())))?;
        synced.await.map_err(io::Error::other)?
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let _absent = self.env.files().remove_large(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_published_file_stays() {
        let (env, dir) = (Env::real(), tempfile::tempdir().unwrap());
        let create = || PartialFile::create(&env, dir.path().join("a.part"));
        let names = || env.files().list(dir.path()).unwrap();
        drop(create().unwrap());
        assert!(names().is_empty());

        let part = create().unwrap();
        assert!(create().is_err(), "two writers never share a file");
        part.file().write_at(&[io::IoSlice::new(b"data")], 0).unwrap();
        part.publish(&dir.path().join("a.rdb")).await.unwrap();
        drop(part);
        assert_eq!(names(), ["a.rdb"]);
        assert_eq!(std::fs::read(dir.path().join("a.rdb")).unwrap(), b"data");
    }
}
