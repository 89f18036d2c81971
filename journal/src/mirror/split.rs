//! Finds two journals of one origin that both take writes, and ends that split (R15).
//!
//! ```text
//!   A: Source, rank 0 ── remove ───▶ Source, remembers B ── give up ──▶ Fenced ── rejoin ──▶ Mirror
//!   B: Mirror, rank 0 ── promote ──▶ Source, rank 2
//! ```
//!
//! A *relative* is a former partner, or a partner that has a new id after a recovery. Its answers reach only the verdict and an
//! administrator's requests, so it never fences this journal.

use super::poll::read_and_compare;
use super::remote::{Remote, on_heap, read};
use crate::admission::{Admission, RegionChange, RegionEntry};
use crate::copy::JournalCopy;
use crate::region_link::{Reading, Rival};
use redoubt_client::Client;
use redoubt_env::blocking::lock;
use redoubt_types::Offset;
use redoubt_types::RegionRole::{Source, Yielded};
use std::sync::Arc;
use std::time::Duration;

const ASK_EVERY: Duration = Duration::from_secs(1);
/// Bounds the confirmation of two writers, and their report. The next reading waits for both.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

fn is_partner(own: &Admission, other: &Reading) -> bool {
    own.region()
        .partner
        .is_some_and(|id| id.is_same_journal(other.cluster))
}

/// Whether `other` is the partner of `own`, or a relative.
pub(super) fn is_related(own: &Admission, other: &Reading) -> bool {
    let record = own.region();
    let mut known = record.partner.iter().chain(&record.former_partner);
    known.any(|id| id.is_same_journal(other.cluster))
        || other.state.partner.is_some()
        || (other.state.revision > 0 && other.has_origin_of(own))
}

/// Whether both journals are sources. A new mirror that was removed before its first base is no such source.
fn are_sources(own: &Admission, other: &Reading) -> bool {
    (own.region().role, other.state.role) == (Source, Source)
        && (other.state.tail > Offset::ZERO || other.has_origin_of(own))
}

/// Whether the unpaired journal `own` may forget `other`.
///
/// The promoted journal has the higher rank, and forgets only with its administrator's consent. The other journal then forgets too.
pub(super) fn has_parted(own: &Admission, other: &Reading) -> bool {
    let (record, state) = (own.region(), &other.state);
    let is_free = state.partner.is_none() && !state.has_other_partner && state.former_partner.is_none();
    record.partner.is_none() && is_free && (state.rank > record.rank || !are_sources(own, other))
}

/// Whether both journals take writes, and only an administrator can end that.
pub(super) fn is_rival(own: &Admission, other: &Reading) -> bool {
    are_sources(own, other) && !has_parted(own, other) && !(is_partner(own, other) && other.has_replaced(own))
}

/// Records whether `other` is a rival, and tells it so. This journal had `revision` before that reading.
pub(super) async fn look_for_rival(copy: &JournalCopy, client: &Client, other: &Reading, revision: u64) {
    let (env, link) = (copy.env(), &copy.consensus.link);
    let is_split = || {
        let own = &copy.state().admission;
        own.region().revision == revision && is_rival(own, other)
    };
    if !is_split() {
        lock(link).found_rival = None;
        return;
    }
    // A node that has missed a switch takes its own journal for the source.
    if !matches!(env.timeout(STEP_TIMEOUT, copy.confirm()).await, Ok(Ok(()))) || !is_split() {
        return;
    }
    lock(link).found_rival = Some(Rival {
        cluster: other.cluster,
        state: other.state.clone(),
        revision,
        at: env.now(),
    });
    let own = copy.state().admission.clone();
    let state = lock(link).status(&own, env.now()).own;
    if let Some(cluster) = copy.consensus.cluster()
        && let Err(why) = on_heap(|| client.report_rival(cluster, &state, STEP_TIMEOUT)).await
    {
        tracing::debug!("can't tell the other region that both regions take writes: {why}");
    }
}

/// Reads a relative for as long as the journal has a partner, or remembers one. A silent relative is no problem.
pub(super) async fn watch(copy: &JournalCopy, remote: &Remote) {
    let (env, link, mut client) = (copy.env(), &copy.consensus.link, None);
    while !remote.endpoints.is_empty() {
        let record = copy.state().admission.region().clone();
        if record.partner.or(record.former_partner).is_none() {
            break;
        }
        if record.partner.is_none() || lock(link).has_failed() {
            let any = client.get_or_insert_with(|| remote.client_of(copy, None));
            match read(any, copy.consensus.cluster(), None).await {
                Ok(other) => record_relative(copy, any, other, record.revision).await,
                // The client is bound to the first journal that has answered it.
                Err(_) => client = None,
            }
        }
        env.sleep(ASK_EVERY).await;
    }
    let mut link = lock(link);
    (link.relative, link.found_rival, link.reported_rival) = (None, None, None);
}

fn is_relative(copy: &JournalCopy, other: &Reading) -> bool {
    let is_own = copy
        .consensus
        .cluster()
        .is_none_or(|own| own.is_same_journal(other.cluster));
    !is_own && is_related(&copy.state().admission, other)
}

async fn record_relative(copy: &JournalCopy, client: &Client, other: Reading, revision: u64) {
    if !is_relative(copy, &other) || is_partner(&copy.state().admission, &other) {
        return;
    }
    let other = Arc::new(other);
    lock(&copy.consensus.link).relative = Some((other.clone(), copy.env().now()));
    look_for_rival(copy, client, &other, revision).await;
    if has_parted(&copy.state().admission, &other) && copy.consensus.is_leader() {
        let change = RegionChange::Remember(None);
        // The next reading repeats the note.
        if let Err(why) = copy
            .proposer
            .propose_control(RegionEntry { revision, change }.encode())
            .await
        {
            tracing::debug!("can't forget the former partner yet: {why}");
        }
    }
}

/// Returns a new reading of the partner or of a relative.
pub(super) async fn read_relative(copy: &JournalCopy, remote: &Remote) -> Result<Reading, String> {
    let other = read_and_compare(copy, remote, &remote.client_of(copy, None)).await;
    let other = other.map_err(|why| format!("the other region does not answer: {why}"))?;
    match is_relative(copy, &other) {
        true => Ok(other),
        false => Err("the journal at `--remote-endpoints` was never paired with this one".to_owned()),
    }
}

pub(super) async fn prepare_give_up(
    copy: &JournalCopy,
    remote: &Remote,
) -> Result<Vec<RegionChange>, String> {
    let other = read_relative(copy, remote).await?;
    give_up(&copy.state().admission, &other)
}

/// Returns the changes that fence `own` in favour of `other`. A journal that can follow `other` needs none.
pub(super) fn give_up(own: &Admission, other: &Reading) -> Result<Vec<RegionChange>, String> {
    let (record, partner, role, rank) = (own.region(), other.cluster, other.state.role, other.state.rank);
    let is_partner = is_partner(own, other);
    if role != Source && (role != Yielded || record.role.leads()) {
        return Err(format!(
            "the other journal's role is {role}, so it can't replace this one: see `redoubt health`"
        ));
    }
    let (source_rank, fence) = (None, RegionChange::Fence(rank));
    Ok(match record.role {
        Source if rank > record.rank && is_partner => vec![fence],
        Source if rank > record.rank && record.partner.is_none() => {
            vec![RegionChange::Pair { partner, source_rank }, fence]
        }
        role if role != Source && is_partner && rank >= record.rank && !other.has_diverged => Vec::new(),
        // A fenced journal may be promoted, but this one has no dataset.
        _ if own.awaits_first_base() => vec![
            RegionChange::Unpair,
            RegionChange::Pair {
                partner,
                source_rank: Some(rank),
            },
        ],
        _ => vec![RegionChange::GiveUp { partner, rank }],
    })
}

pub(super) async fn prepare_removal(
    copy: &JournalCopy,
    remote: &Remote,
) -> Result<Vec<RegionChange>, String> {
    let record = copy.state().admission.region().clone();
    let other = match record.forced_at.is_some() && record.former_partner.is_none() {
        true => read_relative(copy, remote).await.ok(),
        false => None,
    };
    remove(&copy.state().admission, other.as_ref())
}

/// Returns the changes that end the pair. The journal remembers its partner, unless it was promoted after it had seen its own removal, and
/// the `other` journal still answers as the source that has removed it.
pub(super) fn remove(own: &Admission, other: Option<&Reading>) -> Result<Vec<RegionChange>, String> {
    let record = own.region();
    let has_removed =
        |it: &Reading| it.state.role == Source && it.state.partner.is_none() && it.state.rank < record.rank;
    let is_wanted =
        record.forced_at.is_some() && record.former_partner.is_none() && other.is_some_and(has_removed);
    match record.role {
        _ if is_wanted || own.awaits_first_base() => Ok(vec![RegionChange::Unpair]),
        Source => Ok(vec![RegionChange::Remember(record.partner), RegionChange::Unpair]),
        Yielded => Err(
            "a switch has begun, and this journal has stopped taking writes: see `redoubt health`".to_owned(),
        ),
        role => Err(format!(
            "this journal's role is {role}, and its cells must not begin to serve by accident. Run the command with the source's --endpoints. \
             If the source is lost or has ended the pair, run `redoubt mirror promote` here first"
        )),
    }
}
