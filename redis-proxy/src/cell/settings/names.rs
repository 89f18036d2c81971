//! Finds the users and parameters that a command changes. This module is pure.

use super::passwords::is_rule;
use crate::session::upstream::DEFAULT_USER;
use bytes::Bytes;
use redoubt_resp::configuration::{Class, class_of};
use redoubt_resp::request::{Name, RequestHead};
use redoubt_types::SettingName;

/// The only parameter whose listing lacks a part of its value.
pub(super) const EVENTS: &[u8] = b"notify-keyspace-events";
/// The classes of events that `A` does not include, and that a server still omits when it lists `A`.
const UNLISTED_EVENTS: &[u8] = b"noc";

/// Stands for all subscribers among the closed users. No user has a space in its name.
pub(super) const SUBSCRIBERS: &[u8] = b"all subscribers";

/// One effect of a command, if the server accepts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Value(SettingName),
    /// The server closes the connections of this user.
    Closes(Vec<u8>),
    /// The user keeps only these channels, as rules such as `&news`. The server closes its subscribers of the others.
    ResetsChannels(Vec<u8>, Vec<Vec<u8>>),
    /// The user may get `nopass`, or is deleted.
    DropsPasswords(Vec<u8>),
    /// The new value of [`EVENTS`] has these unlisted classes.
    UnlistedEvents(Vec<u8>),
}

/// Returns the classes in a value of [`EVENTS`] that its listing may lack.
pub(super) fn unlisted_events(value: &[u8]) -> Vec<u8> {
    let classes = UNLISTED_EVENTS.iter().copied();
    classes.filter(|class| value.contains(class)).collect()
}

/// Returns the effects of the command. `whole` returns all of its arguments.
pub(crate) fn changed_by(head: &RequestHead, whole: impl FnOnce() -> Option<RequestHead>) -> Vec<Change> {
    let is_kill = head.is_subcommand(Name::Client, "kill");
    if !matches!(head.command, Name::Acl | Name::Config) && !is_kill {
        return Vec::new();
    }
    // The inspection has refused a command whose names are in neither head.
    let whole = whole();
    let args = whole.as_ref().unwrap_or(head).args.get(2..).unwrap_or_default();
    let user = |name: &Bytes| Change::Value(SettingName::User(name.to_vec()));
    let drops_passwords = |name: &Bytes| Change::DropsPasswords(name.to_vec());
    let set = |pair: &[Bytes]| {
        let events = pair.get(1).filter(|_| pair[0].eq_ignore_ascii_case(EVENTS));
        let events = events.map(|value| Change::UnlistedEvents(unlisted_events(value)));
        let is_password = pair[0].eq_ignore_ascii_case(b"requirepass");
        let dropped = is_password.then(|| Change::DropsPasswords(DEFAULT_USER.into()));
        parameter(&pair[0])
            .map(Change::Value)
            .into_iter()
            .chain(events)
            .chain(dropped)
    };
    let filter = |name: &str| {
        args.as_chunks::<2>()
            .0
            .iter()
            .rfind(|pair| pair[0].eq_ignore_ascii_case(name.as_bytes()))
    };
    match () {
        // An id or an address names a connection of this server alone.
        () if is_kill && filter("id").or(filter("addr")).is_some() => Vec::new(),
        () if is_kill => {
            let subscribers = filter("type").filter(|pair| pair[1].eq_ignore_ascii_case(b"pubsub"));
            let closed = filter("user")
                .map(|pair| &pair[1][..])
                .or(subscribers.map(|_| SUBSCRIBERS));
            Vec::from_iter(closed.map(|user| Change::Closes(user.to_vec())))
        }
        () if head.is(1, "setuser") => {
            let changed = args.first().map(user);
            let has_unseen_rules = args.len() + 2 < head.arg_count;
            let may_drop = has_unseen_rules || args.iter().skip(1).any(|rule| is_rule(rule, "nopass"));
            let dropped = args.first().filter(|_| may_drop).map(drops_passwords);
            changed
                .into_iter()
                .chain(reset_channels(args))
                .chain(dropped)
                .collect()
        }
        () if head.is(1, "deluser") => args
            .iter()
            .flat_map(|name| [user(name), Change::Closes(name.to_vec()), drops_passwords(name)])
            .collect(),
        () if head.is(1, "set") => args.chunks(2).flat_map(set).collect(),
        () => Vec::new(),
    }
}

/// `args` are a user's name and rules.
fn reset_channels(args: &[Bytes]) -> Option<Change> {
    let (user, rules) = args.split_first()?;
    let is = |rule: &[u8], word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
    let reset = rules
        .iter()
        .rposition(|rule| is(rule, "reset") || is(rule, "resetchannels"))?;
    let words = rules[reset..]
        .iter()
        .flat_map(|rule| rule.split(|b| b" ()".contains(b)));
    let words = words.map(|word| if is(word, "allchannels") { b"&*" } else { word });
    let channels = words.filter(|word| word.starts_with(b"&")).map(Vec::from);
    Some(Change::ResetsChannels(user.to_vec(), channels.collect()))
}

/// Returns the name under which the journal keeps a parameter, or `None` if it keeps no such parameter.
pub(crate) fn parameter(name: &[u8]) -> Option<SettingName> {
    let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
    if name == "requirepass" {
        return Some(SettingName::User(DEFAULT_USER.into()));
    }
    matches!(class_of(&name), Class::Kept | Class::Own).then(|| SettingName::Parameter(name.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(command: &str) -> String {
        let args = Vec::from_iter(command.split(' ').map(|arg| arg.to_owned().into()));
        let head = RequestHead::new(args.clone(), args.len());
        let describe = |change: &Change| match change {
            Change::Value(name) => name.to_string(),
            Change::Closes(user) => format!("closes {}", user.escape_ascii()),
            Change::ResetsChannels(_, kept) => format!("keeps {}", kept.concat().escape_ascii()),
            Change::DropsPasswords(user) => format!("drops {}", user.escape_ascii()),
            Change::UnlistedEvents(classes) => format!("events {}", classes.escape_ascii()),
        };
        Vec::from_iter(changed_by(&head, || None).iter().map(describe)).join(", ")
    }

    #[test]
    fn a_command_names_its_users_and_parameters() {
        assert_eq!(changed("acl SETUSER Ann on >secret"), "user Ann");
        assert_eq!(
            changed("ACL DELUSER a b"),
            "user a, closes a, drops a, user b, closes b, drops b"
        );
        assert_eq!(changed("ACL SETUSER a on NOPASS"), "user a, drops a");
        assert_eq!(changed("ACL SETUSER a &x reset &y (&z)"), "user a, keeps &y&z");
        assert_eq!(changed("CLIENT KILL TYPE pubsub"), "closes all subscribers");
        assert_eq!(changed("CLIENT KILL TYPE pubsub USER a"), "closes a");
        assert_eq!(
            changed("CONFIG SET notify-keyspace-events KEAn"),
            "parameter notify-keyspace-events, events n"
        );
        assert_eq!(
            changed("CONFIG SET MaxMemory 1 port 2 hz 3"),
            "parameter maxmemory, parameter hz"
        );
        assert_eq!(
            changed("CONFIG SET requirepass secret"),
            "user default, drops default"
        );
        for other in [
            "CONFIG GET hz",
            "ACL GETUSER a",
            "SET set a",
            "CONFIG SET * 1",
            "ACL",
            "CLIENT KILL USER a ID 7",
        ] {
            assert_eq!(changed(other), "", "{other}");
        }
    }

    #[test]
    fn addresses_paths_and_secrets_stay_local() {
        let local = "bind bind-source-addr port dir dbfilename appenddirname logfile unixsocketperm tls-key-file-pass tls-ciphers masterauth \
                     primaryauth cluster-announce-ip availability-zone ldap.search_bind_passwd";
        for name in local.split(' ') {
            assert_eq!(parameter(name.as_bytes()), None, "{name}");
        }
    }
}
