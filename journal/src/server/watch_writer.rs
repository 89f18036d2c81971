//! Streams the current writer, and the history of writers, to watchers.

use super::request::check;
use super::responses::proposal_refusal;
use crate::ResponseStream;
use crate::copy::JournalCopy;
use crate::raft::{WriterSummary, event_to_wire};
use futures_util::stream::{self, StreamExt};
use redoubt_proto::v1;
use redoubt_types::BootTime;
use redoubt_types::limits::TAIL_MARK_EVERY;
use std::sync::Arc;

/// One watcher of the writer.
struct WriterWatch {
    copy: Arc<JournalCopy>,
    last_sent: Option<WriterSummary>,
    /// The time at which a quorum must confirm this node's state again.
    confirm_at: BootTime,
    has_ended: bool,
}

impl WriterWatch {
    /// Returns the next event, or `None` when the watch has ended.
    async fn next(&mut self) -> Option<v1::watch_writer_response::Event> {
        use v1::watch_writer_response::Event;
        if self.has_ended {
            return None;
        }
        let mut changes = self.copy.writer_changes();
        loop {
            changes.mark_unchanged();
            let now = self.copy.env().now();
            // The first event also needs a quorum's confirmation, because the watcher may send clients to the writer that the event names.
            let is_due = now >= self.confirm_at;
            if is_due && let Err(error) = self.copy.confirm().await {
                self.has_ended = true;
                return Some(Event::Refused(proposal_refusal(error)));
            }
            let current = WriterSummary::of(&self.copy.state());
            if is_due || self.last_sent != Some(current) {
                if is_due {
                    self.confirm_at = now.plus(TAIL_MARK_EVERY);
                }
                self.last_sent = Some(current);
                return Some(Event::Writer(self.copy.state().writer_to_wire(None)));
            }
            let wait = self.confirm_at.since(now);
            let changed = self.copy.env().timeout(wait, changes.changed()).await;
            if changed.is_ok_and(|alive| alive.is_err()) {
                return None;
            }
        }
    }
}

/// Streams the current writer until the caller disconnects or this node loses its quorum.
pub(crate) fn writer(
    copy: Arc<JournalCopy>,
    r: &v1::WatchWriterRequest,
) -> ResponseStream<v1::WatchWriterResponse> {
    let response = |event| Ok(v1::WatchWriterResponse { event: Some(event) });
    if let Err(refused) = check(&copy, &r.cluster_id, &r.journal) {
        return stream::iter([response(v1::watch_writer_response::Event::Refused(refused))]).boxed();
    }
    let watch = WriterWatch {
        copy,
        last_sent: None,
        confirm_at: BootTime::default(),
        has_ended: false,
    };
    let events = stream::unfold(watch, |mut watch| async move {
        let event = watch.next().await?;
        Some((event, watch))
    });
    events.map(response).boxed()
}

/// Streams the events whose numbers are greater than `r.behind`. With `r.follow`, it also streams future events.
pub(crate) fn events(
    copy: Arc<JournalCopy>,
    r: &v1::WatchEventsRequest,
) -> ResponseStream<v1::WatchEventsResponse> {
    use v1::watch_events_response::Event;
    let response = |event| Ok(v1::WatchEventsResponse { event: Some(event) });
    if let Err(refused) = check(&copy, &r.cluster_id, &r.journal) {
        return stream::iter([response(Event::Refused(refused))]).boxed();
    }
    let follow = r.follow;
    let batches = stream::unfold(Some((copy, r.behind)), move |next| async move {
        let (copy, mut last_number) = next?;
        let (mut progress, mut batch) = (copy.progress(), Vec::new());
        // Only a one-time listing needs a quorum to confirm that this node is up to date. With `follow`, the watcher gets any missing
        // events later, when this node applies them.
        if !follow && let Err(error) = copy.confirm().await {
            batch.push(Event::Refused(proposal_refusal(error)));
        }
        loop {
            progress.mark_unchanged();
            {
                let state = copy.state();
                let events = state.admission.events();
                batch.extend(events.behind(last_number).map(event_to_wire).map(Event::Happened));
                last_number = last_number.max(events.last());
            }
            if !follow || !batch.is_empty() {
                return Some((stream::iter(batch), follow.then_some((copy, last_number))));
            }
            progress.changed().await.ok()?;
        }
    });
    batches.flatten().map(response).boxed()
}
