//! Compares both journals' chains where their lineages agree (R12).
//!
//! A source whose disks came back from a snapshot may write other bytes under a replid that the mirror knows. Once it has passed the
//! mirror's tail, neither the lineages nor the tails show that.

use super::remote::Remote;
use crate::admission::Admission;
use crate::base::commit::BaseCheckError;
use crate::copy::JournalCopy;
use crate::region_link::Reading;
use redoubt_client::TailEvent;
use redoubt_env::blocking::lock;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{Chain, Offset};

/// Returns whether the stream of `other` has `chain` at the offset `at`.
async fn has_chain(
    copy: &JournalCopy,
    remote: &Remote,
    other: &Reading,
    (at, chain): (Offset, Chain),
) -> Result<bool, String> {
    if at >= other.state.tail {
        return Ok((at, chain) == (other.state.tail, other.tail_chain));
    }
    let compare = async {
        // The pair knows the partner by its first cluster id. Each rejoin gives it another, and a tail needs the current one.
        let mut tailer = remote.client(copy, other.cluster).tail_at_leader(at);
        loop {
            match tailer.next().await.map_err(|error| error.to_string())? {
                TailEvent::Entry(entry) => return Ok(chain.extend(&entry.bytes) == entry.chain_end),
                TailEvent::End => return Err("its stream has become shorter".to_owned()),
                _ => {}
            }
        }
    };
    let compared = copy.env().timeout(2 * RPC_DEADLINE, compare).await;
    compared.map_err(|error| error.to_string())?
}

/// Whether this mirror's copier has met other bytes at the `source`, and the chains at this mirror's tail are not known to agree.
pub(super) async fn has_other_bytes(copy: &JournalCopy, remote: &Remote, source: &Reading) -> bool {
    let (revision, position) = {
        let own = &copy.state().admission;
        (own.region().revision, own.position())
    };
    let link = &copy.consensus.link;
    if lock(link).other_bytes_at != Some(revision) {
        return false;
    }
    // The copier may only have had the fragments of a transaction that the source has dropped.
    let agrees = has_chain(copy, remote, source, (position.tail, position.tail_chain)).await == Ok(true);
    if agrees {
        lock(link).other_bytes_at = None;
    }
    !agrees
}

/// Returns an offset up to which the fenced journal `own` has the stream of `source`, and records it for the status.
///
/// If the chains differ where the lineages part, it tries the start of each earlier replid. So a rejoin may save too much, but never too
/// little. Only the lineages count at an offset that a journal has trimmed.
pub(super) async fn find(
    copy: &JournalCopy,
    remote: &Remote,
    own: &Admission,
    source: &Reading,
) -> Result<Offset, String> {
    let unknown = |why: String| format!("can't compare both regions' streams: {why}");
    let mut fork = source.shared_end(own).unwrap_or(Offset::ZERO);
    while fork > Offset::ZERO && fork >= source.beginning {
        let agrees = match copy.standpoint(fork).await {
            Ok(at) => has_chain(copy, remote, source, (fork, at.chain))
                .await
                .map_err(unknown)?,
            Err(BaseCheckError::Trimmed { .. }) => true,
            // A transaction of the source ends there, but none of this journal.
            Err(BaseCheckError::Lies(_)) => false,
            Err(error) => return Err(unknown(error.to_string())),
        };
        if agrees {
            break;
        }
        let mut starts = source.lineage.steps().rev().map(|step| step.from);
        fork = starts.find(|from| *from < fork).unwrap_or(Offset::ZERO);
    }
    lock(&copy.consensus.link).checked_fork = Some((own.region().revision, fork));
    Ok(fork)
}
