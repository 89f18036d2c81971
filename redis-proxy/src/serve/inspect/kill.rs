//! Decides whether a `CLIENT KILL` could close one of the proxy's own connections.
//!
//! A server closes the connections that match all filters. So the proxy's connections are safe if each of them fails to match at least one
//! filter. Some filters test a property that the proxy does not track, such as `IDLE`. The proxy assumes that such a filter matches.
//!
//! A malformed command closes nothing on any server, so it is forwarded and the server returns the error. If the proxy does not recognize a
//! filter's name, it treats the command as malformed and forwards it too.

use crate::protocol::number::parse_number;
use crate::session::upstream::protected_connections::{OwnConnection, Peers, Purpose, SHARED_NAME};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// One filter with its values. Newer servers accept several values.
pub(crate) struct Filter<'a> {
    /// The name as the client has written it.
    pub(crate) word: &'a Bytes,
    /// The name in lower case, without the prefix `not-`.
    pub(crate) name: Vec<u8>,
    /// Whether the filter is negated.
    pub(crate) is_negated: bool,
    pub(crate) values: &'a [Bytes],
}

/// Whether `arg` is the id of one of the proxy's own connections.
pub(super) fn is_own_id(arg: &[u8], peers: &Peers) -> bool {
    parse_positive(arg).is_some_and(|id| peers.own().iter().any(|own| own.id == id))
}

/// Whether a `CLIENT KILL` with these arguments may close one of the proxy's own connections.
pub(super) fn may_kill_own_connection(args: &[Bytes], peers: &Peers) -> bool {
    match args {
        [] => false,
        // This is the old form, `CLIENT KILL addr`. All connections to a unix socket have the same address, so that address also matches
        // the proxy's own connections.
        [addr] => peers.own().iter().any(|own| own.addr.as_bytes() == addr),
        _ => parse_filters(args).is_some_and(|filters| {
            let may_end = |own: &OwnConnection| {
                // If a filter appears twice, a server may apply the last one or both. To be safe, assume a match if either one may match.
                let mut kinds = BTreeMap::<_, bool>::new();
                for filter in &filters {
                    *kinds.entry((&filter.name, filter.is_negated)).or_default() |=
                        may_match(filter, own, peers);
                }
                kinds.into_values().all(|may_match| may_match)
            };
            peers.own().iter().any(may_end)
        }),
    }
}

/// Parses the filters. Returns `None` if a server would refuse them.
pub(crate) fn parse_filters(mut args: &[Bytes]) -> Option<Vec<Filter<'_>>> {
    let mut filters = Vec::new();
    while let [word, rest @ ..] = args {
        let name = word.to_ascii_lowercase();
        let (name, is_negated) = match name.strip_prefix(b"not-") {
            Some(name) => (name.to_vec(), true),
            None => (name, false),
        };
        let one_if = |is_valid: fn(&[u8]) -> bool| usize::from(rest.first().is_some_and(|v| is_valid(v)));
        let count = match &*name {
            // Some servers accept several ids.
            b"id" => rest.iter().map_while(|id| parse_positive(id)).count(),
            b"addr" | b"laddr" | b"user" | b"name" | b"lib-name" | b"lib-ver" | b"capa" | b"ip"
            | b"flags" => 1,
            b"type" => one_if(is_type),
            b"skipme" => one_if(|v| v.eq_ignore_ascii_case(b"yes") || v.eq_ignore_ascii_case(b"no")),
            b"maxage" | b"idle" => one_if(|v| parse_positive(v).is_some()),
            b"db" => one_if(|v| v == b"0" || parse_positive(v).is_some()),
            _ => 0,
        };
        if count == 0 || count > rest.len() {
            return None;
        }
        let (values, remaining) = rest.split_at(count);
        filters.push(Filter {
            word,
            name,
            is_negated,
            values,
        });
        args = remaining;
    }
    Some(filters)
}

const TYPES: [&[u8]; 6] = [b"normal", b"master", b"primary", b"replica", b"slave", b"pubsub"];

fn is_type(value: &[u8]) -> bool {
    TYPES.iter().any(|name| value.eq_ignore_ascii_case(name))
}

/// Whether a filter may match the proxy's connection `own`.
fn may_match(filter: &Filter<'_>, own: &OwnConnection, peers: &Peers) -> bool {
    let any_value_gives = |wanted| {
        let mut values = filter.values.iter();
        values.any(|value| has_value(&filter.name, value, own, peers) == wanted)
    };
    if any_value_gives(Some(true)) {
        !filter.is_negated
    } else {
        filter.is_negated || any_value_gives(None)
    }
}

/// Whether `own` has `value` for the filter `name`. `None` if that is unknown.
fn has_value(name: &[u8], value: &[u8], own: &OwnConnection, peers: &Peers) -> Option<bool> {
    let captures = matches!(own.purpose, Purpose::Captures(_));
    match name {
        b"id" => Some(parse_positive(value) == Some(own.id)),
        b"addr" => Some(own.addr.as_bytes() == value),
        b"laddr" => Some(own.laddr.as_bytes() == value),
        b"type" if value.eq_ignore_ascii_case(b"normal") => Some(!captures),
        b"type" if value.eq_ignore_ascii_case(b"replica") || value.eq_ignore_ascii_case(b"slave") => {
            Some(captures)
        }
        b"type" => Some(false),
        b"user" => Some(peers.guards(value)),
        // A server may or may not take a missing name for an empty one.
        b"name" | b"lib-name" | b"lib-ver" if value.is_empty() => None,
        b"name" => Some(own.purpose == Purpose::Shared && value == SHARED_NAME.as_bytes()),
        b"ip" => {
            let own_addr: SocketAddr = own.addr.parse().ok()?;
            Some(own_addr.ip().to_string().as_bytes() == value)
        }
        // The proxy sets no library name or version, and never selects another database.
        b"lib-name" | b"lib-ver" => Some(false),
        b"db" => Some(value == b"0"),
        _ => None,
    }
}

fn parse_positive(arg: &[u8]) -> Option<u64> {
    parse_number(arg).filter(|n| *n > 0)
}
