//! `redoubt setup`: turns host names into a whole deployment, and starts it on each host.
//!
//! On the administrator's machine, [`choices`] merges the arguments with those of the last run, [`plan`] turns the choices into files,
//! [`directory`] stores them, and [`steps`] says what is left to do. [`regions`] does that for two deployments at once.
//!
//! On a host, [`install`] reads a [`folder`], checks the [`machine`], and applies the [`changes`]. Then [`membership`] decides whether the
//! nodes must form a cluster, and [`wait`] watches the verdict.
//!
//! [`passwords`] tracks the changes of the administrator's password, and [`rotation`] applies one on a host. [`server_lines`] reads the
//! lines that all servers must share.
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
mod passwords;
mod plan;
mod regions;
mod rotation;
mod server_lines;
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
        (Some(folder), _) => install::run(env, folder, &args).await,
        (None, Some(dir)) => write(env, dir, &args).map(|steps| crate::output::line(&steps)),
        (None, None) => Err(Failure::failed("name a directory, or a folder with --install")),
    }
}

/// Writes the directory, and returns the remaining steps.
fn write(env: &Env, path: &Path, args: &Setup) -> Result<String, Failure> {
    if let Some(source) = args
        .mirror_of
        .as_deref()
        .filter(|source| source.as_os_str() != "none")
    {
        return regions::write(env, path, source, args);
    }
    let draft = directory::Draft::read(env, path, args, None)?;
    let (changed, last, choices) = (
        directory::write(&draft, args.renew)?,
        draft.last.as_ref(),
        &draft.choices,
    );
    let concerns_other_region = args.renew
        || last.is_some_and(|last| (&last.hosts, last.cells()) != (&choices.hosts, choices.cells()));
    let other = choices.other_region.as_ref().filter(|_| concerns_other_region);
    let mut further = Vec::from_iter(last.and_then(|last| steps::matching_sentinels(last, choices)));
    further.extend(other.map(|other| steps::pairing_again(path, other)));
    further.extend(steps::matching_secrets(path, choices, args));
    if draft.secrets.former_passwords.accepted().is_some() {
        further.push(steps::dropping_the_old_password(path));
    }
    let steps = steps::after_writing(path, last, choices, &changed, further);
    Ok(draft.describe_server_lines(args) + &steps)
}
