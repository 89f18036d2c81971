//! Reads the resource usage of processes from /proc.

/// The total usage of several processes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Proportional set size: a page that several processes share counts once in the sum.
    pub memory_bytes: u64,
    /// The number of threads.
    pub threads: usize,
    /// File descriptors, including sockets.
    pub open_files: usize,
}

impl Usage {
    /// Reads the usage of these processes.
    ///
    /// # Panics
    /// When one of them has ended.
    pub fn of_processes(pids: &[u32]) -> Usage {
        let mut sum = Usage::default();
        for pid in pids {
            let count = |subdirectory| {
                std::fs::read_dir(format!("/proc/{pid}/{subdirectory}"))
                    .expect("the process runs")
                    .count()
            };
            let maps =
                std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).expect("the process runs");
            let pss = maps.lines().find_map(|line| line.strip_prefix("Pss:"));
            let kib = pss.and_then(|pss| pss.strip_suffix("kB")?.trim().parse::<u64>().ok());
            sum.memory_bytes += kib.expect("a line for Pss") << 10;
            sum.threads += count("task");
            sum.open_files += count("fd");
        }
        sum
    }
}
