//! Checks an archive for damage.
//!
//! It reads the whole archive and checks that:
//! - each object's checksum matches;
//! - the stream continues from object to object without missing a byte, and its counts are right;
//! - each base has the same chain, transaction count and database as the stream at that offset;
//! - each RDB matches its manifest.

use crate::format::Stretch;
use crate::span::{Gap, Place};
use crate::store::{ArchiveError, Shelf};
use futures_util::StreamExt;
use redoubt_env::{Env, RateLimit};
use redoubt_proto::v1;
use redoubt_rdb::RdbReader;
use redoubt_resp::stream::StreamScanner;
use redoubt_types::{Base, BaseChecksum, Chain, Offset, payload_crc};
use std::collections::BTreeMap;
use std::num::NonZeroU64;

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

/// Verifies the whole archive, reading at most `rate` bytes per second. Calls `told` with the number of bytes read so far.
///
/// # Errors
/// When the store fails. It is then unknown whether the archive is intact.
pub async fn verify(
    env: &Env,
    shelf: &Shelf,
    rate: Option<NonZeroU64>,
    told: impl FnMut(u64) + Send,
) -> Result<Verified, ArchiveError> {
    let mut check = Check {
        pace: Pace {
            env: env.clone(),
            limit: RateLimit::new(rate, env.now()),
            told,
        },
        shelf: shelf.clone(),
        found: Verified::default(),
        bases: BTreeMap::new(),
    };
    check.manifests().await?;
    check.stream().await?;
    check.rdbs().await?;
    Ok(check.found)
}

struct Check<F> {
    pace: Pace<F>,
    shelf: Shelf,
    found: Verified,
    /// The bases with readable manifests, by offset.
    bases: BTreeMap<Offset, Vec<Base>>,
}

impl<F: FnMut(u64) + Send> Check<F> {
    /// Records `error` if it means damage. Otherwise the store has failed, and the error is returned.
    fn damaged(&mut self, error: ArchiveError) -> Result<(), ArchiveError> {
        if !error.is_damage() {
            return Err(error);
        }
        self.found.damage.push(error.to_string());
        Ok(())
    }

    async fn manifests(&mut self) -> Result<(), ArchiveError> {
        for name in self.shelf.base_names().await?.0 {
            match self.shelf.base(&name).await {
                Ok(base) => self.bases.entry(base.at()).or_default().push(base),
                Err(e) => self.damaged(e)?,
            }
        }
        Ok(())
    }

    async fn stream(&mut self) -> Result<(), ArchiveError> {
        let names: Vec<Offset> = self.shelf.spans(None).await?.into_iter().collect();
        // The end of the previous object, if it could be read.
        let mut here: Option<Place> = None;
        for (i, name) in names.iter().enumerate() {
            if let Some(here) = here.filter(|here| here.at != *name) {
                let what = format!("the stream ends at {}, and goes on only at {name}", here.at);
                self.found.damage.push(what);
            }
            let stretch = match self.shelf.stretch(*name, *name).await {
                Ok(stretch) => stretch,
                // A writer may have removed an expired object since the listing.
                Err(e) if e.is_not_found() && self.is_gone(*name).await? => continue,
                Err(e) => {
                    self.damaged(e)?;
                    here = None;
                    continue;
                }
            };
            if self.found.spans == 0 {
                self.found.beginning = stretch.span.start.at;
            }
            self.found.spans += 1;
            let start = stretch.span.start;
            let gap = Gap {
                from: *name,
                to: start.at,
            };
            let joins = here.is_none_or(|here| here == start) && (i == 0 || start.at == *name);
            if !joins && !stretch.span.gaps.contains(&gap) {
                let what = format!("the object {name} does not begin where the one before it ends");
                self.found.damage.push(what);
            }
            let span = stretch.span.clone();
            if let Some(what) = self.span(*name, stretch).await? {
                self.found.damage.push(format!("the object {name}: {what}"));
            }
            here = Some(span.end);
            (self.found.end, self.found.gaps) = (span.end.at, span.gaps);
        }
        // A base past the end of the stream is unusable until the stream reaches it.
        self.bases.retain(|at, _| *at <= self.found.end);
        Ok(())
    }

    /// Whether an object was removed because it expired. In that case no older object remains.
    async fn is_gone(&self, name: Offset) -> Result<bool, ArchiveError> {
        Ok(self
            .shelf
            .spans(None)
            .await?
            .first()
            .is_some_and(|first| *first > name))
    }

    /// Checks an object and its pieces, one piece at a time, and returns the problem if there is one. `first` is the part already read.
    async fn span(&mut self, name: Offset, first: Stretch) -> Result<Option<String>, ArchiveError> {
        let (start, end, is_in_pieces) = (first.span.start, first.span.end, !first.span.pieces.is_empty());
        self.compare(&start);
        let (mut here, mut scanner, mut stretch) = (start, StreamScanner::with_db(start.db), first);
        loop {
            let from = here.at;
            if let Err(what) = self.follow(&stretch, &mut here, &mut scanner) {
                return Ok(Some(what));
            }
            // Free the memory before waiting.
            drop(stretch);
            self.found.bytes += here.at.since(from).unwrap_or(0);
            self.pace.keep(self.found.bytes).await;
            if !is_in_pieces || here.at >= end.at {
                break;
            }
            stretch = match self.shelf.stretch(name, here.at).await {
                Ok(stretch) => stretch,
                Err(e) if e.is_not_found() && self.is_gone(name).await? => return Ok(None),
                Err(e) if e.is_damage() => return Ok(Some(e.to_string())),
                Err(e) => return Err(e),
            };
        }
        let is_whole = here == end && scanner.at_boundary();
        Ok((!is_whole).then(|| format!("it ends at {here:?}, and its header says {end:?}")))
    }

    /// Advances `here` through the entries of an object, and compares each base on the way with the stream.
    fn follow(
        &mut self,
        stretch: &Stretch,
        here: &mut Place,
        scanner: &mut StreamScanner,
    ) -> Result<(), String> {
        for entry in &stretch.entries {
            let bytes = &continues(entry, here, scanner)?.payload;
            let (at, mut chain, mut from, mut groups) = (here.at, here.chain, 0, here.groups);
            let scanned = scanner.scan(bytes, |group| {
                let end = at.advance(group.end as u64);
                groups += 1;
                if self.bases.contains_key(&end) {
                    chain = chain.extend(&bytes[from..group.end]);
                    from = group.end;
                    let place = Place {
                        at: end,
                        chain,
                        groups,
                        db: group.db,
                    };
                    compare(&self.bases, &mut self.found.damage, &place);
                }
            });
            scanned.map_err(|e| e.to_string())?;
            *here = Place {
                at: at.advance(bytes.len() as u64),
                chain: chain.extend(&bytes[from..]),
                groups,
                db: scanner.db(),
            };
        }
        Ok(())
    }

    fn compare(&mut self, place: &Place) {
        compare(&self.bases, &mut self.found.damage, place);
    }

    async fn rdbs(&mut self) -> Result<(), ArchiveError> {
        for base in std::mem::take(&mut self.bases).into_values().flatten() {
            self.found.bases += 1;
            match self.rdb(&base).await {
                Ok(None) => {}
                Ok(Some(what)) => self.found.damage.push(format!("base {}: {what}", base.name)),
                Err(e) if e.is_not_found() && !self.shelf.base_names().await?.0.contains(&base.name) => {}
                Err(e) => self.damaged(e)?,
            }
        }
        Ok(())
    }

    /// Checks a base's RDB, and returns the problem if there is one.
    async fn rdb(&mut self, base: &Base) -> Result<Option<String>, ArchiveError> {
        let mut chunks = self.shelf.rdb(&base.name, 0).await?;
        let (mut reader, mut checksum) = (RdbReader::new(), BaseChecksum::default());
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk?;
            checksum = checksum.extend(&chunk);
            self.found.bytes += chunk.len() as u64;
            if let Err(e) = reader.feed(&chunk) {
                return Ok(Some(format!("its RDB can't be read: {e}")));
            }
            self.pace.keep(self.found.bytes).await;
        }
        if checksum.get() != base.name.checksum {
            return Ok(Some(format!("its RDB has checksum {:016x}", checksum.get())));
        }
        let summary = match reader.finish() {
            Ok(summary) => summary,
            Err(e) => return Ok(Some(format!("its RDB can't be read: {e}"))),
        };
        let (has, says) = (
            (
                summary.bytes,
                summary.keys,
                u128::from_be_bytes(summary.digest.to_bytes()),
            ),
            (base.bytes, base.keys, base.digest),
        );
        Ok((has != says).then(|| format!("its RDB has {has:?} (bytes, keys, digest), and it says {says:?}")))
    }
}

/// Records damage for each base at this offset that disagrees with the stream's `place`.
fn compare(bases: &BTreeMap<Offset, Vec<Base>>, damage: &mut Vec<String>, place: &Place) {
    for base in bases.get(&place.at).into_iter().flatten() {
        let says = Place::of(base);
        if says != *place {
            damage.push(format!(
                "base {} says {says:?} of its place, and the stream {place:?}",
                base.name
            ));
        }
    }
}

/// Checks that `entry` continues the stream at `here`, and that its metadata and checksum are right.
fn continues<'a>(
    entry: &'a v1::TailEntry,
    here: &Place,
    scanner: &StreamScanner,
) -> Result<&'a v1::Entry, String> {
    let has = entry.entry.as_ref().ok_or("an entry is empty")?;
    let said = (
        has.start,
        Chain::from_u64(has.chain),
        entry.first_txid,
        entry.db,
        entry.at_group_start,
    );
    let is = (
        here.at.get(),
        here.chain,
        here.groups + 1,
        scanner.db().get(),
        scanner.at_boundary(),
    );
    if said != is {
        return Err(format!(
            "an entry says {said:?} (offset, chain, txid, database, whole), and it is {is:?}"
        ));
    }
    if payload_crc(&has.payload) != has.payload_crc {
        return Err(format!("the entry at {} has a wrong checksum", has.start));
    }
    Ok(has)
}

/// Limits the read rate and reports progress.
struct Pace<F> {
    env: Env,
    limit: RateLimit,
    told: F,
}

impl<F: FnMut(u64)> Pace<F> {
    /// Reports `bytes` as the total read, and waits until the rate allows that total.
    async fn keep(&mut self, bytes: u64) {
        (self.told)(bytes);
        let early = self.limit.delay_for_total(bytes, self.env.now());
        if !early.is_zero() {
            self.env.sleep(early).await;
        }
    }
}
