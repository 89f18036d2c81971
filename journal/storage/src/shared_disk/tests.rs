//! Tests the rules for closing and reopening shared files. Also tests that the journals on one disk stay separate.

use super::*;
use redoubt_env::files::{File, Mode, read_small};
use redoubt_env::sim_files::{Call, Fault, SimFiles};
use std::io::{ErrorKind, IoSlice};

fn shared(env: &Env, dir: &Path, close_every: Duration) -> SharedFiles {
    SharedFiles::new(env, lock_dir(&**env.files(), dir).unwrap(), close_every).unwrap()
}

/// Simulates two idle periods. Returns how many files stay open.
fn close_idle_files(files: &SharedFiles) -> usize {
    files.handles.close_unused();
    files.handles.close_unused()
}

fn write(file: &dyn File, text: &str) -> io::Result<()> {
    file.write_at(&[IoSlice::new(text.as_bytes())], 0)
}

fn create(files: &SharedFiles, path: &Path, text: &str) -> Arc<dyn File> {
    let file = files.open(path, Mode::CreateNew).unwrap();
    write(&*file, text).and_then(|()| file.sync_data()).unwrap();
    file
}

#[test]
fn a_file_closes_only_when_all_its_writes_are_synced() {
    let sim = SimFiles::new(1);
    let files = shared(
        &Env::real().with_files(Arc::new(sim.clone())),
        Path::new("/j"),
        Duration::MAX,
    );
    let file = create(&files, Path::new("/j/a"), "1");
    assert_eq!(files.handles.close_unused(), 1, "it was just used");
    assert_eq!(close_idle_files(&files), 0);
    write(&*file, "2").unwrap();
    assert_eq!(close_idle_files(&files), 1);
    sim.fail_nth(Call::Sync, 1, Fault::Io);
    file.sync_data().unwrap_err();
    file.sync_data().unwrap();
    assert_eq!(close_idle_files(&files), 1, "a second sync proves nothing");
}

#[test]
fn a_closed_handle_keeps_its_file_through_renames_and_removals() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let files = shared(&Env::real(), dir.path(), Duration::MAX);
    files.create_dir(&at("d")).unwrap();
    let [moved, replaced, removed, sibling] =
        ["d/a", "d/b", "d/c", "d.1"].map(|name| create(&files, &at(name), "old"));
    assert_eq!(close_idle_files(&files), 0);
    files.rename(&at("d/a"), &at("d/b")).unwrap();
    files.remove(&at("d/c")).unwrap();
    create(&files, &at("d/c"), "new");
    files.rename(&at("d"), &at("e")).unwrap();
    assert_eq!(close_idle_files(&files), 0);
    for (file, text) in [
        (&moved, "mov"),
        (&replaced, "rep"),
        (&removed, "rem"),
        (&sibling, "bes"),
    ] {
        write(&**file, text).and_then(|()| file.sync_data()).unwrap();
    }
    let contents = ["e/b", "e/c", "d.1"].map(|name| read_small(&files, &at(name), 9).unwrap());
    assert_eq!(contents, [b"mov", b"new", b"bes"]);

    assert_eq!(close_idle_files(&files), 0);
    std::fs::remove_dir_all(at("e")).unwrap();
    assert_eq!(write(&*moved, "x").unwrap_err().kind(), ErrorKind::NotFound);
}

#[test]
fn an_unused_file_closes_again_after_each_use() {
    let (env, sim) = (Env::real(), SimFiles::new(1));
    let files = shared(
        &env.clone().with_files(Arc::new(sim.clone())),
        Path::new("/j"),
        Duration::from_millis(1),
    );
    let file = create(&files, Path::new("/j/a"), "1");
    let (began, opened) = (env.now(), sim.calls(Call::Open));
    while sim.calls(Call::Open) < opened + 3 {
        assert!(env.now().since(began) < Duration::from_secs(60), "it stays open");
        env.block(Duration::from_millis(20));
        assert_eq!(file.len().unwrap(), 1);
    }
}

#[test]
fn each_journal_has_its_own_lock_and_keys() {
    let (env, dir) = (Env::real(), tempfile::tempdir().unwrap());
    let disk = SharedDisk::open(&env, dir.path()).unwrap();
    assert!(matches!(
        SharedDisk::open(&env, dir.path()),
        Err(OpenError::Locked { .. })
    ));
    let lock = |name| disk.files().lock_dir(&dir.path().join(name));
    let (a, _b) = (lock("a").unwrap(), lock("b").unwrap());
    assert_eq!(lock("a").err().unwrap().kind(), ErrorKind::WouldBlock);
    drop(a);
    lock("a").unwrap();

    let views = [1, 2, 3].map(|number| disk.metadata(number));
    assert_eq!(env.files().list(dir.path()).unwrap(), ["LOCK"]);
    for (value, view) in (1..).zip(&views) {
        view.put(b"", &[value])
            .and_then(|()| view.put(&[255; 20], &[value]))
            .unwrap();
    }
    disk.forget(2);
    let last = views
        .each_ref()
        .map(|view| view.last_between(b"", &[255; 30]).unwrap());
    assert_eq!(
        last,
        [
            Some((vec![255; 20], vec![1])),
            None,
            Some((vec![255; 20], vec![3]))
        ]
    );
    assert_eq!(views[2].get(b"").unwrap(), Some(vec![3]));
}
