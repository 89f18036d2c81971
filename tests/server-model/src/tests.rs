//! Runs each scenario against the model and against a real redis-server. Both must leave the same transcript.
#![allow(
    clippy::disallowed_methods,
    reason = "the tests drive real sockets and threads"
)]

mod cluster;
mod commands;
mod faults;
mod replication;
mod scripts;

use crate::{Config, Server};
use bytes::{Buf, Bytes, BytesMut};
use redoubt_env::Env;
use redoubt_resp::reply::{Value, parse_frame};
use redoubt_resp::stream::encode_command;
use redoubt_test_server::{REDIS_SERVER, ServerProcess};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use tokio::sync::oneshot;

const DEADLINE: Duration = Duration::from_secs(8);
/// Without periodic PINGs, offsets depend only on the commands.
const COMMON_ARGS: &str =
    "--repl-ping-replica-period 3600 --repl-diskless-sync-delay 0 --enable-debug-command yes";

#[derive(Clone, Copy, Debug)]
enum Kind {
    Real,
    Model,
}

type Transcript = Vec<String>;

#[track_caller]
fn assert_same(real: &Transcript, model: &Transcript) {
    for (nth, (real_line, model_line)) in real.iter().zip(model).enumerate() {
        let before = real[nth.saturating_sub(8)..nth].join("\n");
        assert!(
            real_line == model_line,
            "{before:.3000}\nreal:  {real_line:.3000}\nmodel: {model_line:.3000}"
        );
    }
    assert_eq!(real.len(), model.len());
}

#[track_caller]
fn compare(scenario: impl Fn(Kind) -> Transcript) {
    assert_same(&scenario(Kind::Real), &scenario(Kind::Model));
}

fn sleep_ms(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms));
}

#[track_caller]
fn wait_until(is_done: impl FnMut() -> bool) {
    redoubt_test_server::block_until("the condition holds", DEADLINE, is_done);
}

/// A server of either kind. Dropping it ends the server.
struct Subject {
    port: u16,
    process: Process,
}

enum Process {
    Real(ServerProcess),
    Model {
        server: Server,
        dir: tempfile::TempDir,
        _stop: oneshot::Sender<()>,
    },
}

impl Subject {
    fn start(kind: Kind, args: &str) -> Self {
        Self::with_rdb(kind, args, None)
    }

    fn with_rdb(kind: Kind, args: &str, rdb: Option<&[u8]>) -> Self {
        let mut args: Vec<String> = format!("{COMMON_ARGS} {args}")
            .split_whitespace()
            .map(str::to_owned)
            .collect();
        // The model takes the time for a whole RDB, and a real server takes it for each key.
        let is_slow = args.iter().any(|arg| arg == "--key-load-delay");
        if let Kind::Real = kind {
            let real = ServerProcess::start(REDIS_SERVER, &args, rdb);
            // The first cron runs after 1 ms, and would send a PING to a replica that is already attached.
            sleep_ms(10);
            return Subject {
                port: real.port,
                process: Process::Real(real),
            };
        }
        args.truncate(args.iter().take_while(|arg| *arg != "--key-load-delay").count());
        let (port, dir) = (redoubt_env::ports::free_port(), tempfile::tempdir().unwrap());
        if let Some(rdb) = rdb {
            std::fs::write(dir.path().join("dump.rdb"), rdb).unwrap();
        }
        args.extend(["--port", &port.to_string(), "--dir", dir.path().to_str().unwrap()].map(str::to_owned));
        let (mut config, (_stop, stopped)) = (Config::from_args(&args, 1).unwrap(), oneshot::channel());
        config.load_time = Duration::from_secs(is_slow.into());
        let server = Server::new(Env::real(), config);
        let running = server.run();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = stopped => {}
                    ended = running => ended.unwrap(),
                }
            });
        });
        wait_until(|| TcpStream::connect(("127.0.0.1", port)).is_ok());
        Subject {
            port,
            process: Process::Model { server, dir, _stop },
        }
    }

    fn connect(&self) -> Connection {
        Connection::over(TcpStream::connect(("127.0.0.1", self.port)).unwrap())
    }

    fn rdb_file(&self) -> Vec<u8> {
        match &self.process {
            Process::Real(real) => real.rdb(),
            Process::Model { dir, .. } => std::fs::read(dir.path().join("dump.rdb")).unwrap(),
        }
    }

    fn save(&self) -> Vec<u8> {
        // A real server refuses while the child of a full sync still exists.
        wait_until(|| self.connect().call("SAVE") == "+OK\r\n");
        self.rdb_file()
    }

    fn info(&self, field: &str) -> String {
        let info = self.connect().call("INFO");
        let value = redoubt_resp::info::parse_info(info.as_bytes()).get(field);
        value.unwrap_or("(none)").to_owned()
    }
}

struct Connection {
    socket: TcpStream,
    input: BytesMut,
}

impl Connection {
    fn over(socket: TcpStream) -> Self {
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        socket.set_nodelay(true).unwrap();
        Connection {
            socket,
            input: BytesMut::new(),
        }
    }

    fn write(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).unwrap();
    }

    /// Sends one command. The words `SPIN` and `UNREPLICATED` stand for those scripts, and `''` for an empty argument.
    fn send(&mut self, line: &str) {
        let words = line.split_whitespace().map(|word| match word {
            "SPIN" => crate::SPIN_SCRIPT.as_bytes(),
            "UNREPLICATED" => crate::UNREPLICATED_SCRIPT.as_bytes(),
            "''" => b"",
            word => word.as_bytes(),
        });
        let mut out = BytesMut::new();
        encode_command(&words.collect::<Vec<_>>(), &mut out);
        self.write(&out);
    }

    /// Returns false if the peer has closed the connection.
    fn fill(&mut self) -> bool {
        let mut buffer = [0; 16 * 1024];
        let count = match self.socket.read(&mut buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => 0,
            read => read.unwrap(),
        };
        self.input.extend_from_slice(&buffer[..count]);
        count > 0
    }

    fn frame(&mut self) -> Option<(Value, Bytes)> {
        loop {
            if let Some((value, length)) = parse_frame(&self.input).unwrap() {
                return Some((value, self.input.split_to(length).freeze()));
            }
            self.fill().then_some(())?;
        }
    }

    /// Returns the exact text of the next reply.
    fn reply(&mut self) -> String {
        self.frame().map_or("(closed)".into(), |(_, bytes)| {
            String::from_utf8_lossy(&bytes).into_owned()
        })
    }

    fn call(&mut self, line: &str) -> String {
        self.send(line);
        self.reply()
    }

    /// Runs the commands in `script`, which are separated by semicolons.
    fn run(&mut self, script: &str) -> Transcript {
        let lines = script.split(';').map(str::trim);
        lines
            .map(|line| format!("{line} -> {:?}", self.call(line)))
            .collect()
    }

    fn take(&mut self, count: usize) -> Bytes {
        while self.input.len() < count {
            assert!(self.fill());
        }
        self.input.copy_to_bytes(count)
    }

    /// Returns the next line that is not empty.
    fn line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            line.push(self.take(1)[0]);
        }
        String::from_utf8(line).unwrap().trim().to_owned()
    }

    /// Attaches as a replica with a full sync. Returns the replid, the offset and the RDB.
    fn full_sync(&mut self) -> (String, usize, Bytes) {
        self.send("PSYNC ? -1");
        let line = self.line();
        let words: Vec<&str> = line.split(' ').collect();
        let length = self.line()[1..].parse().unwrap();
        (words[1].to_owned(), words[2].parse().unwrap(), self.take(length))
    }
}
