//! Decodes the files in which users ask for workloads: the declaration and the members files. This module is pure.

use redoubt_env::files::decode_exact_text;
use serde::de::DeserializeOwned;

/// Decodes TOML as a person has saved it.
///
/// # Errors
/// When the file is no text, or can't be decoded. A decoding error gives the line's number and the cause. It leaves out the line itself,
/// which may hold a password.
pub fn from_toml<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let text = decode_exact_text(bytes).map_err(|error| error.to_string())?;
    toml::from_str(&text).map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let index = before.filter(|byte| *byte == b'\n').count();
        let hint = text.lines().nth(index).map_or("", hint);
        format!("line {}: {}{hint}", index + 1, error.message())
    })
}

/// Returns a hint if `line` has characters that typically come from copying text from a web page. The parser's own message does not mention
/// these characters.
fn hint(line: &str) -> &'static str {
    if line.trim_start().starts_with("```") {
        "; remove the Markdown code fence"
    } else if line.contains(|c: char| c.is_whitespace() && !c.is_ascii()) {
        "; replace the no-break or other special space with a plain one"
    } else if line.contains(['“', '”', '„', '‘', '’']) {
        "; replace the typographic quotes with plain ones"
    } else {
        ""
    }
}
