//! Finds the processes that are still running after their supervisor was killed, and stops them in order.
//!
//! The file `DIR/NAME/pid` identifies a component's process. If the supervisor died before it wrote that file, this module finds the
//! process by its working directory. This module never stops an unrelated process: see [`proc::find`].

use super::core::stop_timeout;
use super::paths::{Paths, kind_of};
use super::proc::{self, Identity};
use crate::args::ComponentKind;
use crate::failure::Failure;
use crate::{duration, output, small_files};
use redoubt_env::files::{Files, remove_if_present};
use redoubt_env::{Env, Process};
use rustix::process::Signal;
use std::path::Path;
use std::time::Duration;

/// How long a killed process may take to exit.
const KILL_WAIT: Duration = Duration::from_secs(10);

/// A component that still runs.
struct Orphan {
    name: String,
    kind: ComponentKind,
    process: Process,
}

/// Returns all components under `paths` that are running.
fn find(files: &dyn Files, paths: &Paths) -> Result<Vec<Orphan>, Failure> {
    let names = files
        .list(paths.dir())
        .map_err(Failure::at("list", paths.dir()))?;
    let mut found = Vec::new();
    for name in names {
        let Some(kind) = kind_of(&name) else { continue };
        let recorded = small_files::read(files, &paths.pid(&name)).ok();
        let recorded: Option<Identity> = recorded.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let recorded = recorded.and_then(|identity| proc::find(files, &identity));
        let process =
            recorded.or_else(|| find_by_working_directory(files, &paths.component(&name), &name, kind));
        if let Some(process) = process {
            found.push(Orphan { name, kind, process });
        }
    }
    Ok(found)
}

/// Finds a process whose working directory is `folder` and that matches the component. It must be a redis-server, or a Redoubt program
/// whose arguments include the component's name.
fn find_by_working_directory(
    files: &dyn Files,
    folder: &Path,
    name: &str,
    kind: ComponentKind,
) -> Option<Process> {
    proc::pids(files).into_iter().find_map(|pid| {
        // Do the cheapest check first: most processes have another working directory.
        if proc::working_directory(pid)? != folder {
            return None;
        }
        let arguments = proc::arguments(files, pid);
        let program = Path::new(arguments.first()?).file_name()?.to_str()?.to_owned();
        let is_ours = if kind.is_server() {
            program.ends_with("-server")
        } else {
            program == format!("redoubt-{}", kind.word()) && arguments.iter().any(|a| a == name)
        };
        is_ours.then(|| proc::open(pid))?
    })
}

/// Stops all orphans, one kind of component after another, and prints a note about each. Kills any orphan that does not exit in time.
/// Returns whether there was an orphan.
///
/// # Errors
/// When the directory can't be listed, or a process survives `SIGKILL`.
pub(crate) async fn stop_all(env: &Env, paths: &Paths) -> Result<bool, Failure> {
    let files = env.files().as_ref();
    let orphans = find(files, paths)?;
    for kind in ComponentKind::SHUTDOWN_ORDER {
        let of_kind: Vec<_> = orphans.iter().filter(|o| o.kind == kind).collect();
        for orphan in &of_kind {
            let pid = orphan.process.pid();
            output::note(&format!(
                "{} (pid {pid}) is left over from a `redoubt dev up` that was killed; stopping it",
                orphan.name
            ));
            let _reported_below = orphan.process.signal(Signal::TERM);
        }
        for orphan in &of_kind {
            let Orphan { name, process, .. } = orphan;
            let pid = process.pid();
            let ended = env.timeout(stop_timeout(kind), process.wait_for_end()).await;
            if ended.is_err() {
                let waited = duration::format(stop_timeout(kind));
                output::note(&format!(
                    "{name} (pid {pid}) did not end within {waited}; killing it"
                ));
                proc::kill_with_forks(pid);
                if env.timeout(KILL_WAIT, process.wait_for_end()).await.is_err() {
                    return Err(Failure::failed(format!(
                        "{name} (pid {pid}) still runs after SIGKILL, and may be stuck in I/O: try again when it is gone"
                    )));
                }
            }
            let record = paths.pid(name);
            remove_if_present(files, &record).map_err(Failure::at("remove", &record))?;
        }
    }
    Ok(!orphans.is_empty())
}
