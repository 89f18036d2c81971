//! Formats and parses wall-clock times in UTC, to the millisecond.

use redoubt_types::WallTime;

/// Formats a time as `2026-11-24T10:32:10.123Z`.
pub(crate) fn shown(at: WallTime) -> String {
    let (ms, seconds) = (at.ms() % 1000, at.ms() / 1000);
    let (second, minute, hour) = (seconds % 60, seconds / 60 % 60, seconds / 3600 % 24);
    let (year, month, day) = civil(seconds / 86_400);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z")
}

/// Formats a time as the suffix `, 2026-11-24T10:32:10.123Z`. Returns an empty string for `None`.
pub(crate) fn behind(at: Option<WallTime>) -> String {
    at.map_or(String::new(), |at| format!(", {}", shown(at)))
}

/// Parses `2026-11-24T10:32:10Z`, with an optional fraction of a second.
///
/// # Errors
/// When the text has another form. The error shows the expected one.
pub(crate) fn parse(text: &str) -> Result<WallTime, String> {
    let wrong = || format!("{text:?} is no time in UTC; write 2026-11-24T10:32:10Z");
    let number = |text: &str, digits: usize| {
        let plain = text.len() == digits && text.bytes().all(|b| b.is_ascii_digit());
        plain.then(|| text.parse::<u64>().ok()).flatten()
    };
    let read = || {
        let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
        let mut date = date.splitn(3, '-');
        let year = number(date.next()?, 4)?;
        let (month, day) = (number(date.next()?, 2)?, number(date.next()?, 2)?);
        let mut time = time.splitn(3, ':');
        let (hour, minute) = (number(time.next()?, 2)?, number(time.next()?, 2)?);
        let (second, fraction) = time.next().map(|s| s.split_once('.').unwrap_or((s, "0")))?;
        let second = number(second, 2)?;
        if hour > 23 || minute > 59 || second > 59 || !fraction.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        let ms = number(&format!("{fraction:0<3}")[..3], 3)?;
        // Search for the day with this date. An invalid date has none.
        let era_days = (year.checked_sub(1970)?) * 365;
        let days = (era_days..era_days + 1000).find(|days| civil(*days) == (year, month, day))?;
        Some(WallTime::from_ms(
            (((days * 24 + hour) * 60 + minute) * 60 + second) * 1000 + ms,
        ))
    };
    read().ok_or_else(wrong)
}

/// Returns the year, month and day that lie `days` after 1970-01-01. It counts years from March, so that the leap day is the last day of
/// its year, and uses eras of 400 years, which all have 146,097 days.
fn civil(days: u64) -> (u64, u64, u64) {
    // 1970-01-01 is 719,468 days after 0000-03-01.
    let days = days + 719_468;
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    // From March on, month lengths repeat as 31, 30, 31, 30, 31: 153 days in five months.
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 {
        month_from_march + 3
    } else {
        month_from_march - 9
    };
    let year = era * 400 + year_of_era + u64::from(month <= 2);
    (year, month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_shown_is_read_again() {
        for ms in [
            0,
            1_709_164_800_000,
            1_709_251_199_999,
            1_795_516_330_123,
            4_107_542_400_001,
        ] {
            assert_eq!(parse(&shown(WallTime::from_ms(ms))), Ok(WallTime::from_ms(ms)));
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
        ] {
            assert!(parse(odd).is_err(), "{odd}");
        }
    }

    #[test]
    fn times_read_as_date_does() {
        assert_eq!(shown(WallTime::from_ms(0)), "1970-01-01T00:00:00.000Z");
        // date -u -d @1709164800; @1709251199; @1795516330
        assert_eq!(
            shown(WallTime::from_ms(1_709_164_800_000)),
            "2024-02-29T00:00:00.000Z"
        );
        assert_eq!(
            shown(WallTime::from_ms(1_709_251_199_999)),
            "2024-02-29T23:59:59.999Z"
        );
        assert_eq!(
            shown(WallTime::from_ms(4_107_542_400_001)),
            "2100-03-01T00:00:00.001Z"
        );
    }
}
