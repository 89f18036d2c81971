//! Finds *runs*: whole commands in a row that leave no state. The proxy only counts them, so a pipeline costs no allocation per command.
//!
//! A run ends before any unusual input, which is left to the [`RequestScanner`](redoubt_resp::request::RequestScanner).

use redoubt_resp::command_table::{Fact, Facts};
use redoubt_resp::request::skip_command;

fn leaves_no_state(name: &[u8]) -> bool {
    let facts = Facts::of_name(name);
    facts.has(Fact::Stateless) && !facts.has_any(&[Fact::UsesScriptCache, Fact::TimeoutOption])
}

/// Returns the length of the run at the start of `input`, in bytes and in commands.
pub(super) fn measure(input: &[u8]) -> (usize, u64) {
    let (mut rest, mut count, mut last_name) = (input, 0, &b""[..]);
    while let Some((name, after)) =
        skip_command(rest).filter(|(name, _)| *name == last_name || leaves_no_state(name))
    {
        (rest, count, last_name) = (after, count + 1, name);
    }
    (input.len() - rest.len(), count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::client_state::ClientState;
    use crate::serve::keep::commands::Kind;
    use crate::test_support::head;

    #[test]
    fn a_run_ends_before_state_and_before_unusual_input() {
        let get = "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
        for rest in [
            "",
            "*1\r\n$5\r\nMULTI\r\n",
            "*1\r\n$7\r\nUNKNOWN\r\n",
            "*2\r\n$3\r\nGET\r\n$1\r\nk\r",
            "*2\r\n$3\r\nGET\r\n$01\r\nk\r\n",
            "*2\r\n$3\r\nGET\r\n$1\r\nkk\r\n",
            "*99999999999999999999\r\n",
            "*0\r\n",
            "PING\r\n",
        ] {
            assert_eq!(
                measure(format!("{get}{get}{rest}").as_bytes()),
                (2 * get.len(), 2),
                "{rest:?}"
            );
        }
    }

    #[test]
    fn no_command_of_a_run_concerns_the_clients_state() {
        let names = Vec::from_iter(
            Fact::Stateless
                .names()
                .filter(|name| leaves_no_state(name.as_bytes())),
        );
        assert!(names.len() > 200);
        for (name, args) in names
            .into_iter()
            .flat_map(|name| ["", " 1", " reply x", " debug x"].map(|it| (name, it)))
        {
            let (head, mut state) = (head(&format!("{name}{args}")), ClientState::default());
            let effect = state.on_command(1, &head, true);
            assert!(Kind::of(&head) == Kind::Ordinary && effect.is_none(), "{name}");
        }
    }
}
