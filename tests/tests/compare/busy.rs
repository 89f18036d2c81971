//! Compares replies while a script keeps the server busy. Each command that the server knows is sent on a new connection, once to a plain
//! server and once through the proxy.

use super::rules;
use redoubt_tests::Raw;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

/// The commands that are not sent. The first four would end the script or the server, or get no reply from either side. The proxy answers
/// the last two with `-BUSY` for new clients (docs/semantics.md).
const UNSAID: [&str; 6] = [
    "script|kill",
    "function|kill",
    "shutdown",
    "client|reply",
    "function|stats",
    "watch",
];

/// Returns the commands in a `COMMAND INFO` reply, each with its minimum number of words.
pub(crate) fn whole(info: &redis::Value) -> Vec<(String, usize)> {
    let redis::Value::Array(commands) = info else {
        return Vec::new();
    };
    let mut all = Vec::new();
    for command in commands {
        let redis::Value::Array(told) = command else {
            continue;
        };
        let subcommands = told.get(9).map(whole).unwrap_or_default();
        if subcommands.is_empty() {
            let name: String = redis::from_redis_value(&told[0]).unwrap();
            let arity: i64 = redis::from_redis_value(&told[1]).unwrap();
            all.push((name, arity.unsigned_abs() as usize));
        }
        all.extend(subcommands);
    }
    all
}

/// Starts an endless script through `port`, and waits until the server on port `server` is busy.
async fn begin(port: u16, server: u16) -> Raw {
    let mut direct = Raw::connect(server).await;
    direct
        .send(&[b"CONFIG", b"SET", b"busy-reply-threshold", b"20"])
        .await;
    direct.expect("+OK\r\n", SOON).await;
    let mut script = Raw::connect(port).await;
    script.send(&[b"EVAL", b"while true do end", b"0"]).await;
    loop {
        direct.send(&[b"PING"]).await;
        let answer = direct.read(SOON).await.expect("an answer");
        if answer.starts_with(b"-BUSY") {
            return script;
        }
    }
}

/// Sends all `commands` to the plain server at `plain`, and through `proxy` to the server at `master`. Returns how many it sent.
///
/// # Panics
/// When the replies differ.
pub(crate) async fn compare(commands: &[(String, usize)], plain: u16, (proxy, master): (u16, u16)) -> usize {
    let scripts = [begin(plain, plain).await, begin(proxy, master).await];
    let mut count = 0;
    for (name, words) in commands {
        let mut args: Vec<Vec<u8>> = name.split('|').map(|word| word.as_bytes().to_vec()).collect();
        if name == "debug" {
            // The command table lists no subcommands of `DEBUG`, and the proxy refuses an unknown subcommand.
            args.push(b"help".to_vec());
        }
        args.resize((*words).max(args.len()), b"1".to_vec());
        let is_unsaid = UNSAID.contains(&name.as_str()) || rules::left_out(name).is_some();
        if is_unsaid || rules::refused(&args).is_some() {
            continue;
        }
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let mut answers = Vec::new();
        for port in [plain, proxy] {
            let mut client = Raw::connect(port).await;
            client.send(&args).await;
            let answer = client.read(SOON).await;
            let answer = answer.unwrap_or_else(|| panic!("{name} is not answered at port {port}"));
            // The reply to HELLO contains the connection's id.
            let len = if name == "hello" { 1 } else { answer.len() };
            answers.push(String::from_utf8_lossy(&answer[..len]).into_owned());
        }
        assert_eq!(answers[0], answers[1], "to {name}, of {words} words");
        count += 1;
    }
    for (port, mut script) in [plain, proxy].into_iter().zip(scripts) {
        let mut killer = Raw::connect(port).await;
        killer.exchange(&[b"SCRIPT", b"KILL"], "+OK\r\n", SOON).await;
        script.begins("-ERR ", SOON).await;
    }
    count
}
