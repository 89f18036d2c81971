//! Reads the CPU time and context switches of each thread from the scheduler's statistics in /proc.

use std::collections::BTreeMap;
use std::fs::{DirEntry, read_dir, read_to_string};

/// The CPU time and context switches of one thread.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ThreadUse {
    pub(crate) process: String,
    /// The thread's name, or `main` for a process's first thread.
    pub(crate) thread: String,
    pub(crate) cpu_us: f64,
    /// How often a core switched to the thread.
    pub(crate) switches: f64,
}

/// The usage of each thread since it started, by thread id.
pub(crate) struct Threads(BTreeMap<u32, ThreadUse>);

impl Threads {
    pub(crate) fn sample(processes: &[(String, u32)]) -> Threads {
        let all = processes.iter().flat_map(|(process, pid)| {
            let tasks = read_dir(format!("/proc/{pid}/task")).into_iter().flatten();
            tasks.filter_map(|task| read_thread(process, *pid, &task.ok()?))
        });
        Threads(all.collect())
    }

    /// Returns each thread's usage per operation since `before`, with the busiest thread first. The result omits threads that have ended
    /// meanwhile.
    pub(crate) fn per_operation(self, before: &Threads, operations: u64) -> Vec<ThreadUse> {
        let share = |(id, now): (u32, ThreadUse)| {
            let (cpu_us, switches) = before.0.get(&id).map_or((0.0, 0.0), |t| (t.cpu_us, t.switches));
            ThreadUse {
                cpu_us: (now.cpu_us - cpu_us) / operations as f64,
                switches: (now.switches - switches) / operations as f64,
                ..now
            }
        };
        let mut used: Vec<_> = self.0.into_iter().map(share).collect();
        used.sort_by(|a, b| b.cpu_us.total_cmp(&a.cpu_us));
        used
    }
}

/// Sums one measurement, which `figure` selects, over the threads of all processes whose name begins with `prefix`.
pub(crate) fn sum(threads: &[ThreadUse], prefix: &str, figure: fn(&ThreadUse) -> f64) -> f64 {
    let selected = threads.iter().filter(|t| t.process.starts_with(prefix));
    selected.map(figure).sum()
}

/// Lists the threads that used at least 2% as much CPU time as the busiest thread.
pub(crate) fn format_threads(threads: &[ThreadUse]) -> String {
    let busy = threads.iter().filter(|t| t.cpu_us >= threads[0].cpu_us / 50.0);
    Vec::from_iter(busy.map(|t| format!("{} {} {:.1}", t.process, t.thread, t.cpu_us))).join(", ")
}

fn read_thread(process: &str, pid: u32, task: &DirEntry) -> Option<(u32, ThreadUse)> {
    let id: u32 = task.file_name().to_str()?.parse().ok()?;
    // The fields are nanoseconds on a core, nanoseconds in a run queue, and the number of time slices.
    let statistics = read_to_string(task.path().join("schedstat")).ok()?;
    let field = |n| statistics.split_whitespace().nth(n)?.parse::<f64>().ok();
    let used = ThreadUse {
        process: process.to_owned(),
        thread: match id == pid {
            true => "main".to_owned(),
            false => read_to_string(task.path().join("comm")).ok()?.trim().to_owned(),
        },
        cpu_us: field(0)? / 1e3,
        switches: field(2)?,
    };
    Some((id, used))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_thread_counts_from_zero_and_the_busiest_comes_first() {
        let used = |cpu_us, switches| ThreadUse {
            process: "node".to_owned(),
            thread: "worker".to_owned(),
            cpu_us,
            switches,
        };
        let before = Threads([(1, used(100.0, 10.0)), (2, used(5.0, 5.0))].into());
        let after = Threads([(1, used(120.0, 40.0)), (3, used(50.0, 10.0))].into());
        assert_eq!(after.per_operation(&before, 10), [used(5.0, 1.0), used(2.0, 3.0)]);
    }
}
