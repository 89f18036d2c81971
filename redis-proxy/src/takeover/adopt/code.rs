//! Checks the code that a running server has got without a proxy, and that may therefore name `set_repl` (H10).

use super::{AdoptError, server_error};
use crate::cell::server::cached_scripts;
use crate::protocol::set_repl::names_set_repl;
use crate::session::upstream::{Control, OWN, Upstream};
use redoubt_env::Env;
use redoubt_rdb::FunctionDump;
use redoubt_resp::reply::Value;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

/// The time limit for connecting, and for the replies.
const DEADLINE: Duration = Duration::from_secs(10);

/// The findings about a server's functions and scripts.
#[derive(Clone, Debug, Default)]
pub struct ServerCode {
    /// Names the function libraries that could lose acknowledged writes, with the remedy. `None` if none was found.
    pub refusal: Option<String>,
    /// A sentence with a remedy for each kind of code that can't be checked.
    pub warnings: Vec<String>,
}

impl ServerCode {
    /// Asks the server, and changes nothing.
    ///
    /// # Errors
    /// When the server refuses the login or does not answer, or its libraries can't be read.
    pub async fn check(env: &Env, upstream: &Upstream) -> io::Result<ServerCode> {
        let mut control = Control::connect(env, upstream, DEADLINE)
            .await?
            .without_reply_limit();
        let mut found = ServerCode::default();
        match control.call(&[b"FUNCTION", b"DUMP"], DEADLINE).await? {
            Value::Bulk(dump) => found.refusal = refusal_of(&dump)?,
            reply => found.warnings.push(format!(
                "can't check the server's functions for redis.set_repl, whose writes a handover loses. Allow the user FUNCTION DUMP, and \
                 run `redoubt adopt --check`: {}",
                reply.as_error().unwrap_or("the reply is no payload")
            )),
        }
        let memory = control.call(&[b"INFO", b"memory", OWN], DEADLINE).await?;
        if let Some(count @ 1..) = cached_scripts(memory.as_bytes().unwrap_or_default()) {
            found.warnings.push(format!(
                "the server has {count} cached scripts, which Redoubt can't check for redis.set_repl, whose writes a handover loses. If a \
                 script may use it, send SCRIPT FLUSH once all clients have moved. They must then load their scripts again, as after a handover"
            ));
        }
        Ok(found)
    }
}

/// Refuses a server with a function library that a proxy would refuse to load.
pub(super) async fn refuse_set_repl(
    env: &Env,
    upstream: &Upstream,
    progress: &(dyn Fn(String) + Send + Sync),
) -> Result<(), AdoptError> {
    let found = ServerCode::check(env, upstream).await.map_err(server_error)?;
    for warning in found.warnings {
        progress(format!("warning: {warning}"));
    }
    found.refusal.map_or(Ok(()), |why| Err(AdoptError::Unfit(why)))
}

fn refusal_of(dump: &[u8]) -> io::Result<Option<String>> {
    let mut libraries = BTreeMap::<usize, Vec<u8>>::new();
    FunctionDump::new(dump.len() as u64)
        .feed(dump, |index, code| {
            libraries.entry(index).or_default().extend(code)
        })
        .map_err(|error| io::Error::other(format!("can't read the reply to FUNCTION DUMP: {error}")))?;
    // A library's first line has its name, as in `#!lua name=mine`.
    let first_lines = libraries
        .values()
        .filter(|code| names_set_repl(code))
        .map(|code| {
            let line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
            format!("`{}`", line.trim_ascii().escape_ascii())
        });
    let first_lines = Vec::from_iter(first_lines);
    Ok((!first_lines.is_empty()).then(|| {
        format!(
            "these function libraries name redis.set_repl, whose writes a handover would lose: {}. Load them without it by FUNCTION LOAD \
             REPLACE, or remove them by FUNCTION DELETE",
            first_lines.join(", ")
        )
    }))
}
