//! Mends the commands that a server replicates wrongly or answers twice (H23). This module is pure.
//!
//! A known form reaches the journal before its reply leaves, and the client gets the reply of its own command. The first way that
//! fits is used:
//!
//! | the server gets | for |
//! |---|---|
//! | other [`arguments`], whose reply the proxy may edit | `BITFIELD`, approximate trims, and `SET` with a malformed digest |
//! | the client's [`code`] with a [`prefix`], which holds mends from the [`table`] | scripts and libraries |
//! | a script with such a prefix, which runs the client's command | all other forms, if the user and the connection allow it |
//! | the client's command, and afterwards a [rewrite](crate::session::upstream::rewrites) | the rest, and reads of a consumer's history |
//!
//! `docs/run/unreplicated-writes.md` lists the forms.

mod arguments;
mod code;
mod prefix;
mod table;

use crate::protocol::number::parse_number;
use crate::protocol::resp_version::Protocol;
use crate::serve::inspect::options::is_option;
use crate::serve::rewrite::prefixes::Edit;
use crate::session::upstream::conditions::Conditions;
use crate::session::upstream::protected_connections::Peers;
use crate::session::upstream::rewrites::Subject;
use crate::session::upstream::server_bugs::Fault;
use bytes::Bytes;
use code::Code;
use prefix::{ARGUMENTS_MAX, Mends};
use redoubt_resp::request::{Name, RequestHead};
use table::{Mend, TABLE};

/// The proxy buffers this much of a command in order to mend it. The rest of the command follows its replacement unchanged.
pub(crate) const COMMAND_BYTES_MAX: usize = 1024 * 1024;

/// Returns the names of the commands that [`Conditions`] must describe.
pub(crate) fn command_names() -> Vec<String> {
    let own = TABLE.iter().flat_map(|mend| mend.commands).map(|(name, _)| *name);
    let needed = TABLE.iter().flat_map(|mend| mend.needs).copied();
    let mut names = Vec::from_iter(
        own.chain(needed)
            .chain(["eval", "evalsha"])
            .map(str::to_ascii_lowercase),
    );
    names.sort();
    names.dedup();
    names
}

/// A command that may need a mend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Form {
    /// Whether the mend depends on the user's rights.
    pub(crate) needs_conditions: bool,
    /// Whether other arguments are the whole mend, so that the command may use a shared connection.
    pub(crate) is_shareable: bool,
}

/// The limits that a connection sets on the mend of one command.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    /// The RESP version, if the proxy can find the command's reply in order to edit it.
    pub(crate) editable: Option<Protocol>,
    /// Whether the proxy knows the user, and the server treats `EVAL` like the client's command.
    pub(crate) allows_scripts: bool,
    /// Whether a script may start the debugger, which would step through a prefix.
    pub(crate) debugs_scripts: bool,
}

/// The mend of one command.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Mended {
    /// These arguments take the place of the command's first ones, as far as the proxy has seen them.
    pub(crate) args: Option<Vec<Bytes>>,
    /// Turns the server's reply into the reply to the client's command.
    pub(crate) edit: Option<Edit>,
    pub(crate) afterwards: Option<Afterwards>,
}

/// The state that must be written to the stream once a command has run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Afterwards {
    pub(crate) subjects: Vec<Subject>,
    /// The database, if it is not the client's.
    pub(crate) db: Option<u32>,
    /// A reply that begins with one of these texts proves that the stream lacks nothing.
    pub(crate) harmless: Vec<String>,
}

impl Afterwards {
    fn of_keys(keys: &[Bytes], harmless: &[&str]) -> Self {
        Afterwards {
            subjects: keys.iter().cloned().map(Subject::Key).collect(),
            db: None,
            harmless: harmless.iter().map(|start| (*start).to_owned()).collect(),
        }
    }
}

/// The best way to mend one command.
enum Plan {
    /// These arguments have the same reply.
    Arguments(Vec<Bytes>),
    /// These arguments begin with an additional operation.
    Bitfield(Vec<Bytes>),
    /// These arguments lack `GET`, and set a missing key.
    SetMissing(Vec<Bytes>),
    Code(Code, Mends),
    /// The mend, the command's keys, and the rewrites in place of a script.
    Script(&'static Mend, Vec<Bytes>, Afterwards),
    Afterwards(Afterwards),
}

impl Form {
    /// Returns the form of a command that may need a mend. `whole` returns all its arguments, if they have arrived.
    pub(crate) fn of(
        head: &RequestHead,
        whole: impl FnOnce() -> Option<RequestHead>,
        peers: &Peers,
    ) -> Option<Self> {
        let code = Code::of(head);
        if code.is_none() && !may_be_faulty(head, peers) {
            return None;
        }
        let plan = if code.is_some_and(|code| code.is_in(head)) {
            Plan::of(head, peers)?
        } else if let Some(command) = whole() {
            Plan::of(&command, peers)?
        } else {
            return Some(Form {
                needs_conditions: true,
                is_shareable: false,
            });
        };
        let needs_conditions = plan.needs_conditions(head);
        Some(Form {
            needs_conditions,
            is_shareable: matches!(plan, Plan::Arguments(_) | Plan::Code(..)) && !needs_conditions,
        })
    }
}

/// Whether a command with this head can have one of the server's faults. Every command passes this check, so it must be quick.
fn may_be_faulty(head: &RequestHead, peers: &Peers) -> bool {
    let (count, has) = (head.arg_count, |fault| peers.faults().has(fault));
    match head.command {
        Name::Set => count >= 6 && arguments::may_compare(head) && has(Fault::ComparedGet),
        Name::Xadd | Name::Xtrim => {
            count >= 6 && arguments::may_trim_by_groups(head) && has(Fault::RoughTrim)
        }
        Name::Hincrby => is_option(head, 1, "fields"),
        Name::Hincrbyfloat => is_option(head, 1, "fields") || has(Fault::ForgottenExpiry),
        Name::Hdel | Name::Hgetdel | Name::Hpersist | Name::Copy => has(Fault::OverdueFields),
        Name::Hexpire | Name::Hexpireat | Name::Hpexpire | Name::Hpexpireat => has(Fault::OverdueFields),
        Name::Hsetex => has(Fault::MisreadHashOptions),
        Name::Msetex => has(Fault::RepeatedExpiry),
        Name::Bitfield | Name::Vadd | Name::Sort | Name::Zremrangebylex | Name::Zrangestore => true,
        Name::Xdelex | Name::Xreadgroup => true,
        _ => false,
    }
}

impl Plan {
    /// Returns `None` if the server replicates and answers `command` correctly, as far as the arguments that have arrived show.
    fn of(command: &RequestHead, peers: &Peers) -> Option<Self> {
        if let Some(code) = Code::of(command) {
            let mends = code.mends(command, peers);
            return (!mends.is_empty()).then_some(Plan::Code(code, mends));
        }
        let (args, faults) = (&command.args, peers.faults());
        let has_option = |first, word| (first..args.len()).any(|at| is_option(command, at, word));
        let is_whole = args.len() == command.arg_count;
        // The server accepts the smallest number of arguments in the table, so it checks the arity of no command inside a script.
        let script = |mend: &'static Mend, read: &[usize], written: &[usize], harmless: &[&str]| {
            let mut commands = mend.commands.iter();
            commands.find(|(name, count_min)| {
                command.is(0, name) && command.arg_count >= *count_min && mend.applies_to(faults)
            })?;
            let keys =
                Option::<Vec<_>>::from_iter(written.iter().chain(read).map(|at| args.get(*at).cloned()))?;
            let afterwards = Afterwards::of_keys(&keys[..written.len()], &[&["-"], harmless].concat());
            Some(Plan::Script(mend, keys, afterwards))
        };
        let on_key = |mend, harmless: &[&str]| script(mend, &[], &[1], harmless);
        match command.command {
            Name::Set => match arguments::set_without_get(command).filter(|_| faults.has(Fault::DoubleReply))
            {
                Some((args, false)) => Some(Plan::Arguments(args)),
                Some((args, true)) => Some(Plan::SetMissing(args)),
                None => on_key(&table::COMPARED_GET, &[]).filter(|_| arguments::compares_with_get(command)),
            },
            Name::Bitfield if is_whole => arguments::bitfield_with_certain_write(command).map(Plan::Bitfield),
            Name::Bitfield => Some(Plan::Afterwards(Afterwards::of_keys(args.get(1..2)?, &["-"]))),
            Name::Xadd | Name::Xtrim => arguments::exact_trim(command).map(Plan::Arguments),
            Name::Xreadgroup => arguments::history_reads(command).map(|subjects| {
                Plan::Afterwards(Afterwards {
                    subjects,
                    ..Afterwards::of_keys(&[], &["-"])
                })
            }),
            Name::Vadd => on_key(&table::VADD, &[":1\r", "#t"]),
            Name::Sort => script(
                &table::SORT,
                &[1],
                &[arguments::unrepeatable_sort_target(command, faults)?],
                &[],
            ),
            Name::Zremrangebylex if command.arg_count == 4 => on_key(&table::REMOVE_BY_NAME, &[":0\r"]),
            Name::Zrangestore if has_option(5, "bylex") => script(&table::STORE_BY_NAME, &[2], &[1], &[]),
            Name::Xdelex if has_option(2, "delref") || !is_whole => on_key(&table::DELETE_ENTRIES, &[]),
            // The master has skipped no field, or has replicated nothing.
            Name::Hdel => on_key(
                &table::DELETE_FIELDS,
                &[&format!(":{}\r", command.arg_count.saturating_sub(2)), ":0\r"],
            ),
            Name::Hincrby | Name::Hincrbyfloat if command.arg_count == 4 => on_key(&table::ADD_FLOAT, &[])
                .or_else(|| on_key(&table::ADD_TO_FIELD, &[]).filter(|_| is_option(command, 1, "fields"))),
            Name::Hsetex if arguments::has_misread_hash_option(command) => on_key(&table::SET_FIELDS, &[]),
            Name::Msetex => script(
                &table::SET_MANY,
                &[],
                &arguments::keys_with_repeated_expiry(command)?,
                &[],
            ),
            Name::Copy => match (3..args.len()).rfind(|at| is_option(command, *at, "db")) {
                None => script(&table::COPY, &[1], &[2], &[":0\r"]),
                Some(at) => Some(Plan::Afterwards(Afterwards {
                    db: Some(parse_number(command.arg(at + 1))?),
                    ..Afterwards::of_keys(&args[2..3], &["-", ":0\r"])
                })),
            },
            _ => on_key(&table::FIELDS, &[]),
        }
    }

    fn needs_conditions(&self, head: &RequestHead) -> bool {
        match self {
            Plan::Bitfield(_) | Plan::Script(..) => true,
            Plan::Code(_, mends) => code::may_write(head) && mends.with_needs().next().is_some(),
            Plan::Arguments(_) | Plan::SetMissing(_) | Plan::Afterwards(_) => false,
        }
    }
}

/// Returns the mend of a command that has a [`Form`]. `command` may lack its last arguments, but has each of the others in full.
pub(crate) fn mend(command: &RequestHead, peers: &Peers, conditions: &Conditions, limits: Limits) -> Mended {
    let sent = |args, edit| Mended {
        args: Some(args),
        edit,
        afterwards: None,
    };
    let later = |afterwards| Mended {
        afterwards: Some(afterwards),
        ..Mended::default()
    };
    let scripted = |mend, keys: &[Bytes]| {
        script_call(mend, keys, command, conditions)
            .filter(|_| limits.allows_scripts)
            .map(|call| sent(call, None))
    };
    let Some(plan) = Plan::of(command, peers) else {
        return Mended::default();
    };
    match plan {
        Plan::Arguments(args) => sent(args, None),
        Plan::SetMissing(args) => limits
            .editable
            .map_or_else(Mended::default, |it| sent(args, Some(Edit::OkToNull(it)))),
        // Before a login, a server closes the connection of a command with more than ten arguments.
        Plan::Bitfield(args) if limits.editable.is_some() && !conditions.needs_login => {
            sent(args, Some(Edit::DropFirstElement))
        }
        Plan::Bitfield(args) => scripted(&table::BITFIELD, &args[1..2])
            .filter(|_| arguments::fit_lua_numbers(&args))
            .unwrap_or_else(|| later(Afterwards::of_keys(&args[1..2], &["-"]))),
        Plan::Script(mend, keys, afterwards) => scripted(mend, &keys).unwrap_or_else(|| later(afterwards)),
        Plan::Afterwards(afterwards) => later(afterwards),
        Plan::Code(code, mends) => {
            let is_debugged = limits.debugs_scripts && code == Code::Script(1);
            let mut mended = Mended::default();
            if !is_debugged {
                let (args, name) = code.replace(command, mends, peers);
                mended = sent(args, name.map(Edit::NameScript));
            }
            // A script may write before it fails.
            if code::may_write(command)
                && (is_debugged || mends.with_needs().any(|mend| lacks_rights(mend, conditions)))
            {
                let keys = code::declared_keys(command);
                mended.afterwards = Some(Afterwards::of_keys(&keys, &["-NOSCRIPT", "-NOAUTH"]));
            }
            mended
        }
    }
}

/// Whether a script's user may run a command of `mend`, but not the mend. Unknown conditions allow no script.
fn lacks_rights(mend: &Mend, conditions: &Conditions) -> bool {
    let may_run = |name: &&str| conditions.may_run(name);
    let is_known = ["eval", "evalsha"].iter().any(may_run);
    !mend.needs.iter().all(may_run) && (!is_known || mend.commands.iter().any(|(name, _)| may_run(name)))
}

/// Returns the `EVAL` that runs `command` through its `mend`. Returns `None` if the server would refuse a part of that.
///
/// The script gets the command in `ARGV`, and the command's `keys` in `KEYS`. So the server routes it like the command.
fn script_call(
    mend: &Mend,
    keys: &[Bytes],
    command: &RequestHead,
    conditions: &Conditions,
) -> Option<Vec<Bytes>> {
    let described = conditions.scriptable(command.name(), keys)?;
    if command.arg_count > ARGUMENTS_MAX || !mend.needs.iter().all(|name| conditions.may_run(name)) {
        return None;
    }
    // With this line, a full or read-only server refuses the script exactly when it would refuse the command, and never halfway.
    let flags = if described.needs_memory {
        ""
    } else {
        " flags=allow-oom"
    };
    // Only `VADD` has a reply that depends on the RESP version. The server turns that reply back for a client with RESP2.
    let version = if command.command == Name::Vadd {
        "redis.setresp(3) "
    } else {
        ""
    };
    // `redis.pcall` returns the command's own error, which `redis.call` would extend.
    let script = format!("#!lua{flags}\n{version}return redis.pcall(unpack(ARGV))");
    let script = Mends::only(mend).in_script(script.as_bytes(), None, false);
    let start = ["EVAL".into(), script.into(), keys.len().to_string().into()];
    Some([&start, keys, &command.args].concat())
}

#[cfg(test)]
mod tests;
