//! Decides from one inspection of the server whether the server may be promoted, resumed or demoted. If it may not, gives the reason.
//!
//! This module does no I/O: it takes an INFO reply and the journal's state, and returns a decision. A server is *fed* while it replicates
//! the journal from the cell's replay.

use super::compatibility::{Settings, fitness_of};
use redoubt_client::{Description, Session as SessionRecord};
use redoubt_env::planted;
use redoubt_resp::info::{ReplicationInfo, Role, ServerInfo};
use redoubt_types::limits::{OVERLAP_BYTES_MAX, UNCOMMITTED_BYTES_MAX};
use redoubt_types::warning::with_remedy;
use redoubt_types::{HostPort, Lineage, Offset, ReplId, RunId};
use std::fmt;

/// The oldest major version of the server that the proxy supports (H23). Older versions replicate relative TTLs, so a key would live longer
/// if its command were replayed later. Valkey's version numbers continue from 7.2.
pub(super) const MAJOR_MIN: u32 = 7;

/// The state that a server reported in one inspection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerState {
    /// Sections `server`, `persistence` and `stats`.
    pub server: ServerInfo,
    /// Section `replication`.
    pub replication: ReplicationInfo,
    /// The server's relevant settings that are not in those INFO sections.
    pub settings: Settings,
}

/// The part of the journal's state that decides what a master may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastWriter {
    /// The newest session record.
    pub session: Option<SessionRecord>,
    /// The replids so far.
    pub lineage: Lineage,
    /// The journal's tail.
    pub tail: Offset,
}

impl From<Description> for LastWriter {
    fn from(journal: Description) -> Self {
        LastWriter {
            session: journal.writer.session,
            lineage: journal.lineage,
            tail: journal.position.tail,
        }
    }
}

impl LastWriter {
    /// Whether the journal comes from an adoption, and no proxy has served clients from the adopted server yet. An adoption begins a
    /// journal with the data of a server that is already running. While this function returns true, the adopted server has writes that
    /// exist nowhere else (H22). Also, no client has yet been promised that the journal's data is durable.
    ///
    /// A proxy records a session before it appends a byte, and an adoption never records a session. So a journal that has bytes but no
    /// session must come from an adoption.
    pub(crate) fn is_unserved(&self) -> bool {
        self.session.is_none() && self.tail > Offset::ZERO
    }
}

/// The process to promote, and the position that it must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promotion {
    /// The process.
    pub run_id: RunId,
    /// The replid that the server must have. It is the last replid in the journal's lineage.
    pub replid: ReplId,
    /// The exact offset that the server must have reached. It is the journal's tail, which no earlier writer can move any more.
    pub at: Offset,
}

/// Why a replica may not be promoted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) enum NotPromotable {
    /// It is still being fed. Inspect it again.
    Feeding(String),
    /// It has changed since the takeover began. Start over.
    Changed(String),
}

impl ServerState {
    /// Returns the server's name and version.
    pub fn name(&self) -> String {
        fitness_of(self).name()
    }

    /// Whether the server reports that it is a master.
    pub fn is_master(&self) -> bool {
        self.replication.role == Role::Master
    }

    /// Returns the `host:port` of a replica's master.
    pub fn master_address(&self) -> Option<String> {
        let host = self.replication.master_host.as_ref()?;
        Some(format!("{host}:{}", self.replication.master_port?))
    }

    /// Whether the server is a replica of `address`. A server prints an IPv6 address without its brackets.
    pub(crate) fn follows(&self, address: &str) -> bool {
        let is_same = |master: String| HostPort::parse(&master) == HostPort::parse(address);
        !self.is_master() && self.master_address().is_some_and(is_same)
    }

    /// Returns why the proxy does not support this server, or `None` if it does. The server's data plays no part in this check.
    pub fn unsupported(&self) -> Option<String> {
        (self.server.version.0 < MAJOR_MIN && !planted::on("h23_any_version")).then(|| {
            let cause = format!(
                "the server is {}, but the proxy needs 7.0 or later: an older server replicates relative TTLs, so keys \
                 would live longer each time the journal is replayed",
                self.name()
            );
            with_remedy(
                &cause,
                "Install Redis 7.0 or later, or Valkey, and restart the server.",
            )
        })
    }

    /// Whether this *master* is the server of the journal's last session, and has had no other replication history since. If so, the proxy
    /// may continue to capture the server's writes from the journal's tail. An adopted server that no proxy has served yet has no session,
    /// but may be resumable too.
    ///
    /// If there is a session, both the run_id and the replid are checked, for safety. The replid alone already identifies the process. The
    /// run_id alone would be enough if nothing but the proxy ever changed a server.
    pub(crate) fn resumable(&self, last_writer: &LastWriter) -> bool {
        let last = last_writer.lineage.last().replid;
        let replication = &self.replication;
        let has_last_replid = replication.replid == last;
        let Some(record) = &last_writer.session else {
            // Once a proxy serves the adopted server, a failover can lose the writes that the journal lacks. So the journal may lack at
            // most `UNCOMMITTED_BYTES_MAX` bytes, as with any other master. If it lacks more, the adoption must be resumed to copy those
            // bytes.
            let gap = replication.offset.since(last_writer.tail);
            return has_last_replid
                && last_writer.is_unserved()
                && gap.is_some_and(|gap| gap <= UNCOMMITTED_BYTES_MAX);
        };
        // The server may have been promoted at the tail, without its new replid being recorded in the lineage. Then all its writes since
        // the promotion come after the tail, so it can be resumed too.
        let promoted_at_tail =
            replication.replid2 == Some(last) && replication.second_offset == Some(last_writer.tail);
        let replid_matches =
            has_last_replid || (promoted_at_tail && !planted::on("resume_only_what_is_named"));
        record.run_id == self.server.run_id && replid_matches && !planted::on("resume_nothing")
    }

    /// Whether the server's data belongs to the journal's history. The server may have added writes of its own at the end. Such a server
    /// can become a replica of the replay again, and no acknowledged write is lost.
    pub fn is_known(&self, last_writer: &LastWriter) -> bool {
        let known = |id: &ReplId| last_writer.lineage.end_of(id, last_writer.tail).is_some();
        if planted::on("foreign_is_fed") {
            return true;
        }
        let previous_replid = self.replication.replid2.as_ref();
        known(&self.replication.replid)
            || (previous_replid.is_some_and(known) && !planted::on("stale_is_foreign"))
    }

    /// If this replica receives a stream that is not the journal's, returns the reason (H26). The caller must have read `last_writer` after
    /// it inspected the server, unless the journal's tail can no longer move.
    pub(crate) fn why_stream_is_foreign(&self, last_writer: &LastWriter) -> Option<String> {
        let replication = &self.replication;
        let end = last_writer.lineage.end_of(&replication.replid, last_writer.tail);
        let is_foreign = replication.link_up && end.is_none_or(|end| replication.offset > end);
        (is_foreign && !planted::on("h26_foreign_stream_is_progress")).then(|| {
            with_remedy(
                &format!(
                    "its replay feeds the server from another journal than this proxy's, under replid {}",
                    replication.replid
                ),
                "Restart `redoubt-replay` with the proxy's `--endpoints`, `--journal` and `--cluster`.",
            )
        })
    }

    /// Returns how many bytes at the end of this *master's* history the journal lacks.
    ///
    /// The journal may not know the master's replid. Suppose that the server was promoted at offset 300 of replid X, and then wrote up to
    /// 350 under replid Y. The nodes that knew Y are lost, and the surviving journal ends at 200, under X. The server's history equals X's
    /// up to 300, so the server shares the journal's 200 bytes. The other 350 - 200 = 150 bytes exist only on the server. If the point
    /// where the histories diverge is unknown, all of the server's bytes count as missing from the journal.
    pub fn beyond(&self, last_writer: &LastWriter) -> u64 {
        let replication = &self.replication;
        let end_of = |id: &ReplId| last_writer.lineage.end_of(id, last_writer.tail);
        let end_under_previous_replid =
            || Some(end_of(replication.replid2.as_ref()?)?.min(replication.second_offset?));
        let shared = end_of(&replication.replid).or_else(end_under_previous_replid);
        let shared = shared.unwrap_or(Offset::ZERO);
        replication.offset.since(shared).unwrap_or(0)
    }

    /// Returns how many bytes before `at` the server can send again, to be compared with the journal's (H16).
    pub fn overlap(&self, at: Offset) -> u64 {
        let replication = &self.replication;
        let bytes_after = replication.offset.since(at).unwrap_or(0);
        // A full backlog drops its oldest bytes while capture attaches, so the overlap must not begin there.
        let capacity = replication.backlog_size.max(replication.backlog_histlen);
        replication
            .backlog_histlen
            .saturating_sub(bytes_after)
            .min(capacity.saturating_sub(bytes_after) / 2)
            .min(OVERLAP_BYTES_MAX)
            .min(at.get())
    }

    /// Checks that the proxy may send REPLICAOF NO ONE to this server (H16).
    ///
    /// # Errors
    /// When the server may not be promoted. The error says whether waiting can help.
    pub(crate) fn promotable(&self, promotion: &Promotion) -> Result<(), NotPromotable> {
        let replication = &self.replication;
        if self.server.run_id != promotion.run_id {
            let why = format!(
                "the server has restarted during the takeover: its run_id is {}, not {}",
                self.server.run_id, promotion.run_id
            );
            return Err(NotPromotable::Changed(why));
        }
        if self.is_master() {
            return Err(NotPromotable::Changed(
                "another client has made the server a master".to_owned(),
            ));
        }
        // If a server fails to load a full sync, it is empty but still reports a nonzero `master_repl_offset`. The data is certainly there
        // only if the replication link is up.
        let linked = replication.link_up
            && !replication.sync_in_progress
            && !self.server.loading
            && replication.slave_repl_offset == Some(replication.offset);
        if !linked && !planted::on("h16_promote_without_link") {
            return Err(NotPromotable::Feeding(
                "the server's link to the replay is not up".to_owned(),
            ));
        }
        if replication.replid != promotion.replid {
            let why = format!(
                "the server has not reached the journal's replid {} yet",
                promotion.replid
            );
            return Err(NotPromotable::Feeding(why));
        }
        if replication.offset > promotion.at {
            return Err(NotPromotable::Changed(format!(
                "the server has writes that the journal lacks: its offset {} is past the tail {}",
                replication.offset, promotion.at
            )));
        }
        if replication.offset < promotion.at {
            let why = format!(
                "the server has not reached the journal's tail (offset {}) yet",
                promotion.at
            );
            return Err(NotPromotable::Feeding(why));
        }
        Ok(())
    }

    /// Checks that this server is the process that `promotion` names, and that it was promoted at the expected replid and offset.
    ///
    /// # Errors
    /// When the check fails. The error describes the server.
    pub fn was_promoted(&self, promotion: &Promotion) -> Result<(), String> {
        let replication = &self.replication;
        let is_same_process = self.server.run_id == promotion.run_id;
        if is_same_process
            && self.is_master()
            && replication.replid2 == Some(promotion.replid)
            && replication.second_offset == Some(promotion.at)
        {
            return Ok(());
        }
        Err(format!(
            "REPLICAOF NO ONE at offset {} of replid {} had an unexpected result: the server is {self}",
            promotion.at, promotion.replid
        ))
    }
}

impl fmt::Display for ServerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let replication = &self.replication;
        let role = if self.is_master() { "master" } else { "replica" };
        let (replid, offset) = (replication.replid, replication.offset);
        write!(f, "{} {role} (replid {replid}, offset {offset}", self.name())?;
        if let (Some(id), Some(end)) = (&replication.replid2, replication.second_offset) {
            write!(f, ", before {end} also {id}")?;
        }
        if let (false, Some(address)) = (self.is_master(), self.master_address()) {
            let link = if replication.link_up { "up" } else { "down" };
            write!(f, ", of {address}, link {link}")?;
        }
        f.write_str(")")
    }
}
