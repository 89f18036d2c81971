//! Makes a busy server keep the part of its stream that the journal lacks, without a larger backlog.
//!
//! An *anchor* is a replica link from which nobody reads. Once its socket is full, the server keeps every later byte for it. Those bytes
//! don't count towards `maxmemory`, and a proxy can capture from any of them. An anchor acknowledges nothing, so it never counts for `WAIT`.

use crate::cell::server::Server;
use crate::session::capture::link::{Link, Target};
use redoubt_env::Env;
use redoubt_types::limits::UNCOMMITTED_BYTES_MAX;
use redoubt_types::{BootTime, Offset};
use std::time::Duration;

/// An anchor is dropped this many bytes after its start, which limits the server's memory for it.
const HELD_BYTES_MAX: u64 = 2 * UNCOMMITTED_BYTES_MAX;
/// An older anchor may be closed already. By default, a server closes a silent replica's link after 60 s.
const AGE_MAX: Duration = Duration::from_secs(20);
/// The longest wait for the follower's socket to fill. A server that needs longer writes too slowly to overrun its backlog during a
/// handshake.
const FILL_WAIT_MAX: Duration = Duration::from_secs(2);
const FILL_CHECK_EVERY: Duration = Duration::from_millis(20);
/// A backlog exceeds its size by less than one block, unless a replica is slow. A block is as large as the command in it.
const SLOW_REPLICA_BYTES_MIN: u64 = 1024 * 1024;

/// A link that only holds the stream back.
pub(super) struct Anchor {
    _link: Link,
    from: Offset,
    attached_at: BootTime,
}

impl Anchor {
    /// Attaches at the end of the server's stream. Returns `None` if that fails, and the caller tries again later.
    ///
    /// That offset could leave a small backlog during the handshake. So the caller must not read its own link, and this function first
    /// waits until the server keeps bytes for that link.
    pub(super) async fn attach(env: &Env, server: &mut Server, mut target: Target) -> Option<Anchor> {
        let until = env.now().plus(FILL_WAIT_MAX);
        loop {
            target.from = server.inspect().await.ok()?.replication.offset;
            let backlog = &server.backlog;
            if backlog.held > backlog.parameters.size + SLOW_REPLICA_BYTES_MIN || env.now() >= until {
                break;
            }
            env.sleep(FILL_CHECK_EVERY).await;
        }
        let (link, _) = Link::attach(env, &target).await.ok()?;
        Some(Anchor {
            _link: link,
            from: target.from,
            attached_at: env.now(),
        })
    }

    /// Whether the server keeps too much for this anchor when its stream ends at `end`.
    pub(super) fn holds_too_much(&self, end: Offset) -> bool {
        end.since(self.from) > Some(HELD_BYTES_MAX)
    }

    pub(super) fn is_old(&self, now: BootTime) -> bool {
        now.since(self.attached_at) > AGE_MAX
    }
}

/// Whether a proxy could begin to capture at `tail` now. A server that does not answer writes nothing either, so the answer is then yes.
pub(super) async fn reaches(server: &mut Server, tail: Offset) -> bool {
    let Ok(state) = server.inspect().await else {
        return true;
    };
    let lag = state.replication.offset.since(tail);
    server.backlog.reaches_back(lag.unwrap_or(0))
}
