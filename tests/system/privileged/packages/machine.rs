//! Boots a Debian system with private processes, network, mounts and control groups, and with systemd as its first process. The tests need
//! root, because systemd does.

use redoubt_tests::eventually;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// How long a system may take to start on a busy machine.
const BOOT_DEADLINE: Duration = Duration::from_secs(60);
/// How long one shell line may take.
const LINE_DEADLINE: Duration = Duration::from_secs(180);

/// A script that holds the machine's disk in memory, and starts the machine in a new cgroup for each line of input. It prints `off` when
/// the machine has ended. The disk is freed at the end of the input. $0 is the system's root directory, $1 is the cgroup's name, and $2 is
/// the inner script.
const OUTER_SCRIPT: &str = r#"
set -e
mount -t tmpfs tmpfs "$0/mnt"
cd "$0/mnt"
mkdir -m 755 changes work root groups
mount -t cgroup2 cgroup2 groups
while read -r line; do
    mkdir "groups/$1"
    sh -c 'echo $$ > "$1/cgroup.procs"; shift; exec "$@"' sh "groups/$1" \
        unshare --cgroup --pid --net --uts --ipc --mount --fork --kill-child sh -c "$2" "$0" || true
    find "groups/$1" -depth -type d -exec rmdir {} +
    echo off
done
"#;

/// A script that mounts the usual file systems, and uses an overlay of $0 as the root directory. It then prints its process id as the test
/// sees it, waits for a line of input, and becomes systemd.
const INNER_SCRIPT: &str = r#"
set -e
read -r pid rest < /proc/self/stat
umount groups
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
echo $pid
read -r line
exec < /dev/null >&2
exec env -i container=redoubt PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --log-target=journal --unit=multi-user.target
"#;

/// Returns the path of a file that `make` has put into the target directory.
pub(crate) fn find_artifact(name: &str, make_target: &str) -> PathBuf {
    let exe = std::env::current_exe().unwrap();
    let found = exe.ancestors().map(|dir| dir.join(name)).find(|p| p.exists());
    found.unwrap_or_else(|| panic!("TARGET/{name} is not there: `make {make_target}` makes it"))
}

/// The files of a clean Debian system. Several machines can share them, because each machine keeps its changes in memory.
pub(crate) struct System(Arc<TempDir>);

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
        System(Arc::new(root))
    }

    /// Returns the path for a file that all machines should have. Write the file before the first machine boots.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path.trim_start_matches('/'))
    }
}

/// A machine with its disk. Dropping the handle destroys both.
pub(crate) struct Machine {
    outer_script: Child,
    script_output: BufReader<ChildStdout>,
    /// The process id of the machine's systemd, as the test sees it. It is `None` while the machine is off.
    init_pid: Option<u32>,
    _system: Arc<TempDir>,
}

impl Machine {
    /// Starts a new machine, and waits until it is up.
    pub(crate) fn boot(system: &System) -> Machine {
        let mut machine = Machine::new(system);
        machine.power_on(|_| {});
        machine.wait_until_up();
        machine
    }

    /// Returns a machine that is off, and has a clean disk.
    pub(crate) fn new(system: &System) -> Machine {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let cgroup = format!("redoubt-test-{}-{number}", std::process::id());
        let mut outer_script = Command::new("unshare")
            .args(["--mount", "--propagation", "private", "sh", "-c", OUTER_SCRIPT])
            .arg(system.0.path())
            .args([&cgroup, INNER_SCRIPT])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        Machine {
            script_output: BufReader::new(outer_script.stdout.take().unwrap()),
            outer_script,
            init_pid: None,
            _system: Arc::clone(&system.0),
        }
    }

    /// Begins to boot. `prepare` runs before systemd does, and can write files and connect a network.
    pub(crate) fn power_on(&mut self, prepare: impl FnOnce(&Machine)) {
        assert!(!self.is_on(), "the machine is already on");
        self.let_script_continue();
        self.init_pid = self.read_script_line().parse().ok();
        assert!(self.is_on(), "the system does not start");
        prepare(self);
        self.let_script_continue();
    }

    /// Waits until all units have started.
    ///
    /// # Panics
    /// Panics if a unit fails, or if they take too long.
    pub(crate) fn wait_until_up(&self) {
        let end = Instant::now() + BOOT_DEADLINE;
        while !self.try_run("systemctl is-system-running").0 {
            assert!(
                Instant::now() < end,
                "the system does not start: {}",
                self.try_run("systemctl --failed; systemctl list-jobs").1
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Kills all processes at once, if the machine is on. The disk keeps everything that was written, even without a sync.
    pub(crate) fn power_off(&mut self) {
        let first = self.init_pid.take();
        if let Some(first) = first.and_then(|pid| rustix::process::Pid::from_raw(pid as i32)) {
            // Killing the first process ends all others. The outer script then removes the control group, and prints a line.
            let _ = rustix::process::kill_process(first, rustix::process::Signal::KILL);
            self.read_script_line();
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.init_pid.is_some()
    }

    fn let_script_continue(&mut self) {
        writeln!(self.outer_script.stdin.as_mut().unwrap()).unwrap();
    }

    /// Returns an empty line if the script has ended.
    fn read_script_line(&mut self) -> String {
        let mut line = String::new();
        let _ = self.script_output.read_line(&mut line);
        line.trim().to_owned()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command
            .args(["--target", &self.pid().to_string(), "--all", "--root", "--wd"])
            .args([
                "env",
                "-i",
                "PATH=/usr/sbin:/usr/bin:/sbin:/bin",
                "HOME=/root",
                "timeout",
                "--kill-after=5",
                &LINE_DEADLINE.as_secs().to_string(),
                "bash",
                "-c",
                line,
            ])
            .stdin(Stdio::null());
        command
    }

    /// Runs a shell line on the machine. Returns whether it succeeded, and all its output.
    ///
    /// # Panics
    /// Panics if the line hangs.
    pub(crate) fn try_run(&self, line: &str) -> (bool, String) {
        let began = Instant::now();
        let output = self.command(&format!("cd; {{ {line}\n}} 2>&1")).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        assert!(began.elapsed() < LINE_DEADLINE, "{line} has not ended: {printed}");
        (output.status.success(), printed)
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
        self.init_pid.expect("the machine is off")
    }

    /// Writes a file on the machine.
    pub(crate) fn write(&self, path: &str, content: &str) {
        std::fs::write(self.path(path), content).unwrap();
    }

    /// Returns the path by which the test reaches a file of the machine.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        Path::new(&format!("/proc/{}/root", self.pid())).join(path.trim_start_matches('/'))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() && self.is_on() {
            eprintln!(
                "{}",
                self.try_run("journalctl --no-pager --lines=80 -u 'red*' -u 'run-*'")
                    .1
            );
        }
        self.power_off();
        // `wait` closes the script's input.
        let _ = self.outer_script.wait();
    }
}
