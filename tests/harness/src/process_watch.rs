//! Checks that a cluster's processes neither restart nor grow too much while a test sends them bad input.

use crate::cluster::{Component, DevCluster};

/// The components and their memory at the start of the watch. The kernel measures their peak memory from that moment.
pub struct ProcessWatch {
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

impl ProcessWatch {
    /// Starts to watch `cluster`.
    ///
    /// # Panics
    /// When a component is dead.
    pub fn new(cluster: &DevCluster) -> ProcessWatch {
        let components = cluster.components().expect("cluster.json is there");
        let before = components.into_iter().map(|component| {
            let pid = component
                .pid
                .unwrap_or_else(|| panic!("{} is dead", component.name));
            // Writing 5 resets the peak resident size to the current size.
            std::fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("our own processes can be told");
            (component, memory(pid, "VmRSS"))
        });
        ProcessWatch {
            before: before.collect(),
        }
    }

    /// Asserts that the component `name` has not restarted, and never grew by more than `growth_bytes_max` bytes. Returns its growth as
    /// text.
    ///
    /// # Panics
    /// When it restarted or grew too much.
    pub fn assert_bounded(&self, cluster: &DevCluster, name: &str, growth_bytes_max: u64) -> String {
        let (component, rss) = self
            .before
            .iter()
            .find(|(component, _)| component.name == name)
            .expect("it is watched");
        assert_eq!(
            cluster.component(name).pid,
            component.pid,
            "{name} was started again"
        );
        let growth = memory(component.pid.expect("it was alive"), "VmHWM").saturating_sub(*rss);
        assert!(
            growth <= growth_bytes_max,
            "{name} grew by {growth} bytes over {rss}, more than {growth_bytes_max}"
        );
        format!("{name} {} KiB", growth >> 10)
    }

    /// Asserts that no component has restarted, and that no Redoubt process ever grew by more than `growth_bytes_max` bytes. Returns their
    /// growth as text.
    ///
    /// # Panics
    /// When a component restarted or grew too much.
    pub fn assert_all_bounded(&self, cluster: &DevCluster, growth_bytes_max: u64) -> String {
        let is_redoubt_process =
            |component: &Component| !matches!(component.kind.as_str(), "master" | "replica");
        let mut growths = Vec::new();
        for (component, _) in &self.before {
            let pid = cluster.component(&component.name).pid;
            assert_eq!(pid, component.pid, "{} was started again", component.name);
            if is_redoubt_process(component) {
                growths.push(self.assert_bounded(cluster, &component.name, growth_bytes_max));
            }
        }
        format!("grew at most by: {}", growths.join(", "))
    }
}
