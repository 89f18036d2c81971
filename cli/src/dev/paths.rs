//! Builds the paths of the files in a local cluster's directory (DIR on the command line).

use super::layout::ComponentSpec;
use crate::args::ComponentKind;
use std::path::{Path, PathBuf};

/// The absolute directory of a cluster on one machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Paths {
    dir: PathBuf,
}

impl Paths {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Paths { dir }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the folder with the certificates of the journal nodes and their clients.
    pub(crate) fn tls(&self) -> PathBuf {
        self.dir.join("tls")
    }

    /// Returns the file that lists the components for other tools.
    pub(crate) fn cluster(&self) -> PathBuf {
        self.dir.join("cluster.json")
    }

    /// Returns the file that records the cluster's ports and its number of journal nodes.
    pub(crate) fn layout(&self) -> PathBuf {
        self.dir.join("layout.json")
    }

    /// Returns the path of the lock file. The supervisor holds the lock, and the file contains the supervisor's pid.
    pub(crate) fn lock(&self) -> PathBuf {
        self.dir.join("LOCK")
    }

    pub(crate) fn component(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Returns the data directory of a journal node. A node formats only an empty directory, so no other file may be put there.
    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.component(name).join("data")
    }

    pub(crate) fn log(&self, part: &ComponentSpec) -> PathBuf {
        let file = if part.kind.is_server() {
            "redis.log".to_owned()
        } else {
            format!("{}.log", part.name)
        };
        self.component(&part.name).join(file)
    }

    /// Returns the file that identifies the latest process of the component `name`.
    pub(crate) fn pid(&self, name: &str) -> PathBuf {
        self.component(name).join("pid")
    }
}

/// Returns the kind of component that a folder's name indicates, if any.
pub(crate) fn kind_of(name: &str) -> Option<ComponentKind> {
    let (word, number) = name.rsplit_once('-')?;
    number.parse::<u16>().ok()?;
    word.parse().ok()
}
