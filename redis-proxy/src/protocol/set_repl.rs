//! Finds `set_repl`, the Lua function with which a script keeps its writes out of the stream (H10).

/// Its first letter occurs only once, so a search never has to go back.
pub(crate) const NAME: &[u8] = b"set_repl";

/// Whether a command's bytes contain `set_repl`.
pub(crate) fn names_set_repl(bytes: &[u8]) -> bool {
    bytes.windows(NAME.len()).any(|w| w == NAME)
}
