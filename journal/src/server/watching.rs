//! Streams the current writer, and the history of writers, to watchers.

use super::answer::{self, not_proposed};
use crate::raft::{Node, WriterSummary, event_to};
use futures_util::stream::{self, BoxStream, StreamExt};
use redoubt_proto::v1;
use redoubt_types::BootTime;
use redoubt_types::limits::TAIL_MARK_EVERY;
use std::collections::VecDeque;
use std::sync::Arc;
use tonic::Status;

/// One watcher of the writer.
struct Watch {
    node: Arc<Node>,
    told: Option<WriterSummary>,
    /// The time at which a quorum must confirm this node's state again.
    due: BootTime,
    is_over: bool,
}

impl Watch {
    /// Returns the next event, or `None` when the watch has ended.
    async fn next(&mut self) -> Option<v1::watch_writer_response::Event> {
        use v1::watch_writer_response::Event;
        if self.is_over {
            return None;
        }
        let mut changes = self.node.writer_changes();
        loop {
            changes.mark_unchanged();
            let now = self.node.env().now();
            // Confirm the first event too, since the watcher may send clients to that writer.
            let is_due = now >= self.due;
            if is_due && let Err(error) = self.node.confirm().await {
                self.is_over = true;
                return Some(Event::Refused(not_proposed(error)));
            }
            let seen = WriterSummary::of(&self.node.state());
            if is_due || self.told != Some(seen) {
                if is_due {
                    self.due = now.plus(TAIL_MARK_EVERY);
                }
                self.told = Some(seen);
                let state = self.node.state();
                let (writer, session) = (state.admission.writer(), state.admission.session());
                return Some(Event::Writer(answer::writer(writer, session, None)));
            }
            let wait = self.due.since(now);
            let changed = self.node.env().timeout(wait, changes.changed()).await;
            if changed.is_ok_and(|alive| alive.is_err()) {
                return None;
            }
        }
    }
}

/// Streams the current writer until the caller disconnects or this node loses its quorum.
pub(super) fn writer(node: Arc<Node>) -> BoxStream<'static, Result<v1::WatchWriterResponse, Status>> {
    let watch = Watch {
        node,
        told: None,
        due: BootTime::default(),
        is_over: false,
    };
    stream::unfold(watch, |mut watch| async move {
        let event = watch.next().await?;
        Some((Ok(v1::WatchWriterResponse { event: Some(event) }), watch))
    })
    .boxed()
}

/// Streams the events whose numbers are greater than `behind`. With `follow`, it also streams future events.
pub(super) fn events(
    node: Arc<Node>,
    behind: u64,
    follow: bool,
) -> BoxStream<'static, Result<v1::WatchEventsResponse, Status>> {
    use v1::watch_events_response::Event;
    let start = (node, behind, VecDeque::new(), false);
    stream::unfold(
        start,
        move |(node, mut behind, mut ready, mut is_over)| async move {
            let mut progress = node.progress();
            loop {
                progress.mark_unchanged();
                if let Some(event) = ready.pop_front() {
                    let event = Some(event);
                    return Some((
                        Ok(v1::WatchEventsResponse { event }),
                        (node, behind, ready, is_over),
                    ));
                }
                if is_over {
                    return None;
                }
                // Only a one-time listing needs a confirmation. With `follow`, later events arrive as they are applied.
                if !follow && let Err(error) = node.confirm().await {
                    ready.push_back(Event::Refused(not_proposed(error)));
                }
                {
                    let state = node.state();
                    let events = state.admission.events();
                    ready.extend(
                        events
                            .behind(behind)
                            .map(|event| Event::Happened(event_to(event))),
                    );
                    behind = behind.max(events.last());
                }
                is_over = !follow;
                if follow && ready.is_empty() && progress.changed().await.is_err() {
                    return None;
                }
            }
        },
    )
    .boxed()
}
