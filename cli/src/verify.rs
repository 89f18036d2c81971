//! `redoubt verify`: checks the data of journal nodes for damage.

pub(crate) mod cluster;
pub(crate) mod directory;

use redoubt_journal::verify::NamedCopy;
use std::path::{Path, PathBuf};

/// If `path` is a named journal's copy within a node's data directory, returns the canonical paths of that directory and of the copy.
pub(crate) fn as_named_copy(path: &Path) -> Option<(PathBuf, PathBuf)> {
    let copy = path.canonicalize().ok()?;
    // The path of an ordinary data directory may look like the path of a copy. So also check for the node's `LOCK` file, which shows that
    // `path` lies within a node's directory.
    let node_dir = NamedCopy::data_dir_of(&copy).filter(|dir| dir.join("LOCK").exists())?;
    Some((node_dir.to_owned(), copy))
}
