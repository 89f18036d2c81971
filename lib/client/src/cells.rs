//! Sends cell reports and handover requests to the leader.

use crate::client::Client;
use crate::convert;
use crate::error::WriterError;
use crate::printable;
use crate::refusal::{NodeError, Refusal};
use crate::types::{Cell, Member};
use redoubt_proto::v1::{self, hand_over_response::Outcome};
use redoubt_proto::{region, reports, service};
use redoubt_types::warning::fill_for_older_peer;
use redoubt_types::{CellDetails, Epoch, Offset, RegionRole, Vitals, WallTime, Zone};
use std::time::Duration;

/// The leader's response to a cell's report. A leader of version 0.1.0 sets only `hand_over`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    /// The voters that work now. A leader of version 0.1.2 lists none.
    pub voters: Vec<Member>,
}

impl Cell {
    /// Returns the cell's details, with its warnings. `leader` has the vitals of the node that lists this cell.
    pub fn details(&self, leader: Option<&Vitals>) -> CellDetails {
        let sent = leader.and_then(|vitals| vitals.cells.get(&self.holder));
        let mut details = sent.map_or_else(|| CellDetails::of_older_cell(&self.unfit), Clone::clone);
        fill_for_older_peer(&mut details.warnings, &self.warnings);
        details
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
            let (mut service, mut journal) = (nodes.reports(node)?, nodes.journal(node)?);
            let mut report = v1::ReportRequest::default();
            (report.cluster_id, report.journal) = (cluster_id, self.inner.journal.clone());
            (report.cell, report.details) = (Some(convert::cell_to(cell)), details.map(reports::details_to));
            report.zone = self.zone.as_ref().map_or("", Zone::as_str).to_owned();
            let rpc = service.report(report.clone());
            let older_rpc = async {
                let response = journal.report_cell(service::to_older_request(report)).await;
                response.map(service::from_older_response)
            };
            let response = nodes.call_or_older(node, timeout, rpc, older_rpc).await?;
            Refusal::check(&response.refused)?;
            let outage = response.outage.map(reports::warning_from);
            Ok(CellResponse {
                hand_over: response.hand_over.and_then(Epoch::new),
                tail: response.tail.map(Offset::new),
                role: region::role_from(response.region_role)?,
                is_paired: response.is_paired,
                voters: response
                    .voters
                    .iter()
                    .map(convert::member)
                    .collect::<Result<_, _>>()?,
                outage: outage.map(|outage| printable(&outage.to_string())),
                writer_wall: response.writer_wall_ms.map(WallTime::from_ms),
            })
        };
        self.call_leader(deadline, send_request).await
    }

    /// Tells the leader that `epoch` has released `count` subscribers to the next writer. With a `count` of 0, only asks. Returns the number
    /// that the leader knows.
    ///
    /// # Errors
    /// When the leader refuses, as one of version 0.1.2 does, or does not respond within `deadline`.
    pub async fn released_subscribers(
        &self,
        epoch: Epoch,
        count: u32,
        deadline: Duration,
    ) -> Result<u32, WriterError> {
        let nodes = &self.inner.nodes;
        let send_request = |node, cluster_id, timeout| async move {
            let (mut service, mut request) = (nodes.reports(node)?, v1::ReportRequest::default());
            (request.cluster_id, request.journal) = (cluster_id, self.inner.journal.clone());
            let released = request.released_subscribers.get_or_insert_default();
            (released.epoch, released.count) = (epoch.get(), count);
            let response = nodes.call_if_known(timeout, service.report(request)).await?;
            let response = response.unwrap_or_default();
            Refusal::check(&response.refused)?;
            Ok(response.released_subscribers)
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
