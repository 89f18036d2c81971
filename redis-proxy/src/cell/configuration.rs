//! Finds the lines of a server's configuration that must match on all servers, and makes the journal record them.
//!
//! The server says which commands it has renamed or disabled, but never their new names. So [`read_server`] takes possible names from
//! configuration files ([`read_file`]) and from the journal, and asks the server about each. `cell` does that for a cell's server.

mod cell;
mod file;
mod server;

pub(crate) use cell::CellLines;
pub use file::read_file;
pub use server::read_server;

use crate::session::limits::JOURNAL_DEADLINE;
use redoubt_client::{Client, WriterError};
use redoubt_resp::configuration::Lines;
use redoubt_types::{Epoch, Settings};

/// Records the lines of a server that is being adopted. A new journal's settings are turned on, unless an administrator has decided first.
pub(crate) async fn record(client: &Client, epoch: Epoch, lines: &Lines) -> Result<(), WriterError> {
    if lines.is_empty() {
        return Ok(());
    }
    let change = |settings: &mut Settings| {
        settings.is_on |= settings.revision == 0;
        let is_new = settings.is_on && Lines::take_from(settings) != *lines;
        settings.record(lines.to_setting());
        is_new
    };
    client
        .change_settings(Some(epoch), JOURNAL_DEADLINE, change)
        .await?;
    Ok(())
}
