//! Remembers the names that a client has set while it uses a shared connection to the server. If the client moves to a dedicated
//! connection, the names are restored there.

use bytes::Bytes;
use redoubt_resp::request::RequestHead;

/// The client's latest `CLIENT SETNAME` command, and its latest `CLIENT SETINFO` command for each attribute.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientNames {
    commands: Vec<Vec<Bytes>>,
}

impl ClientNames {
    /// Remembers a `CLIENT SETNAME` or `SETINFO`. `head` must contain all arguments of the command.
    pub(crate) fn remember(&mut self, head: &RequestHead) {
        let kind = |args: &[Bytes]| {
            let words = if args.len() == 4 { 1..3 } else { 1..2 };
            args[words]
                .iter()
                .map(|w| w.to_ascii_lowercase())
                .collect::<Vec<_>>()
        };
        let new = kind(&head.args);
        self.commands.retain(|args| kind(args) != new);
        // Copy the arguments, so that they don't keep the much larger read buffer alive.
        let args = head.args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        self.commands.push(args);
    }

    /// Remembers a client name that was set by a command other than `CLIENT SETNAME`.
    pub(crate) fn remember_name(&mut self, name: &[u8]) {
        let args = [&b"CLIENT"[..], b"SETNAME", name].map(Bytes::copy_from_slice);
        self.remember(&RequestHead {
            arg_count: args.len(),
            args: args.into(),
        });
    }

    /// Returns the commands that restore the names.
    pub(crate) fn commands(&self) -> Vec<Vec<&[u8]>> {
        self.commands
            .iter()
            .map(|c| c.iter().map(|arg| &arg[..]).collect())
            .collect()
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
                "CLIENT SETINFO lib-ver 1",
                "client setname b",
                "CLIENT setinfo lib-name y"
            ]
        );
    }
}
