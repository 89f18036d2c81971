//! Checks that the server and the journal have the same bytes in the overlap (H16). The overlap is the part of the replication stream just
//! before the journal's tail, which both of them hold.
//!
//! A matching replid and offset only suggest that the server holds the journal's history. Comparing the bytes confirms this for the part of
//! the history that is still in the server's backlog.

use super::link::Link;
use bytes::{Bytes, BytesMut};
use redoubt_client::{Client, TailError, TailEvent};
use redoubt_env::Env;
use redoubt_types::Offset;
use redoubt_types::limits::RPC_DEADLINE;
use std::time::Duration;

/// The time limit for reading the overlap from both the server and the journal.
const OVERLAP_DEADLINE: Duration = Duration::from_secs(10);
/// A read that takes this long may be looking for bytes that the leader has just trimmed.
const TRIM_CHECK_EVERY: Duration = Duration::from_millis(200);

/// Why the overlap check failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OverlapError {
    /// The server or the journal could not be read. Retry.
    #[error("can't compare the server's last bytes with the journal's: {0}")]
    NotRead(String),
    /// The server's bytes differ from the journal's.
    #[error(
        "the server and the journal differ: byte {at} is {server:#04x} in the server's stream and {journal:#04x} in the journal"
    )]
    Differs {
        /// The index of the first differing byte, counted from the start of the stream.
        at: u64,
        /// The server's byte.
        server: u8,
        /// The journal's byte.
        journal: u8,
    },
}

fn not_read(why: impl ToString) -> OverlapError {
    OverlapError::NotRead(why.to_string())
}

/// Reads the server's stream between the offsets `from` and `to` on `link`, and compares those bytes with the journal.
///
/// # Errors
/// When the bytes differ, or one side can't be read in time. See [`OverlapError`].
pub async fn compare(
    env: &Env,
    client: &Client,
    link: &mut Link,
    from: Offset,
    to: Offset,
) -> Result<(), OverlapError> {
    let wanted = to.since(from).unwrap_or(0) as usize;
    if wanted == 0 {
        return Ok(());
    }
    let comparing = async {
        let mut server = BytesMut::with_capacity(wanted);
        while server.len() < wanted {
            if link.read(&mut server).await.map_err(not_read)? == 0 {
                return Err(not_read("the server closed the replication link"));
            }
        }
        let journal = untrimmed_bytes(env, client, from, to).await?;
        let beyond = server.split_off(wanted);
        // Skip the bytes that the journal has trimmed.
        let trimmed = wanted - journal.len();
        match first_difference(&server[trimmed..], &journal) {
            Some(i) => Err(OverlapError::Differs {
                at: from.get() + (trimmed + i) as u64,
                server: server[trimmed + i],
                journal: journal[i],
            }),
            None => {
                link.put_back(beyond);
                Ok(())
            }
        }
    };
    env.timeout(OVERLAP_DEADLINE, comparing).await.map_err(not_read)?
}

/// Works like [`journal_bytes`], but waits for no other node once the leader has trimmed the first bytes. Clients wait meanwhile.
async fn untrimmed_bytes(
    env: &Env,
    client: &Client,
    mut from: Offset,
    to: Offset,
) -> Result<Bytes, OverlapError> {
    loop {
        let trimmed = async {
            loop {
                env.sleep(TRIM_CHECK_EVERY).await;
                match client.describe(RPC_DEADLINE).await {
                    Ok(journal) if journal.beginning > from => return journal.beginning.min(to),
                    _ => {}
                }
            }
        };
        from = tokio::select! {
            biased;
            bytes = journal_bytes(client, from, to) => return bytes,
            beginning = trimmed => beginning,
        };
    }
}

/// Returns the journal's bytes from `from` to `to`, without any that were trimmed.
async fn journal_bytes(client: &Client, mut from: Offset, to: Offset) -> Result<Bytes, OverlapError> {
    let mut tail = client.tail_at_leader(from);
    let mut len = to.since(from).unwrap_or(0) as usize;
    let mut bytes = BytesMut::with_capacity(len);
    while bytes.len() < len {
        match tail.next().await {
            Ok(TailEvent::Entry(entry)) => bytes.extend_from_slice(&entry.bytes),
            Ok(TailEvent::End) => break,
            Ok(TailEvent::Lineage(_) | TailEvent::Mark { .. }) => {}
            Err(TailError::BeforeBeginning { beginning }) if beginning > from => {
                // Start again at the journal's beginning, and compare only the rest.
                bytes.clear();
                from = beginning.min(to);
                len = to.since(from).unwrap_or(0) as usize;
                tail = client.tail_at_leader(from);
            }
            Err(e) => return Err(not_read(e)),
        }
    }
    if bytes.len() < len {
        let end = from.advance(bytes.len() as u64);
        let why = format!("reading the journal stopped early, at offset {end}");
        return Err(OverlapError::NotRead(why));
    }
    bytes.truncate(len);
    Ok(bytes.freeze())
}

fn first_difference(a: &[u8], b: &[u8]) -> Option<usize> {
    a.iter().zip(b).position(|(a, b)| a != b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_byte_that_differs_is_named() {
        assert_eq!(first_difference(b"abc", b"abc"), None);
        assert_eq!(first_difference(b"abc", b"abd"), Some(2));
    }
}
