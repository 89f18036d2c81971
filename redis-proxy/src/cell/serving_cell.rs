//! Tracks which other cell serves clients, if this one does not. A *cell* is a Redis server with its proxy and its replay.
//!
//! The journal nodes report which cell is the writer. Before a node sends its first report to this cell, a quorum must confirm that the
//! node is up to date.
//!
//! Each new writer has a higher epoch, and a cell accepts a report only if the report is newer than what the cell already knows. So if cell
//! A forwards clients to B, and B forwards them to C, each step leads to a higher epoch. Forwarding therefore never forms a loop.

use redoubt_client::{CellResponse, Client, Writer};
use redoubt_types::{BootTime, ClusterId, Epoch, HolderId, RegionRole};
use tokio::sync::watch;

/// Another cell that serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServingCell {
    /// The cell's name.
    pub cell: String,
    /// The cell's proxy process.
    pub holder: HolderId,
    /// Where clients reach it, `host:port`.
    pub address: String,
    /// The epoch that the cell serves.
    pub epoch: Epoch,
}

/// The results of this proxy's connections to the serving cell.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// The process that has given no sign of life for a long time.
    pub(crate) silent: Option<HolderId>,
    /// Whether a client's connection has failed since the last probe.
    pub(crate) has_failed: bool,
    /// The process that the last probe has not reached, and the reason.
    pub(crate) unreached: Option<(HolderId, String)>,
    /// Whether the cells demand a header of the PROXY protocol. Only a front has to find that out.
    pub(crate) needs_header: Option<bool>,
    /// The process that has last said that its server is in protected mode.
    pub(crate) protected: Option<HolderId>,
}

/// This cell's knowledge of the journal's writer.
#[derive(Clone, Debug)]
pub struct WriterLocation {
    own_holder: HolderId,
    /// Where clients reach this cell.
    own_address: Option<String>,
    /// The client whose cluster `writer` belongs to.
    journal: Option<Client>,
    writer: Option<Writer>,
    /// Whether the nodes have said that the journal does not exist.
    is_journal_gone: bool,
    /// The journal's role in the leader's last answer.
    role: RegionRole,
    /// Whether another region may serve the clients that this cell refuses.
    pub(crate) is_paired: bool,
    /// When the leader last said that the journal is the source.
    pub(crate) source_at: Option<BootTime>,
    pub(crate) forwarding: watch::Sender<Forwarding>,
}

impl WriterLocation {
    /// Creates the state of the process `own_holder`, which knows no writer yet. `own_address` is its client address.
    pub fn new(own_holder: HolderId, own_address: Option<String>) -> Self {
        WriterLocation {
            own_holder,
            own_address,
            journal: None,
            writer: None,
            is_journal_gone: false,
            role: RegionRole::Source,
            is_paired: false,
            source_at: None,
            forwarding: watch::Sender::default(),
        }
    }

    /// Names the client through which this cell reaches its journal.
    pub(crate) fn with_journal(mut self, journal: Client) -> Self {
        self.journal = Some(journal);
        self
    }

    /// Returns the cluster id of this cell's journal, once it is known.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.journal.as_ref()?.cluster()
    }

    /// Returns this process's holder id.
    pub(crate) fn own_holder(&self) -> HolderId {
        self.own_holder
    }

    /// Returns the newest known writer.
    pub fn writer(&self) -> Option<&Writer> {
        self.writer.as_ref()
    }

    /// Returns the other cell that holds the epoch, if there is one. This cell forwards its clients there.
    pub(crate) fn other_serving_cell(&self) -> Option<ServingCell> {
        let writer = self.writer.as_ref()?;
        let address = writer.holder_address.clone()?;
        let is_other = writer.holder != Some(self.own_holder) && self.own_address.as_ref() != Some(&address);
        (is_other && !writer.released).then_some(ServingCell {
            cell: writer.holder_name.clone(),
            holder: writer.holder?,
            address,
            epoch: writer.epoch?,
        })
    }

    /// Changes the results of forwarding, and wakes no task.
    pub(crate) fn record_forwarding(&self, change: impl FnOnce(&mut Forwarding)) {
        self.forwarding.send_if_modified(|forwarding| {
            change(forwarding);
            false
        });
    }

    /// Returns why this proxy can't forward clients to the serving cell.
    pub(crate) fn why_unreached(&self) -> Option<String> {
        let (cell, forwarding) = (self.other_serving_cell()?, self.forwarding.borrow());
        let (_, why) = forwarding
            .unreached
            .as_ref()
            .filter(|(holder, _)| *holder == cell.holder)?;
        Some(why.clone())
    }

    /// Forgets the writer after its journal was deleted, because a cell of another journal may take the writer's address. Returns whether that
    /// is news.
    pub(crate) fn forget(&mut self) -> bool {
        self.writer.take().is_some() | !std::mem::replace(&mut self.is_journal_gone, true)
    }

    /// Whether the journal has existed and is deleted, or has another cluster id by now.
    pub(crate) fn is_journal_gone(&self) -> bool {
        self.is_journal_gone && self.cluster().is_some()
    }

    /// Returns whether the role is news.
    pub(crate) fn record_role(&mut self, response: &CellResponse, now: BootTime) -> bool {
        let role = response.role;
        self.is_paired = response.is_paired;
        if role == RegionRole::Source {
            self.source_at = Some(now);
        }
        std::mem::replace(&mut self.role, role) != role
    }

    /// Returns why no cell of this journal will serve, unless one holds the lease. The writer is known sooner than the role.
    pub(crate) fn why_read_only(&self) -> Option<&'static str> {
        self.role.why_read_only().filter(|_| {
            self.writer()
                .is_none_or(|writer| writer.released || writer.epoch.is_none())
        })
    }

    /// Records `writer` if it is newer than the known one. Returns whether it was.
    pub(crate) fn record_writer(&mut self, writer: Writer) -> bool {
        let order_key = |w: &Writer| {
            let session = w.session.as_ref().map(|s| s.epoch);
            (w.epoch, w.released, session)
        };
        let (old, new) = (self.writer.as_ref().map(order_key), order_key(&writer));
        if old.is_some_and(|old| new <= old) {
            return false;
        }
        (self.writer, self.is_journal_gone) = (Some(writer), false);
        true
    }
}

/// Keeps `location` up to date, for ever.
pub(crate) async fn follow_writer(client: Client, location: watch::Sender<WriterLocation>) {
    let mut watch = client.watch_writer();
    loop {
        let writer = watch.next().await;
        location.send_if_modified(|known| known.record_writer(writer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use redoubt_types::WallTime;
    use std::time::Duration;

    fn writer(epoch: u64, holder: u64, address: &str) -> Writer {
        Writer {
            epoch: Epoch::new(epoch),
            holder: HolderId::new(holder),
            holder_name: format!("cell-{holder}"),
            lease: Duration::ZERO,
            released: false,
            session: None,
            lease_remaining: None,
            renewed_wall: WallTime::default(),
            holder_address: Some(address.to_owned()).filter(|a| !a.is_empty()),
            since: WallTime::default(),
        }
    }

    #[tokio::test]
    async fn a_clients_pause_ends_as_soon_as_another_cell_serves() {
        let location = watch::Sender::new(WriterLocation::new(HolderId::new(1).unwrap(), None));
        location.send_modify(|known| assert!(known.record_writer(writer(5, 2, "b:1"))));
        let (env, known, mut failures) = (redoubt_env::Env::real(), location.subscribe(), 9);
        let tried = known.borrow().other_serving_cell();
        let mut pause = Box::pin(crate::serve::relay::pause_after(
            &env,
            &known,
            tried.as_ref(),
            &mut failures,
        ));
        assert!(pause.as_mut().now_or_never().is_none());
        location.send_modify(|known| assert!(known.record_writer(writer(6, 3, "c:1"))));
        assert!(pause.now_or_never().is_some());
        assert_eq!(failures, 0);
    }

    #[test]
    fn h18_clients_are_forwarded_only_to_a_newer_writer_in_another_cell() {
        let mut known = WriterLocation::new(HolderId::new(1).unwrap(), Some("a:1".into()));
        assert_eq!(known.other_serving_cell(), None);
        assert!(known.record_writer(writer(5, 2, "b:1")));
        assert_eq!(known.other_serving_cell().unwrap().address, "b:1");
        // A lagging node names the previous writer.
        assert!(!known.record_writer(writer(4, 3, "c:1")));
        assert_eq!(known.other_serving_cell().unwrap().address, "b:1");
        assert!(known.record_writer(Writer {
            released: true,
            ..writer(5, 2, "b:1")
        }));
        assert_eq!(known.other_serving_cell(), None, "it gave its lease back");
        assert!(!known.record_writer(writer(5, 2, "b:1")));
        assert!(known.record_writer(writer(6, 1, "a:1")));
        assert_eq!(known.other_serving_cell(), None, "this cell itself");
        // The writer has this cell's address but another holder id: it is this cell's proxy from before a restart.
        assert!(known.record_writer(writer(7, 9, "a:1")));
        assert_eq!(known.other_serving_cell(), None);
        assert!(known.record_writer(writer(8, 2, "")));
        assert_eq!(
            known.other_serving_cell(),
            None,
            "a restore is a writer without an address"
        );
    }
}
