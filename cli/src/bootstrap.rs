//! `redoubt bootstrap`: forms a cluster from new journal nodes.

use crate::failure::Failure;
use redoubt_client::{Client, ClientError};
use redoubt_types::limits::RPC_DEADLINE;
use std::time::Duration;

/// Forms one cluster from all of the client's endpoints, and prints its id. It is safe to call this function again, even after a crash
/// during an earlier call. If the cluster already exists, the function keeps that cluster and completes its setup.
///
/// # Errors
/// When a node does not answer, or the nodes belong to different clusters.
pub(crate) async fn run(client: &Client, deadline: Duration) -> Result<(), Failure> {
    let cluster = client.bootstrap(deadline).await.map_err(failure)?;
    // A rejoin changes the id that clients use.
    let cluster = client
        .region(RPC_DEADLINE)
        .await
        .map_or(cluster, |it| it.journal.cluster);
    crate::output::line(&format!("the journal nodes form cluster {cluster}"));
    if let Some(warning) = even_voters_warning(client.nodes()) {
        crate::output::note(&format!("warning: {warning}"));
    }
    Ok(())
}

/// Converts the error of a bootstrap.
pub(crate) fn failure(error: ClientError) -> Failure {
    match error {
        ClientError::Unavailable(why) => Failure::unavailable(format!(
            "the cluster is not bootstrapped, because not every journal node answers: {why}"
        )),
        e => Failure::failed(format!("the cluster can't be bootstrapped: {e}")),
    }
}

/// Returns a warning if the number of voters is even.
pub(crate) fn even_voters_warning(voters: usize) -> Option<String> {
    if voters == 0 || !voters.is_multiple_of(2) {
        return None;
    }
    let intolerable_loss = match voters / 2 - 1 {
        0 => "the loss of a single node".to_owned(),
        lost => format!("the loss of more than {lost} of them"),
    };
    Some(format!(
        "{voters} nodes can't survive {intolerable_loss}, which is no safer than a cluster of {}: use an odd number (`redoubt member add`)",
        voters - 1
    ))
}

#[cfg(test)]
mod tests {
    use super::even_voters_warning;

    #[test]
    fn an_even_number_of_voters_causes_a_warning() {
        for odd in [1, 3, 5] {
            assert_eq!(even_voters_warning(odd), None);
        }
        for (even, expected) in [
            (
                2,
                "2 nodes can't survive the loss of a single node, which is no safer than a cluster of 1",
            ),
            (
                4,
                "the loss of more than 1 of them, which is no safer than a cluster of 3",
            ),
        ] {
            assert!(even_voters_warning(even).unwrap().contains(expected));
        }
    }
}
