//! Decides about the subcommands that a server has gained since the tested releases.
//!
//! No rule was written with such a subcommand in mind. For example, Valkey 9.2 has `ACL SETROLE`. The journal would not keep its change, so
//! a failover would undo a revocation.

use crate::session::upstream::protected_connections::Peers;
use redoubt_env::planted;
use redoubt_resp::command_table::is_known;
use redoubt_resp::request::RequestHead;

/// Returns the subcommand's name, in the form `acl|setrole`, if no tested server has it.
fn unknown_name(head: &RequestHead) -> Option<Vec<u8>> {
    let name = [head.name(), b"|", head.arg(1)].concat();
    (head.arg_count > 1 && !is_known(&name)).then_some(name)
}

/// Whether the server has this subcommand, although no tested server has it.
pub(super) fn is_new(head: &RequestHead, peers: &Peers) -> bool {
    unknown_name(head).is_some_and(|name| peers.commands().get(&name).is_some())
}

/// Whether this is an unknown subcommand that may change something, and that the administrator has not allowed.
pub(super) fn is_refused(head: &RequestHead, peers: &Peers) -> bool {
    let Some(name) = unknown_name(head).filter(|name| !peers.allows(name)) else {
        return false;
    };
    let commands = peers.commands();
    let may_change = match commands.get(&name) {
        Some(command) => command.is_admin || command.is_write || command.may_replicate,
        // A server refuses a subcommand that it has not listed. A tested server has only known ones.
        None => commands.is_empty() && peers.is_untested(),
    };
    may_change && !planted::on("h32_unknown_subcommands_pass")
}

#[cfg(test)]
mod tests {
    use super::super::{CommandAction, inspect};
    use super::*;
    use crate::session::upstream::Upstream;
    use redoubt_resp::command_table::CommandTable;
    use redoubt_resp::reply::Value;

    fn entry(name: &'static str, flags: &[&'static str], subcommands: Vec<Value>) -> Value {
        let flags = flags.iter().map(|flag| Value::Simple((*flag).into()));
        let mut fields = vec![
            Value::Bulk(name.into()),
            Value::Int(-2),
            Value::Array(flags.collect()),
        ];
        fields.resize(9, Value::Int(0));
        Value::Array([fields, vec![Value::Array(subcommands)]].concat())
    }

    /// Returns the commands of a later server.
    fn later_commands() -> CommandTable {
        let container = |name, subcommands: &[(&'static str, &[&'static str])]| {
            let subcommands = subcommands
                .iter()
                .map(|(name, flags)| entry(name, flags, Vec::new()));
            entry(name, &[], subcommands.collect())
        };
        CommandTable::from_reply(&Value::Array(vec![
            container(
                "acl",
                &[
                    ("acl|setrole", &["admin"]),
                    ("acl|delrole", &["admin"]),
                    ("acl|log", &["admin"]),
                    ("acl|myroles", &[]),
                ],
            ),
            container("config", &[("config|unset", &["admin"])]),
            container("function", &[("function|patch", &["write"])]),
            container("cluster", &[("cluster|rebalance", &["admin"])]),
            container("module", &[("module|reload", &["admin"])]),
        ]))
    }

    fn refusal(command: &str, peers: &Peers) -> Option<String> {
        let args = Vec::from_iter(command.split(' ').map(|arg| arg.to_owned().into()));
        let arg_count = args.len();
        match inspect(&RequestHead::new(args, arg_count), || None, peers) {
            CommandAction::Refuse(code) => Some(code.text()),
            _ => None,
        }
    }

    #[test]
    fn h32_an_unknown_subcommand_that_may_change_something_is_refused_unless_it_is_allowed() {
        let peers = Peers::of(&Upstream::from(String::new()).allowing(&["acl|delrole".to_owned()]));
        peers.set_commands(later_commands());
        for command in [
            "ACL SetRole r -@all",
            "CONFIG UNSET save",
            "FUNCTION PATCH f",
            "CLUSTER REBALANCE",
            "MODULE RELOAD m",
        ] {
            let refusal = refusal(command, &peers).expect(command);
            assert!(refusal.contains("--allow-subcommand"), "{refusal}");
        }
        for command in ["ACL DELROLE r", "ACL LOG", "ACL MYROLES", "ACL NONSENSE", "ACL"] {
            assert_eq!(refusal(command, &peers), None, "{command}");
        }
    }

    #[test]
    fn without_the_servers_commands_its_version_decides() {
        let peers = Peers::default();
        assert_eq!(refusal("ACL SETROLE r", &peers), None);
        peers.mark_untested();
        assert!(refusal("ACL SETROLE r", &peers).is_some());
        assert_eq!(refusal("ACL LOG", &peers), None);
    }

    #[test]
    fn catches_an_unknown_subcommand_that_passes() {
        planted::assert_catches(
            "h32_an_unknown_subcommand_that_may_change_something_is_refused_unless_it_is_allowed",
            "h32_unknown_subcommands_pass",
        );
    }
}
