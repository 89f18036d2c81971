//! Resolves a *moment* (the tail, an offset, a txid or a time) to a position in the journal and a base to start from.

mod by_time;
mod timeline;

use crate::config::REBUILD_CONFIRM_DEADLINE;
use crate::source::{HistoryError, Moment, StreamPosition, find_position, next_entry};
use bytes::{Buf, BytesMut};
use redoubt_client::{Client, ClientError, Reason};
use redoubt_env::Env;
use redoubt_resp::command_table::{Fact, Facts};
use redoubt_resp::stream::commands;
use redoubt_types::{Base, Chain, Offset, Txid, WallTime};

/// A command longer than this counts as a write, without being read to its end.
const NON_WRITE_BYTES_MAX: usize = 64 * 1024;

/// Why a moment can't be resolved.
#[derive(Debug, thiserror::Error)]
pub enum MomentError {
    /// The journal's tail can't be confirmed, or no node lists its bases. A refusal as invalid means that a clock's jump hides the moment.
    #[error("{}", describe_refusal(.0))]
    Journal(#[from] ClientError),
    /// The moment is older than the retained history.
    #[error(
        "that moment is before offset {oldest}, the oldest that can be restored: the earlier history is trimmed. Restore from \
         an archive, or keep more history (--retain-seconds, --archive-keep)"
    )]
    TooOld {
        /// The oldest offset that can be restored.
        oldest: Offset,
    },
    /// The journal began by adopting the dataset of a running server, and the moment is before that adoption.
    #[error(
        "that moment is before the journal begins: it begins at offset {at}, with the dataset of the adopted server, and has no \
         earlier history"
    )]
    BeforeAdoption {
        /// The offset at which the journal begins.
        at: Offset,
        /// When the dataset was taken.
        captured: WallTime,
    },
    /// The moment is before the first write.
    #[error("nothing had been written at that moment: the journal's first write is at offset {at}")]
    BeforeFirstWrite {
        /// The offset of the first write.
        at: Offset,
        /// When it was captured.
        captured: WallTime,
    },
    /// The journal has no writes.
    #[error("nothing has been written to the journal yet")]
    NothingWritten,
    /// The offset is beyond the tail.
    #[error("offset {asked} lies beyond the journal's confirmed tail {tail}")]
    BeyondTail {
        /// The requested offset.
        asked: Offset,
        /// The tail.
        tail: Offset,
    },
    /// There is no such transaction.
    #[error("there is no transaction {asked}: the journal's last one is {last}")]
    NoGroup {
        /// The requested txid.
        asked: Txid,
        /// The journal's last txid.
        last: u64,
    },
    /// The journal can't be read.
    #[error("{0}")]
    History(#[from] HistoryError),
}

fn describe_refusal(error: &ClientError) -> String {
    match error {
        ClientError::Refused {
            reason: Reason::Invalid,
            message,
        } => message.clone(),
        _ => format!("the journal's tail can't be confirmed: {error}"),
    }
}

/// A position in the journal, and the base from which to reach it.
#[derive(Clone)]
pub(crate) struct RestorePoint {
    /// The base to start from. `None` means an empty dataset at offset 0.
    pub(crate) base: Option<Base>,
    pub(crate) position: StreamPosition,
    /// The latest capture time of any earlier transaction. `None` for the tail, which is resolved without reading the stream.
    pub(crate) captured: Option<WallTime>,
    /// The journal's tail during the search.
    pub(crate) tail: Offset,
}

impl RestorePoint {
    /// Chooses another base if the nodes have removed this point's base, and returns whether it did. The nodes thin out their bases, so a
    /// base can vanish while the stream around it stays.
    pub(crate) async fn replace_removed_base(&mut self, client: &Client) -> bool {
        if self.base.is_none() {
            return false;
        }
        let listed = client.bases().await;
        listed.is_ok_and(|(bases, beginning)| self.choose_base_again(usable_starts(bases, beginning)))
    }

    fn choose_base_again(&mut self, starts: Vec<Option<Base>>) -> bool {
        if starts.contains(&self.base) {
            return false;
        }
        let goal = self.position.at;
        let is_early = |start: &Option<Base>| start.as_ref().is_none_or(|base| base.at() <= goal);
        let Some(start) = starts.into_iter().rfind(is_early) else {
            return false;
        };
        self.base = start;
        true
    }
}

/// Returns the bases that still have their following stream, oldest first. `None` is the empty dataset of an untrimmed journal.
fn usable_starts(bases: Vec<Base>, beginning: Offset) -> Vec<Option<Base>> {
    let bases = bases.into_iter().filter(|base| base.at() >= beginning).map(Some);
    let empty_start = (beginning == Offset::ZERO).then_some(None);
    empty_start.into_iter().chain(bases).collect()
}

/// Returns the oldest position that can be restored.
pub(super) async fn oldest_position(client: &Client) -> Result<StreamPosition, MomentError> {
    let (bases, beginning) = client.bases().await?;
    let starts = usable_starts(bases, beginning);
    let start = starts.first().ok_or(MomentError::TooOld { oldest: beginning })?;
    Ok(StreamPosition::at_base(start.as_ref()))
}

/// Finds `moment` in the journal. Also finds the newest base that lies before `moment` and that some node still holds.
///
/// # Errors
/// When the moment is outside the retained history or before the first write, or the journal can't be read.
pub(crate) async fn resolve(env: &Env, client: &Client, moment: Moment) -> Result<RestorePoint, MomentError> {
    let point = locate(env, client, moment).await?;
    require_a_write(env, client, &point).await?;
    Ok(point)
}

/// Refuses a past moment before the first write. The user could mistake an empty dataset for the wanted data.
pub(super) async fn require_a_write(
    env: &Env,
    client: &Client,
    point: &RestorePoint,
) -> Result<(), MomentError> {
    if point.base.is_some() || point.captured.is_none() {
        return Ok(());
    }
    match first_write(env, client, point.tail).await? {
        None => Err(MomentError::NothingWritten),
        Some((at, captured)) if point.position.at <= at => {
            Err(MomentError::BeforeFirstWrite { at, captured })
        }
        Some(_) => Ok(()),
    }
}

/// Like [`resolve`], but accepts a moment before the first write.
pub(super) async fn locate(env: &Env, client: &Client, moment: Moment) -> Result<RestorePoint, MomentError> {
    let mut end = client.describe(REBUILD_CONFIRM_DEADLINE).await?.position;
    let (bases, beginning) = client.bases().await?;
    if bases.last().is_some_and(|base| base.at() > end.tail) {
        // A compaction has ended between the two requests, and its base may be the only one left.
        end = client.describe(REBUILD_CONFIRM_DEADLINE).await?.position;
    }
    match moment {
        Moment::Offset(asked) if asked > end.tail => {
            let tail = end.tail;
            return Err(MomentError::BeyondTail { asked, tail });
        }
        Moment::Txid(asked) if asked.get() > end.groups => {
            let last = end.groups;
            return Err(MomentError::NoGroup { asked, last });
        }
        _ => {}
    }
    let starts = usable_starts(bases, beginning);
    let too_old = || match starts.first().and_then(Option::as_ref) {
        Some(base) if is_adopted(base) => MomentError::BeforeAdoption {
            at: base.at(),
            captured: base.captured,
        },
        oldest => MomentError::TooOld {
            oldest: oldest.map_or(beginning, Base::at),
        },
    };
    let found = match moment {
        Moment::Time(time) => Some(
            by_time::find(env, client, &starts, time, end.tail)
                .await?
                .ok_or_else(too_old)?,
        ),
        _ => None,
    };
    let goal = found.map_or(moment, |found| Moment::Offset(found.at));
    let is_before_goal = |base: &&Option<Base>| goal.is_at_or_after(&StreamPosition::at_base(base.as_ref()));
    let base = starts.iter().rfind(is_before_goal).ok_or_else(too_old)?.clone();
    let from = StreamPosition::at_base(base.as_ref());
    let position = match (moment, found) {
        (_, Some(found)) => found,
        (Moment::Tail, _) => StreamPosition {
            at: end.tail,
            chain: end.tail_chain,
            transactions: end.groups,
            db: end.db,
            captured: from.captured,
        },
        _ => find_position(env, client, from, moment, end.tail).await?,
    };
    Ok(RestorePoint {
        base,
        position,
        captured: (moment != Moment::Tail).then_some(position.captured),
        tail: end.tail,
    })
}

/// Whether the journal begins with `base`, the dataset of an adopted server.
fn is_adopted(base: &Base) -> bool {
    base.chain == Chain::behind_adopted(base.name.checksum)
}

/// Returns the offset and capture time of the first write. The journal must be untrimmed.
async fn first_write(
    env: &Env,
    client: &Client,
    tail: Offset,
) -> Result<Option<(Offset, WallTime)>, HistoryError> {
    let (mut at, mut unread) = (Offset::ZERO, BytesMut::new());
    if tail == at {
        return Ok(None);
    }
    let mut tailer = client.tail(at, true);
    while at < tail {
        let entry = next_entry(env, &mut tailer, tail).await?;
        unread.extend_from_slice(&entry.bytes);
        let mut consumed = 0;
        for command in commands(&unread) {
            let command = command?;
            if !Facts::of_name(command.name()).has_any(&[Fact::Housekeeping, Fact::Publishes]) {
                return Ok(Some((at, entry.captured)));
            }
            consumed += command.raw.len();
            at = at.advance(command.raw.len() as u64);
        }
        unread.advance(consumed);
        if unread.len() > NON_WRITE_BYTES_MAX {
            return Ok(Some((at, entry.captured)));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::{BaseName, Db, ReplId};

    fn base(at: u64) -> Base {
        Base {
            name: BaseName {
                at: Offset::new(at),
                checksum: 1,
            },
            replid: ReplId::from_random([7; 20]),
            chain: Chain::EMPTY,
            groups: 1,
            db: Db::new(0),
            captured: WallTime::from_ms(0),
            bytes: 18,
            rdb_version: 10,
            server: String::new(),
            keys: 1,
            digest: 0,
        }
    }

    #[test]
    fn a_removed_base_is_replaced_by_the_newest_start_before_the_point() {
        for (held, beginning, expected) in [
            (vec![10, 20, 30, 40], 10, (false, Some(30))),
            (vec![10, 20, 40], 10, (true, Some(20))),
            (vec![10, 35, 40], 10, (true, Some(35))),
            (vec![40], 0, (true, None)),
            (vec![20, 40], 25, (false, Some(30))),
        ] {
            let mut point = RestorePoint {
                base: Some(base(30)),
                position: StreamPosition::at_base(Some(&base(35))),
                captured: None,
                tail: Offset::new(50),
            };
            let bases = held.iter().copied().map(base).collect();
            let is_replaced = point.choose_base_again(usable_starts(bases, Offset::new(beginning)));
            let chosen = point.base.map(|base| base.at().get());
            assert_eq!((is_replaced, chosen), expected, "{held:?}");
        }
    }
}
