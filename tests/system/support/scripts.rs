//! Writes the Lua scripts that keep a server busy.

/// Returns a script that runs `before`, computes for `seconds`, and returns `result`. `DEBUG SLEEP` would use no CPU time, so the proxy
/// would take the server for a stopped one.
pub(crate) fn slow_script(before: &str, seconds: impl std::fmt::Display, result: &str) -> String {
    format!(
        "{before} local function now() local time = redis.call('TIME') return time[1] + time[2] / 1e6 end \
         local ends_at = now() + {seconds} while now() < ends_at do end return {result}"
    )
}
