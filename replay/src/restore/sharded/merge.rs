//! Copies the keys of chosen slots from several RDB files into new files. It holds one value in memory at a time.

use crate::config::RDB_READ_BYTES;
use crate::restore::{RestoreError, publish};
use crate::scratch::{make_dir, remove};
use redoubt_env::files::{DirLock, File, Mode};
use redoubt_env::{Env, planted};
use redoubt_rdb::{Item, RdbReader, RdbWriter, Summary};
use redoubt_shards::{Slots, slot_of};
use redoubt_types::BaseChecksum;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A private directory for one file. Dropping it removes the directory.
pub(super) struct WorkDir {
    pub(super) env: Env,
    path: PathBuf,
    _lock: Box<dyn DirLock>,
}

impl WorkDir {
    pub(super) fn rdb(&self) -> PathBuf {
        self.path.join("merged.rdb")
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        remove(&self.env, &self.path);
    }
}

/// A complete, temporary RDB file. Dropping it removes the file.
pub struct MergedRdb {
    pub(super) dir: WorkDir,
    pub(super) summary: Summary,
    pub(super) checksum: u64,
}

impl MergedRdb {
    /// Describes the file.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Keeps the file as `path`, which must be on the same file system.
    ///
    /// # Errors
    /// When `path` exists or can't be created.
    pub fn keep_as(&self, path: &Path) -> Result<(), RestoreError> {
        publish(&self.dir.env, &self.dir.rdb(), path)
    }
}

/// A file that is being written. A reader checks its bytes on the way.
struct OutputFile {
    slots: Slots,
    dir: WorkDir,
    file: Arc<dyn File>,
    len: u64,
    reader: RdbReader,
    checksum: BaseChecksum,
}

impl OutputFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if !bytes.is_empty() {
            self.reader.feed(bytes).map_err(io::Error::other)?;
            self.file.write_at(&[IoSlice::new(bytes)], self.len)?;
            self.len += bytes.len() as u64;
            self.checksum = self.checksum.extend(bytes);
        }
        Ok(())
    }
}

pub(super) struct Merger {
    env: Env,
    outputs: Vec<OutputFile>,
    /// One writer for each output, once the first input has shown the format's version.
    writers: Vec<RdbWriter>,
    /// The server that has made the inputs.
    server: Option<String>,
    /// The code of each function library, by name.
    libraries: BTreeMap<String, Vec<u8>>,
}

impl Merger {
    /// Creates one file below `dir` for each item of `layout`.
    pub(super) fn new(env: &Env, dir: &Path, layout: &[Slots]) -> io::Result<Self> {
        let create = |slots: &Slots| {
            let (path, _lock) = make_dir(env, dir)?;
            let dir = WorkDir {
                env: env.clone(),
                path,
                _lock,
            };
            Ok(OutputFile {
                slots: slots.clone(),
                file: env.files().open(&dir.rdb(), Mode::CreateNew)?,
                dir,
                len: 0,
                reader: RdbReader::new(),
                checksum: BaseChecksum::default(),
            })
        };
        Ok(Merger {
            env: env.clone(),
            outputs: layout.iter().map(create).collect::<io::Result<_>>()?,
            writers: Vec::new(),
            server: None,
            libraries: BTreeMap::new(),
        })
    }

    /// Copies the keys of `slots` from the RDB at `path`. One server program must have made all inputs.
    pub(super) async fn add(
        &mut self,
        path: &Path,
        summary: &Summary,
        slots: &Slots,
        warn: &(dyn Fn(String) + Send + Sync),
    ) -> io::Result<()> {
        self.writers.resize_with(self.outputs.len(), || {
            let mut writer = RdbWriter::new(summary.version);
            // A base is named after its checksum. With equal files, two attempts would give one name two manifests.
            writer.add_field("redoubt-id", self.env.random_nonzero().to_string().as_bytes());
            writer
        });
        self.server.clone_from(&summary.server);
        let file = self.env.files().open(path, Mode::Read)?;
        let (mut reader, mut buffer, mut at) = (RdbReader::new(), vec![0; RDB_READ_BYTES], 0);
        let mut warnings = BTreeSet::new();
        while let len @ 1.. = file.read_at(&mut buffer, at)? {
            at += len as u64;
            let read = reader.feed_items(&buffer[..len], |item| warnings.extend(self.add_item(item, slots)));
            read.map_err(io::Error::other)?;
            for (output, writer) in self.outputs.iter_mut().zip(&mut self.writers) {
                output.append(&writer.take_bytes())?;
            }
            // Let the caller cancel.
            tokio::task::yield_now().await;
        }
        warnings.into_iter().for_each(warn);
        reader.finish().map(drop).map_err(io::Error::other)
    }

    /// Returns a warning if the item can't be kept.
    fn add_item(&mut self, item: Item<'_>, slots: &Slots) -> Option<String> {
        match item {
            Item::Key(key) => {
                let slot = slot_of(key.key);
                if slots.contains(slot) || planted::on("s16_copies_are_restored") {
                    let index = self
                        .outputs
                        .iter()
                        .position(|output| output.slots.contains(slot))?;
                    self.writers[index].add_key(&key);
                }
                None
            }
            Item::Function(code) => {
                let name = library_name(code);
                let kept = self
                    .libraries
                    .entry(name.clone())
                    .or_insert_with(|| code.to_vec());
                (kept != code).then(|| format!("warning: its function library {name} is left out, because an earlier shard has another version"))
            }
            Item::ModuleAux => Some("warning: module data that belongs to no key is left out".to_owned()),
        }
    }

    pub(super) fn finish(self) -> io::Result<Vec<MergedRdb>> {
        let finish = |(mut output, mut writer): (OutputFile, RdbWriter)| {
            self.libraries.values().for_each(|code| writer.add_function(code));
            output.append(&writer.finish())?;
            output.file.sync_data()?;
            let summary = output.reader.finish().map_err(io::Error::other)?;
            Ok(MergedRdb {
                dir: output.dir,
                summary: Summary {
                    server: self.server.clone(),
                    ..summary
                },
                checksum: output.checksum.get(),
            })
        };
        self.outputs.into_iter().zip(self.writers).map(finish).collect()
    }
}

/// Returns the name in a library's first line, such as `#!lua name=mine`. Any word of that line may be quoted.
fn library_name(code: &[u8]) -> String {
    let code = String::from_utf8_lossy(code);
    let line = code.lines().next().unwrap_or_default();
    line.rsplit('=')
        .next()
        .unwrap_or_default()
        .replace(['"', '\''], "")
        .trim()
        .to_owned()
}
