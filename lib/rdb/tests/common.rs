//! Runs stock servers on loopback, each in a temporary directory. Dropping a server kills its process.

pub(crate) mod fill;

use redoubt_rdb::{RdbReader, Summary};
use redoubt_test_server::ServerProcess;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// All servers that are tested: the system's own, and those that `make versions` fetches.
pub(crate) const VERSIONS: [&str; 9] = [
    "redis-6.2.5",
    "redis-7.0",
    "redis-7.2.4",
    "redis-7.4.1",
    "redis-8.2.3",
    "redis-8.6.2",
    "redis-8.8.0",
    "valkey-8.1.8",
    "valkey-9.1.2",
];

/// Returns the executable of the server `name`.
fn program(name: &str) -> PathBuf {
    if name == "redis-7.0" {
        return "redis-server".into();
    }
    let (kind, _) = name.split_once('-').unwrap();
    let relative_path = Path::new("servers").join(name).join(format!("{kind}-server"));
    // A test binary is below TARGET, and the fetched servers are in TARGET/servers.
    let exe = std::env::current_exe().unwrap();
    let mut candidates = exe.ancestors().map(|dir| dir.join(&relative_path));
    let found = candidates.find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("{name} is not there: `make versions` fetches it"))
}

/// A server's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Text(Vec<u8>),
    Number(i64),
    Null,
    Error(String),
    Array(Vec<Reply>),
}

impl Reply {
    pub(crate) fn text(self) -> String {
        match self {
            Reply::Text(text) => String::from_utf8_lossy(&text).into_owned(),
            other => panic!("{other:?} is no text"),
        }
    }
}

/// A connection to a server.
pub(crate) struct Client(pub BufReader<TcpStream>);

impl Client {
    pub(crate) fn send<A: AsRef<[u8]>>(&mut self, args: &[A]) {
        let mut out = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args {
            out.extend_from_slice(format!("${}\r\n", arg.as_ref().len()).as_bytes());
            out.extend_from_slice(arg.as_ref());
            out.extend_from_slice(b"\r\n");
        }
        self.0.get_mut().write_all(&out).unwrap();
    }

    pub(crate) fn line(&mut self) -> String {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line).unwrap();
        let is_whole = line.ends_with(b"\r\n") || line == b"\n";
        assert!(is_whole, "the server closed the connection");
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }

    pub(crate) fn read_reply(&mut self) -> Reply {
        let line = self.line();
        let (kind, rest) = line.split_at(1);
        match kind {
            "+" => Reply::Text(rest.as_bytes().to_vec()),
            "-" => Reply::Error(rest.to_owned()),
            ":" => Reply::Number(rest.parse().unwrap()),
            "$" | "*" if rest == "-1" => Reply::Null,
            "*" => Reply::Array((0..rest.parse().unwrap()).map(|_| self.read_reply()).collect()),
            "$" => {
                let mut text = vec![0; rest.parse::<usize>().unwrap() + 2];
                self.0.read_exact(&mut text).unwrap();
                text.truncate(text.len() - 2);
                Reply::Text(text)
            }
            _ => panic!("what is {line:?}?"),
        }
    }

    /// Sends a command and returns its reply, which may be an error.
    pub(crate) fn try_call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Reply {
        self.send(args);
        self.read_reply()
    }

    /// Sends a command that must succeed, and returns its reply.
    pub(crate) fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Reply {
        let reply = self.try_call(args);
        if let Reply::Error(error) = &reply {
            let args = Vec::from_iter(args.iter().map(|a| a.as_ref().escape_ascii().to_string()));
            panic!("{:.200}: {error}", args.join(" "));
        }
        reply
    }

    /// Like `run`, with further arguments that may hold any bytes.
    pub(crate) fn run_with(&mut self, words: &str, args: &[&[u8]]) -> Reply {
        let words = words.split(' ').map(str::as_bytes);
        self.call(&Vec::from_iter(words.chain(args.iter().copied())))
    }

    /// Like `call`, for a command whose words are separated by spaces.
    pub(crate) fn run(&mut self, words: &str) -> Reply {
        self.call(&words.split(' ').collect::<Vec<_>>())
    }
}

/// A server process that is killed on drop.
pub(crate) struct Server {
    process: ServerProcess,
    pub port: u16,
}

impl Server {
    /// Starts the server `name`. If `rdb` is given, the server loads a copy of that file. `packed_max` limits the number of elements in a
    /// packed encoding.
    pub(crate) fn start(name: &str, rdb: Option<&[u8]>, packed_max: Option<u32>, args: &[&str]) -> Server {
        let mut flags = "--repl-diskless-sync yes --repl-diskless-sync-delay 0".to_owned();
        flags.extend(packed_max.map(|packed_max| thresholds(name, packed_max)));
        let all = Vec::from_iter(flags.split(' ').chain(args.iter().copied()));
        let process = ServerProcess::start(program(name), &all, rdb);
        let port = process.port;
        Server { process, port }
    }

    /// Starts the server `name` without data or further flags.
    pub(crate) fn empty(name: &str) -> Server {
        Server::start(name, None, None, &[])
    }

    pub(crate) fn client(&self) -> Client {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
        Client(BufReader::new(stream))
    }

    /// Runs SAVE and returns the RDB file.
    pub(crate) fn save(&self) -> Vec<u8> {
        self.client().run("SAVE");
        self.process.rdb()
    }
}

/// Starts the server `name`, and fills it with every kind of data that it supports.
pub(crate) fn filled(name: &str, packed_max: Option<u32>) -> Server {
    let server = Server::start(name, None, packed_max, &[]);
    let mut c = server.client();
    fill::common_data(&mut c);
    if fill::has_functions(name) {
        fill::functions(&mut c);
    }
    if fill::has_field_expiry(name) {
        fill::field_expiry(&mut c);
    }
    server
}

/// Returns the flags that limit packed encodings to `packed_max` elements. A space precedes each flag.
fn thresholds(name: &str, packed_max: u32) -> String {
    let is_oldest = name == "redis-6.2.5";
    let packed = if is_oldest { "ziplist" } else { "listpack" };
    let node_max = packed_max.max(1);
    let mut flags = format!(
        " --hash-max-{packed}-entries {packed_max} --zset-max-{packed}-entries {packed_max} --list-max-{packed}-size {node_max} \
         --set-max-intset-entries {packed_max} --stream-node-max-entries {node_max} --hll-sparse-max-bytes {packed_max}"
    );
    if !is_oldest && name != "redis-7.0" {
        flags += &format!(" --set-max-listpack-entries {packed_max}");
    }
    // Also change the compression of the file and of a list's inner nodes.
    flags + " --rdbcompression no --list-compress-depth 1"
}

/// Reads the file `rdb` in pieces of `piece_bytes` bytes, and returns its summary.
pub(crate) fn read(rdb: &[u8], piece_bytes: usize) -> Summary {
    let mut reader = RdbReader::new();
    for piece in rdb.chunks(piece_bytes) {
        reader.feed(piece).unwrap();
    }
    assert!(reader.is_finished());
    reader.finish().unwrap()
}
