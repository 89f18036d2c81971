//! Looks up host names and caches their addresses, so that a slow or dead name server does not prevent new connections.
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

/// A look-up that takes longer than this counts as slow. After this time, a caller stops waiting and uses the addresses from an earlier
/// look-up, if there are any.
const SLOW_AFTER: Duration = Duration::from_millis(250);
/// A successful look-up is reused for this long, so a burst of connections needs a single look-up.
const REUSE_FOR: Duration = Duration::from_millis(250);
const NAMES_MAX: usize = 4096;
/// The error messages that glibc and musl return when a name has no address. This module compares messages, because Rust's standard library
/// hides the error code.
const NO_SUCH_NAME: [&str; 4] = [
    "Name or service not known",
    "No address associated",
    "Name does not resolve",
    "Name has no usable address",
];

type LookUp = Arc<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

/// The addresses of the names that a program connects to.
pub(crate) struct NameCache {
    look_up: LookUp,
    entries: Mutex<BTreeMap<String, watch::Sender<NameEntry>>>,
}

#[derive(Default)]
struct NameEntry {
    /// The result of the last successful look-up. Empty if there was none, or if the name no longer exists.
    addresses: Vec<SocketAddr>,
    resolved_at: Option<Instant>,
    failure: Option<(io::ErrorKind, String)>,
    /// When the running look-up began.
    running_since: Option<Instant>,
    /// Whether the last look-up was slow.
    is_slow: bool,
}

impl NameCache {
    /// Uses the C library's resolver.
    pub(crate) fn system() -> Self {
        NameCache::new(Arc::new(|address| Ok(address.to_socket_addrs()?.collect())))
    }

    fn new(look_up: LookUp) -> Self {
        NameCache {
            look_up,
            entries: Mutex::default(),
        }
    }

    /// Returns the addresses of `host:port`. Cancel-safe.
    pub(super) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        let entry = self.entry(address);
        entry.send_if_modified(|name| self.start_look_up(address, name, &entry));
        let mut changes = entry.subscribe();
        let wait_limit = changes.borrow().wait_limit();
        let finished = async { drop(changes.wait_for(|name| name.running_since.is_none()).await) };
        match wait_limit {
            Some(Duration::ZERO) => {}
            Some(wait_limit) => drop(tokio::time::timeout(wait_limit, finished).await),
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
            let known = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
            let first = known
                .values()
                .filter(|entry| entry.borrow().wait_limit().is_none());
            first.map(watch::Sender::subscribe).collect()
        };
        let mut has_found = false;
        for mut changes in awaited {
            let finished = changes.wait_for(|name| name.running_since.is_none()).await;
            has_found |= finished.is_ok_and(|name| !name.addresses.is_empty());
        }
        has_found
    }

    /// See [`Net::lacks_address`](super::Net::lacks_address).
    pub(super) fn is_unresolved(&self, address: &str) -> bool {
        let known = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        known
            .get(address)
            .is_some_and(|entry| entry.borrow().addresses.is_empty())
    }

    fn entry(&self, address: &str) -> watch::Sender<NameEntry> {
        let mut known = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= NAMES_MAX && !known.contains_key(address) {
            known.pop_first();
        }
        known.entry(address.to_owned()).or_default().clone()
    }

    /// Starts a look-up, unless one is running or the last result is recent. Returns whether `name` has changed.
    ///
    /// The look-up gets its own thread, because the runtime's pool would delay the program's exit until the look-up ends.
    fn start_look_up(&self, address: &str, name: &mut NameEntry, entry: &watch::Sender<NameEntry>) -> bool {
        if name.running_since.is_some() || name.resolved_at.is_some_and(|at| at.elapsed() < REUSE_FOR) {
            return false;
        }
        name.running_since = Some(Instant::now());
        let (look_up, entry, owned_address) = (Arc::clone(&self.look_up), entry.clone(), address.to_owned());
        let spawned = std::thread::Builder::new()
            .name("look-up".to_owned())
            .spawn(move || {
                let result = look_up(&owned_address);
                entry.send_modify(|name| name.finish(&owned_address, result));
            });
        if let Err(error) = spawned {
            name.finish(address, Err(error));
        }
        true
    }
}

impl NameEntry {
    /// How long a caller waits for the running look-up. `None` means until it ends.
    fn wait_limit(&self) -> Option<Duration> {
        match self.running_since {
            Some(_) if self.addresses.is_empty() => None,
            Some(began) if !self.is_slow => Some(SLOW_AFTER.saturating_sub(began.elapsed())),
            _ => Some(Duration::ZERO),
        }
    }

    fn finish(&mut self, address: &str, result: io::Result<Vec<SocketAddr>>) {
        let began = self.running_since.take();
        self.is_slow = began.is_some_and(|began| began.elapsed() > SLOW_AFTER);
        match result {
            Ok(addresses) => {
                (self.addresses, self.resolved_at, self.failure) = (addresses, Some(Instant::now()), None);
            }
            Err(error) => {
                let text = error.to_string();
                if NO_SUCH_NAME.iter().any(|message| text.contains(message)) {
                    // The name no longer exists. Forget its old address, which may be given to another host.
                    self.addresses.clear();
                } else if self.failure.is_none() && !self.addresses.is_empty() {
                    tracing::warn!(address, %error, "the host name can't be looked up, so its last known address is used; check the name servers");
                }
                self.failure = Some((error.kind(), text));
            }
        }
    }
}

#[cfg(test)]
mod tests;
