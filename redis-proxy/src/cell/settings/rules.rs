//! Converts between the forms of a user's rules. This module is pure.
//!
//! The journal keeps a user as `ACL LIST` prints it. That *listing* is not always valid input:
//!
//! | commands | listing | definition |
//! |---|---|---|
//! | `%R~* ~app:*`, later `%W~*` | `~* ~app:*`, but no pattern may follow `~*` | `%RW~* ~app:*` |
//! | `("~a\"b" +get)` | `(~a"b … +get)`, but a selector's words are unquoted | `("~a\"b" … +get)` |

use redoubt_env::planted;
use redoubt_resp::reply::Value;

/// Returns the listing for a reply to `ACL GETUSER`, or `None` if the reply has a field that this version does not know.
pub(super) fn listing(user: &[Value]) -> Option<Vec<u8>> {
    let (mut words, mut root, mut selectors) = (Vec::new(), Vec::new(), Vec::new());
    for field in user.as_chunks::<2>().0 {
        let items = field[1].as_array().map(<[Value]>::iter);
        match field[0].as_bytes()? {
            b"flags" => {
                for flag in items? {
                    words.push(flag.as_bytes()?.to_vec());
                }
            }
            b"passwords" => {
                for hash in items? {
                    words.push([b"#", hash.as_bytes()?].concat());
                }
            }
            b"selectors" => {
                for selector in items? {
                    selectors.push([b"(", &selector_listing(selector.as_array()?)?[..], b")"].concat());
                }
            }
            _ => root.extend_from_slice(field),
        }
    }
    words.push(selector_listing(&root)?);
    Some([words, selectors].concat().join(&b' '))
}

fn selector_listing(fields: &[Value]) -> Option<Vec<u8>> {
    let mut parts: [&[u8]; 5] = [b"", b"resetchannels", b"", b"", b""];
    for field in fields.as_chunks::<2>().0 {
        match (field[0].as_bytes()?, field[1].as_bytes()?) {
            (b"keys", keys) => parts[0] = keys,
            (b"channels", b"&*") => parts[1] = b"&*",
            (b"channels", channels) => parts[2] = channels,
            (b"databases", b"alldbs") => {}
            (b"databases", b"") => parts[3] = b"resetdbs",
            (b"databases", databases) => parts[3] = databases,
            (b"commands", commands) => parts[4] = commands,
            _ => return None,
        }
    }
    Some(Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(&b' '))
}

/// Removes `alldbs` from a line of `ACL LIST`. Only Valkey 9.1.0 prints that default, and earlier servers refuse it.
pub(super) fn without_all_databases(listing: &[u8]) -> Vec<u8> {
    let words = listing.split(|b| *b == b' ');
    Vec::from_iter(words.filter(|word| *word != b"alldbs")).join(&b' ')
}

/// Returns the arguments of `ACL SETUSER` that give a user exactly the rights of `listing`.
pub(super) fn definition(listing: &[u8]) -> Vec<Vec<u8>> {
    // No rule begins with a parenthesis, but a pattern may end with one. Each selector must therefore stay one argument.
    let words = Vec::from_iter(listing.split(|b| *b == b' '));
    let mut args = vec![b"reset".to_vec()];
    for group in words.chunk_by(|_, next| !next.starts_with(b"(")) {
        let text = group.join(&b' ');
        match text.strip_prefix(b"(").and_then(|text| text.strip_suffix(b")")) {
            Some(selector) => {
                let rules = Vec::from_iter(rules_of(selector).map(quoted));
                args.push([b"(", &rules.join(&b' ')[..], b")"].concat());
            }
            None => args.extend(rules_of(&text).map(Vec::from)),
        }
    }
    args
}

fn rules_of(selector: &[u8]) -> impl Iterator<Item = &[u8]> {
    let rules = selector.split(|b| *b == b' ');
    let is_pattern = |rule: &&[u8]| matches!(rule, [b'~' | b'%', ..]);
    let patterns = rules.clone().filter(is_pattern).count();
    rules.map(move |rule| match rule {
        b"~*" if patterns > 1 && !planted::on("h32_listing_is_a_definition") => &b"%RW~*"[..],
        rule => rule,
    })
}

fn quoted(rule: &[u8]) -> Vec<u8> {
    if !rule.iter().any(|b| b"\"'".contains(b)) {
        return rule.to_vec();
    }
    let escaped = rule
        .iter()
        .flat_map(|&b| b"\"\\".contains(&b).then_some(b'\\').into_iter().chain([b]));
    b"\"".iter().copied().chain(escaped).chain(*b"\"").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defined(listing: &str) -> String {
        String::from_utf8(definition(listing.as_bytes())[1..].join(&b',')).unwrap()
    }

    #[test]
    fn a_selector_stays_one_argument() {
        assert_eq!(
            defined("on ~(a +get (~b) +set) (~c +del)"),
            "on,~(a,+get,(~b) +set),(~c +del)"
        );
    }

    #[test]
    fn a_listing_that_the_server_refuses_becomes_a_definition() {
        assert_eq!(
            defined("~* ~app:* (%R~a ~* +get) (~*)"),
            "%RW~*,~app:*,(%R~a %RW~* +get),(~*)"
        );
        assert_eq!(defined(r#"~a"b (~c"\ ~d\ &e')"#), r#"~a"b,("~c\"\\" ~d\ "&e'")"#);
    }

    #[test]
    fn the_default_rule_for_databases_is_left_out() {
        assert_eq!(
            without_all_databases(b"on ~alldbs &* alldbs +@all (&* alldbs -@all) (&* db=1 -@all)"),
            b"on ~alldbs &* +@all (&* -@all) (&* db=1 -@all)"
        );
    }

    #[test]
    fn a_user_is_listed_unless_a_field_is_unknown() {
        let words =
            |text: &str| Vec::from_iter(text.split(',').map(|word| Value::Bulk(word.to_owned().into())));
        let selector = words("commands,-@all +set,keys,,channels,&*,databases,");
        let mut user =
            words("flags,_,passwords,_,commands,-@all,keys,~a,channels,&x &y,databases,alldbs,selectors,_");
        for (at, items) in [
            (1, words("on")),
            (3, words("ab")),
            (13, vec![Value::Array(selector)]),
        ] {
            user[at] = Value::Array(items);
        }
        let expected = "on #ab ~a resetchannels &x &y -@all (&* resetdbs -@all +set)";
        assert_eq!(listing(&user), Some(expected.into()));
        user.extend(words("roles,admin"));
        assert_eq!(listing(&user), None);
    }
}
