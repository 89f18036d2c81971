//! Replaces the commands that a server replicates wrongly or answers twice (H23). This module is pure.
//!
//! | the server gets | in place of |
//! |---|---|
//! | other [`arguments`], whose reply the proxy edits | `BITFIELD`, and `SET` with a malformed digest |
//! | one of the [`scripts`], which has the client's command as its arguments | all other forms |
//!
//! A replacement gives the client the reply of its own command. The server gets the command unchanged if the replacement needs a right that
//! the user lacks, or changes keyspace events that are switched on, or if the connection is in one of a few [`modes`].
//! `docs/run/unreplicated-writes.md` lists the forms.

mod arguments;
mod modes;
mod scripts;

pub(crate) use modes::Modes;

use crate::serve::rewrite::prefixes::Edit;
use crate::session::upstream::conditions::Conditions;
use crate::session::upstream::protected_connections::Peers;
use bytes::Bytes;
use modes::Limits;
use redoubt_resp::request::{Name, RequestHead};
use scripts::Script;

/// The proxy buffers a command up to this size in order to mend it. That is enough for every vector that a script can pass on.
pub(crate) const COMMAND_BYTES_MAX: usize = 1024 * 1024;

/// A kind of command that may need a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Bitfield,
    Vadd,
    SortStore,
    RemoveByName,
    StoreByName,
    /// A command that names several fields of a hash.
    Fields,
    Copy,
    AddFloat,
    DeleteEntries,
    SetWithDigest,
}

/// The commands, each with the smallest number of arguments that can show its fault. The server accepts that number, so it checks the
/// arity of no command inside a script.
const FORMS: &[(Name, usize, Form)] = &[
    (Name::Set, 6, Form::SetWithDigest),
    (Name::Bitfield, 8, Form::Bitfield),
    (Name::Vadd, 5, Form::Vadd),
    (Name::Sort, 4, Form::SortStore),
    (Name::Zremrangebylex, 4, Form::RemoveByName),
    (Name::Zrangestore, 6, Form::StoreByName),
    (Name::Xdelex, 6, Form::DeleteEntries),
    (Name::Copy, 3, Form::Copy),
    (Name::Hincrbyfloat, 4, Form::AddFloat),
    (Name::Hdel, 4, Form::Fields),
    (Name::Hgetdel, 6, Form::Fields),
    (Name::Hpersist, 6, Form::Fields),
    (Name::Hexpire, 7, Form::Fields),
    (Name::Hexpireat, 7, Form::Fields),
    (Name::Hpexpire, 7, Form::Fields),
    (Name::Hpexpireat, 7, Form::Fields),
];

/// Returns the names of the commands that [`Conditions`] must describe.
pub(crate) fn command_names() -> impl Iterator<Item = &'static str> {
    FORMS.iter().map(|(name, ..)| name.text())
}

/// The command that the server gets in place of the client's.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Replacement {
    pub(crate) args: Vec<Bytes>,
    /// Turns the server's reply into the reply to the client's command.
    pub(crate) edit: Option<Edit>,
}

/// The way to mend one command.
enum Plan {
    /// These arguments begin with an additional operation.
    Bitfield(Vec<Bytes>),
    /// These arguments lack `GET`. The flag says whether the command sets a missing key.
    Set(Vec<Bytes>, bool),
    /// The script, and the keys of the client's command.
    Script(&'static Script, Vec<Bytes>),
}

impl Form {
    /// Returns the form of a command that may need a replacement. `whole` returns all its arguments, if they have arrived.
    pub(crate) fn of(
        head: &RequestHead,
        whole: impl FnOnce() -> Option<RequestHead>,
        peers: &Peers,
    ) -> Option<Self> {
        let (_, _, form) = FORMS
            .iter()
            .find(|(name, count_min, _)| *name == head.command && head.arg_count >= *count_min)?;
        let has_fault = match form {
            Form::SetWithDigest => arguments::may_name_digest(head) && peers.mended_faults().double_reply,
            Form::Fields | Form::Copy => peers.mended_faults().overdue_fields,
            Form::AddFloat => peers.faults().hincrbyfloat,
            _ => true,
        };
        (has_fault && whole().is_none_or(|command| form.plan(&command, peers).is_some())).then_some(*form)
    }

    /// Whether the replacement depends on the user's rights or the keyspace events.
    pub(crate) fn needs_conditions(self) -> bool {
        self != Form::SetWithDigest
    }

    /// Returns the replacement for the whole `command`, or `None` if the server must get the command itself.
    pub(crate) fn replacement(
        self,
        command: &RequestHead,
        peers: &Peers,
        conditions: &Conditions,
        limits: Limits,
    ) -> Option<Replacement> {
        let edited = |args, edit| Some(Replacement { args, edit });
        let scripted = |script: &Script, keys: &[Bytes], args: &[Bytes]| {
            let call = script.call(keys, args, conditions);
            edited(call.filter(|_| limits.allows_scripts)?, None)
        };
        match self.plan(command, peers)? {
            // Every update of a vector would be lost, which is worse than an additional invalidation.
            Plan::Script(..) if limits.tracks_reads && self != Form::Vadd => None,
            Plan::Script(script, keys) => scripted(script, &keys, &command.args),
            Plan::Set(args, false) => edited(args, None),
            Plan::Set(args, true) => edited(args, Some(Edit::OkToNull(limits.editable?))),
            // Before a login, a server closes the connection of a command with more than ten arguments.
            Plan::Bitfield(_) if conditions.needs_login || conditions.notifies(scripts::BITFIELD.events) => {
                None
            }
            Plan::Bitfield(args) if limits.editable.is_some() => edited(args, Some(Edit::DropFirstElement)),
            Plan::Bitfield(args) if arguments::fit_lua_numbers(&args) => {
                scripted(&scripts::BITFIELD, &args[1..2], &args)
            }
            Plan::Bitfield(_) => None,
        }
    }

    /// Returns `None` if the server replicates and answers this whole `command` correctly.
    fn plan(self, command: &RequestHead, peers: &Peers) -> Option<Plan> {
        let args = &command.args;
        let script = |script, keys: &[usize]| {
            let keys = keys.iter().map(|at| args[*at].clone());
            Plan::Script(script, keys.collect())
        };
        match self {
            Form::Bitfield => arguments::bitfield_with_certain_write(command).map(Plan::Bitfield),
            Form::SetWithDigest => {
                arguments::set_without_get(command).map(|(args, creates)| Plan::Set(args, creates))
            }
            Form::Vadd => Some(script(&scripts::VADD, &[1])),
            Form::Fields => Some(script(&scripts::FIELDS, &[1])),
            // The script can't tell whether the user may use another database.
            Form::Copy => (3..args.len())
                .all(|at| command.is(at, "replace"))
                .then(|| script(&scripts::COPY, &[1, 2])),
            Form::DeleteEntries => {
                arguments::deletes_references(command).then(|| script(&scripts::DELETE_ENTRIES, &[1]))
            }
            Form::AddFloat => (args.len() == 4).then(|| script(&scripts::ADD_FLOAT, &[1])),
            Form::RemoveByName => (args.len() == 4).then(|| script(&scripts::REMOVE_BY_NAME, &[1])),
            Form::StoreByName => (5..args.len())
                .any(|at| command.is(at, "bylex"))
                .then(|| script(&scripts::STORE_BY_NAME, &[1, 2])),
            Form::SortStore => arguments::unrepeatable_sort_target(command, peers.mended_faults())
                .map(|target| script(&scripts::SORT_STORE, &[1, target])),
        }
    }
}

#[cfg(test)]
mod tests;
