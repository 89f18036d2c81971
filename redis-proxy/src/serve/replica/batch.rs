//! Runs the reads of many clients on the standby's server.
//!
//! Each client lends its link. The reads of all clients with the same identity travel on one of their links, so the server gets few large
//! pipelines, and the proxy repeats no login. A client gets the replies to its first reads, and never a later reply without an earlier one.
//!
//! A [receipt](crate::protocol::receipt) ends each pipeline, and no reply counts without it (H37). A script travels on its own client's link.

use super::commands::{Query, QueryKind, ScriptUse};
use super::expiry::{Evidence, Probed, decode_probed, encode_probed, is_error, probe_length};
use super::link::{LinkState, ServerLink, UNUSED_MAX};
use crate::protocol::receipt::Form;
use crate::serve::rewrite::cursors::CursorTag;
use bytes::{Bytes, BytesMut};
use redoubt_env::{planted, simulation};
use redoubt_types::BootTime;
use std::collections::BTreeMap;
use std::io;
use tokio::sync::oneshot;

/// A batch keeps no further reply once it has this many bytes. The other reads run again.
const REPLY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// One client's request to the reader.
pub(super) struct Job {
    /// The revision of the slot record that a second round must confirm, once the reads have run (S22).
    pub(super) awaited_revision: Option<u64>,
    pub(super) reads: Reads,
    pub(super) done: oneshot::Sender<Reads>,
}

/// A client's reads, and their replies.
pub(super) struct Reads {
    pub(super) server: Box<ServerLink>,
    pub(super) queries: Vec<Query>,
    /// The replies to the first queries.
    pub(super) replies: Vec<Bytes>,
    /// The master must answer the queries from this position on.
    pub(super) end: usize,
    /// Whether the server's data was recent enough, even if there was no query.
    pub(super) was_recent: bool,
}

impl Reads {
    /// Leaves the first query that meets `condition`, and all later ones, to the master.
    pub(super) fn end_at(&mut self, condition: impl Fn(&Query) -> bool) {
        self.end = self.queries[..self.end]
            .iter()
            .position(condition)
            .unwrap_or(self.end);
        self.replies.truncate(self.end);
    }
}

/// Runs the jobs' reads. A job must have no reads left unless its link is ready. Afterwards, a link is out of step if this future was
/// dropped too early.
pub(super) async fn run(jobs: &mut [Job], may_probe: bool, now: BootTime) {
    let mut bytes_left = REPLY_BYTES_MAX;
    // A read without evidence runs again with a probe, and so do the client's later reads, to keep their order.
    for probes_all in [false, true] {
        if bytes_left == 0 {
            return;
        }
        let is_probed = |query: &Query| probes_all || query.kind == QueryKind::Read(Evidence::Probe);
        for reads in jobs.iter_mut().map(|job| &mut job.reads) {
            if !may_probe || reads.server.refuses_probes {
                let done = reads.replies.len();
                reads.end = reads.queries[done..reads.end]
                    .iter()
                    .position(is_probed)
                    .map_or(reads.end, |at| done + at);
            }
        }
        let carriers = choose_carriers(jobs, now);
        let mut pipelines = BTreeMap::<usize, BytesMut>::new();
        for &(job, carrier) in &carriers {
            let (reads, pipeline) = (&jobs[job].reads, pipelines.entry(carrier).or_default());
            for query in &reads.queries[reads.replies.len()..reads.end] {
                match is_probed(query) {
                    true => encode_probed(&query.bytes, &query.keys, pipeline),
                    false if query.has_scan => {
                        query.encode_scans(CursorTag::of_standby(jobs[carrier].reads.server.run_id), pipeline)
                    }
                    false => query.encode(pipeline),
                }
            }
        }
        for (carrier, pipeline) in &mut pipelines {
            let server = &mut jobs[*carrier].reads.server;
            (server.used_at, server.state) = (now, LinkState::OutOfStep);
            if !server.refuses_ping {
                server.receipts.ask(Form::Ping, pipeline);
            }
            // After a failure, the link's first read fails too.
            drop(server.link.send(pipeline).await);
        }
        let proven_replies = Vec::from_iter(jobs.iter().map(|job| job.reads.replies.len()));
        for &(job, carrier) in &carriers {
            receive(jobs, (job, carrier), is_probed, &mut bytes_left).await;
        }
        for carrier in pipelines.into_keys() {
            let server = &mut jobs[carrier].reads.server;
            let is_proven = server.refuses_ping || server.ends_with_receipt().await;
            server.state = LinkState::Ready;
            server.link.shrink();
            if !is_proven {
                for &(job, _) in carriers.iter().filter(|(_, it)| *it == carrier) {
                    jobs[job].reads.replies.truncate(proven_replies[job]);
                }
                // The other clients' reads run again in the next batch.
                bytes_left = 0;
            }
        }
    }
}

/// Returns each job that has reads to run, with the job whose link carries them.
fn choose_carriers(jobs: &[Job], now: BootTime) -> Vec<(usize, usize)> {
    let mut carriers = BTreeMap::new();
    let reads = jobs.iter().map(|job| &job.reads).enumerate();
    let due = reads.filter(|(_, reads)| reads.replies.len() < reads.end);
    Vec::from_iter(due.map(|(job, reads)| {
        let has_script = reads
            .queries
            .iter()
            .any(|query| query.script_use != ScriptUse::Other);
        let server = &reads.server;
        let is_alone = now.since(server.used_at) >= UNUSED_MAX
            || server.link.is_closed
            || server.refuses_ping
            || has_script;
        (
            job,
            if is_alone {
                job
            } else {
                *carriers.entry(&reads.server.identity).or_insert(job)
            },
        )
    }))
}

/// Reads the replies for `job` from the link of `carrier`.
async fn receive(
    jobs: &mut [Job],
    (job, carrier): (usize, usize),
    is_probed: impl Fn(&Query) -> bool,
    bytes_left: &mut usize,
) {
    for at in jobs[job].reads.replies.len()..jobs[job].reads.end {
        let query = &jobs[job].reads.queries[at];
        let (probe, transaction, kind) = (
            is_probed(query).then(|| probe_length(&query.keys)),
            query.transaction,
            query.kind,
        );
        let frame_count = query.frame_count();
        let server = &mut jobs[carrier].reads.server;
        let reply = match probe {
            Some(length) => receive_probed(server, transaction, length).await,
            None => receive_plain(server, frame_count).await.map(Some),
        };
        let run_id = server.run_id;
        let reads = &mut jobs[job].reads;
        let has_evidence = |reply: &[u8]| {
            matches!(kind, QueryKind::Read(evidence) if evidence.is_in(reply))
                || (planted::on("h34_hidden_key_counts_as_missing") && !is_error(reply))
        };
        match reply {
            // An earlier read has no reply yet.
            _ if reads.replies.len() < at || *bytes_left == 0 => {}
            Ok(Some(reply)) if probe.is_some() || has_evidence(&reply) => {
                *bytes_left = bytes_left.saturating_sub(reply.len());
                reads.replies.push(match &reads.queries[at] {
                    query if query.has_scan => query.with_tags(CursorTag::of_standby(run_id), reply),
                    _ => reply,
                });
            }
            Ok(Some(_)) => {}
            // The read runs again on another link.
            Err(_) if job != carrier => {}
            Ok(None) | Err(_) => reads.end = at,
        }
    }
}

/// Returns the last of `frame_count` frames, or else the first error. The client has got `QUEUED` from this cell, so the reply to its `EXEC`
/// must bring it that error.
async fn receive_plain(server: &mut ServerLink, frame_count: usize) -> io::Result<Bytes> {
    let mut reply = server.reply().await?;
    for _ in 1..frame_count {
        let next = server.reply().await?;
        if !is_error(&reply) {
            reply = next;
        }
    }
    Ok(reply)
}

/// Returns the reply to a read with a probe of `probe_length` commands, or `None` if the master must answer.
async fn receive_probed(
    server: &mut ServerLink,
    transaction: Option<usize>,
    probe_length: usize,
) -> io::Result<Option<Bytes>> {
    let command_count = transaction.unwrap_or(1);
    let (mut refuses_read, mut refuses_probe) = (false, false);
    for at in 0..=command_count + probe_length {
        let is_refused = server.reply().await?.starts_with(b"-NOPERM");
        match (1..=command_count).contains(&at) {
            true => refuses_read |= is_refused,
            false => refuses_probe |= is_refused,
        }
    }
    server.refuses_probes |= refuses_probe && !refuses_read;
    Ok(
        match (decode_probed(&server.reply().await?, command_count), transaction) {
            (Some(Probed::Stands(reply)), None) => Some(reply),
            (Some(Probed::Stands(replies)), Some(count)) => {
                Some([format!("*{count}\r\n").as_bytes(), &replies].concat().into())
            }
            (Some(Probed::Hidden), _) => {
                simulation::reached("a standby's clock hides a key");
                None
            }
            (None, _) => None,
        },
    )
}
