//! Tracks the commands that may still write although the server has begun them long ago. A move waits for those in its slots, so that the
//! [guard](super::guard) seldom has to end a session.

use super::first_key::{Delay, FirstKeys};
use futures_util::future::join_all;
use redoubt_env::blocking::lock;
use redoubt_resp::request::RequestHead;
use redoubt_shards::{Slots, slot_of};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

/// Each unanswered command keeps a receiver.
type Senders = BTreeMap<(Delay, u16), watch::Sender<()>>;

/// The unanswered commands of a session. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Unanswered {
    first_keys: FirstKeys,
    senders: Arc<Mutex<Senders>>,
}

impl Unanswered {
    pub(super) fn new(first_keys: FirstKeys) -> Self {
        let senders = Arc::default();
        Unanswered { first_keys, senders }
    }

    /// Returns a future that waits for the replies to the commands so far, unless these slots have no such command.
    pub(super) fn take(&self, delay: Delay, slots: &Slots) -> Option<impl Future<Output = ()> + use<>> {
        let mut all = lock(&self.senders);
        let senders = slots.iter().filter_map(|slot| all.remove(&(delay, slot)));
        let senders = Vec::from_iter(senders.filter(|sender| !sender.is_closed()));
        (!senders.is_empty()).then_some(async move {
            join_all(senders.iter().map(watch::Sender::closed)).await;
        })
    }

    /// Call this before the server gets a command, and keep the result until its reply. `whole` returns all its arguments, if they have
    /// arrived. No such command uses a shared connection.
    pub(crate) fn on_command(
        &self,
        head: &RequestHead,
        whole: impl FnOnce() -> Option<RequestHead>,
    ) -> Option<watch::Receiver<()>> {
        let delay = self.first_keys.delay(head.name(), head.arg(1))?;
        let whole = whole();
        let args = whole.as_ref().unwrap_or(head).args.iter().skip(1);
        let key = self.first_keys.first_key(head.name(), args.map(|arg| &arg[..]))?;
        Some(
            lock(&self.senders)
                .entry((delay, slot_of(key)))
                .or_default()
                .subscribe(),
        )
    }
}
