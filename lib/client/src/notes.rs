//! Exchanges notes with the other replays of a journal, through its leader.

use crate::Client;
use crate::error::WriterError;
use bytes::Bytes;
use redoubt_proto::v1;
use redoubt_types::HolderId;
use std::time::Duration;

/// The notes of the other replays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplayNotes {
    /// The id of each replay's process, and the content of its note.
    pub notes: Vec<(HolderId, Bytes)>,
    version: u64,
}

impl Client {
    /// Stores the note of the replay `holder`, and returns the other notes. Each new `content` needs a higher `number`. The leader waits
    /// for up to a second until the notes differ from `known`.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn exchange_notes(
        &self,
        holder: HolderId,
        (number, content): (u64, &Bytes),
        known: &ReplayNotes,
        deadline: Duration,
    ) -> Result<ReplayNotes, WriterError> {
        let nodes = &self.inner.nodes;
        let send_request = |node, cluster_id, timeout| async move {
            let note = v1::ReplayNote {
                holder: holder.get(),
                number,
                content: content.clone(),
            };
            let request = v1::ExchangeNotesRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                note: Some(note),
                known_version: known.version,
            };
            let mut service = nodes.reports(node)?;
            let rpc = service.exchange_notes(request);
            let response = self.call_if_accepted(timeout, rpc, |it| &it.refused).await?;
            let notes = response.notes.into_iter();
            let notes = notes.filter_map(|note| Some((HolderId::new(note.holder)?, note.content)));
            Ok(ReplayNotes {
                notes: notes.collect(),
                version: response.version,
            })
        };
        self.call_leader(deadline, send_request).await
    }
}
