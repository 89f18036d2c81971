//! Parses the numbers in the arguments of commands.

use std::str::FromStr;

/// Parses a number as strictly as the server does: no `+` and no leading zero.
pub(crate) fn parse_number<T: FromStr + ToString>(arg: &[u8]) -> Option<T> {
    let text = std::str::from_utf8(arg).ok()?;
    text.parse().ok().filter(|n: &T| n.to_string() == text)
}
