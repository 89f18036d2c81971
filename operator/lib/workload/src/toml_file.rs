//! Decodes the files in which users ask for workloads: the declaration and the members files. This module is pure.

use redoubt_env::files::trim_boms;
use serde::de::DeserializeOwned;

/// Decodes TOML with any kind of line end, and with or without a byte order mark.
///
/// # Errors
/// When the file is not UTF-8, or can't be decoded. A decoding error gives the line's number and the cause. It leaves out the line itself,
/// which may hold a password.
pub fn from_toml<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or("it is not UTF-8 text: save the file as UTF-8")?;
    let text = trim_boms(text).replace("\r\n", "\n").replace('\r', "\n");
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
