//! Detaches a target server from the journal. While a target follows the journal, the expiry times of its keys are deferred far into the
//! future. Detaching sets those times to their real values.
//!
//! This is safe only if the target applies no more writes from the journal (H20, see the `expiry` module). The target stores its position
//! in the journal under a special key. So the first step writes into that key that detaching has begun. That record stops a running replay
//! at its next write, and keeps any other replay from starting. Every deferred time is then set to its real value, key by key and field by
//! field. A key or field whose time has passed expires at once, as on a promoted replica. An interrupted run can be repeated, because a
//! real time is not mistaken for a deferred time.

use super::batch::{Batch, Outcome};
use super::endpoint::Endpoint;
use super::expiry::restored;
use super::position::{Position, Stage, Unfollowable};
use super::target::{Target, TargetError, accepted};
use super::{SinkError, refused, unfit};
use redoubt_env::Env;
use redoubt_env::net::Net;
use redoubt_resp::reply::Value;
use redoubt_types::{Db, Offset};
use std::sync::Arc;

/// The `COUNT` argument of each SCAN and HSCAN.
const SCAN_COUNT: &[u8] = b"500";

/// The result of detaching a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DetachReport {
    /// The target has applied the stream up to this offset.
    pub at: Offset,
    /// The number of keys whose real expiry time was set.
    pub keys: u64,
    /// The number of hash fields whose real expiry time was set.
    pub fields: u64,
}

/// Detaches the target at `endpoint`, whose position is stored under `key`. The function does not contact the journal, which may no longer
/// exist.
///
/// # Errors
/// When the target has no valid position, is broken or still loading a base, or a command fails. The call is safe to repeat.
pub async fn detach(
    env: &Env,
    net: Arc<dyn Net>,
    endpoint: &Endpoint,
    key: &str,
) -> Result<DetachReport, SinkError> {
    let failed = |e: TargetError| refused(endpoint, &e);
    let unfit = |why| unfit(endpoint, why);
    let mut target = Target::open(env, &net, endpoint).await.map_err(failed)?;
    let stored = target.watch(key).await.map_err(failed)?;
    let stored = stored.ok_or_else(|| unfit(Unfollowable::NoPosition))?;
    let mut position =
        Position::parse(&stored).ok_or_else(|| unfit(Unfollowable::NotAPosition(key.to_owned())))?;
    let mut report = DetachReport {
        at: position.place.offset,
        keys: 0,
        fields: 0,
    };
    match position.stage {
        Stage::Detached => return Ok(report),
        Stage::Broken => return Err(unfit(Unfollowable::Broken(report.at))),
        Stage::Loading(loading) => return Err(unfit(Unfollowable::Loading(loading.base.at))),
        Stage::Following | Stage::Detaching => {}
    }
    position.writer = env.random_nonzero();
    position.stage = Stage::Detaching;
    write_position(&mut target, endpoint, key, &position).await?;
    // Open a new connection. After a write, `write_position` leaves the old connection inside a new MULTI, and the following commands must
    // not run inside a transaction.
    let mut target = Target::open(env, &net, endpoint).await.map_err(failed)?;
    let dbs = target.state().await.map_err(failed)?.keys;
    for (db, _) in dbs {
        restore_db(&mut target, db, &mut report).await.map_err(failed)?;
    }
    let mut target = Target::open(env, &net, endpoint).await.map_err(failed)?;
    target.watch(key).await.map_err(failed)?;
    position.stage = Stage::Detached;
    write_position(&mut target, endpoint, key, &position).await?;
    Ok(report)
}

/// Writes only the position. The connection must already have sent WATCH.
pub(crate) async fn write_position(
    target: &mut Target,
    endpoint: &Endpoint,
    key: &str,
    position: &Position,
) -> Result<(), SinkError> {
    target.multi().await.map_err(|e| refused(endpoint, &e))?;
    let mut batch = Batch::new(position.place.clone());
    let value = position.to_string();
    batch.finish(key, &value);
    match target.apply(&batch, key, &value).await {
        Ok(Outcome::Applied) => Ok(()),
        Ok(Outcome::Failed(failure)) => Err(SinkError::Failed(failure)),
        Ok(Outcome::RetryLater(why)) => Err(refused(endpoint, &TargetError::Temporary(why))),
        Ok(Outcome::PositionChanged) => Err(unfit(endpoint, Unfollowable::Taken(position.place.offset))),
        Err(e) => Err(refused(endpoint, &e)),
    }
}

/// Returns the next cursor and the elements of a reply to SCAN or HSCAN.
fn parse_scan_reply(reply: &Value) -> Option<(Vec<u8>, Vec<&[u8]>)> {
    let [cursor, items] = reply.as_array()? else {
        return None;
    };
    let items = items.as_array()?.iter().filter_map(Value::as_bytes);
    Some((cursor.as_bytes()?.to_vec(), items.collect()))
}

fn unreadable_reply(command: &str) -> TargetError {
    TargetError::Refused {
        command: command.to_owned(),
        error: "an unreadable value".to_owned(),
    }
}

/// Sets the real expiry times of all keys and hash fields in `db`.
async fn restore_db(target: &mut Target, db: Db, report: &mut DetachReport) -> Result<(), TargetError> {
    target.call(&[b"SELECT", db.to_string().as_bytes()]).await?;
    let mut cursor = b"0".to_vec();
    loop {
        let reply = target.call(&[b"SCAN", &cursor, b"COUNT", SCAN_COUNT]).await?;
        let (next, keys) = parse_scan_reply(&reply).ok_or_else(|| unreadable_reply("SCAN"))?;
        let queries = |key| [vec![&b"PEXPIRETIME"[..], key], vec![&b"TYPE"[..], key]];
        let request: Vec<_> = keys.iter().copied().flat_map(queries).collect();
        let replies = target.call_many(&request).await?;
        for (key, pair) in keys.iter().zip(replies.as_chunks::<2>().0) {
            if pair[1].as_str() == Some("hash") {
                restore_fields(target, key, report).await?;
            }
            let time = pair[0].as_int().ok_or_else(|| unreadable_reply("PEXPIRETIME"))?;
            if let Some(time) = restored(time) {
                target
                    .call(&[b"PEXPIREAT", key, time.to_string().as_bytes()])
                    .await?;
                report.keys += 1;
            }
        }
        cursor = next;
        if cursor == b"0" {
            return Ok(());
        }
    }
}

/// Sets the real expiry times of one hash's fields.
async fn restore_fields(
    target: &mut Target,
    key: &[u8],
    report: &mut DetachReport,
) -> Result<(), TargetError> {
    let mut cursor = b"0".to_vec();
    loop {
        let reply = target
            .call(&[b"HSCAN", key, &cursor, b"COUNT", SCAN_COUNT])
            .await?;
        let (next, pairs) = parse_scan_reply(&reply).ok_or_else(|| unreadable_reply("HSCAN"))?;
        let names: Vec<&[u8]> = pairs.as_chunks::<2>().0.iter().map(|pair| pair[0]).collect();
        if !names.is_empty() {
            let count = names.len().to_string();
            let mut request: Vec<&[u8]> = vec![b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
            request.extend(&names);
            let reply = target.reply_to(&request).await?;
            let Some(times) = expiry_times(reply)? else {
                return Ok(());
            };
            for (name, time) in names.iter().zip(times) {
                if let Some(time) = time.as_int().and_then(restored) {
                    let time = time.to_string();
                    target
                        .call(&[b"HPEXPIREAT", key, time.as_bytes(), b"FIELDS", b"1", name])
                        .await?;
                    report.fields += 1;
                }
            }
        }
        cursor = next;
        if cursor == b"0" {
            return Ok(());
        }
    }
}

/// Reads the reply to `HPEXPIRETIME`. Returns `None` if the server lacks the command and so has no field expiry, or if the hash has expired.
fn expiry_times(reply: Value) -> Result<Option<Vec<Value>>, TargetError> {
    match reply {
        Value::Array(times) => Ok(Some(times)),
        Value::Error(error) if error.starts_with(b"ERR unknown command") => Ok(None),
        other => accepted("HPEXPIRETIME", other).map(|_| None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_read_of_expiry_times_fails_the_detach() {
        let error = |text: &'static str| Value::Error(text.as_bytes().into());
        assert!(matches!(
            expiry_times(error("ERR unknown command 'HPEXPIRETIME'")),
            Ok(None)
        ));
        assert!(matches!(expiry_times(Value::Null), Ok(None)));
        assert!(
            expiry_times(error(
                "NOPERM User feed has no permissions to run the 'hpexpiretime' command"
            ))
            .is_err()
        );
    }
}
