//! Reads the CPU time of processes from /proc.

use redoubt_tests::DevCluster;
use std::collections::BTreeMap;

/// The name and id of each process that a benchmark watches.
pub(crate) type Processes = [(String, u32)];
/// The CPU seconds used so far, by process name.
pub(crate) type Times = BTreeMap<String, f64>;

/// Returns the name and id of each running process of `cluster`, or `None` if the cluster is down.
pub(crate) fn processes_of(cluster: &DevCluster) -> Option<Vec<(String, u32)>> {
    let components = cluster.components()?.into_iter();
    Some(components.filter_map(|c| Some((c.name, c.pid?))).collect())
}

/// Returns the user plus system time of each running process.
pub(crate) fn times(processes: &Processes) -> Times {
    processes
        .iter()
        .filter_map(|(name, pid)| Some((name.clone(), time(*pid, 14)?)))
        .collect()
}

/// Returns the total CPU seconds that the exited children of this process have used.
pub(crate) fn exited_children_seconds() -> f64 {
    time(std::process::id(), 16).expect("this process runs")
}

/// Returns the machine's idle and total clock ticks so far. Waiting for the disk counts as idle.
pub(crate) fn machine_ticks() -> (f64, f64) {
    let stat = std::fs::read_to_string("/proc/stat").expect("/proc is mounted");
    let fields = stat.split_whitespace().skip(1).take(8);
    let ticks: Vec<f64> = fields.map(|n| n.parse().expect("a number")).collect();
    (ticks[3] + ticks[4], ticks.iter().sum())
}

/// Returns the CPU seconds that the whole machine has used so far.
pub(crate) fn busy_seconds() -> f64 {
    let (idle, total) = machine_ticks();
    (total - idle) / rustix::param::clock_ticks_per_second() as f64
}

/// Returns the CPU seconds that a hypervisor has given to other guests so far, while this machine had work.
pub(crate) fn stolen_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let ticks = stat
        .split_whitespace()
        .nth(8)
        .and_then(|field| field.parse().ok());
    ticks.unwrap_or(0.0) / rustix::param::clock_ticks_per_second() as f64
}

/// Returns user time plus system time, in seconds. Reads the user time from field number `first` of `/proc/PID/stat`, and the system time
/// from the next field. The fields are numbered from 1, as in the man page.
fn time(pid: u32, first: usize) -> Option<f64> {
    let ticks = rustix::param::clock_ticks_per_second() as f64;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The second field, the name in parentheses, may hold spaces.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |n: usize| fields.get(n - 3)?.parse::<f64>().ok();
    Some((field(first)? + field(first + 1)?) / ticks)
}

/// Returns microseconds per operation, by process name. The result is empty if there was no operation.
pub(crate) fn per_operation(before: &Times, after: &Times, operations: u64) -> Times {
    if operations == 0 {
        return Times::new();
    }
    let used = |(name, now): (&String, &f64)| {
        Some((name.clone(), (now - before.get(name)?) * 1e6 / operations as f64))
    };
    after.iter().filter_map(used).collect()
}

/// Formats the times for a table cell.
pub(crate) fn format_times(times: &Times) -> String {
    let each: Vec<String> = times.iter().map(|(name, us)| format!("{name} {us:.1}")).collect();
    each.join(", ")
}
