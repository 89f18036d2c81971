//! Tests that checkpoints change no result. A state that is loaded from a checkpoint must equal the state after a replay of the whole log.
//! The same must hold for a rebuilt index.

use super::*;
use crate::admission::{Acquire, AdmissionOutcome, AppendEntry, EntryIndex, Genesis, IndexEntry, Session};
use crate::raft::index_pages::Pages;
use crate::raft::state_machine::{JournalState, StateMachine};
use crate::raft::types::{EncodedCommand, Entry, Membership, entry_to_disk, log_id};
use crate::storage::{Execution, MapMetadata, Metadata, Options};
use bytes::Bytes;
use futures_util::FutureExt;
use openraft::EntryPayload;
use proptest::prelude::*;
use redoubt_env::Env;
use redoubt_env::sim_files::SimFiles;
use redoubt_types::{LineageStep, ReplId, RunId, payload_crc};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
const SELECT: &[u8] = b"*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n";
/// One transaction in three fragments. Both boundaries between the fragments lie inside a command.
const LARGE: [&[u8]; 3] = [b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$9\r\n12", b"345", b"6789\r\n"];
const EVERY: CheckpointEvery = CheckpointEvery {
    entries: 7,
    bytes: 1000,
};
const NEVER: CheckpointEvery = CheckpointEvery {
    entries: u64::MAX,
    bytes: u64::MAX,
};
const CLUSTER: ClusterId = ClusterId::new([1; 16]);

/// The next entry of the log.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Another term begins, with its leader's blank entry.
    Term,
    Claim(u64),
    Renew,
    Session,
    Lineage(u8),
    Transactions(u8),
    /// The next fragment of a large transaction.
    Fragment,
    /// An append that is refused.
    Refused,
    Membership(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        1 => Just(Step::Term),
        1 => (1..9u64).prop_map(Step::Claim),
        4 => Just(Step::Renew),
        1 => Just(Step::Session),
        1 => (1..250u8).prop_map(Step::Lineage),
        8 => (1..30u8).prop_map(Step::Transactions),
        6 => Just(Step::Fragment),
        1 => Just(Step::Refused),
        1 => (1..9u64).prop_map(Step::Membership),
    ]
}

/// A node's log, metadata and state machine, and a reference state that never uses checkpoints.
struct TestNode {
    env: Env,
    metadata: Arc<MapMetadata>,
    storage: Storage,
    machine: StateMachine,
    reference: JournalState,
    term: u64,
    /// The number of fragments of the large transaction that are in the log.
    fragments: usize,
}

fn open(env: &Env, metadata: &Arc<MapMetadata>) -> Storage {
    let options = Options {
        editlog_bytes: 16 * 1024,
        cache_bytes: 512,
        zero_ahead_bytes: 6 * 1024,
        execution: Execution::Immediate,
        ..Options::default()
    };
    let (storage, _) = Storage::open(env, Path::new("/node"), "n1", options, metadata.clone()).unwrap();
    storage
}

impl TestNode {
    /// A journal that has begun, and has a writer.
    fn new() -> Self {
        let env = Env::real().with_files(Arc::new(SimFiles::new(1)));
        let metadata = Arc::new(MapMetadata::default());
        let storage = open(&env, &metadata);
        let state = JournalState::from_checkpoint(None, EVERY, &env);
        let mut node = TestNode {
            machine: StateMachine::new(env.clone(), storage.clone(), state, None),
            reference: JournalState::from_checkpoint(None, NEVER, &env),
            env,
            metadata,
            storage,
            term: 1,
            fragments: 0,
        };
        node.step(Step::Membership(1));
        node.command(&Command::Genesis(Genesis {
            cluster: CLUSTER,
            replid: ReplId::from_random([251; 20]),
        }));
        node.step(Step::Claim(1));
        node
    }

    fn entry(
        &mut self,
        payload: EntryPayload<EncodedCommand, crate::raft::types::Membership>,
    ) -> AdmissionOutcome {
        let entry = Entry {
            log_id: log_id(self.term, self.reference.next_index()),
            payload,
        };
        self.storage
            .append(vec![entry_to_disk(&entry)], Box::new(|done| done.unwrap()));
        let outcome = self.machine.apply_entry(&entry).unwrap();
        assert_eq!(self.reference.apply(&entry, &self.env).unwrap(), outcome);
        outcome
    }

    fn command(&mut self, command: &Command) -> AdmissionOutcome {
        self.entry(EntryPayload::Normal(EncodedCommand(command.encode())))
    }

    fn append(&mut self, payload: &[u8]) -> AdmissionOutcome {
        let position = self.reference.admission.position();
        let append = AppendEntry {
            epoch: self.reference.admission.writer().unwrap().epoch,
            replid: self.reference.admission.lineage().unwrap().last().replid,
            start: position.pending_end,
            chain: position.pending_chain,
            payload_crc: payload_crc(payload),
            captured: WallTime::from_ms(self.reference.next_index()),
            payload: Bytes::copy_from_slice(payload),
        };
        self.command(&Command::Append(append))
    }

    fn step(&mut self, step: Step) {
        let writer = self.reference.admission.writer().cloned();
        let epoch = writer.as_ref().map_or(Epoch::FIRST, |w| w.epoch);
        let tail = self.reference.admission.position().tail;
        match step {
            Step::Term => {
                self.term += 1;
                self.entry(EntryPayload::Blank);
            }
            Step::Claim(holder) => {
                self.fragments = 0;
                self.command(&Command::Acquire(Acquire {
                    holder: HolderId::new(holder).unwrap(),
                    name: format!("cell-{holder}"),
                    lease: Duration::from_secs(3),
                    seen_renewals: self.reference.admission.renewals(),
                    sent: WallTime::from_ms(holder),
                }));
            }
            Step::Renew => {
                let holder = writer.unwrap().holder;
                let sent = WallTime::from_ms(self.reference.next_index());
                self.command(&Command::Renew { epoch, holder, sent });
            }
            Step::Session => {
                self.command(&Command::Session(Session {
                    epoch,
                    run_id: RunId::from_random([2; 20]),
                    at: tail,
                    server: "redis 7.0.15".into(),
                }));
            }
            Step::Lineage(n) => {
                self.command(&Command::Lineage(LineageStep {
                    replid: ReplId::from_random([n; 20]),
                    from: tail,
                    epoch: Some(epoch),
                }));
            }
            Step::Transactions(_) if self.fragments > 0 => self.step(Step::Fragment),
            Step::Transactions(n) => {
                let mut payload = if n % 5 == 0 { SELECT.to_vec() } else { Vec::new() };
                payload.extend(SET.repeat(n.into()));
                self.append(&payload);
            }
            Step::Fragment => {
                self.append(LARGE[self.fragments]);
                self.fragments = (self.fragments + 1) % LARGE.len();
            }
            Step::Refused => {
                self.append(b"no stream");
            }
            Step::Membership(id) => {
                let peer = crate::raft::Peer::default();
                let members = Membership::new(
                    vec![BTreeSet::from([id])],
                    std::collections::BTreeMap::from([(id, peer)]),
                );
                self.entry(EntryPayload::Membership(members.unwrap()));
            }
        }
    }

    fn last(&self) -> LogId {
        self.reference.applied.unwrap()
    }

    /// Returns the state that a restart loads from a checkpoint, before the rest of the log is replayed. `committed` is the last entry that
    /// the log records as committed.
    fn restarted(&self, committed: LogId) -> JournalState {
        let checkpoint = Checkpoint::newest(&self.storage, Some(committed), CLUSTER);
        JournalState::from_checkpoint(checkpoint, EVERY, &self.env)
    }

    /// Returns a machine that starts from `state` and has replayed the rest of the log.
    fn replayed(&self, state: JournalState) -> StateMachine {
        let from = state.next_index();
        let machine = StateMachine::new(self.env.clone(), self.storage.clone(), state, None);
        for record in self.records(from) {
            machine
                .apply_entry(&crate::raft::types::entry_from_disk(record).unwrap())
                .unwrap();
        }
        machine
    }

    fn records(&self, from: u64) -> Vec<crate::storage::LogRecord> {
        let (mut all, mut next) = (Vec::new(), from);
        while next < self.reference.next_index() {
            let read = self.storage.read(next, u64::MAX, 2000).now_or_never().unwrap();
            let read = read.unwrap();
            next += read.len() as u64;
            all.extend(read);
        }
        all
    }

    fn pages(&self, machine: &StateMachine) -> Pages {
        Pages::new(self.env.clone(), self.storage.clone(), machine.clone(), EVERY)
    }

    /// Reads the index from `seek` to the end. It reads a few entries at a time, as the `Tail` call does.
    fn read_index_from(&self, pages: &Pages, mut seek: Seek) -> Vec<IndexEntry> {
        let mut all = Vec::new();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        loop {
            let read = runtime.block_on(pages.read(seek, 3)).unwrap();
            let Some(last) = read.last() else { return all };
            seek = Seek::Log(last.log_index + 1);
            all.extend(read);
        }
    }
}

fn all_entries(index: &EntryIndex, seek: Seek) -> Vec<IndexEntry> {
    index.read(seek, usize::MAX).unwrap()
}

/// The damage done to one key of the metadata.
#[derive(Clone, Copy, Debug)]
enum KeyDamage {
    Kept,
    Lost,
    Garbled(usize),
    /// The key gets the previous key's value.
    Swapped,
}

fn damage_metadata(metadata: &MapMetadata, damages: &[KeyDamage]) {
    let mut before = Vec::new();
    for ((key, value), key_damage) in metadata.all().into_iter().zip(damages.iter().cycle()) {
        match key_damage {
            KeyDamage::Kept => {}
            KeyDamage::Lost => metadata.remove(&key).unwrap(),
            KeyDamage::Garbled(at) => {
                let mut bad = value.clone();
                let bits = bad.len() * 8;
                if bits > 0 {
                    bad[at % bits / 8] ^= 1 << (at % 8);
                }
                metadata.put(&key, &bad).unwrap();
            }
            KeyDamage::Swapped => metadata.put(&key, &before).unwrap(),
        }
        before = value;
    }
}

fn key_damage() -> impl Strategy<Value = KeyDamage> {
    prop_oneof![
        3 => Just(KeyDamage::Kept),
        1 => Just(KeyDamage::Lost),
        1 => any::<usize>().prop_map(KeyDamage::Garbled),
        1 => Just(KeyDamage::Swapped),
    ]
}

proptest! {
    #[test]
    fn the_state_after_a_restart_is_that_of_a_replay_of_the_whole_log(
        steps in prop::collection::vec(step(), 1..200),
        damages in prop::collection::vec(key_damage(), 1..20),
        committed in 0..1000u64,
        seeks in prop::collection::vec(0..10_000u64, 0..9),
    ) {
        let mut node = TestNode::new();
        for step in steps {
            node.step(step);
        }
        damage_metadata(&node.metadata, &damages);
        let committed = committed % node.reference.next_index();
        let committed = log_id(node.storage.log_id_at(committed).unwrap().term, committed);

        let state = node.restarted(committed);
        prop_assert!(state.next_index() <= committed.index + 1);
        let machine = node.replayed(state);
        {
            let state = machine.state();
            prop_assert_eq!(&state.admission, &node.reference.admission);
            prop_assert_eq!(&state.membership, &node.reference.membership);
            prop_assert_eq!(state.applied, node.reference.applied);
            let begins = Seek::Log(state.index.begins_at());
            prop_assert_eq!(all_entries(&state.index, begins), all_entries(&node.reference.index, begins));
        }

        let pages = node.pages(&machine);
        let tail = node.reference.admission.position().tail.get();
        let offsets = seeks.iter().map(|n| Seek::Offset(Offset::new(n % (tail + 1))));
        let places = seeks.iter().map(|n| Seek::Log(n % node.reference.next_index()));
        for seek in offsets.chain(places).chain([Seek::Log(0)]) {
            let want = all_entries(&node.reference.index, seek);
            prop_assert_eq!(node.read_index_from(&pages, seek), want, "{:?}", seek);
        }
    }

    #[test]
    fn a_checkpoint_reads_back(steps in prop::collection::vec(step(), 1..60), cut in any::<usize>(), revision in 0..4u64) {
        let mut node = TestNode::new();
        for step in steps {
            node.step(step);
        }
        let Some(admission_state) = node.reference.admission.snapshot() else { return Ok(()) };
        let settings = redoubt_types::Settings { revision, ..Default::default() };
        let shard = redoubt_shards::SlotRecord { revision: revision / 2, ..Default::default() };
        let checkpoint = Checkpoint {
            region: Default::default(),
            shard: shard.into(),
            settings: redoubt_types::SettingsTable::from(settings).with_edits(revision == 3).into(),
            applied: node.last(),
            membership: node.reference.membership.clone(),
            admission_state,
            catalog: Default::default(),
        };
        let bytes = checkpoint.encode();
        prop_assert_eq!(bytes[0], [1, 3, 4, 5][revision as usize]);
        prop_assert_eq!(Checkpoint::decode(&bytes), Some(checkpoint));
        prop_assert_eq!(Checkpoint::decode(&bytes[..cut % bytes.len()]), None);
    }
}

/// Returns a node with a few checkpoints.
fn node_with_checkpoints() -> TestNode {
    let mut node = TestNode::new();
    for _ in 0..50 {
        node.step(Step::Transactions(3));
    }
    node
}

#[test]
fn a_restart_replays_one_interval_and_the_index_holds_two() {
    let node = node_with_checkpoints();
    let state = node.restarted(node.last());
    let replayed = node.reference.next_index() - state.next_index();
    assert!(replayed <= EVERY.entries, "{replayed} entries are to be replayed");
    let held = node.reference.next_index() - node.machine.state().index.begins_at();
    assert!(held <= 2 * EVERY.entries, "{held} entries are held");
}

#[test]
fn no_checkpoint_is_made_inside_a_transaction() {
    let mut node = node_with_checkpoints();
    let checkpoints = |node: &TestNode| {
        let all = node.metadata.all();
        all.iter()
            .filter(|(key, _)| key.starts_with(BY_INDEX.as_bytes()))
            .count()
    };
    let before = checkpoints(&node);
    node.step(Step::Fragment);
    for _ in 0..3 * EVERY.entries {
        node.step(Step::Renew);
    }
    assert_eq!(checkpoints(&node), before, "a group is open");
    node.step(Step::Fragment);
    node.step(Step::Fragment);
    assert!(checkpoints(&node) > before, "the group is whole");
}

#[test]
fn a_read_recreates_missing_checkpoints() {
    let node = node_with_checkpoints();
    let all = node.metadata.all();
    damage_metadata(&node.metadata, &[KeyDamage::Lost]);
    assert_eq!(node.metadata.all(), []);
    let read = node.read_index_from(&node.pages(&node.machine), Seek::Log(40));
    assert_eq!(read, all_entries(&node.reference.index, Seek::Log(40)));
    let again = node.metadata.all();
    assert!(!again.is_empty());
    assert!(again.iter().all(|kv| all.contains(kv)), "another one was made");
}

#[test]
fn h08_a_checkpoint_of_another_log_is_not_believed() {
    let mut other = TestNode::new();
    other.step(Step::Term);
    for n in 1..50 {
        other.step(Step::Transactions(n));
    }
    // This log has the same cluster and indexes as `other`, but its entries come from another leader.
    let node = node_with_checkpoints();
    for (key, value) in other.metadata.all() {
        node.metadata.put(&key, &value).unwrap();
    }
    let machine = node.replayed(node.restarted(node.last()));
    assert_eq!(machine.state().admission, node.reference.admission);
}

#[test]
fn h08_a_checkpoint_beyond_what_is_committed_is_not_believed() {
    let node = node_with_checkpoints();
    for committed in 0..node.reference.next_index() {
        let state = node.restarted(log_id(1, committed));
        assert!(
            state.next_index() <= committed + 1,
            "{committed} is committed, {:?} applied",
            state.applied
        );
    }
    assert_eq!(Checkpoint::newest(&node.storage, None, CLUSTER), None);
}

#[test]
fn version_6_appends_the_region_record() {
    let node = node_with_checkpoints();
    let mut checkpoint = Checkpoint::newest(&node.storage, Some(node.last()), CLUSTER).unwrap();
    let (unpaired, region) = (checkpoint.encode(), &mut checkpoint.region);
    (region.revision, region.role, region.rank) = (7, redoubt_types::RegionRole::Mirror, 2);
    (region.partner, region.rejoins, region.stream_index) = (Some(ClusterId::new([0x11; 16])), 1, 9);
    (region.copied_settings, region.copied_slots) = (Some(4), 5);
    let record: [&[u8]; 3] = [
        b"\xb2\x01\x30\x08\x07\x10\x03\x18\x02\x22\x20",
        &[b'1'; 32],
        b"\x28\x01\x30\x09\x38\x04\x60\x05",
    ];
    let mut bytes = [&[6], &unpaired[1..unpaired.len() - 4], &record.concat()].concat();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    assert_eq!(checkpoint.encode(), bytes);
    assert_eq!(Checkpoint::decode(&bytes), Some(checkpoint));
}

#[test]
fn a_checkpoint_of_another_cluster_or_version_is_not_believed() {
    let node = node_with_checkpoints();
    let cluster = ClusterId::new([9; 16]);
    assert_eq!(
        Checkpoint::newest(&node.storage, Some(node.last()), cluster),
        None
    );
    for (key, mut value) in node.metadata.all() {
        if let Some(bytes) = value.len().checked_sub(4) {
            value[0] = VERSION + 1;
            let crc = crc32fast::hash(&value[..bytes]);
            value[bytes..].copy_from_slice(&crc.to_le_bytes());
        }
        node.metadata.put(&key, &value).unwrap();
    }
    assert_eq!(
        Checkpoint::newest(&node.storage, Some(node.last()), CLUSTER),
        None
    );
}

#[cfg(feature = "planted-bugs")]
#[test]
fn each_planted_bug_of_the_checkpoints_is_caught() {
    for (test, bug) in [
        (
            "h08_a_checkpoint_of_another_log_is_not_believed",
            "h08_checkpoint_of_any_log",
        ),
        (
            "h08_a_checkpoint_beyond_what_is_committed_is_not_believed",
            "h08_checkpoint_beyond_committed",
        ),
        (
            "no_checkpoint_is_made_inside_a_transaction",
            "h03_checkpoint_inside_a_group",
        ),
    ] {
        redoubt_env::planted::assert_catches(&format!("raft::checkpoint::tests::{test}"), bug);
    }
}
