//! Remembers the nodes that a waiting program has seen, so that a restart does not replace the administrator's choice (H26).

use redoubt_env::files::{read_small, remove_if_present};
use redoubt_env::{Env, PartialFile, planted};
use redoubt_types::JournalName;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

const FILE_BYTES_MAX: usize = 64 * 1024;

/// The endpoints that must describe the journal again before the program chooses a cluster. The file has one in each line.
pub(super) struct Awaited {
    env: Env,
    file: Option<PathBuf>,
    /// Whether the file existed at the start. It may list only nodes that are no endpoints any more.
    had_file: bool,
    endpoints: BTreeSet<String>,
}

impl Awaited {
    /// Reads the file of `journal` in `dir`. Only the program's present `endpoints` count. It waits for a file system that hangs, because
    /// the file may forbid a choice.
    pub(super) async fn read(
        env: &Env,
        dir: Option<&Path>,
        journal: &JournalName,
        endpoints: &[String],
    ) -> Awaited {
        let dir = dir.filter(|_| !planted::on("h26_wait_is_forgotten"));
        let file = dir.map(|dir| dir.join(format!("awaited-nodes-{journal}")));
        let bytes = match &file {
            Some(file) => {
                let read =
                    env.on_file_thread(file, |env, file| read_small(&**env.files(), file, FILE_BYTES_MAX));
                read.await.ok()
            }
            None => None,
        };
        let had_file = bytes.is_some();
        let text = String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default();
        let listed = endpoints.iter().filter(|at| text.lines().any(|line| line == *at));
        Awaited {
            env: env.clone(),
            file,
            had_file,
            endpoints: listed.cloned().collect(),
        }
    }

    /// Returns why the program must wait, if `answering` lacks an awaited node.
    pub(super) fn why_wait(&self, answering: &[&str]) -> Option<String> {
        let silent = self.endpoints.iter().map(String::as_str);
        let silent = Vec::from_iter(silent.filter(|at| !answering.contains(at))).join(", ");
        let file = self
            .file
            .as_deref()
            .map(|file| std::path::absolute(file).unwrap_or_else(|_| file.to_owned()));
        let delete = file.map_or(String::new(), |file| format!("delete {} and ", file.display()));
        (!silent.is_empty()).then(|| {
            format!(
                "two clusters have answered, and the journal is now missing at {silent}, so this program joins neither cluster. Start \
                 those nodes. If they are gone for good, {delete}restart this program"
            )
        })
    }

    pub(super) async fn add(&mut self, answering: &[&str]) {
        let before = self.endpoints.len();
        self.endpoints.extend(answering.iter().map(|at| (*at).to_owned()));
        if let Some(file) = self.file.as_ref().filter(|_| self.endpoints.len() > before)
            && let Err(error) = self.write(file).await
        {
            tracing::warn!(
                "can't write {}: {error}. After a restart, this program joins a cluster as soon as the other one is silent",
                file.display()
            );
        }
    }

    async fn write(&self, file: &Path) -> io::Result<()> {
        let text = String::from_iter(self.endpoints.iter().map(|at| format!("{at}\n")));
        // A proxy and a replay may share the directory.
        let part = file.with_extension(format!("{:x}", self.env.random_nonzero()));
        let created = self
            .env
            .on_file_thread(&part, |env, part| PartialFile::create(env, part.to_owned()));
        let part = created.await?;
        part.write_at(text.into_bytes(), 0).await?;
        part.publish(file).await
    }

    /// Removes the file, because the administrator has chosen.
    pub(super) async fn forget(self) {
        let exists = self.had_file || !self.endpoints.is_empty();
        let Some(file) = self.file.as_deref().filter(|_| exists) else {
            return;
        };
        let removed = self
            .env
            .on_optional_file(file, |env, file| remove_if_present(&**env.files(), file));
        if let Err(error) = removed.await {
            tracing::warn!(
                "can't remove {}: {error}. Delete it, or the next start waits for its nodes",
                file.display()
            );
        }
    }
}
