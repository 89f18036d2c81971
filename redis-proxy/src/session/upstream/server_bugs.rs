//! Lists the commands that some server versions replicate wrongly (H23). The master writes such a command to the replication stream in
//! a form that does not always reproduce the master's result. The result can differ on a replica, or when the stream is replayed later.
//!
//! The flavor and version that the server reports determine which faults it has. For a version newer than the tested ones, the proxy
//! assumes the worst. `docs/run/unreplicated-writes.md` lists the versions and the consequences.

use redoubt_resp::info::{Flavor, ServerInfo};

/// The replication faults of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Faults {
    /// `HPERSIST`, and `HGETEX` with `PERSIST`, lose the field if they are replayed after its expiry time.
    pub late_hpersist: bool,
    /// `XADD` with `IDMP` or `IDMPAUTO` ignores a duplicate only for a limited time. If the duplicate is replayed after that time, it adds
    /// an entry.
    pub late_idmp: bool,
    /// `HINCRBYFLOAT` makes a replica forget the field's time to live.
    pub hincrbyfloat: bool,
}

impl Default for Faults {
    fn default() -> Self {
        Faults {
            late_hpersist: true,
            late_idmp: true,
            hincrbyfloat: true,
        }
    }
}

impl Faults {
    /// Returns the faults of `server`. A version that lacks a command does not get that command's fault, because the server refuses the
    /// command and so never replicates it.
    pub fn of(server: &ServerInfo) -> Self {
        let version = server.version;
        match server.flavor {
            Flavor::Redis => Faults {
                late_hpersist: version >= (7, 4, 0),
                late_idmp: version >= (8, 6, 0),
                hincrbyfloat: ((7, 4, 0)..(7, 4, 6)).contains(&version)
                    || ((8, 0, 0)..(8, 0, 4)).contains(&version),
            },
            Flavor::Valkey => Faults {
                late_hpersist: false,
                late_idmp: version >= (9, 2, 0),
                hincrbyfloat: ((9, 0, 0)..(9, 0, 2)).contains(&version),
            },
            Flavor::Other => Faults {
                hincrbyfloat: false,
                ..Faults::default()
            },
        }
    }
}

/// The faults that the proxy mends, and that only some servers have. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MendedFaults {
    /// A numeric `SORT` fails if an earlier command in the same process has parsed a number that is out of range.
    pub(crate) numeric_sort: bool,
    /// A replica applies `HDEL`, `COPY` and similar commands to the overdue fields that the master has skipped.
    pub(crate) overdue_fields: bool,
    /// `SET` with `GET` and a malformed digest gets two replies.
    pub(crate) double_reply: bool,
}

impl MendedFaults {
    pub(crate) fn of(server: &ServerInfo) -> Self {
        let (is_valkey, version) = (server.flavor == Flavor::Valkey, server.version);
        MendedFaults {
            numeric_sort: match server.flavor {
                Flavor::Redis => version < (8, 8, 0),
                Flavor::Valkey => version < (8, 1, 0),
                Flavor::Other => true,
            },
            overdue_fields: is_valkey && version >= (9, 0, 0),
            double_reply: !is_valkey && version >= (8, 4, 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_resp::info::parse_server;

    fn server(name: &str, version: &str) -> ServerInfo {
        let text = format!(
            "run_id:{}\r\nredis_version:7.2.4\r\n{name}_version:{version}",
            "a".repeat(40)
        );
        let text = text.replace("redis_version:7.2.4\r\nredis", "redis");
        parse_server(text.as_bytes()).unwrap()
    }

    /// Returns one letter for each fault of that version.
    fn faults(name: &str, version: &str) -> String {
        let faults = Faults::of(&server(name, version));
        [
            (faults.late_hpersist, 'p'),
            (faults.late_idmp, 'i'),
            (faults.hincrbyfloat, 'f'),
        ]
        .iter()
        .filter_map(|(has, letter)| has.then_some(letter))
        .collect()
    }

    #[test]
    fn h23_replication_faults_depend_on_the_server_version() {
        for (name, version, want) in [
            ("redis", "7.0.15", ""),
            ("redis", "7.2.4", ""),
            ("redis", "7.4.1", "pf"),
            ("redis", "7.4.6", "p"),
            ("redis", "8.0.3", "pf"),
            ("redis", "8.0.4", "p"),
            ("redis", "8.2.3", "p"),
            ("redis", "8.6.0", "pi"),
            ("valkey", "8.1.8", ""),
            ("valkey", "9.0.1", "f"),
            ("valkey", "9.1.2", ""),
            ("redict", "7.3.6", "pi"),
        ] {
            assert_eq!(faults(name, version), want, "{name} {version}");
        }
    }

    #[test]
    fn mended_faults_depend_on_the_server_version() {
        for (name, version, want) in [
            ("redis", "7.0.15", [true, false, false]),
            ("redis", "8.2.3", [true, false, false]),
            ("redis", "8.6.2", [true, false, true]),
            ("redis", "8.8.0", [false, false, true]),
            ("valkey", "8.0.1", [true, false, false]),
            ("valkey", "8.1.8", [false, false, false]),
            ("valkey", "9.1.2", [false, true, false]),
        ] {
            let faults = MendedFaults::of(&server(name, version));
            let found = [faults.numeric_sort, faults.overdue_fields, faults.double_reply];
            assert_eq!(found, want, "{name} {version}");
        }
    }
}
