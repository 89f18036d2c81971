//! The arguments of `redoubt journal`.

use super::common::{Journal, Scratch};
use crate::duration;
use crate::output::Output;
use clap::builder::TypedValueParser;
use clap::{ArgGroup, Subcommand};
use redoubt_config::{bytes, size_shown};
use redoubt_types::{JournalName, Quota};
use std::ffi::OsStr;
use std::path::PathBuf;
use std::time::Duration;

/// The journals of one set of nodes.
#[derive(Debug, Subcommand)]
pub(crate) enum JournalCommand {
    /// Create journals, one for each master, and wait until they serve. Safe to run again.
    Create {
        /// Their names: 1 to 64 of a-z, 0-9 and -.
        #[arg(value_name = "NAME", required = true, value_parser = JournalName::parse)]
        names: Vec<JournalName>,
        #[command(flatten)]
        limits: Limits,
        /// How long to wait for each journal.
        #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration::parse)]
        timeout: Duration,
        #[command(flatten)]
        nodes: Journal,
    },
    /// Show each journal's leader, writer, size and quota.
    List {
        #[command(flatten)]
        nodes: Journal,
        /// The output format.
        #[arg(long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Change a journal's quota. A limit that you leave out stays as it is.
    #[command(group(ArgGroup::new("limit").args(["disk_quota", "rate_quota"]).required(true).multiple(true)))]
    Quota {
        /// The journal to change, which may be `default`.
        #[arg(value_name = "NAME", value_parser = JournalName::parse)]
        name: JournalName,
        #[command(flatten)]
        limits: Limits,
        #[command(flatten)]
        nodes: Journal,
    },
    /// Delete a journal and its data on all nodes. Offers a last export, and asks for the name again.
    ///
    /// An export is refused while a proxy serves the journal. Archives are kept. The journal `default` can't be deleted.
    Delete {
        #[command(flatten)]
        asked: Deletion,
        #[command(flatten)]
        nodes: Journal,
    },
}

/// Which journal is deleted, and how.
#[derive(Debug, clap::Args)]
pub(crate) struct Deletion {
    /// The journal to delete.
    #[arg(value_name = "NAME", value_parser = JournalName::parse)]
    pub(crate) name: JournalName,
    /// The name again, for scripts. The command then asks nothing.
    #[arg(long, value_name = "NAME")]
    pub(crate) confirm: Option<String>,
    /// First export the dataset to this RDB file, which must not exist. If that fails, nothing is deleted.
    #[arg(long, value_name = "FILE")]
    pub(crate) export: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) scratch: Scratch,
}

/// The limits that the command line sets.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Limits {
    /// Space for editlogs and bases on each node, at least 32MiB. At the quota the journal takes no more writes.
    #[arg(long, value_name = "SIZE|none", value_parser = AtLeast(Quota::DISK_BYTES_MIN))]
    disk_quota: Option<Limit>,
    /// Bytes written per second, at least 64KiB. Faster writes are delayed.
    #[arg(long, value_name = "SIZE|none", value_parser = AtLeast(Quota::BYTES_PER_SECOND_MIN))]
    rate_quota: Option<Limit>,
}

impl Limits {
    /// Returns `quota`, with each limit replaced if the command line sets it.
    pub(crate) fn applied_to(self, quota: Quota) -> Quota {
        Quota {
            disk_bytes: self.disk_quota.map_or(quota.disk_bytes, |limit| limit.0),
            bytes_per_second: self.rate_quota.map_or(quota.bytes_per_second, |limit| limit.0),
        }
    }
}

/// A number of bytes, or `none`.
#[derive(Clone, Copy, Debug)]
struct Limit(Option<u64>);

/// Parses a [`Limit`] and rejects sizes below this number of bytes.
#[derive(Clone, Copy)]
struct AtLeast(u64);

impl TypedValueParser for AtLeast {
    type Value = Limit;

    fn parse_ref(
        &self,
        command: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<Limit, clap::Error> {
        if value == "none" {
            return Ok(Limit(None));
        }
        let min = self.0;
        let checked = bytes(clap::value_parser!(u64)).try_map(move |size| match size >= min {
            true => Ok(Limit(Some(size))),
            false => Err(format!(
                "the quota must be at least {}, or `none` for no limit",
                size_shown(min)
            )),
        });
        checked.parse_ref(command, arg, value)
    }
}
