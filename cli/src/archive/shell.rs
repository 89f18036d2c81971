//! Quotes the words of a command that the user is meant to copy.

/// Quotes `word` so that a shell reads it as one word. Bytes that a terminal can't show need the `$'…'` of bash and zsh.
pub(crate) fn shell_word(word: &[u8]) -> String {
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

    #[test]
    fn any_bytes_become_one_word() {
        assert_eq!(shell_word(b"user:42"), "user:42");
        assert_eq!(shell_word(b""), "''");
        assert_eq!(shell_word(b"{a} it's"), r"'{a} it'\''s'");
        assert_eq!(shell_word(b"\xff\n'"), r"$'\xff\n\''");
    }
}
