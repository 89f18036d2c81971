//! Nodes whose disks fill up. Each node has its own small tmpfs, in the test's own mount namespace.

use crate::deployment::{Deployment, Mode, SOON};
use redoubt_tests::sharded::CellOptions;
use redoubt_tests::{NodeSet, connect, isolated, try_connect, try_exec};
use std::convert::Infallible;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const MIB: usize = 1024 * 1024;

fn mount(options: &str, dir: &Path) {
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(dir);
    assert!(mount.status().unwrap().success());
}

async fn start_on_small_disks(scratch: &Path) -> Deployment {
    let dir = tempfile::tempdir_in(scratch).unwrap();
    for node in 0..3 {
        let disk = dir.path().join(NodeSet::name(node));
        fs::create_dir_all(&disk).unwrap();
        mount("size=128m", &disk);
        fs::create_dir(disk.join("lost+found")).unwrap();
    }
    let nodes = NodeSet::open(dir, "--editlog-bytes 1MiB");
    nodes.run(&["bootstrap"]).await;
    let mut deployment = Deployment::prepare(nodes, Mode::Plain, CellOptions::default()).await;
    deployment.start_cells().await;
    deployment.wait_until_well().await;
    deployment
}

/// The file that stands for the data of other programs.
fn other_file(deployment: &Deployment, node: usize) -> PathBuf {
    deployment.nodes.data_dir(node).join("lost+found/others")
}

/// Adds `mib` MiB to that file, or as much as fits.
fn fill(deployment: &Deployment, node: usize, mib: usize) {
    let file = fs::File::options()
        .create(true)
        .append(true)
        .open(other_file(deployment, node));
    let _full = file.unwrap().write_all(&vec![1; mib * MIB]);
}

/// Writes one entry after another. The nodes with `full` disks get none of the space that they free meanwhile.
async fn write(deployment: &Deployment, full: &[usize], value_bytes: usize) -> Infallible {
    let port = deployment.cells[deployment.serving().await].port;
    let (mut client, value) = (connect(port).await, "v".repeat(value_bytes));
    loop {
        full.iter().for_each(|node| fill(deployment, *node, 1));
        for _ in 0..20 {
            if try_exec(&mut client, ("SET", "key", &value)).await.is_err() {
                client = try_connect(port).await.unwrap_or(client);
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs root, and writes thousands of entries"]
async fn full_disks_are_freed_or_enlarged() {
    let Some(scratch) = isolated() else { return };
    let deployment = start_on_small_disks(&scratch).await;
    fill(&deployment, 2, 128);
    let full = deployment.wait_for("disk", "journal-3").await;
    full.advises("Delete other files");
    let lags = tokio::select! {
        biased;
        problem = deployment.wait_within(2 * SOON, "member_lags", "journal-3") => problem,
        never = write(&deployment, &[2], 2000) => match never {},
    };
    lags.advises("Delete other files");
    fill(&deployment, 1, 128);
    let no_space = tokio::select! {
        biased;
        problem = deployment.wait_for("no_space", "no majority") => problem,
        never = write(&deployment, &[1, 2], 50_000) => match never {},
    };
    no_space.advises("journal-2, journal-3, or enlarge that disk");
    fs::remove_file(other_file(&deployment, 2)).unwrap();
    mount("remount,size=512m", &deployment.nodes.data_dir(1));
    deployment.wait_until_well().await;
}

#[tokio::test]
#[ignore = "needs root, and the warning comes after three minutes"]
async fn a_filling_disk_is_freed() {
    let Some(scratch) = isolated() else { return };
    let deployment = start_on_small_disks(&scratch).await;
    // Each check starts a program, so the test checks only once after each step.
    let problem = loop {
        fill(&deployment, 2, 1);
        tokio::time::sleep(Duration::from_secs(5)).await;
        let mut problems = deployment.problems().await.into_iter();
        if let Some(problem) = problems.find(|problem| problem.kind.starts_with("disk")) {
            break problem;
        }
    };
    assert_eq!(problem.kind, "disk_filling");
    problem.advises("Delete other files from the disk that holds the `--dir` of journal-3");
    fs::remove_file(other_file(&deployment, 2)).unwrap();
    deployment.wait_until_well().await;
}
