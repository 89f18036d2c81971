//! Finds the stock servers and the module that `make versions` fetches.

use std::path::{Path, PathBuf};

/// Returns the executable of the server `name`, such as `redis-7.2.4` or `valkey-9.1.2`.
///
/// # Panics
/// When `make versions` has not fetched it.
pub fn stock_server(name: &str) -> PathBuf {
    let (kind, _) = name.split_once('-').expect("NAME-VERSION");
    fetched_path(&Path::new(name).join(format!("{kind}-server")))
}

/// Returns a stand-in for a release that Redoubt has never seen. `tests/make-next-server` describes it.
///
/// # Panics
/// When `make versions` has not made it.
pub fn next_server() -> PathBuf {
    fetched_path(Path::new("next/bin/redis-server"))
}

/// Returns the path of the RedisBloom module, which Redis 7.0 and later can load.
///
/// # Panics
/// When `make versions` has not fetched it.
pub fn bloom_module() -> PathBuf {
    fetched_path(Path::new("modules/redisbloom.so"))
}

fn fetched_path(path: &Path) -> PathBuf {
    let exe = std::env::current_exe().expect("the test's own path");
    let relative_path = Path::new("servers").join(path);
    // A test is below TARGET, and the fetched files are in TARGET/servers.
    let found = exe
        .ancestors()
        .map(|dir| dir.join(&relative_path))
        .find(|p| p.is_file());
    found.unwrap_or_else(|| panic!("{} is not there: `make versions` fetches it", path.display()))
}
