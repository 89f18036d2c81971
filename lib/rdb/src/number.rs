//! Reads numbers that are stored as text.

/// Parses a sorted set's score as C's `strtod` does.
pub(crate) fn score(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    text.parse().ok().filter(|score: &f64| !score.is_nan())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listpack::Item;
    use proptest::prelude::*;

    fn decimal(n: i64) -> Vec<u8> {
        Item::Number(n).with_bytes(<[u8]>::to_vec)
    }

    proptest! {
        #[test]
        fn decimals_are_those_of_the_standard_library(n: i64) {
            prop_assert_eq!(decimal(n), n.to_string().into_bytes());
        }
    }

    #[test]
    fn the_extremes_have_their_text() {
        for n in [0, i64::MIN, i64::MAX, -1, 10] {
            assert_eq!(decimal(n), n.to_string().as_bytes());
        }
    }

    #[test]
    fn scores_are_read_as_servers_write_them() {
        assert_eq!(score(b"-inf"), Some(f64::NEG_INFINITY));
        assert_eq!(score(b"inf"), Some(f64::INFINITY));
        assert_eq!(score(b"1e+30"), Some(1e30));
        assert_eq!(score(b"0.10000000000000001"), Some(0.1));
        assert_eq!(score(b"nan"), None);
        assert_eq!(score(b""), None);
    }
}
