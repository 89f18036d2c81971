//! Reads the entries of one stream object from the journal, and encodes that object.

use super::batch::SpanBuilder;
use super::job::{Job, WriteError};
use super::next::NextSpan;
use crate::format::{self, Extras};
use crate::limits::PIECE_SPANS;
use crate::span::{Piece, Span};
use bytes::Bytes;
use redoubt_client::{TailError, TailEvent, Tailer};
use redoubt_shards::Shard;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, Lineage, Offset};
use std::time::Duration;

/// Where an object ends.
#[derive(Clone, Copy)]
pub(super) enum Goal {
    /// The object follows the archive's newest one, which has the name `after`. It ends at the first of its two limits.
    Newest {
        bytes_max: usize,
        age_max: Duration,
        after: Option<Offset>,
    },
    /// The object fills a hole. It ends at this offset, or earlier at the usual size.
    Hole(Offset),
}

/// The entries of one object, and those of its pieces that are uploaded already.
pub(super) struct Gathered {
    builder: SpanBuilder,
    pieces: Vec<Piece>,
}

/// Gathers enough entries for a span. If the entries grow too large for one object, writes them as pieces while it gathers. Returns
/// `None` if another writer wins the race meanwhile.
pub(super) async fn gather(
    job: &Job,
    tail: &mut Tailer,
    next: &NextSpan,
    goal: Goal,
) -> Result<Option<Gathered>, WriteError> {
    let (bytes_max, age_max, until) = match goal {
        Goal::Newest {
            bytes_max, age_max, ..
        } => (bytes_max, age_max, None),
        Goal::Hole(until) => (job.config.bytes_max, job.config.age_max, Some(until)),
    };
    let mut builder = SpanBuilder::new(next.start, next.captured);
    let (writer, mut pieces) = (job.env.random_nonzero(), Vec::new());
    let mut due = None;
    loop {
        let event = match due {
            Some(due_at) if builder.ends_at_boundary() => {
                let remaining = BootTime::since(due_at, job.env.now());
                if remaining.is_zero() || builder.bytes() >= bytes_max || Some(builder.end.at) == until {
                    if !pieces.is_empty() {
                        let piece = builder.take_piece();
                        pieces.push(job.archive.put_piece(next.name, writer, piece).await?);
                    }
                    return Ok(Some(Gathered { builder, pieces }));
                }
                match job.env.timeout(remaining, tail.next()).await {
                    // Archive the gathered bytes before the gap. The tail returns its error again for the next span.
                    Ok(Err(TailError::BeforeBeginning { .. })) => {
                        due = Some(job.env.now());
                        continue;
                    }
                    Ok(event) => event?,
                    Err(_due) => continue,
                }
            }
            _ => tail.next().await?,
        };
        if let TailEvent::Entry(entry) = event {
            builder.push_until(&entry, until)?;
            due.get_or_insert_with(|| job.env.now().plus(age_max));
            if builder.overflows(PIECE_SPANS * job.config.bytes_max) {
                let piece = builder.take_piece();
                pieces.push(job.archive.put_piece(next.name, writer, piece).await?);
                if let Goal::Newest { after, .. } = goal
                    && !job.archive.spans(after).await?.is_empty()
                {
                    return Ok(None);
                }
            }
        }
    }
}

/// Returns the header and the bytes of the object `next`. It first stores the steps that the header leaves out.
pub(super) async fn seal(
    job: &Job,
    lineage: Lineage,
    next: &NextSpan,
    Gathered { builder, pieces }: Gathered,
    shard: Option<Shard>,
) -> Result<(Span, [Bytes; 3]), WriteError> {
    job.archive.put_lineage(&lineage).await?;
    // A restore needs to know which server version wrote the stream. Record the newest session, or else the last known session.
    let journal = job.client.describe(RPC_DEADLINE).await.ok();
    let span = Span {
        cluster: job.cluster,
        journal: job.config.journal.clone(),
        start: builder.start,
        end: builder.end,
        captured: builder.captured,
        lineage,
        session: journal.and_then(|j| j.writer.session).or(next.session.clone()),
        gaps: next.gaps.clone(),
        pieces,
    };
    drop(
        job.condition
            .subscribe()
            .wait_for(|condition| condition.settings_revision.is_some())
            .await,
    );
    let settings_revision = job.condition.borrow().settings_revision.unwrap_or_default();
    let object = format::seal_span(
        &span,
        &Extras {
            shard,
            settings_revision,
        },
        builder.finish(),
    );
    Ok((span, object))
}
