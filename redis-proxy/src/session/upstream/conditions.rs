//! Asks the server for the *conditions* that decide whether a script may replace a client's command: the user's rights, and the commands
//! that the server has.
//!
//! An administrator can change the rights directly at the server. So an answer counts only for the commands that arrived before the question.
//! Clients of one user who wait at the same time share a question. All questions use one connection, which opens with the first of them.

use super::{Control, DEFAULT_USER, OWN, prove, reject_busy_replies};
use crate::protocol::rights::Rights;
use crate::session::Session;
use bytes::Bytes;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The user of a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum User {
    /// The client has not logged in.
    Anonymous,
    Named(Arc<[u8]>),
    /// The proxy can't tell whether the server has accepted the client's last login.
    Unknown,
}

/// A command that the server has under its usual name.
#[derive(Debug)]
pub(crate) struct Command {
    name: String,
    categories: Vec<String>,
    /// Whether a full server refuses the command.
    pub(crate) needs_memory: bool,
}

/// The conditions for one user. The default allows no script.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    /// Whether the server refuses the client's commands until it logs in.
    pub(crate) needs_login: bool,
    rights: Rights,
    commands: Arc<[Command]>,
}

impl Conditions {
    fn allowed(&self, name: &[u8]) -> Option<&Command> {
        let mut commands = self.commands.iter();
        let command = commands.find(|command| name.eq_ignore_ascii_case(command.name.as_bytes()));
        command.filter(|command| self.rights.may_run(&command.name, &command.categories))
    }

    pub(crate) fn may_run(&self, name: &str) -> bool {
        self.allowed(name.as_bytes()).is_some()
    }

    /// Returns the command `name`, if the user may run it in a script with these `keys`.
    pub(crate) fn scriptable(&self, name: &[u8], keys: &[Bytes]) -> Option<&Command> {
        let has_keys = keys.iter().all(|key| self.rights.may_read_and_write(key));
        self.allowed(name)
            .filter(|_| has_keys && self.may_run("eval") && !self.needs_login)
    }
}

/// Reads the conditions for all clients of a session.
#[derive(Default)]
pub(crate) struct ConditionReader {
    /// The number of questions that have begun.
    questions: AtomicU64,
    state: tokio::sync::Mutex<ReaderState>,
}

#[derive(Default)]
struct ReaderState {
    connection: Option<(Control, Arc<[Command]>)>,
    /// The last answer for each user, with the number of its question.
    answers: BTreeMap<User, (u64, Arc<Conditions>)>,
}

impl std::fmt::Debug for ConditionReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConditionReader").finish_non_exhaustive()
    }
}

/// Returns the current conditions for `user`. They describe the commands that `names` returns, which MUST be the same in every call. If the
/// server does not answer within `deadline`, returns the user's last conditions, or the default.
pub(crate) async fn read(
    session: Arc<Session>,
    env: Env,
    (user, names): (User, fn() -> Vec<String>),
    deadline: Duration,
) -> Arc<Conditions> {
    let reader = &session.services.conditions;
    let earlier_questions = reader.questions.load(Ordering::SeqCst);
    let mut state = reader.state.lock().await;
    let (number, mut conditions) = state.answers.get(&user).cloned().unwrap_or_default();
    if number > earlier_questions {
        return conditions;
    }
    let number = reader.questions.fetch_add(1, Ordering::SeqCst) + 1;
    // The server may have closed an idle connection, so a second attempt opens a new one.
    for _ in 0..=usize::from(state.connection.is_some()) {
        let open = state.connection.take();
        let answer = async {
            let (mut control, commands) = match open {
                Some(connection) => connection,
                None => connect(&session, &env, names(), deadline).await?,
            };
            let answer = ask(&mut control, &user, Arc::clone(&commands), deadline).await?;
            io::Result::Ok((answer, (control, commands)))
        };
        match env.timeout(deadline, answer).await.map_err(io::Error::other) {
            Ok(Ok((answer, connection))) => {
                (conditions, state.connection) = (Arc::new(answer), Some(connection));
                break;
            }
            Ok(Err(error)) | Err(error) => tracing::debug!(%error, "can't read a user's rights"),
        }
    }
    state.answers.insert(user, (number, Arc::clone(&conditions)));
    conditions
}

/// Opens a connection, and describes the commands with these `names`. Describes none if the server can't run Lua.
async fn connect(
    session: &Session,
    env: &Env,
    names: Vec<String>,
    deadline: Duration,
) -> io::Result<(Control, Arc<[Command]>)> {
    let mut control = prove(session, env).await.map_err(io::Error::other)?.control;
    let words = Vec::from_iter(names.iter().map(|name| name.as_bytes()));
    let describe = [&[&b"COMMAND"[..], b"INFO"], &words[..], &[OWN]].concat();
    let requests: &[&[&[u8]]] = &[&[b"INFO", b"scriptingengines", OWN], &describe];
    let replies = control.call_all(requests, deadline).await?;
    reject_busy_replies(&replies)?;
    // Valkey 9.1 can run without Lua. Other servers lack this section.
    let lacks_lua = replies[0]
        .as_str()
        .is_some_and(|text| text.contains("engines_count:0"));
    let entries = replies[1].as_array().filter(|_| !lacks_lua).unwrap_or_default();
    let commands = names.into_iter().zip(entries).filter_map(parse_command);
    Ok((control, commands.collect()))
}

/// Parses an entry of `COMMAND INFO`. Unlike `COMMAND`, it has no entry for the former name of a renamed command.
fn parse_command((name, entry): (String, &Value)) -> Option<Command> {
    let fields = entry.as_array()?;
    let words = |at: usize| Some(fields.get(at)?.as_array()?.iter().filter_map(Value::as_str));
    fields
        .first()?
        .as_str()
        .filter(|it| it.eq_ignore_ascii_case(&name))?;
    Some(Command {
        name,
        categories: words(6)?.map(String::from).collect(),
        needs_memory: words(2)?.any(|flag| flag == "denyoom"),
    })
}

async fn ask(
    control: &mut Control,
    user: &User,
    commands: Arc<[Command]>,
    deadline: Duration,
) -> io::Result<Conditions> {
    let name = match user {
        User::Anonymous => DEFAULT_USER.as_bytes(),
        User::Named(name) => name,
        // No user has a space in its name.
        User::Unknown => b" ",
    };
    let replies = control.call_all(&[&[b"ACL", b"GETUSER", name]], deadline).await?;
    reject_busy_replies(&replies)?;
    let flags = replies[0].field("flags").and_then(Value::as_array);
    let lacks = |flag| flags.is_some_and(|flags| flags.iter().all(|it| it.as_str() != Some(flag)));
    Ok(Conditions {
        needs_login: *user == User::Anonymous && (lacks("on") || lacks("nopass")),
        rights: Rights::of(&replies[0]),
        commands,
    })
}
