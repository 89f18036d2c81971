//! Reads the parts of the stream that may hold a time, so that [`Timeline`] can choose the position.
//!
//! A part runs from a base at or before the wanted time to the next base. It is read to its end, because a clock may jump back after the
//! wanted time. A journal without a jump has one such part. A part that ends earlier than it begins is read too.

use super::MomentError;
use super::timeline::Timeline;
use crate::source::{HistoryError, Moment, PositionSearch, StreamPosition, next_entry};
use redoubt_client::{Client, ClientError, Reason, TailError, Tailer};
use redoubt_env::Env;
use redoubt_types::limits::CLOCK_DIFFERENCE_MAX;
use redoubt_types::warning::rough_duration;
use redoubt_types::{Base, Offset, WallTime};
use std::collections::BTreeMap;

/// Returns the position at `wanted`, or `None` if that time is before all `starts`.
pub(super) async fn find(
    env: &Env,
    client: &Client,
    starts: &[Option<Base>],
    wanted: WallTime,
    tail: Offset,
) -> Result<Option<StreamPosition>, MomentError> {
    let mut dated = Vec::from_iter(starts.contains(&None).then(StreamPosition::default));
    let bases = Vec::from_iter(
        starts
            .iter()
            .flatten()
            .map(|base| StreamPosition::at_base(Some(base))),
    );
    for equal in bases.chunk_by(|a, b| a.captured == b.captured) {
        let is_at_an_end = [bases.first(), bases.last()].contains(&equal.first());
        match equal[0].captured > wanted && (equal.len() > 1 || is_at_an_end) {
            true => dated.extend(date_by_stream(env, client, equal, wanted, tail).await?),
            false => dated.extend(equal),
        }
    }
    let (mut timeline, mut reader) = (Timeline::new(wanted), None);
    // The moment lies beyond the part with this index.
    let skips = |index: usize| dated.get(index + 1).is_some_and(|end| end.captured <= wanted);
    for (index, start) in dated.iter().enumerate() {
        let (next, mut is_optional) = (dated.get(index + 1), false);
        if reader.is_none() {
            if index > 0 || !starts.contains(&None) {
                timeline.add_base(start.at, start.captured);
            }
            if start.captured > wanted {
                let end = match next {
                    Some(next) => Some(next.captured),
                    None if start.at < tail => time_beside(env, client, tail, tail).await?,
                    None => None,
                };
                is_optional = end.is_some_and(|end| start.captured.since(end) > CLOCK_DIFFERENCE_MAX);
                if !is_optional {
                    continue;
                }
            } else if next.is_some_and(|next| next.captured <= wanted) {
                continue;
            }
        }
        let open = reader.get_or_insert_with(|| Reader {
            search: PositionSearch::new(*start, Moment::Tail, tail),
            tailer: None,
        });
        let (known, until) = (timeline.crossings(), next.map_or(tail, |next| next.at.min(tail)));
        match open.read(env, client, until, &mut timeline).await {
            Ok(()) if next.is_none() => timeline.end(open.search.position()),
            Ok(()) if !(timeline.is_past() || (is_optional && skips(index + 1))) => continue,
            Err(error) if !is_gap(&error) => return Err(error.into()),
            // An archive may lack the stream after the moment.
            Err(_) if is_optional && next.is_some() => {}
            Err(error) if timeline.crossings() == known => return Err(error.into()),
            _ => {}
        }
        reader = None;
    }
    timeline.choose().map_err(|jump| {
        let message = format!(
            "that time is uncertain, because the master's clock jumped back by {} at offset {}. Choose the moment with --to-offset or \
             --to-txid instead. `redoubt tail` shows the commands with their offsets",
            rough_duration(jump.length),
            jump.at
        );
        let reason = Reason::Invalid;
        ClientError::Refused { reason, message }.into()
    })
}

struct Reader {
    search: PositionSearch,
    /// It is opened only when needed, because an archive may lack the stream after a base.
    tailer: Option<Tailer>,
}

impl Reader {
    async fn read(
        &mut self,
        env: &Env,
        client: &Client,
        until: Offset,
        timeline: &mut Timeline<StreamPosition>,
    ) -> Result<(), HistoryError> {
        while self.search.position().at < until {
            let before = self.search.position();
            let tailer = self.tailer.get_or_insert_with(|| client.tail(before.at, true));
            let entry = next_entry(env, tailer, until).await?;
            self.search.add(&entry)?;
            timeline.add_entry(entry.start, entry.captured, before);
        }
        Ok(())
    }
}

/// Returns the time of the entry at `at`, or that of the last entry if `at` is the tail. Returns `None` in a gap.
async fn time_beside(
    env: &Env,
    client: &Client,
    at: Offset,
    tail: Offset,
) -> Result<Option<WallTime>, HistoryError> {
    let from = at.min(Offset::new(tail.get().saturating_sub(1)));
    match next_entry(env, &mut client.tail(from, true), tail).await {
        Err(error) if is_gap(&error) => Ok(None),
        entry => Ok(Some(entry?.captured)),
    }
}

/// Whether the source lacks this part of the stream. After any other error, the unread part may still show a clock's jump.
fn is_gap(error: &HistoryError) -> bool {
    use TailError::{BeforeBeginning, BeyondEnd, DamagedEverywhere};
    matches!(
        error,
        HistoryError::Short(_)
            | HistoryError::Tail(BeforeBeginning { .. } | BeyondEnd { .. } | DamagedEverywhere(_))
    )
}

/// Returns those of the `bases` that show where `wanted` lies among them. They all have the same time, which is too late. Up to version
/// 0.1.2, each base carried on the time of a clock that had once been ahead. So the stream beside a base has to give its time.
async fn date_by_stream(
    env: &Env,
    client: &Client,
    bases: &[StreamPosition],
    wanted: WallTime,
    tail: Offset,
) -> Result<Vec<StreamPosition>, HistoryError> {
    let date = |index: usize| async move {
        let mut base = bases[index];
        if let Some(time) = time_beside(env, client, base.at, tail).await? {
            base.captured = base.captured.min(base.captured.followed_by(time));
        }
        Ok::<_, HistoryError>(base)
    };
    let (mut earlier, mut later) = (0, bases.len() - 1);
    let mut dated = BTreeMap::from([(later, date(later).await?)]);
    if dated[&later].captured == bases[later].captured {
        return Ok(bases.to_vec());
    }
    while earlier < later && dated[&later].captured > wanted {
        let middle = earlier.midpoint(later);
        let base = date(middle).await?;
        dated.insert(middle, base);
        match base.captured > wanted {
            true => later = middle,
            false => earlier = middle + 1,
        }
    }
    Ok(dated.into_values().collect())
}
