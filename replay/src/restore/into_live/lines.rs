//! Names the `rename-command` lines that the source's servers had, and that the target lacks.

use super::error::GiveError;
use super::past::Past;
use super::session::LiveRestore;
use redoubt_resp::configuration::{Difference, Lines};
use redoubt_types::limits::RPC_DEADLINE;

impl LiveRestore {
    /// Warns of each command that the source had renamed or disabled, and that a master of the target knows by its stock name.
    pub(super) async fn warn_of_missing_lines(&mut self, past: &Past) -> Result<(), GiveError> {
        let mut missing = Lines::default();
        for part in &past.parts {
            let mut settings = part.client.settings(RPC_DEADLINE).await.unwrap_or_default();
            for (command, name) in Lines::take_from(&mut settings).renames.iter() {
                let answers = self
                    .router
                    .ask_masters(&[b"COMMAND", b"INFO", command.as_bytes()])
                    .await?;
                let mut entries = answers
                    .iter()
                    .filter_map(|(_, it)| it.replies[0].as_array()?.first());
                if entries.any(|entry| entry.as_array().is_some()) {
                    missing.renames.insert(command, name.clone());
                }
            }
        }
        if !missing.is_empty() {
            self.tally.outcome.warnings.push(format!(
                "the source's servers had these lines, and the target lacks them: {}. `redoubt settings lines` with the same source prints \
                 them for the target's configuration",
                Difference::list(&missing.redacted())
            ));
        }
        Ok(())
    }
}
