//! Looks up host names, so that a slow or dead name server does not stop new connections.
//!
//! If the first name server is dead, the C library needs 5 s for a look-up, but callers allow only 1 or 2 s for a connection. A look-up
//! therefore continues after its caller gives up, and the next caller gets the result. While look-ups are slow or fail, callers get the
//! last good addresses.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// A look-up that takes longer than this counts as slow. If older addresses are known, a caller waits no longer and uses them.
const PATIENCE: Duration = Duration::from_millis(250);
/// A successful look-up is reused for this long, so a burst of connections needs a single look-up.
const REUSE: Duration = Duration::from_millis(250);
const NAMES_MAX: usize = 4096;
/// The texts by which glibc and musl say that a name has no address. The standard library hides the error's code.
const NO_SUCH_NAME: [&str; 4] = [
    "Name or service not known",
    "No address associated",
    "Name does not resolve",
    "Name has no usable address",
];

type LookUp = Arc<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

/// The addresses of the names that a program connects to.
pub(crate) struct Names {
    look_up: LookUp,
    known: Mutex<BTreeMap<String, watch::Sender<Name>>>,
}

#[derive(Default)]
struct Name {
    /// The result of the last successful look-up. Empty if there was none, or if the name no longer exists.
    addresses: Vec<SocketAddr>,
    answered: Option<Instant>,
    failure: Option<(io::ErrorKind, String)>,
    /// When the running look-up began.
    running: Option<Instant>,
    /// Whether the last look-up was slow.
    is_slow: bool,
}

impl Names {
    /// Uses the C library's resolver.
    pub(crate) fn system() -> Self {
        Names::new(Arc::new(|address| Ok(address.to_socket_addrs()?.collect())))
    }

    fn new(look_up: LookUp) -> Self {
        Names {
            look_up,
            known: Mutex::default(),
        }
    }

    /// Returns the addresses of `host:port`. Cancel-safe.
    pub(super) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        let entry = self.entry(address);
        entry.send_if_modified(|name| self.begin(address, name, &entry));
        let mut changes = entry.subscribe();
        let patience = changes.borrow().patience();
        let finished = async { drop(changes.wait_for(|name| name.running.is_none()).await) };
        match patience {
            Some(Duration::ZERO) => {}
            Some(patience) => drop(tokio::time::timeout(patience, finished).await),
            None => finished.await,
        }
        let name = entry.borrow();
        match &name.failure {
            Some((kind, text)) if name.addresses.is_empty() => Err(io::Error::new(*kind, text.clone())),
            _ => Ok(name.addresses.clone()),
        }
    }

    /// See [`Net::finish_look_ups`](super::Net::finish_look_ups).
    pub(super) async fn finish_first_look_ups(&self) -> bool {
        let awaited: Vec<_> = {
            let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
            let first = known.values().filter(|entry| entry.borrow().patience().is_none());
            first.map(watch::Sender::subscribe).collect()
        };
        let mut has_found = false;
        for mut changes in awaited {
            let finished = changes.wait_for(|name| name.running.is_none()).await;
            has_found |= finished.is_ok_and(|name| !name.addresses.is_empty());
        }
        has_found
    }

    fn entry(&self, address: &str) -> watch::Sender<Name> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= NAMES_MAX && !known.contains_key(address) {
            known.pop_first();
        }
        known.entry(address.to_owned()).or_default().clone()
    }

    /// Starts a look-up, unless one is running or the last result is recent. Returns whether `name` has changed.
    ///
    /// The look-up gets its own thread, because the runtime's pool would delay the program's exit until the look-up ends.
    fn begin(&self, address: &str, name: &mut Name, entry: &watch::Sender<Name>) -> bool {
        if name.running.is_some() || name.answered.is_some_and(|at| at.elapsed() < REUSE) {
            return false;
        }
        name.running = Some(Instant::now());
        let (look_up, entry, owned) = (Arc::clone(&self.look_up), entry.clone(), address.to_owned());
        let spawned = std::thread::Builder::new()
            .name("look-up".to_owned())
            .spawn(move || {
                let answer = look_up(&owned);
                entry.send_modify(|name| name.finish(&owned, answer));
            });
        if let Err(error) = spawned {
            name.finish(address, Err(error));
        }
        true
    }
}

impl Name {
    /// How long a caller waits for the running look-up. `None` means until it ends.
    fn patience(&self) -> Option<Duration> {
        match self.running {
            Some(_) if self.addresses.is_empty() => None,
            Some(began) if !self.is_slow => Some(PATIENCE.saturating_sub(began.elapsed())),
            _ => Some(Duration::ZERO),
        }
    }

    fn finish(&mut self, address: &str, answer: io::Result<Vec<SocketAddr>>) {
        self.is_slow = self
            .running
            .take()
            .is_some_and(|began| began.elapsed() > PATIENCE);
        match answer {
            Ok(addresses) => {
                (self.addresses, self.answered, self.failure) = (addresses, Some(Instant::now()), None);
            }
            Err(error) => {
                let text = error.to_string();
                if NO_SUCH_NAME.iter().any(|sign| text.contains(sign)) {
                    // The name no longer exists. Forget its old address, which may be given to another host.
                    self.addresses.clear();
                } else if self.failure.is_none() && !self.addresses.is_empty() {
                    tracing::warn!(address, %error, "the name can't be looked up, so its last address is used; check the name servers");
                }
                self.failure = Some((error.kind(), text));
            }
        }
    }
}

#[cfg(test)]
mod tests;
