//! Decides whether two live servers' RDBs of one offset prove each other. This module is pure.
//!
//! Two equal servers may both be wrong: one may be a copy of the other, or both may have skipped the same command (H17, H19). So one of them
//! must be *qualified*. A server is qualified once its data has matched a scratch server or a qualified server, or once it has loaded a base
//! for that purpose. It stays qualified for as long as its [`Stamp`] stays the same.

use crate::scratch::RdbContent;
use crate::server::command_count;
use redoubt_env::planted;
use redoubt_rdb::DIGEST_VERSION;
use redoubt_resp::command_table::Fact;
use redoubt_resp::info::Info;
use serde::{Deserialize, Serialize};

/// The proxy tries its rights with invalid calls of these commands. Such a call changes nothing.
const REHEARSED_COMMANDS: [&str; 2] = ["replicaof", "cluster|failover"];

/// Counts the events that could make a replica differ from its master's stream. Between two equal stamps, no such event has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    run_id: String,
    evicted_keys: u64,
    /// The calls of each command of [`Fact::ChangesReplica`].
    calls: Vec<u64>,
}

impl Stamp {
    /// Reads the stamp from `INFO default commandstats`.
    ///
    /// # Errors
    /// Says why the server can't qualify.
    pub(super) fn of(info: Info<'_>) -> Result<Self, &'static str> {
        let count = |command: &str, field| command_count(info, command, field);
        let calls = |command: &str| {
            let failed = REHEARSED_COMMANDS
                .contains(&command)
                .then(|| count(command, "failed_calls="));
            count(command, "calls=").saturating_sub(failed.unwrap_or(0))
        };
        let is_blind = planted::on("h19_stamp_is_the_run_id");
        if info.number("slave_read_only") != Some(1) && !is_blind {
            return Err("it is no read-only replica");
        }
        if info.number("unexpected_error_replies") != Some(0)
            && !planted::on("h17_skipping_standby_qualifies")
        {
            return Err("it has skipped a command of the journal");
        }
        // The counters could reach their former values again.
        if calls("config|resetstat") > 0 {
            return Err(
                "CONFIG RESETSTAT has reset its counters, and only a restart of that server mends that",
            );
        }
        let (Some(run_id), Some(evicted_keys), 1..) =
            (info.get("run_id"), info.number("evicted_keys"), calls("info"))
        else {
            return Err("its INFO lacks the counters of its commands");
        };
        Ok(Stamp {
            run_id: run_id.to_owned(),
            evicted_keys: evicted_keys * u64::from(!is_blind),
            calls: Vec::from_iter(
                Fact::ChangesReplica
                    .names()
                    .map(|it| calls(it) * u64::from(!is_blind)),
            ),
        })
    }
}

/// The summary of an RDB whose values can all be compared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Content {
    /// The product and version of the server.
    server: String,
    digest_version: u32,
    meaning: String,
    keys: u64,
    functions: u64,
    /// The digest of the modules' data that belongs to no key, as it is written.
    module_data: String,
}

impl Content {
    /// Returns `None` if the RDB has an unknown type, or a value that only a module can read.
    pub(super) fn of(rdb: &RdbContent) -> Option<Self> {
        let summary = &rdb.summary;
        let server = summary.server.clone()?;
        (rdb.unparsed.is_none() && summary.unread.keys == 0).then(|| Content {
            server,
            digest_version: DIGEST_VERSION,
            meaning: summary.meaning.to_string(),
            keys: summary.keys,
            functions: summary.functions,
            module_data: summary.unread.digest.to_string(),
        })
    }
}

/// The facts about one RDB.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Evidence {
    pub(super) content: Option<Content>,
    /// Whether the server was qualified when it forked. A scratch server always is.
    pub(super) is_qualified: bool,
}

/// The result of comparing two RDBs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Finding {
    #[error("both servers are right")]
    Proven,
    #[error("the two servers differ")]
    Differs,
    #[error("neither server is qualified")]
    Unqualified,
    #[error("the versions of the two servers or their replays differ")]
    OtherVersion,
    #[error("the dataset has an unknown type, or data that only a module can read")]
    Unreadable,
}

impl Evidence {
    /// Compares the RDBs of two different servers, at the same offset.
    pub(super) fn compare(&self, other: &Evidence) -> Finding {
        let (Some(ours), Some(theirs)) = (&self.content, &other.content) else {
            return Finding::Unreadable;
        };
        let is_equal =
            (&ours.meaning, ours.keys, ours.functions) == (&theirs.meaning, theirs.keys, theirs.functions);
        if ours.digest_version != theirs.digest_version || (!is_equal && ours.server != theirs.server) {
            Finding::OtherVersion
        } else if !is_equal {
            Finding::Differs
        } else if ours.module_data != theirs.module_data {
            Finding::Unreadable
        } else if self.is_qualified || other.is_qualified {
            Finding::Proven
        } else {
            Finding::Unqualified
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_resp::info::parse_info;

    const INFO: &str = "run_id:a\r\nevicted_keys:0\r\nunexpected_error_replies:0\r\nslave_read_only:1\r\n\
                        cmdstat_info:calls=3,usec=9\r\ncmdstat_config|set:calls=2,usec=5,rejected_calls=0\r\n";

    fn stamp(text: &str) -> Result<Stamp, &'static str> {
        Stamp::of(parse_info(text.as_bytes()))
    }

    #[test]
    fn h19_a_stamp_shows_each_event_that_could_change_a_replicas_data() {
        let first = stamp(INFO).unwrap();
        let harmless = INFO.replace("calls=3", "calls=4") + "cmdstat_replicaof:calls=1,failed_calls=1\r\n";
        assert_eq!(stamp(&harmless), Ok(first.clone()));
        for (old, new) in [
            ("run_id:a", "run_id:b"),
            ("evicted_keys:0", "evicted_keys:1"),
            ("calls=2", "calls=4"),
            ("usec=9", "usec=9\r\ncmdstat_debug:calls=1,failed_calls=1"),
            ("usec=9", "usec=9\r\ncmdstat_slaveof:calls=2"),
            ("usec=9", "usec=9\r\ncmdstat_cluster|failover:calls=1"),
        ] {
            assert_ne!(stamp(&INFO.replace(old, new)).unwrap(), first, "{new}");
        }
        for (old, new) in [
            ("slave_read_only:1", "slave_read_only:0"),
            ("slave_read_only:1", "role:master"),
            ("replies:0", "replies:1"),
            ("usec=9", "usec=9\r\ncmdstat_config|resetstat:calls=1"),
            ("cmdstat_", ""),
        ] {
            assert!(stamp(&INFO.replace(old, new)).is_err(), "{new}");
        }
    }

    #[test]
    fn h19_equal_servers_prove_each_other_only_if_one_is_qualified() {
        let evidence = |is_qualified, change: fn(&mut Content)| {
            let mut content = Content {
                server: "redis 7.0.15".to_owned(),
                digest_version: 1,
                meaning: "a".to_owned(),
                keys: 1,
                functions: 0,
                module_data: "0".to_owned(),
            };
            change(&mut content);
            let content = Some(content);
            Evidence {
                content,
                is_qualified,
            }
        };
        let (plain, mut with_modules) = (evidence(false, |_| {}), evidence(true, |_| {}));
        with_modules.content = None;
        for (other, finding) in [
            (evidence(true, |_| {}), Finding::Proven),
            (evidence(false, |_| {}), Finding::Unqualified),
            (evidence(true, |it| it.meaning.push('b')), Finding::Differs),
            (evidence(true, |it| it.server.push('0')), Finding::Proven),
            (
                evidence(true, |it| (it.keys, it.server) = (2, String::new())),
                Finding::OtherVersion,
            ),
            (evidence(true, |it| it.digest_version = 2), Finding::OtherVersion),
            (evidence(true, |it| it.module_data.push('1')), Finding::Unreadable),
            (with_modules, Finding::Unreadable),
        ] {
            assert_eq!([plain.compare(&other), other.compare(&plain)], [finding; 2]);
        }
    }
}
