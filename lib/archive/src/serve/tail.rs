//! Serves the archived stream to a reader, with the same events that a journal node sends.

use super::fetch::Download;
use super::view::ArchiveView;
use crate::format::StreamChunk;
use crate::store::ArchiveError;
use futures_util::stream::{self, BoxStream, StreamExt};
use redoubt_proto::v1::tail_response::Event;
use redoubt_proto::v1::{self, Reason};
use redoubt_proto::{lineage_step, lineage_to, refusal};
use redoubt_types::Offset;
use redoubt_types::limits::TAIL_MARK_EVERY;
use std::sync::{Arc, Weak};
use tonic::Status;

pub(super) type TailStream = BoxStream<'static, Result<v1::TailResponse, Status>>;

fn response(event: Event) -> Result<v1::TailResponse, Status> {
    Ok(v1::TailResponse { event: Some(event) })
}

/// Streams entries, starting with the entry that holds the byte after `from`. With `follow`, it also streams entries that are archived
/// later.
pub(super) fn tail(view: Arc<ArchiveView>, from: Offset, follow: bool) -> Result<TailStream, v1::Refusal> {
    let contents = view.contents();
    let (beginning, tail) = (contents.beginning.at, contents.last.end.at);
    if from > tail {
        let why = format!("offset {from} lies beyond the archive's end {tail}");
        return Err(refusal(Reason::BeyondEnd, why));
    }
    if from < beginning {
        let why = format!("offset {from} lies before the archive's beginning {beginning}");
        return Err(refusal(Reason::BeforeBeginning, why));
    }
    let start = v1::TailStart {
        cluster_id: contents.last.cluster.to_string(),
        node_name: "archive".to_owned(),
        lineage: lineage_to(&contents.last.lineage),
        tail: tail.get(),
    };
    let cursor = Cursor {
        view,
        at: from,
        steps_sent: contents.last.lineage.len(),
        until: (!follow).then_some(tail),
        open: None,
        pending_download: None,
        last_mark: None,
    };
    let events = stream::unfold(Some(cursor), |cursor| async move {
        let mut cursor = cursor?;
        match cursor.next().await {
            Ok(event) => event.map(|event| (response(event), Some(cursor))),
            Err(refused) => Some((response(Event::Refused(refused)), None)),
        }
    });
    let start = response(Event::Start(start));
    Ok(stream::iter([start]).chain(events).boxed())
}

/// One reader's position.
struct Cursor {
    view: Arc<ArchiveView>,
    at: Offset,
    /// The number of lineage steps (entries in the history of replication ids) that the reader has received.
    steps_sent: usize,
    /// The offset at which the stream ends, if the reader does not follow.
    until: Option<Offset>,
    /// The archive object that is being read, and the index of its next entry.
    open: Option<(Weak<StreamChunk>, usize)>,
    pending_download: Option<Download>,
    /// The offset of the last mark. A mark is the event that tells the reader that it has reached the end.
    last_mark: Option<Offset>,
}

impl Cursor {
    /// Returns the next event, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Event>, v1::Refusal> {
        loop {
            let contents = self.view.contents();
            if let Some(step) = contents.last.lineage.steps().nth(self.steps_sent)
                && step.from <= self.at
            {
                self.steps_sent += 1;
                return Ok(Some(Event::Lineage(lineage_step(step))));
            }
            if self.until.is_some_and(|until| self.at >= until) {
                return Ok(None);
            }
            if let Some(entry) = self.entry() {
                return Ok(Some(Event::Entry(entry)));
            }
            if self.at >= contents.last.end.at {
                // Send a mark at once, and repeat it as a heartbeat, like a node whose journal is idle.
                if self.last_mark.replace(self.at) == Some(self.at) {
                    self.view.env.sleep(TAIL_MARK_EVERY).await;
                    if self.at < self.view.contents().last.end.at {
                        continue;
                    }
                }
                return Ok(Some(Event::Mark(v1::TailMark {
                    tail: self.at.get(),
                    tail_chain: contents.last.end.chain.get(),
                })));
            }
            if !self.fetch().await? {
                // The download is still running, so send a heartbeat. The first lineage step serves as the heartbeat: the reader already
                // has that step, so receiving it again changes nothing.
                let first = contents.last.lineage.steps().next().map(lineage_step);
                return Ok(first.map(Event::Lineage));
            }
        }
    }

    /// Returns the next entry of the open object.
    fn entry(&mut self) -> Option<v1::TailEntry> {
        let (kept, next) = self.open.as_mut()?;
        let chunk = self.view.open.read(kept);
        while let Some(tailed) = chunk.as_ref().and_then(|chunk| chunk.entries.get(*next)) {
            *next += 1;
            let end = tailed.entry.as_ref().map(|e| e.start + e.payload.len() as u64);
            if let Some(end) = end.map(Offset::new).filter(|end| *end > self.at) {
                self.at = end;
                return Some(tailed.clone());
            }
        }
        self.open = None;
        None
    }

    /// Opens the object that continues from the reader's position. Returns `false` if it is still being downloaded.
    async fn fetch(&mut self) -> Result<bool, v1::Refusal> {
        let contents = self.view.contents();
        let at = self.at;
        let missing = |message: String| refusal(Reason::Damaged, message);
        let download = self
            .pending_download
            .take()
            .unwrap_or_else(|| self.view.fetch(at));
        let Ok(fetched) = self.view.env.timeout(TAIL_MARK_EVERY, download.clone()).await else {
            self.pending_download = Some(download);
            return Ok(false);
        };
        let panicked = || refusal(Reason::NotReady, "bug: the archive's read task panicked");
        let chunk = fetched.ok_or_else(panicked)??;
        let chunk = chunk.ok_or_else(|| missing(format!("no object in the archive holds offset {at}")))?;
        let (start, end) = (chunk.span.start.at, chunk.end());
        if at < start {
            return Err(missing(format!(
                "the archive lacks the writes between offsets {at} and {start}: the journal was trimmed before it was archived"
            )));
        }
        if at >= end {
            let why = format!("the archive lacks the journal's data from offset {at}");
            return Err(missing(why));
        }
        // Prefetch the next piece of this object. If this piece was the last one, prefetch the next object.
        if end < contents.last.end.at {
            drop(self.view.fetch(end));
        }
        self.open = Some((self.view.open.keep(&chunk), 0));
        Ok(true)
    }
}

/// Converts a read error to a refusal. Damage is permanent, so it becomes `Damaged`. Any other error becomes `NotReady`, because the object
/// store may answer later.
impl From<ArchiveError> for v1::Refusal {
    fn from(e: ArchiveError) -> Self {
        match e.is_damage() {
            true => refusal(Reason::Damaged, e.to_string()),
            false => refusal(Reason::NotReady, e.to_string()),
        }
    }
}
