//! Reads and changes a journal's part in a pair of regions.

use crate::client::Client;
use crate::convert;
use crate::error::{ClientError, WriterError};
use crate::read_ahead::ReadAhead;
use crate::refusal::Refusal;
use crate::types::Description;
use redoubt_proto::v1::{self, change_region_request::Action};
use redoubt_proto::{region, required, settings};
use redoubt_shards::{SlotRecord, wire};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{ClusterId, Offset, RegionCells, RegionRole, RegionState, RegionStatus, SettingsUpdate};
use std::time::Duration;

/// A journal's state at one log entry, as a quorum has confirmed it.
#[derive(Clone, Debug)]
pub struct RegionReading {
    /// The leader's knowledge of both journals.
    pub status: RegionStatus,
    /// The leader's description of its journal.
    pub journal: Description,
    /// The revision of the users and parameters.
    pub settings_revision: u64,
    /// The requested changes of the users and parameters.
    pub settings: Option<SettingsUpdate>,
    /// A shard's record, without its moves and cells. Any other journal has the default record.
    pub slots: SlotRecord,
    /// The journal's cells.
    pub cells: RegionCells,
}

impl RegionReading {
    /// Whether the journal is a mirror that has not caught up since its stream began. Its data may be as old as the source's base, so its
    /// promotion needs a further consent. The journal stores the facts, so a restart does not change the answer.
    pub fn is_catching_up(&self) -> bool {
        let own = &self.status.own;
        let is_behind = match own.catch_up_to {
            // The mirror may have been fenced since.
            Some(target) => own.tail < target,
            // Version 0.1.1 has reset the stream. A mirror gets the source's session before the bytes of that session.
            None if own.role == RegionRole::Mirror => {
                let session = self.journal.writer.session.as_ref();
                session.is_some_and(|it| it.at > own.tail) || self.status.lag_bytes() > Some(0)
            }
            None => false,
        };
        own.lag.is_none() && is_behind
    }
}

/// An administrator's request to one journal of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionAction {
    /// Makes this unused journal the mirror of that source.
    BecomeMirrorOf(ClusterId),
    /// Accepts that journal as this source's mirror.
    AddMirror(ClusterId),
    /// Makes this source forget its mirror.
    RemoveMirror,
    /// Asks this source to yield. Repeat the request until the role changes.
    Switch,
    /// Like `Switch`, but also if this region's servers could not take over again.
    SwitchToNewerServer,
    /// Makes this journal the source, although it may lack writes.
    Promote,
    /// Lets this fenced journal discard its stream. The caller has saved the writes after this offset.
    RejoinAt(Offset),
    /// Fences this journal in favour of its partner, a former partner or a recovered one. It discards nothing, so a rejoin must follow.
    GiveUp,
    /// Lets this source and its former partner both take writes, as independent journals.
    KeepBoth,
}

impl RegionAction {
    fn to_wire(self) -> Action {
        match self {
            RegionAction::BecomeMirrorOf(source) => Action::BecomeMirrorOf(source.to_string()),
            RegionAction::AddMirror(mirror) => Action::AddMirror(mirror.to_string()),
            RegionAction::RemoveMirror => Action::RemoveMirror(true),
            RegionAction::Switch => Action::Switch(true),
            RegionAction::SwitchToNewerServer => Action::SwitchToNewerServer(true),
            RegionAction::Promote => Action::Promote(true),
            RegionAction::RejoinAt(fork) => Action::RejoinAt(fork.get()),
            RegionAction::GiveUp => Action::GiveUp(true),
            RegionAction::KeepBoth => Action::KeepBoth(true),
        }
    }
}

/// The leader may wait for the other region before it answers a change.
const CHANGE_DEADLINE: Duration = Duration::from_secs(10);

impl Client {
    /// Returns a clone whose tail streams and base readers keep enough bytes in flight for a link between regions.
    pub fn with_large_buffers(&self) -> Client {
        Client {
            read_ahead: ReadAhead::DISTANT,
            ..self.clone()
        }
    }

    /// Like [`Client::with_large_buffers`], and each tail stream uses several connections. The nodes must be able to have a mirror.
    pub fn with_lanes(&self) -> Client {
        let mut client = self.with_large_buffers();
        client.read_ahead.has_lanes = true;
        client
    }

    /// Returns the journal's state. A rejoin since this client was bound to its cluster is no error.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn region(&self, deadline: Duration) -> Result<RegionReading, WriterError> {
        self.get_region(None, None, RPC_DEADLINE, deadline).await
    }

    /// Like [`Client::region`], but also returns the changes of users and parameters after `revision`. With 0, it returns all of them.
    ///
    /// # Errors
    /// The same as for [`Client::region`].
    pub async fn region_with_settings(
        &self,
        revision: u64,
        deadline: Duration,
    ) -> Result<RegionReading, WriterError> {
        self.get_region(Some(revision), None, deadline / 2, deadline)
            .await
    }

    /// Tells the leader that the journal `cluster`, which has this `state`, takes writes too. The leader's verdict says so for some seconds.
    ///
    /// # Errors
    /// The same as for [`Client::region`].
    pub async fn report_rival(
        &self,
        cluster: ClusterId,
        state: &RegionState,
        deadline: Duration,
    ) -> Result<(), WriterError> {
        let rival = v1::RegionRival {
            cluster_id: cluster.to_string(),
            state: Some(region::state_to(state)),
        };
        self.get_region(None, Some(&rival), RPC_DEADLINE, deadline)
            .await
            .map(drop)
    }

    async fn get_region(
        &self,
        settings_after: Option<u64>,
        rival: Option<&v1::RegionRival>,
        node_timeout: Duration,
        deadline: Duration,
    ) -> Result<RegionReading, WriterError> {
        let nodes = &self.inner.nodes;
        let send = |node, cluster_id, timeout| async move {
            let (mut service, mut request) = (nodes.regions(node)?, v1::GetRegionRequest::default());
            (request.cluster_id, request.journal) = (cluster_id, self.inner.journal.clone());
            (request.settings_after, request.rival) = (settings_after, rival.cloned());
            let known = self.inner.known_lineage(node);
            request.known = known.to_wire();
            let response = nodes.call(timeout, service.get_region(request)).await?;
            Refusal::check(&response.refused)?;
            Ok(RegionReading {
                status: region::from_wire(required("status", response.status)?)?,
                journal: convert::description(&required("description", response.description)?, &known)?,
                cells: region::cells_from(required("cells", response.cells)?),
                settings_revision: response.settings_revision,
                settings: response.settings.map(settings::update_from_wire),
                slots: required(
                    "slots",
                    response
                        .slots
                        .map_or(Some(SlotRecord::default()), wire::record_from),
                )?,
            })
        };
        self.call_leader_within(node_timeout, deadline, send).await
    }

    /// Requests `action`, which has no effect unless the journal still has the `revision` from [`Client::region`]. So the call is safe to
    /// repeat, and only the next reading shows the result.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond.
    pub async fn change_region(&self, revision: u64, action: RegionAction) -> Result<(), WriterError> {
        self.send_region_action(revision, action, false).await
    }

    /// Checks that [`Client::change_region`] would not be refused, and changes nothing.
    ///
    /// # Errors
    /// The same as for [`Client::change_region`].
    pub async fn check_region_change(&self, revision: u64, action: RegionAction) -> Result<(), WriterError> {
        self.send_region_action(revision, action, true).await
    }

    async fn send_region_action(
        &self,
        revision: u64,
        action: RegionAction,
        only_check: bool,
    ) -> Result<(), WriterError> {
        let nodes = &self.inner.nodes;
        let send = |node, cluster_id, timeout| async move {
            let (mut service, mut request) = (nodes.regions(node)?, v1::ChangeRegionRequest::default());
            (request.cluster_id, request.journal) = (cluster_id, self.inner.journal.clone());
            (request.revision, request.only_check) = (revision, only_check);
            request.action = Some(action.to_wire());
            Refusal::check(&nodes.call(timeout, service.change_region(request)).await?.refused)
        };
        self.call_leader_within(CHANGE_DEADLINE, 2 * CHANGE_DEADLINE, send)
            .await
    }

    /// Works like [`Client::describe`], but the description has the cluster id that the nodes use among themselves. [`Client::join`] needs
    /// that id, which a rejoin does not change.
    ///
    /// # Errors
    /// The same as for [`Client::describe`].
    pub async fn describe_for_join(&self, deadline: Duration) -> Result<Description, ClientError> {
        let (journal, region) = self.describe_with_region(deadline).await?;
        let rejoins = region.map_or(0, |region| region.own.rejoins);
        Ok(Description {
            cluster: journal.cluster.after_rejoins(rejoins.wrapping_neg()),
            ..journal
        })
    }
}
