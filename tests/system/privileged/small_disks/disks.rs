//! Gives each journal node of a cluster its own small file system.

use redoubt_tests::{DevCluster, ensure, run_again};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The environment variable that passes the file system type to the test's second run, inside the mount namespace.
const FILE_SYSTEM_VARIABLE: &str = "REDOUBT_SMALL_DISKS";
/// The file that stands for other programs' data on a node's disk.
const FILLER_FILE: &str = "lost+found/others";

fn run(program: &str, args: &[&str]) -> Result<(), String> {
    let output = Command::new(program)
        .args(args)
        .output()
        .map_err(|e| format!("{program}: {e}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure(
        output.status.success(),
        format!("{program} {}: {errors}", args.join(" ")),
    )
}

/// Runs the calling test again in a private mount namespace, so that the mounts vanish when that run ends. Returns `true` only inside that
/// second run. The disks are ext4 images, or tmpfs of the same size if this user may not mount ext4.
pub(super) fn rerun_with_small_disks() -> bool {
    run_again(mount_namespace).is_some()
}

/// Returns a command that enters a mount namespace. First finds out, in the directory `temp_dir`, which file system can be mounted.
fn mount_namespace(temp_dir: &Path) -> Command {
    let probe_dir = temp_dir.join("tried");
    std::fs::create_dir(&probe_dir).unwrap();
    let (image, probe_dir) = (
        temp_dir.join("tried.img"),
        probe_dir.to_string_lossy().into_owned(),
    );
    let ext4 = format!(
        "truncate -s 16M {0} && mkfs.ext4 -q -F {0} && mount -o loop {0} {probe_dir}",
        image.display()
    );
    let private = ["--mount", "--propagation", "private"];
    let as_root = ["--map-root-user", "--mount", "--propagation", "private"];
    let (file_system, namespace) = match run("unshare", &[&private[..], &["sh", "-c", &ext4]].concat()) {
        Ok(()) => ("ext4", &private[..]),
        Err(why) => {
            println!("NO ext4 CAN BE MOUNTED HERE, so this runs on tmpfs: {why}");
            let tmpfs = ["mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", &probe_dir];
            if let Err(why) = run("unshare", &[&as_root[..], &tmpfs].concat()) {
                panic!("small disks can't be tried here, since nothing can be mounted: {why}");
            }
            ("tmpfs", &as_root[..])
        }
    };
    println!("the test runs on {file_system}");
    let mut command = Command::new("unshare");
    command
        .args(namespace)
        .env(FILE_SYSTEM_VARIABLE, file_system)
        .env("TMPDIR", temp_dir);
    command
}

/// Returns a node's data directory, where its disk is mounted.
pub(super) fn data(cluster: &DevCluster, node: &str) -> PathBuf {
    cluster.dir.join(node).join("data")
}

/// Moves a node to its own disk of `mib` MiB. The node's spare files are not copied, because a copy of a data directory always leaves them
/// out.
pub(super) async fn move_to_small_disk(cluster: &DevCluster, node: &str, mib: u32) {
    cluster.dev("stop", node).await;
    let (data, old) = (data(cluster, node), cluster.dir.join(format!("{node}.old")));
    std::fs::rename(&data, &old).unwrap();
    std::fs::create_dir(&data).unwrap();
    let path = data.to_string_lossy().into_owned();
    let mounted = if std::env::var(FILE_SYSTEM_VARIABLE).unwrap() == "ext4" {
        let image = cluster
            .dir
            .join(format!("{node}.img"))
            .to_string_lossy()
            .into_owned();
        run("truncate", &["-s", &format!("{mib}M"), &image])
            .and_then(|()| run("mkfs.ext4", &["-q", "-F", &image]))
            .and_then(|()| run("mount", &["-o", "loop", &image, &path]))
    } else {
        run(
            "mount",
            &["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs", &path],
        )
    };
    mounted.unwrap();
    std::fs::create_dir_all(data.join("lost+found")).unwrap();
    for entry in std::fs::read_dir(&old).unwrap().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with("spare-") && !name.starts_with("used-") {
            run("cp", &["-a", &entry.path().to_string_lossy(), &path]).unwrap();
        }
    }
    std::fs::remove_dir_all(&old).unwrap();
    cluster.dev("start", node).await;
}

/// Returns the free bytes on the disk that holds `dir`.
pub(super) fn free(dir: &Path) -> u64 {
    let stats = rustix::fs::statvfs(dir).unwrap();
    stats.f_bavail * stats.f_frsize
}

/// Fills a node's disk, as another program would, until `bytes_left` bytes are free. If `bytes_left` is 0, the function also fills the
/// space reserved for root.
pub(super) fn fill(cluster: &DevCluster, node: &str, bytes_left: u64) {
    let dir = data(cluster, node);
    let mut filler = std::fs::OpenOptions::new();
    let mut filler = filler
        .create(true)
        .append(true)
        .open(dir.join(FILLER_FILE))
        .unwrap();
    let (large, small) = (vec![b'o'; 256 * 1024], vec![b'o'; 1024]);
    while free(&dir) > bytes_left + large.len() as u64 && filler.write_all(&large).is_ok() {}
    while bytes_left == 0 && filler.write_all(&small).is_ok() {}
    // Force the file system to allocate the blocks that it has only reserved.
    filler.sync_all().unwrap();
}

/// Frees the space that `fill` took.
pub(super) fn clear(cluster: &DevCluster, node: &str) {
    std::fs::remove_file(data(cluster, node).join(FILLER_FILE)).unwrap();
}
