//! The arguments of `redoubt member`.

use super::common::Journal;
use crate::duration;
use crate::output::Output;
use clap::Subcommand;
use redoubt_client::parse_address;
use std::time::Duration;

/// The commands that list and change members.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Show the members, and how well each keeps up with the leader.
    List {
        #[command(flatten)]
        journal: Journal,
        /// The output format.
        #[arg(long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Add a node to the cluster. Safe to run again.
    ///
    /// The node must already be running, with a new directory and a unique name. It copies the journal while the others serve, and only
    /// then becomes a voter.
    Add {
        #[command(flatten)]
        journal: Journal,
        /// The new node.
        #[arg(value_name = "NEW-HOST:PORT", value_parser = parse_address)]
        new: String,
        /// How long to wait for the change.
        #[arg(long, value_name = "DURATION", default_value = "60m", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// Remove a member from the cluster. Safe to run again.
    ///
    /// The command is refused unless a majority of the remaining members respond. The removed node keeps running, so stop it afterwards.
    Remove {
        #[command(flatten)]
        journal: Journal,
        /// The member to remove, by its name or id in `redoubt member list`.
        #[arg(value_name = "NAME")]
        name: String,
        /// How long to wait for the change.
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// Record a member's new address. Safe to run again.
    ///
    /// A node that starts with a different --listen does this by itself, as long as it can reach another member at that member's known
    /// address.
    Move {
        #[command(flatten)]
        journal: Journal,
        /// The member, by its name or id in `redoubt member list`.
        #[arg(value_name = "NAME")]
        name: String,
        /// The member's new address.
        #[arg(value_name = "HOST:PORT", value_parser = parse_address)]
        to: String,
        /// How long to wait for the change.
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// Replace a member that is dead or has lost its disk with an empty node. Safe to run again.
    ///
    /// The new node must already be running, with a new directory. It may reuse the old node's name and address, but it has a new node id.
    /// It copies the journal while the others serve, and only then becomes a voter. Make sure that the old node does not run, because it is
    /// no longer a member. A working member can be replaced too, unless another one is missing.
    Replace {
        #[command(flatten)]
        journal: Journal,
        /// The member to replace, by its name in `redoubt status`.
        #[arg(value_name = "OLD")]
        old: String,
        /// The new node.
        #[arg(value_name = "NEW-HOST:PORT", value_parser = parse_address)]
        new: String,
        /// How long to wait for the change.
        #[arg(long, value_name = "DURATION", default_value = "60m", value_parser = duration::parse)]
        timeout: Duration,
    },
}
