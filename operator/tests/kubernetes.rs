//! Tests the operator on Kubernetes, with real API servers and controller managers, and a kubelet that the tests implement. Needs root and
//! helm.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `KUBE_BIN` | the directory that `fetch-kubernetes` has filled | `tools/kubernetes/bin` in the target directory |
//! | `KUBE_AWAY_SECONDS` | how long an API server stays down | 5 |
//! | `KUBE_DNS_SECONDS` | how long DNS answers are cached during the roll-out | 30 |
//! | `KUBE_PAUSE_MS` | how long the roll-out may stop a client's writes. On an idle machine, 2000 is enough | 10000 |

mod client;
mod cluster;
mod contract;
mod dns;
mod kubelet;
mod pod;
mod probe;
mod relay;
mod release;
mod repairs;
mod roll_out;
mod two_clusters;
mod volume;

use crate::lab::WAIT_TIMEOUT;
use redoubt_tests::{binary, eventually};
use serde_json::Value;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{env, fs};
use tokio::process::{Child, Command};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const POLL_PAUSE: Duration = Duration::from_millis(250);

/// Runs the calling test a second time, inside a private network with a bridge for the Pods. In that second run, this function returns the
/// scratch directory. In the first run, it returns `None`.
async fn enter_network() -> Option<PathBuf> {
    let dir = crate::lab::isolated()?;
    std::os::unix::fs::symlink(format!("{REPOSITORY}/packaging"), dir.join("packaging")).unwrap();
    // Give the bridge a fixed MAC address. Otherwise it would take the address of one of its ports.
    shell(&dir, "ip link add pods address 02:00:00:00:00:01 up type bridge").await;
    shell(&dir, &format!("ip address add {}/16 dev pods", dns::ADDRESS)).await;
    dns::start();
    Some(dir)
}

/// Returns a command that uses the test's clusters. It inherits no setting or credential from the caller's environment.
fn command(dir: &Path, program: &str) -> Command {
    let exe = env::current_exe().unwrap();
    let in_target = || {
        exe.ancestors()
            .map(|dir| dir.join("tools/kubernetes/bin"))
            .find(|bin| bin.exists())
    };
    let kubernetes = env::var_os("KUBE_BIN").map(PathBuf::from).or_else(in_target);
    let kubernetes = kubernetes.expect("run operator/tests/fetch-kubernetes TARGET/tools/kubernetes/bin");
    let mut path = vec![Path::new(REPOSITORY).join(kubernetes), binary("")];
    path.extend(env::split_paths(&env::var_os("PATH").unwrap()));
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("PATH", env::join_paths(path).unwrap())
        .env("HOME", dir)
        .env("KUBECONFIG", "east/kubeconfig:west/kubeconfig")
        .current_dir(dir)
        .stdin(Stdio::null());
    command
}

/// Runs a script, which must succeed.
async fn shell(dir: &Path, script: &str) -> String {
    let result = output(command(dir, "sh").args(["-ec", script])).await;
    result.unwrap_or_else(|errors| panic!("{script}\n{errors}"))
}

/// Runs a command. Returns its standard output, or its standard error if it fails.
async fn output(command: &mut Command) -> Result<String, String> {
    let ended = tokio::time::timeout(WAIT_TIMEOUT, command.output()).await;
    let ended = ended.unwrap().unwrap();
    match ended.status.success() {
        true => Ok(String::from_utf8(ended.stdout).unwrap()),
        false => Err(String::from_utf8(ended.stderr).unwrap()),
    }
}

/// Starts a process. Dropping the handle kills it.
fn spawn(command: &mut Command, log: &Path) -> Child {
    let log = fs::File::options().create(true).append(true).open(log).unwrap();
    command.stdout(log.try_clone().unwrap()).stderr(log);
    command.kill_on_drop(true).spawn().unwrap()
}

/// Calls `observe` until its result meets the condition. Prints how long that took.
async fn wait_until<T: Debug>(
    description: &str,
    observe: impl AsyncFn() -> T,
    condition: impl Fn(&T) -> bool,
) -> T {
    let start = Instant::now();
    let observed = eventually(description, WAIT_TIMEOUT, || async {
        let observed = observe().await;
        if condition(&observed) {
            return Ok(observed);
        }
        tokio::time::sleep(POLL_PAUSE).await;
        Err(format!("{observed:?}"))
    })
    .await;
    println!("{:5.1} s  {description}", start.elapsed().as_secs_f64());
    observed
}

fn as_text(value: &Value) -> &str {
    value
        .as_str()
        .unwrap_or_else(|| panic!("{value} is not a string"))
}

fn array_items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
