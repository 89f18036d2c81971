//! The arguments of `redoubt member`.

use super::Journal;
use crate::duration;
use crate::output::Output;
use clap::Subcommand;
use redoubt_client::parse_address;
use std::time::Duration;

/// Changes of members.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Show the members, and how each follows the leader.
    List {
        #[command(flatten)]
        journal: Journal,
        /// How to print it.
        #[arg(long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Take in one more node. Safe to run again.
    ///
    /// The node runs already, on a new directory and under a name of its own. It learns the journal while the others serve, and only then
    /// votes.
    Add {
        #[command(flatten)]
        journal: Journal,
        /// The new node.
        #[arg(value_name = "NEW-HOST:PORT", value_parser = parse_address)]
        new: String,
        /// How long it may take.
        #[arg(long, value_name = "DURATION", default_value = "60m", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// Take a member out. Safe to run again.
    ///
    /// Refused when the rest would be no majority that answers. The node itself is left running, and has to be ended afterwards.
    Remove {
        #[command(flatten)]
        journal: Journal,
        /// The member that goes, by its name or id in `redoubt member list`.
        #[arg(value_name = "NAME")]
        name: String,
        /// How long it may take.
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// Tell the cluster that a member is reached elsewhere. Safe to run again.
    ///
    /// A node that is started with another --listen does that by itself, as long as it finds one of the others where it was.
    Move {
        #[command(flatten)]
        journal: Journal,
        /// The member, by its name or id in `redoubt member list`.
        #[arg(value_name = "NAME")]
        name: String,
        /// Where it runs by now.
        #[arg(value_name = "HOST:PORT", value_parser = parse_address)]
        to: String,
        /// How long it may take.
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// Put an empty node in the place of one that is dead or lost its disk. Safe to run again.
    ///
    /// The new node runs already, on a new directory; it may have the old one's name and address, of which it is another incarnation
    /// all the same. It learns the journal while the others serve, and only then votes. See to it that the old node does not run: it is
    /// no member any more.
    Replace {
        #[command(flatten)]
        journal: Journal,
        /// The member that goes, by its name in `redoubt status`.
        #[arg(value_name = "OLD")]
        old: String,
        /// The new node.
        #[arg(value_name = "NEW-HOST:PORT", value_parser = parse_address)]
        new: String,
        /// How long it may take.
        #[arg(long, value_name = "DURATION", default_value = "60m", value_parser = duration::parse)]
        timeout: Duration,
    },
}

impl MemberCommand {
    /// Returns the nodes that the command is sent to.
    pub(crate) fn journal_mut(&mut self) -> &mut Journal {
        let (Self::List { journal, .. }
        | Self::Add { journal, .. }
        | Self::Remove { journal, .. }
        | Self::Move { journal, .. }
        | Self::Replace { journal, .. }) = self;
        journal
    }
}
