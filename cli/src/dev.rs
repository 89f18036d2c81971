//! `redoubt dev`: runs a whole cluster on one machine.
//!
//! [`up`] prepares a directory. [`supervisor`] runs the components that [`layout`] lists, and [`core`] makes the supervisor's decisions.
//! [`control`] carries requests from other processes to the supervisor. If a supervisor was killed, [`orphans`] stops its leftover
//! processes.

mod children;
mod cluster;
mod control;
pub(crate) mod core;
mod health;
mod kill_scripts;
pub(crate) mod layout;
mod orphans;
mod output;
mod paths;
mod ports;
mod proc;
mod programs;
mod shards;
mod signals;
mod starting;
mod supervisor;
pub(crate) mod up;

use crate::failure::Failure;
use control::ControlResponse;
pub(crate) use control::Request;
use paths::Paths;
use redoubt_env::Env;
use redoubt_env::files::DirLock;
use std::path::Path;
use std::time::Duration;

/// How long a supervisor may take to exit after it has stopped all components.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `dev start NAME` or `dev stop NAME`.
///
/// # Errors
/// When no cluster runs in `dir`, or the supervisor can't start or stop the component.
pub(crate) async fn send_request(dir: &Path, request: &Request) -> Result<(), Failure> {
    let paths = resolve_paths(dir)?;
    match control::send_request(&paths, request).await? {
        Some(response) => print_response(response),
        None => Err(Failure::failed(format!(
            "no cluster runs in {}: start it with `redoubt dev up --dir {0}`",
            paths.dir().display()
        ))),
    }
}

fn print_response(response: ControlResponse) -> Result<(), Failure> {
    if !response.ok {
        return Err(Failure::failed(response.message));
    }
    crate::output::line(&response.message);
    Ok(())
}

fn resolve_paths(dir: &Path) -> Result<Paths, Failure> {
    let dir = dir.canonicalize().map_err(Failure::at("use", dir))?;
    Ok(Paths::new(dir))
}

/// Runs `dev down`, and returns once the supervisor has exited. If no supervisor runs, this function stops the leftover processes of an
/// earlier supervisor, and returns once they have exited.
///
/// # Errors
/// When a process can't be stopped.
pub(crate) async fn down(env: &Env, dir: &Path) -> Result<(), Failure> {
    if !dir.exists() {
        crate::output::line(&format!("nothing runs in {}", dir.display()));
        return Ok(());
    }
    let paths = resolve_paths(dir)?;
    let response = control::send_request(&paths, &Request::Down).await?;
    let _lock = wait_for_lock(env, &paths).await?;
    if let Some(response) = response {
        return print_response(response);
    }
    up::remove_cluster_file(env.files().as_ref(), &paths)?;
    let had_orphans = orphans::stop_all(env, &paths).await?;
    control::remove(env, &paths);
    let summary = if had_orphans {
        "stopped all leftover processes"
    } else {
        "nothing runs"
    };
    crate::output::line(&format!("{summary} in {}", paths.dir().display()));
    Ok(())
}

/// Takes the directory's lock, and waits briefly if an exiting supervisor still holds it.
async fn wait_for_lock(env: &Env, paths: &Paths) -> Result<Box<dyn DirLock>, Failure> {
    let until = env.now().plus(EXIT_TIMEOUT);
    env.poll_until(until, Duration::from_millis(20), async || up::lock(env, paths))
        .await
}
