//! Finds the users and parameters that a command changes, and decides which parameters stay local. This module is pure.

use crate::upstream::DEFAULT_USER;
use redoubt_resp::request::RequestHead;
use redoubt_types::SettingName;

/// A parameter stays local if its name has one of these words. Such a parameter describes a host, or holds a secret in the clear. The
/// rule goes by words, so that it also covers the parameters of modules and of later servers.
const LOCAL_WORDS: &str = "addr address announce appendonly auth bind cpulist dir host hostname ip masterauth masteruser pass passwd \
                           password path port primaryauth primaryuser rdma secret socket tls token zone";
/// A parameter also stays local if its name begins or ends with one of these texts. The last two decide which stream a replica accepts.
const LOCAL_AFFIXES: &str = "file filename dirname unixsocket protected-mode locale oom-score proc-title propagation-error rdb-version";

/// Returns the names that the command changes if the server accepts it. `whole` returns all of its arguments.
pub(crate) fn changed_by(
    head: &RequestHead,
    whole: impl FnOnce() -> Option<RequestHead>,
) -> Vec<SettingName> {
    if !head.is(0, "acl") && !head.is(0, "config") {
        return Vec::new();
    }
    // The inspection has refused a command whose names are in neither head.
    let whole = whole();
    let args = whole.as_ref().unwrap_or(head).args.iter().skip(2);
    let users = args.clone().map(|name| SettingName::User(name.to_vec()));
    match () {
        () if head.is(1, "setuser") => users.take(1).collect(),
        () if head.is(1, "deluser") => users.collect(),
        () if head.is(1, "set") => args.step_by(2).filter_map(|name| parameter(name)).collect(),
        () => Vec::new(),
    }
}

/// Returns the name under which the journal keeps a parameter, or `None` if the parameter stays local.
pub(super) fn parameter(name: &[u8]) -> Option<SettingName> {
    let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
    if name == "requirepass" {
        return Some(SettingName::User(DEFAULT_USER.into()));
    }
    // `CONFIG GET` would take other characters for a pattern.
    let is_shared = |word: &str| {
        word.bytes().all(|b| b.is_ascii_alphanumeric()) && !LOCAL_WORDS.split(' ').any(|local| local == word)
    };
    let has_local_affix = LOCAL_AFFIXES
        .split(' ')
        .any(|affix| name.starts_with(affix) || name.ends_with(affix));
    (name.split(['-', '_', '.']).all(is_shared) && !has_local_affix)
        .then(|| SettingName::Parameter(name.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(command: &str) -> String {
        let args = Vec::from_iter(command.split(' ').map(|arg| arg.to_owned().into()));
        let head = RequestHead {
            arg_count: args.len(),
            args,
        };
        Vec::from_iter(changed_by(&head, || None).iter().map(ToString::to_string)).join(", ")
    }

    #[test]
    fn a_command_names_its_users_and_parameters() {
        assert_eq!(changed("acl SETUSER Ann on >secret"), "user Ann");
        assert_eq!(changed("ACL DELUSER a b"), "user a, user b");
        assert_eq!(
            changed("CONFIG SET MaxMemory 1 port 2 hz 3"),
            "parameter maxmemory, parameter hz"
        );
        assert_eq!(changed("CONFIG SET requirepass secret"), "user default");
        for other in [
            "CONFIG GET hz",
            "ACL GETUSER a",
            "SET set a",
            "CONFIG SET * 1",
            "ACL",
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
