//! Boots a Debian system with private processes, network, mounts and control groups, and with systemd as its first process. The tests need
//! root, because systemd does.

use redoubt_tests::eventually;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// How long a system may take to start on a busy machine.
const BOOT_DEADLINE: Duration = Duration::from_secs(60);

/// A script that creates a cgroup and starts the machine in it. $0 is the machine's root directory, and $1 is the cgroup's name.
const OUTER_SCRIPT: &str = r#"
set -e
mount -t cgroup2 cgroup2 "$0/mnt"
group=$0/mnt/$1
mkdir "$group"
sh -c 'echo $$ > "$1/cgroup.procs"; shift; exec "$@"' sh "$group" \
    unshare --cgroup --pid --net --uts --ipc --mount --fork --kill-child sh -c "$2" "$0" || true
find "$group" -depth -type d -exec rmdir {} +
"#;

/// A script that mounts the usual file systems, uses an overlay of $0 as the root directory, and starts systemd.
const INNER_SCRIPT: &str = r#"
set -e
umount "$0/mnt"
mount -t tmpfs tmpfs "$0/mnt"
cd "$0/mnt"
mkdir -m 755 changes work root
mount -t overlay -o "lowerdir=$0,upperdir=changes,workdir=work" overlay root
cd root
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty; do touch dev/$device; mount --bind /dev/$device dev/$device; done
mkdir dev/pts dev/shm old
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
mount -t tmpfs tmpfs dev/shm
mount -t tmpfs -o mode=755 tmpfs run
pivot_root . old
umount -l old
rmdir old
exec env -i container=redoubt PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --log-target=journal --unit=multi-user.target
"#;

/// Returns the path of a file that `make` has put into the target directory.
pub(crate) fn find_artifact(name: &str, make_target: &str) -> PathBuf {
    let exe = std::env::current_exe().unwrap();
    let found = exe.ancestors().map(|dir| dir.join(name)).find(|p| p.exists());
    found.unwrap_or_else(|| panic!("TARGET/{name} is not there: `make {make_target}` makes it"))
}

/// The files of a clean Debian system. Several machines can share them, because each machine keeps its changes in memory.
pub(crate) struct System(Rc<TempDir>);

impl System {
    pub(crate) fn unpack() -> System {
        let root = tempfile::tempdir().unwrap();
        let unpacked = Command::new("tar")
            .args(["--extract", "--exclude=./dev/*", "--directory"])
            .args([
                root.path(),
                Path::new("--file"),
                &find_artifact("debian.tar", "debian"),
            ])
            .status();
        assert!(unpacked.unwrap().success());
        // A machine downloads nothing and has no name server.
        for file in ["etc/apt/sources.list", "etc/resolv.conf"] {
            std::fs::write(root.path().join(file), "").unwrap();
        }
        // The machine shares the host's kernel, so the machine must not change the kernel's settings.
        let sysctl = root.path().join("etc/systemd/system/systemd-sysctl.service");
        std::os::unix::fs::symlink("/dev/null", sysctl).unwrap();
        System(Rc::new(root))
    }

    /// Returns the path for a file that all machines should have. Write the file before the first machine boots.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path.trim_start_matches('/'))
    }
}

/// A running machine. Dropping the handle destroys it.
pub(crate) struct Machine {
    outer_script: Child,
    /// The process id of the machine's systemd, as the test sees it.
    init_pid: u32,
    _system: Rc<TempDir>,
}

impl Machine {
    /// Starts a machine.
    ///
    /// # Panics
    /// Panics if the machine does not start.
    pub(crate) fn boot(system: &System) -> Machine {
        static BOOTED: AtomicU32 = AtomicU32::new(0);
        let number = BOOTED.fetch_add(1, Ordering::Relaxed);
        let cgroup = format!("redoubt-test-{}-{number}", std::process::id());
        let outside = Command::new("unshare")
            .args(["--mount", "--propagation", "private", "sh", "-c", OUTER_SCRIPT])
            .arg(system.0.path())
            .args([&cgroup, INNER_SCRIPT])
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let mut machine = Machine {
            outer_script: outside,
            init_pid: 0,
            _system: Rc::clone(&system.0),
        };
        let end = Instant::now() + BOOT_DEADLINE;
        while !machine.is_up() {
            let ended = machine.outer_script.try_wait().unwrap();
            assert!(
                ended.is_none() && Instant::now() < end,
                "the system does not start"
            );
            std::thread::sleep(Duration::from_millis(100));
        }
        machine
    }

    fn is_up(&mut self) -> bool {
        let Some(init_pid) = find_descendant(self.outer_script.id(), "systemd") else {
            return false;
        };
        self.init_pid = init_pid;
        self.command("systemctl is-system-running")
            .output()
            .is_ok_and(|o| o.status.success())
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command
            .args(["--target", &self.init_pid.to_string(), "--all", "--root", "--wd"])
            .args([
                "env",
                "-i",
                "PATH=/usr/sbin:/usr/bin:/sbin:/bin",
                "HOME=/root",
                "bash",
                "-c",
                line,
            ])
            .stdin(Stdio::null());
        command
    }

    /// Runs a shell line on the machine. Returns whether it succeeded, and all its output.
    pub(crate) fn try_run(&self, line: &str) -> (bool, String) {
        let output = self.command(&format!("cd; {{ {line}\n}} 2>&1")).output().unwrap();
        (
            output.status.success(),
            String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        )
    }

    /// Runs a shell line on the machine and returns its output.
    ///
    /// # Panics
    /// Panics if the line fails.
    pub(crate) fn run(&self, line: &str) -> String {
        let (done, printed) = self.try_run(line);
        assert!(done, "{line}: {printed}");
        printed
    }

    /// Repeats an idempotent shell line until it prints `wanted`.
    pub(crate) async fn wait_for_output(&self, line: &str, wanted: &str) {
        eventually(&format!("{wanted:?} from {line}"), super::SOON, || async {
            let printed = self.try_run(line).1;
            if printed == wanted { Ok(()) } else { Err(printed) }
        })
        .await;
    }

    /// Returns the id of the machine's first process, which identifies its namespaces.
    pub(crate) fn pid(&self) -> u32 {
        self.init_pid
    }

    /// Writes a file on the machine.
    pub(crate) fn write(&self, path: &str, content: &str) {
        std::fs::write(self.path(path), content).unwrap();
    }

    /// Returns the path by which the test reaches a file of the machine.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        Path::new(&format!("/proc/{}/root", self.init_pid)).join(path.trim_start_matches('/'))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() && self.init_pid != 0 {
            eprintln!(
                "{}",
                self.try_run("journalctl --no-pager --lines=80 -u 'red*' -u 'run-*'")
                    .1
            );
        }
        // Killing the first process ends all others. The outer script then removes the control group.
        if let Some(first) = rustix::process::Pid::from_raw(self.init_pid as i32) {
            let _ = rustix::process::kill_process(first, rustix::process::Signal::KILL);
        } else {
            let _ = self.outer_script.kill();
        }
        let _ = self.outer_script.wait();
    }
}

/// Returns the first descendant of the process `parent` that is called `name`.
fn find_descendant(parent: u32, name: &str) -> Option<u32> {
    let children = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).ok()?;
    children
        .split_whitespace()
        .filter_map(|pid| pid.parse().ok())
        .find_map(|pid: u32| {
            let called = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            if called.trim() == name {
                Some(pid)
            } else {
                find_descendant(pid, name)
            }
        })
}
