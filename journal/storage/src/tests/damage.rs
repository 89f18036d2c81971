//! Tests a node whose files are damaged: a bit is flipped, or a file is shortened or removed. No wrong data may ever be read. The node must
//! either repair itself from its peers, or refuse to continue as the same voter.

use super::repair::{patched_node, try_heal};
use super::*;
use redoubt_env::sim_files::{Call, Fault};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of starts that a node needs to repair itself.
const STARTS_MAX: usize = 9;
/// The number of random cases.
const CASES: u64 = 10_000;

/// A kind of damage to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Damage {
    BitFlipped,
    CutShort,
    Gone,
}

/// The result of the damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// Detected, and repaired with another node's records.
    Repaired,
    /// Detected, and restored from the node's own data.
    RestoredLocally,
    /// Detected, and the node refuses to be a voter.
    Refused,
    /// The damage hit only unused bytes.
    NothingLost,
}

struct Random(u64);

impl Random {
    /// SplitMix64.
    fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % n
    }
}

const VOTE: Vote = vote_for(7, 3, true);

/// Files and their contents.
type Contents = Vec<(PathBuf, Vec<u8>)>;

/// Returns the files, metadata and log of an idle node whose history includes a repair.
fn template() -> (Contents, Vec<KeyValue>, Vec<LogRecord>) {
    let (node, _) = patched_node();
    let storage = node.start();
    fill(&storage, 3, 32, 45, 900);
    let first = storage.merge(&mut |_| true);
    assert!(matches!(first, Merging::Done { files: 3, .. }), "{first:?}");
    fill(&storage, 3, 45, 54, 900);
    let voted = Completion::default();
    storage.save_vote(VOTE, voted.callback());
    assert!(voted.is_ok());
    storage.idle();
    let log = read_all(&storage).unwrap();
    drop(storage);
    (contents(&node), node.metadata.all(), log)
}

/// Returns all files except the lock.
pub(super) fn contents(node: &Node) -> Contents {
    let paths = node.files.paths().into_iter().filter(|p| !p.ends_with("LOCK"));
    paths.map(|p| (p.clone(), node.bytes(&p))).collect()
}

fn harm(node: &Node, path: &Path, random: &mut Random) -> Damage {
    let mut bytes = node.bytes(path);
    match random.below(20) {
        0..=11 => {
            let at = random.below(bytes.len() as u64);
            node.files.flip_bit(path, at, random.below(8) as u8);
            Damage::BitFlipped
        }
        12..=18 => {
            bytes.truncate(random.below(bytes.len() as u64) as usize);
            node.files.put(path, &bytes);
            Damage::CutShort
        }
        _ => {
            node.files.lose(path);
            Damage::Gone
        }
    }
}

/// Asserts that every readable record is the one that was written.
fn assert_reads_are_correct(storage: &Storage, log: &[LogRecord]) {
    for want in log {
        let index = want.id.index;
        match ready(storage.read(index, index + 1, u64::MAX)) {
            Ok(read) => assert!(read == [want.clone()], "record {index} is another one"),
            // `Damaged` means that the caller should read the record from a peer. The same remedy works for the records of a missing file,
            // so the storage also reports those records as `Damaged`.
            Err(ReadError::Damaged { .. }) => {}
            Err(e) => panic!("{e}"),
        }
    }
}

/// Whether a full read-only check finds damage.
fn is_damage_found(node: &Node) -> bool {
    match Salvage::open(&node.env(), Path::new(DIR), &MapMetadata::default(), &mut |_| {}) {
        Ok(s) => !(s.gaps().is_empty() && s.spoilt_copies().is_empty() && s.spoilt_headers().is_empty()),
        Err(_) => true,
    }
}

/// Opens and scrubs the node until it is intact, at most `starts_max` times. Takes the records that the node has lost from `log`, which
/// plays the role of a peer.
pub(super) fn open_after_repairs(
    node: &Node,
    log: &[LogRecord],
    starts_max: usize,
) -> Result<(Storage, Recovered, usize), OpenError> {
    let mut closed_gaps = 0;
    for _ in 0..starts_max {
        match node.open() {
            Ok((storage, recovered)) => {
                // At startup, the node trusts the summaries of sealed editlogs. So only a scrub finds corruption in those editlogs.
                if storage.check(&mut |_| true).rot.is_empty() {
                    return Ok((storage, recovered, closed_gaps));
                }
            }
            Err(OpenError::Rot { .. }) => closed_gaps += try_heal(node, log)?,
            Err(e) => return Err(e),
        }
    }
    panic!("it does not heal");
}

#[test]
fn any_bit_and_any_cut_of_any_file_is_found_and_repaired() {
    let (files, metadata, log) = template();
    for name in [
        "identity",
        "vote",
        "end",
        "editlog-0000000001-0000000003",
        "contents-0000000001-0000000003",
        "editlog-0000000004",
        "patch-0000000001",
    ] {
        assert!(files.iter().any(|(p, _)| p.ends_with(name)), "there is no {name}");
    }
    let mut random = Random(1);
    let mut table: BTreeMap<(String, Damage), BTreeMap<Outcome, u64>> = BTreeMap::new();
    for case in 0..CASES {
        let node = Node::new(case);
        for (path, bytes) in &files {
            node.files.put(path, bytes);
        }
        if random.below(2) == 0 {
            metadata
                .iter()
                .for_each(|(k, v)| node.metadata.put(k, v).unwrap());
        }
        let (path, _) = &files[random.below(files.len() as u64) as usize];
        // In half of the cases, the node is running when the file is damaged. Its cache then holds only a few records.
        let running = (random.below(2) == 0).then(|| node.start());
        let harm = harm(&node, path, &mut random);
        if let Some(storage) = running {
            assert_reads_are_correct(&storage, &log);
            drop(storage);
            node.files.kill();
        }
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let case_name = format!("case {case}: {name}, {harm:?}");
        let is_damage_found = is_damage_found(&node);
        let outcome = match open_after_repairs(&node, &log, STARTS_MAX) {
            Ok((storage, recovered, closed_gaps)) => {
                assert!(read_all(&storage).unwrap() == log, "{case_name}: another log");
                assert_eq!(recovered.vote, Some(VOTE), "{case_name}");
                assert_eq!(recovered.committed, None, "{case_name}");
                fill(&storage, 4, 54, 59, 900);
                let more = read_all(&storage).unwrap();
                assert!(more.starts_with(&log) && more.len() == 59, "{case_name}");
                storage.idle();
                drop(storage);
                let storage = node.start();
                assert!(
                    read_all(&storage).unwrap() == more,
                    "{case_name}: another log later"
                );
                match closed_gaps {
                    0 if is_damage_found => Outcome::RestoredLocally,
                    0 => Outcome::NothingLost,
                    _ => Outcome::Repaired,
                }
            }
            Err(e) => {
                // The files `vote` and `identity` each store their value twice, and one copy can be restored from the other. If both copies
                // are lost, the node does not know its vote or its identity.
                let is_vote_or_identity = name == "vote" || name == "identity";
                assert!(
                    is_vote_or_identity && harm != Damage::BitFlipped,
                    "{case_name}: {e}"
                );
                assert!(
                    matches!(e, OpenError::Slots { .. } | OpenError::Missing { .. }),
                    "{case_name}: {e}"
                );
                Outcome::Refused
            }
        };
        let kind = match editlog::range_of(&name) {
            Some(_) if name.starts_with("editlog") => "merged editlog".to_owned(),
            _ => name.split('-').next().unwrap().to_owned(),
        };
        *table.entry((kind, harm)).or_default().entry(outcome).or_default() += 1;
    }
    println!("{CASES} damages, none of them read:");
    for ((kind, harm), outcomes) in &table {
        println!("  {kind}, {harm:?}: {outcomes:?}");
    }
    // Damage is harmless only if it hits unused bytes. These are the zeros after the records, and the zeros that pad a record to a multiple
    // of eight bytes. A file that stores its value twice has no unused bytes, because its checksums cover the whole file.
    let lost_nothing = table
        .iter()
        .filter(|(_, o)| o.contains_key(&Outcome::NothingLost));
    assert!(lost_nothing.clone().all(|((kind, harm), _)| match kind.as_str() {
        "editlog" | "merged editlog" => *harm != Damage::Gone,
        // This is an obsolete editlog that waits to be recycled.
        "used" => true,
        kind => kind == "patch" && *harm == Damage::BitFlipped,
    }));
    let repaired = |kind: &str, harm| {
        let outcomes = table.get(&(kind.to_owned(), harm));
        outcomes.map_or(0, |o| *o.get(&Outcome::Repaired).unwrap_or(&0))
    };
    for (kind, harm) in [
        ("editlog", Damage::BitFlipped),
        ("editlog", Damage::CutShort),
        ("editlog", Damage::Gone),
        ("merged editlog", Damage::BitFlipped),
        ("merged editlog", Damage::CutShort),
        ("merged editlog", Damage::Gone),
        ("patch", Damage::BitFlipped),
    ] {
        assert!(
            repaired(kind, harm) > 0,
            "{kind} was never repaired after {harm:?}"
        );
    }
}

/// Writes a log, saves the file `end`, and then appends `count` records that `end` does not cover.
fn write_past_end_file(node: &Node, count: u64) -> Vec<LogRecord> {
    let storage = node.start();
    fill(&storage, 1, 0, 5, 100);
    storage.idle();
    let end_file = Path::new(DIR).join(log_end::END);
    let end_file_bytes = node.bytes(&end_file);
    fill(&storage, 1, 5, 5 + count, 100);
    let log = read_all(&storage).unwrap();
    drop(storage);
    assert_eq!(
        node.bytes(&end_file),
        end_file_bytes,
        "it says nothing of the rest"
    );
    log
}

#[test]
fn an_editlog_shortened_below_an_old_end_file_is_fully_repaired() {
    let length = {
        let node = Node::new(1);
        write_past_end_file(&node, 40);
        node.bytes(&node.editlog(1)).len()
    };
    let mut repaired = 0;
    for cut in (0..length).step_by(11) {
        let node = Node::new(1);
        let log = write_past_end_file(&node, 40);
        let path = node.editlog(1);
        let whole = node.bytes(&path);
        node.files.put(&path, &whole[..cut]);
        let Ok((storage, recovered, closed_gaps)) = open_after_repairs(&node, &log, STARTS_MAX) else {
            panic!("cut at {cut}");
        };
        let read = read_all(&storage).unwrap();
        if closed_gaps > 0 {
            repaired += 1;
            assert!(
                read == log,
                "cut at {cut}: {} of {} are there",
                read.len(),
                log.len()
            );
        } else {
            // Nothing on disk reveals a loss after the position in the file `end`. See "What remains" in
            // docs/internals/disk-format.md.
            assert!(read.len() >= 5 && log.starts_with(&read), "cut at {cut}");
            assert!(recovered.last.is_some());
        }
    }
    assert!(repaired > 300, "{repaired} were repaired");
}

#[test]
fn the_end_file_is_updated_while_the_log_is_busy() {
    let mut node = Node::new(1);
    node.options.execution = Execution::Threads;
    node.options.idle_after = Duration::from_millis(1);
    let storage = node.start();
    let end_file = Path::new(DIR).join(log_end::END);
    let (mut updates, mut last) = (0, node.bytes(&end_file));
    let env = Env::real();
    let (began, (_pauses, pause)) = (env.now(), std::sync::mpsc::channel::<()>());
    // Append as regularly as lease renewals do, so that the log is never idle for a second.
    for n in 0.. {
        wait_for(|done| storage.append(vec![record(1, n, "renewed")], done)).unwrap();
        let _ = pause.recv_timeout(Duration::from_millis(100));
        let now = node.bytes(&end_file);
        updates += u32::from(now != last);
        last = now;
        if updates == 2 {
            break;
        }
        assert!(env.now().since(began) < Duration::from_secs(60), "{updates}");
    }
}

#[test]
fn an_unreadable_page_counts_as_damaged() {
    let (files, _, log) = template();
    let fresh = || {
        let node = Node::new(1);
        files.iter().for_each(|(path, bytes)| node.files.put(path, bytes));
        node
    };
    let node = fresh();
    let before = node.files.calls(Call::Read);
    node.open().unwrap();
    let reads = node.files.calls(Call::Read) - before;
    let numbers = files
        .iter()
        .filter_map(|(p, _)| editlog::number_of(p.file_name()?.to_str()?));
    let last = numbers.max().unwrap();
    let mut opened = 0;
    for nth in 1..=reads {
        let node = fresh();
        node.files.fail_nth(Call::Read, nth, Fault::Io);
        match node.open() {
            Ok((storage, _)) => {
                opened += 1;
                assert!(read_all(&storage).unwrap() == log, "read {nth}");
            }
            Err(OpenError::Rot { .. }) => {
                let (storage, ..) = open_after_repairs(&node, &log, STARTS_MAX).unwrap();
                assert!(read_all(&storage).unwrap() == log, "read {nth}");
            }
            Err(OpenError::Io { path, .. }) => {
                let name = path.file_name().unwrap().to_string_lossy().into_owned();
                assert_eq!(name, format!("editlog-{last:010}"), "read {nth}");
            }
            Err(e) => panic!("read {nth}: {e}"),
        }
    }
    assert!(opened > 4, "{opened} of {reads}");
}
