//! Builds the configuration of a server's trial, and reads that server's output. This module is pure.

#[cfg(test)]
mod tests;

use crate::render::quote;
use redoubt_workload::Version;
use std::path::Path;

/// Returns `config`, changed so that the server uses no port, socket or data of a workload. Each line keeps its number. The server must
/// start in an empty directory, and `data` is the directory in which the workload's own server runs.
///
/// The directives that `config` can't set, such as `dir`, `pidfile` and `replicaof`, keep their harmless defaults.
pub(super) fn isolate(config: &[String], data: &Path) -> Vec<String> {
    let mut lines = Vec::from_iter(config.iter().map(|line| with_absolute_path(line, data)));
    let last_value = |name: &str| {
        config
            .iter()
            .map(|line| split(line))
            .rfind(|(found, _)| found == name)
    };
    // In redis.conf the last line wins. A server refuses to start if it listens nowhere, so it gets a socket in its own directory.
    let mut overrides = vec![
        "port 0",
        "unixsocket trial.sock",
        "loglevel notice",
        "syslog-enabled no",
    ];
    // Not every server knows the next directives, so they appear only if `config` has them.
    if last_value("tls-port").is_some_and(|(_, port)| port != "0") {
        overrides.push("tls-port 0");
        // `tls-replication` makes the server load its certificates without a TLS port. It needs a CA, which a TLS port may not need.
        let authority = last_value("tls-ca-cert-file").or(last_value("tls-ca-cert-dir"));
        overrides.extend(authority.map(|_| "tls-replication yes"));
    }
    overrides.extend(last_value("rdma-port").map(|_| "rdma-port 0"));
    lines.extend(overrides.into_iter().map(str::to_owned));
    lines
}

/// If the line names an input file by a relative path, returns the line with that path below `data`. Otherwise returns the line as it is.
fn with_absolute_path(line: &str, data: &Path) -> String {
    let (directive, arguments) = split(line);
    let (path, rest) = split_first(arguments);
    let is_input = match directive.as_str() {
        "aclfile" | "tls-ca-cert-dir" => true,
        // The system's loader searches its own directories for a name without a slash.
        "loadmodule" => path.contains('/'),
        other => other.starts_with("tls-") && other.ends_with("-file"),
    };
    if !is_input || path.is_empty() || path.starts_with('/') {
        return line.to_owned();
    }
    format!("{directive} {} {rest}", quote(&data.join(path).to_string_lossy()))
}

/// Returns why the `aclfile` of `config` would undo the instance's password. A server that loads such a file forgets its `requirepass`.
pub(super) fn open_acl_file(config: &[String], read: impl Fn(&str) -> Option<String>) -> Option<String> {
    let index = config.iter().rposition(|line| split(line).0 == "aclfile")?;
    let users = read(split_first(split(&config[index]).1).0)?;
    let defines_default = |line: &str| line.split_whitespace().take(2).eq(["user", "default"]);
    (!users.lines().any(defines_default)).then(|| {
        format!(
            "config line {} (aclfile): the file lacks the user `default`, so every client would get in without a password. Add \
             `user default on #SHA256 ~* &* +@all` with the hash of the secret, or replace `secret` with `allow-no-password = true`",
            index + 1
        )
    })
}

pub(super) fn is_ready(output: &str) -> bool {
    output.contains("Ready to accept connections") || output.contains("now ready to accept connections")
}

/// Whether the server has logged `version` as its own, as in `Redis version=7.4.1, bits=64`.
pub(super) fn has_version(output: &str, version: Version) -> bool {
    let line = format!("{} version={},", version.product(), version.number());
    output.to_ascii_lowercase().contains(&line)
}

/// Names the directive that made the server exit, if its output shows one. The server quotes the whole line, which may hold a password. So
/// the result has only the directive and the reason.
pub(super) fn explain(config: &[String], output: &str) -> Option<String> {
    let directives = Vec::from_iter(config.iter().map(|line| split(line).0));
    let named = |index: usize, reason: &str| {
        let is_in_name = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        let directive = String::from_iter(directives.get(index)?.chars().take_while(is_in_name));
        Some(format!("config line {} ({directive}): {reason}", index + 1))
    };
    if let Some((_, report)) = output.split_once("Reading the configuration file, at line ") {
        let mut lines = report.lines();
        let index = lines.next()?.trim().parse::<usize>().ok()?.checked_sub(1)?;
        return match lines.nth(1) {
            // The reason for a wrong user quotes the rule.
            Some(reason) if directives.get(index)? != "user" => named(index, reason),
            _ => named(index, "the server refuses its value"),
        };
    }
    // Redis 8 takes an unknown directive for the setting of a module, and lists it after it has loaded the modules.
    let mut listed = output.split(">>> '").skip(1).map(|quoted| split(quoted).0);
    if let Some(index) = listed.find_map(|name| directives.iter().position(|found| *found == name)) {
        return named(index, "neither the server nor a module knows this directive");
    }
    let failed_module = |line: &String| {
        let (directive, arguments) = split(line);
        let path = arguments.split_whitespace().next().unwrap_or_default();
        let mut failures = output
            .lines()
            .filter(|line| line.contains("Can't load module from"));
        directive == "loadmodule" && failures.any(|line| line.contains(path.trim_matches(['"', '\''])))
    };
    if let Some(index) = config.iter().position(failed_module) {
        return named(index, "the server can't load this module");
    }
    // Each row has a text of the output, the start of a directive, and the reason to give.
    let late_errors = [
        (
            "ACL",
            "aclfile",
            "the server can't load this ACL file, or `config` also has `user` lines, which conflict with it",
        ),
        (
            "ACL",
            "user",
            "the server refuses this `user` line or a later `user` line",
        ),
        (
            "TLS",
            "tls-",
            "the server can't set up TLS with the `tls-*` directives",
        ),
    ];
    let late_error = late_errors.into_iter().find_map(|(text, prefix, reason)| {
        let index = directives.iter().position(|found| found.starts_with(prefix));
        named(index.filter(|_| output.contains(text))?, reason)
    });
    // The name of a module's setting has a dot. Redis 7 does not say which of these settings no module has.
    late_error.or_else(|| {
        let dotted = || (0..directives.len()).filter(|&index| directives[index].contains('.'));
        if let Some(index) = dotted().find(|&index| output.contains(&directives[index])) {
            return named(index, "no module accepts this setting");
        }
        let index = dotted().find(|_| output.contains("Module Configuration detected"))?;
        named(
            index,
            "no loaded module accepts this setting, or perhaps a later one with a dot in its name",
        )
    })
}

/// Splits a line into its directive, in lower case, and its arguments.
fn split(line: &str) -> (String, &str) {
    let (directive, arguments) = line.trim().split_once(' ').unwrap_or((line.trim(), ""));
    (directive.to_ascii_lowercase(), arguments.trim_start())
}

/// Splits a line's arguments into the first one, without its quotes, and the others.
fn split_first(arguments: &str) -> (&str, &str) {
    match arguments.chars().next() {
        Some(mark @ ('"' | '\'')) => arguments[1..].split_once(mark).unwrap_or_default(),
        _ => arguments.split_once(' ').unwrap_or((arguments, "")),
    }
}
