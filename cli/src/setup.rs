//! `redoubt setup`: turns host names into a whole deployment, and starts it on each host.
//!
//! On the administrator's machine, [`choices`] merges the arguments with those of the last run, [`plan`] turns the choices into files,
//! [`directory`] stores them, and [`steps`] says what is left to do.
//!
//! On a host, [`install`] reads a [`folder`], checks the [`machine`], and applies the [`changes`]. Then [`membership`] decides whether the
//! nodes must form a cluster, and [`wait`] watches the verdict.
//!
//! No unit ever bootstraps: hosts that have all lost their disks must not return by themselves as an empty cluster.

mod changes;
mod choices;
mod directory;
mod folder;
mod host;
mod install;
mod machine;
mod membership;
mod plan;
mod steps;
mod wait;

use crate::args::Setup;
use crate::failure::Failure;
use redoubt_env::Env;
use redoubt_types::JournalName;
use std::path::Path;

/// Returns the flags with which `redoubt restore` reaches `journal`. They are a placeholder unless `--install` has put its cell on this host.
pub(crate) fn target_flags(journal: &JournalName) -> String {
    let is_installed = |name: &str| Path::new(&changes::installed_path(name)).exists();
    if !journal.is_default() || !is_installed(&plan::drop_in(plan::Unit::Server.name())) {
        return "--into redis://HOST:PORT".to_owned();
    }
    let password = is_installed(plan::PASSWORD)
        .then(|| format!(" --password-file {}", changes::installed_path(plan::PASSWORD)));
    format!(
        "--into redis://127.0.0.1:{}{}",
        plan::PLAIN.clients,
        password.unwrap_or_default()
    )
}

/// Writes a deployment's directory, or installs one host's folder.
///
/// # Errors
/// When a check fails, and then nothing has changed. Also when a file can't be written, or the deployment does not become well in time.
pub(crate) async fn run(env: &Env, args: Setup) -> Result<(), Failure> {
    match (&args.install, &args.dir) {
        (Some(folder), _) => install::run(env, folder, args.replace, args.timeout).await,
        (None, Some(dir)) => directory::write(env, dir, &args),
        (None, None) => Err(Failure::failed("name a directory, or a folder with --install")),
    }
}
