//! Rewrites replicated commands that a server accepts only from its master, so that an ordinary client may send them.
//!
//! `XADD s MAXLEN ~ 100 LIMIT 50 * f v` trims whole nodes of a stream, so the number of removed entries depends on the server. A master
//! therefore replicates the exact remaining length, as `MAXLEN = 130 LIMIT 50`, and a replica ignores the `LIMIT`. An ordinary client may
//! use `LIMIT` only with approximate trimming (`~`). So this module removes the `LIMIT`, and the command then has the same effect on every
//! server.
//!
//! A master has other privileges that no rewrite can give to a client. docs/guides/client-mode.md lists them. This module does no I/O.

/// Returns `args` in a form that an ordinary client may send, or `None` if no change is needed.
pub(crate) fn as_client_command<'a>(args: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
    let is = |at: usize, name: &str| {
        args.get(at)
            .is_some_and(|arg| arg.eq_ignore_ascii_case(name.as_bytes()))
    };
    if !is(0, "XADD") && !is(0, "XTRIM") {
        return None;
    }
    let (mut at, mut exact, mut limit) = (2, false, None);
    // The options end at the entry's id. The arguments after it are user data.
    loop {
        at += if is(at, "MAXLEN") || is(at, "MINID") {
            exact = !is(at + 1, "~");
            if is(at + 1, "~") || is(at + 1, "=") { 3 } else { 2 }
        } else if is(at, "LIMIT") {
            limit = Some(at);
            2
        } else if is(at, "IDMP") {
            3
        } else if is(at, "IDMPAUTO") {
            2
        } else if ["NOMKSTREAM", "KEEPREF", "DELREF", "ACKED"]
            .iter()
            .any(|option| is(at, option))
        {
            1
        } else {
            break;
        }
    }
    let limit = limit.filter(|_| exact)?;
    let (before, from) = args.split_at_checked(limit)?;
    Some([before, from.get(2..)?].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_removed_from_an_exact_stream_trim() {
        for (effect, expected) in [
            (
                "XADD s MAXLEN = 100 LIMIT 50 1-1 f v",
                Some("XADD s MAXLEN = 100 1-1 f v"),
            ),
            (
                "xadd s nomkstream minid = 5-1 limit 0 7-1 f v",
                Some("xadd s nomkstream minid = 5-1 7-1 f v"),
            ),
            (
                "XADD s LIMIT 50 KEEPREF MAXLEN 9 1-1 f v",
                Some("XADD s KEEPREF MAXLEN 9 1-1 f v"),
            ),
            ("XTRIM s MINID = 5-1 LIMIT 50", Some("XTRIM s MINID = 5-1")),
            (
                "XTRIM s MAXLEN = 5 LIMIT 50 ACKED",
                Some("XTRIM s MAXLEN = 5 ACKED"),
            ),
            ("XADD s MAXLEN ~ 100 LIMIT 50 1-1 f v", None),
            ("XADD s MAXLEN = 100 1-1 LIMIT 50", None),
            ("XADD s 1-1 MAXLEN = LIMIT 50", None),
            ("XTRIM s MAXLEN = 5", None),
            ("XADD limit", None),
            ("RPUSH s MAXLEN = 100 LIMIT 50", None),
        ] {
            let args: Vec<&[u8]> = effect.split(' ').map(str::as_bytes).collect();
            let found = as_client_command(&args).map(|args| String::from_utf8(args.join(&b' ')).unwrap());
            assert_eq!(found.as_deref(), expected, "{effect}");
        }
    }
}
