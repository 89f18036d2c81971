//! Runs a test again in its own Linux namespaces, so that nothing that the test creates outlives the test. The original process is the
//! outer run, and the new process is the inner run.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

/// The environment variable that names the scratch directory. It is set only in the inner run.
const SCRATCH: &str = "TEST_SCRATCH";
/// The shell stays as process 1, and reaps orphans while it waits for the test.
const INIT: &str =
    r#"set -e; PATH=$PATH:/usr/sbin; mount -t tmpfs tmpfs /run; ip link set lo up; "$0" "$@"; exit"#;
/// Gives the test a private `/run/netns`, the directory in which named network namespaces are registered.
const PRIVATE_NETNS: &str = r#"mount -t tmpfs tmpfs /run/netns 2>/dev/null || { mkdir -p /run/netns && mount -t tmpfs tmpfs /run/netns; }; exec "$0" "$@""#;
const LOG_LINES: usize = 25;

/// Runs the calling test again in its own network, mount and PID namespaces, with only a loopback interface. Returns the result of
/// [`run_again`].
pub fn isolated() -> Option<PathBuf> {
    run_again(|_| {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "unshare", "--net", "--pid", "--kill-child"]);
        command.args(["--mount-proc", "--propagation", "private", "sh", "-c", INIT]);
        command
    })
}

/// Runs the calling test again in a private network, where it may create network namespaces. Returns `true` only in that inner run.
pub fn in_private_network() -> bool {
    let wrapper = |_: &Path| {
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "--propagation", "private"]);
        command.args(["sh", "-c", PRIVATE_NETNS]);
        command
    };
    run_again(wrapper).is_some()
}

/// Runs the calling test again in a child process. `wrapper` receives a scratch directory and builds a command. The test's command line is
/// appended to that command.
///
/// In the inner run, the function returns the scratch directory. In the outer run, it returns `None` once the inner run has ended. Call
/// this function at the start of the test, on the test's own thread.
pub fn run_again(wrapper: impl FnOnce(&Path) -> Command) -> Option<PathBuf> {
    if let Some(dir) = env::var_os(SCRATCH).map(PathBuf::from) {
        fs::write(dir.join("entered"), "").unwrap();
        return Some(dir);
    }
    let test = std::thread::current().name().unwrap().to_owned();
    let mut scratch = tempfile::tempdir().unwrap();
    if env::var_os("OPERATOR_KEEP").is_some() {
        scratch.disable_cleanup(true);
        eprintln!("keeping {}", scratch.path().display());
    }
    let status = wrapper(scratch.path())
        .arg(env::current_exe().unwrap())
        .args(["--exact", &test, "--include-ignored", "--nocapture", "--quiet"])
        .env(SCRATCH, scratch.path())
        .stdin(Stdio::null())
        .status()
        .unwrap();
    if !status.success() {
        print_logs(scratch.path());
        panic!("{test} failed: the reason is printed above the logs");
    }
    assert!(scratch.path().join("entered").exists(), "no test is named {test}");
    None
}

fn print_logs(dir: &Path) {
    let mut paths: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    paths.sort();
    for path in paths {
        if path.is_dir() {
            print_logs(&path);
        } else if path.extension().is_some_and(|extension| extension == "log")
            && let Ok(text) = fs::read_to_string(&path)
        {
            let lines: Vec<_> = text.lines().collect();
            let end = &lines[lines.len().saturating_sub(LOG_LINES)..];
            eprintln!("--- {}\n{}", path.display(), end.join("\n"));
        }
    }
}
