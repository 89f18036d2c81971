//! Copies the keys of chosen slots from several RDB files into new files. It holds one value in memory at a time.
//!
//! A stock server must load each new file. So a scratch server decides which function libraries fit together, and then loads the file.
//! If the parser can't read an input, a scratch server lists its keys.

use crate::config::{RDB_READ_BYTES, ScratchConfig};
use crate::restore::dataset::{RestoreError, publish};
use crate::scratch::{LoadedRdb, MEND_KEY, Scratch, WorkDir, check_loads};
use redoubt_env::files::{File, Mode};
use redoubt_env::{Env, planted};
use redoubt_rdb::{CheckedRdb, Digest, Item, RdbCheck, RdbReader, RdbWriter, Summary};
use redoubt_shards::{Slots, slot_of};
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

/// The name of a new file in its directory.
pub(super) const MERGED: &str = "merged.rdb";
/// A file may exceed the largest input by this much, and a scratch server still loads it.
const LOAD_MARGIN_BYTES: u64 = 256 * 1024 * 1024;

const ONE_SHARD: &str = "`redoubt export --journal SHARD` writes one shard's complete file";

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
        publish(&self.dir.env, &self.dir.path.join(MERGED), path)
    }
}

/// A file that is being written. A reader checks its bytes on the way.
struct OutputFile {
    slots: Slots,
    dir: WorkDir,
    file: Arc<dyn File>,
    keys: u64,
    check: RdbCheck,
}

impl OutputFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if !bytes.is_empty() {
            self.file.write_at(&[IoSlice::new(bytes)], self.check.bytes())?;
            self.check.feed(bytes, |_| {}).map_err(io::Error::other)?;
        }
        Ok(())
    }
}

pub(super) struct Merger {
    env: Env,
    scratch: ScratchConfig,
    outputs: Vec<OutputFile>,
    /// One writer for each output, once the first input has shown the format's version.
    writers: Vec<RdbWriter>,
    /// The server that has made the inputs.
    server: Option<String>,
    /// The code of each function library.
    libraries: Vec<Vec<u8>>,
    /// The size of the largest input.
    input_bytes_max: u64,
    /// Whether module data that belongs to no key is left out.
    lacks_module_data: bool,
}

impl Merger {
    /// Creates one file in the directory of `scratch` for each item of `layout`.
    pub(super) fn new(env: &Env, scratch: &ScratchConfig, layout: &[Slots]) -> io::Result<Self> {
        let create = |slots: &Slots| {
            let dir = WorkDir::create(env, &scratch.dir)?;
            Ok(OutputFile {
                slots: slots.clone(),
                file: env.files().open(&dir.path.join(MERGED), Mode::CreateNew)?,
                dir,
                keys: 0,
                check: RdbCheck::default(),
            })
        };
        Ok(Merger {
            env: env.clone(),
            scratch: scratch.clone(),
            outputs: layout.iter().map(create).collect::<io::Result<_>>()?,
            writers: Vec::new(),
            server: None,
            libraries: Vec::new(),
            input_bytes_max: 0,
            lacks_module_data: false,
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
        self.input_bytes_max = self.input_bytes_max.max(summary.bytes);
        let libraries = match summary.digest {
            Digest::UNKNOWN => self.add_by_server(path, slots, warn).await?,
            _ => self.add_by_parser(path, slots, warn).await?,
        };
        self.add_libraries(libraries, warn).await
    }

    /// Copies the keys, and returns the function libraries.
    async fn add_by_parser(
        &mut self,
        path: &Path,
        slots: &Slots,
        warn: &(dyn Fn(String) + Send + Sync),
    ) -> io::Result<Vec<Vec<u8>>> {
        let file = self.env.files().open(path, Mode::Read)?;
        let (mut reader, mut buffer, mut at) = (RdbReader::new(), vec![0; RDB_READ_BYTES], 0);
        let (mut libraries, mut has_module_data) = (Vec::new(), false);
        while let len @ 1.. = file.read_at(&mut buffer, at)? {
            at += len as u64;
            let read = reader.feed_items(&buffer[..len], |item| match item {
                Item::Key(key) => {
                    if let Some(writer) = self.count_key(key.key, slots) {
                        writer.add_key(&key);
                    }
                }
                Item::Function(code) => libraries.push(code.to_vec()),
                Item::ModuleAux => has_module_data = true,
            });
            read.map_err(io::Error::other)?;
            self.flush()?;
            // Let the caller cancel.
            tokio::task::yield_now().await;
        }
        reader.finish().map_err(io::Error::other)?;
        if has_module_data {
            self.lacks_module_data = true;
            warn("warning: the merged RDB omits module data that belongs to no key".to_owned());
        }
        Ok(libraries)
    }

    /// Works like [`Merger::add_by_parser`], but takes each value from a scratch server's `DUMP`.
    async fn add_by_server(
        &mut self,
        path: &Path,
        slots: &Slots,
        warn: &(dyn Fn(String) + Send + Sync),
    ) -> io::Result<Vec<Vec<u8>>> {
        warn(
            "warning: this release of Redoubt can't read a type in this shard, so a scratch server lists the keys. The merged RDB omits \
             the keys that have expired by now, and module data that belongs to no key"
                .to_owned(),
        );
        let mut server = LoadedRdb::open(&self.env, &self.scratch, path)
            .await
            .map_err(io::Error::other)?;
        while let Some((db, keys)) = server.next_keys().await.map_err(io::Error::other)? {
            // In this order, a key that expires in between has no value, instead of a value without an expiry time.
            let times = server
                .call_each("PEXPIRETIME", &keys)
                .await
                .map_err(io::Error::other)?;
            let dumps = server.call_each("DUMP", &keys).await.map_err(io::Error::other)?;
            for ((key, time), dump) in keys.iter().zip(times).zip(&dumps) {
                if let Some(dump) = dump.as_bytes()
                    && let Some(writer) = self.count_key(key, slots)
                {
                    let added = writer.add_dump(db, key, time.as_int().filter(|at| *at >= 0), dump);
                    added.map_err(|error| {
                        io::Error::other(format!("can't merge the shards, because {error}. {ONE_SHARD}"))
                    })?;
                }
            }
            self.flush()?;
        }
        let libraries = server.libraries().await.map_err(io::Error::other)?;
        server.close().await;
        Ok(libraries)
    }

    /// Counts `key` for the file that gets it, and returns that file's writer.
    fn count_key(&mut self, key: &[u8], slots: &Slots) -> Option<&mut RdbWriter> {
        let slot = Some(slot_of(key))
            .filter(|slot| slots.contains(*slot) || planted::on("s16_copies_are_restored"))?;
        let index = self
            .outputs
            .iter()
            .position(|output| output.slots.contains(slot))?;
        self.outputs[index].keys += 1;
        Some(&mut self.writers[index])
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut files = self.outputs.iter_mut().zip(&mut self.writers);
        files.try_for_each(|(output, writer)| output.append(&writer.take_bytes()))
    }

    /// Keeps the libraries that a server accepts beside the earlier libraries. Only running a library shows the names of its functions.
    async fn add_libraries(
        &mut self,
        mut libraries: Vec<Vec<u8>>,
        warn: &(dyn Fn(String) + Send + Sync),
    ) -> io::Result<()> {
        libraries.retain(|code| !self.libraries.contains(code));
        if libraries.is_empty() {
            return Ok(());
        }
        let failed = |why: String| {
            io::Error::other(format!(
                "the scratch server can't load the function libraries: {why}"
            ))
        };
        let started = Scratch::load(&self.env, &self.scratch, None).await;
        let mut scratch = started.map_err(|error| failed(error.to_string()))?;
        for code in std::mem::take(&mut self.libraries).into_iter().chain(libraries) {
            let refusal = scratch.server.load_library(&code).await;
            match refusal.map_err(|error| failed(error.to_string()))? {
                None => self.libraries.push(code),
                // This error has no code of its own.
                Some(why) if why.ends_with("already exists") => {
                    let code = String::from_utf8_lossy(&code);
                    let first_line = code.lines().next().unwrap_or_default();
                    warn(format!(
                        "warning: the function library {first_line:?} is left out, because it conflicts with an earlier shard's: {why}"
                    ));
                }
                Some(why) => return Err(failed(why)),
            }
        }
        Ok(())
    }

    /// Completes the files, and checks that a server loads them.
    pub(super) async fn finish(self, warn: &(dyn Fn(String) + Send + Sync)) -> io::Result<Vec<MergedRdb>> {
        let mut files = Vec::new();
        for (mut output, mut writer) in self.outputs.into_iter().zip(self.writers) {
            self.libraries.iter().for_each(|code| writer.add_function(code));
            output.append(&writer.finish())?;
            output.file.sync_data()?;
            let CheckedRdb {
                summary, checksum, ..
            } = output.check.finish().map_err(io::Error::other)?;
            let rdb = output.dir.path.join(MERGED);
            let checked = check_loads(&self.env, &self.scratch, &rdb, warn).await;
            checked.map_err(|refused| {
                io::Error::other(format!("{refused}. {MEND_KEY} Then repeat the command"))
            })?;
            // That check skips the libraries and the modules' values. But the keys of many shards may not fit this machine's memory, so a
            // server loads a large file only if a module may miss its other data.
            let may_miss_data = self.lacks_module_data && summary.unread.keys > 0;
            if may_miss_data || summary.bytes <= self.input_bytes_max + LOAD_MARGIN_BYTES {
                let loaded = Scratch::load(&self.env, &self.scratch, Some(&rdb)).await;
                loaded.map_err(|error| {
                    io::Error::other(format!(
                        "a server can't load the merged RDB file: {error}. {ONE_SHARD}"
                    ))
                })?;
            }
            files.push(MergedRdb {
                dir: output.dir,
                summary: Summary {
                    server: self.server.clone(),
                    keys: output.keys,
                    ..summary
                },
                checksum,
            });
        }
        Ok(files)
    }
}

#[cfg(test)]
mod tests;
