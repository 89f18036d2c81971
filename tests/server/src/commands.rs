//! Provides the servers and the sample commands for tests that cover every command of every server.

use crate::{REDIS_SERVER, START_TIMEOUT, ServerProcess};
use std::io::{Read, Write};
use std::net::TcpStream;

/// This server is fetched only to show that Redoubt refuses it.
const UNSUPPORTED: &str = "redis-6.2.5";
/// The number of words in the longest sample.
const WORDS_MAX: usize = 10;

/// Starts the default server, and then each supported server that `make versions` has fetched. Returns each with its program's path.
pub fn tested_servers() -> impl Iterator<Item = (String, ServerProcess)> {
    let exe = std::env::current_exe().expect("the test's own path");
    // A test is below TARGET, and the fetched servers are in TARGET/servers.
    let folders = exe
        .ancestors()
        .find_map(|dir| dir.join("servers").read_dir().ok());
    let folders = folders
        .expect("TARGET/servers, which `make versions` fetches")
        .flatten();
    let programs = folders
        .filter(|folder| folder.file_name() != UNSUPPORTED)
        .flat_map(|folder| [REDIS_SERVER, "valkey-server"].map(|name| folder.path().join(name)))
        .filter(|program| program.is_file());
    std::iter::once(REDIS_SERVER.into())
        .chain(programs)
        .map(|program| {
            let server = ServerProcess::start(&program, &[""; 0], None);
            (program.display().to_string(), server)
        })
}

/// Sends the inline commands in `lines` and then `QUIT`. Returns the bytes of all replies.
pub fn replies(server: &ServerProcess, lines: &str) -> Vec<u8> {
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).expect("a connection");
    stream.set_read_timeout(Some(START_TIMEOUT)).expect("a timeout");
    stream
        .write_all(format!("{lines}QUIT\r\n").as_bytes())
        .expect("the commands are sent");
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).expect("the replies");
    bytes
}

/// Returns commands of each length for `name`, which is `get` or `xgroup|create`, for example. The words of a command all differ. Some
/// commands have a count of keys, or a keyword that precedes keys. Many are malformed.
pub fn sample_commands(name: &str) -> Vec<Vec<String>> {
    let name = Vec::from_iter(name.split('|').map(str::to_ascii_uppercase));
    let special = [
        (1, "1"),
        (1, "2"),
        (2, "1"),
        (2, "2"),
        (1, "STREAMS"),
        (4, "STREAMS"),
        (6, "STORE"),
        (6, "STOREDIST"),
    ];
    let mut samples = Vec::new();
    for length in name.len()..=WORDS_MAX {
        let arguments = (name.len()..length).map(|at| format!("a{at}"));
        let plain = Vec::from_iter(name.iter().cloned().chain(arguments));
        for (at, word) in special
            .into_iter()
            .filter(|(at, _)| (name.len()..length).contains(at))
        {
            let mut sample = plain.clone();
            sample[at] = word.to_owned();
            samples.push(sample);
        }
        samples.push(plain);
    }
    samples
}
