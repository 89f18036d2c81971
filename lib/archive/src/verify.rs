//! Checks an archive for damage.
//!
//! It reads the whole archive and checks that:
//! - each object's checksum matches;
//! - the stream continues from object to object without missing a byte, and the recorded offsets and transaction counts are right;
//! - each base has the same chain (the running checksum of the stream), transaction count and database as the stream has at the base's
//!   offset;
//! - the stream reaches every base, and each RDB matches its manifest;
//! - a base lets a restore reach the newest moment, and the users and parameters are there;
//! - a shard's newest object has a slot record that is valid for the whole stream.

use crate::format::StreamChunk;
use crate::inspect::Inspector;
use crate::inspect::chain::Hole;
use crate::span::{Gap, Place};
use crate::store::{ArchiveError, JournalArchive};
use futures_util::TryStreamExt;
use redoubt_env::{Env, RateLimit};
use redoubt_proto::v1;
use redoubt_rdb::{CheckedRdb, RdbCheck};
use redoubt_resp::stream::StreamScanner;
use redoubt_types::{ArchiveCheck, Base, Chain, Offset, WallTime, payload_crc};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

/// The result of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// The number of bytes read.
    pub bytes: u64,
    /// The number of stream objects.
    pub spans: u64,
    /// The number of bases.
    pub bases: u64,
    /// The start of the archived stream.
    pub beginning: Offset,
    /// The end of the archived stream.
    pub end: Offset,
    /// The ranges that were never archived.
    pub gaps: Vec<Gap>,
    /// One sentence for each problem found.
    pub damage: Vec<String>,
}

impl Verified {
    /// Returns the result as the archive stores it.
    pub fn to_check(&self, ended: WallTime, duration: Duration) -> ArchiveCheck {
        let mut check = ArchiveCheck::default();
        (check.ended, check.duration, check.end) = (ended, duration, self.end);
        check.failure = self.damage.first().map(|first| match self.damage.len() {
            1 => first.clone(),
            count => format!("the first of {count} findings: {first}"),
        });
        check
    }
}

/// Verifies the whole archive, reading at most `rate` bytes per second. Calls `on_progress` with the number of bytes read so far.
///
/// # Errors
/// When the store fails. It is then unknown whether the archive is intact.
pub async fn verify(
    env: &Env,
    archive: &JournalArchive,
    rate: Option<NonZeroU64>,
    on_progress: impl FnMut(u64) + Send,
) -> Result<Verified, ArchiveError> {
    Ok(verify_with_holes(env, archive, rate, on_progress).await?.0)
}

/// Like [`verify`], but also returns the objects that are missing within the stream.
pub(crate) async fn verify_with_holes(
    env: &Env,
    archive: &JournalArchive,
    rate: Option<NonZeroU64>,
    on_progress: impl FnMut(u64) + Send,
) -> Result<(Verified, Vec<Hole>), ArchiveError> {
    let mut verifier = Verifier {
        env,
        limit: RateLimit::new(rate, env.now()),
        on_progress,
        archive,
        found: Verified::default(),
        bases: BTreeMap::new(),
        holes: Vec::new(),
    };
    verifier.load_manifests().await?;
    verifier.check_stream().await?;
    verifier.check_rdbs().await?;
    verifier.check_newest_moment().await?;
    Ok((verifier.found, verifier.holes))
}

struct Verifier<'a, F> {
    env: &'a Env,
    limit: RateLimit,
    on_progress: F,
    archive: &'a JournalArchive,
    found: Verified,
    /// The bases with readable manifests, by offset.
    bases: BTreeMap<Offset, Vec<Base>>,
    holes: Vec<Hole>,
}

impl<F: FnMut(u64) + Send> Verifier<'_, F> {
    /// Reports how many bytes have been read so far. Then sleeps if that is needed to stay within the rate limit.
    async fn report_and_wait(&mut self) {
        (self.on_progress)(self.found.bytes);
        let delay = self.limit.delay_for_total(self.found.bytes, self.env.now());
        if !delay.is_zero() {
            self.env.sleep(delay).await;
        }
    }

    /// Records `error` if it means damage. Otherwise the store has failed, and the error is returned.
    fn record_damage(&mut self, error: ArchiveError) -> Result<(), ArchiveError> {
        if !error.is_damage() {
            return Err(error);
        }
        self.found.damage.push(error.to_string());
        Ok(())
    }

    async fn load_manifests(&mut self) -> Result<(), ArchiveError> {
        for name in self.archive.base_objects(Offset::ZERO).await?.manifests {
            match self.archive.base(&name).await {
                Ok(base) => self.bases.entry(base.at()).or_default().push(base),
                // The base has expired since the listing.
                Err(e) if e.is_not_found() => {}
                Err(e) => self.record_damage(e)?,
            }
        }
        Ok(())
    }

    async fn check_stream(&mut self) -> Result<(), ArchiveError> {
        let names: Vec<Offset> = self.archive.spans(None).await?.into_iter().collect();
        // The end of the previous object, if it could be read.
        let mut position: Option<Place> = None;
        let mut slot_record_end = None;
        for (i, name) in names.iter().enumerate() {
            // An object that was uploaded again may overlap the next one.
            let overlaps = position.take_if(|position| position.at > *name).is_some();
            if let Some(position) = position.filter(|position| position.at < *name) {
                let after = Some(names[i - 1]);
                self.holes.push(Hole::Stream { after, until: *name });
                let problem = format!(
                    "an object is missing: the archived stream ends at offset {}, and continues only at {name}",
                    position.at
                );
                self.found.damage.push(problem);
            }
            let chunk = match self.archive.read_chunk(*name, *name).await {
                Ok(chunk) => chunk,
                // A writer may have removed an expired object since the listing.
                Err(e) if e.is_not_found() && self.has_expired(*name).await? => {
                    position = None;
                    continue;
                }
                Err(e) => {
                    self.holes.extend(e.is_not_found().then_some(Hole::Pieces(*name)));
                    self.record_damage(e)?;
                    position = None;
                    continue;
                }
            };
            if self.found.spans == 0 {
                self.found.beginning = chunk.span.start.at;
            }
            self.found.spans += 1;
            let start = chunk.span.start;
            let gap = Gap {
                from: *name,
                to: start.at,
            };
            let is_contiguous = position.is_none_or(|position| position == start || position.at < *name)
                && (i == 0 || overlaps || start.at == *name);
            if !is_contiguous && !chunk.span.gaps.contains(&gap) {
                let problem = format!("the object {name} does not begin where the one before it ends");
                self.found.damage.push(problem);
            }
            slot_record_end = chunk
                .shard
                .as_ref()
                .map(|shard| shard.tail.min(chunk.span.end.at))
                .or(slot_record_end);
            let span = chunk.span.clone();
            if let Some(problem) = self.check_span(*name, chunk).await? {
                self.found.damage.push(format!("the object {name}: {problem}"));
            }
            position = Some(span.end);
            (self.found.end, self.found.gaps) = (span.end.at, span.gaps);
        }
        if let Some(end) = slot_record_end.filter(|end| *end < self.found.end) {
            let problem = format!(
                "the archive has no slot record (the list of the shard's hash slots) after offset {end}: upgrade the shard's replays"
            );
            self.found.damage.push(problem);
        }
        // A writer uploads a base only after the stream has reached it, and the bases were listed before the stream.
        let end = self.found.end;
        if let Some((at, _)) = self.bases.split_off(&end.advance(1)).pop_last() {
            let problem = format!(
                "objects are missing: the archived stream ends at offset {end}, but it has a base at {at}"
            );
            self.found.damage.push(problem);
        }
        Ok(())
    }

    /// Whether the missing object `name` was removed because it expired. The object counts as expired if only newer objects remain in the
    /// archive.
    async fn has_expired(&self, name: Offset) -> Result<bool, ArchiveError> {
        Ok(self.archive.spans_up_to(name).await?.is_empty())
    }

    /// Checks that a restore of the newest moment has its base, its lineage, its users and its parameters.
    async fn check_newest_moment(&mut self) -> Result<(), ArchiveError> {
        let Some(newest) = self.archive.newest_span(None).await? else {
            self.found
                .damage
                .push("the archive is empty, so nothing can be restored".to_owned());
            return Ok(());
        };
        // Other damage would be named twice.
        if self.found.damage.is_empty() {
            let found = Inspector::new(self.archive.clone())
                .inspect(self.found.end)
                .await?;
            self.found.damage.extend(found.obstacle());
        }
        let settings = self.archive.settings_as_of(newest).await.err();
        for error in settings
            .into_iter()
            .chain(self.archive.check_lineage(newest).await.err())
        {
            if !self.found.damage.contains(&error.to_string()) {
                self.record_damage(error)?;
            }
        }
        Ok(())
    }

    /// Checks a stream object, and returns the problem if there is one. If the object is stored in several pieces, the function reads one
    /// piece at a time. `first` is the part that the caller has already read.
    async fn check_span(&mut self, name: Offset, first: StreamChunk) -> Result<Option<String>, ArchiveError> {
        let (start, end, is_in_pieces) = (first.span.start, first.span.end, !first.span.pieces.is_empty());
        compare_bases(&self.bases, &mut self.found.damage, &start);
        let (mut position, mut scanner, mut chunk) = (start, StreamScanner::with_db(start.db), first);
        loop {
            let from = position.at;
            if let Err(problem) = self.check_entries(&chunk, &mut position, &mut scanner) {
                return Ok(Some(problem));
            }
            // Free the memory before waiting.
            drop(chunk);
            self.found.bytes += position.at.since(from).unwrap_or(0);
            self.report_and_wait().await;
            if !is_in_pieces || position.at >= end.at {
                break;
            }
            chunk = match self.archive.read_chunk(name, position.at).await {
                Ok(chunk) => chunk,
                Err(e) if e.is_not_found() && self.has_expired(name).await? => return Ok(None),
                Err(e) if e.is_damage() => {
                    self.holes.extend(e.is_not_found().then_some(Hole::Pieces(name)));
                    return Ok(Some(e.to_string()));
                }
                Err(e) => return Err(e),
            };
        }
        let is_whole = position == end && scanner.at_boundary();
        Ok((!is_whole).then(|| format!("its data ends at {position:?}, but its header says {end:?}")))
    }

    /// Advances `position` through the entries of `chunk`. Whenever a transaction ends at the offset of a base, the function compares that
    /// base with the stream.
    fn check_entries(
        &mut self,
        chunk: &StreamChunk,
        position: &mut Place,
        scanner: &mut StreamScanner,
    ) -> Result<(), String> {
        for entry in &chunk.entries {
            let bytes = &check_continuity(entry, position, scanner)?.payload;
            let (at, mut chain, mut from, mut transactions) =
                (position.at, position.chain, 0, position.groups);
            let scanned = scanner.scan(bytes, |transaction| {
                let end = at.advance(transaction.end as u64);
                transactions += 1;
                if self.bases.contains_key(&end) {
                    chain = chain.extend(&bytes[from..transaction.end]);
                    from = transaction.end;
                    let place = Place {
                        at: end,
                        chain,
                        groups: transactions,
                        db: transaction.db,
                    };
                    compare_bases(&self.bases, &mut self.found.damage, &place);
                }
            });
            scanned.map_err(|e| e.to_string())?;
            *position = Place {
                at: at.advance(bytes.len() as u64),
                chain: chain.extend(&bytes[from..]),
                groups: transactions,
                db: scanner.db(),
            };
        }
        Ok(())
    }

    async fn check_rdbs(&mut self) -> Result<(), ArchiveError> {
        for base in std::mem::take(&mut self.bases).into_values().flatten() {
            self.found.bases += 1;
            match self.check_rdb(&base).await {
                Ok(None) => {}
                Ok(Some(problem)) => self.found.damage.push(format!("base {}: {problem}", base.name)),
                Err(e)
                    if e.is_not_found()
                        && !self
                            .archive
                            .base_objects(base.at())
                            .await?
                            .manifests
                            .contains(&base.name) => {}
                Err(e) => self.record_damage(e)?,
            }
        }
        Ok(())
    }

    /// Checks a base's RDB, and returns the problem if there is one.
    async fn check_rdb(&mut self, base: &Base) -> Result<Option<String>, ArchiveError> {
        let mut chunks = self.archive.rdb(&base.name, 0).await?;
        let mut check = RdbCheck::default();
        while let Some(chunk) = chunks.try_next().await? {
            self.found.bytes += chunk.len() as u64;
            if let Err(e) = check.feed(&chunk, |_| {}) {
                return Ok(Some(format!("its RDB can't be read: {e}")));
            }
            self.report_and_wait().await;
        }
        Ok(match check.finish() {
            Err(e) => Some(format!("its RDB can't be read: {e}")),
            Ok(rdb) if rdb.checksum != base.name.checksum => {
                Some(format!("its RDB has the wrong checksum {:016x}", rdb.checksum))
            }
            Ok(CheckedRdb { summary, .. }) => (!summary.matches(base)).then(|| {
                let actual = (summary.bytes, summary.keys, summary.digest.to_u128());
                let claimed = (base.bytes, base.keys, base.digest);
                format!("its RDB's size, key count and digest are {actual:?}, but should be {claimed:?}")
            }),
        })
    }
}

/// Compares `place`, which is the stream's state at one offset, with each base at that offset. Records damage for each base that differs.
fn compare_bases(bases: &BTreeMap<Offset, Vec<Base>>, damage: &mut Vec<String>, place: &Place) {
    for base in bases.get(&place.at).into_iter().flatten() {
        let (name, claimed) = (base.name, Place::at_base(base));
        if claimed != *place {
            let problem = format!(
                "base {name} does not match the archived stream: the base records {claimed:?}, the stream has {place:?}"
            );
            damage.push(problem);
        }
    }
}

/// Checks that `entry` continues the stream at `position`, and that its metadata and checksum are right.
fn check_continuity<'a>(
    entry: &'a v1::TailEntry,
    position: &Place,
    scanner: &StreamScanner,
) -> Result<&'a v1::Entry, String> {
    let actual = entry.entry.as_ref().ok_or("an archived entry is empty")?;
    let claimed = (
        actual.start,
        Chain::from_u64(actual.chain),
        entry.first_txid,
        entry.db,
        entry.at_group_start,
    );
    let expected = (
        position.at.get(),
        position.chain,
        position.groups + 1,
        scanner.db().get(),
        scanner.at_boundary(),
    );
    if claimed != expected {
        return Err(format!(
            "an entry records {claimed:?} (offset, chain, transaction number, database, starts a transaction), \
             but the entries before it require {expected:?}"
        ));
    }
    if payload_crc(&actual.payload) != actual.payload_crc {
        return Err(format!(
            "the entry at offset {} has a wrong checksum",
            actual.start
        ));
    }
    Ok(actual)
}
