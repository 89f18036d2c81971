//! Validates addresses, and suggests a correction for invalid ones.

use redoubt_types::HostPort;
use std::net::Ipv6Addr;

/// Parses the `HOST:PORT` address of a journal node, ignoring surrounding whitespace.
///
/// # Errors
/// When `text` is not an address. The message says what to write instead.
pub fn parse_address(text: &str) -> Result<String, String> {
    let text = refuse_url(text.trim())?;
    let no_address = || format!("{text:?} is not an address; write HOST:PORT");
    let Some(address) = HostPort::parse(&text).filter(|address| address.port() > 0) else {
        return Err(match text.contains(':') {
            true => format!("{}, with a port from 1 to 65535", no_address()),
            false => no_address(),
        });
    };
    let (host, is_bracketed) = (address.host(), text.starts_with('['));
    if !is_bracketed && host.parse::<Ipv6Addr>().is_ok() {
        return Err(format!("{text:?} is not an address; write {address}"));
    }
    let is_name = |c: char| c.is_alphanumeric() || ".-_".contains(c) || (is_bracketed && ":%".contains(c));
    if host.is_empty() || !host.chars().all(is_name) {
        return Err(no_address());
    }
    Ok(text)
}

/// Parses one address of a list. The list may end in a comma, so an empty text is valid; a [`Client`](crate::Client) skips it.
///
/// # Errors
/// When `text` is neither empty nor an address. The message says what to write instead.
pub fn parse_listed_address(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Ok(String::new());
    }
    parse_address(text)
}

/// Returns `text` unchanged unless it is a URL.
///
/// # Errors
/// When `text` is a URL. The message suggests the URL's host and port.
pub fn refuse_url(text: &str) -> Result<String, String> {
    let Some((scheme, rest)) = text.split_once("://") else {
        return Ok(text.to_owned());
    };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    // Drop the part before the @, which may hold a password.
    let address = authority.rsplit('@').next().unwrap_or_default();
    let address = match HostPort::parse(address) {
        Some(_) => address.to_owned(),
        None if address.is_empty() => "HOST:PORT".to_owned(),
        None => format!("{}:PORT", address.trim_end_matches(':')),
    };
    Err(format!(
        "a URL is not an address; write {address}, without {scheme}://"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_addresses_are_returned_unchanged() {
        for good in [
            "127.0.0.1:7101",
            "journal-1:7101",
            "a_b.example:1",
            "[::1]:7101",
            "[fe80::1%eth0]:65535",
        ] {
            assert_eq!(parse_address(good).as_deref(), Ok(good));
        }
        assert_eq!(parse_address(" a:1 ").as_deref(), Ok("a:1"));
    }

    #[test]
    fn an_invalid_address_gets_a_suggested_correction() {
        for (bad, expected_hint) in [
            ("http://10.0.0.1:7101", "write 10.0.0.1:7101, without http://"),
            ("https://a:7101/", "write a:7101, without https://"),
            ("http://a", "write a:PORT, without http://"),
            ("http://[::1]:7101", "write [::1]:7101, without http://"),
            ("http://", "write HOST:PORT, without http://"),
            ("redis://me:secret@a:6379/0", "write a:6379, without redis://"),
            ("10.0.0.1", "write HOST:PORT"),
            ("a:0", "a port from 1 to 65535"),
            ("a:65536", "a port from 1 to 65535"),
            ("a:", "a port from 1 to 65535"),
            (":7101", "write HOST:PORT"),
            ("", "write HOST:PORT"),
            ("a b:7101", "write HOST:PORT"),
            ("user@a:7101", "write HOST:PORT"),
            ("::1:7101", "write [::1]:7101"),
            ("[]:7101", "write HOST:PORT"),
        ] {
            let error = parse_address(bad).unwrap_err();
            assert!(error.contains(expected_hint), "{bad:?}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn a_list_may_end_in_a_comma() {
        assert_eq!(parse_listed_address(""), Ok(String::new()));
        assert_eq!(parse_listed_address("a:1").as_deref(), Ok("a:1"));
        assert!(parse_listed_address("a").is_err());
    }
}
