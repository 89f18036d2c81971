//! Asks the server for its reply to `COMMAND`. [`redoubt_resp::command_table`] parses that reply.

use super::{Control, OWN, reject_busy_replies};
use redoubt_resp::reply::Value;
use redoubt_types::limits::PROVE_DEADLINE;
use std::io;

/// How many commands one request asks for, if the table is read in parts. Their reply has at most about 30 KB.
pub(crate) const NAMES_PER_PART: usize = 8;

/// Returns the server's reply to `COMMAND`, which may be an error.
///
/// That reply has 200 KB. A server whose `client-output-buffer-limit` or `maxmemory-clients` is lower closes the connection instead. This
/// function then replaces `control` with the result of `reconnect`, and reads the table in parts.
///
/// # Errors
/// When the server is busy or can't be reached.
pub(crate) async fn fetch_command_table<E: From<io::Error>>(
    control: &mut Control,
    reconnect: impl Future<Output = Result<Control, E>>,
) -> Result<Value, E> {
    match call_hidden(control, &[b"COMMAND"]).await {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
            ) => {}
        whole => return Ok(whole?),
    }
    *control = reconnect.await?;
    let list = call_hidden(control, &[b"COMMAND", b"LIST"]).await?;
    // A command's entry contains its subcommands.
    let names = list
        .as_array()
        .unwrap_or_default()
        .iter()
        .filter_map(Value::as_bytes);
    let names = Vec::from_iter(names.filter(|name| !name.contains(&b'|')));
    let mut table = Vec::new();
    for part in names.chunks(NAMES_PER_PART) {
        let request = [&[&b"COMMAND"[..], b"INFO"], part, &[OWN]].concat();
        match call_hidden(control, &request).await? {
            Value::Array(entries) => table.extend(entries.into_iter().take(part.len())),
            error => return Ok(error),
        }
    }
    Ok(Value::Array(table))
}

/// Sends `command` behind a marked `PING`, which hides it from `MONITOR`.
pub(crate) async fn call_hidden(control: &mut Control, command: &[&[u8]]) -> io::Result<Value> {
    let replies = control
        .call_all(&[&[b"PING", OWN], command], PROVE_DEADLINE)
        .await?;
    reject_busy_replies(&replies)?;
    let reply = replies.into_iter().nth(1);
    reply.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}
