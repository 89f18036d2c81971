//! Makes `CLIENT LIST`, `CLIENT INFO` and `CLIENT KILL` apply to the proxy's clients. This module does no I/O.
//!
//! The server still gets each command, so it checks the user's rights and the syntax. An id or address that names a client is first replaced
//! by that client's current id. The server handles the clients that have a connection to it. Once it has accepted the command, the proxy
//! handles the other clients, and adds them to the reply.
//!
//! A client on the proxy's host can have the same address as one of the proxy's connections to the server, because the kernel gives one
//! port to connections with different destinations. So the server never gets the address of such a connection in a filter. It would match
//! another client than the one that the list has shown at that address.
//!
//! A command costs time in proportion to its length plus the number of clients. One that names ids looks at no other client.

use super::server_info::text;
use crate::protocol::number::parse_number;
use crate::serve::inspect::kill::{Filter, parse_filters};
use crate::session::upstream::client_list::{ClientList, Details, ListedClient, field, fields};
use crate::session::upstream::protected_connections::{Peers, SHARED_NAME};
use bytes::Bytes;
use redoubt_env::net::host_of;
use redoubt_resp::request::{Name, RequestHead};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The fields of a line, if the server's reply has none to copy.
const FIELDS: &str = "id= addr= laddr= fd= name= age= idle= flags= db= sub= psub= ssub= multi= qbuf= qbuf-free= argv-mem= multi-mem= rbs= \
                      rbp= obl= oll= omem= tot-mem= events= cmd= user= redir= resp= lib-name= lib-ver=";

/// No connection has this address.
const NO_ADDRESS: &str = "none";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    List,
    Info,
    Kill,
    /// `CLIENT KILL ADDRESS`, whose reply is no count.
    KillAddress,
    /// `CLIENT UNBLOCK`, which needs only the current id.
    Unblock,
}

/// A command about clients.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    kind: Kind,
    /// The filters that the server gets.
    filters: Vec<Bytes>,
}

impl Query {
    /// Returns the query, and the command for the server if that differs from the client's.
    pub(crate) fn of(
        head: &RequestHead,
        whole: impl FnOnce() -> Option<RequestHead>,
        peers: &Peers,
    ) -> Option<(Query, Option<Vec<Bytes>>)> {
        let kinds = [
            ("list", Kind::List),
            ("info", Kind::Info),
            ("kill", Kind::Kill),
            ("unblock", Kind::Unblock),
        ];
        let (_, mut kind) = kinds
            .into_iter()
            .find(|(word, _)| head.is_subcommand(Name::Client, word))?;
        let args = whole()?.args;
        let (command, given) = args.split_at_checked(2)?;
        let filters = match given {
            [address] if kind == Kind::Kill => {
                kind = Kind::KillAddress;
                let filters = ["ADDR".into(), address.clone(), "SKIPME".into(), "no".into()];
                with_current_ids(&filters, peers).filter(|it| it[..] != filters)?
            }
            [id, options @ ..] if kind == Kind::Unblock => [
                &with_current_ids(&["ID".into(), id.clone()], peers)?[1..],
                options,
            ]
            .concat(),
            _ => with_current_ids(given, peers)?,
        };
        let replacement = (filters != given).then(|| [command, &filters].concat());
        Some((Query { kind, filters }, replacement))
    }

    /// Applies the query to the clients that the server has not handled. Returns the reply for the client, or `None` to keep `frame`.
    pub(super) fn finish(&self, frame: &[u8], peers: &Peers) -> Option<Vec<u8>> {
        let mut filters = parse_filters(&self.filters).filter(|_| self.kind != Kind::Unblock)?;
        // Every line shows the server's address.
        let (own, list) = (peers.own(), peers.clients());
        filters.retain(|it| {
            it.name != b"laddr" || it.is_negated || own.iter().all(|own| it.values[0] != own.laddr)
        });
        let selection = Selection::new(&filters, &list);
        if matches!(self.kind, Kind::List | Kind::Info) {
            return text(frame, |lines| Some(self.list(lines, &selection)));
        }
        let mut count: u64 = parse_number(frame.strip_prefix(b":")?.strip_suffix(b"\r\n")?)?;
        for client in selection.clients() {
            client.kill();
            count += 1;
        }
        Some(match (self.kind, count) {
            (Kind::KillAddress, 0) => b"-ERR No such client\r\n".to_vec(),
            (Kind::KillAddress, _) => b"+OK\r\n".to_vec(),
            _ => format!(":{count}\r\n").into_bytes(),
        })
    }

    fn list(&self, lines: &str, selection: &Selection<'_>) -> String {
        let (list, mut shown, mut shown_ids) = (
            selection.list,
            String::with_capacity(lines.len()),
            BTreeSet::new(),
        );
        for line in lines.lines() {
            let id = field(line, "id").and_then(|id| id.parse().ok());
            match id.and_then(|id| Some((id, list.find(id).filter(|it| it.details().server_id == id)?))) {
                Some((id, client)) => {
                    list.set_listed_id(&client, id);
                    shown_ids.insert(client.own_id);
                    push_line(&mut shown, line, |name, value| {
                        if name == "addr" { &client.address } else { value }.to_owned()
                    });
                }
                None if field(line, "name") == Some(SHARED_NAME) => {}
                None => push_line(&mut shown, line, |_, value| value.to_owned()),
            }
        }
        if self.kind == Kind::Info {
            return shown;
        }
        let template = lines.lines().next().unwrap_or(FIELDS);
        for client in selection.clients().filter(|it| !shown_ids.contains(&it.own_id)) {
            list.set_listed_id(&client, client.own_id);
            let details = client.details();
            push_line(&mut shown, template, |name, value| match name {
                "laddr" => value.to_owned(),
                _ => value_of(name, &client, &details, selection.now)
                    .unwrap_or_else(|| usual_value(name).to_owned()),
            });
        }
        shown
    }
}

/// Replaces each id or address of a client with its current id, and the address of a connection from the proxy with [`NO_ADDRESS`]. Returns
/// `None` if a server would refuse the filters.
fn with_current_ids(args: &[Bytes], peers: &Peers) -> Option<Vec<Bytes>> {
    let (filters, list) = (parse_filters(args)?, &peers.clients());
    // The clients of a Unix socket have one address, which therefore names none.
    let by_address = LazyCell::new(|| {
        let mut ids = BTreeMap::new();
        for client in list.all() {
            ids.entry(client.address.as_bytes().to_vec())
                .and_modify(|id| *id = None)
                .or_insert(Some(current_id(&client)));
        }
        ids
    });
    let id_at = |address: &Bytes| by_address.get(&address[..])?.clone();
    let translate = |id: &Bytes| Some(current_id(&*list.find(parse_number(id)?)?));
    let own_addresses = LazyCell::new(|| peers.addresses());
    // The arguments for all filters, for all but the ids and addresses to match, and the ids to match.
    let (mut all, mut others, mut ids) = (Vec::new(), Vec::new(), Vec::new());
    for filter in &filters {
        let mut words = [std::slice::from_ref(filter.word), filter.values].concat();
        match &*filter.name {
            b"id" => {
                for id in &mut words[1..] {
                    *id = translate(id).unwrap_or(id.clone());
                }
            }
            b"addr"
                if filter.is_negated
                    && let Some(id) = id_at(&words[1]) =>
            {
                words = vec!["NOT-ID".into(), id]
            }
            b"addr" if own_addresses.contains(&words[1][..]) => words[1] = NO_ADDRESS.into(),
            _ => {}
        }
        match (&*filter.name, filter.is_negated) {
            (b"id", false) => ids.extend_from_slice(&words[1..]),
            (b"addr", false) => {}
            _ => others.extend_from_slice(&words),
        }
        all.extend(words);
    }
    let address = filters.iter().rfind(|it| it.name == b"addr" && !it.is_negated);
    let of_address = address.and_then(|it| id_at(&it.values[0]));
    Some(match of_address.filter(|id| ids.is_empty() || ids.contains(id)) {
        Some(id) => [vec!["ID".into(), id], others].concat(),
        None => all,
    })
}

fn current_id(client: &ListedClient) -> Bytes {
    let details = client.details();
    let id = match details.has_connection && details.server_id > 0 {
        true => details.server_id,
        false => client.own_id,
    };
    id.to_string().into()
}

/// Finds the clients that a command's filters match, and that the server can't have matched.
struct Selection<'a> {
    list: &'a ClientList,
    now: u32,
    /// The ids in the filter `ID`, if there is one, and the own ids of the clients that `NOT-ID` names.
    ids: Option<BTreeSet<u64>>,
    excluded: BTreeSet<u64>,
    /// The last of each other kind of filter, which is the one that a server applies. Each has one value.
    others: BTreeMap<(&'a [u8], bool), &'a Bytes>,
}

impl<'a> Selection<'a> {
    fn new(filters: &'a [Filter<'a>], list: &'a ClientList) -> Self {
        let (mut ids, mut excluded, mut others) = (None, BTreeSet::new(), BTreeMap::new());
        for filter in filters {
            let numbers = filter.values.iter().filter_map(|id| parse_number(id));
            match (&*filter.name, filter.is_negated) {
                (b"id", false) => ids = Some(numbers.collect()),
                (b"id", true) => excluded.extend(numbers.filter_map(|id| Some(list.find(id)?.own_id))),
                kind => drop(others.insert(kind, &filter.values[0])),
            }
        }
        let now = list.now();
        Selection {
            list,
            now,
            ids,
            excluded,
            others,
        }
    }

    /// Returns the clients, oldest first.
    fn clients(&self) -> impl Iterator<Item = Arc<ListedClient>> {
        let mut clients = match &self.ids {
            Some(ids) => Vec::from_iter(ids.iter().filter_map(|id| self.list.find(*id))),
            None => self.list.all(),
        };
        clients.sort_by_key(|client| client.own_id);
        clients.dedup_by_key(|client| client.own_id);
        clients.into_iter().filter(|client| self.matches(client))
    }

    fn matches(&self, client: &ListedClient) -> bool {
        let (details, now) = (client.details(), self.now);
        let has_value = |name: &[u8], value: &Bytes| {
            let is_at_least = |seconds: u32| parse_number(value).is_some_and(|limit: u32| seconds >= limit);
            Some(match name {
                b"type" => value.eq_ignore_ascii_case(b"normal"),
                b"skipme" => true,
                // Valkey matches a missing name with no value, not even with an empty one.
                b"name" | b"lib-name" | b"lib-ver" if value.is_empty() => false,
                b"maxage" => is_at_least(now.saturating_sub(client.added_at)),
                b"idle" => is_at_least(now.saturating_sub(client.active_at())),
                b"ip" => host_of(&client.address).as_bytes() == value,
                _ => value_of(str::from_utf8(name).ok()?, client, &details, now)?.as_bytes() == value,
            })
        };
        // The client may have got its connection after the server got the command.
        let has_own_id = self.ids.as_ref().is_some_and(|ids| ids.contains(&client.own_id));
        (!details.has_connection || has_own_id)
            && !self.excluded.contains(&client.own_id)
            && (self.others.iter())
                .all(|((name, is_negated), value)| has_value(name, value) == Some(!is_negated))
    }
}

/// Returns a field of a client without a connection, if the proxy tracks that field.
fn value_of(field: &str, client: &ListedClient, details: &Details, now: u32) -> Option<String> {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let [name, library, version] = details.names.values();
    Some(match field {
        "id" => client.own_id.to_string(),
        "addr" => client.address.to_string(),
        "name" => text(name),
        "lib-name" => text(library),
        "lib-ver" => text(version),
        "user" => text(details.user.as_deref().unwrap_or(b"default")),
        "db" => details.db.to_string(),
        "resp" => if details.is_resp3 { "3" } else { "2" }.to_owned(),
        "age" => now.saturating_sub(client.added_at).to_string(),
        "idle" => now.saturating_sub(client.active_at()).to_string(),
        "flags" => "N".to_owned(),
        _ => return None,
    })
}

/// Returns the value that a server shows for a new client.
fn usual_value(field: &str) -> &'static str {
    match field {
        "fd" | "multi" | "redir" => "-1",
        "events" => "r",
        "cmd" => "NULL",
        "capa" => "",
        _ => "0",
    }
}

/// Appends a line with the fields of `line`. `value` gets each field's name and value, and returns the new value.
fn push_line(out: &mut String, line: &str, value: impl Fn(&str, &str) -> String) {
    let shown = fields(line).map(|(name, old)| format!("{name}={}", value(name, old)));
    *out += &Vec::from_iter(shown).join(" ");
    out.push('\n');
}
