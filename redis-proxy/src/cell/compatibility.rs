//! Decides whether a server may replicate from the journal ("be fed") or be promoted, by comparing the server with the last master (H17).
//! This module does no I/O.

use super::server_state::ServerState;
use crate::session::upstream::remedy::START_EMPTY;
use redoubt_client::Session;
use redoubt_env::planted;
use redoubt_resp::compatibility::ServerCapabilities;
use redoubt_types::warning::with_remedy;

/// The settings that decide, together with INFO, whether a replica's data equals its master's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `databases`, or 0 if cluster mode allows only database 0. The parameter means nothing then: Redis 7.0 reports 16, and 7.2 reports 1.
    pub databases: u64,
    /// `replica-read-only`. If it is on, only the master has written to the replica.
    pub read_only: bool,
    /// `replica-ignore-maxmemory`. If it is on, the replica has evicted no keys by itself.
    pub ignores_maxmemory: bool,
    /// Modules, with their versions.
    pub modules: Vec<(String, u64)>,
}

/// Returns the version, databases and modules of the server in `state`.
pub(crate) fn fitness_of(state: &ServerState) -> ServerCapabilities {
    let settings = &state.settings;
    ServerCapabilities::new(&state.server, settings.databases, settings.modules.clone())
}

impl ServerState {
    /// Describes the server for a session record or a report. A stream that uses only database 0 needs no number of databases.
    pub(crate) fn description(&self) -> String {
        fitness_of(self).to_string().replace(", 0 databases", "")
    }

    /// Returns why this server must not replicate from a journal whose last session is `last`, or `None` if it may.
    pub(crate) fn not_to_be_fed(&self, last: Option<&Session>) -> Option<String> {
        let last = ServerCapabilities::parse(&last?.server)?;
        // An earlier release or a restore may have recorded a number of databases for a shard.
        let databases = match self.settings.databases {
            0 => last.databases().unwrap_or_default(),
            count => count,
        };
        ServerCapabilities::new(&self.server, databases, self.settings.modules.clone())
            .passes_over(&last)
            .filter(|_| !planted::on("h17_any_server"))
            .map(|why| with_remedy(&why, &format!("Restart the server with the version, `databases` and modules of the last master: {last}. `redoubt settings lines` prints the lines.")))
    }

    /// Returns why this replica must not be promoted, even if it has the whole journal. A cell's server starts as a replica, so every
    /// command that has failed on it came from the journal. A single failure forbids the promotion, even if it happened long before this
    /// takeover.
    pub(crate) fn not_to_be_promoted(&self, last: Option<&Session>) -> Option<String> {
        if let Some(why) = self.not_to_be_fed(last) {
            return Some(why);
        }
        let start_with = |cause: &str, setting: &str| {
            Some(with_remedy(
                cause,
                &format!("Put {setting} into the server's configuration. {START_EMPTY}"),
            ))
        };
        if !self.settings.read_only {
            let cause = "the server's replica-read-only is off, so direct clients may have written to it";
            return start_with(cause, "`replica-read-only yes`");
        }
        if !self.settings.ignores_maxmemory {
            let cause = "the server's replica-ignore-maxmemory is off, so it may have evicted keys that its master has";
            return start_with(cause, "`replica-ignore-maxmemory yes`");
        }
        let skipped = self.server.unexpected_error_replies.filter(|n| *n > 0)?;
        start_with(
            &format!(
                "{skipped} commands of the journal failed on the server (unexpected_error_replies), so its data differs"
            ),
            "the lines that `redoubt settings lines` prints",
        )
    }
}
