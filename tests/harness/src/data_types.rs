//! Writes data of every type.

use crate::{exec, try_exec};
use redis::aio::MultiplexedConnection;

/// Runs `commands`. A `|` separates the commands, and whitespace separates their arguments.
///
/// # Panics
/// When the server refuses a command.
pub async fn run_commands(conn: &mut MultiplexedConnection, commands: &str) {
    for line in commands.split('|') {
        let words: Vec<_> = line.split_whitespace().collect();
        let result = try_exec(conn, words).await;
        result.unwrap_or_else(|e| panic!("{line}: {e}"));
    }
}

/// Like [`run_commands`], but sends all commands at once. Use it when a command must run before a short time to live ends: the proxy
/// holds each reply until the journal has committed the write, which can take long on a busy machine.
///
/// # Panics
/// When the server refuses a command.
pub async fn run_pipeline(conn: &mut MultiplexedConnection, commands: &str) {
    let mut pipe = redis::pipe();
    for line in commands.split('|') {
        let mut words = line.split_whitespace();
        pipe.cmd(words.next().expect("a command"))
            .arg(words.collect::<Vec<_>>());
    }
    let result = pipe.query_async::<()>(conn).await;
    result.unwrap_or_else(|e| panic!("{commands}: {e}"));
}

/// Writes a key of each type, a key in another database, an expiring key, a large key and a function.
///
/// # Panics
/// When the server refuses a command.
pub async fn write_all_types(conn: &mut MultiplexedConnection) {
    run_commands(
        conn,
        "SET s v|RPUSH l a b c|SADD set a b|SADD ints 1 2|ZADD z 1 a 2 b|HSET h f v g w|XADD x 1-1 f v|\
         XADD x 2-1 f v|XGROUP CREATE x g 0|XREADGROUP GROUP g c COUNT 1 STREAMS x >|PFADD p a b|SETBIT b 7 1|\
         GEOADD geo 13.3 52.5 berlin|SET ttl v EX 5000|SET counter 5|INCR counter|SELECT 3|SET elsewhere v|SELECT 0",
    )
    .await;
    let library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    exec(conn, ("FUNCTION", "LOAD", "REPLACE", library)).await;
    let script = "redis.call('SET', KEYS[1], redis.call('TIME')[1])";
    exec(conn, ("EVAL", script, 1, "script")).await;
    exec(conn, ("SET", "large", vec![b'x'; 3 << 20])).await;
}
