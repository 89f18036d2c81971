//! Drives the lab for tests. The script `operator/lab` builds the lab: two data centres of three hosts each, and a client. Needs root.
//!
//! ```ignore
//! #[tokio::test]
//! async fn an_instance_serves() {
//!     let Some(lab) = Lab::enter() else { return };
//!     for host in HOSTS {
//!         lab.start_agent(host, &[]).await;
//!     }
//!     lab.write_members(&[("journal-1", A1)]);
//!     lab.declare(&(clusters(&HOSTS) + "[rules. ...] [instances. ...]"));
//!     lab.start_operator("op-1", CLIENT, &[]);
//!     lab.settled().await;
//!     let connection = CLIENT.connect("10.77.0.100:6379").await.unwrap();
//! }
//! ```
//!
//! The test itself has the address 10.77.0.254, in the east. A failed test prints the end of every `*.log` under [`Lab::dir`].
//! `OPERATOR_KEEP=1` keeps that directory.

mod host;
mod operator;
mod process;

pub(crate) use host::{A1, A2, A3, B1, B2, B3, CLIENT, EAST, HOSTS, Host, WEST};
pub(crate) use operator::{Event, Plan, clusters};
pub(crate) use process::Process;
pub(crate) use redoubt_tests::isolated;

use redoubt_executor::Failure;
use redoubt_tests::{ensure, eventually};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

/// The timeout that a test passes when it waits for a condition. `eventually` multiplies this timeout by six. The result must stay below
/// the test runner's limit of ten minutes, because a test that the runner kills prints no logs.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The running lab. Its processes end with the test.
pub(crate) struct Lab {
    dir: PathBuf,
    /// The extra flags of the operator that was started last.
    operator_flags: Mutex<Vec<String>>,
}

impl Lab {
    /// Runs the calling test again in private namespaces. Returns the lab in that inner run. The outer run gets `None` once the inner run
    /// has ended.
    pub(crate) fn enter() -> Option<Lab> {
        let dir = isolated()?;
        script(&["up"]);
        Some(Lab {
            dir,
            operator_flags: Mutex::default(),
        })
    }

    /// Returns the same hosts with a directory for another operator's files.
    pub(crate) fn region(&self, name: &str) -> Lab {
        let dir = self.dir.join(name);
        fs::create_dir(&dir).unwrap();
        Lab {
            dir,
            operator_flags: Mutex::default(),
        }
    }

    /// The test's scratch directory, which all hosts see.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Replaces a file in the scratch directory atomically, and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> PathBuf {
        let (path, draft) = (self.dir.join(name), self.dir.join(format!("{name}.new")));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&draft, text).unwrap();
        fs::rename(draft, &path).unwrap();
        path
    }

    /// Drops all packets between the data centres. No host's interface loses its carrier.
    pub(crate) fn cut_link(&self) {
        script(&["silence", "link"]);
    }

    pub(crate) fn heal_link(&self) {
        script(&["heal", "link"]);
    }
}

/// The number in an environment variable, or the default.
pub(crate) fn number_from_env(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |value| value.parse().expect(variable))
}

/// Returns the seed in `variable`, or `default`. The value `new` draws a new seed.
pub(crate) fn seed_from_env(variable: &str, default: u64) -> u64 {
    let seed = match std::env::var(variable).as_deref() {
        Ok("new") => redoubt_env::Env::real().random_nonzero(),
        _ => number_from_env(variable, default),
    };
    println!("{variable}={seed}");
    seed
}

pub(crate) async fn wait_for(description: &str, condition: impl Fn() -> bool) {
    let check = || async { ensure(condition(), "not yet") };
    eventually(description, WAIT_TIMEOUT, check).await;
}

#[track_caller]
pub(crate) fn assert_refused(outcome: Result<(), Failure>, reason: &str) {
    let is_refused = matches!(&outcome, Err(Failure::Refused(why)) if why.contains(reason));
    assert!(is_refused, "{outcome:?} instead of {reason:?}");
}

fn script(args: &[&str]) {
    output_of(Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../lab")).args(args));
}

/// Runs a short command, which must succeed.
pub(crate) fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?} failed: {errors}");
    String::from_utf8(output.stdout).unwrap()
}
