//! Receives one node's messages for a tail, on one connection or on several lanes.

use crate::client::Client;
use crate::fault::NodeFault;
use crate::lineages::KnownLineage;
use crate::nodes::short_or_whole;
use futures_util::future::try_join_all;
use redoubt_proto::lanes::{self, Turn};
use redoubt_proto::v1::{ShortTailRequest, TailRequest, TailResponse};
use redoubt_types::limits::RPC_DEADLINE;
use tonic::{Request, Status, Streaming};

pub(super) struct Messages {
    lanes: Vec<Streaming<TailResponse>>,
    turn: Turn,
}

impl Messages {
    pub(super) async fn open(
        client: &Client,
        node: usize,
        request: &TailRequest,
        known: &KnownLineage,
    ) -> Result<Messages, NodeFault> {
        let (nodes, read_ahead) = (&client.inner.nodes, client.read_ahead);
        let open = |lane: Option<(u64, usize)>| async move {
            let (mut request, mut window_bytes) = (Request::new(request.clone()), read_ahead.window_bytes);
            if let Some((id, lane)) = lane {
                lanes::write(request.metadata_mut(), id, lane);
                window_bytes = 2 * window_bytes / lanes::COUNT as u32;
            }
            let mut short = ShortTailRequest::default();
            (short.request, short.known) = (Some(request.get_ref().clone()), known.to_wire());
            let short = Request::from_parts(request.metadata().clone(), Default::default(), short);
            let (mut journal, mut lineages) = nodes.services_for_tail(node, window_bytes)?;
            let call = short_or_whole(known.to_wire(), lineages.tail(short), journal.tail(request));
            nodes.call(RPC_DEADLINE, Box::pin(call)).await
        };
        let turn = Turn::default();
        if read_ahead.has_lanes {
            let id = u64::from_le_bytes(client.inner.env.random_bytes());
            let first = open(Some((id, 0))).await?;
            match try_join_all((1..lanes::COUNT).map(|lane| open(Some((id, lane))))).await {
                Ok(mut lanes) => {
                    lanes.insert(0, first);
                    return Ok(Messages { lanes, turn });
                }
                // A load balancer may lead to several nodes, and a node limits its readers' connections.
                Err(fault) => tracing::info!("the journal reader uses only one connection: {}", fault.text),
            }
        }
        let lanes = vec![open(None).await?];
        Ok(Messages { lanes, turn })
    }

    /// Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Option<TailResponse>, Status> {
        let lane = self.turn.lane() % self.lanes.len();
        let message = self.lanes[lane].message().await?;
        Ok(message.inspect(|message| self.turn.pass(message)))
    }
}
