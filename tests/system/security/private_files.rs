//! Tests that other users of a host can't read any file that the programs write, regardless of the umask that the programs inherit.

use redoubt_tests::{Cell, NodeSet, Program, connect, eventually, exec, free_address};
use rustix::fs::Mode;
use std::future::ready;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Returns `path` and everything below it. Running programs may remove a file meanwhile.
fn list_tree(path: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let below = entries.flat_map(|entry| list_tree(&entry.path()));
    below.chain([path.to_owned()]).collect()
}

#[tokio::test]
async fn editlogs_archives_and_exports_are_closed_to_other_users() {
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let nodes = NodeSet::start("--editlog-bytes 4MiB --reserve-bytes 8MiB").await;
    let [archive, rdb, aof] = ["archive", "export.rdb", "aof"].map(|name| nodes.dir().join(name));
    let text = |path: &Path| path.to_str().unwrap().to_owned();
    let flags = [
        format!("--endpoints={}", nodes.endpoints()),
        format!("--listen={}", free_address()),
        format!("--compact-dir={}", text(nodes.dir())),
        format!("--archive={}", text(&archive)),
        "--archive-every=1s".to_owned(),
    ];
    let log = nodes.dir().join("archiver.log");
    let _archiver = Program::start("redoubt-replay", &flags.each_ref().map(String::as_str), &log);
    let cell = Cell::start(&nodes, "default").await;
    cell.wait_until_serving().await;
    let mut client = connect(cell.port).await;
    exec(&mut client, ("SET", "k", "v")).await;
    nodes.run(&["export", "--to", "rdb", &text(&rdb)]).await;
    nodes.run(&["export", "--to", "aof", &text(&aof)]).await;
    eventually("an archived object", Duration::from_secs(30), || {
        let found = list_tree(&archive).into_iter().find(|path| path.is_file());
        ready(found.ok_or("there is none"))
    })
    .await;

    let roots = [nodes.data_dir(0), archive, rdb, aof];
    assert!(roots.iter().all(|root| root.exists()));
    let is_open = |path: &PathBuf| {
        path.metadata()
            .is_ok_and(|metadata| metadata.permissions().mode() & 0o007 != 0)
    };
    let open: Vec<_> = roots
        .iter()
        .flat_map(|root| list_tree(root))
        .filter(is_open)
        .collect();
    assert!(open.is_empty(), "other users can read {open:#?}");
}
