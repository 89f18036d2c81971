//! Finds command options that have no fixed position, without mistaking a client's data for an option.
//!
//! The functions see only the request's head, which holds its first arguments. Each function returns `None` if it would need an argument
//! beyond the head.

use redoubt_resp::command_table::Fact;
use redoubt_resp::request::RequestHead;

/// Whether an `XADD` has `IDMP` or `IDMPAUTO` among its options. The options of `XADD` come in any order, before the entry's id.
pub(super) fn has_idmp_option(head: &RequestHead) -> Option<bool> {
    let mut at = 2;
    while at < head.arg_count {
        head.args.get(at)?;
        let is = |words: &[&str]| words.iter().any(|word| is_option(head, at, word));
        if is(&["idmp", "idmpauto"]) {
            return Some(true);
        }
        at += match () {
            () if is(&["nomkstream", "keepref", "delref", "acked", "=", "~"]) => 1,
            // These options take a value. There may be a `=` or `~` between the option and its value.
            () if is(&["maxlen", "minid", "limit"]) => {
                let exactness = is_option(head, at + 1, "=") || is_option(head, at + 1, "~");
                2 + usize::from(exactness)
            }
            () => return Some(false),
        };
    }
    Some(false)
}

/// Whether an `HGETEX` has `PERSIST`, before or after its fields.
pub(super) fn has_persist_option(head: &RequestHead) -> Option<bool> {
    let mut at = 2;
    while at < head.arg_count {
        head.args.get(at)?;
        if is_option(head, at, "persist") {
            return Some(true);
        }
        at += if is_option(head, at, "fields") {
            let count = std::str::from_utf8(head.arg(at + 1)).ok();
            // With an invalid field count the command does nothing.
            let count = count.and_then(|n| n.parse::<u32>().ok()).unwrap_or(0);
            2 + count as usize
        } else {
            1
        };
    }
    Some(false)
}

/// Whether the server takes the argument at `position` for the option `word`. A server compares words only up to their first NUL.
pub(crate) fn is_option(head: &RequestHead, position: usize, word: &str) -> bool {
    let parts = head.arg(position).split_at_checked(word.len());
    parts.is_some_and(|(start, rest)| {
        start.eq_ignore_ascii_case(word.as_bytes()) && matches!(rest, [] | [0, ..])
    })
}

/// Whether the argument is a word with a NUL behind it. No keyword has fewer than two letters.
pub(super) fn is_cut_by_nul(arg: &[u8]) -> bool {
    arg.iter()
        .position(|byte| !byte.is_ascii_graphic())
        .is_some_and(|at| at >= 2 && arg[at] == 0)
}

/// Whether the server may run another command than the proxy sees. It sometimes takes `SHUTDOWN\0x` for `SHUTDOWN`.
pub(super) fn has_nul_in_keyword(head: &RequestHead) -> bool {
    is_cut_by_nul(head.name()) || (is_cut_by_nul(head.arg(1)) && head.facts().has(Fact::Inspected))
}
