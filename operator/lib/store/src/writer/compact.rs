//! Limits the size of the journal. The lease holder writes bases (RDB snapshots of the store), and the nodes trim the part of the log that
//! a base covers.
//!
//! It is not enough to write a base only after many bytes of commits. Lease renewals also fill the log, although they do not advance the
//! offset. A node must keep the whole log, including these renewals, from the first commit after the base onwards. So after even one small
//! commit, the log grows until a new base covers that commit. If no commit follows the base, no new base is needed, because the nodes trim
//! the renewals by themselves.

use super::Writer;
use bytes::Bytes;
use futures_util::future::join_all;
use redoubt_client::{Chunks, Client, ClientConfig};
use redoubt_types::Base;
use redoubt_types::limits::BASE_CHUNK_BYTES;
use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;
use tokio::sync::mpsc;

/// A base is due after this many bytes of commits.
const UNCOVERED_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// A base of this age is replaced if anything was committed after it.
const AGE_MAX: Duration = Duration::from_secs(3600);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_secs(10);
const STEP_DEADLINE: Duration = Duration::from_secs(10);

/// Writes a base whenever one is due. Never returns.
pub(super) async fn run(writer: &Writer) {
    let mut base = None;
    loop {
        writer.env.sleep(CHECK_INTERVAL).await;
        if !needs_base(writer, base.as_ref()) {
            continue;
        }
        match compact(writer).await {
            Ok(current) => base = current,
            Err(error) => {
                tracing::warn!("can't compact the operator's journal, and will try again: {error}");
                writer.env.sleep(RETRY_AFTER).await;
            }
        }
    }
}

fn needs_base(writer: &Writer, base: Option<&Base>) -> bool {
    let covered = base.map(Base::at).unwrap_or_default();
    let uncovered = writer.image().offset.since(covered);
    // A base with a timestamp far in the future counts as old too. Otherwise one wrong clock could stop compaction for years.
    let age = base.map(|base| Duration::from_millis(writer.env.wall().ms().abs_diff(base.captured.ms())));
    is_due(uncovered.unwrap_or(0), age)
}

fn is_due(uncovered_bytes: u64, base_age: Option<Duration>) -> bool {
    uncovered_bytes >= UNCOVERED_BYTES_MAX
        || (uncovered_bytes > 0 && base_age.is_none_or(|age| age >= AGE_MAX))
}

/// Writes a base unless the journal's current base is recent enough. Returns the base that the journal has afterwards.
async fn compact(writer: &Writer) -> Result<Option<Base>, Box<dyn Error + Send + Sync>> {
    let journal = writer.client.describe(STEP_DEADLINE).await?;
    if !needs_base(writer, journal.base.as_ref()) {
        return Ok(journal.base);
    }
    let (base, file) = writer.image().to_base(writer.replid)?;
    let members = members(&writer.client).await;
    let config = ClientConfig {
        endpoints: members.clone(),
        journal: writer.client.journal().clone(),
        cluster: Some(journal.cluster),
    };
    let client = Client::new(writer.env.clone(), config);
    let uploads = members.iter().map(|member| {
        let upload = client.put_base(member, &base, |from| chunks(&file, from));
        writer.env.timeout(STEP_DEADLINE, upload)
    });
    let failures: String = join_all(uploads)
        .await
        .into_iter()
        .zip(&members)
        .filter_map(|(outcome, member)| match outcome {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(format!("; {error}")),
            Err(elapsed) => Some(format!("; {member}: {elapsed}")),
        })
        .collect();
    // The leader checks that a majority holds the base. The other nodes fetch it later.
    let previous = journal.base.map(|base| base.name);
    let committed = writer.client.commit_base(&base, previous, STEP_DEADLINE).await;
    committed.map_err(|error| format!("{error}{failures}"))?;
    Ok(Some(base))
}

/// Returns the addresses of the current members, which may have changed since the lease was taken. If a member has responded at an
/// endpoint, that endpoint is used instead of the address that the member advertises.
async fn members(client: &Client) -> Vec<String> {
    let mut addresses = BTreeMap::new();
    for (endpoint, status) in client.status().await {
        let Ok(status) = status else { continue };
        addresses.insert(status.identity.name, endpoint);
        for member in status.members {
            addresses.entry(member.name).or_insert(member.address);
        }
    }
    addresses.into_values().collect()
}

fn chunks(file: &Bytes, from: u64) -> Chunks {
    let rest = file.get(from as usize..).unwrap_or_default();
    let rest = rest.chunks(BASE_CHUNK_BYTES);
    let (sender, chunks) = mpsc::channel(rest.len().max(1));
    for chunk in rest {
        let _never_full = sender.try_send(Ok(file.slice_ref(chunk)));
    }
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_commit_is_covered_in_time_and_an_idle_store_writes_nothing() {
        for (uncovered, age, due) in [
            (0, None, false),
            (1, None, true),
            (1, Some(AGE_MAX / 2), false),
            (1, Some(AGE_MAX), true),
            (0, Some(AGE_MAX * 100), false),
            (UNCOVERED_BYTES_MAX, Some(Duration::ZERO), true),
        ] {
            assert_eq!(
                is_due(uncovered, age),
                due,
                "{uncovered} bytes after a base of {age:?}"
            );
        }
    }
}
