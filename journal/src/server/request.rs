//! Checks that a request names the journal and the cluster of the journal copy that handles it. Also checks that the request's text fields
//! are not too long.

use super::responses::{proposal_refusal, refusal};
use crate::copy::JournalCopy;
use crate::raft::ProposeError;
use crate::raft::consensus::RaftRole;
use redoubt_proto::v1::Reason;
use redoubt_proto::{InvalidField, v1};
use redoubt_types::{ClusterId, JournalName};

/// The maximum length of a name.
pub(crate) const NAME_BYTES_MAX: usize = 128;
/// The maximum length of a replica's address: a host name, a port and brackets.
pub(crate) const ADDRESS_BYTES_MAX: usize = 300;

/// Returns the journal that a request's field names. An empty field means `default`.
pub(crate) fn meant(journal: &str) -> &str {
    if journal.is_empty() {
        JournalName::DEFAULT
    } else {
        journal
    }
}

/// Refuses a request that names another cluster or journal.
pub(crate) fn check(copy: &JournalCopy, cluster: &str, journal: &str) -> Result<(), v1::Refusal> {
    if meant(journal) != copy.journal().as_str() {
        return Err(wrong_journal_refusal(copy, meant(journal)));
    }
    match copy.consensus.public_cluster() {
        None if !copy.journal().is_default() => Err(refusal(
            Reason::NotReady,
            "this node is not a member of the journal yet",
        )),
        None => Err(proposal_refusal(ProposeError::NotBootstrapped)),
        Some(ours) if !cluster.is_empty() && !is_text_of(ours, cluster) => {
            match cluster.parse::<ClusterId>() {
                Ok(named) if named.is_rejoin_of(ours) => {
                    return Err(refusal(
                        Reason::NotReady,
                        "this node has not applied the journal's rejoin yet",
                    ));
                }
                Ok(named) if ours.is_rejoin_of(named) => {
                    let why = format!(
                        "the journal has rejoined its source as cluster {ours}. Restart the caller, with that id if it has --cluster"
                    );
                    return Err(refusal(Reason::WrongCluster, why));
                }
                _ => {}
            }
            let message = format!(
                "the request is for cluster {cluster:?}, but this node belongs to cluster {ours}. Correct the \
                 caller's --endpoints or --cluster"
            );
            Err(refusal(Reason::WrongCluster, message))
        }
        Some(_) => Ok(()),
    }
}

/// Like [`check`], for a request that only the leader may serve.
pub(crate) fn check_leader(copy: &JournalCopy, cluster: &str, journal: &str) -> Result<(), v1::Refusal> {
    check(copy, cluster, journal)?;
    copy.leads().map_err(proposal_refusal)
}

/// Whether `text` equals `cluster.to_string()`. Every append is checked, so this function formats and allocates nothing.
fn is_text_of(cluster: ClusterId, text: &str) -> bool {
    let digits = cluster.as_bytes().iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits
        .map(|digit| b"0123456789abcdef"[usize::from(digit)])
        .eq(text.bytes())
}

/// Builds the refusal for a request that names `journal` but reached another journal.
///
/// A cell (a Redis server with its proxy and replay) stops when it receives `UnknownJournal`. But `journal` may exist although a lagging
/// node has not learned of it yet. A node that may be lagging must therefore refuse with another reason, such as `NotReady`.
fn wrong_journal_refusal(copy: &JournalCopy, journal: &str) -> v1::Refusal {
    let (ours, catalog) = (copy.journal().as_str(), copy.state().catalog.clone());
    let mut entries = catalog.journals().values();
    let is_listed = entries.any(|entry| entry.name.as_str() == journal);
    let why = match copy.consensus.role() {
        _ if !copy.journal().is_default() => {
            format!("this gRPC stream was opened for the journal {ours:?}, not {journal:?}")
        }
        RaftRole::NotBootstrapped => return proposal_refusal(ProposeError::NotBootstrapped),
        role if role == RaftRole::Learner || is_listed => {
            let why = format!("this node has no copy of the journal {journal:?} yet");
            return refusal(Reason::NotReady, why);
        }
        _ if catalog.journals().is_empty() => {
            format!("there is no journal {journal:?}: the only journal is {ours:?}")
        }
        _ => format!("there is no journal {journal:?}: see `redoubt journal list`"),
    };
    refusal(Reason::UnknownJournal, why)
}

/// Refuses a list that has more than `max` items.
pub(crate) fn check_count<T>(field: &'static str, list: &[T], max: usize) -> Result<(), InvalidField> {
    if list.len() > max {
        let why = format!("has {} items, but the limit is {max}", list.len());
        return Err(InvalidField::new(field, why));
    }
    Ok(())
}

/// Refuses a text that is longer than `bytes_max`.
pub(crate) fn check_length(field: &'static str, text: &str, bytes_max: usize) -> Result<(), InvalidField> {
    if text.len() > bytes_max {
        let why = format!("is longer than {bytes_max} bytes");
        return Err(InvalidField::new(field, why));
    }
    Ok(())
}
