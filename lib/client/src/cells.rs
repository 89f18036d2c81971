//! Sends cell reports and handover requests to the leader.

use crate::client::Client;
use crate::convert;
use crate::error::WriterError;
use crate::printable;
use crate::refusal::{NodeError, Refusal};
use crate::types::{Cell, Member};
use redoubt_proto::v1::{self, hand_over_response::Outcome};
use redoubt_proto::{region, reports};
use redoubt_types::{Epoch, Offset, RegionRole, WallTime, Zone};
use std::time::Duration;

/// The leader's response to a cell's report.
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
    /// The voters that work now.
    pub voters: Vec<Member>,
}

/// The cell that a handover asks for.
#[derive(Clone, Copy, Debug)]
pub struct Successor<'a> {
    /// Its name. Without one, the leader chooses the cell that is least behind the journal's end.
    pub name: Option<&'a str>,
    /// Whether it may have a lower `maxmemory` than the master and the data.
    pub accepts_eviction: bool,
}

impl<'a> From<Option<&'a str>> for Successor<'a> {
    fn from(name: Option<&'a str>) -> Self {
        Successor {
            name,
            accepts_eviction: false,
        }
    }
}

impl Client {
    /// Returns a client that names `zone` in each [`Client::report_cell`].
    pub fn in_zone(self, zone: Option<Zone>) -> Client {
        Client { zone, ..self }
    }

    /// Reports a cell's state to the leader.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn report_cell(&self, cell: &Cell, deadline: Duration) -> Result<CellResponse, WriterError> {
        let nodes = &self.inner.nodes;
        let send_request = |node, cluster_id, timeout| async move {
            let mut service = nodes.reports(node)?;
            let report = v1::ReportRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                cell: Some(convert::cell_to(cell)),
                details: Some(reports::details_to(&cell.details)),
                zone: self.zone.as_ref().map_or("", Zone::as_str).to_owned(),
                ..Default::default()
            };
            let response = nodes.call(timeout, service.report(report)).await?;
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
    /// When the leader refuses, or does not respond within `deadline`.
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
            let response = nodes.call(timeout, service.report(request)).await?;
            Refusal::check(&response.refused)?;
            Ok(response.released_subscribers)
        };
        self.call_leader(deadline, send_request).await
    }

    /// Requests a handover. Returns the chosen cell, and does not wait until that cell has taken over.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn hand_over<'a>(
        &self,
        to: impl Into<Successor<'a>>,
        deadline: Duration,
    ) -> Result<Cell, WriterError> {
        let (nodes, to) = (&self.inner.nodes, to.into());
        let send_request = |node, cluster_id, timeout| async move {
            let mut journal = nodes.journal(node)?;
            let request = v1::HandOverRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                to: to.name.map(str::to_owned),
                accept_eviction: to.accepts_eviction,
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
