//! Writes a file that gets its final name only once it is whole and durable.

use crate::Env;
use crate::files::{File, Mode};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A new file under a temporary name. Dropping it removes the file, unless [`PartialFile::publish`] has renamed it.
pub struct PartialFile {
    env: Env,
    path: PathBuf,
    file: Arc<dyn File>,
}

impl PartialFile {
    /// Creates an empty file at the temporary `path`. Blocks.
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

    /// Writes `bytes` at `pos`. Another thread does that, so the caller's other tasks go on.
    ///
    /// # Errors
    /// When the write fails.
    pub async fn write_at(&self, bytes: Vec<u8>, pos: u64) -> io::Result<()> {
        let file = Arc::clone(&self.file);
        let written = self.env.on_file_thread(&self.path, move |_, _| {
            file.write_at(&[IoSlice::new(&bytes)], pos)
        });
        written.await
    }

    /// Syncs the file, and durably renames it to `path` in the same directory. Another thread does that, so the caller's other tasks go on.
    ///
    /// # Errors
    /// When a step fails. The file may then have its new name, although that name is not durable.
    pub async fn publish(&self, path: &Path) -> io::Result<()> {
        let (file, to) = (Arc::clone(&self.file), path.to_owned());
        let published = self.env.on_file_thread(&self.path, move |env, from| {
            file.sync_data()?;
            env.files().rename(from, &to)?;
            env.files().sync_dir(to.parent().unwrap_or(&to))
        });
        published.await
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let (path, file) = (self.path.clone(), Arc::clone(&self.file));
        self.env.clean_up(move |env| {
            let _absent = env.files().remove_large(&path);
            // Closing a file can hang too.
            drop(file);
        });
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
        part.write_at(b"data".to_vec(), 0).await.unwrap();
        part.publish(&dir.path().join("a.rdb")).await.unwrap();
        drop(part);
        assert_eq!(names(), ["a.rdb"]);
        assert_eq!(std::fs::read(dir.path().join("a.rdb")).unwrap(), b"data");
    }
}
