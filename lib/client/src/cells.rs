//! Sends cell reports and handover requests to the leader.

use crate::client::{Client, NodeResponse};
use crate::convert;
use crate::error::WriterError;
use crate::nodes::NodeFault;
use crate::refusal::Refusal;
use crate::types::Cell;
use redoubt_proto::v1;
use redoubt_types::Epoch;
use std::time::Duration;

impl Client {
    /// Reports a cell's state to the leader. Returns an epoch if the cell must end that epoch to hand over to another cell.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn report_cell(&self, cell: &Cell, deadline: Duration) -> Result<Option<Epoch>, WriterError> {
        let send_request = |node, cluster_id, timeout| async move {
            let mut journal = self.inner.nodes.journal(node)?;
            let request = v1::ReportCellRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                cell: Some(convert::cell_to(cell)),
            };
            let response = self
                .inner
                .nodes
                .await_response(timeout, journal.report_cell(request))
                .await?;
            Ok(match response.refused {
                None => NodeResponse::Done(response.hand_over.and_then(Epoch::new)),
                Some(refused) => NodeResponse::Refused(Refusal::from_wire(&refused)),
            })
        };
        self.call_leader(deadline, send_request).await
    }

    /// Requests a handover to the cell named `to`. Without a name, the leader chooses the cell nearest to the tail. Returns the chosen
    /// cell, and does not wait until it has taken over.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn hand_over(&self, to: Option<&str>, deadline: Duration) -> Result<Cell, WriterError> {
        let send_request = |node, cluster_id, timeout| async move {
            let mut journal = self.inner.nodes.journal(node)?;
            let request = v1::HandOverRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                to: to.map(str::to_owned),
            };
            let response = self
                .inner
                .nodes
                .await_response(timeout, journal.hand_over(request))
                .await?;
            match response.outcome {
                Some(v1::hand_over_response::Outcome::To(cell)) => {
                    Ok(NodeResponse::Done(convert::cell(&cell)?))
                }
                Some(v1::hand_over_response::Outcome::Refused(refused)) => {
                    Ok(NodeResponse::Refused(Refusal::from_wire(&refused)))
                }
                None => Err(NodeFault("its answer to HandOver is empty".to_owned())),
            }
        };
        self.call_leader(deadline, send_request).await
    }
}
