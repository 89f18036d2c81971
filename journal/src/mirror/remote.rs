//! Reaches the nodes of the other region.

use crate::admission::SourceWriter;
use crate::copy::JournalCopy;
use crate::region_link::Reading;
use redoubt_client::{Client, ClientConfig, Reason, RegionReading, WriterError};
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_types::{ClusterId, RegionState, RegionStatus};
use std::pin::Pin;

/// The other region's nodes.
#[derive(Clone)]
pub(crate) struct Remote {
    /// Presents the certificate that the other region accepts.
    pub(crate) env: Env,
    pub(crate) endpoints: Vec<String>,
}

impl Remote {
    /// Returns a client that accepts only the journal with the id `cluster` (R3). It also knows the leader of the last reading, which may be
    /// the only node that answers.
    pub(super) fn client(&self, copy: &JournalCopy, cluster: ClusterId) -> Client {
        self.client_of(
            copy,
            (!redoubt_env::planted::on("r03_reads_any_journal")).then_some(cluster),
        )
    }

    /// Returns the id and the state of whichever journal answers there. Any node may answer, if its leader and a quorum confirm the state.
    pub(super) async fn ask_any_node(&self, copy: &JournalCopy) -> Option<(ClusterId, RegionState)> {
        let client = Some(self.client_of(copy, None)).filter(|client| client.nodes() > 0)?;
        let (journal, status) = client
            .describe_with_region(RegionStatus::SILENCE_MAX)
            .await
            .ok()?;
        Some((journal.cluster, seen_by(copy.consensus.cluster(), status?.own)))
    }

    pub(super) fn client_of(&self, copy: &JournalCopy, cluster: Option<ClusterId>) -> Client {
        let leader = lock(&copy.consensus.link)
            .last
            .as_ref()
            .and_then(|it| it.leader.clone());
        let unlisted = leader.filter(|leader| !self.endpoints.contains(leader));
        let config = ClientConfig {
            endpoints: self.endpoints.iter().cloned().chain(unlisted).collect(),
            journal: copy.journal().clone(),
            cluster,
        };
        Client::new(self.env.clone(), config).with_large_buffers()
    }
}

/// Builds a large future in a stack frame of its own. Without optimization, the callers' copies of such futures overflow a thread's stack.
pub(super) fn on_heap<F: Future>(build: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::pin(build())
}

/// Removes the partner from the other journal's `state`, unless it is the journal `own`.
fn seen_by(own: Option<ClusterId>, mut state: RegionState) -> RegionState {
    let other = state
        .partner
        .take_if(|partner| own.is_none_or(|own| !own.is_same_journal(*partner)));
    state.has_other_partner = other.is_some();
    state
}

/// Reads the other journal for the journal `own`. With `settings_after`, the reading has the later changes of the settings.
pub(super) async fn read(
    client: &Client,
    own: Option<ClusterId>,
    settings_after: Option<u64>,
) -> Result<Reading, String> {
    if client.nodes() == 0 {
        return Err("this node has no `--remote-endpoints`".to_owned());
    }
    let deadline = RegionStatus::SILENCE_MAX;
    let answer = match settings_after {
        None => on_heap(|| client.region(deadline)).await,
        Some(u64::MAX) => on_heap(|| client.region_with_settings(u64::MAX, deadline)).await,
        // The settings may have megabytes.
        Some(revision) => on_heap(|| client.region_with_settings(revision, 4 * deadline)).await,
    };
    let RegionReading {
        status,
        journal,
        settings_revision,
        settings,
        slots,
        cells,
        ..
    } = answer.map_err(|error| match error {
        WriterError::Refused {
            reason: Reason::WrongCluster,
            ..
        } => RegionStatus::OTHER_JOURNAL.to_owned(),
        WriterError::Refused { message, .. } | WriterError::Unavailable(message) => message,
        error => error.to_string(),
    })?;
    let writer = journal.writer;
    // Only the mirror's leader compares the bytes of both streams.
    let has_diverged = status.has_diverged && !status.own.role.leads();
    Ok(Reading {
        state: seen_by(own, status.own),
        cluster: journal.cluster,
        tail_chain: journal.position.tail_chain,
        lineage: journal.lineage,
        beginning: journal.beginning,
        base: journal.base,
        writer: writer.epoch.map(|epoch| SourceWriter {
            epoch,
            renewed_wall: writer.renewed_wall,
            lease: writer.lease,
            session: writer.session,
        }),
        settings_revision,
        settings,
        slots,
        leader: journal.leader,
        cells,
        has_diverged,
    })
}
