//! Starts a stock server for a test: on a free loopback port, in a temporary directory, and without automatic saves.
//!
//! This crate depends on none of Redoubt's programs, so the tests of every crate can use it. It also has the tests' ways to wait, and
//! a macro for fake gRPC servers.
#![allow(
    clippy::disallowed_methods,
    clippy::expect_used,
    reason = "it drives a real process, and a failure is a failed test"
)]

pub mod commands;
mod waits;

pub use waits::{block_until, ensure, eventually};

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::{NamedTempFile, TempDir};

/// The default server, which is found on the PATH.
pub const REDIS_SERVER: &str = "redis-server";
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A server process. Dropping this value kills the process and removes its files.
pub struct ServerProcess {
    /// The server's port on loopback.
    pub port: u16,
    program: PathBuf,
    child: Option<Child>,
    dir: TempDir,
    log: NamedTempFile,
}

impl ServerProcess {
    /// Starts `program` with the additional arguments `args`. If `rdb` is given, the server loads those bytes as its RDB file. Does not
    /// wait until the server is ready.
    pub fn spawn(program: impl AsRef<Path>, args: &[impl AsRef<OsStr>], rdb: Option<&[u8]>) -> Self {
        let mut server = ServerProcess {
            port: redoubt_env::ports::free_port(),
            program: program.as_ref().to_owned(),
            child: None,
            dir: TempDir::new().expect("a temporary directory"),
            log: NamedTempFile::new().expect("a log file"),
        };
        if let Some(rdb) = rdb {
            std::fs::write(server.dir.path().join("dump.rdb"), rdb).expect("the RDB is written");
        }
        server.respawn(args);
        server
    }

    /// Like [`Self::spawn`], but blocks the thread until the server has loaded its file and replies to `PING`.
    pub fn start(program: impl AsRef<Path>, args: &[impl AsRef<OsStr>], rdb: Option<&[u8]>) -> Self {
        // Another process may take the port before the server binds it. The server then exits, and the loop tries another port.
        for _ in 0..10 {
            let mut server = Self::spawn(&program, args, rdb);
            for _ in 0..START_TIMEOUT.as_millis() / POLL_INTERVAL.as_millis() {
                if server.has_exited() {
                    break;
                }
                if server.ping().is_ok_and(|reply| reply == "+PONG\r\n") {
                    return server;
                }
                std::thread::sleep(POLL_INTERVAL);
            }
            let (name, log) = (server.program.display(), server.log());
            let is_port_taken = log.contains("ddress already in use");
            assert!(is_port_taken, "{name} did not come up:\n{log}");
        }
        panic!("no port for {}", program.as_ref().display());
    }

    /// Kills the server if it runs, and starts another with the same port, files and log. Does not wait until it is ready.
    pub fn respawn(&mut self, args: &[impl AsRef<OsStr>]) {
        self.kill();
        let child = Command::new(&self.program)
            .args(["--port", &self.port.to_string()])
            .args(["--bind", "127.0.0.1", "--save", ""])
            .arg("--dir")
            .arg(self.dir.path())
            .args(args)
            .stdin(Stdio::null())
            .stdout(self.log.as_file().try_clone().expect("a log file"))
            .stderr(Stdio::null())
            .spawn();
        self.child = Some(child.unwrap_or_else(|e| panic!("{} does not start: {e}", self.program.display())));
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Whether the process has exited.
    pub fn has_exited(&mut self) -> bool {
        let child = self.child.as_mut();
        child.is_none_or(|child| child.try_wait().expect("the server's status").is_some())
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the server runs").id()
    }

    /// Returns the server's log.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).expect("the log")).into_owned()
    }

    /// Returns the RDB file that the server saved last.
    pub fn rdb(&self) -> Vec<u8> {
        std::fs::read(self.dir.path().join("dump.rdb")).expect("the server has saved")
    }

    fn ping(&self) -> io::Result<String> {
        let (mut stream, mut reply) = (TcpStream::connect(("127.0.0.1", self.port))?, String::new());
        stream.set_read_timeout(Some(START_TIMEOUT))?;
        stream.write_all(b"*1\r\n$4\r\nPING\r\n")?;
        BufReader::new(stream).read_line(&mut reply).map(|_| reply)
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Implements the gRPC calls that a fake server does not support. Each call fails with `Status::unimplemented(MESSAGE)`.
///
/// Use this macro inside the service's `impl`. `async_trait` can't rewrite the methods that another macro generates. So this macro does not
/// write `async fn`, but the signatures that `async_trait` would produce.
#[macro_export]
macro_rules! unimplemented_calls {
    ($message:literal: $($name:ident($request:ty) -> $response:ty;)+) => {$(
        fn $name<'server, 'call>(
            &'server self,
            _: tonic::Request<$request>,
        ) -> std::pin::Pin<Box<dyn Future<Output = Result<tonic::Response<$response>, tonic::Status>> + Send + 'call>>
        where
            'server: 'call,
            Self: 'call,
        {
            Box::pin(async { Err(tonic::Status::unimplemented($message)) })
        }
    )+};
}
