//! Checks that a cluster's processes neither restart nor grow too much while a test sends them bad input.

use crate::cluster::{Component, DevCluster};

/// The components and their memory at the start of the watch. The kernel measures their peak memory from that moment.
pub struct Watched {
    before: Vec<(Component, u64)>,
}

/// Returns a field of /proc/PID/status, in bytes.
///
/// # Panics
/// When the field is missing.
pub fn memory(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let line = status
        .lines()
        .find_map(|l| l.strip_prefix(field)?.strip_prefix(':'));
    let kb = line.and_then(|l| l.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kb.unwrap_or_else(|| panic!("{field} of {pid}: {status}")) << 10
}

impl Watched {
    /// Starts to watch `cluster`.
    ///
    /// # Panics
    /// When a component is dead.
    pub fn new(cluster: &DevCluster) -> Watched {
        let components = cluster.components().expect("cluster.json is there");
        let before = components.into_iter().map(|c| {
            let pid = c.pid.unwrap_or_else(|| panic!("{} is dead", c.name));
            // Writing 5 resets the peak resident size to the current size.
            std::fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("our own processes can be told");
            (c, memory(pid, "VmRSS"))
        });
        Watched {
            before: before.collect(),
        }
    }

    /// Asserts that the component `name` has not restarted, and never grew by more than `grown_max` bytes. Returns its growth as text.
    ///
    /// # Panics
    /// When it restarted or grew too much.
    pub fn assert_bounded(&self, cluster: &DevCluster, name: &str, grown_max: u64) -> String {
        let (c, rss) = self
            .before
            .iter()
            .find(|(c, _)| c.name == name)
            .expect("it is watched");
        assert_eq!(cluster.component(name).pid, c.pid, "{name} was started again");
        let grown = memory(c.pid.expect("it was alive"), "VmHWM").saturating_sub(*rss);
        assert!(
            grown <= grown_max,
            "{name} grew by {grown} bytes over {rss}, more than {grown_max}"
        );
        format!("{name} {} KiB", grown >> 10)
    }

    /// Asserts that no component has restarted, and that no Redoubt process ever grew by more than `grown_max` bytes. Returns their growth
    /// as text.
    ///
    /// # Panics
    /// When a component restarted or grew too much.
    pub fn assert_unhurt(&self, cluster: &DevCluster, grown_max: u64) -> String {
        let own = |c: &Component| !matches!(c.kind.as_str(), "master" | "replica");
        let mut told = Vec::new();
        for (c, _) in &self.before {
            let pid = cluster.component(&c.name).pid;
            assert_eq!(pid, c.pid, "{} was started again", c.name);
            if own(c) {
                told.push(self.assert_bounded(cluster, &c.name, grown_max));
            }
        }
        format!("grew at most by: {}", told.join(", "))
    }
}
