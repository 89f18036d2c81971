//! Defines how a client of the load generator logs in, and how it greets the server.

use redoubt_tests::{connect, exec};

/// The name of the ACL user.
pub(crate) const USER: &str = "bench";
/// The password of [`USER`], and of the default user on a server with `requirepass`.
pub(crate) const PASSWORD: &str = "bench-password";

/// The commands that redis-py 8.2 sends after `HELLO`. They are recorded in tests/clients/greetings/recorded.txt.
const AFTER_HELLO: [Command; 3] = [
    &[
        "CLIENT",
        "MAINT_NOTIFICATIONS",
        "ON",
        "moving-endpoint-type",
        "internal-ip",
    ],
    &["CLIENT", "SETINFO", "LIB-NAME", "redis-py"],
    &["CLIENT", "SETINFO", "LIB-VER", "8.2.1"],
];

pub(super) type Command = &'static [&'static str];

/// The user and the database of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Login {
    Anonymous,
    /// The client logs in as [`USER`].
    User,
    /// The client sends only a password, for `requirepass`.
    Password,
    /// The client logs in as [`USER`], and selects database 1.
    Database1,
}

impl Login {
    /// Returns the pipelines with which redis-py greets a server and logs in. It waits for the replies to each.
    pub(super) fn greeting(self) -> Vec<Vec<Command>> {
        let hello: Command = match self {
            Login::Anonymous => &["HELLO", "3"],
            Login::User | Login::Database1 => &["HELLO", "3", "AUTH", USER, PASSWORD],
            Login::Password => &["HELLO", "3", "AUTH", "default", PASSWORD],
        };
        let mut rest = AFTER_HELLO.to_vec();
        if self == Login::Database1 {
            rest.push(&["SELECT", "1"]);
        }
        vec![vec![hello], rest]
    }

    /// Returns the commands of a login without a greeting.
    pub(super) fn commands(self) -> &'static [Command] {
        match self {
            Login::Anonymous => &[],
            Login::User => &[&["AUTH", USER, PASSWORD]],
            Login::Password => &[&["AUTH", PASSWORD]],
            Login::Database1 => &[&["AUTH", USER, PASSWORD], &["SELECT", "1"]],
        }
    }
}

/// Creates [`USER`], with all rights, on the server at `port`.
pub(crate) async fn add_user(port: u16) {
    let command = (
        "ACL",
        "SETUSER",
        USER,
        "on",
        format!(">{PASSWORD}"),
        "~*",
        "&*",
        "+@all",
    );
    exec(&mut connect(port).await, command).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greeting_is_the_recorded_one() {
        let line =
            |pipeline: Vec<Command>| Vec::from_iter(pipeline.iter().map(|words| words.join(" "))).join(" | ");
        let lines = Vec::from_iter(Login::Anonymous.greeting().into_iter().map(line));
        let wanted = format!("[redis-py, anonymous]\n{}\nGET key\n", lines.join("\n"));
        let recorded = include_str!("../../../tests/clients/greetings/recorded.txt");
        assert!(recorded.contains(&wanted), "{wanted}");
    }
}
