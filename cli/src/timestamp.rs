//! Formats and parses wall-clock times in UTC, to the millisecond.

use redoubt_types::WallTime;
use std::time::{Duration, UNIX_EPOCH};

/// The calendar repeats every 400 years, which have 146,097 days.
const CALENDAR_CYCLE_MS: u64 = 146_097 * 86_400_000;

/// Formats a time as `2026-11-24T10:32:10.123Z`.
pub(crate) fn format(at: WallTime) -> String {
    // humantime fails after the year 9999. So move the time into the first 400 years after 1970, format it, and then add the removed years
    // back.
    let (cycles, ms) = (at.ms() / CALENDAR_CYCLE_MS, at.ms() % CALENDAR_CYCLE_MS);
    let text = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string();
    let (year, rest) = text.split_at(4);
    format!("{}{rest}", year.parse::<u64>().unwrap_or_default() + 400 * cycles)
}

/// Formats a time as the suffix `, 2026-11-24T10:32:10.123Z`. Returns an empty string for `None`.
pub(crate) fn format_as_suffix(at: Option<WallTime>) -> String {
    at.map_or(String::new(), |at| format!(", {}", format(at)))
}

/// Parses `2026-11-24T10:32:10Z`, with an optional fraction of a second.
///
/// # Errors
/// When the text has another form. The error shows the expected one.
pub(crate) fn parse(text: &str) -> Result<WallTime, String> {
    let wrong = || format!("{text:?} is not a time in UTC; use the form 2026-11-24T10:32:10Z");
    let read = || {
        // Reject three forms that humantime would accept: a leap second, `+00:00`, and stray characters after the seconds.
        let seconds = text.strip_suffix('Z')?.get("2026-11-24T10:32:".len()..)?;
        if seconds.starts_with("60") || !seconds.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
            return None;
        }
        let since_epoch = humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH);
        Some(WallTime::from_ms(since_epoch.ok()?.as_millis() as u64))
    };
    read().ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formatted_time_parses_to_the_same_value() {
        for ms in [
            0,
            1_709_164_800_000,
            1_709_251_199_999,
            1_795_516_330_123,
            4_107_542_400_001,
        ] {
            assert_eq!(parse(&format(WallTime::from_ms(ms))), Ok(WallTime::from_ms(ms)));
        }
        assert_eq!(parse("2026-11-23T09:00:00Z"), parse("2026-11-23T09:00:00.000Z"));
        assert_eq!(
            parse("2026-11-23T09:00:00.5Z"),
            parse("2026-11-23T09:00:00.500999Z").map(|_| WallTime::from_ms(1_795_424_400_500))
        );
        for odd in [
            "",
            "yesterday",
            "2026-11-23",
            "2026-11-23T09:00:00",
            "2026-11-23T09:00:00+01:00",
            "2026-02-29T09:00:00Z",
            "2026-11-23T24:00:00Z",
            "2026-11-23T09:00:00.Z1",
            "1969-11-23T09:00:00Z",
            "2026-11-23T9:00:00Z",
            "2026-11-23T09:00:60Z",
            "2026-11-23T09:00:00ZZ",
        ] {
            assert!(parse(odd).is_err(), "{odd}");
        }
    }

    #[test]
    fn formatted_times_match_the_date_command() {
        // date -u -d @1709164800; @1709251199; @1795516330
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (253_402_300_800_000, "10000-01-01T00:00:00.000Z"),
            (1_709_164_800_000, "2024-02-29T00:00:00.000Z"),
            (1_709_251_199_999, "2024-02-29T23:59:59.999Z"),
            (4_107_542_400_001, "2100-03-01T00:00:00.001Z"),
        ] {
            assert_eq!(format(WallTime::from_ms(ms)), text);
        }
    }
}
