//! Tests recoveries that are interrupted. The log must lose nothing, and the node must never become the only voter of the old cluster.
//! Running the recovery again must finish it.

use super::*;
use crate::admission::{Acquire, AppendEntry, Genesis};
use crate::storage::{Identity, Recovered};
use bytes::Bytes;
use redoubt_env::sim_files::{Fault, SimFiles};
use redoubt_types::{Chain, Epoch, HolderId, Offset, ReplId, payload_crc};
use std::time::Duration;

const DIR: &str = "/node";
const OLD: ClusterId = ClusterId::new([1; 16]);
const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
const TERM: u64 = 3;
/// The number of appends after the first three entries: the membership, `Genesis` and `Acquire`.
const APPENDS: u64 = 40;
const END: LogEnd = LogEnd {
    term: TERM,
    index: 2 + APPENDS,
};

fn options() -> Options {
    Options {
        editlog_bytes: 16 * 1024,
        cache_bytes: 512,
        zero_ahead_bytes: 6 * 1024,
        execution: Execution::Immediate,
        ..Options::default()
    }
}

fn three_members() -> Membership {
    let peer = |id: u64| Peer::new(&format!("n{id}"), &format!("h{id}:1"));
    let nodes = BTreeMap::from([1, 2, 3].map(|id| (id, peer(id))));
    Membership::new(vec![[1, 2, 3].into()], nodes).unwrap()
}

fn open(env: &Env) -> (Storage, Recovered) {
    let metadata = Arc::<MapMetadata>::default();
    Storage::open(env, Path::new(DIR), "n1", options(), metadata).unwrap()
}

/// Returns the disk of a killed node of a three-node cluster.
fn killed_node() -> (SimFiles, Env) {
    let files = SimFiles::new(1);
    let env = Env::real().with_files(Arc::new(files.clone()));
    let (storage, found) = open(&env);
    let identity = Identity {
        cluster: Some(ClusterMembershipSeed {
            cluster: OLD,
            replid: ReplId::from_random([9; 20]),
            members: Vec::new(),
        }),
        ..found.identity
    };
    run_storage_operation(|done| storage.save_identity(identity, done)).unwrap();
    let vote = Vote {
        term: TERM + 4,
        node: 2,
        committed: true,
    };
    run_storage_operation(|done| storage.save_vote(vote, done)).unwrap();
    let mut chain = Chain::default();
    let mut commands = vec![
        Command::Genesis(Genesis {
            cluster: OLD,
            replid: ReplId::from_random([9; 20]),
        }),
        Command::Acquire(Acquire {
            holder: HolderId::new(1).unwrap(),
            name: "cell".to_owned(),
            lease: Duration::from_secs(3),
            seen_renewals: 0,
            sent: WallTime::from_ms(1),
        }),
    ];
    for n in 0..APPENDS {
        commands.push(Command::Append(AppendEntry {
            epoch: Epoch::FIRST,
            replid: ReplId::from_random([9; 20]),
            start: Offset::new(n * SET.len() as u64),
            chain,
            payload_crc: payload_crc(SET),
            captured: WallTime::from_ms(1000 * n),
            payload: Bytes::from_static(SET),
        }));
        chain = chain.extend(SET);
    }
    let payloads = commands
        .iter()
        .map(|c| EntryPayload::Normal(EncodedCommand(c.encode())));
    for (index, payload) in std::iter::once(EntryPayload::Membership(three_members()))
        .chain(payloads)
        .enumerate()
    {
        let record = entry_to_disk(&Entry {
            log_id: log_id(TERM, index as u64),
            payload,
        });
        run_storage_operation(|done| storage.append(vec![record], done)).unwrap();
    }
    drop(storage);
    files.kill();
    (files, env)
}

fn inspect(env: &Env) -> Survivor {
    Survivor::of(env, Path::new(DIR), &mut |_| {}).unwrap()
}

fn recover(env: &Env, survivor: &Survivor) -> Result<ClusterId, SurvivorError> {
    let metadata = Arc::<MapMetadata>::default();
    survivor.rewrite_as_new_cluster(env, Path::new(DIR), "new:1", options(), metadata)
}

fn assert_journal(survivor: &Survivor) {
    let tail = Offset::new(APPENDS * SET.len() as u64);
    assert_eq!(
        (survivor.position.tail, survivor.position.groups),
        (tail, APPENDS)
    );
    assert!(survivor.damage.is_empty(), "{:?}", survivor.damage);
}

#[test]
fn inspection_reports_the_log_and_changes_nothing() {
    let (files, env) = killed_node();
    let all = |files: &SimFiles| -> Vec<_> {
        let paths = files.paths().into_iter().filter(|p| !p.ends_with("LOCK"));
        paths.map(|p| (files.contents(&p), p)).collect()
    };
    let before = all(&files);
    let survivor = inspect(&env);
    assert_eq!(before, all(&files));
    assert_eq!((survivor.cluster, survivor.end), (OLD, END));
    assert_journal(&survivor);
    assert_eq!(survivor.captured, Some(WallTime::from_ms(1000 * (APPENDS - 1))));
    assert_eq!((survivor.pace.groups, survivor.pace.seconds), (APPENDS, APPENDS));
    assert_eq!(survivor.members.len(), 3);
    assert!(!survivor.is_alone() && survivor.lacks_base.is_none());
}

#[test]
fn a_node_in_use_or_used_since_is_left_alone() {
    let (_, env) = killed_node();
    let survivor = inspect(&env);
    let (storage, _) = open(&env);
    let locked = recover(&env, &survivor);
    assert!(
        matches!(locked, Err(SurvivorError::Open(OpenError::Locked { .. }))),
        "{locked:?}"
    );
    let record = entry_to_disk(&Entry {
        log_id: log_id(TERM, END.index + 1),
        payload: EntryPayload::Blank,
    });
    run_storage_operation(|done| storage.append(vec![record], done)).unwrap();
    run_storage_operation(|done| storage.close(done)).unwrap();
    let changed = recover(&env, &survivor);
    assert!(matches!(changed, Err(SurvivorError::Changed)), "{changed:?}");
    assert_eq!(inspect(&env).cluster, OLD);
}

#[test]
fn h26_a_recovered_journal_has_no_writer() {
    let (_, env) = killed_node();
    let has_writer = || release_of_last_writer(&read_admission(&env, Path::new(DIR)).unwrap()).is_some();
    assert!(has_writer());
    recover(&env, &inspect(&env)).unwrap();
    assert!(!has_writer());
    assert_eq!(inspect(&env).end.index, END.index + 2);
}

#[test]
fn a_recovery_interrupted_at_any_call_finishes_when_repeated() {
    let calls = {
        let (files, env) = killed_node();
        let survivor = inspect(&env);
        let before = files.all_calls();
        recover(&env, &survivor).unwrap();
        files.all_calls() - before
    };
    let (mut half_done, mut interruptions) = (0, 0);
    for nth in 1..=calls {
        for cuts_power in [false, true] {
            let (files, env) = killed_node();
            let survivor = inspect(&env);
            files.fail_nth_of_all(nth, Fault::Io);
            let result = recover(&env, &survivor);
            interruptions += u32::from(result.is_err());
            match cuts_power {
                true => files.power_cut(nth),
                false => files.kill(),
            }
            let now = inspect(&env);
            assert_journal(&now);
            assert!(now.end >= END, "call {nth}: {:?}", now.end);
            assert!(
                !now.is_alone() || now.cluster != OLD,
                "call {nth}: alone in the old cluster"
            );
            half_done += u32::from(!now.is_alone() && now.cluster != OLD);
            if !now.is_alone() {
                assert_eq!(furthest(&[now.clone(), survivor.clone()]), Ok(0), "call {nth}");
            }
            if result.is_ok() {
                assert!(now.is_alone(), "call {nth}");
                continue;
            }
            if !now.is_alone() {
                recover(&env, &now).unwrap();
            }
            let done = inspect(&env);
            assert_journal(&done);
            assert!(done.is_alone() && done.cluster != OLD);
            assert_eq!(done.address(), Some("new:1"));
            assert!(done.end.term > TERM_GAP && done.end.index == END.index + 2);
            assert!(
                release_of_last_writer(&read_admission(&env, Path::new(DIR)).unwrap()).is_none(),
                "call {nth}"
            );
        }
    }
    assert!(
        interruptions > 20 && half_done > 2,
        "{interruptions} cuts, {half_done} of them between the steps"
    );
}
