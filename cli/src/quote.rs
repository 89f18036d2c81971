//! Quotes bytes, either as redis-cli and MONITOR do, or for a shell.

use std::fmt::Write;

/// Appends `bytes` to `out` in double quotes, as Redis' `sdscatrepr` does. Seven bytes have their own escapes: `\\`, `\"`, `\n`, `\r`,
/// `\t`, `\a` and `\b`. Every other byte that is not printable ASCII is written as `\x` and two hex digits, such as `\x1f`.
pub(crate) fn quote(bytes: &[u8], out: &mut String) {
    out.push('"');
    for &byte in bytes {
        match byte {
            b'\\' | b'"' => out.extend(['\\', char::from(byte)]),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            0x07 => out.push_str("\\a"),
            0x08 => out.push_str("\\b"),
            b' '..=b'~' => out.push(byte.into()),
            // Writing to a String can't fail.
            _ => drop(write!(out, "\\x{byte:02x}")),
        }
    }
    out.push('"');
}

/// Quotes `word` so that a shell reads it as one word. Bytes that a terminal can't show need the `$'…'` of bash and zsh.
pub(crate) fn shell_word(word: impl AsRef<[u8]>) -> String {
    let word = word.as_ref();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@%".contains(c);
    match str::from_utf8(word) {
        Ok(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Ok(text) if !text.contains(char::is_control) => format!("'{}'", text.replace('\'', r"'\''")),
        _ => format!("$'{}'", word.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quoted(bytes: &[u8]) -> String {
        let mut out = String::new();
        quote(bytes, &mut out);
        out
    }

    #[test]
    fn any_bytes_become_one_word() {
        assert_eq!(shell_word(b"user:42"), "user:42");
        assert_eq!(shell_word(b""), "''");
        assert_eq!(shell_word(b"{a} it's"), r"'{a} it'\''s'");
        assert_eq!(shell_word(b"\xff\n'"), r"$'\xff\n\''");
    }

    #[test]
    fn quotes_as_redis_cli_does() {
        assert_eq!(quoted(b"plain 'text'"), r#""plain 'text'""#);
        assert_eq!(quoted(b"a\\b\"c"), r#""a\\b\"c""#);
        assert_eq!(
            quoted(b"\n\r\t\x07\x08\x00\x7f\xff"),
            r#""\n\r\t\a\b\x00\x7f\xff""#
        );
        assert_eq!(quoted(b""), r#""""#);
    }
}
