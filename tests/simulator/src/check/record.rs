//! Reads a journal while the faults go on, and keeps every byte. All copies of the journal are later compared with this record.

use super::history::Token;
use crate::cluster::Journal;
use crate::cluster::admin::DEADLINE;
use crate::simulation::fail;
use redoubt_client::{Client, ClientError, Description, TailError, TailEvent};
use redoubt_env::Env;
use redoubt_resp::stream::{StreamScanner, commands};
use redoubt_server_model::Dataset;
use redoubt_shards::Slots;
use redoubt_types::Db;
use redoubt_types::WallTime;
use redoubt_types::{Base, Offset};
use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The keys of the writes that the stream does not reproduce begin like this. `repairs.rs` checks them.
pub(crate) const UNREPLICATED: &str = "unreplicated:";

pub(crate) fn is_unreplicated(key: &[u8]) -> bool {
    key.starts_with(UNREPLICATED.as_bytes())
}

/// A copy of a journal from the offset `start` on. `start` is 0, unless a trim has removed bytes that the reader had not read yet.
#[derive(Default)]
pub(crate) struct Record {
    pub(super) start: u64,
    /// The dataset at `start`, and the database that the stream has selected there.
    first: (Dataset, u32),
    stream: Vec<u8>,
    /// The latest capture time in the stream.
    pub(crate) captured: WallTime,
    /// The journal's tail at its recovery, if the journal was recovered. The former cluster wrote the stream up to this offset.
    pub(crate) inherited: Option<u64>,
    /// The journal's rejoins before this record began. Each rejoin abandons the stream.
    pub(crate) rejoins: u32,
}

impl Record {
    /// Returns the offsets whose datasets the record can give.
    pub(crate) fn range(&self) -> RangeInclusive<u64> {
        self.start..=self.end()
    }

    /// Whether a master has written to the journal.
    pub(crate) fn has_data(&self) -> bool {
        !self.stream.is_empty()
    }

    pub(super) fn end(&self) -> u64 {
        self.start + self.stream.len() as u64
    }

    /// Returns the dataset at `offset`, which must lie in the record and between two transactions. It lacks the [unreplicated](is_unreplicated)
    /// keys.
    pub(crate) fn dataset_at(&self, offset: u64) -> Result<Dataset, String> {
        let (mut dataset, mut db) = self.first.clone();
        dataset.apply_stream_except(&mut db, self.stream_in(self.start..offset)?, is_unreplicated)?;
        Ok(dataset.without(is_unreplicated))
    }

    pub(crate) fn stream_in(&self, range: Range<u64>) -> Result<&[u8], String> {
        let place = |offset: u64| offset.checked_sub(self.start).map(|at| at as usize);
        let bytes = place(range.start)
            .zip(place(range.end))
            .and_then(|(from, to)| self.stream.get(from..to));
        bytes.ok_or_else(|| format!("the record goes from {} to {}", self.start, self.end()))
    }

    /// Whether a whole transaction lies in `range`, which must begin between two transactions. Returns `false` if the record lacks the range.
    pub(crate) fn has_transaction_in(&self, range: Range<u64>) -> bool {
        let bytes = self.stream_in(range);
        let mut has_one = false;
        let scanned =
            StreamScanner::with_db(Db::default()).scan(bytes.unwrap_or_default(), |_| has_one = true);
        has_one || scanned.is_err()
    }

    pub(crate) fn agrees_with_record(&self, other: &Record) -> bool {
        self.agrees_with(other.start, &other.stream)
    }

    /// Whether `bytes`, which begin at `offset`, equal the record wherever the two overlap.
    pub(crate) fn agrees_with(&self, offset: u64, bytes: &[u8]) -> bool {
        let own = self
            .stream
            .get(offset.saturating_sub(self.start) as usize..)
            .unwrap_or_default();
        let other = bytes
            .get(self.start.saturating_sub(offset) as usize..)
            .unwrap_or_default();
        let len = own.len().min(other.len());
        own[..len] == other[..len]
    }
}

/// Downloads and decodes a base.
pub(crate) async fn read_base(client: &Client, base: &Base) -> Result<(Dataset, u32), ClientError> {
    let (mut reader, mut rdb) = (client.read_base(base, 0, DEADLINE), Vec::new());
    while let Some(chunk) = reader.next().await? {
        rdb.extend_from_slice(&chunk);
    }
    Ok(
        Dataset::from_rdb(&rdb)
            .unwrap_or_else(|why| fail(&format!("a base is no RDB: {}: {why}", base.name))),
    )
}

/// Returns the writes after `from`. If the journal has trimmed some of them, returns all its writes.
pub(crate) async fn read_writes(
    client: &Client,
    journal: &Description,
    from: Offset,
) -> Result<BTreeSet<Token>, Failure> {
    let mut writes = BTreeSet::new();
    if let Some(base) = journal.base.as_ref().filter(|_| from < journal.beginning) {
        let (dataset, _) = read_base(client, base).await?;
        writes.extend(Token::listed_in(&dataset, Slots::all()));
    }
    let (mut tail, mut stream) = (client.tail_at_leader(from.max(journal.beginning)), Vec::new());
    loop {
        match tail.next().await? {
            TailEvent::Entry(entry) => stream.extend_from_slice(&entry.bytes),
            TailEvent::End => break,
            TailEvent::Lineage(_) | TailEvent::Mark { .. } => {}
        }
    }
    // A move's copy of a key must not excuse its loss.
    let copies = commands(&stream)
        .map_while(Result::ok)
        .filter(|it| it.is("RESTORE"));
    let copies =
        Vec::from_iter(copies.map(|it| (it.raw.as_ptr().addr() - stream.as_ptr().addr(), it.raw.len())));
    copies
        .into_iter()
        .for_each(|(at, len)| stream[at..at + len].fill(0));
    writes.extend(Token::all_in(&stream));
    Ok(writes)
}

/// Keeps the record of `journal` up to date.
pub(crate) async fn follow(env: Env, journal: &Journal) {
    let is_paired = super::facts::cluster().setup.regions.is_some();
    loop {
        let rejoins = journal.rejoins.get();
        if journal.record.lock().rejoins != rejoins {
            journal.record.set(Record {
                rejoins,
                ..Record::default()
            });
        }
        let (client, location) = (journal.client(&env), journal.location());
        let moves = async {
            while location == journal.location() {
                env.sleep(Duration::from_secs(1)).await;
            }
        };
        let error = tokio::select! {
            biased;
            () = moves => continue,
            error = extend(&client, journal) => error,
        };
        tracing::info!("the record of {} is interrupted: {error}", journal.name);
        match error {
            TailError::BeforeBeginning { .. } => restart_at_base(&client, journal).await,
            // A new mirror takes the first replid of its source.
            TailError::Forked { .. } if is_paired && journal.record.lock().end() == 0 => {}
            TailError::BeyondEnd { .. } | TailError::Forked { .. } => {
                fail(&format!("the journal takes back committed bytes: {error}"));
            }
            _ if journal.history.lock().ended.is_some() => return,
            _ => {}
        }
        env.sleep(Duration::from_millis(500)).await;
    }
}

async fn extend(client: &Client, journal: &Journal) -> TailError {
    let mut tail = client.tail(Offset::new(journal.record.lock().end()), true);
    loop {
        match tail.next().await {
            Ok(TailEvent::Entry(entry)) => {
                let mut record = journal.record.lock();
                record.stream.extend_from_slice(&entry.bytes);
                record.captured = record.captured.max(entry.captured);
            }
            Ok(_) => {}
            Err(error) => return error,
        }
    }
}

async fn restart_at_base(client: &Client, journal: &Journal) {
    if let Some(base) = client
        .describe(DEADLINE)
        .await
        .ok()
        .and_then(|journal| journal.base)
        && let Ok(first) = read_base(client, &base).await
    {
        let mut record = journal.record.lock();
        (record.start, record.first, record.stream) = (base.name.at.get(), first, Vec::new());
    }
}
