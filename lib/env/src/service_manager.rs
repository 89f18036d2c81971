//! Reports this program's state to systemd, in units with `Type=notify`.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// The environment variable that names the service manager's socket. It is unset when a person starts the program.
const SOCKET: &str = "NOTIFY_SOCKET";
/// How long a send may block if the service manager does not read its socket. A repeated report never blocks.
const SEND_DEADLINE: Duration = Duration::from_secs(1);

/// A state that a program reports to its service manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState<'a> {
    /// The program is ready for work. Units that are ordered after it may start.
    Ready,
    /// The program is shutting down cleanly.
    Stopping,
    /// The program still works. A unit with `WatchdogSec` expects this regularly.
    Alive,
    /// A sentence about the program's current activity, which `systemctl status` shows.
    Doing(&'a str),
}

impl ServiceState<'_> {
    /// Returns the datagram, as sd_notify(3) defines it.
    fn message(self) -> String {
        match self {
            ServiceState::Ready => "READY=1".to_owned(),
            ServiceState::Stopping => "STOPPING=1".to_owned(),
            ServiceState::Alive => "WATCHDOG=1".to_owned(),
            // The datagram holds one `NAME=value` assignment per line, so the text must not contain a newline.
            ServiceState::Doing(activity) => format!("STATUS={}", activity.replace('\n', " ")),
        }
    }
}

/// Reports `state` to the service manager, if there is one. A failure is only logged, because the program works without the report.
pub(crate) fn notify(state: ServiceState<'_>) {
    let Some(socket) = std::env::var_os(SOCKET) else {
        return;
    };
    if let Err(error) = send(&socket, state) {
        tracing::warn!(%error, ?socket, "can't report the state {state:?} to systemd; the program runs on");
    }
}

/// Sends `state` to `socket`: a path, or `@` and the name of an abstract socket.
fn send(socket: &OsStr, state: ServiceState<'_>) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_DEADLINE))?;
    sender.set_nonblocking(matches!(state, ServiceState::Alive | ServiceState::Doing(_)))?;
    sender
        .send_to_addr(state.message().as_bytes(), &address)
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(socket: &UnixDatagram) -> String {
        let mut buffer = [0; 100];
        let length = socket.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..length].to_vec()).unwrap()
    }

    #[test]
    fn a_manager_is_notified_at_a_path_or_an_abstract_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        send(path.as_os_str(), ServiceState::Ready).unwrap();
        assert_eq!(received(&manager), "READY=1");

        let name = format!("redoubt-test-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        let doing = ServiceState::Doing("opens\nits log");
        send(OsStr::new(&format!("@{name}")), doing).unwrap();
        assert_eq!(received(&manager), "STATUS=opens its log");
    }

    #[test]
    fn a_missing_manager_causes_only_an_error() {
        let dir = tempfile::tempdir().unwrap();
        assert!(send(dir.path().join("gone").as_os_str(), ServiceState::Ready).is_err());
    }

    #[test]
    fn a_manager_that_reads_nothing_does_not_delay_a_report_of_the_activity() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let _manager = UnixDatagram::bind(&path).unwrap();
        let report = || send(path.as_os_str(), ServiceState::Doing("serves"));
        while report().is_ok() {}
        // A stall delays some reports. A blocking socket would delay all of them.
        let is_prompt = |_| {
            let began = std::time::Instant::now();
            assert!(report().is_err());
            began.elapsed() < SEND_DEADLINE / 2
        };
        assert!((0..30).any(is_prompt));
    }
}
