//! `redoubt tail --key`: prints the history of some keys, from one journal or from all shards of a dataset.
//!
//! The shards' lines are merged by their capture times. A shard serves a moved slot only after its clock has passed the source's freeze
//! (S14), so each key's lines are in their true order. With `--follow`, new lines are printed as they arrive.

mod line;
mod positions;
mod reader;
mod scanner;
mod summary;

use super::read;
use super::shards::Shards;
use crate::args::{Tail, Window};
use crate::failure::Failure;
use crate::output::{self, Output};
use futures_util::stream::{self, LocalBoxStream, SelectAll, StreamExt};
use line::Line;
use reader::{Origin, Reader};
use redoubt_client::{Client, Description};
use redoubt_env::Env;
use redoubt_shards::split_shard_name;
use redoubt_types::{ClusterId, Offset};
use scanner::Scanner;
use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;
use summary::Summary;

/// The largest command that is shown whole to a person, and to a program.
const TABLE_COMMAND_BYTES_MAX: usize = 4 * 1024;
const JSON_COMMAND_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How often `--follow` looks for shards that were added.
const NEW_SHARDS_EVERY: Duration = Duration::from_secs(10);

/// One run of the command.
pub(super) struct History<'a> {
    env: &'a Env,
    args: &'a Tail,
    /// The wanted keys, each once.
    keys: Vec<Vec<u8>>,
    summary: Summary,
    /// The shards that are being read.
    opened: BTreeSet<ClusterId>,
}

impl<'a> History<'a> {
    pub(super) fn new(env: &'a Env, args: &'a Tail) -> Self {
        let keys = BTreeSet::from_iter(args.keys.iter().map(|key| key.as_bytes().to_vec()));
        History {
            env,
            args,
            keys: Vec::from_iter(keys),
            summary: Summary::default(),
            opened: BTreeSet::new(),
        }
    }

    /// Prints the history in one journal, from the offset `from` on.
    pub(super) async fn of_journal(
        self,
        client: Client,
        journal: &Description,
        from: Offset,
    ) -> Result<(), Failure> {
        let window = self.args.window;
        let reader = Reader::open(self.env, client, (journal, from), window, self.scanner()).await?;
        let name = &reader.origin.journal;
        if let Some((dataset, _)) = split_shard_name(name).filter(|_| reader.origin.is_shard) {
            output::note(&format!(
                "# {name} is one shard: --dataset {dataset} follows a key through all shards"
            ));
        }
        self.print(vec![reader], None).await
    }

    /// Prints the history in all shards.
    pub(super) async fn of_dataset(mut self, shards: &Shards) -> Result<(), Failure> {
        let mut readers = Vec::new();
        self.open_new_shards(shards, self.args.window, &mut readers)
            .await?;
        if readers.is_empty() {
            let place = match self.args.source.archive {
                Some(_) => "in this archive: see `redoubt archive list`",
                None => "on these nodes: see `redoubt journal list`",
            };
            return Err(Failure::failed(format!(
                "there is no dataset {} {place}",
                shards.name
            )));
        }
        readers.retain(|reader| self.args.window.follow || reader.may_have_owned(&self.keys));
        self.print(readers, Some(shards)).await
    }

    fn scanner(&self) -> Scanner {
        match self.args.output {
            Output::Table => Scanner::new(&self.keys, TABLE_COMMAND_BYTES_MAX),
            Output::Json => Scanner::new(&self.keys, JSON_COMMAND_BYTES_MAX),
        }
    }

    /// Adds a reader to `readers` for each shard that has none yet.
    async fn open_new_shards(
        &mut self,
        shards: &Shards,
        window: Window,
        readers: &mut Vec<Reader>,
    ) -> Result<(), Failure> {
        for (cluster, name) in shards.list().await? {
            if !self.opened.contains(&cluster)
                && let Some(client) = shards.open(cluster, name).await?
            {
                let started = read::start(&client, window).await;
                let (journal, from) =
                    started.map_err(|e| e.with_message(format!("{}: {e}", client.journal())))?;
                readers.push(Reader::open(self.env, client, (&journal, from), window, self.scanner()).await?);
                self.opened.insert(cluster);
            }
        }
        Ok(())
    }

    /// Prints the lines up to the journals' tails, in time order. Then it follows the journals, or prints the notes.
    async fn print(mut self, mut readers: Vec<Reader>, shards: Option<&Shards>) -> Result<(), Failure> {
        // The next line of each reader that has one, with that reader's index.
        let mut heads: Vec<(usize, Line)> = Vec::new();
        for (index, reader) in readers.iter_mut().enumerate() {
            heads.extend(reader.next(false).await?.map(|line| (index, line)));
        }
        while let Some(earliest) = (0..heads.len()).min_by_key(|head| heads[*head].1.captured) {
            let (index, line) = heads.swap_remove(earliest);
            if !self.print_line(&readers[index].origin, line)? {
                return Ok(());
            }
            heads.extend(readers[index].next(false).await?.map(|line| (index, line)));
        }
        if self.args.window.follow {
            return self.follow(readers, shards).await;
        }
        // The history is complete only since the latest beginning of a trimmed journal.
        let trimmed = readers.iter().filter(|reader| reader.is_trimmed);
        let first = trimmed.filter_map(|reader| reader.first_capture).max();
        let first = first.or(readers.iter().filter_map(|reader| reader.first_capture).min());
        let notes = [
            self.summary.nothing_found(self.args, first),
            self.summary.restore_hint(self.args),
        ];
        notes.iter().flatten().for_each(|note| output::note(note));
        Ok(())
    }

    /// Returns `false` if nobody reads the output any more.
    fn print_line(&mut self, origin: &Origin, line: Line) -> Result<bool, Failure> {
        let text = line.format(origin.is_shard.then_some(&origin.journal), self.args.output);
        self.summary.add(origin, line);
        read::print(&text)
    }

    async fn follow(mut self, mut readers: Vec<Reader>, shards: Option<&Shards>) -> Result<(), Failure> {
        let (mut lines, mut listed_at) = (SelectAll::new(), self.env.now());
        loop {
            lines.extend(readers.drain(..).map(new_lines));
            match self.env.timeout(NEW_SHARDS_EVERY, lines.next()).await {
                Ok(Some((origin, Ok(line)))) => {
                    if !self.print_line(&origin, line)? {
                        return Ok(());
                    }
                }
                Ok(Some((origin, Err(failure)))) => {
                    if !is_removed(shards, origin.cluster).await {
                        return Err(failure);
                    }
                    output::note(&format!("# {} was removed", origin.journal));
                }
                Ok(None) => return Ok(()),
                Err(_) => {}
            }
            if let Some(shards) = shards.filter(|_| self.env.now().since(listed_at) >= NEW_SHARDS_EVERY) {
                // A new shard is read from its beginning, because a key may have moved there already.
                let window = Window {
                    follow: false,
                    ..self.args.window
                };
                if let Err(failure) = self.open_new_shards(shards, window, &mut readers).await {
                    output::note(&format!("# can't look for new shards now: {failure}"));
                }
                listed_at = self.env.now();
            }
        }
    }
}

/// Returns the lines that a journal gets from now on. The stream ends after a failure.
fn new_lines(reader: Reader) -> LocalBoxStream<'static, (Origin, Result<Line, Failure>)> {
    let lines = stream::unfold(Some(reader), |reader| async move {
        let mut reader = reader?;
        let line = reader.next(true).await.transpose()?;
        let (origin, continues) = (reader.origin.clone(), line.is_ok());
        Some(((origin, line), continues.then_some(reader)))
    });
    lines.boxed_local()
}

async fn is_removed(shards: Option<&Shards>, cluster: ClusterId) -> bool {
    let Some(shards) = shards else {
        return false;
    };
    let listed = shards.list().await;
    listed.is_ok_and(|listed| listed.iter().all(|(other, _)| *other != cluster))
}
