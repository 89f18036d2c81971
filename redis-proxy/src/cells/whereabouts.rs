//! Where clients are served, if not here.
//!
//! What the journal says is taken only as it goes on: epochs grow, and the first word of each node that tells is one for which a quorum
//! vouches. So a chain of cells, each of which believes that the next one serves, has growing epochs, and never closes to a circle.

use redoubt_client::{Client, Writer};
use redoubt_types::{Epoch, HolderId};
use tokio::sync::watch;

/// Another cell that serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Elsewhere {
    /// Its name.
    pub cell: String,
    /// Its process.
    pub holder: HolderId,
    /// Where clients reach it, `host:port`.
    pub address: String,
    /// Under which epoch.
    pub epoch: Epoch,
}

/// What is known of the journal's writer.
#[derive(Clone, Debug)]
pub struct Whereabouts {
    me: HolderId,
    /// Where clients reach this cell.
    own: Option<String>,
    writer: Option<Writer>,
}

impl Whereabouts {
    /// Nothing is known yet of any other cell than this one.
    pub fn new(me: HolderId, own: Option<String>) -> Self {
        Whereabouts {
            me,
            own,
            writer: None,
        }
    }

    /// The newest writer, if one was heard of.
    pub fn writer(&self) -> Option<&Writer> {
        self.writer.as_ref()
    }

    /// Where clients of this cell are served: by another one that has the epoch.
    pub fn elsewhere(&self) -> Option<Elsewhere> {
        let writer = self.writer.as_ref()?;
        let address = writer.holder_address.clone()?;
        let is_other = writer.holder != Some(self.me) && self.own.as_ref() != Some(&address);
        (is_other && !writer.released).then_some(Elsewhere {
            cell: writer.holder_name.clone(),
            holder: writer.holder?,
            address,
            epoch: writer.epoch?,
        })
    }

    /// Forgets the writer of a deleted journal, since a cell of another journal may take its address. Returns whether there was one.
    pub(crate) fn forget(&mut self) -> bool {
        self.writer.take().is_some()
    }

    /// Takes note of a newer word; returns whether it is news.
    pub fn hear(&mut self, writer: Writer) -> bool {
        let seen = |w: &Writer| {
            let session = w.session.as_ref().map(|s| s.epoch);
            (w.epoch, w.released, session)
        };
        let (old, new) = (self.writer.as_ref().map(seen), seen(&writer));
        if old.is_some_and(|old| new <= old) {
            return false;
        }
        self.writer = Some(writer);
        true
    }
}

/// Keeps `told` up to date, for ever.
pub async fn follow(client: Client, told: watch::Sender<Whereabouts>) {
    let mut watch = client.watch_writer();
    loop {
        let writer = watch.next().await;
        told.send_if_modified(|known| known.hear(writer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::WallTime;
    use std::time::Duration;

    fn writer(epoch: u64, holder: u64, address: &str) -> Writer {
        Writer {
            epoch: Epoch::new(epoch),
            holder: HolderId::new(holder),
            holder_name: format!("cell-{holder}"),
            lease: Duration::ZERO,
            released: false,
            session: None,
            lease_remaining: None,
            renewed_wall: WallTime::default(),
            holder_address: Some(address.to_owned()).filter(|a| !a.is_empty()),
            since: WallTime::default(),
        }
    }

    #[test]
    fn h18_a_client_is_sent_only_to_a_newer_writer_than_the_last_and_never_to_this_cell() {
        let mut known = Whereabouts::new(HolderId::new(1).unwrap(), Some("a:1".into()));
        assert_eq!(known.elsewhere(), None);
        assert!(known.hear(writer(5, 2, "b:1")));
        assert_eq!(known.elsewhere().unwrap().address, "b:1");
        // A node that lags behind names the one before.
        assert!(!known.hear(writer(4, 3, "c:1")));
        assert_eq!(known.elsewhere().unwrap().address, "b:1");
        assert!(known.hear(Writer {
            released: true,
            ..writer(5, 2, "b:1")
        }));
        assert_eq!(known.elsewhere(), None, "it gave its lease back");
        assert!(!known.hear(writer(5, 2, "b:1")));
        assert!(known.hear(writer(6, 1, "a:1")));
        assert_eq!(known.elsewhere(), None, "this cell itself");
        // What this process was before it was started again.
        assert!(known.hear(writer(7, 9, "a:1")));
        assert_eq!(known.elsewhere(), None);
        assert!(known.hear(writer(8, 2, "")));
        assert_eq!(
            known.elsewhere(),
            None,
            "an earlier version does not say where it is"
        );
    }
}
