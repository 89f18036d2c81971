//! Finds and corrupts bytes on a node's disk.

use crate::DevCluster;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Finds `text` on the disk of `node`, after the cluster has written it to an editlog. Returns the file and the position of the first byte.
///
/// # Panics
/// When no file holds `text`.
pub fn find_on_node(cluster: &DevCluster, node: &str, text: &[u8]) -> (PathBuf, u64) {
    find_in_dir(&cluster.dir.join(node).join("data"), text)
}

/// Like [`find_on_node`], but searches the files under `data`.
///
/// # Panics
/// When no file holds `text`.
pub fn find_in_dir(data: &Path, text: &[u8]) -> (PathBuf, u64) {
    let mut dirs = vec![data.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).expect("a directory") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                dirs.push(path);
                continue;
            }
            // A running node may have renamed the file since it was listed.
            let bytes = std::fs::read(&path).unwrap_or_default();
            if let Some(at) = bytes.windows(text.len()).position(|w| w == text) {
                return (path, at as u64);
            }
        }
    }
    panic!("{:?} is not in {}", String::from_utf8_lossy(text), data.display());
}

/// Flips one bit in a file. A second call restores it.
///
/// # Panics
/// When the file has no byte at `at`.
pub fn flip_bit(path: &Path, at: u64) {
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path);
    let file = file.expect("a file");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("a byte");
    file.write_all_at(&[byte[0] ^ 0x20], at).expect("a byte");
}
