//! Writes the `redoubt mirror` commands of the remedies. A command for the other region has that region's `--endpoints`.

use crate::Facts;
use redoubt_types::{RegionState, RegionStatus};

/// The region in which a command runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Here,
    There,
}

impl Side {
    pub(super) fn here_if(is_here: bool) -> Side {
        if is_here { Side::Here } else { Side::There }
    }
}

pub(super) struct Commands {
    /// The flag that names the journal. A shard's command names its whole dataset.
    journal: String,
    own_endpoints: String,
    remote_endpoints: String,
}

impl Commands {
    pub(super) fn new(facts: &Facts<'_>, status: &RegionStatus) -> Commands {
        let own = Vec::from_iter(facts.responses.iter().map(|(endpoint, _)| endpoint.as_str()));
        Commands {
            journal: match facts.shard() {
                Some((dataset, _)) => format!(" --dataset {}", dataset.name),
                None if facts.journal.is_default() => String::new(),
                None => format!(" --journal {}", facts.journal),
            },
            own_endpoints: own.join(","),
            remote_endpoints: match &*status.remote_endpoints {
                "" => "OTHER-NODES".to_owned(),
                endpoints => endpoints.to_owned(),
            },
        }
    }

    fn at(&self, side: Side, verb: &str, flags: &str) -> String {
        let endpoints = match side {
            Side::Here => String::new(),
            Side::There => format!(" --endpoints {}", self.remote_endpoints),
        };
        format!("`redoubt mirror {verb}{}{flags}{endpoints}`", self.journal)
    }

    pub(super) fn add_this_journal(&self) -> String {
        self.at(Side::There, "add", &format!(" --to {}", self.own_endpoints))
    }

    pub(super) fn add_other_journal(&self) -> String {
        self.at(Side::Here, "add", &format!(" --to {}", self.remote_endpoints))
    }

    pub(super) fn remove(&self, side: Side) -> String {
        self.at(side, "remove", "")
    }

    pub(super) fn keep_both(&self) -> String {
        self.at(Side::Here, "remove", " --keep-both")
    }

    /// This command only shows which writes the journal has.
    pub(super) fn try_promotion(&self, side: Side) -> String {
        self.at(side, "promote", "")
    }

    /// Promotes the journal that has this `state`.
    pub(super) fn promote(&self, side: Side, state: &RegionState) -> String {
        match state.catch_up_to > Some(state.tail) {
            true => self.at(side, "promote", " --accept-loss --accept-old-data"),
            false => self.at(side, "promote", " --accept-loss"),
        }
    }

    pub(super) fn rejoin(&self, side: Side) -> String {
        self.at(side, "rejoin", " --save FILE")
    }

    /// This command stops a region, so it never relies on the shell's default endpoints.
    pub(super) fn give_up(&self, side: Side) -> String {
        let own = match side {
            Side::Here => format!(" --endpoints {}", self.own_endpoints),
            Side::There => String::new(),
        };
        self.at(side, "rejoin", &format!(" --save FILE --give-up{own}"))
    }
}
