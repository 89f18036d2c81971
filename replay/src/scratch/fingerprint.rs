//! Notices when the files of a scratch server change, without starting one.

use crate::config::ScratchConfig;
use rustix::fs::{Access, access};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The state of the program, the modules and the directory. A scratch server that has started will start again while this stays the same.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// The inode, the time of its last change and the size of each file that exists.
    files: Vec<Option<(u64, i64, u64)>>,
    is_dir_writable: bool,
}

impl Fingerprint {
    /// Blocks on the disk.
    pub(super) fn of(config: &ScratchConfig) -> Self {
        let state = |path: PathBuf| {
            path.metadata()
                .ok()
                .map(|file| (file.ino(), file.ctime(), file.size()))
        };
        let paths = places_of(&config.server)
            .into_iter()
            .chain(config.modules.iter().cloned());
        Fingerprint {
            files: paths.map(state).collect(),
            is_dir_writable: config.dir.is_dir() && access(&config.dir, Access::WRITE_OK).is_ok(),
        }
    }
}

/// Returns the paths at which the system looks for `program`.
fn places_of(program: &Path) -> Vec<PathBuf> {
    match std::env::var_os("PATH") {
        Some(dirs) if program.components().count() == 1 => std::env::split_paths(&dirs)
            .map(|dir| dir.join(program))
            .collect(),
        _ => vec![program.to_owned()],
    }
}
