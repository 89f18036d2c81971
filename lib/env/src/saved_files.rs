//! Keeps a warning in the program's report while a saved dataset may hold acknowledged writes. Only an administrator removes such a file.

use crate::Env;
use redoubt_types::warning::{Topic, Warning};
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;
use tokio::sync::Notify;

/// How often the directory is listed while it has such a file.
const LIST_EVERY: Duration = Duration::from_secs(1);

impl Env {
    /// Warns of each file `aside-….rdb` in `dir` that `counts`. That function gets the parts of the name between the dashes. Notify `saved`
    /// after each new file.
    pub async fn warn_of_saved_files(
        &self,
        dir: &Path,
        counts: fn(&[&str]) -> bool,
        saved: &Notify,
    ) -> Infallible {
        let (mut retry, dir) = (self.retry(), std::path::absolute(dir).unwrap_or(dir.to_owned()));
        let is_saved = |name: &String| {
            let parts = name.strip_prefix("aside-").and_then(|it| it.strip_suffix(".rdb"));
            parts.is_some_and(|parts| counts(&Vec::from_iter(parts.split('-'))))
        };
        loop {
            // The path is only a key, so that other calls in this directory don't wait for the listing.
            let key = dir.join("aside-*");
            let list = |env: &Env, key: &Path| env.files().list(key.parent().unwrap_or(key));
            let names = self.on_file_thread(&key, list).await.unwrap_or_default();
            let mut names = Vec::from_iter(names.into_iter().filter(is_saved));
            names.sort();
            let Some(last) = names.last() else {
                retry.succeeded();
                saved.notified().await;
                continue;
            };
            let path = dir.join(last);
            let cause = match names.len() {
                1 => path.display().to_string(),
                count => format!("{}, and {} more named aside-*.rdb", path.display(), count - 1),
            };
            let remedy = format!(
                "If you need those writes, run `redoubt restore --saved {} --into redis://PROXY:PORT` on that host, as docs/run/disasters.md \
                 shows. Then delete the file, or move it to another directory.",
                path.display()
            );
            retry.list(Warning::new(Topic::SavedFile, cause, remedy));
            self.sleep(LIST_EVERY).await;
        }
    }
}
