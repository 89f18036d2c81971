//! Tests cells whose proxies and replays have their files on a frozen file system. It is an image in the test's own mount namespace.

use crate::failover::blocked_io::{assert_takes_writes, start_serving_cell, start_standby};
use redoubt_tests::{
    CellPlan, Launcher, NodeSet, connect, ensure, eventually, exec, on_path, query, redoubt, run_again,
    wait_for_log,
};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

fn mount_namespace(_: &Path) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private"]);
    command
}

/// Keeps a file system frozen. A child thaws it when its input closes, so even a killed test leaves nothing frozen.
struct Frozen(Child);

impl Frozen {
    fn new(mount_point: &Path) -> Frozen {
        let (fsfreeze, mut thaw) = (on_path("fsfreeze"), Command::new("sh"));
        thaw.args(["-c", r#"read line; exec "$0" --unfreeze "$1""#]);
        thaw.arg(&fsfreeze)
            .arg(mount_point)
            .stdin(Stdio::piped())
            .process_group(0);
        let frozen = Frozen(thaw.spawn().unwrap());
        run(Command::new(fsfreeze).arg("--freeze").arg(mount_point));
        frozen
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // This closes the child's input first.
        let _thawed = self.0.wait();
    }
}

#[tokio::test]
async fn a_frozen_file_system_stops_no_takeover_and_delays_only_the_save_of_a_former_master() {
    let Some(dir) = run_again(mount_namespace) else {
        return;
    };
    let (image, disk) = (dir.join("image"), dir.join("disk"));
    std::fs::File::create(&image).unwrap().set_len(256 << 20).unwrap();
    std::fs::create_dir(&disk).unwrap();
    run(Command::new(on_path("mkfs.ext4")).args(["-q", "-F"]).arg(&image));
    run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&disk));

    let nodes = NodeSet::start_single("").await;
    let endpoints = nodes.endpoints();
    let mut first = start_serving_cell(&nodes).await;
    let mut standby = Launcher::new(disk.join("standby")).cell(CellPlan::new("standby", &endpoints));
    // A stock server would hang on its own files.
    standby.server.set_flag("--dir", dir.display());
    std::os::unix::fs::symlink(dir.join("server.log"), standby.dir().join("server.log")).unwrap();
    start_standby(&mut standby).await;

    let frozen = Frozen::new(&disk);
    first.proxy.stop_cleanly().await;
    assert_takes_writes(&standby).await;
    // The proxy remembers the earlier value in a file.
    exec(
        &mut connect(standby.port).await,
        ("CONFIG", "SET", "slowlog-max-len", 77),
    )
    .await;

    let mut former_master = connect(first.server_port).await;
    exec(&mut former_master, ("SET", "unacknowledged", 1)).await;
    first.proxy.set_flag("--aside-dir", disk.display());
    first.proxy.start();
    wait_for_log("a replica of the replay", SOON, || first.proxy.log()).await;
    eventually("an unfit cell in the verdict", SOON, || async {
        let (_, verdict, _) = redoubt(&["health", "--endpoints", &endpoints]).await;
        ensure(verdict.contains("is not a replica yet"), verdict)
    })
    .await;
    // The proxy forwards its clients meanwhile.
    assert_takes_writes(&first).await;
    assert!(query::<bool>(&mut former_master, ("EXISTS", "unacknowledged")).await);

    drop(frozen);
    wait_for_log("its dataset is saved at this path", SOON, || first.proxy.log()).await;
}
