//! Knows the lines of a cell's server, and keeps the journal's record equal to them while the cell is the writer.
//!
//! The last master's lines can always replay the stream from the newest base on, because that master has done so itself.

use super::server::{command_names, read_server, try_names};
use crate::cell::access::Access;
use crate::session::context::CellContext;
use crate::session::upstream::Control;
use redoubt_resp::configuration::Lines;
use redoubt_types::limits::{PROVE_DEADLINE, RPC_DEADLINE};
use redoubt_types::warning::with_remedy;
use redoubt_types::{Epoch, RunId, SettingsEdit};
use std::collections::BTreeSet;
use std::io;

/// The lines of one server process. They can't change while it runs.
struct Process {
    run_id: RunId,
    lines: Lines,
    /// The server's commands that write, if a new name is unknown.
    writes: BTreeSet<String>,
}

/// The lines of the cell's server, and those in the journal.
#[derive(Default)]
pub(crate) struct CellLines {
    process: Option<Process>,
    journal: Recorded,
}

/// The lines in the journal.
#[derive(Default)]
struct Recorded {
    lines: Lines,
    /// The revision of the journal's settings that has `lines`.
    revision: u64,
}

impl Recorded {
    /// Reads the changes, and returns whether the journal keeps settings.
    async fn refresh(&mut self, context: &CellContext) -> io::Result<bool> {
        let update = context.client.settings_since(self.revision, RPC_DEADLINE).await;
        let update = update.map_err(io::Error::other)?;
        let mut entries = update.edit.entries.iter();
        let entry = entries.find(|entry| entry.name == Lines::setting_name());
        if entry.is_some() || update.is_whole {
            self.lines = Lines::from_setting(entry);
        }
        self.revision = update.revision;
        Ok(update.is_on)
    }

    /// Gives the journal `lines`, unless it has them.
    async fn replace(&self, context: &CellContext, epoch: Epoch, lines: &Lines) -> io::Result<()> {
        if *lines != self.lines {
            let mut edit = SettingsEdit::default();
            edit.entries.push(lines.to_setting());
            let stored = context
                .client
                .edit_settings(epoch, self.revision, &edit, RPC_DEADLINE);
            stored.await.map_err(io::Error::other)?;
        }
        Ok(())
    }
}

impl CellLines {
    /// Whether the lines of the process `run_id` are known.
    pub(crate) fn knows(&self, run_id: RunId) -> bool {
        self.process.as_ref().is_some_and(|it| it.run_id == run_id)
    }

    /// Takes the journal's lines at `revision` of its settings, unless later ones are known.
    pub(crate) fn note_recorded(&mut self, revision: u64, lines: Lines) {
        if revision >= self.journal.revision {
            self.journal = Recorded { lines, revision };
        }
    }

    /// Reads the lines of the `server` once, and records them with its access if the cell holds `epoch`. The next call repeats a failed step.
    pub(crate) async fn update(
        &mut self,
        context: &CellContext,
        server: (RunId, Option<Access>),
        epoch: Option<Epoch>,
    ) {
        if let Err(error) = self.try_update(context, server, epoch).await {
            tracing::debug!("can't read or record the server's lines that must match: {error}");
        }
    }

    async fn try_update(
        &mut self,
        context: &CellContext,
        (run_id, access): (RunId, Option<Access>),
        epoch: Option<Epoch>,
    ) -> io::Result<()> {
        let connect = || Control::connect(&context.env, &context.upstream, PROVE_DEADLINE);
        if !self.knows(run_id) {
            // If the server has just restarted, the next inspection finds another run_id.
            let mut control = connect().await?;
            let lines = read_server(&context.env, &mut control, &[]).await?;
            let writes = match lines.renames.unknown().is_empty() {
                true => BTreeSet::new(),
                false => {
                    command_names(
                        &mut control,
                        &[b"COMMAND", b"LIST", b"FILTERBY", b"ACLCAT", b"write"],
                    )
                    .await?
                }
            };
            self.process = Some(Process {
                run_id,
                lines,
                writes,
            });
        }
        let Some(Process { lines, .. }) = &mut self.process else {
            return Ok(());
        };
        lines.needs_login = access == Some(Access::Login);
        let lacks_names = !lines.renames.unknown().is_empty();
        let epoch =
            epoch.filter(|_| access.is_some() && (!lines.is_empty() || !self.journal.lines.is_empty()));
        if !lacks_names && epoch.is_none() {
            return Ok(());
        }
        let is_on = self.journal.refresh(context).await?;
        if lacks_names {
            try_names(&mut connect().await?, lines, &self.journal.lines).await?;
        }
        match epoch.filter(|_| is_on) {
            Some(epoch) => self.journal.replace(context, epoch, lines).await,
            None => Ok(()),
        }
    }

    /// Records that the server of the writer of `epoch` demands a login. That needs no connection to the server.
    pub(crate) async fn record_login(&mut self, context: &CellContext, epoch: Epoch) -> io::Result<()> {
        if self.journal.lines.needs_login || !self.journal.refresh(context).await? {
            return Ok(());
        }
        let mut lines = self.journal.lines.clone();
        lines.needs_login = true;
        self.journal.replace(context, epoch, &lines).await
    }

    /// Returns the entry for the cell's report.
    pub(crate) fn report(&self) -> Option<String> {
        self.process.as_ref()?.lines.renames.report()
    }

    /// Returns the harm that the lines of a serving server can do.
    pub(crate) fn warning(&self) -> Option<String> {
        let Process { lines, writes, .. } = self.process.as_ref()?;
        if let Some(why) = lines.unusable() {
            let remedy = "Remove that line from every server's configuration, and restart the servers. An ACL can deny the command to \
                          clients instead.";
            return Some(with_remedy(&why, remedy));
        }
        let command = lines
            .renames
            .unknown()
            .into_iter()
            .find(|it| writes.contains(*it))?;
        Some(with_remedy(
            &format!(
                "its server has renamed {command}, and Redoubt does not know the new name: compactions and restores fail once a client \
                 uses that command"
            ),
            "Run `redoubt settings lines --server-config FILE` with the server's configuration file.",
        ))
    }
}
