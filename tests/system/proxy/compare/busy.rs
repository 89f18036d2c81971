//! Compares replies while a script keeps the server busy. Each command that the server knows is sent on a new connection, once to a plain
//! server and once through the proxy.

use super::rules;
use redoubt_tests::RawClient;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

/// The commands that are not sent. Each of the first four would end the script, end the server, or get no reply at all. The last two differ
/// on purpose: the proxy answers them with `-BUSY` for new clients (docs/reference/semantics.md).
const SKIPPED_COMMANDS: [&str; 6] = [
    "script|kill",
    "function|kill",
    "shutdown",
    "client|reply",
    "function|stats",
    "watch",
];

/// Returns the commands in a `COMMAND INFO` reply, each with its minimum number of words.
pub(crate) fn commands_with_arity(info: &redis::Value) -> Vec<(String, usize)> {
    let redis::Value::Array(commands) = info else {
        return Vec::new();
    };
    let mut all = Vec::new();
    for command in commands {
        let redis::Value::Array(fields) = command else {
            continue;
        };
        let subcommands = fields.get(9).map(commands_with_arity).unwrap_or_default();
        if subcommands.is_empty() {
            let name: String = redis::from_redis_value_ref(&fields[0]).unwrap();
            let arity: i64 = redis::from_redis_value_ref(&fields[1]).unwrap();
            all.push((name, arity.unsigned_abs() as usize));
        }
        all.extend(subcommands);
    }
    all
}

/// Starts an endless script through `port`, and waits until the server on port `server` is busy.
async fn start_endless_script(port: u16, server: u16) -> RawClient {
    let mut direct = RawClient::connect(server).await;
    direct
        .send(&[b"CONFIG", b"SET", b"busy-reply-threshold", b"20"])
        .await;
    direct.expect("+OK\r\n", SOON).await;
    let mut script = RawClient::connect(port).await;
    script.send(&[b"EVAL", b"while true do end", b"0"]).await;
    loop {
        direct.send(&[b"PING"]).await;
        let reply = direct.read(SOON).await.expect("an answer");
        if reply.starts_with(b"-BUSY") {
            return script;
        }
    }
}

/// Sends all `commands` to the plain server at `plain`, and through `proxy` to the server at `master`. Returns how many it sent.
///
/// # Panics
/// When the replies differ.
pub(crate) async fn compare(commands: &[(String, usize)], plain: u16, (proxy, master): (u16, u16)) -> usize {
    let scripts = [
        start_endless_script(plain, plain).await,
        start_endless_script(proxy, master).await,
    ];
    let mut count = 0;
    for (name, words) in commands {
        let mut args: Vec<Vec<u8>> = name.split('|').map(|word| word.as_bytes().to_vec()).collect();
        if name == "debug" {
            // The command table lists no subcommands of `DEBUG`, and the proxy refuses an unknown subcommand.
            args.push(b"help".to_vec());
        }
        args.resize((*words).max(args.len()), b"1".to_vec());
        let is_skipped = SKIPPED_COMMANDS.contains(&name.as_str()) || rules::reason_to_skip(name).is_some();
        if is_skipped || rules::refused(&args).is_some() {
            continue;
        }
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let mut replies = Vec::new();
        for port in [plain, proxy] {
            let mut client = RawClient::connect(port).await;
            client.send(&args).await;
            let reply = client.read(SOON).await;
            let reply = reply.unwrap_or_else(|| panic!("{name} is not answered at port {port}"));
            // The reply to HELLO contains the connection's id, which differs, so compare only the first byte.
            let len = if name == "hello" { 1 } else { reply.len() };
            replies.push(String::from_utf8_lossy(&reply[..len]).into_owned());
        }
        assert_eq!(replies[0], replies[1], "to {name}, of {words} words");
        count += 1;
    }
    for (port, mut script) in [plain, proxy].into_iter().zip(scripts) {
        let mut killer = RawClient::connect(port).await;
        killer.exchange(&[b"SCRIPT", b"KILL"], "+OK\r\n", SOON).await;
        script.expect_prefix("-ERR ", SOON).await;
    }
    count
}
