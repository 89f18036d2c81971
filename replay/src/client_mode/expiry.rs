//! Defers expiry times, so that the target server never expires a key or field by its own clock (H20).
//!
//! An *effect* is a write command in the replication stream. A plain server drops a key at its expiry time, and a later effect then finds
//! no key. For example, consider `SET cnt 5 PXAT T`, `INCR cnt`, `PERSIST cnt`. If a master runs all three before T, `cnt` is 6. If a
//! server gets the last two after T, `cnt` is 1. A millisecond of lag is enough, so the problem remains after the replay has reached the
//! tail. While more effects can follow, the target must not expire anything by itself.
//!
//! So every absolute time T in an effect is written as T + [`DEFER_MS`]. Apart from this shift, the target then holds the same data as a
//! replica after each transaction:
//!
//! - Nothing expires by itself, because T + `DEFER_MS` is a thousand years away. A stock replica does not expire anything either; it waits
//!   for its master.
//! - When a key or field expires on the master, a command in the stream deletes it on the target. The master sends DEL or UNLINK for every
//!   expired key, before any other command touches that name, and HDEL for every expired field. The deletion is at the point in the stream
//!   where the master dropped the key or field.
//! - Commands only compare times with each other (GT, LT), test whether a time exists (NX, XX, KEEPTTL, PERSIST), or move a time together
//!   with its key (RENAME, COPY, MOVE, SWAPDB). An equal shift of all times changes none of these results.
//! - No effect has a relative time, because servers from 7.0 on make times absolute before they replicate them. An effect with a relative
//!   time is refused.
//!
//! [`restored`] undoes the shift once no more effects follow. This module does no I/O.

use redoubt_env::planted;
use redoubt_resp::command_table::is_known;
use std::borrow::Cow;
use std::str::FromStr;

/// The shift that is added to every expiry time, in milliseconds. The shift is about 1,100 years, and is a whole number of seconds. An
/// expiry time T counts the milliseconds since 1970. `DEFER_MS` must exceed every real T, so that a shifted time can be recognized by its
/// size. Because T < `DEFER_MS`, the shifted time T + `DEFER_MS` is less than 2 * `DEFER_MS`. Redis accepts no hash field time past 2^46 ms
/// (the year 4199), so `DEFER_MS` must be less than half of that limit.
pub(crate) const DEFER_MS: i64 = 35_000_000_000_000;
/// The latest expiry time of a key, in milliseconds.
const KEY_MS_MAX: i64 = i64::MAX;
/// The latest expiry time of a hash field, in milliseconds (tested on Redis 7.4 and 8.2).
const FIELD_MS_MAX: i64 = (1 << 46) - 1;

/// Why an effect's time can't be deferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExpiryError {
    /// The time is relative, so it depends on when the effect is applied.
    #[error("its expiry time is relative; client mode needs absolute times, as Redis 7.0 and later send")]
    Relative,
    /// The arguments are malformed.
    #[error("the command's expiry time is invalid")]
    Unreadable,
    /// A RESTORE holds a serialized hash whose fields have expiry times. Those times can be deferred only if the module `restored_hash`
    /// first splits the RESTORE into ordinary commands, and it could not do so.
    #[error("the command restores a hash with expiring fields, and its payload can't be parsed")]
    InsideDump,
    /// A later server's command or dump seems to have an expiry time, at an unknown position.
    #[error("this release of Redoubt does not know where the command has its expiry time: upgrade Redoubt")]
    UnknownCommand,
}

/// The arguments of a command, some of which may be rewritten.
type Args<'a> = Vec<Cow<'a, [u8]>>;

/// The options with an absolute time: each name, with its unit in milliseconds.
const ABSOLUTE: [(&str, i64); 2] = [("PXAT", 1), ("EXAT", 1000)];
const RELATIVE: [&str; 2] = ["PX", "EX"];
/// The options that are followed by a user's value. That value must not be mistaken for an option, even if it is `EX`, for example.
const WITH_VALUE: [&str; 4] = ["IFEQ", "IFNE", "IFDEQ", "IFDNE"];
/// The type bytes with which a dump begins if it holds a hash with expiring fields. Redis 7.4 and later use these bytes, and Valkey 9 uses
/// only the first one.
pub(crate) const HASHES_WITH_TIMES: std::ops::RangeInclusive<u8> = 22..=25;
/// The type bytes of Redis 8.12's sets with expiring members, and of all later types. Higher bytes are opcodes.
const TYPES_WITH_UNKNOWN_TIMES: std::ops::Range<u8> = 34..240;

/// Returns the command `args` with its expiry times deferred, or `None` if it has none.
///
/// # Errors
/// When a time is relative, unreadable or inside a dump. The command's effect would then depend on the target's clock.
pub(crate) fn deferred<'a>(args: &[&'a [u8]]) -> Result<Option<Args<'a>>, ExpiryError> {
    if planted::on("h20_expiries_are_not_deferred") {
        return Ok(None);
    }
    let name = args.first().copied().unwrap_or_default();
    // The longest of these command names has 14 bytes.
    let mut upper = [0; 14];
    let Some(upper) = upper.get_mut(..name.len()) else {
        return refuse_unknown_time(args);
    };
    upper.copy_from_slice(name);
    upper.make_ascii_uppercase();
    match &*upper {
        b"PEXPIREAT" => defer_argument(args, 2, 1, KEY_MS_MAX).map(Some),
        b"EXPIREAT" => defer_argument(args, 2, 1000, KEY_MS_MAX).map(Some),
        b"HPEXPIREAT" => defer_argument(args, 2, 1, FIELD_MS_MAX).map(Some),
        b"HEXPIREAT" => defer_argument(args, 2, 1000, FIELD_MS_MAX).map(Some),
        b"SET" => defer_option(args, 3, KEY_MS_MAX, 0),
        b"GETEX" => defer_option(args, 2, KEY_MS_MAX, 0),
        b"MSETEX" => defer_option(args, msetex_options_start(args)?, KEY_MS_MAX, 0),
        b"HSETEX" => defer_option(args, 2, FIELD_MS_MAX, 2),
        b"HGETEX" => defer_option(args, 2, FIELD_MS_MAX, 1),
        b"RESTORE" | b"RESTORE-ASKING" => defer_restore(args),
        b"EXPIRE" | b"PEXPIRE" | b"SETEX" | b"PSETEX" | b"HEXPIRE" | b"HPEXPIRE" => {
            Err(ExpiryError::Relative)
        }
        _ => refuse_unknown_time(args),
    }
}

/// Fails if a command that no tested server has seems to set an expiry time. A name with a dot belongs to a module.
fn refuse_unknown_time<'a>(args: &[&'a [u8]]) -> Result<Option<Args<'a>>, ExpiryError> {
    let name = args.first().copied().unwrap_or_default();
    let is_time_option = |arg: &&[u8]| {
        ABSOLUTE
            .iter()
            .any(|(word, _)| arg.eq_ignore_ascii_case(word.as_bytes()))
    };
    let has_time =
        name.windows(6).any(|word| word.eq_ignore_ascii_case(b"EXPIRE")) || args.iter().any(is_time_option);
    match has_time && !name.contains(&b'.') && !is_known(name) {
        true => Err(ExpiryError::UnknownCommand),
        false => Ok(None),
    }
}

/// Returns the real expiry time for a time on the target, or `None` if that time was not deferred.
pub(crate) fn restored(ms: i64) -> Option<i64> {
    ms.checked_sub(DEFER_MS).filter(|ms| *ms >= 0)
}

fn defer_argument<'a>(args: &[&'a [u8]], at: usize, unit: i64, ms_max: i64) -> Result<Args<'a>, ExpiryError> {
    let time: i64 = number_at(args, at)?;
    // Cap the time. A time near the maximum means "never", with or without the shift.
    let later = time.saturating_add(DEFER_MS / unit).min(ms_max / unit);
    let mut changed: Args<'a> = args.iter().map(|a| Cow::Borrowed(*a)).collect();
    changed[at] = Cow::Owned(later.to_string().into_bytes());
    Ok(changed)
}

/// Defers the time option among `args` from index `at` on. The option may come before `FIELDS` or, on newer servers, after the fields. Each
/// field has `args_per_field` arguments.
fn defer_option<'a>(
    args: &[&'a [u8]],
    mut at: usize,
    ms_max: i64,
    args_per_field: usize,
) -> Result<Option<Args<'a>>, ExpiryError> {
    while let Some(arg) = args.get(at) {
        let is = |name: &str| arg.eq_ignore_ascii_case(name.as_bytes());
        if let Some((_, unit)) = ABSOLUTE.iter().find(|(name, _)| is(name)) {
            return defer_argument(args, at + 1, *unit, ms_max).map(Some);
        }
        if RELATIVE.iter().any(|name| is(name)) {
            return Err(ExpiryError::Relative);
        }
        if args_per_field > 0 && is("FIELDS") {
            at += 2 + args_per_field * number_at::<u32>(args, at + 1)? as usize;
            continue;
        }
        let has_value = WITH_VALUE.iter().any(|name| is(name));
        at += if has_value { 2 } else { 1 };
    }
    Ok(None)
}

/// Returns the index at which the options of `MSETEX numkeys key value …` begin.
fn msetex_options_start(args: &[&[u8]]) -> Result<usize, ExpiryError> {
    Ok(2 + 2 * number_at::<u32>(args, 1)? as usize)
}

fn number_at<T: FromStr>(args: &[&[u8]], at: usize) -> Result<T, ExpiryError> {
    let number = args.get(at).and_then(|n| str::from_utf8(n).ok()?.parse().ok());
    number.ok_or(ExpiryError::Unreadable)
}

/// Defers the time of `RESTORE key ttl dump [options]`. A ttl of 0 means no expiry.
fn defer_restore<'a>(args: &[&'a [u8]]) -> Result<Option<Args<'a>>, ExpiryError> {
    let dump = args.get(3).ok_or(ExpiryError::Unreadable)?;
    let absolute = args[4..].iter().any(|a| a.eq_ignore_ascii_case(b"ABSTTL"));
    if args[2] != b"0" && !absolute {
        return Err(ExpiryError::Relative);
    }
    if dump.first().is_some_and(|kind| HASHES_WITH_TIMES.contains(kind)) {
        return Err(ExpiryError::InsideDump);
    }
    if dump
        .first()
        .is_some_and(|kind| TYPES_WITH_UNKNOWN_TIMES.contains(kind))
    {
        return Err(ExpiryError::UnknownCommand);
    }
    if args[2] == b"0" {
        return Ok(None);
    }
    defer_argument(args, 2, 1, KEY_MS_MAX).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn deferred_text(command: &str) -> Result<Option<String>, ExpiryError> {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let joined = |args: Vec<Cow<'_, [u8]>>| {
            let words: Vec<_> = args.iter().map(|a| String::from_utf8_lossy(a)).collect();
            words.join(" ")
        };
        deferred(&args).map(|changed| changed.map(joined))
    }

    #[test]
    fn h20_every_absolute_time_is_deferred_and_nothing_else_is_changed() {
        for (effect, deferred) in [
            ("SET k v PXAT 1", "SET k v PXAT 35000000000001"),
            (
                "set k PXAT xx get pxat 1",
                "set k PXAT xx get pxat 35000000000001",
            ),
            ("SET k v IFEQ EX EXAT 1", "SET k v IFEQ EX EXAT 35000000001"),
            ("PEXPIREAT k 7 GT", "PEXPIREAT k 35000000000007 GT"),
            ("EXPIREAT k 7", "EXPIREAT k 35000000007"),
            ("GETEX k PXAT 7", "GETEX k PXAT 35000000000007"),
            (
                "HPEXPIREAT h 7 NX FIELDS 1 f",
                "HPEXPIREAT h 35000000000007 NX FIELDS 1 f",
            ),
            (
                "HSETEX h FNX PXAT 7 FIELDS 1 EX 9",
                "HSETEX h FNX PXAT 35000000000007 FIELDS 1 EX 9",
            ),
            (
                "HSETEX h FIELDS 2 EX 1 PXAT 2 FXX PXAT 7",
                "HSETEX h FIELDS 2 EX 1 PXAT 2 FXX PXAT 35000000000007",
            ),
            (
                "MSETEX 1 EX EX PXAT 7 NX",
                "MSETEX 1 EX EX PXAT 35000000000007 NX",
            ),
            ("RESTORE k 7 \0x ABSTTL", "RESTORE k 35000000000007 \0x ABSTTL"),
            (
                "PEXPIREAT k 9223372036854775807",
                "PEXPIREAT k 9223372036854775807",
            ),
            (
                "HPEXPIREAT h 70368744177663 FIELDS 1 f",
                "HPEXPIREAT h 70368744177663 FIELDS 1 f",
            ),
        ] {
            assert_eq!(deferred_text(effect), Ok(Some(deferred.to_owned())), "{effect}");
        }
        for effect in [
            "SET k v KEEPTTL",
            "SET EX PX",
            "PERSIST k",
            "HSETEX h KEEPTTL FIELDS 1 PXAT 9",
            "RESTORE k 0 \0x REPLACE",
            "HSET h PX 7",
            "NOTHING.TO-SEE-HERE k",
        ] {
            assert_eq!(deferred_text(effect), Ok(None), "{effect}");
        }
    }

    #[test]
    fn h23_a_time_relative_to_now_is_refused() {
        for effect in [
            "SET k v EX 7",
            "SETEX k 7 v",
            "EXPIRE k 7",
            "RESTORE k 7 x",
            "HSETEX h PX 7 FIELDS 1 f v",
            "MSETEX 1 k v EX 7",
            "hpexpire h 7 FIELDS 1 f",
        ] {
            assert_eq!(deferred_text(effect), Err(ExpiryError::Relative), "{effect}");
        }
        for effect in [
            "PEXPIREAT k",
            "PEXPIREAT k soon",
            "SET k v PXAT",
            "MSETEX x",
            "RESTORE k 7",
        ] {
            assert_eq!(deferred_text(effect), Err(ExpiryError::Unreadable), "{effect}");
        }
        assert_eq!(deferred_text("RESTORE h 0 \u{18}x"), Err(ExpiryError::InsideDump));
    }

    #[test]
    fn h20_the_deadline_of_a_sets_member_stops_client_mode() {
        for effect in [
            "SPEXPIREAT s 7 MEMBERS 1 m",
            "SADDEX s PXAT 7 MEMBERS 1 m",
            "RESTORE s 0 \u{22}x",
            "RESTORE s 0 \u{23}x",
        ] {
            assert_eq!(
                deferred_text(effect),
                Err(ExpiryError::UnknownCommand),
                "{effect}"
            );
        }
    }

    proptest! {
        #[test]
        fn a_deferred_time_is_restored_exactly_once(time in 0..DEFER_MS, field in any::<bool>()) {
            let command = if field { format!("HPEXPIREAT k {time}") } else { format!("PEXPIREAT k {time}") };
            let changed = deferred_text(&command).unwrap().unwrap();
            let deferred_time: i64 = changed.rsplit(' ').next().unwrap().parse().unwrap();
            prop_assert_eq!(restored(deferred_time), Some(time));
            prop_assert_eq!(restored(time), None);
        }

        #[test]
        fn deferring_keeps_the_order_of_times(a in 0..i64::MAX, b in 0..i64::MAX) {
            let deferred_time = |t: i64| {
                let text = deferred_text(&format!("PEXPIREAT k {t}")).unwrap().unwrap();
                text.rsplit(' ').next().unwrap().parse::<i64>().unwrap()
            };
            if a <= b { prop_assert!(deferred_time(a) <= deferred_time(b)) } else { prop_assert!(deferred_time(a) >= deferred_time(b)) }
        }
    }

    #[test]
    fn a_later_servers_command_with_an_expiry_time_is_refused() {
        let result = |line: &str| {
            deferred(&Vec::from_iter(line.split(' ').map(str::as_bytes))).map(|args| args.is_some())
        };
        for line in ["SPEXPIREAT s 7 MEMBERS 1 a", "SADDEX s PXAT 7 a"] {
            assert_eq!(result(line), Err(ExpiryError::UnknownCommand), "{line}");
        }
        for line in ["PHSET k /a FIELDS 1 f v", "RPUSH l PXAT", "JSON.SET k $ PXAT"] {
            assert_eq!(result(line), Ok(false), "{line}");
        }
    }
}
