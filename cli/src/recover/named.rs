//! Recovers the named journals in the directories that `redoubt recover` was given.
//!
//! Each journal has its own log. So the journals may lose different amounts of data, and their most complete copies may be in different
//! directories. Even so, the command recovers every journal from the first directory.

use super::{DirectoryView, describe_loss, directory_failure, print, read, refuse_damaged};
use crate::failure::Failure;
use crate::output;
use redoubt_env::Env;
use redoubt_journal::recover::{Survivor, SurvivorError, furthest};
use redoubt_journal::storage::OpenError;
use redoubt_journal::verify::NamedCopy;
use redoubt_types::JournalName;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;

/// One named journal. docs/reference/command-line.md explains the JSON fields.
#[derive(Serialize)]
pub(super) struct NamedJournal {
    name: String,
    directories: Vec<DirectoryView>,
    furthest: Option<String>,
    /// The reason why the journal can't be recovered from the first directory.
    lost: Option<String>,
    /// For each unreadable copy in the other directories, the reason why it can't be read.
    unreadable: Vec<String>,
    new_cluster: Option<String>,
    /// The first directory's copy, unless the journal is lost.
    #[serde(skip)]
    own: Option<(NamedCopy, Survivor)>,
}

/// Reads the copies of the journals in `catalog`. Other copies belong to deleted journals.
pub(super) fn read_all(
    env: &Env,
    dirs: &[PathBuf],
    catalog: &BTreeMap<u64, JournalName>,
) -> Result<Vec<NamedJournal>, Failure> {
    let mut copies = Vec::new();
    for dir in dirs {
        let found = NamedCopy::all_in(env, dir).map_err(|e| directory_failure(dir, &e.into()))?;
        copies.push(BTreeMap::from_iter(
            found.into_iter().map(|copy| (copy.number, copy)),
        ));
    }
    let journals = catalog.iter().map(|(number, name)| {
        let read = copies
            .iter_mut()
            .map(|dir_copies| read_copy(dir_copies.remove(number)));
        NamedJournal::new(name, dirs, read.collect())
    });
    Ok(journals.collect())
}

/// The content of a copy, or the reason that it is unusable.
type ReadCopy = Result<(NamedCopy, Survivor), Unusable>;

enum Unusable {
    /// It holds no write.
    Absent(&'static str),
    /// It may hold writes that no other directory has.
    Unreadable(String),
}

const NEVER_JOINED: Unusable = Unusable::Absent("this node's copy never joined the journal's Raft group");

fn read_copy(copy: Option<NamedCopy>) -> ReadCopy {
    let copy = copy.ok_or(Unusable::Absent("this node has no copy of the journal"))?;
    match read(&copy.env, &copy.dir).map(|(survivor, _)| survivor) {
        Ok(survivor) if survivor.began_as.is_some() || !survivor.damage.is_empty() => Ok((copy, survivor)),
        Ok(_) | Err(SurvivorError::NoCluster) => Err(NEVER_JOINED),
        Err(SurvivorError::Open(OpenError::Io { source, .. })) if source.kind() == ErrorKind::NotFound => {
            Err(NEVER_JOINED)
        }
        Err(error) => Err(Unusable::Unreadable(
            directory_failure(&copy.dir, &error).to_string(),
        )),
    }
}

impl NamedJournal {
    fn new(name: &JournalName, dirs: &[PathBuf], copies: Vec<ReadCopy>) -> NamedJournal {
        let usable = dirs
            .iter()
            .zip(&copies)
            .filter_map(|(dir, copy)| Some((dir, copy.as_ref().ok()?.1.clone())));
        let (dirs, survivors): (Vec<_>, Vec<_>) = usable.unzip();
        let directories = copies
            .iter()
            .flatten()
            .map(|(copy, survivor)| DirectoryView::new(&copy.dir, survivor))
            .collect();
        let mut copies = copies.into_iter();
        let first_copy = copies.next().transpose();
        let unreadable = copies.filter_map(|copy| match copy {
            Err(Unusable::Unreadable(why)) => Some(format!(
                "a copy of journal {name} may have more writes, but can't be read: {why}"
            )),
            _ => None,
        });
        NamedJournal {
            name: name.to_string(),
            directories,
            // The comparison fails if an earlier, interrupted run has already turned one of the copies into a new cluster.
            furthest: furthest(&survivors)
                .ok()
                .map(|best| dirs[best].display().to_string()),
            lost: first_copy.as_ref().err().map(|why| match why {
                Unusable::Absent(why) => (*why).to_owned(),
                Unusable::Unreadable(why) => why.clone(),
            }),
            unreadable: unreadable.collect(),
            new_cluster: None,
            own: first_copy.ok().flatten(),
        }
    }

    /// Returns the first directory's copy, if it is not yet a new cluster and so still depends on the lost nodes.
    pub(super) fn pending(&self) -> Option<&(NamedCopy, Survivor)> {
        self.own.as_ref().filter(|(_, survivor)| !survivor.is_alone())
    }

    /// Whether the data directory `dir` has as much of this journal as any other directory.
    pub(super) fn is_complete_in(&self, dir: &std::path::Path) -> bool {
        let end = |copy: &DirectoryView| (copy.last_term, copy.last_index);
        let copy_in_dir = self
            .directories
            .iter()
            .find(|copy| NamedCopy::data_dir_of(copy.path.as_ref()) == Some(dir));
        self.unreadable.is_empty() && copy_in_dir.map(end) == self.directories.iter().map(end).max()
    }

    pub(super) fn refuse_damaged(&self) -> Result<(), Failure> {
        let Some((copy, survivor)) = self.pending() else {
            return Ok(());
        };
        refuse_damaged(&copy.dir, survivor).map_err(|failure| {
            failure.with_message(format!(
                "{failure}. To recover without journal {} and lose its data, move that journal's directory away",
                self.name
            ))
        })
    }

    /// Returns the losses that the user must allow with --accept-loss to recover from the directory `first`.
    pub(super) fn losses(&self, first: &str) -> impl Iterator<Item = String> {
        let name = &self.name;
        let base = self.pending().and_then(|(_, survivor)| survivor.lacks_base);
        let losses = [
            self.lost
                .as_ref()
                .map(|why| format!("journal {name} would be lost: {why}")),
            self.furthest
                .as_ref()
                .filter(|dir| *dir != first)
                .map(|dir| format!("{dir} has more writes of journal {name} than the first directory")),
            (self.pending().is_some() && self.furthest.is_none()).then(|| {
                format!("the copies of journal {name} can't be compared, because a recovery has changed one of them")
            }),
            base.map(|base| {
                format!("journal {name} lacks its base {base}: copy the base's two files from another node")
            }),
        ];
        let others = self
            .directories
            .iter()
            .skip(1)
            .filter(|_| self.pending().is_some());
        let unknown = others.filter_map(DirectoryView::unknown_end);
        losses
            .into_iter()
            .flatten()
            .chain(unknown)
            .chain(self.unreadable.clone())
    }

    /// Makes the copy a cluster of its own, unless it is one already.
    pub(super) fn make_new_cluster(&mut self, address: &str) -> Result<(), Failure> {
        let cluster = match self.pending() {
            Some((copy, survivor)) => Some(
                survivor
                    .renew_copy(copy, address)
                    .map_err(|e| directory_failure(&copy.dir, &e))?,
            ),
            None => self.own.as_ref().map(|(_, survivor)| survivor.cluster),
        };
        self.new_cluster = cluster.map(|cluster| cluster.to_string());
        Ok(())
    }

    pub(super) fn print_copies(&self, compares: bool) {
        self.directories.iter().for_each(print);
        self.unreadable.iter().for_each(|why| output::line(why));
        if let Some(dir) = self.furthest.as_ref().filter(|_| compares) {
            output::line(&format!(
                "journal {}: {dir} has the most complete copy",
                self.name
            ));
        }
    }

    /// Prints what is lost if `first` is recovered, and the new cluster if there is one.
    pub(super) fn print_outcome(&self, first: &str) {
        let name = &self.name;
        if let Some(why) = &self.lost {
            output::line(&format!(
                "journal {name} is LOST in {first}: {why}. After the recovery, delete it, create it again, and restore it from an archive"
            ));
        }
        if let Some((_, survivor)) = &self.own {
            output::line(&format!("journal {name} in {first}: {}", describe_loss(survivor)));
        }
        if let Some(cluster) = &self.new_cluster {
            output::line(&format!("journal {name} now has the cluster id {cluster}"));
        }
    }
}
