//! Matches the patterns of `PSUBSCRIBE` as Redis does: `*`, `?`, `[a-z]`, `[^a]` and `\`. Real clients use such patterns: for example, the
//! node-redis library subscribes to `[-+]sdown`.

/// Whether `pattern` matches all of `text`. At worst, the running time is proportional to `pattern.len() * text.len()`.
pub(crate) fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // Where to retry after a mismatch: the part of the pattern after the last `*`, and the text that this `*` has not matched yet.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            (pattern, retry) = (rest, Some((rest, text)));
            continue;
        }
        let [byte, after @ ..] = text else {
            return pattern.is_empty();
        };
        if let Some(rest) = match_element(pattern, *byte) {
            (pattern, text) = (rest, after);
        } else if let Some((rest, [_, after @ ..])) = retry {
            (pattern, text, retry) = (rest, after, Some((rest, after)));
        } else {
            return false;
        }
    }
}

/// Returns the rest of the pattern if its first element matches `byte`.
fn match_element(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', b'^', class @ ..] => match_class(class, byte, false),
        [b'[', class @ ..] => match_class(class, byte, true),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

/// Matches `byte` against a class such as `[a-z]`. A class without a closing `]` extends to the end of the pattern.
fn match_class(mut class: &[u8], byte: u8, must_contain: bool) -> Option<&[u8]> {
    let mut contains = false;
    loop {
        let (from, to, rest) = match class {
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [b']', rest @ ..] | rest @ [] => return (contains == must_contain).then_some(rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        contains |= (*from..=*to).contains(&byte);
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        let yes = [
            "*",
            "+sdown",
            "[-+]sdown",
            "?s*n",
            "**d*w**",
            "[^-]sdown",
            "+[t-r]down",
            r"\+sdown",
            "+sdow[n",
        ];
        for pattern in yes {
            assert!(matches(pattern.as_bytes(), b"+sdown"), "{pattern}");
        }
        for pattern in [
            "", "sdown", "-*", "+sdown?", "[^+]*", "*o", r"\*", "[]sdown", "+s*s*",
        ] {
            assert!(!matches(pattern.as_bytes(), b"+sdown"), "{pattern}");
        }
        let many_stars = "*a".repeat(4000) + "b";
        assert!(!matches(many_stars.as_bytes(), &[b'a'; 64]));
    }
}
