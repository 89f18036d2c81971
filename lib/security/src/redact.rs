//! Hides credentials in a message that quotes a URL or an address.
//!
//! Many such messages report that the quoted value is malformed. So this module can't use a URL parser. When in doubt, it hides more than
//! necessary.

/// Returns `text` with `***` in place of each login (`user:password@`) and each URL's query.
pub fn redact(text: &str) -> String {
    let lines: String = text.split_inclusive('\n').map(without_url_login).collect();
    lines
        .split_inclusive(char::is_whitespace)
        .map(redact_word)
        .collect()
}

/// Hides a URL's login. A password may contain spaces, quotes and `@`, so everything up to the line's last `@` counts as the login.
fn without_url_login(line: &str) -> String {
    if let Some((scheme, rest)) = line.split_once("://")
        && let Some((_, host)) = rest.rsplit_once('@')
    {
        return format!("{scheme}://***@{host}");
    }
    line.to_owned()
}

fn redact_word(word: &str) -> String {
    let is_delimiter = |c: char| c.is_whitespace() || matches!(c, '"' | '\'');
    let value = word
        .trim_start_matches(is_delimiter)
        .trim_end_matches(|c| is_delimiter(c) || c == ':');
    let redacted = if value.contains("://") {
        value.split_once('?').map(|(url, _)| format!("{url}?***"))
    } else {
        let parts = value.rsplit_once('@').filter(|(login, _)| login.contains(':'));
        parts.map(|(_, host)| format!("***@{host}"))
    };
    redacted.map_or_else(|| word.to_owned(), |redacted| word.replacen(value, &redacted, 1))
}
