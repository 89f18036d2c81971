//! Provides a writer and a reader that need only the nodes' addresses, so they work with real and simulated disks.

use super::{REPLID, SOON, append, bytes, message, outcome};
use redoubt_env::planted::patience;
use redoubt_proto::v1;
use redoubt_proto::v1::cluster_client::ClusterClient;
use redoubt_proto::v1::journal_client::JournalClient;
use redoubt_types::Chain;
use std::time::Duration;

/// All bytes that the test's writer has sent, and how many of them were acknowledged.
#[derive(Default)]
pub struct Written {
    pub sent: Vec<u8>,
    pub acked: usize,
}

fn set_command(n: usize) -> Vec<u8> {
    let value = format!("{n:08}");
    format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len()).into_bytes()
}

/// Returns the output of `f`, or an error if it takes too long.
pub async fn within<T>(description: &str, f: impl Future<Output = T>) -> Result<T, String> {
    tokio::time::timeout(patience(SOON), f)
        .await
        .map_err(|_| format!("{description} took too long"))
}

/// Asks every node in turn until one grants the epoch.
pub async fn acquire(addresses: &[String], holder: u64) -> (String, v1::Grant) {
    use v1::acquire_writer_response::Outcome;
    loop {
        for address in addresses {
            let request = v1::AcquireWriterRequest {
                journal: "default".into(),
                holder,
                lease_ms: 200,
                ..Default::default()
            };
            if let Ok(mut client) = JournalClient::connect(format!("http://{address}")).await
                && let Ok(response) = client.acquire_writer(request).await
                && let Some(Outcome::Grant(grant)) = response.into_inner().outcome
            {
                return (address.clone(), grant);
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Bootstraps the nodes as one cluster.
pub async fn bootstrap(addresses: &[String]) {
    bootstrap_as(&"ab".repeat(16), addresses).await;
}

/// Bootstraps the nodes as the cluster `cluster_id`.
pub async fn bootstrap_as(cluster_id: &str, addresses: &[String]) {
    let mut members = Vec::new();
    for address in addresses {
        let mut client = loop {
            match ClusterClient::connect(format!("http://{address}")).await {
                Ok(client) => break client,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        };
        members.push(super::member(&mut client).await);
    }
    let request = super::first_membership(cluster_id, members);
    for address in addresses {
        let mut client = ClusterClient::connect(format!("http://{address}")).await.unwrap();
        assert_eq!(message(client.bootstrap(request.clone())).await.refused, None);
    }
}

/// Returns the stream up to the confirmed tail, from the first node that serves it.
pub async fn read_journal(addresses: &[String]) -> Vec<u8> {
    loop {
        for address in addresses {
            let request = v1::TailRequest {
                start: None,
                journal: "default".into(),
                ..Default::default()
            };
            let Ok(mut client) = JournalClient::connect(format!("http://{address}")).await else {
                continue;
            };
            let Ok(events) = client.tail(request).await else {
                continue;
            };
            let (mut events, mut all) = (events.into_inner(), Vec::new());
            while let Ok(Some(event)) = events.message().await {
                all.push(event);
            }
            if let Some(v1::tail_response::Event::Start(_)) = all.first().and_then(|e| e.event.as_ref()) {
                return bytes(&all);
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Pipelines appends until `stop` completes, the node refuses an append, or the node is gone. Records the progress in `written`.
/// It ignores `stop` until the node has acknowledged an append.
pub async fn load(address: &str, epoch: u64, written: &mut Written, stop: impl Future<Output = ()>) {
    let Ok(mut client) = JournalClient::connect(format!("http://{address}")).await else {
        return;
    };
    let (tx, rx) = tokio::sync::mpsc::channel(8);
    let requests = futures_util::stream::unfold(rx, |mut rx| async move { Some((rx.recv().await?, rx)) });
    let Ok(responses) = client.append(requests).await else {
        return;
    };
    let mut responses = responses.into_inner();
    let mut stop = std::pin::pin!(stop);
    let mut chain = Chain::EMPTY.extend(&written.sent);
    let acked_before = written.acked;
    loop {
        tokio::select! {
            biased; // Stop at once, even if a response is ready.
            () = &mut stop, if written.acked > acked_before => return,
            response = responses.message() => match response {
                Ok(Some(response)) => match outcome(&response) {
                    Ok((end, _)) => written.acked = end as usize,
                    Err(_) => return,
                },
                _ => return,
            },
            permit = tx.reserve() => {
                let Ok(permit) = permit else { return };
                let payload = set_command(written.sent.len());
                permit.send(append(epoch, REPLID, written.sent.len() as u64, chain, &payload));
                chain = chain.extend(&payload);
                written.sent.extend_from_slice(&payload);
            }
        }
    }
}
