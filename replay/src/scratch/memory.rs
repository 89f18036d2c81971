//! Tells whether a scratch server leaves enough memory to the other programs of its host and its cgroups.

use redoubt_env::Env;
use redoubt_env::files::read_small;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// This part of the host's memory, and of each cgroup's limit, stays free.
const RESERVE_DIVISOR: u64 = 10;
/// A compaction's scratch server leaves this part of the free memory.
const MARGIN_DIVISOR: u64 = 16;
/// A server loads less than 100 MB in this time.
const CHECK_EVERY: Duration = Duration::from_millis(50);
const FILE_BYTES_MAX: usize = 64 * 1024;

/// The mount point of the cgroups, the names of a cgroup's limit and its usage, and the prefix of its statistics.
const CGROUP_V2: [&str; 4] = ["/sys/fs/cgroup", "memory.max", "memory.current", ""];
const CGROUP_V1: [&str; 4] = [
    "/sys/fs/cgroup/memory",
    "memory.limit_in_bytes",
    "memory.usage_in_bytes",
    "total_",
];

/// Whether `bytes` more would leave the reserve free. That counts as true on a system that does not tell.
pub(crate) fn has_room_for(env: &Env, bytes: u64) -> bool {
    room(&reader(env), true).is_none_or(|room| room > bytes)
}

/// Returns how much more memory could be used before the kernel kills a process, or `None` on a system that does not tell.
pub(crate) fn free_bytes(env: &Env) -> Option<u64> {
    room(&reader(env), false)
}

fn reader(env: &Env) -> impl Fn(&Path) -> Option<String> {
    |path| String::from_utf8(read_small(&**env.files(), path, FILE_BYTES_MAX).ok()?).ok()
}

/// Returns once the reserve is no longer free.
pub(crate) async fn wait_for_shortage(env: &Env) {
    while has_room_for(env, 0) {
        env.sleep(CHECK_EVERY).await;
    }
}

/// Returns once almost all of the memory that is free now has been used. With cgroup v2, the kernel may kill a whole container soon after.
pub(crate) async fn wait_for_exhaustion(env: &Env) {
    let Some(margin) = free_bytes(env).map(|free| free / MARGIN_DIVISOR) else {
        return std::future::pending().await;
    };
    while free_bytes(env).is_none_or(|free| free >= margin) {
        env.sleep(CHECK_EVERY / 2).await;
    }
}

/// Returns how many processes the kernel has killed for lack of memory, on the whole host.
pub(super) fn kills(env: &Env) -> Option<u64> {
    field(&reader(env)(Path::new("/proc/vmstat"))?, "oom_kill")
}

/// Returns the fewest free bytes of the host and of this process's cgroups. `read` returns a file's text. If it `keeps_reserve`, neither the
/// reserve nor a cgroup's active cache counts as free.
fn room(read: &impl Fn(&Path) -> Option<String>, keeps_reserve: bool) -> Option<u64> {
    let reserve = |total: u64| u64::from(keeps_reserve) * (total / RESERVE_DIVISOR);
    let host = read(Path::new("/proc/meminfo")).and_then(|text| {
        let (total, free) = (field(&text, "MemTotal:")?, field(&text, "MemAvailable:")?);
        Some(1024 * free.saturating_sub(reserve(total)))
    });
    let memberships = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let in_cgroups = memberships
        .lines()
        .flat_map(cgroups)
        .filter_map(|(dir, [_, limit, usage, prefix])| {
            let number = |name| read(&dir.join(name))?.trim().parse::<u64>().ok();
            let (limit, statistics) = (number(limit)?, read(&dir.join("memory.stat"))?);
            let cache = |name| field(&statistics, &format!("{prefix}{name}"));
            let active = cache("active_file").filter(|_| !keeps_reserve);
            let used = number(usage)?.saturating_sub(cache("inactive_file")? + active.unwrap_or(0));
            Some((limit - reserve(limit)).saturating_sub(used))
        });
    in_cgroups.chain(host).min()
}

/// Returns the memory cgroup that a line of /proc/self/cgroup names, and its ancestors. In a container, only the topmost may exist.
fn cgroups(line: &str) -> Vec<(PathBuf, [&'static str; 4])> {
    let (names, path) = match Vec::from_iter(line.splitn(3, ':'))[..] {
        [_, "", path] => (CGROUP_V2, path),
        [_, controllers, path] if controllers.split(',').any(|name| name == "memory") => (CGROUP_V1, path),
        _ => return Vec::new(),
    };
    let dirs = Path::new(path.trim_start_matches('/')).ancestors();
    Vec::from_iter(dirs.map(|dir| (Path::new(names[0]).join(dir), names)))
}

/// Returns the number after the word `name` at the start of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| {
        words
            .next()
            .filter(|first| *first == name)
            .and(words.next()?.parse().ok())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the room beyond the reserve, and the free bytes.
    fn room_with(files: &[(&str, &str)]) -> Option<(u64, u64)> {
        let read = |path: &Path| {
            let file = files.iter().find(|(name, _)| Path::new(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        };
        room(&read, true).zip(room(&read, false))
    }

    #[test]
    fn the_tightest_of_the_host_and_the_cgroups_counts() {
        let host = (
            "/proc/meminfo",
            "MemTotal:  1000 kB\nMemFree: 1 kB\nMemAvailable:  300 kB\n",
        );
        assert_eq!(room_with(&[]), None);
        assert_eq!(room_with(&[host]), Some((200 * 1024, 300 * 1024)));
        let slice = [
            host,
            ("/proc/self/cgroup", "0::/slice/unit\n"),
            ("/sys/fs/cgroup/slice/unit/memory.max", "max\n"),
            ("/sys/fs/cgroup/slice/memory.max", "1000\n"),
            ("/sys/fs/cgroup/slice/memory.current", "950\n"),
            (
                "/sys/fs/cgroup/slice/memory.stat",
                "active_file 5\ninactive_file 250\n",
            ),
        ];
        assert_eq!(room_with(&slice), Some((200, 305)));
        let container = [
            host,
            ("/proc/self/cgroup", "3:cpu:/docker/1\n4:memory:/docker/1\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "1000\n"),
            ("/sys/fs/cgroup/memory/memory.usage_in_bytes", "950\n"),
            (
                "/sys/fs/cgroup/memory/memory.stat",
                "inactive_file 500\ntotal_inactive_file 10\n",
            ),
        ];
        assert_eq!(room_with(&container), Some((0, 60)));
    }
}
