//! Remembers the names that a client has set, so that the proxy can set them on another connection.

use redoubt_resp::request::{Name, RequestHead};

/// The commands that set a client's name, its library's name and that library's version.
const COMMANDS: [&[&str]; 3] = [
    &["CLIENT", "SETNAME"],
    &["CLIENT", "SETINFO", "LIB-NAME"],
    &["CLIENT", "SETINFO", "LIB-VER"],
];

/// The value of one of [`COMMANDS`].
#[derive(Debug)]
pub(super) struct ClientName(usize, Box<[u8]>);

impl ClientName {
    /// Returns the name that a `CLIENT SETNAME` or `SETINFO` sets.
    pub(super) fn set_by(head: &RequestHead) -> Option<Self> {
        let matches = |words: &&[&str]| (1..words.len()).all(|at| head.is(at, words[at]));
        let kind = (head.command == Name::Client).then(|| COMMANDS.iter().position(matches))??;
        Some(ClientName(kind, head.arg(COMMANDS[kind].len()).into()))
    }

    pub(super) fn of_client(value: &[u8]) -> Self {
        ClientName(0, value.into())
    }
}

/// The client's latest value for each of [`COMMANDS`]. Nearly every client has some, so only the values are kept.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientNames([Option<Box<[u8]>>; COMMANDS.len()]);

impl ClientNames {
    pub(super) fn set(&mut self, ClientName(kind, value): ClientName) {
        self.0[kind] = Some(value);
    }

    /// Remembers a `CLIENT SETNAME` or `SETINFO`. `head` must contain all arguments of the command.
    pub(crate) fn remember(&mut self, head: &RequestHead) {
        if let Some(name) = ClientName::set_by(head) {
            self.set(name);
        }
    }

    /// Remembers a client name that was set by a command other than `CLIENT SETNAME`.
    pub(crate) fn remember_name(&mut self, name: &[u8]) {
        self.set(ClientName::of_client(name));
    }

    /// Returns the client's name, its library's name and that library's version. A value that is not set is empty.
    pub(crate) fn values(&self) -> [&[u8]; COMMANDS.len()] {
        self.0
            .each_ref()
            .map(|value| value.as_deref().unwrap_or_default())
    }

    /// Returns the commands that restore the names.
    pub(crate) fn commands(&self) -> Vec<Vec<&[u8]>> {
        let known = COMMANDS.iter().zip(&self.0);
        let commands = known.filter_map(|(words, value)| {
            let words = words.iter().map(|word| word.as_bytes());
            Some(words.chain([value.as_deref()?]).collect())
        });
        commands.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    #[test]
    fn last_name_of_each_kind_is_restored() {
        let mut names = ClientNames::default();
        for words in [
            "CLIENT SETNAME a",
            "CLIENT SETINFO LIB-NAME x",
            "CLIENT SETINFO lib-ver 1",
            "client setname b",
            "CLIENT setinfo lib-name y",
        ] {
            names.remember(&head(words));
        }
        let restored: Vec<String> = names
            .commands()
            .iter()
            .map(|args| String::from_utf8(args.join(&b' ')).unwrap())
            .collect();
        assert_eq!(
            restored,
            [
                "CLIENT SETNAME b",
                "CLIENT SETINFO LIB-NAME y",
                "CLIENT SETINFO LIB-VER 1"
            ]
        );
    }
}
