//! Tests the guarantees of the base directory on the simulated disk.

use super::*;
use redoubt_env::sim_files::{Fault, SimFiles};
use redoubt_types::{BaseChecksum, Chain, Db, ReplId, WallTime};

const DATA: &str = "/node";

/// The manifest of `bytes` at an offset.
pub(crate) fn base_of(at: u64, bytes: &[u8]) -> Base {
    Base {
        name: BaseName {
            at: Offset::new(at),
            checksum: BaseChecksum::default().extend(bytes).get(),
        },
        replid: ReplId::from_random([1; 20]),
        chain: Chain::from_u64(3),
        groups: 4,
        db: Db::new(2),
        captured: WallTime::from_ms(5),
        bytes: bytes.len() as u64,
        rdb_version: 11,
        server: "redis 7.2.4".into(),
        keys: 6,
        digest: 7,
    }
}

fn open(files: &SimFiles) -> io::Result<BaseDirectory> {
    BaseDirectory::open(Arc::new(files.clone()), Path::new(DATA))
}

/// Returns an RDB whose chunks all differ, and whose last chunk is short.
fn rdb(seed: u8) -> Vec<u8> {
    (0..2 * BASE_CHUNK_BYTES + 777)
        .map(|i| (i / 1000) as u8 ^ seed)
        .collect()
}

/// Stores `bytes` as `base`, in pieces that don't align with chunks.
fn put(directory: &mut BaseDirectory, base: &Base, bytes: &[u8]) -> Result<(), PutError> {
    let Some(mut part) = directory.begin(base)? else {
        return Ok(());
    };
    let received_bytes = part.received_bytes() as usize;
    for piece in bytes[received_bytes..].chunks(100_000) {
        part.write(piece)?;
    }
    assert!(part.is_whole());
    directory.finish(part)
}

fn read_all(directory: &mut BaseDirectory, base: &Base) -> Result<Vec<u8>, ReadBaseError> {
    let mut all = Vec::new();
    loop {
        let chunk = directory.read(base.name, all.len() as u64)?;
        if chunk.is_empty() {
            return Ok(all);
        }
        all.extend_from_slice(&chunk);
    }
}

#[test]
fn a_stored_base_survives_a_power_cut() {
    let files = SimFiles::new(1);
    let (bytes, mut directory) = (rdb(1), open(&files).unwrap());
    let base = base_of(9, &bytes);
    put(&mut directory, &base, &bytes).unwrap();
    assert_eq!(directory.held(), std::slice::from_ref(&base));
    drop(directory);
    files.power_cut(5);
    let mut directory = open(&files).unwrap();
    assert_eq!(directory.held(), std::slice::from_ref(&base));
    assert_eq!(read_all(&mut directory, &base).unwrap(), bytes);
    let tail = directory.read(base.name, base.bytes - 3).unwrap();
    assert_eq!(&tail[..], &bytes[bytes.len() - 3..]);
    assert_eq!(directory.bytes(), base.bytes);
}

#[test]
fn catches_a_base_that_is_not_verified() {
    redoubt_env::planted::assert_catches(
        "a_base_with_a_wrong_checksum_is_never_held",
        "h19_unverified_base",
    );
}

#[test]
fn a_base_with_a_wrong_checksum_is_never_held() {
    let files = SimFiles::new(2);
    let mut directory = open(&files).unwrap();
    let mut bytes = rdb(1);
    let base = base_of(9, &bytes);
    bytes[5] ^= 1;
    let error = put(&mut directory, &base, &bytes).unwrap_err();
    assert!(matches!(error, PutError::Bad { .. }), "{error}");
    assert_eq!(directory.held(), []);
    bytes[5] ^= 1;
    put(&mut directory, &base, &bytes).unwrap();
    assert_eq!(read_all(&mut directory, &base).unwrap(), bytes);
    let longer = [&bytes[..], b"x"].concat();
    let other = base_of(10, &bytes);
    let mut part = directory.begin(&other).unwrap().unwrap();
    let error = part.write(&longer).unwrap_err();
    assert!(error.to_string().contains("more than"), "{error}");
}

#[test]
fn an_interrupted_transfer_resumes() {
    let files = SimFiles::new(3);
    let bytes = rdb(2);
    let base = base_of(9, &bytes);
    let mut directory = open(&files).unwrap();
    let mut part = directory.begin(&base).unwrap().unwrap();
    part.write(&bytes[..BASE_CHUNK_BYTES + 5]).unwrap();
    assert!(
        matches!(directory.begin(&base), Err(PutError::Busy(_))),
        "one at a time"
    );
    drop(part);
    drop(directory);
    files.kill();
    let mut directory = open(&files).unwrap();
    assert_eq!(directory.held(), []);
    let part = directory.begin(&base).unwrap().unwrap();
    assert_eq!(part.received_bytes(), BASE_CHUNK_BYTES as u64);
    drop(part);
    put(&mut directory, &base, &bytes).unwrap();
    assert_eq!(read_all(&mut directory, &base).unwrap(), bytes);
    assert!(directory.begin(&base).unwrap().is_none(), "it is held");
}

#[test]
fn only_intact_chunks_are_served() {
    let files = SimFiles::new(4);
    let bytes = rdb(3);
    let base = base_of(9, &bytes);
    let mut directory = open(&files).unwrap();
    put(&mut directory, &base, &bytes).unwrap();
    files.flip_bit(&directory.path(base.name, "rdb"), BASE_CHUNK_BYTES as u64 + 9, 3);
    assert_eq!(directory.read(base.name, 0).unwrap().len(), BASE_CHUNK_BYTES);
    let error = directory.read(base.name, BASE_CHUNK_BYTES as u64).unwrap_err();
    assert!(matches!(error, ReadBaseError::Damaged { .. }), "{error}");
    assert!(directory.read(base.name, 2 * BASE_CHUNK_BYTES as u64).is_ok());

    let damaged = BASE_CHUNK_BYTES..2 * BASE_CHUNK_BYTES;
    assert_eq!(directory.damage(), [(base.name, damaged.start as u64)]);
    for other in [&bytes[..BASE_CHUNK_BYTES], &bytes[damaged.start..damaged.end - 1]] {
        let mended = directory.repair_chunk(base.name, damaged.start as u64, other);
        assert!(matches!(mended, Err(PutError::Bad { .. })), "{mended:?}");
    }
    directory
        .repair_chunk(base.name, damaged.start as u64, &bytes[damaged])
        .unwrap();
    assert_eq!(directory.damage(), []);
    assert_eq!(read_all(&mut directory, &base).unwrap(), bytes);
}

#[test]
fn a_damaged_manifest_or_a_lost_rdb_leaves_nothing_held_and_is_fetched_again() {
    for extension in ["sums", "rdb"] {
        let files = SimFiles::new(5);
        let bytes = rdb(4);
        let base = base_of(9, &bytes);
        let mut directory = open(&files).unwrap();
        put(&mut directory, &base, &bytes).unwrap();
        let path = directory.path(base.name, extension);
        drop(directory);
        match extension {
            "sums" => files.flip_bit(&path, 30, 1),
            _ => files.lose(&path),
        }
        let mut directory = open(&files).unwrap();
        assert_eq!(directory.held(), [], "{extension}");
        put(&mut directory, &base, &bytes).unwrap();
        assert_eq!(read_all(&mut directory, &base).unwrap(), bytes, "{extension}");
    }
}

#[test]
fn retain_removes_complete_and_incomplete_bases() {
    let files = SimFiles::new(6);
    let mut directory = open(&files).unwrap();
    let all: Vec<_> = (1..5).map(|at| base_of(at, &rdb(at as u8))).collect();
    for base in &all[..2] {
        put(&mut directory, base, &rdb(base.at().get() as u8)).unwrap();
    }
    for base in &all[2..] {
        drop(directory.begin(base).unwrap());
    }
    let kept = all[1].name;
    let mut removed = directory.retain(|name| name == kept).unwrap();
    removed.sort();
    assert_eq!(removed, [all[0].name, all[2].name, all[3].name]);
    assert_eq!(directory.held(), [all[1].clone()]);
    assert_eq!(files.paths().len(), 2, "{:?}", files.paths());
}

#[test]
fn only_the_newest_incomplete_bases_are_kept() {
    let files = SimFiles::new(7);
    let mut directory = open(&files).unwrap();
    for at in 1..6 {
        drop(directory.begin(&base_of(at, &rdb(at as u8))).unwrap());
    }
    assert_eq!(files.paths().len(), PARTIAL_BASES_MAX, "{:?}", files.paths());
}

#[test]
fn h04_a_base_that_does_not_fit_takes_no_space() {
    let files = SimFiles::new(9);
    let mut directory = open(&files).unwrap();
    let (bytes, size) = (rdb(1), rdb(1).len() as u64);
    let base = base_of(9, &bytes);
    files.set_capacity(Some(size - 4096));
    let free = files.free_space();
    assert!(matches!(directory.begin(&base), Err(PutError::NoRoom(_))));
    assert_eq!(files.free_space(), free);
    assert_eq!(directory.remove_abandoned(0, false).unwrap().refused, size);
    // Other writers fill the disk during the transfer, but can't take the allocated space.
    files.set_capacity(Some(size + 12 * 4096));
    let mut part = directory.begin(&base).unwrap().unwrap();
    files.set_capacity(Some(files.used_space()));
    part.write(&bytes).unwrap();
    // The `sums` file doesn't fit, so the base is removed.
    assert!(matches!(directory.finish(part), Err(PutError::NoRoom(_))));
    assert_eq!(files.paths(), [] as [PathBuf; 0]);
    files.set_capacity(Some(size + 12 * 4096));
    directory.remove_abandoned(20 * 4096, false).unwrap();
    assert!(
        matches!(directory.begin(&base), Err(PutError::NoRoom(_))),
        "so much is to be left"
    );
    directory.remove_abandoned(0, false).unwrap();
    put(&mut directory, &base, &bytes).unwrap();
    assert_eq!(directory.remove_abandoned(0, false).unwrap().refused, 0);
    assert_eq!(read_all(&mut directory, &base).unwrap(), bytes);
}

#[test]
fn h04_abandoned_transfers_are_removed_sooner_if_the_log_lacks_space() {
    for (log_lacks_space, calls_max) in [(true, 2), (false, ABANDONED_AFTER_CALLS + 1)] {
        let files = SimFiles::new(10);
        let bytes = rdb(1);
        let mut directory = open(&files).unwrap();
        put(&mut directory, &base_of(1, &bytes), &bytes).unwrap();
        let mut part = directory.begin(&base_of(9, &bytes)).unwrap().unwrap();
        part.write(&bytes[..BASE_CHUNK_BYTES]).unwrap();
        for _ in 0..=ABANDONED_AFTER_CALLS + 1 {
            directory.remove_abandoned(0, log_lacks_space).unwrap();
        }
        assert_eq!(files.paths().len(), 3, "it is on its way");
        drop(part);
        for times in 1..=calls_max {
            assert_eq!(files.paths().len(), 3, "{times}");
            directory.remove_abandoned(0, log_lacks_space).unwrap();
        }
        assert_eq!(files.paths().len(), 2);
        assert_eq!(directory.held().len(), 1, "what is held stays");
    }
}

/// Runs a typical sequence. It stores one base, and then a second base whose transfer is interrupted by a restart. Then it removes the
/// first base.
fn run_lifecycle(files: &SimFiles) -> Result<(), PutError> {
    let (first, second) = (rdb(1), rdb(2));
    let (one, two) = (base_of(1, &first), base_of(2, &second));
    let io = |source| PutError::Io {
        name: one.name,
        source,
    };
    let mut directory = open(files).map_err(io)?;
    put(&mut directory, &one, &first)?;
    if let Some(mut part) = directory.begin(&two)?
        && part.received_bytes() == 0
    {
        part.write(&second[..BASE_CHUNK_BYTES])?;
    }
    let mut directory = open(files).map_err(io)?;
    put(&mut directory, &two, &second)?;
    directory.retain(|name| name == two.name).map_err(io)?;
    Ok(())
}

#[test]
fn h19_no_failed_call_leaves_a_partial_base_held() {
    let whole = SimFiles::new(8);
    run_lifecycle(&whole).unwrap();
    let (first, second) = (rdb(1), rdb(2));
    let bytes_of = |base: &Base| if base.at().get() == 1 { &first } else { &second };
    for nth in 1..=whole.all_calls() {
        for (fault, cut) in [(Fault::Io, false), (Fault::Io, true), (Fault::NoSpace, true)] {
            let files = SimFiles::new(8);
            files.fail_nth_of_all(nth, fault);
            let result = run_lifecycle(&files);
            let failed = files.failed_calls();
            // Some calls are only hints to the kernel, so `result` can be `Ok` although such a call failed. Every other failure is
            // reported.
            if cut {
                files.power_cut(nth);
            }
            let mut directory = open(&files).unwrap_or_else(|e| panic!("call {nth} {failed:?}: {e}"));
            for base in directory.held() {
                assert_eq!(
                    read_all(&mut directory, &base).unwrap(),
                    *bytes_of(&base),
                    "call {nth} {failed:?}"
                );
            }
            if result.is_ok() {
                assert_eq!(directory.held(), [base_of(2, &second)], "call {nth} {failed:?}");
            }
            drop(directory);
            // Three attempts are enough. Each of the two bases can make one attempt fail, because its unsynced data was damaged.
            let mut attempts = (0..3).map(|_| run_lifecycle(&files));
            let again = attempts.find(|r| !matches!(r, Err(PutError::Again(_))));
            let again = again.expect("it comes to an end");
            again.unwrap_or_else(|e| panic!("call {nth} {failed:?}, then again: {e}"));
            assert_eq!(files.paths().len(), 2, "litter: {:?}", files.paths());
        }
    }
}
