//! Gives a [prefix](super::prefix) to each script and library that names a faulty command.
//!
//! The server then knows a script under another name than its clients do. So this module replaces that name in every command.

use super::prefix::Mends;
use crate::protocol::number::parse_number;
use crate::protocol::script_sha::{Sha, named, sha_of};
use crate::serve::rewrite::cursors::CursorTag;
use crate::session::upstream::prefixed_scripts::Prefixed;
use crate::session::upstream::protected_connections::Peers;
use bytes::Bytes;
use redoubt_resp::request::{Name, RequestHead};
use redoubt_types::limits::REQUEST_HEAD_ARG_BYTES_MAX;

/// The way in which a command passes code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Code {
    /// The argument at this position is a script.
    Script(usize),
    Library(usize),
    /// The arguments from the first position to the second one name scripts.
    Names(usize, usize),
}

impl Code {
    pub(super) fn of(head: &RequestHead) -> Option<Self> {
        let last = head.arg_count - 1;
        Some(match head.command {
            Name::Eval | Name::EvalRo if last > 1 => Code::Script(1),
            Name::Evalsha | Name::EvalshaRo if last > 1 => Code::Names(1, 1),
            Name::Script if head.is(1, "load") && last == 2 => Code::Script(2),
            Name::Script if (head.is(1, "exists") || head.is(1, "show")) && last > 1 => Code::Names(2, last),
            Name::Function if head.is(1, "load") && last > 1 => Code::Library(last),
            _ => return None,
        })
    }

    /// Whether this head has the whole code.
    pub(super) fn is_in(self, head: &RequestHead) -> bool {
        let (Code::Script(at) | Code::Library(at) | Code::Names(_, at)) = self;
        head.args
            .get(at)
            .is_some_and(|arg| arg.len() < REQUEST_HEAD_ARG_BYTES_MAX)
    }

    /// Returns the mends that the code of `command` needs.
    pub(super) fn mends(self, command: &RequestHead, peers: &Peers) -> Mends {
        match self {
            Code::Script(at) => Mends::named_in(command.arg(at), peers.faults()),
            Code::Library(at) => Mends::named_in(command.arg(at), peers.faults()).without_scans(),
            Code::Names(first, last) => {
                let scripts = command.args.iter().take(last + 1).skip(first);
                let scripts = scripts.filter_map(|name| peers.prefixed(&named(name)?));
                Mends(scripts.fold(0, |mends, script| mends | script.mends))
            }
        }
    }

    /// Returns the arguments that the server gets. If the reply is the name of a script, also returns the name that the client expects.
    pub(super) fn replace(
        self,
        command: &RequestHead,
        mends: Mends,
        peers: &Peers,
    ) -> (Vec<Bytes>, Option<Sha>) {
        let (mut args, mut expected) = (command.args.clone(), None);
        match self {
            Code::Script(at) => {
                let (name, is_loaded) = (sha_of(&args[at]), command.command == Name::Script);
                args[at] = mends
                    .in_script(&args[at], peers.epoch().map(CursorTag::of), peers.is_valkey())
                    .into();
                if peers
                    .prefixed(&name)
                    .is_none_or(|known| is_loaded && !known.is_loaded)
                {
                    let (sha, mends) = (sha_of(&args[at]), mends.0);
                    peers.add_prefixed(
                        name,
                        Prefixed {
                            sha,
                            mends,
                            is_loaded,
                        },
                    );
                }
                expected = is_loaded.then_some(name);
            }
            Code::Library(at) => args[at] = mends.in_library(&args[at], peers.is_valkey()).into(),
            Code::Names(first, last) => {
                for name in args.iter_mut().take(last + 1).skip(first) {
                    if let Some(script) = named(name).and_then(|name| peers.prefixed(&name)) {
                        *name = Bytes::copy_from_slice(&script.sha);
                    }
                }
            }
        }
        (args, expected)
    }
}

/// Whether the command runs a script that may write.
pub(super) fn may_write(command: &RequestHead) -> bool {
    matches!(command.command, Name::Eval | Name::Evalsha)
}

/// Returns the keys that a call of a script declares.
pub(super) fn declared_keys(command: &RequestHead) -> Vec<Bytes> {
    let count = parse_number(command.arg(2)).unwrap_or(0);
    command.args.iter().skip(3).take(count).cloned().collect()
}
