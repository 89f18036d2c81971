//! Pauses a master's writes during a handover, so that no key expires or is evicted.
//!
//! The pause keeps the old master from writing after the last byte that the proxy captured. When another cell takes over, the old master
//! can therefore continue as a replica from that offset. Without the pause, the old master would need a full sync.
//!
//! The pause does not stop the periodic PING that a master adds to its replication stream. If such a PING follows the last captured byte,
//! the old master still needs a full sync.

use super::check_identity::prove;
use crate::session::Session;
use redoubt_env::Env;
use redoubt_types::limits::PROVE_DEADLINE;
use std::io;
use std::time::Duration;

/// The length of the pause. It must last until the other cell has the lease and this cell has learned of that.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);

/// Pauses the writes of the session's server. On return, the server has sent its earlier writes to its replicas.
///
/// # Errors
/// When the server can't be reached, or refuses.
pub(crate) async fn pause_writes(session: &Session, env: &Env, length: Duration) -> io::Result<()> {
    let pause = async {
        let mut control = prove(session, env).await.map_err(io::Error::other)?.control;
        let length = length.as_millis().to_string();
        let paused: &[&[u8]] = &[b"CLIENT", b"PAUSE", length.as_bytes(), b"WRITE"];
        let paused = control.call(paused, PROVE_DEADLINE).await?;
        // The server answers PING in the next iteration of its event loop, and writes to its replicas before that iteration.
        control.call(&[b"PING"], PROVE_DEADLINE).await?;
        paused.reject_error(|error| io::Error::other(error)).map(drop)
    };
    env.timeout(PROVE_DEADLINE, pause)
        .await
        .map_err(io::Error::other)?
}

/// Ends the pause early.
///
/// # Errors
/// When the server can't be reached.
pub(crate) async fn resume_writes(session: &Session, env: &Env) -> io::Result<()> {
    let mut control = prove(session, env).await.map_err(io::Error::other)?.control;
    control
        .call(&[b"CLIENT", b"UNPAUSE"], PROVE_DEADLINE)
        .await
        .map(drop)
}
