//! Copies the source's stream and lineage into the mirror's log.
//!
//! A new leader continues at the pending end. Admission compares each entry's offset and chain, so an entry of a former leader either fits or
//! has no effect. The copier therefore needs no lease.

use super::copier::{Copier, check_outcome};
use super::slots;
use crate::admission::{AppendEntry, RegionChange};
use crate::proposal::PendingProposal;
use redoubt_client::{Client, TailEvent};
use redoubt_env::blocking::lock;
use redoubt_env::{Retry, simulation};
use redoubt_types::limits::APPEND_WINDOW_BYTES;
use redoubt_types::{LineageStep, Offset, Position, payload_crc};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::task::{Poll, ready};

/// The most entries that await their commit. It is far more than a writer has, so that a mirror catches up with many small entries.
const PROPOSED_ENTRIES_MAX: usize = 1024;
/// A mirror that lacks more bytes reads on several connections from then on.
const LANES_FROM_BYTES: u64 = 4 << 20;

/// The proposals that await their commit, oldest first, with their sizes.
#[derive(Default)]
struct Window {
    proposals: VecDeque<(PendingProposal, usize)>,
    bytes: usize,
}

impl Window {
    fn has_room(&self) -> bool {
        self.proposals.len() < PROPOSED_ENTRIES_MAX && self.bytes < APPEND_WINDOW_BYTES
    }

    /// Waits for the oldest proposal, or for ever if there is none. Cancel-safe.
    async fn next_commit(&mut self) -> Result<(), String> {
        poll_fn(|cx| {
            let Some((proposal, bytes)) = self.proposals.front_mut() else {
                return Poll::Pending;
            };
            let outcome = ready!(proposal.poll_verdict(cx));
            self.bytes -= *bytes;
            self.proposals.pop_front();
            Poll::Ready(check_outcome(&outcome.map_err(|error| error.to_string())?))
        })
        .await
    }
}

pub(super) async fn run(copier: &Copier<'_>) -> Infallible {
    let mut retry = copier.copy.env().retry();
    loop {
        // If the source has trimmed the next bytes, `bases` resets this journal.
        let position = || copier.copy.state().admission.position();
        let source = copier.source(|source| source.beginning <= position().tail).await;
        let (client, from) = (copier.client_of(&source), position());
        let mut readings = copier.readings.clone();
        let ended = async {
            drop(
                readings
                    .wait_for(|it| {
                        it.as_ref()
                            .is_some_and(|it| it.state.partner.is_none() || it.has_diverged)
                    })
                    .await,
            )
        };
        let Err(why) = tokio::select! {
            biased;
            () = ended => continue,
            copied = copy(copier, &client, from, source.slots.revision > 0, &mut retry) => copied,
        };
        copier
            .failed(&mut retry, &format!("can't copy the source's stream: {why}"))
            .await;
    }
}

async fn copy(
    copier: &Copier<'_>,
    client: &Client,
    from: Position,
    is_shard: bool,
    retry: &mut Retry,
) -> Result<Infallible, String> {
    let (mut window, mut chain) = (Window::default(), from.pending_chain);
    let (mut tailer, mut has_lanes) = (client.tail(from.pending_end, true), false);
    let mut steps = copier
        .copy
        .state()
        .admission
        .lineage()
        .map_or(0, |lineage| lineage.len());
    loop {
        let has_room = window.has_room();
        let event = tokio::select! {
            biased;
            committed = window.next_commit() => {
                committed?;
                retry.succeeded();
                continue;
            }
            event = tailer.next(), if has_room => event.map_err(|error| error.to_string())?,
        };
        // A tail has no event for a step at its first offset.
        while let Some(&step) = tailer
            .lineage()
            .filter(|it| it.len() > steps)
            .and_then(|it| it.steps().nth(steps))
        {
            copy_step(copier, steps, step).await?;
            steps += 1;
        }
        match event {
            TailEvent::Entry(entry) => {
                if chain.extend(&entry.bytes) != entry.chain_end {
                    return Err(other_bytes(copier, entry.start));
                }
                if is_shard {
                    slots::wait_until_known(copier, entry.start).await;
                }
                let bytes = entry.bytes.len();
                let append = AppendEntry {
                    epoch: entry.epoch,
                    replid: entry.replid,
                    start: entry.start,
                    chain: std::mem::replace(&mut chain, entry.chain_end),
                    payload_crc: payload_crc(&entry.bytes),
                    captured: entry.captured,
                    payload: entry.bytes,
                };
                if !has_lanes && is_far_behind(copier, append.end()) {
                    (tailer, has_lanes) = (client.with_lanes().tail(append.end(), true), true);
                }
                let proposal = copier
                    .copy
                    .proposer
                    .propose_mirrored(copier.record.revision, append)
                    .await;
                window
                    .proposals
                    .push_back((proposal.map_err(|error| error.to_string())?, bytes));
                window.bytes += bytes;
            }
            TailEvent::Mark { tail, chain: marked } if marked != chain => {
                return Err(other_bytes(copier, tail));
            }
            TailEvent::Mark { .. } if window.proposals.is_empty() => retry.succeeded(),
            _ => {}
        }
    }
}

/// Makes the next readings compare the chains (R12), and returns the error.
fn other_bytes(copier: &Copier<'_>, end: Offset) -> String {
    lock(&copier.copy.consensus.link).other_bytes_at = Some(copier.record.revision);
    format!("the source has other bytes before offset {end}")
}

fn is_far_behind(copier: &Copier<'_>, end: Offset) -> bool {
    let lacks = copier
        .readings
        .borrow()
        .as_ref()
        .and_then(|source| source.state.tail.since(end));
    lacks > Some(LANES_FROM_BYTES) || simulation::injects("a mirror reads on several connections")
}

/// Commits a step of the lineage after the session that made it. No server then gets the step's bytes without the check of its version (H17).
async fn copy_step(copier: &Copier<'_>, index: usize, step: LineageStep) -> Result<(), String> {
    copier.copy_writer(|source| source.lineage.len() > index).await?;
    let index = index as u64;
    copier.commit(RegionChange::Step { index, step }).await
}
