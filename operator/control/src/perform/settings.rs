//! Carries a journal's users and parameters beside an RDB file, which can't hold them. `NAME.rdb` has them in `NAME.settings`.

use super::cells::{REQUEST_TIMEOUT, command, to_failure};
use super::job::TaskContext;
use redoubt_client::{Client, SETTINGS_FILE_BYTES_MAX, settings_from_file};
use redoubt_env::files::{Files, read_small};
use redoubt_executor::{Failure, Weight};
use redoubt_types::{Epoch, Settings};
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub(super) fn path_beside(rdb: &Path) -> PathBuf {
    rdb.with_extension("settings")
}

/// Exports the settings of the journal that the flags in `source` name. Leaves no file if there are no entries.
pub(super) async fn export(job: &TaskContext, source: Vec<OsString>, rdb: &Path) -> Result<(), Failure> {
    let path = path_beside(rdb);
    job.remove_file(path.clone()).await?;
    let mut args = vec!["settings".into(), "export".into(), path.clone().into()];
    args.extend(source);
    let command = command(job, Weight::Normal, "export the users and parameters");
    job.run_redoubt(command, args).await?;
    match read(job, rdb).await?.entries.is_empty() {
        true => job.remove_file(path).await,
        false => Ok(()),
    }
}

pub(super) async fn read(job: &TaskContext, rdb: &Path) -> Result<Settings, Failure> {
    let read = |files: &dyn Files, path: &Path| match read_small(files, path, SETTINGS_FILE_BYTES_MAX) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Settings::default()),
        file => settings_from_file(&file?).map_err(io::Error::other),
    };
    job.context.on_disk(path_beside(rdb), read).await
}

/// Gives a new journal the entries of `source`. An earlier try may have had another source, so no other entry stays.
pub(super) async fn restore(client: &Client, epoch: Epoch, source: &Settings) -> Result<(), Failure> {
    let replace = |settings: &mut Settings| {
        (settings.is_on, settings.entries) = (true, source.entries.clone());
        true
    };
    let changed = client
        .change_settings(Some(epoch), REQUEST_TIMEOUT, replace)
        .await;
    changed.map(drop).map_err(to_failure)
}
