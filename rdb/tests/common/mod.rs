//! Runs stock servers on loopback, each in a temporary directory. Dropping a server kills its process.
#![allow(
    dead_code,
    unreachable_pub,
    reason = "shared by test binaries, each of which uses a part"
)]

pub mod fill;

use redoubt_rdb::{RdbReader, Summary};
use redoubt_test_server::ServerProcess;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(30);
const NAP: Duration = Duration::from_millis(20);

/// All servers that are tested: the system's own, and those that `make versions` fetches.
pub const VERSIONS: [&str; 9] = [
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
    let below = Path::new("servers").join(name).join(format!("{kind}-server"));
    // A test binary is in TARGET/PROFILE/deps, and the fetched servers are in TARGET/servers.
    let exe = std::env::current_exe().unwrap();
    let found = exe.ancestors().map(|dir| dir.join(&below)).find(|p| p.is_file());
    found.unwrap_or_else(|| panic!("{name} is not there: `make versions` fetches it"))
}

/// A server's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Text(Vec<u8>),
    Number(i64),
    Nothing,
    Error(String),
    Many(Vec<Answer>),
}

impl Answer {
    pub fn text(self) -> String {
        match self {
            Answer::Text(text) => String::from_utf8_lossy(&text).into_owned(),
            other => panic!("{other:?} is no text"),
        }
    }
}

/// A connection to a server.
pub struct Client(pub BufReader<TcpStream>);

impl Client {
    pub fn send<A: AsRef<[u8]>>(&mut self, args: &[A]) {
        let mut out = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args {
            out.extend_from_slice(format!("${}\r\n", arg.as_ref().len()).as_bytes());
            out.extend_from_slice(arg.as_ref());
            out.extend_from_slice(b"\r\n");
        }
        self.0.get_mut().write_all(&out).unwrap();
    }

    pub fn line(&mut self) -> String {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line).unwrap();
        assert!(
            line.ends_with(b"\r\n") || line == b"\n",
            "the server closed the connection"
        );
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }

    pub fn answer(&mut self) -> Answer {
        let line = self.line();
        let (kind, rest) = line.split_at(1);
        match kind {
            "+" => Answer::Text(rest.as_bytes().to_vec()),
            "-" => Answer::Error(rest.to_owned()),
            ":" => Answer::Number(rest.parse().unwrap()),
            "$" | "*" if rest == "-1" => Answer::Nothing,
            "*" => Answer::Many((0..rest.parse().unwrap()).map(|_| self.answer()).collect()),
            "$" => {
                let mut text = vec![0; rest.parse::<usize>().unwrap() + 2];
                self.0.read_exact(&mut text).unwrap();
                text.truncate(text.len() - 2);
                Answer::Text(text)
            }
            _ => panic!("what is {line:?}?"),
        }
    }

    /// Sends a command and returns its reply, which may be an error.
    pub fn ask<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Answer {
        self.send(args);
        self.answer()
    }

    /// Sends a command that must succeed, and returns its reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Answer {
        let answer = self.ask(args);
        if let Answer::Error(error) = &answer {
            let args: Vec<_> = args
                .iter()
                .map(|a| a.as_ref().escape_ascii().to_string())
                .collect();
            panic!(
                "{}: {error}",
                args.join(" ").chars().take(200).collect::<String>()
            );
        }
        answer
    }

    /// Like `call`, for a command whose words are separated by spaces.
    pub fn run(&mut self, words: &str) -> Answer {
        self.call(&words.split(' ').collect::<Vec<_>>())
    }
}

/// A server process that is killed on drop.
pub struct Server {
    process: ServerProcess,
    pub port: u16,
}

impl Server {
    /// Starts the server `name` on a copy of the file `rdb`, if any. `small` limits the number of elements in a packed encoding.
    pub fn start(name: &str, rdb: Option<&[u8]>, small: Option<u32>, args: &[&str]) -> Server {
        let mut all = ["--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "0"]
            .map(str::to_owned)
            .to_vec();
        all.extend(small.into_iter().flat_map(|small| thresholds(name, small)));
        all.extend(args.iter().map(|arg| (*arg).to_owned()));
        let process = ServerProcess::start(program(name), &all, rdb);
        let port = process.port;
        Server { process, port }
    }

    pub fn client(&self) -> Client {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Client(BufReader::new(stream))
    }

    /// Runs SAVE and returns the RDB file.
    pub fn save(&self) -> Vec<u8> {
        self.client().run("SAVE");
        self.process.rdb()
    }
}

/// Starts the server `name`, and fills it with every kind of data that it supports.
pub fn filled(name: &str, small: Option<u32>) -> Server {
    let server = Server::start(name, None, small, &[]);
    let mut c = server.client();
    fill::common(&mut c);
    if fill::has_functions(name) {
        fill::functions(&mut c);
    }
    if fill::has_field_expiry(name) {
        fill::field_expiry(&mut c);
    }
    server
}

/// Returns the flags that limit packed encodings to `small` elements.
fn thresholds(name: &str, small: u32) -> Vec<String> {
    let packed = if name == "redis-6.2.5" {
        "ziplist"
    } else {
        "listpack"
    };
    let mut all = vec![
        (format!("hash-max-{packed}-entries"), small),
        (format!("zset-max-{packed}-entries"), small),
        (format!("list-max-{packed}-size"), small.max(1)),
        ("set-max-intset-entries".to_owned(), small),
        ("stream-node-max-entries".to_owned(), small.max(1)),
        ("hll-sparse-max-bytes".to_owned(), small),
    ];
    if !["redis-6.2.5", "redis-7.0"].contains(&name) {
        all.push(("set-max-listpack-entries".to_owned(), small));
    }
    let mut args: Vec<_> = all
        .into_iter()
        .flat_map(|(k, v)| [format!("--{k}"), v.to_string()])
        .collect();
    // Also change the compression of the file and of a list's inner nodes.
    args.extend(["--rdbcompression", "no", "--list-compress-depth", "1"].map(str::to_owned));
    args
}

/// Waits until `f` returns true.
pub fn until(what: &str, mut f: impl FnMut() -> bool) {
    for _ in 0..1500 {
        if f() {
            return;
        }
        std::thread::sleep(NAP);
    }
    panic!("waited in vain until {what}");
}

/// Reads the file `rdb` in pieces of `cut` bytes, and returns its summary.
pub fn read(rdb: &[u8], cut: usize) -> Summary {
    let mut reader = RdbReader::new();
    for piece in rdb.chunks(cut) {
        reader.feed(piece).unwrap();
    }
    assert!(reader.is_finished());
    reader.finish().unwrap()
}
