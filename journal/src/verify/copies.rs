//! Finds and locks the named journals of a stopped node.
//!
//! A running node locks `DIR/journals` as a whole, so a lock on the directory of one copy would not keep the node out. A copy must
//! therefore be opened only with [`NamedCopy::env`], which holds the lock on `DIR/journals`.

use crate::catalog::{JOURNALS, parse_copy_dir};
use crate::storage::{Metadata, OpenError, SharedDisk};
use redoubt_env::Env;
use redoubt_types::JournalName;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A node's copy of a named journal. No node can open it while this value lives.
pub struct NamedCopy {
    /// The journal's name.
    pub name: JournalName,
    /// The journal's number.
    pub number: u64,
    /// `DIR/journals/NAME.NUMBER`.
    pub dir: PathBuf,
    /// The environment with which to open the copy.
    pub env: Env,
    disk: SharedDisk,
}

impl NamedCopy {
    /// Returns the copies in the data directory `dir`, in order of creation. Blocks.
    ///
    /// # Errors
    /// When the copies can't be listed, or a running node uses them.
    pub fn all_in(env: &Env, dir: &Path) -> Result<Vec<NamedCopy>, OpenError> {
        let dir = dir.join(JOURNALS);
        let entries = match env.files().list(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            listed => listed.map_err(OpenError::io("list", &dir))?,
        };
        let disk = SharedDisk::open(env, &dir)?;
        let copies = entries.iter().filter_map(|entry| {
            let (name, number) = parse_copy_dir(entry)?;
            Some(NamedCopy {
                name,
                number,
                dir: dir.join(entry),
                env: env.clone().with_files(disk.files()),
                disk: disk.clone(),
            })
        });
        let mut copies: Vec<_> = copies.collect();
        copies.sort_by_key(|copy| copy.number);
        Ok(copies)
    }

    /// Returns the node's data directory, if the canonical `path` has the form `DIR/journals/NAME.NUMBER`.
    pub fn data_dir_of(path: &Path) -> Option<&Path> {
        parse_copy_dir(path.file_name()?.to_str()?)?;
        path.parent()
            .filter(|parent| parent.ends_with(JOURNALS))?
            .parent()
    }

    pub(crate) fn metadata(&self) -> Arc<dyn Metadata> {
        self.disk.metadata(self.number)
    }
}
