//! Refuses the client commands that would break Redoubt's guarantees.
//!
//! A command's *head* (its name and first arguments) is usually enough to decide. If not, the whole command is inspected. A command is
//! refused if the deciding argument lies beyond the bytes that the proxy buffers. The exception is long code, which the caller
//! searches while it arrives. This module must do no I/O. It
//! learns from [`protected_connections`](crate::session::upstream::protected_connections) which connections are the proxy's own.
//!
//! The rules are in this file. `code`, `kill` and `options` parse the arguments that some rules need. Some rules apply only to certain server
//! versions, which [`server_bugs`](crate::session::upstream::server_bugs) lists. `unknown` decides about the subcommands of later servers. [`wait`] and [`pause`] implement `WAIT` and `CLIENT PAUSE` in the proxy.
//!
//! `docs/reference/semantics.md` and `docs/reference/admin-commands.md` list the refused commands and the reasons.

mod code;
pub(crate) mod kill;
pub(crate) mod options;
pub(crate) mod pause;
mod unknown;
mod users;
pub(crate) mod wait;

pub(crate) use crate::protocol::set_repl::names_set_repl;
pub(crate) use code::CodeSearch;

use crate::protocol::cluster_commands;
use crate::session::upstream::DEFAULT_USER;
use crate::session::upstream::protected_connections::{Peers, UserLimit};
use crate::session::upstream::server_bugs::Fault;
use bytes::Bytes;
use pause::PauseRequest;
use redoubt_env::planted;
use redoubt_resp::request::{Name, RequestHead};
use redoubt_types::limits::REQUEST_HEAD_ARG_BYTES_MAX;
use std::sync::LazyLock;
use wait::Wait;

/// The proxy's action on a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CommandAction {
    /// Forward it.
    Forward,
    /// Forward the `MONITOR` command. The server then uses this connection to report the commands of all clients.
    ForwardMonitor,
    /// Forward the command unless its code contains `set_repl`, the Lua function with which a script can keep its effects out of the
    /// replication stream. This action is for code that is too long to be parsed as an argument, so the caller must search it while it
    /// arrives.
    ForwardUnlessSetRepl(RefusalCode),
    /// Answer it in place of the server.
    Answer(Wait),
    /// Pause clients in the proxy, if the server would allow this client to run `CLIENT PAUSE`. To check that permission, the proxy sends
    /// the server a harmless command that needs the same permission, and reads the reply. Inside `MULTI`, the server would only queue the
    /// harmless command, so the proxy refuses a `CLIENT PAUSE` there with this code.
    Pause(PauseRequest, RefusalCode),
    /// Refuse it.
    Refuse(RefusalCode),
}

/// The rule that refused a command. The error reply is built from it later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RefusalCode(u8);

impl RefusalCode {
    /// The code for a command whose deciding argument lies beyond the bytes that the proxy buffers.
    const UNSEEN: RefusalCode = RefusalCode(RULES.len() as u8);
    /// The code for a transaction's change of a user or parameter, after too many others.
    pub(crate) const MANY_SETTINGS: RefusalCode = RefusalCode(Self::UNSEEN.0 + 1);
    /// The code for a command with a NUL in a word that a rule may depend on.
    const NUL: RefusalCode = RefusalCode(Self::UNSEEN.0 + 2);

    /// Returns the code as a number below 100.
    pub(crate) const fn get(self) -> u8 {
        self.0
    }

    /// Returns the code `n`, if there is such a rule.
    pub(crate) fn new(n: u8) -> Option<Self> {
        (n <= Self::NUL.0).then_some(RefusalCode(n))
    }

    /// Returns the error that the client gets, without `-` and CR LF.
    pub(crate) fn text(self) -> String {
        let (label, why) = match RULES.get(usize::from(self.0)) {
            Some(rule) => (rule.label, rule.why),
            None if self == Self::MANY_SETTINGS => (
                "a transaction with more than 1,000 changes of users or parameters",
                "its commit would delay all clients; send the changes as a pipeline",
            ),
            None if self == Self::NUL => (
                "a name or an option with a NUL byte",
                "the server may ignore the bytes after the NUL, and run a forbidden command",
            ),
            None => (
                "this command, which is larger than 64 KB,",
                "the proxy can't inspect all its arguments before it forwards the command",
            ),
        };
        format!("ERR {label} is refused by Redoubt: {why}")
    }
}

/// The forms of a command that a rule refuses.
enum Check {
    /// Every form.
    Always,
    /// These subcommands.
    Subcommands(&'static [&'static str]),
    /// All subcommands but these.
    SubcommandsExcept(&'static [&'static str]),
    /// `CONFIG SET` of a parameter that Redoubt relies on.
    ConfigSet,
    /// `CLIENT KILL` that may match one of the proxy's own connections.
    ClientKill,
    /// `CLIENT UNBLOCK` of one of the proxy's own connections. Redis 7.0 replies twice to the blocked command, so the clients of a shared
    /// connection would get each other's replies from then on.
    ClientUnblock,
    /// `CLIENT TRACKING` that redirects invalidations to one of the proxy's own connections.
    ClientTracking,
    /// `ACL` that changes a user, if the proxy relies on that user's connections.
    Acl,
    /// `ACL SETUSER` with a rule such as `+select|a b`. `ACL LIST` prints it as two rules, and newer servers abort instead.
    UnlistableRule,
    /// A change of a user that the journal could not keep because of this limit.
    LimitedUsers(UserLimit),
    /// `CLIENT PAUSE` in a form that different servers interpret in different ways. The proxy implements the other forms.
    ClientPause,
    /// `HPERSIST`, on a server version that loses the field if the command is replayed after the field's expiry time.
    Hpersist,
    /// `HGETEX` that removes a field's time to live. Its effect is an `HPERSIST`.
    HgetexPersist,
    /// `XADD` with `IDMP` or `IDMPAUTO`, the options that detect duplicate entries.
    XaddIdempotent,
    /// `SCRIPT DEBUG SYNC`, which blocks the server while a user steps through a script.
    ScriptDebugSync,
    /// A first argument that is a script and contains `set_repl`.
    Script,
    /// This subcommand, with code that contains `set_repl`.
    CodeOf(&'static str),
    /// The forms that change a shard's slots, or write to a moving slot (S6).
    Slots,
    /// A subcommand that no tested server has, and that may change something.
    Unknown,
    /// `DEBUG` from another host, if the server allows it only to local clients.
    RemoteDebug,
    /// `CONFIG SET` of a protected parameter from another host, if the server allows it only to local clients.
    RemoteConfigSet,
}

struct Rule {
    command: Name,
    check: Check,
    label: &'static str,
    why: &'static str,
}

const fn rule(command: Name, check: Check, label: &'static str, why: &'static str) -> Rule {
    Rule {
        command,
        check,
        label,
        why,
    }
}

const fn unknown(command: Name, label: &'static str) -> Rule {
    rule(command, Check::Unknown, label, UNKNOWN)
}

const ROLE: &str = "the journal decides which server is the master, use `redoubt failover`";
const LINK: &str =
    "replicas are fed from the journal by redoubt-replay, and `redoubt export` writes an RDB file";
const SLOTS: &str = "the journals decide which shard owns a slot, use `redoubt shards`";
const STOP: &str = "stop the server and its proxy through their service manager, such as systemd";
const SET_REPL: &str = "redis.set_repl keeps writes out of the replication stream, so they could be lost";
/// The reason that the rules for H23 give. On some server versions, a command has a different result if it is replayed later.
const LATE: &str =
    "this command could give a different result when the journal is replayed, such as after a failover";

const UNKNOWN: &str = "only a newer server has it, and a failover could undo its change; send it to every server directly, upgrade \
                       Redoubt, or name it in --allow-subcommand of redoubt-proxy";

/// `DEBUG` subcommands that change neither data nor replication.
const DEBUG_ALLOWED: &[&str] = &[
    "digest",
    "digest-value",
    "error",
    "help",
    "htstats",
    "htstats-key",
    "listpack",
    "log",
    "object",
    "protocol",
    "quicklist-packed-threshold",
    "sdslen",
    "set-active-expire",
    "sleep",
    "stringmatch-len",
    "structsize",
    "ziplist",
];

/// The first rule that matches decides. There must be fewer than 100 rules, because a `RefusalCode` has two digits.
static RULES: &[Rule] = &[
    rule(Name::Replicaof, Check::Always, "REPLICAOF", ROLE),
    rule(Name::Slaveof, Check::Always, "SLAVEOF", ROLE),
    rule(Name::Failover, Check::Always, "FAILOVER", ROLE),
    rule(Name::Psync, Check::Always, "PSYNC", LINK),
    rule(Name::Sync, Check::Always, "SYNC", LINK),
    rule(Name::Replconf, Check::Always, "REPLCONF", LINK),
    rule(Name::Shutdown, Check::Always, "SHUTDOWN", STOP),
    rule(
        Name::Config,
        Check::Subcommands(&["rewrite"]),
        "CONFIG REWRITE",
        "it would save the server's current role as master; edit the configuration file of every server instead",
    ),
    rule(
        Name::Config,
        Check::ConfigSet,
        "CONFIG SET of this parameter",
        "Redoubt relies on its value; change it in the server's configuration file",
    ),
    rule(
        Name::Debug,
        Check::SubcommandsExcept(DEBUG_ALLOWED),
        "DEBUG with this subcommand",
        "it can change data or replication without the journal",
    ),
    rule(
        Name::Client,
        Check::ClientPause,
        "CLIENT PAUSE in a transaction, or with more than a timeout and a mode",
        "the server would pause the proxy's own connections too",
    ),
    rule(
        Name::Client,
        Check::ClientUnblock,
        "CLIENT UNBLOCK of the proxy's own connection",
        "other clients depend on that connection",
    ),
    rule(
        Name::Client,
        Check::ClientKill,
        "CLIENT KILL of the proxy's own connections",
        "other clients depend on those connections; name one client by its ID or ADDR",
    ),
    rule(
        Name::Client,
        Check::ClientTracking,
        "CLIENT TRACKING with a REDIRECT to the proxy's own connection",
        "other clients depend on that connection",
    ),
    rule(
        Name::Module,
        Check::Subcommands(&["load", "loadex", "unload"]),
        "MODULE LOAD",
        "every server of the cluster must have the same modules; load them in each server's configuration",
    ),
    rule(
        Name::Acl,
        Check::Acl,
        "ACL LOAD, or a change of a user that the proxy's connections use,",
        "it could lock the proxy out of the server; make this change in the server's configuration",
    ),
    rule(
        Name::Migrate,
        Check::Always,
        "MIGRATE",
        "it would send another server data that is not committed yet",
    ),
    rule(Name::Hpersist, Check::Hpersist, "HPERSIST", LATE),
    rule(Name::Hgetex, Check::HgetexPersist, "HGETEX with PERSIST", LATE),
    rule(
        Name::Xadd,
        Check::XaddIdempotent,
        "XADD with IDMP or IDMPAUTO",
        LATE,
    ),
    rule(Name::Eval, Check::Script, "EVAL of this script", SET_REPL),
    rule(
        Name::Script,
        Check::CodeOf("load"),
        "SCRIPT LOAD of this script",
        SET_REPL,
    ),
    rule(
        Name::Function,
        Check::CodeOf("load"),
        "FUNCTION LOAD of this library",
        SET_REPL,
    ),
    rule(
        Name::Script,
        Check::ScriptDebugSync,
        "SCRIPT DEBUG SYNC",
        "the server would block all other clients until the debugger ends; use SCRIPT DEBUG YES (redis-cli --ldb)",
    ),
    rule(
        Name::Acl,
        Check::LimitedUsers(UserLimit::NoRights),
        "changing an ACL user",
        "a failover would lose it; give the proxy's user +acl|list +acl|setuser +acl|deluser +acl|getuser +acl|users on every server",
    ),
    rule(
        Name::Acl,
        Check::LimitedUsers(UserLimit::Full),
        "ACL SETUSER of a new user",
        "the journal has no space for more users, delete some first",
    ),
    rule(
        Name::Acl,
        Check::LimitedUsers(UserLimit::NoGrowth),
        "ACL SETUSER that adds rules",
        "the journal has no space for more rules, delete some users first",
    ),
    rule(
        Name::Acl,
        Check::UnlistableRule,
        "ACL SETUSER with the rule %, or with a space or a quote in a command's rule",
        "ACL LIST could not show that user correctly, so the journal could not keep the user",
    ),
    rule(Name::Cluster, Check::Slots, "CLUSTER with this subcommand", SLOTS),
    rule(Name::RestoreAsking, Check::Slots, "RESTORE-ASKING", SLOTS),
    rule(Name::Trimslots, Check::Slots, "TRIMSLOTS", SLOTS),
    rule(Name::Sflush, Check::Slots, "SFLUSH", SLOTS),
    rule(Name::EvalRo, Check::Script, "EVAL_RO of this script", SET_REPL),
    rule(
        Name::Function,
        Check::CodeOf("restore"),
        "FUNCTION RESTORE of this payload",
        "it can't be read, or it names redis.set_repl, whose writes could be lost; send FUNCTION LOAD for each library instead",
    ),
    unknown(Name::Acl, "ACL with this subcommand"),
    unknown(Name::Config, "CONFIG with this subcommand"),
    unknown(Name::Function, "FUNCTION with this subcommand"),
    unknown(Name::Cluster, "CLUSTER with this subcommand"),
    unknown(Name::Module, "MODULE with this subcommand"),
    rule(
        Name::Debug,
        Check::RemoteDebug,
        "DEBUG from another host",
        "the server allows it only to local clients; connect on the server's host, or restart it with `enable-debug-command yes`",
    ),
    rule(
        Name::Config,
        Check::RemoteConfigSet,
        "CONFIG SET of dir or dbfilename from another host",
        "the server allows it only to local clients; connect on the server's host, or restart it with `enable-protected-configs yes`",
    ),
];

/// The positions in [`RULES`] of the rules for each [`Name`].
static CODES: LazyLock<[Vec<u8>; Name::Other as usize + 1]> = LazyLock::new(|| {
    let is_for = |name, code: &u8| RULES[usize::from(*code)].command as usize == name;
    std::array::from_fn(|name| Vec::from_iter((0..RULES.len() as u8).filter(|code| is_for(name, code))))
});

/// Decides what to do with a command, from its head. If the head is not enough, it inspects the `whole` command.
pub(crate) fn inspect(
    head: &RequestHead,
    whole: impl Fn() -> Option<RequestHead>,
    peers: &Peers,
) -> CommandAction {
    if options::has_nul_in_keyword(head) {
        return CommandAction::Refuse(RefusalCode::NUL);
    }
    for &code in &CODES[head.command as usize] {
        let (rule, code) = (&RULES[usize::from(code)], RefusalCode(code));
        if planted::on("h11_nothing_is_refused") {
            continue;
        }
        let mut outcome = apply_check(&rule.check, head, REQUEST_HEAD_ARG_BYTES_MAX, peers);
        if let CheckOutcome::Unseen = outcome
            && let Some(whole) = whole()
        {
            outcome = apply_check(&rule.check, &whole, usize::MAX, peers);
        }
        match outcome {
            CheckOutcome::Passes => {}
            // Forward a command that has the wrong number of arguments. The server rejects it and sends its own error.
            CheckOutcome::Refused if peers.has_wrong_arity(head) => {}
            CheckOutcome::Refused => return CommandAction::Refuse(code),
            CheckOutcome::Unseen
                if matches!(rule.check, Check::Script)
                    || matches!(rule.check, Check::CodeOf(word) if head.is(1, word)) =>
            {
                return CommandAction::ForwardUnlessSetRepl(code);
            }
            CheckOutcome::Unseen if matches!(rule.check, Check::UnlistableRule) => {}
            CheckOutcome::Unseen => return CommandAction::Refuse(RefusalCode::UNSEEN),
            CheckOutcome::Pauses(request) => return CommandAction::Pause(request, code),
        }
    }
    if let Some(wait) = wait::replacement_for(head)
        && !planted::on("h12_wait_is_the_servers")
    {
        CommandAction::Answer(wait)
    } else if head.command == Name::Monitor {
        CommandAction::ForwardMonitor
    } else {
        CommandAction::Forward
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckOutcome {
    Passes,
    Refused,
    /// The outcome depends on arguments that are missing from the head, or that the head contains only in part.
    Unseen,
    Pauses(PauseRequest),
}

impl From<bool> for CheckOutcome {
    fn from(refused: bool) -> Self {
        if refused {
            CheckOutcome::Refused
        } else {
            CheckOutcome::Passes
        }
    }
}

/// Applies one check. `head` contains at most `shown_max` bytes of each argument.
fn apply_check(check: &Check, head: &RequestHead, shown_max: usize, peers: &Peers) -> CheckOutcome {
    let has_subcommand_in = |words: &[&str]| words.iter().any(|word| head.is(1, word));
    let is_whole = head.args.len() == head.arg_count;
    let has_subcommands = !matches!(
        check,
        Check::Always | Check::Slots | Check::Hpersist | Check::HgetexPersist | Check::XaddIdempotent
    );
    // If the subcommand is missing from the head, it could be any subcommand.
    if has_subcommands && head.args.len() < head.arg_count.min(2) {
        return CheckOutcome::Unseen;
    }
    match check {
        Check::Always => CheckOutcome::Refused,
        Check::Slots if head.command == Name::Cluster && unknown::is_new(head, peers) => CheckOutcome::Passes,
        Check::Slots => (peers.shard().is_some() && !cluster_commands::is_harmless(head)).into(),
        Check::Unknown => unknown::is_refused(head, peers).into(),
        Check::Subcommands(words) => has_subcommand_in(words).into(),
        // If the command has no subcommand, the server itself refuses it.
        Check::SubcommandsExcept(words) => (head.arg_count > 1 && !has_subcommand_in(words)).into(),
        Check::ConfigSet | Check::RemoteConfigSet if !head.is(1, "set") => CheckOutcome::Passes,
        Check::ConfigSet => check_parameters(head, |name, value| is_relied_on(name, value, peers)),
        Check::RemoteConfigSet => {
            check_parameters(head, |name, _| peers.denied.configs && is_protected(name))
        }
        Check::RemoteDebug => peers.denied.debug.into(),
        Check::ClientPause => match pause::classify_pause_command(head) {
            Some(pause::PauseAction::Asks(request)) => CheckOutcome::Pauses(request),
            Some(pause::PauseAction::Odd) => CheckOutcome::Refused,
            Some(pause::PauseAction::Wrong) | None => CheckOutcome::Passes,
        },
        Check::ClientUnblock if !head.is(1, "unblock") => CheckOutcome::Passes,
        Check::ClientKill if !head.is(1, "kill") => CheckOutcome::Passes,
        Check::ClientTracking if !head.is(1, "tracking") => CheckOutcome::Passes,
        Check::ClientUnblock | Check::ClientKill | Check::ClientTracking if !is_whole => CheckOutcome::Unseen,
        Check::ClientKill | Check::ClientTracking
            if head.args.iter().any(|arg| options::is_cut_by_nul(arg)) =>
        {
            CheckOutcome::Refused
        }
        Check::ClientUnblock => (head.arg_count > 2 && kill::is_own_id(head.arg(2), peers)).into(),
        Check::ClientKill => kill::may_kill_own_connection(&head.args[2..], peers).into(),
        Check::ClientTracking => {
            let mut pairs = head.args[2..].windows(2);
            pairs
                .any(|pair| pair[0].eq_ignore_ascii_case(b"redirect") && kill::is_own_id(&pair[1], peers))
                .into()
        }
        Check::ScriptDebugSync => (head.is(1, "debug") && options::is_option(head, 2, "sync")).into(),
        Check::Acl => users::check_names(head, peers),
        Check::LimitedUsers(limit) => users::check_limit(*limit, head, is_whole, peers),
        Check::UnlistableRule if !head.is(1, "setuser") => CheckOutcome::Passes,
        Check::UnlistableRule if !is_whole => CheckOutcome::Unseen,
        Check::UnlistableRule => head
            .args
            .iter()
            .skip(3)
            .any(|rule| users::is_unlistable(rule))
            .into(),
        Check::Hpersist => peers.faults().has(Fault::LateHpersist).into(),
        Check::HgetexPersist => match options::has_persist_option(head) {
            Some(false) => CheckOutcome::Passes,
            _ if !peers.faults().has(Fault::LateHpersist) => CheckOutcome::Passes,
            found => found.map_or(CheckOutcome::Unseen, CheckOutcome::from),
        },
        Check::XaddIdempotent => match options::has_idmp_option(head) {
            Some(false) => CheckOutcome::Passes,
            _ if !peers.faults().has(Fault::LateIdmp) => CheckOutcome::Passes,
            found => found.map_or(CheckOutcome::Unseen, CheckOutcome::from),
        },
        Check::CodeOf(word) if !head.is(1, word) => CheckOutcome::Passes,
        Check::Script | Check::CodeOf(_) => code::check(head, shown_max),
    }
}

/// Checks every parameter of a `CONFIG SET`.
fn check_parameters(head: &RequestHead, is_refused: impl Fn(&[u8], Option<&Bytes>) -> bool) -> CheckOutcome {
    let mut outcome = CheckOutcome::Passes;
    for at in (2..head.arg_count).step_by(2) {
        match head.args.get(at) {
            Some(name) if is_refused(name, head.args.get(at + 1)) => return CheckOutcome::Refused,
            Some(name) if options::is_cut_by_nul(name) => return CheckOutcome::Refused,
            Some(_) => {}
            None => outcome = CheckOutcome::Unseen,
        }
    }
    outcome
}

/// Whether a server guards this parameter with `enable-protected-configs`.
fn is_protected(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"dir") || name.eq_ignore_ascii_case(b"dbfilename")
}

/// Whether Redoubt relies on this parameter's value.
fn is_relied_on(name: &[u8], value: Option<&Bytes>, peers: &Peers) -> bool {
    /// The prefixes of the replication settings, under their new and old names.
    const PREFIXES: &[&str] = &["repl", "slave", "min-replicas", "min-slaves"];
    /// This parameter has one limit for each class of clients. Only a change of the limit for replicas is refused.
    const LIMITS: &[u8] = b"client-output-buffer-limit";
    const REPLICA_CLASSES: &[&[u8]] = &[b"replica", b"slave"];
    /// This parameter changes the default user.
    const PASSWORD: &[u8] = b"requirepass";
    let begins = |prefix: &&str| {
        name.get(..prefix.len())
            .is_some_and(|n| n.eq_ignore_ascii_case(prefix.as_bytes()))
    };
    if name.eq_ignore_ascii_case(LIMITS) {
        let classes = value.map(|value| value.to_ascii_lowercase());
        return classes.is_none_or(|text| {
            REPLICA_CLASSES
                .iter()
                .any(|class| text.windows(class.len()).any(|word| word == *class))
        });
    }
    PREFIXES.iter().any(begins)
        || (cluster_commands::is_cluster_parameter(name) && peers.shard().is_some())
        || (name.eq_ignore_ascii_case(PASSWORD)
            && (peers.guards(DEFAULT_USER.as_bytes()) || peers.user_limit() == Some(UserLimit::NoRights)))
}

#[cfg(test)]
mod tests;
