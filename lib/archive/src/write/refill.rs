//! Uploads lost objects of the stream again, as far as the nodes still have their bytes.

use super::batch::SpanBuilder;
use super::job::{Job, WriteError};
use super::next::NextSpan;
use super::upload::{self, Goal};
use crate::inspect::chain::Hole;
use crate::limits::CONFIRM_DEADLINE;
use crate::store::PutPolicy;
use redoubt_client::TailEvent;
use redoubt_env::simulation;
use redoubt_types::Offset;

/// Fills `holes`. `base` is the offset of the archive's newest base. Several writers may do this at once, as with new objects.
pub(super) async fn refill(job: &Job, holes: &[Hole], base: Option<Offset>) -> Result<(), WriteError> {
    // The newest moment needs the last holes most.
    for hole in holes.iter().rev() {
        match *hole {
            Hole::Stream { after, until } => refill_stream(job, after, until, base).await?,
            Hole::Pieces(name) => refill_pieces(job, name).await?,
        }
    }
    Ok(())
}

async fn refill_stream(
    job: &Job,
    after: Option<Offset>,
    until: Offset,
    base: Option<Offset>,
) -> Result<(), WriteError> {
    let before = match after {
        Some(name) => Some(job.archive.short_span(name).await?),
        None => None,
    };
    let (bases, beginning) = job.client.bases().await?;
    let Some(mut next) = NextSpan::for_hole((before.as_ref(), until), base, beginning, &bases) else {
        return Ok(());
    };
    let put = match job.archive.can_put_once().await? {
        true => PutPolicy::CreateOnly,
        false => PutPolicy::Overwrite,
    };
    tracing::warn!(from = %next.name, to = %until, "the archive has lost a part of its stream, which is uploaded again");
    let mut tail = job.client.tail(next.name, true);
    while next.name < until {
        let gathered = upload::gather(job, &mut tail, &next, Goal::Hole(until)).await?;
        let Some((gathered, lineage)) = gathered.zip(tail.lineage().cloned()) else {
            break;
        };
        let shard = job.client.shard(CONFIRM_DEADLINE).await?;
        let (span, object) = upload::seal(job, lineage, &next, gathered, shard).await?;
        if !job.archive.put_span(next.name, &object, put).await? {
            break;
        }
        simulation::reached("a lost object is uploaded again");
        next = NextSpan::after(&span);
    }
    Ok(())
}

async fn refill_pieces(job: &Job, name: Offset) -> Result<(), WriteError> {
    let span = job.archive.short_span(name).await?;
    if span.start.at < job.client.bases().await?.1 {
        return Ok(());
    }
    tracing::warn!(from = %span.start.at, to = %span.end.at, "the archive has lost pieces of its stream, which are uploaded again");
    let stored = job.archive.pieces(name).await?.remove(&name).unwrap_or_default();
    let (mut builder, mut tail) = (
        SpanBuilder::new(span.start, span.captured),
        job.client.tail(span.start.at, true),
    );
    for (index, piece) in span.pieces.iter().enumerate() {
        let end = span.pieces.get(index + 1).map_or(span.end.at, |next| next.start);
        while builder.end.at < end {
            if let TailEvent::Entry(entry) = tail.next().await? {
                builder.push_until(&entry, Some(end))?;
            }
        }
        let (_, entries) = builder.take_piece();
        if !stored.contains(&piece.name) {
            job.archive.put_named_piece(piece, entries).await?;
        }
    }
    Ok(())
}
