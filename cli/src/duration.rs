//! Parses and formats durations.

pub(crate) use redoubt_config::duration as parse;
use std::time::Duration;

/// Returns whole milliseconds, for JSON.
pub(crate) fn ms(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a duration for people: `850 ms`, `1.5 s`.
pub(crate) fn format(d: Duration) -> String {
    if d < Duration::from_secs(1) {
        return format!("{} ms", d.as_millis());
    }
    let tenths = d.as_millis() / 100;
    if tenths.is_multiple_of(10) {
        format!("{} s", tenths / 10)
    } else {
        format!("{}.{} s", tenths / 10, tenths % 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_in_ms_or_seconds() {
        assert_eq!(format(Duration::from_millis(850)), "850 ms");
        assert_eq!(format(Duration::from_millis(1000)), "1 s");
        assert_eq!(format(Duration::from_millis(61_540)), "61.5 s");
    }
}
