//! Sends cell reports and handover requests to the leader.

use crate::client::Client;
use crate::convert;
use crate::error::WriterError;
use crate::printable;
use crate::refusal::{NodeError, Refusal};
use crate::types::Cell;
use redoubt_proto::service;
use redoubt_proto::v1::{self, hand_over_response::Outcome};
use redoubt_types::warning::Topic;
use redoubt_types::{CellDetails, Epoch, Offset, RegionRole, Vitals, WallTime, Zone};
use std::time::Duration;

/// The leader's response to a cell's report. A leader of an earlier release sets only `hand_over`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CellResponse {
    /// The epoch that the cell must end, because another cell is to take over.
    pub hand_over: Option<Epoch>,
    /// The journal's tail. No quorum has confirmed that it is the newest.
    pub tail: Option<Offset>,
    /// The serving cell's warning, if that cell serves no client.
    pub outage: Option<String>,
    /// The writer's wall clock. A cell that takes over waits until its own clock has passed this time.
    pub writer_wall: Option<WallTime>,
    /// The journal's role. Only the cells of a source can take over.
    pub role: RegionRole,
    /// Whether the journal has a partner in another region.
    pub is_paired: bool,
}

impl Cell {
    /// Returns the cell's details. `leader` has the vitals of the node that lists this cell.
    pub fn details(&self, leader: Option<&Vitals>) -> CellDetails {
        let sent = leader.and_then(|vitals| vitals.cells.get(&self.holder));
        sent.cloned()
            .unwrap_or_else(|| CellDetails::of_older_cell(&self.unfit))
    }

    /// Returns the cell's first warning about `topic`.
    pub fn warning(&self, topic: Topic) -> Option<&String> {
        self.warnings.iter().find(|text| Topic::of(text) == topic)
    }
}

impl Client {
    /// Returns a client that names `zone` in each [`Client::report_cell`].
    pub fn in_zone(self, zone: Option<Zone>) -> Client {
        Client { zone, ..self }
    }

    /// Reports a cell's state to the leader. If the leader wants this cell to hand over to another cell, the result is the epoch that this
    /// cell must end.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn report_cell(&self, cell: &Cell, deadline: Duration) -> Result<Option<Epoch>, WriterError> {
        Ok(self.report_service(cell, None, deadline).await?.hand_over)
    }

    /// Like [`Client::report_cell`], but also sends the cell's `details`, and returns the leader's whole response.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn report_service(
        &self,
        cell: &Cell,
        details: Option<&CellDetails>,
        deadline: Duration,
    ) -> Result<CellResponse, WriterError> {
        let nodes = &self.inner.nodes;
        let send_request = |node, cluster_id, timeout| async move {
            let mut journal = nodes.journal(node)?;
            let request = v1::ReportCellRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                cell: Some(convert::cell_to(cell)),
            };
            let mut request = tonic::Request::new(request);
            redoubt_proto::zone::write(request.metadata_mut(), self.zone.as_ref());
            if let Some(details) = details {
                service::write_details(request.metadata_mut(), details);
            }
            let mut state = None;
            let call = async {
                let response = journal.report_cell(request).await;
                response.inspect(|response| state = service::ServiceState::read(response.metadata()))
            };
            let response = nodes.call(timeout, call).await?;
            Refusal::check(&response.refused)?;
            let state = state.as_ref();
            Ok(CellResponse {
                hand_over: response.hand_over.and_then(Epoch::new),
                tail: state.map(|state| state.tail()),
                role: redoubt_proto::region::role_from(state.map_or(0, |state| state.role))?,
                is_paired: state.is_some_and(|state| state.is_paired),
                outage: state.and_then(|state| state.outage.as_deref()).map(printable),
                writer_wall: state.and_then(|state| state.writer_wall_ms.map(WallTime::from_ms)),
            })
        };
        self.call_leader(deadline, send_request).await
    }

    /// Requests a handover to the cell named `to`. Without a name, the leader chooses the cell that is least behind the journal's end.
    /// Returns the chosen cell, and does not wait until that cell has taken over.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn hand_over(&self, to: Option<&str>, deadline: Duration) -> Result<Cell, WriterError> {
        let nodes = &self.inner.nodes;
        let send_request = |node, cluster_id, timeout| async move {
            let mut journal = nodes.journal(node)?;
            let request = v1::HandOverRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                to: to.map(str::to_owned),
            };
            match nodes.call(timeout, journal.hand_over(request)).await?.outcome {
                Some(Outcome::To(cell)) => Ok(convert::cell(&cell)?),
                Some(Outcome::Refused(refused)) => Err(NodeError::refused(&refused)),
                None => Err(NodeError::fault("the node's answer to the failover is empty")),
            }
        };
        self.call_leader(deadline, send_request).await
    }
}
