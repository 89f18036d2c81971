use super::*;
use crate::test_support::{encoded, head};

/// Returns the state after a pipeline. The server refuses the commands that begin with `-`.
fn after(commands: &[&str]) -> ClientState {
    let mut state = ClientState::default();
    let send =
        |(number, words): (u64, &&str)| state.on_command(number, &head(words.trim_start_matches('-')), true);
    for (effect, words) in Vec::from_iter((1..).zip(commands).map(send))
        .into_iter()
        .zip(commands)
    {
        let is_error = words.starts_with('-');
        state.queue(encoded(words.trim_start_matches('-')).into(), is_error);
        effect
            .into_iter()
            .for_each(|effect| state.on_reply(effect, is_error));
    }
    assert!(!format!("{state:?}").contains("pw"));
    state
}

/// Shows the rounds. A question mark follows each command that the server may refuse.
fn repeated(commands: &[&str]) -> Option<String> {
    let show = |command: &Repeated| {
        let args = RequestHead::whole(&command.bytes).unwrap().args;
        let mark = if command.is_required { "" } else { "?" };
        String::from_utf8(args.join(&b' ')).unwrap() + mark
    };
    let rounds = after(commands).rounds()?.into_iter();
    let rounds = rounds.map(|round| Vec::from_iter(round.iter().map(show)).join(", "));
    Some(Vec::from_iter(rounds).join(" | "))
}

#[test]
fn h31_only_accepted_commands_change_the_state() {
    for (commands, expected) in [
        (&["AUTH pw"][..], "AUTH default pw"),
        (
            &["auth u pw", "-AUTH admin guess", "SELECT 2"],
            "AUTH u pw, SELECT 2",
        ),
        (
            &["AUTH u pw", "HELLO 3 SETNAME me", "-SELECT 99"],
            "AUTH u pw, HELLO 3, CLIENT SETNAME me?",
        ),
        (
            &["AUTH u pw", "HELLO 2 AUTH v pw2", "READONLY"],
            "AUTH v pw2, READONLY",
        ),
        (&["CLIENT SETNAME a", "-CLIENT SETNAME b"], "CLIENT SETNAME a?"),
        (&["-HELLO 4", "-SELECT x", "-AUTH a b c", "-MULTI x"], ""),
        (&["HELLO 3 AUTH u pw", "SELECT 1", "MULTI", "RESET"], ""),
    ] {
        assert_eq!(repeated(commands).as_deref(), Some(expected), "{commands:?}");
        assert!(after(commands).identity().is_some(), "{commands:?}");
    }
}

#[test]
fn h31_an_unclear_command_makes_the_identity_uncertain() {
    for commands in [
        &["-HELLO 3 AUTH u pw SETNAME bad", "SELECT 1"][..],
        &["-HELLO 3 SETNAME me AUTH u pw"],
        &["HELLO 4"],
        &["HELLO 3 LATER x"],
        &["MULTI", "AUTH u pw", "EXEC"],
        &["MULTI", "-DISCARD", "SELECT 1"],
        &["SELECT 1"; IDENTITY_CHANGES_MAX + 1],
    ] {
        assert_eq!(after(commands).identity(), None, "{commands:?}");
        assert_eq!(repeated(commands), None, "{commands:?}");
    }

    let mut state = ClientState::default();
    let select = state.on_command(1, &head("SELECT 1"), true);
    assert_eq!(state.identity(), None, "the reply is missing");
    let auth = state.on_command(2, &head("AUTH u pw"), false);
    select
        .into_iter()
        .chain(auth)
        .for_each(|effect| state.on_reply(effect, false));
    assert_eq!(state.identity(), None, "the password may be truncated");
}

#[test]
fn an_open_transaction_is_repeated_in_rounds_of_its_own() {
    for (commands, expected) in [
        (&["SELECT 1", "MULTI", "INCR k"][..], "SELECT 1 | MULTI | INCR k"),
        (&["MULTI", "-INCR", "GET k"], " | MULTI | REDOUBT-ABORTS?, GET k"),
        (&["MULTI", "-MULTI"], " | MULTI | MULTI?"),
        (&["MULTI", "INCR k", "-EXEC"], ""),
        (&["-MULTI", "INCR k"], ""),
    ] {
        assert_eq!(repeated(commands).as_deref(), Some(expected), "{commands:?}");
    }
}

#[test]
fn a_watch_lasts_until_the_server_ends_it() {
    for (commands, is_watching) in [
        (&["WATCH k", "-EXEC", "-DISCARD", "-UNWATCH x"][..], true),
        (&["WATCH k", "MULTI", "UNWATCH"], true),
        (&["WATCH k", "UNWATCH"], false),
        (&["WATCH k", "MULTI", "DISCARD"], false),
        (&["WATCH k", "MULTI", "-EXEC x"], false),
        (&["-WATCH"], false),
    ] {
        assert_eq!(after(commands).is_watching(), is_watching, "{commands:?}");
    }
}

#[test]
fn h31_a_former_login_is_decoded_whole_or_not_at_all() {
    let state = after(&["HELLO 3 AUTH u pw SETNAME me", "SELECT 2"]);
    let bytes = state.login(None).unwrap().encode();
    let decoded = FormerLogin::decode(&bytes).unwrap();
    assert_eq!(
        (Some(&decoded.identity), decoded.encode()),
        (state.identity(), bytes.clone())
    );
    for wrong in [
        bytes[..bytes.len() - 1].to_vec(),
        [&bytes[..], &encoded("SET k v")].concat(),
        [encoded("AUTH u pw extra"), encoded("SELECT 2")].concat(),
        encoded("HELLO 3"),
    ] {
        assert!(FormerLogin::decode(&wrong).is_none(), "{wrong:?}");
    }
}
