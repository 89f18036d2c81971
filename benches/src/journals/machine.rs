//! Measures how busy given processes and the whole machine are. It also decides whether the machine can run more processes.

use crate::cpu;
use crate::threads::{Threads, sum};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

/// The share of the machine's CPU that idle processes may use. The busy journals need the rest.
const IDLE_PERCENT_MAX: f64 = 50.0;
/// Memory and disk space that must stay free.
const FREE_BYTES_MIN: u64 = 2 << 30;

pub(super) struct Activity {
    /// The CPU use of the watched processes, in percent of one core.
    pub(super) cpu_percent: f64,
    /// The context switches of the watched processes. Threads that ended meanwhile are not counted.
    pub(super) switches_per_second: f64,
    /// The CPU use of all processes, in percent of all cores.
    pub(super) machine_percent: f64,
    /// The flushes of the device that holds the temporary directory, if the kernel counts them.
    pub(super) flushes_per_second: Option<f64>,
}

pub(super) async fn watch(pids: &[u32], period: Duration) -> Activity {
    let processes: Vec<(String, u32)> = pids.iter().map(|pid| (pid.to_string(), *pid)).collect();
    let cpu_seconds = || cpu::times(&processes).values().sum::<f64>();
    let before = Threads::sample(&processes);
    let (began, used, flushed, (idle, total)) =
        (Instant::now(), cpu_seconds(), flushes(), cpu::machine_ticks());
    tokio::time::sleep(period).await;
    let (seconds, (idle_now, total_now)) = (began.elapsed().as_secs_f64(), cpu::machine_ticks());
    let threads = Threads::sample(&processes).per_operation(&before, 1);
    Activity {
        cpu_percent: 100.0 * (cpu_seconds() - used) / seconds,
        machine_percent: 100.0 * (1.0 - (idle_now - idle) / (total_now - total)),
        flushes_per_second: flushes().zip(flushed).map(|(now, old)| (now - old) / seconds),
        switches_per_second: sum(&threads, "", |t| t.switches) / seconds,
    }
}

fn free_disk() -> u64 {
    let disk = rustix::fs::statvfs(std::env::temp_dir()).expect("a temporary directory");
    disk.f_bavail * disk.f_frsize
}

/// Returns how many more bytes of the disk the benchmark may use.
pub(super) fn disk_to_spare() -> u64 {
    free_disk().saturating_sub(FREE_BYTES_MIN)
}

/// Waits until the free disk space falls below half of `FREE_BYTES_MIN`. The benchmark must watch the disk, because it cannot know in
/// advance how many bytes a load without a rate limit will write.
pub(super) async fn disk_runs_out() {
    while free_disk() >= FREE_BYTES_MIN / 2 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// If the machine can't run more idle processes, returns the reason.
pub(super) async fn shortage() -> Option<String> {
    if disk_to_spare() == 0 {
        return Some("the disk is nearly full".to_owned());
    }
    let memory = std::fs::read_to_string("/proc/meminfo").expect("/proc is mounted");
    if field(&memory, "MemAvailable:") << 10 < FREE_BYTES_MIN {
        return Some("the memory is nearly full".to_owned());
    }
    // The first samples may include processes that are still starting.
    let mut busy = 0.0;
    for _ in 0..4 {
        busy = watch(&[], Duration::from_millis(500)).await.machine_percent;
        if busy <= IDLE_PERCENT_MAX {
            return None;
        }
    }
    Some(format!("the machine is {busy:.0} % busy without load"))
}

/// Returns the number after `name` at the start of a line, or 0.
fn field(text: &str, name: &str) -> u64 {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
        .unwrap_or(0)
}

/// Returns the number of flushes so far. The kernel shows none for a partition, or for a device without a write cache.
fn flushes() -> Option<f64> {
    let device = std::fs::metadata(std::env::temp_dir()).ok()?.dev();
    let numbers = [rustix::fs::major(device), rustix::fs::minor(device)].map(|n| n.to_string());
    let stats = std::fs::read_to_string("/proc/diskstats").ok()?;
    let line = stats
        .lines()
        .find(|line| line.split_whitespace().take(2).eq(&numbers))?;
    line.split_whitespace().nth(18)?.parse().ok().filter(|n| *n > 0.0)
}
