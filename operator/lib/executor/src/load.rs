//! Measures how busy this machine is. A separate thread samples `/proc`, because reading it can stall on an overloaded machine.

use redoubt_env::Env;
use redoubt_env::files::read_small;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Duration;

const SAMPLE_PAUSE: Duration = Duration::from_secs(1);
/// The largest file is `/proc/stat`, which has a line for each core.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The latest sample. The sampling thread ends after this value is dropped.
pub(crate) struct MachineLoad(Arc<AtomicU8>);

impl MachineLoad {
    pub(crate) fn start(env: &Env) -> io::Result<Self> {
        let load = MachineLoad(Arc::default());
        let (latest, thread_env) = (Arc::downgrade(&load.0), env.clone());
        env.spawn_thread("load", move || {
            while let Some(latest) = latest.upgrade() {
                let read = |name: &str| {
                    let path = Path::new("/proc").join(name);
                    let bytes = read_small(thread_env.files().as_ref(), &path, FILE_BYTES_MAX);
                    String::from_utf8(bytes.ok()?).ok()
                };
                latest.store(sample(read), Relaxed);
                thread_env.block(SAMPLE_PAUSE);
            }
        })?;
        Ok(load)
    }

    /// Returns the load, from 0 (no process waits for a resource) to 100.
    pub(crate) fn percent(&self) -> u8 {
        self.0.load(Relaxed)
    }
}

/// Returns the highest of the CPU, memory and I/O pressures, in percent. `read` returns the contents of a file in `/proc`.
fn sample(read: impl Fn(&str) -> Option<String>) -> u8 {
    let number = |file: &str, label: &str| -> Option<f64> {
        let text = read(file)?;
        let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
        rest.split_whitespace().next()?.parse().ok()
    };
    let pressure = |file| Some(number(file, "some avg10=")? / 100.0);

    // Estimates for kernels without pressure stall information.
    let cores = || Some(read("stat")?.matches("\ncpu").count().max(1) as f64);
    let cpu = || Some(1.0 - cores()? / number("loadavg", "")?);
    // This estimate is 0 when 20% of the memory is available, and rises to 1 when no memory is available.
    let memory = || Some(1.0 - 5.0 * number("meminfo", "MemAvailable:")? / number("meminfo", "MemTotal:")?);
    let io = || Some(number("stat", "procs_blocked")? / cores()?);

    let shares = [
        pressure("pressure/cpu").or_else(cpu),
        pressure("pressure/memory").or_else(memory),
        pressure("pressure/io").or_else(io),
    ];
    let highest = shares.into_iter().flatten().fold(0.0, f64::max);
    (highest.min(1.0) * 100.0).round() as u8
}

#[cfg(test)]
mod tests {
    use super::sample;

    #[test]
    fn the_load_is_the_highest_pressure_or_its_estimate() {
        let light = "some avg10=12.30 avg60=1.00 avg300=1.00 total=9\nfull avg10=2.00 avg60=0.00";
        let heavy = "some avg10=80.00 avg60=1.00 avg300=1.00 total=9";
        let two_cores = ("stat", "cpu 1\ncpu0 1\ncpu1 1\nprocs_blocked 0");
        let rows: &[(&[(&str, &str)], u8)] = &[
            (&[], 0),
            (&[("pressure/cpu", light), ("loadavg", "8.00"), two_cores], 12),
            (&[("pressure/cpu", light), ("pressure/memory", heavy)], 80),
            (&[("pressure/cpu", light), ("pressure/io", heavy)], 80),
            (
                &[("pressure/cpu", "garbage"), ("loadavg", "8.00 1.00"), two_cores],
                75,
            ),
            (&[("loadavg", "0.00 1.00"), two_cores], 0),
            (&[("meminfo", "MemTotal: 1000 kB\nMemAvailable: 100 kB")], 50),
            (&[("meminfo", "MemTotal: 0 kB\nMemAvailable: 0 kB")], 0),
            (&[("stat", "cpu 1\ncpu0 1\nprocs_blocked 7")], 100),
        ];
        for (files, percent) in rows {
            let read = |name: &str| Some(files.iter().find(|file| file.0 == name)?.1.to_owned());
            assert_eq!(sample(read), *percent, "{files:?}");
        }
    }
}
