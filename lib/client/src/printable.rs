//! Escapes text that comes from a peer, so that it is safe to print.

/// Returns `text` with each control character as an escape: ESC becomes `\u001b`. JSON has the same escapes, so a line of JSON stays valid.
pub fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c.is_control() {
            true => escaped.push_str(&format!("\\u{:04x}", u32::from(c))),
            false => escaped.push(c),
        }
    }
    escaped
}

/// As [`printable`], but keeps line feeds.
pub fn printable_lines(text: &str) -> String {
    text.split('\n').map(printable).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(
            printable("Zürich \\ \x1b\x7f\u{9b}\n"),
            r"Zürich \ \u001b\u007f\u009b\u000a"
        );
        assert_eq!(printable_lines("a\r\nb\n"), "a\\u000d\nb\n");
    }
}
