//! Implements the state machine that openraft drives: admission, the offset index, and the leader's lease clock.

use super::checkpoint::{Checkpoint, CheckpointEvery};
use super::completion::wait_for_completion;
use super::snapshots::Snapshots;
use super::types::{Entry, LogId, StoredMembership, TypeConfig, log_id_to_disk};
use crate::admission::{
    Admission, AdmissionOutcome, Command, EntryIndex, IndexEntry, LeaseKeeper, LogEntry, RegionChange,
    RegionEntry, WriterState, await_other_shards, copy_settings, copy_slots,
};
use crate::catalog::Catalog;
use crate::storage::Storage;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, OptionalSend};
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_env::simulation::{self, Fact};
use redoubt_proto::v1;
use redoubt_shards::SlotRecord;
use redoubt_types::{BootTime, Epoch, Offset, SettingsTable};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

pub(crate) type Snapshot = SnapshotOf<TypeConfig, Arc<Checkpoint>>;

/// The journal's state after the entries that this node has applied.
#[derive(Debug, Default)]
pub struct JournalState {
    /// The journal's position, writer, session and lineage.
    pub admission: Admission,
    /// The index of all entries since the second-last checkpoint. [`super::index_pages`] covers older entries.
    pub index: EntryIndex,
    /// Records when lease renewals were applied.
    pub lease: LeaseKeeper,
    /// The named journals. Empty except in the journal `default`.
    pub catalog: Arc<Catalog>,
    /// The users and parameters of the journal's servers.
    pub(crate) settings: Arc<SettingsTable>,
    /// The slots of a shard. Other journals have the default record.
    pub(crate) shard: Arc<SlotRecord>,
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    checkpoint_every: CheckpointEvery,
    /// The entries and bytes applied since the last checkpoint.
    since_checkpoint: CheckpointEvery,
    /// The log index of the first entry after the last checkpoint, and the journal's tail at that checkpoint.
    last_checkpoint: (u64, Offset),
    /// The offset up to which the stream has been trimmed.
    pub(crate) beginning: Offset,
}

impl JournalState {
    /// Describes the newest writer. Only the leader knows the rest of the lease, so only the leader passes its time as `leader_now`.
    pub(crate) fn writer_to_wire(&self, leader_now: Option<BootTime>) -> v1::Writer {
        let w = self.admission.writer();
        let lease_remaining = w.zip(leader_now).map(|(w, now)| self.lease.remaining(w, now));
        v1::Writer {
            epoch: w.map_or(0, |w| w.epoch.get()),
            holder: w.map_or(0, |w| w.holder.get()),
            holder_name: w.map(|w| w.called().to_owned()).unwrap_or_default(),
            holder_address: w.and_then(|w| w.address()).unwrap_or_default().to_owned(),
            since_wall_ms: w.map_or(0, |w| w.since.ms()),
            lease_ms: w.map_or(0, |w| w.lease.as_millis() as u64),
            released: w.is_some_and(|w| w.released),
            session: self.admission.session().map(redoubt_proto::session),
            lease_remaining_ms: lease_remaining.map(|d| d.as_millis() as u64),
            renewed_wall_ms: w.map_or(0, |w| w.renewed_wall.ms()),
        }
    }

    /// Returns the state at `checkpoint`, or before the first entry if there is none.
    pub(crate) fn from_checkpoint(checkpoint: Option<Checkpoint>, every: CheckpointEvery, env: &Env) -> Self {
        let beginning = JournalState {
            checkpoint_every: every,
            since_checkpoint: CheckpointEvery { entries: 0, bytes: 0 },
            ..JournalState::default()
        };
        let Some(checkpoint) = checkpoint else {
            return beginning;
        };
        let tail = checkpoint.admission_state.tail;
        let next = checkpoint.applied.index + 1;
        let mut state = JournalState {
            admission: checkpoint.admission(),
            index: EntryIndex::beginning_at(next, tail),
            applied: Some(checkpoint.applied),
            membership: checkpoint.membership,
            catalog: checkpoint.catalog,
            settings: checkpoint.settings,
            shard: checkpoint.shard,
            last_checkpoint: (next, tail),
            ..beginning
        };
        // The checkpoint does not say when this node applied the last lease renewal. So treat the checkpoint's entry as applied now, which
        // measures the lease from now. The lease may then last too long, but it never ends too early (H14).
        let term = checkpoint.applied.leader_id.term;
        state
            .lease
            .on_applied(term, state.admission.renewals(), env.now());
        state
    }

    /// The first offset that this node's log holds.
    pub fn beginning(&self) -> Offset {
        self.beginning.max(self.admission.begins().0)
    }

    /// The log index at which the stream begins. It is 0 unless a mirror was reset.
    pub(crate) const fn stream_index(&self) -> u64 {
        self.admission.region().stream_index
    }

    /// Whether the offsets of `checkpoint` belong to the current stream.
    pub(crate) const fn is_in_stream(&self, checkpoint: &Checkpoint) -> bool {
        checkpoint.region.stream_index == self.stream_index()
    }

    fn record_trim(&mut self, start: &Checkpoint) {
        if self.is_in_stream(start) {
            self.beginning = start.admission_state.tail;
        }
    }

    /// The log index of the next entry.
    pub(crate) fn next_index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index + 1)
    }

    /// Returns the writer and the rest of its lease, if the writer has finished its takeover and still holds the lease.
    pub(crate) fn serving_writer(&self, now: BootTime) -> Option<(&WriterState, Duration)> {
        let (writer, session) = self.admission.writer().zip(self.admission.session())?;
        let remaining = self.lease.remaining(writer, now);
        (session.epoch == writer.epoch && !writer.released && !remaining.is_zero())
            .then_some((writer, remaining))
    }

    pub(crate) fn apply(&mut self, entry: &Entry, env: &Env) -> io::Result<AdmissionOutcome> {
        // A gap would make this node's journal differ from its peers' for ever. It is better to stop the node.
        let (index, next) = (entry.log_id.index, self.next_index());
        if index != next {
            return Err(io::Error::other(format!(
                "the log has a gap (damage or a bug): can't apply log entry {index}, because entry {next} must come next"
            )));
        }
        self.since_checkpoint.entries += 1;
        let outcome = match &entry.payload {
            EntryPayload::Blank => AdmissionOutcome::Blank,
            EntryPayload::Membership(m) => {
                self.membership = StoredMembership::new(Some(entry.log_id), m.clone());
                AdmissionOutcome::Blank
            }
            EntryPayload::Normal(data) => {
                self.since_checkpoint.bytes += data.0.len() as u64;
                let start = self.admission.position().pending_end;
                let outcome = self.admit(&data.0)?;
                self.update_index(&outcome, start, entry.log_id.index);
                outcome
            }
        };
        self.applied = Some(entry.log_id);
        self.lease
            .on_applied(entry.log_id.leader_id.term, self.admission.renewals(), env.now());
        Ok(outcome)
    }

    fn admit(&mut self, entry: &bytes::Bytes) -> io::Result<AdmissionOutcome> {
        Ok(match LogEntry::decode(entry).map_err(io::Error::other)? {
            LogEntry::Command(Command::Catalog(change)) => {
                match Arc::make_mut(&mut self.catalog).apply(&change) {
                    true => AdmissionOutcome::Done,
                    false => AdmissionOutcome::Blank,
                }
            }
            LogEntry::Command(command) => self.admission.apply(&command),
            LogEntry::Settings(change) => change.apply(&self.admission, &mut self.settings),
            LogEntry::Shard(change) => change.apply(&self.admission, &mut self.shard),
            LogEntry::Mirrored(revision, append) => self.admission.apply_mirrored(revision, &append),
            LogEntry::Region(entry) => self.admit_region(*entry),
        })
    }

    fn admit_region(&mut self, entry: RegionEntry) -> AdmissionOutcome {
        // The mirror knows no move, so it could not finish one.
        if matches!(entry.change, RegionChange::Yield { .. }) && self.shard.is_moving() {
            return AdmissionOutcome::Blank;
        }
        let outcome = self.admission.apply_region(&entry, self.next_index());
        let position = self.admission.position();
        match (&outcome, entry.change) {
            (AdmissionOutcome::Done, RegionChange::Settings { update, .. }) => {
                copy_settings(update, &mut self.settings)
            }
            (AdmissionOutcome::Done, RegionChange::Slots(record)) => copy_slots(*record, &mut self.shard),
            (AdmissionOutcome::Done, RegionChange::Force(_)) => {
                await_other_shards(&mut self.shard);
                self.index.discard_pending();
            }
            (AdmissionOutcome::Adopted(at), _) => {
                self.index = EntryIndex::beginning_at(self.stream_index(), *at);
                (self.last_checkpoint, self.beginning) = ((self.stream_index(), *at), *at);
            }
            _ if position.pending_end == position.tail => self.index.discard_pending(),
            _ => {}
        }
        outcome
    }

    /// Returns the distance between two checkpoints. Each holds all settings, so the distance grows until they add a quarter to the log.
    fn checkpoint_distance(&self) -> CheckpointEvery {
        /// The space of a small entry in the log.
        const ENTRY_BYTES: u64 = 64;
        let bytes = 4 * self.settings.bytes() as u64;
        CheckpointEvery {
            entries: self.checkpoint_every.entries.max(bytes / ENTRY_BYTES),
            bytes: self.checkpoint_every.bytes.max(bytes),
        }
    }

    /// Returns how many entries and bytes are left until the next checkpoint is due. Both numbers are at least 1.
    pub(crate) fn until_checkpoint(&self) -> CheckpointEvery {
        let (every, since) = (self.checkpoint_distance(), self.since_checkpoint);
        CheckpointEvery {
            entries: every.entries.saturating_sub(since.entries).max(1),
            bytes: every.bytes.saturating_sub(since.bytes).max(1),
        }
    }

    /// Returns the current state as a checkpoint. Returns `None` inside a transaction, and before the journal has begun.
    pub(crate) fn snapshot(&self) -> Option<Checkpoint> {
        Some(Checkpoint {
            applied: self.applied?,
            membership: self.membership.clone(),
            admission_state: self.admission.snapshot()?,
            catalog: self.catalog.clone(),
            settings: self.settings.clone(),
            shard: self.shard.clone(),
            region: self.admission.region().clone(),
        })
    }

    /// Returns a checkpoint of the current state if one is due. No checkpoint is made in the middle of a transaction, because the
    /// checkpoint would not hold the transaction's earlier fragments (H3).
    pub(crate) fn checkpoint(&mut self) -> Option<Checkpoint> {
        let (every, since) = (self.checkpoint_distance(), self.since_checkpoint);
        if since.entries < every.entries && since.bytes < every.bytes {
            return None;
        }
        let checkpoint = self.snapshot()?;
        let (index, tail) = self.last_checkpoint;
        self.index.forget_before(index, tail);
        self.last_checkpoint = (self.next_index(), checkpoint.admission_state.tail);
        self.since_checkpoint = CheckpointEvery { entries: 0, bytes: 0 };
        Some(checkpoint)
    }

    fn update_index(&mut self, outcome: &AdmissionOutcome, start: Offset, log_index: u64) {
        match outcome {
            AdmissionOutcome::Admitted { frame, tail, .. } => self.index.push(
                IndexEntry {
                    start,
                    log_index,
                    first_txid: frame.first_txid,
                    groups: frame.groups,
                    db: frame.db,
                    at_group_start: frame.at_group_start,
                },
                (frame.whole || redoubt_env::planted::on("h03_serve_fragments")).then_some(*tail),
            ),
            AdmissionOutcome::Granted(_) => self.index.discard_pending(),
            AdmissionOutcome::Adopted(at) => self.index.begin(*at),
            _ => {}
        }
    }

    /// Term of the last applied entry.
    pub(crate) fn applied_term(&self) -> Option<u64> {
        self.applied.map(|id| id.leader_id.term)
    }
}

/// A reader that follows the log is woken when one of these values changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The journal's tail on this node.
    pub tail: Offset,
    /// The number of replids in the lineage.
    pub replids: usize,
    /// The log index after the last applied entry.
    pub(crate) applied_end: u64,
}

/// The values that describe the journal's writer. A task that watches the writer is woken when one of them changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriterSummary {
    epoch: Option<Epoch>,
    is_released: bool,
    session: Option<(Epoch, Offset)>,
    shard_revision: u64,
}

impl WriterSummary {
    /// Returns the summary of `state`.
    pub fn of(state: &JournalState) -> Self {
        let writer = state.admission.writer();
        WriterSummary {
            epoch: writer.map(|w| w.epoch),
            is_released: writer.is_some_and(|w| w.released),
            session: state.admission.session().map(|s| (s.epoch, s.at)),
            shard_revision: state.shard.revision,
        }
    }
}

/// The journal's state, shared between the state machine, which writes it, and the servers, which read it.
#[derive(Clone)]
pub(crate) struct StateMachine {
    state: Arc<Mutex<JournalState>>,
    progress: watch::Sender<Progress>,
    pub(crate) writer: watch::Sender<WriterSummary>,
    pub(crate) catalog: watch::Sender<Arc<Catalog>>,
    pub(crate) settings_revision: watch::Sender<u64>,
    pub(crate) region_revision: watch::Sender<u64>,
    snapshots: Arc<Mutex<Snapshots<Arc<Checkpoint>>>>,
    /// Stores the checkpoints.
    storage: Storage,
    env: Env,
}

impl StateMachine {
    /// Returns a machine that continues from `state`. The log begins after `beginning`.
    pub(crate) fn new(
        env: Env,
        storage: Storage,
        mut state: JournalState,
        beginning: Option<Checkpoint>,
    ) -> Self {
        beginning.iter().for_each(|start| state.record_trim(start));
        let snapshots = Snapshots::new(beginning.map(|start| (start.applied.index, Arc::new(start))));
        let machine = StateMachine {
            snapshots: Arc::new(Mutex::new(snapshots)),
            state: Arc::new(Mutex::new(state)),
            progress: watch::Sender::new(Progress::default()),
            writer: watch::Sender::default(),
            catalog: watch::Sender::default(),
            settings_revision: watch::Sender::default(),
            region_revision: watch::Sender::default(),
            storage,
            env,
        };
        machine.publish();
        machine
    }

    /// Locks the state. Never hold the guard across an await.
    pub(crate) fn state(&self) -> MutexGuard<'_, JournalState> {
        lock(&self.state)
    }

    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Applies the next entry of the log.
    pub(crate) fn apply_entry(&self, entry: &Entry) -> io::Result<AdmissionOutcome> {
        let (outcome, checkpoint) = {
            let mut state = self.state();
            let outcome = state.apply(entry, &self.env)?;
            if simulation::is_active() {
                report_facts(&state, entry.log_id.index, &outcome);
            }
            if state.stream_index() == state.next_index() {
                Checkpoint::forget_offsets(&self.storage);
            }
            (outcome, state.checkpoint())
        };
        if let Some(checkpoint) = checkpoint {
            checkpoint.save(&self.storage);
        }
        Ok(outcome)
    }

    fn publish(&self) {
        let progress = {
            let state = self.state();
            // The channel holds a second reference to the catalog, so `Arc::make_mut` copies the catalog on every change. Comparing the
            // pointers is therefore enough to detect a change.
            if !Arc::ptr_eq(&self.catalog.borrow(), &state.catalog) {
                self.catalog.send_replace(state.catalog.clone());
            }
            if *self.settings_revision.borrow() != state.settings.revision() {
                self.settings_revision.send_replace(state.settings.revision());
                self.storage.keep_space_for_state(state.settings.bytes() as u64);
            }
            let revision = state.admission.region().revision;
            self.region_revision
                .send_if_modified(|previous| std::mem::replace(previous, revision) != revision);
            let writer = WriterSummary::of(&state);
            self.writer
                .send_if_modified(|previous| std::mem::replace(previous, writer) != writer);
            Progress {
                tail: state.admission.position().tail,
                replids: state.admission.lineage().map_or(0, |l| l.len()),
                applied_end: state.next_index(),
            }
        };
        self.progress
            .send_if_modified(|p| std::mem::replace(p, progress) != progress);
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Arc<Checkpoint>;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let state = self.state();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let outcome = self.apply_entry(&entry)?;
            if let Some(responder) = responder {
                responder.send(outcome);
            }
        }
        self.publish();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: Arc<Checkpoint>,
    ) -> Result<(), io::Error> {
        simulation::reached("a node gets a snapshot");
        // Make the snapshot durable before replacing the state. Any response based on the new state must still hold after a crash.
        start_log_after(&self.storage, &snapshot).await?;
        let every = self.state().checkpoint_every;
        let mut state = JournalState::from_checkpoint(Some(Checkpoint::clone(&snapshot)), every, &self.env);
        state.record_trim(&snapshot);
        *self.state() = state;
        lock(&self.snapshots).start_log_after(snapshot.applied.index, snapshot);
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(lock(&self.snapshots).current().map(snapshot_of))
    }
}

pub(crate) fn snapshot_of(checkpoint: Arc<Checkpoint>) -> Snapshot {
    Snapshot {
        meta: SnapshotMetaOf::<TypeConfig> {
            last_log_id: Some(checkpoint.applied),
            last_membership: checkpoint.membership.clone(),
        },
        snapshot: checkpoint,
    }
}

async fn start_log_after(storage: &Storage, checkpoint: &Checkpoint) -> io::Result<()> {
    let trimmed = log_id_to_disk(&checkpoint.applied);
    wait_for_completion(|done| storage.trim_through(trimmed, checkpoint.encode(), done)).await?;
    checkpoint.remove_up_to(storage);
    Ok(())
}

impl StateMachine {
    /// The state at the log's beginning, if the log was trimmed.
    pub(crate) fn beginning(&self) -> Option<Arc<Checkpoint>> {
        lock(&self.snapshots).at_log_start()
    }

    /// Like [`StateMachine::beginning`], but returns `None` if the stream was reset after that state.
    pub(crate) fn stream_beginning(&self) -> Option<Arc<Checkpoint>> {
        self.beginning().filter(|start| self.state().is_in_stream(start))
    }

    /// Makes `checkpoint` the next snapshot, so that the log can be trimmed up to it. Returns `false` if an earlier call has already
    /// begun a trim that reaches as far.
    pub(crate) fn prepare_snapshot(&self, checkpoint: Checkpoint) -> bool {
        lock(&self.snapshots).prepare(checkpoint.applied.index, Arc::new(checkpoint))
    }

    /// Trims the log up to and including the entry `upto`. A snapshot at that entry must already have been built.
    ///
    /// # Errors
    /// When there is no such snapshot, or it can't be made durable.
    pub(crate) async fn trim(&self, upto: LogId) -> io::Result<()> {
        if self.storage.trimmed().is_some_and(|id| id.index >= upto.index) {
            return Ok(());
        }
        simulation::reached("a log is trimmed");
        let built = lock(&self.snapshots)
            .built_at(upto.index)
            .filter(|c| c.applied == upto);
        let Some(checkpoint) = built else {
            return Err(io::Error::other(format!(
                "can't trim the log up to entry {upto}, because the journal's state at that entry was not saved (a bug)"
            )));
        };
        start_log_after(&self.storage, &checkpoint).await?;
        self.state().record_trim(&checkpoint);
        lock(&self.snapshots).start_log_after(upto.index, checkpoint);
        Ok(())
    }
}

/// A build returns the prepared snapshot, or the current one if none is prepared.
impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = Arc<Checkpoint>;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let current = lock(&self.snapshots).build().ok_or_else(|| {
            io::Error::other("a bug: Raft asked for a snapshot of the log, but there is none")
        })?;
        Ok(snapshot_of(current))
    }
}

/// Tells the simulator the state after the entry at `index`, and a grant or a base that the entry has committed.
fn report_facts(state: &JournalState, index: u64, outcome: &AdmissionOutcome) {
    let (admission, position) = (&state.admission, state.admission.position());
    if let Some(journal) = admission.cluster() {
        simulation::observe(|| Fact::Applied {
            journal,
            index,
            tail: position.tail,
            digest: [
                position.pending_chain.get(),
                admission.writer().map_or(0, |writer| writer.epoch.get()),
                admission.renewals(),
                admission.base().map_or(0, |base| base.name.checksum),
                state.settings.revision(),
                state.shard.revision,
            ],
        });
    }
    match (
        outcome,
        admission.cluster().zip(admission.writer()),
        admission.base(),
    ) {
        (AdmissionOutcome::Granted(_), Some((journal, writer)), _) => simulation::observe(|| Fact::Granted {
            journal,
            epoch: writer.epoch,
            cell: writer.called().to_owned(),
        }),
        (AdmissionOutcome::Done, _, Some(base)) => simulation::observe(|| Fact::BaseCommitted(base.name)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{blank, log_id};

    #[test]
    fn h07_an_entry_behind_a_gap_is_never_applied() {
        let env = Env::real();
        let mut state = JournalState::from_checkpoint(None, CheckpointEvery::default(), &env);
        assert!(
            state.apply(&blank(1), &env).is_err(),
            "the first entry is missing"
        );
        for index in 0..3 {
            assert!(state.apply(&blank(index), &env).is_ok());
        }
        for index in [2, 4] {
            assert!(state.apply(&blank(index), &env).is_err(), "{index}");
        }
        assert_eq!(state.applied, Some(log_id(1, 2)));
    }
}
