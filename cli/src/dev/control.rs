//! The supervisor's socket, `DIR/control.sock`. A connection carries one request and one response, each a line of JSON.
//!
//! A Unix socket's path is limited to 107 bytes, and DIR may be longer. Both sides therefore open DIR and name the socket through
//! `/proc/self/fd/N`.

use super::paths::Paths;
use crate::failure::Failure;
use redoubt_env::files::remove_if_present;
use redoubt_env::{Env, Task};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;

const FILE: &str = "control.sock";
/// The maximum size of a request or a response.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// The time limit for a client to send its request, or to read its response.
const CLIENT_DEADLINE: Duration = Duration::from_secs(2);
/// The maximum number of queued requests. Further clients wait in the socket's backlog.
const REQUESTS_MAX: usize = 16;

/// A request to the supervisor: start or stop one component, or stop all components in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "lowercase")]
pub(crate) enum Request {
    Start { name: String },
    Stop { name: String },
    Down,
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ControlResponse {
    /// Whether the request succeeded.
    pub(crate) ok: bool,
    /// A sentence for the user.
    pub(crate) message: String,
}

impl From<Result<String, String>> for ControlResponse {
    fn from(result: Result<String, String>) -> Self {
        let ok = result.is_ok();
        let (Ok(message) | Err(message)) = result;
        ControlResponse { ok, message }
    }
}

/// A connection that waits for its response.
#[derive(Debug)]
pub(crate) struct Client {
    stream: UnixStream,
}

impl Client {
    /// Sends the response. Ignores a client that has disconnected.
    pub(crate) async fn respond(mut self, env: &Env, response: &ControlResponse) {
        let mut line = serde_json::to_vec(response).unwrap_or_default();
        line.push(b'\n');
        drop(env.timeout(CLIENT_DEADLINE, self.stream.write_all(&line)).await);
    }
}

/// Accepts requests until it is dropped.
pub(crate) struct Control {
    requests: mpsc::Receiver<(Request, Client)>,
    _accepting: Task<()>,
}

impl Control {
    /// Listens in DIR, which this process must have locked.
    pub(crate) fn listen(env: &Env, paths: &Paths) -> io::Result<Control> {
        remove_if_present(env.files().as_ref(), &paths.dir().join(FILE))?;
        let dir = open_dir(paths)?;
        let listener = UnixListener::bind(socket_in(&dir))?;
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let accepting = env.spawn(accept(env.clone(), listener, sender));
        Ok(Control {
            requests,
            _accepting: accepting,
        })
    }

    /// Waits for the next request. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<(Request, Client)> {
        self.requests.recv().await
    }
}

/// Removes the socket's file, if it exists.
pub(crate) fn remove(env: &Env, paths: &Paths) {
    drop(remove_if_present(env.files().as_ref(), &paths.dir().join(FILE)));
}

/// Accepts clients and reads their requests one at a time. This is enough, because clients are few and each read has a time limit.
async fn accept(env: Env, listener: UnixListener, sender: mpsc::Sender<(Request, Client)>) {
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            env.sleep(Duration::from_millis(100)).await;
            continue;
        };
        let Ok(Ok(line)) = env.timeout(CLIENT_DEADLINE, read_line(&mut stream)).await else {
            continue;
        };
        let client = Client { stream };
        match serde_json::from_slice(&line) {
            Ok(request) => {
                if sender.send((request, client)).await.is_err() {
                    return;
                }
            }
            Err(e) => {
                let refusal = Err(format!(
                    "`dev up` can't parse the request (another version?): {e}"
                ));
                client.respond(&env, &refusal.into()).await;
            }
        }
    }
}

async fn read_line(stream: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    BufReader::new(stream.take(LINE_BYTES_MAX))
        .read_until(b'\n', &mut line)
        .await?;
    Ok(line)
}

fn open_dir(paths: &Paths) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(paths.dir(), flags, Mode::empty())?)
}

fn socket_in(dir: &OwnedFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}/{FILE}", dir.as_raw_fd()))
}

/// Sends a request to the supervisor of DIR. Returns `None` if no supervisor runs there.
///
/// # Errors
/// When the connection fails, or the supervisor exits without a response.
pub(crate) async fn send_request(
    paths: &Paths,
    request: &Request,
) -> Result<Option<ControlResponse>, Failure> {
    let Ok(dir) = open_dir(paths) else { return Ok(None) };
    let mut stream = match UnixStream::connect(socket_in(&dir)).await {
        Ok(stream) => stream,
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => return Ok(None),
        Err(e) => return Err(Failure::at("connect to `dev up` in", paths.dir())(e)),
    };
    let went_away = format!(
        "the `redoubt dev up` process of {} closed the connection",
        paths.dir().display()
    );
    let connection_lost = |e: io::Error| Failure::failed(format!("{went_away}: {e}"));
    let mut line = serde_json::to_vec(request).unwrap_or_default();
    line.push(b'\n');
    stream.write_all(&line).await.map_err(connection_lost)?;
    let response = read_line(&mut stream).await.map_err(connection_lost)?;
    let response = serde_json::from_slice(&response).map(Some);
    response.map_err(|_| Failure::failed(format!("{went_away} without an answer")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_of_any_length_has_a_socket() {
        let env = Env::real();
        let top = std::env::temp_dir().join(format!("redoubt-control-{}", std::process::id()));
        let dir = top.join("d".repeat(100)).join("e".repeat(100));
        env.files().create_dir(&dir).unwrap();
        let paths = Paths::new(dir);
        assert_eq!(send_request(&paths, &Request::Down).await.unwrap(), None);
        let mut control = Control::listen(&env, &paths).unwrap();
        let name = "master-1".to_owned();
        let (stop, done) = (Request::Stop { name }, Ok("done".to_owned()).into());
        let request_task = env.spawn({
            let (paths, stop) = (paths.clone(), stop.clone());
            async move { send_request(&paths, &stop).await }
        });
        let (request, client) = control.next().await.unwrap();
        assert_eq!(request, stop);
        client.respond(&env, &done).await;
        assert_eq!(request_task.await.unwrap().unwrap(), Some(done));
        remove(&env, &paths);
        drop(control);
        assert_eq!(send_request(&paths, &Request::Down).await.unwrap(), None);
        std::fs::remove_dir_all(top).unwrap();
    }
}
