//! Holds the settings that redis-server takes as arguments and through `CONFIG SET`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

const OUTPUT_LIMITS: &str = "client-output-buffer-limit";

/// Settings that hold a number, with their defaults.
const NUMBERS: &[(&str, &str)] = &[
    ("busy-reply-threshold", "5000"),
    ("cluster-node-timeout", "15000"),
    ("cluster-port", "0"),
    ("databases", "16"),
    ("maxmemory", "0"),
    ("min-replicas-max-lag", "10"),
    ("min-replicas-to-write", "0"),
    ("port", "6379"),
    ("repl-backlog-size", "1048576"),
    ("repl-backlog-ttl", "3600"),
    ("repl-diskless-sync-delay", "5"),
    ("repl-ping-replica-period", "10"),
    ("repl-timeout", "60"),
    ("slowlog-max-len", "128"),
];

/// The other settings, with their defaults. Some have no effect on the model, and exist because Redoubt sets or reads them.
const TEXTS: &[(&str, &str)] = &[
    ("appendonly", "no"),
    ("bind", "127.0.0.1"),
    (
        OUTPUT_LIMITS,
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
    ),
    ("cluster-config-file", "nodes.conf"),
    ("cluster-enabled", "no"),
    ("cluster-replica-no-failover", "no"),
    ("cluster-require-full-coverage", "yes"),
    ("daemonize", "no"),
    ("dbfilename", "dump.rdb"),
    ("dir", "."),
    ("enable-debug-command", "no"),
    ("logfile", ""),
    ("loglevel", "notice"),
    ("masterauth", ""),
    ("maxmemory-policy", "noeviction"),
    ("propagation-error-behavior", "ignore"),
    ("protected-mode", "no"),
    ("rdbchecksum", "yes"),
    ("rdbcompression", "yes"),
    ("repl-diskless-load", "disabled"),
    ("repl-diskless-sync", "yes"),
    ("replica-ignore-disk-write-errors", "no"),
    ("replica-ignore-maxmemory", "yes"),
    ("replica-read-only", "yes"),
    ("replicaof", ""),
    ("requirepass", ""),
    ("save", ""),
    ("stop-writes-on-bgsave-error", "yes"),
    ("supervised", "no"),
    ("unixsocket", ""),
    ("unixsocketperm", "0"),
    ("user", ""),
];

/// The settings of one server.
#[derive(Clone, Debug)]
pub struct Config {
    values: BTreeMap<&'static str, String>,
    pub(crate) pid: u32,
    /// How long the server needs to load an RDB. It answers most commands with `-LOADING` meanwhile.
    pub load_time: Duration,
    /// How long `SAVE` blocks the server, and how long a child needs to write the RDB for a replica.
    pub save_time: Duration,
    /// The version that `INFO` reports. The model behaves as Redis 7.0 in any case.
    pub version: &'static str,
    /// Sees each command that the server executes.
    pub on_command: fn(&[bytes::Bytes]),
}

impl Config {
    /// Parses redis-server's own arguments, such as `--port 7201 --replicaof HOST PORT`. `--port 0` means no TCP. Without `--bind`, the
    /// model listens only on loopback. INFO reports `pid` as `process_id`.
    ///
    /// # Errors
    /// When the model does not know a setting, or a value is malformed.
    pub fn from_args(args: &[String], pid: u32) -> Result<Config, String> {
        let defaults = NUMBERS.iter().chain(TEXTS);
        let values = defaults
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        let mut config = Config {
            values,
            pid,
            load_time: Duration::ZERO,
            save_time: Duration::ZERO,
            version: crate::rdb::REDIS_VERSION,
            on_command: |_| (),
        };
        for words in args.chunk_by(|_, next| !next.starts_with("--")) {
            let name = words[0].strip_prefix("--");
            let name = name.ok_or_else(|| format!("{} is not an option", words[0]))?;
            config.set(name, &words[1..].join(" "))?;
        }
        if !config.text("replicaof").is_empty() && config.master().is_none() {
            return Err("--replicaof needs a host and a port".to_owned());
        }
        if config.is_on("cluster-enabled") == (config.number("cluster-port") == 0) {
            return Err("the model needs --cluster-enabled and --cluster-port together".to_owned());
        }
        Ok(config)
    }

    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let malformed = || format!("CONFIG SET failed (possibly related to argument '{name}')");
        let value = if NUMBERS.iter().any(|(number, _)| *number == name) {
            parse_size(value).ok_or_else(malformed)?.to_string()
        } else if name == OUTPUT_LIMITS {
            with_output_limits(self.text(name), value).ok_or_else(malformed)?
        } else {
            value.to_owned()
        };
        let unknown = || format!("Unknown option or number of arguments for CONFIG SET - '{name}'");
        *self.values.get_mut(name).ok_or_else(unknown)? = value;
        Ok(())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// Returns a setting that the model is known to have.
    pub(crate) fn text(&self, name: &str) -> &str {
        &self.values[name]
    }

    pub(crate) fn number(&self, name: &str) -> i64 {
        self.text(name).parse().unwrap_or_default()
    }

    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.text(name) == "yes"
    }

    /// Returns the host and the port of `--replicaof`.
    pub(crate) fn master(&self) -> Option<(String, u16)> {
        let (host, port) = self.text("replicaof").split_once(' ')?;
        Some((host.to_owned(), port.parse().ok()?))
    }

    /// Returns the path in the setting `name`, resolved against the setting `dir`.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        Path::new(self.text("dir")).join(self.text(name))
    }

    /// Returns the number of unsent bytes at which a replica is disconnected. Redis raises a limit that is below the backlog's size.
    pub(crate) fn replica_output_bytes_max(&self) -> Option<usize> {
        let hard: i64 = self.text(OUTPUT_LIMITS).split(' ').nth(5)?.parse().ok()?;
        (hard > 0).then(|| hard.max(self.number("repl-backlog-size")) as usize)
    }
}

/// Parses a number with an optional unit, such as `1mb`.
fn parse_size(text: &str) -> Option<i64> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let unit: i64 = match text[digits..].to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "kb" => 1 << 10,
        "mb" => 1 << 20,
        "gb" => 1 << 30,
        _ => return None,
    };
    unit.checked_mul(text[..digits].parse().ok()?)
}

/// Returns `limits` after replacing the classes that `changes` names, such as `replica 0 0 0`.
fn with_output_limits(limits: &str, changes: &str) -> Option<String> {
    let mut words: Vec<String> = limits.split(' ').map(str::to_owned).collect();
    for change in changes.split(' ').collect::<Vec<_>>().chunks(4) {
        let class = change[0].replace("replica", "slave");
        let at = words.iter().position(|word| *word == class)?;
        for nth in 1..4 {
            *words.get_mut(at + nth)? = parse_size(change.get(nth)?)?.to_string();
        }
    }
    Some(words.join(" "))
}
