//! Addresses a request to one node of one cluster (H6), and describes a call that failed.

use redoubt_env::Env;
use redoubt_proto::v1;
use redoubt_types::{ClusterId, NodeId};
use std::error::Error;
use std::time::Duration;

pub(crate) fn envelope(cluster: ClusterId, from: NodeId, to: u64) -> v1::RaftEnvelope {
    v1::RaftEnvelope {
        cluster_id: cluster.to_string(),
        from_node: from.get(),
        to_node: to,
    }
}

/// Checks that a peer's request names `cluster` and the node id `me` (H6).
///
/// # Errors
/// When it doesn't. The message is for the peer's log.
pub(crate) fn check_envelope(
    envelope: Option<&v1::RaftEnvelope>,
    cluster: &str,
    me: NodeId,
) -> Result<(), String> {
    let envelope = envelope.ok_or("a Raft request names no cluster (a bug in its sender)")?;
    if redoubt_env::planted::on("h06_any_incarnation") {
        return Ok(());
    }
    if envelope.cluster_id != cluster {
        return Err(format!(
            "the request is meant for cluster {}, but this node belongs to cluster {cluster:?}",
            envelope.cluster_id
        ));
    }
    if envelope.to_node != me.get() {
        return Err(format!(
            "the request is meant for node id {:016x}, but this node's id is {me}: its data directory may have been wiped or replaced",
            envelope.to_node
        ));
    }
    Ok(())
}

/// Waits for the response to `call`, for at most `deadline`. The error describes the timeout or the status.
pub(crate) async fn call_within<T>(
    env: &Env,
    deadline: Duration,
    call: impl Future<Output = Result<T, tonic::Status>>,
) -> Result<T, String> {
    let response = env.timeout(deadline, call).await.map_err(|e| e.to_string())?;
    response.map_err(|status| describe_status(&status))
}

/// Describes a status with its root cause. tonic's own message is only "transport error".
pub(crate) fn describe_status(status: &tonic::Status) -> String {
    let mut text = status.message().to_owned();
    if let Some(cause) = std::iter::successors(status.source(), |e| (*e).source()).last() {
        text = format!("{text}: {cause}");
    }
    if text.is_empty() {
        text = format!("gRPC status {:?}", status.code());
    }
    text
}
