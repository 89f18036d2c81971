//! Finds command options that have no fixed position, without mistaking a client's data for an option.
//!
//! The functions see only the request's head, which holds its first arguments. Each function returns `None` if it would need an argument
//! beyond the head.

use redoubt_resp::request::RequestHead;

/// Whether an `XADD` has `IDMP` or `IDMPAUTO` among its options. The options of `XADD` come in any order, before the entry's id.
pub(super) fn has_idmp_option(head: &RequestHead) -> Option<bool> {
    let mut at = 2;
    while at < head.arg_count {
        head.args.get(at)?;
        let is = |words: &[&str]| words.iter().any(|word| head.is(at, word));
        if is(&["idmp", "idmpauto"]) {
            return Some(true);
        }
        at += match () {
            () if is(&["nomkstream", "keepref", "delref", "acked", "=", "~"]) => 1,
            // These options take a value. There may be a `=` or `~` between the option and its value.
            () if is(&["maxlen", "minid", "limit"]) => {
                let exactness = head.is(at + 1, "=") || head.is(at + 1, "~");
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
        if head.is(at, "persist") {
            return Some(true);
        }
        at += if head.is(at, "fields") {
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
