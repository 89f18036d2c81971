//! Sends one command to a server. Pass a command as its name alone, such as `"PING"`, or as a tuple or array of the name and the arguments,
//! such as `("SET", key, 1)`.

use redis::aio::ConnectionLike;
use redis::{Arg, Cmd, FromRedisValue, RedisResult, ToRedisArgs};
use std::panic::Location;

/// Sends `command` and returns its reply.
///
/// # Errors
/// When the connection fails, the server replies with an error, or the reply can't be converted to `T`.
pub async fn try_query<T: FromRedisValue>(
    conn: &mut impl ConnectionLike,
    command: impl ToRedisArgs,
) -> RedisResult<T> {
    Cmd::new().arg(command).query_async(conn).await
}

/// Like [`try_query`], but drops the reply.
///
/// # Errors
/// When the connection fails, or the server replies with an error.
pub async fn try_exec(conn: &mut impl ConnectionLike, command: impl ToRedisArgs) -> RedisResult<()> {
    try_query(conn, command).await
}

/// Sends `command` and returns its reply.
///
/// # Panics
/// When [`try_query`] would fail. The message names the command and the caller's line.
#[track_caller]
pub fn query<T: FromRedisValue>(
    conn: &mut impl ConnectionLike,
    command: impl ToRedisArgs,
) -> impl Future<Output = T> {
    let (caller, mut request) = (Location::caller(), Cmd::new());
    request.arg(command);
    async move {
        let reply = request.query_async(conn).await;
        reply.unwrap_or_else(|e| match request.args_iter().next() {
            Some(Arg::Simple(name)) => panic!("{} at {caller}: {e}", name.escape_ascii()),
            _ => panic!("the command at {caller}: {e}"),
        })
    }
}

/// Like [`query`], but drops the reply.
#[track_caller]
pub fn exec(conn: &mut impl ConnectionLike, command: impl ToRedisArgs) -> impl Future<Output = ()> {
    query(conn, command)
}
