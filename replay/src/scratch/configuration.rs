//! Decides which parts of the master's configuration a scratch server needs to replay the stream as the master wrote it.

use crate::server::{ServerConnection, ServerError};
use redoubt_client::Client;
use redoubt_resp::command_table::{Fact, Facts};
use redoubt_resp::configuration::{Lines, NewName, Parameter};
use redoubt_types::limits::RPC_DEADLINE;

/// The master's lines that must match, and the kept parameters that decide how a write is stored.
#[derive(Default)]
pub(super) struct MasterConfiguration {
    pub(super) lines: Lines,
    parameters: Vec<(String, String)>,
}

impl MasterConfiguration {
    /// Reads the journal's settings. A reader's certificate gets none. The scratch server then fails only if the stream needs them.
    pub(super) async fn read(client: &Client) -> Self {
        let mut settings = client.settings(RPC_DEADLINE).await.unwrap_or_default();
        let lines = Lines::take_from(&mut settings);
        let parameters = settings.entries.into_iter().filter(|entry| !entry.name.is_user());
        let parameters = parameters.filter_map(|entry| {
            let name = str::from_utf8(entry.name.as_bytes()).ok()?;
            Parameter::listed(name).filter(|parameter| parameter.shapes_data)?;
            Some((name.to_owned(), String::from_utf8(entry.value?).ok()?))
        });
        MasterConfiguration {
            lines,
            parameters: parameters.collect(),
        }
    }

    /// Returns the lines of the renamed commands that can enter the stream. `stock` is a server without renamed commands.
    /// Other commands keep their names, because the replay itself sends some, such as `SAVE`.
    pub(super) async fn renames(&self, stock: &mut ServerConnection) -> Result<Lines, ServerError> {
        let mut lines = Lines::default();
        for (command, name) in self.lines.renames.known() {
            // A script enters the stream as its effects.
            let facts = Facts::of_name(command);
            if (facts.has(Fact::MayReplicate) && !facts.has(Fact::RunsScript))
                || stock.is_write(command).await?
            {
                lines.renames.insert(command, NewName::Known(name.to_owned()));
            }
        }
        Ok(lines)
    }

    /// Gives `server` the parameters. A server of another version may lack one.
    pub(super) async fn set_parameters(&self, server: &mut ServerConnection) -> Result<(), ServerError> {
        for (name, value) in &self.parameters {
            server.set_parameter(name, value).await?;
        }
        Ok(())
    }
}
