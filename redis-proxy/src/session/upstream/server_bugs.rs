//! Lists the faults that only some server versions have (H23). The master writes such a command to the replication stream in a form that
//! does not always reproduce the master's result. The result can differ on a replica, or when the stream is replayed later.
//!
//! The flavor and version that the server reports determine which faults it has. A fault ends only at a release on which its test has
//! passed. `docs/run/unreplicated-writes.md` lists the versions and the consequences.

use redoubt_resp::info::{Flavor, ServerInfo};

/// A fault that only some servers have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// `HPERSIST`, and `HGETEX` with `PERSIST`, lose the field if they are replayed after its expiry time.
    LateHpersist,
    /// `XADD` with `IDMP` or `IDMPAUTO` ignores a duplicate only for a limited time. If the duplicate is replayed after that time, it adds
    /// an entry.
    LateIdmp,
    /// `HINCRBYFLOAT` makes a replica forget the field's time to live.
    ForgottenExpiry,
    /// A numeric `SORT` fails if an earlier command in the same process has parsed a number that is out of range.
    NumericSort,
    /// A replica's `SORT` stores the overdue members of a set that the master has skipped.
    OverdueMembers,
    /// A replica applies `HDEL`, `COPY` and similar commands to the overdue fields that the master has skipped.
    OverdueFields,
    /// `SET` with `GET` and a malformed digest gets two replies.
    DoubleReply,
    /// A replica keeps entries that an approximate trim with `ACKED` or `DELREF` has removed.
    RoughTrim,
    /// `SET` with `GET` fails on a replica if it compares the value with `get`.
    ComparedGet,
    /// `MSETEX` with several expiry times fails on a replica.
    RepeatedExpiry,
    /// `HSETEX` with several expiry times, or with a key such as `nx`, fails on a replica.
    MisreadHashOptions,
    /// `HINCRBY` and `HINCRBYFLOAT` fail on a replica if the key is named `fields`, and the field has a time to live.
    KeyNamedFields,
}

/// The faults of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServerFaults(u32);

/// While the version is unknown, the proxy refuses the commands that it refuses on any server.
impl Default for ServerFaults {
    fn default() -> Self {
        Self::from_iter([Fault::LateHpersist, Fault::LateIdmp])
    }
}

impl FromIterator<Fault> for ServerFaults {
    fn from_iter<T: IntoIterator<Item = Fault>>(faults: T) -> Self {
        Self(faults.into_iter().fold(0, |all, fault| all | 1 << fault as u32))
    }
}

impl ServerFaults {
    pub(crate) fn has(self, fault: Fault) -> bool {
        self.0 & 1 << fault as u32 != 0
    }

    /// Returns the faults of `server`. A version that lacks a command does not get that command's fault, because the server refuses the
    /// command and so never replicates it.
    pub(crate) fn of(server: &ServerInfo) -> Self {
        let version = server.version;
        let redis = |first| server.flavor == Flavor::Redis && version >= first;
        let valkey = |first| server.flavor == Flavor::Valkey && version >= first;
        let is_other = server.flavor == Flavor::Other;
        let forgets_expiry = (redis((7, 4, 0)) && version < (7, 4, 6))
            || (redis((8, 0, 0)) && version < (8, 0, 4))
            || (valkey((9, 0, 0)) && version < (9, 0, 2));
        let faults = [
            (Fault::LateHpersist, redis((7, 4, 0)) || is_other),
            (Fault::LateIdmp, redis((8, 6, 0)) || valkey((9, 2, 0)) || is_other),
            (Fault::ForgottenExpiry, forgets_expiry),
            (Fault::NumericSort, !redis((8, 8, 0)) && !valkey((8, 1, 0))),
            (Fault::OverdueMembers, redis((8, 12, 0))),
            (Fault::OverdueFields, valkey((9, 0, 0))),
            (Fault::DoubleReply, redis((8, 4, 0))),
            (Fault::RoughTrim, redis((8, 4, 0))),
            (Fault::ComparedGet, redis((8, 4, 0)) || valkey((8, 1, 0))),
            (Fault::RepeatedExpiry, redis((8, 4, 0)) || valkey((9, 1, 0))),
            (Fault::MisreadHashOptions, valkey((9, 0, 0))),
            (Fault::KeyNamedFields, valkey((9, 0, 2))),
        ];
        Self::from_iter(faults.into_iter().filter_map(|(fault, has)| has.then_some(fault)))
    }
}

#[cfg(test)]
mod tests {
    use super::Fault::*;
    use super::*;
    use redoubt_resp::info::parse_server;

    fn faults(name: &str, version: &str) -> ServerFaults {
        let text = format!(
            "run_id:{}\r\nredis_version:7.2.4\r\n{name}_version:{version}",
            "a".repeat(40)
        );
        let text = text.replace("redis_version:7.2.4\r\nredis", "redis");
        ServerFaults::of(&parse_server(text.as_bytes()).unwrap())
    }

    #[test]
    fn h23_replication_faults_depend_on_the_server_version() {
        let options = [DoubleReply, RoughTrim, ComparedGet, RepeatedExpiry];
        let late = [&[LateHpersist, LateIdmp], &options[..]].concat();
        let hashes = [ComparedGet, OverdueFields, MisreadHashOptions];
        for (name, version, want) in [
            ("redis", "7.0.15", vec![NumericSort]),
            ("redis", "7.2.4", vec![NumericSort]),
            ("redis", "7.4.1", vec![NumericSort, LateHpersist, ForgottenExpiry]),
            ("redis", "7.4.6", vec![NumericSort, LateHpersist]),
            ("redis", "8.0.3", vec![NumericSort, LateHpersist, ForgottenExpiry]),
            ("redis", "8.0.4", vec![NumericSort, LateHpersist]),
            ("redis", "8.2.3", vec![NumericSort, LateHpersist]),
            ("redis", "8.6.0", [&late[..], &[NumericSort]].concat()),
            ("redis", "8.8.0", late.clone()),
            ("redis", "8.12.0", [&late[..], &[OverdueMembers]].concat()),
            ("valkey", "8.0.1", vec![NumericSort]),
            ("valkey", "8.1.8", vec![ComparedGet]),
            ("valkey", "9.0.1", [&hashes[..], &[ForgottenExpiry]].concat()),
            (
                "valkey",
                "9.1.2",
                [&hashes[..], &[RepeatedExpiry, KeyNamedFields]].concat(),
            ),
            ("redict", "7.3.6", vec![NumericSort, LateHpersist, LateIdmp]),
        ] {
            assert_eq!(
                faults(name, version),
                ServerFaults::from_iter(want),
                "{name} {version}"
            );
        }
    }
}
