//! Makes an empty server equal to the journal at its tail or at an earlier moment, and then detaches the server.
//!
//! The data reaches the server only over a replication link (H20). The server replicates from a private master, which serves the journal up
//! to the chosen offset and then idles. The tail here is the quorum-confirmed tail at the start of the rebuild. Once the server has reached
//! the offset, it gets `REPLICAOF NO ONE`. If the rebuild fails after the first REPLICAOF, the server gets `REPLICAOF NO ONE` too. The
//! error then says whether that command succeeded.

mod checks;

pub use checks::Unfit;

use crate::error::Error;
use crate::feed::{Feed, Progress, skip_with_consent};
use crate::restore::point::{MomentError, resolve};
use crate::server::{ServerConnection, ServerError};
use crate::source::Moment;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_types::{Offset, ReplId, WallTime};

/// A rebuild that succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RebuildReport {
    /// The offset up to which the server equals the journal.
    pub at: Offset,
    /// The latest capture time of any transaction before `at`. It is `None` if the rebuild went to the tail.
    pub captured: Option<WallTime>,
    /// The replid of the stream that was fed to the server. The detached server reports this replid as its previous one (`master_replid2`),
    /// and reports that it followed that stream up to the offset `at`.
    pub replid: ReplId,
    /// The number of keys in all databases after the server was detached. Keys whose time to live has passed may already be gone.
    pub keys: u64,
}

/// Why a rebuild failed.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// The server is not a valid target. It is unchanged.
    #[error("{target} was left as it was: {why}")]
    Unfit {
        /// The server's `host:port`.
        target: String,
        /// The reason.
        why: Unfit,
    },
    /// The server does not reply, or does not reply like a redis-server. The server is unchanged.
    #[error("{target} was left as it was: {why}")]
    Unreachable {
        /// The server's `host:port`.
        target: String,
        /// The cause of the failure.
        why: String,
    },
    /// The moment does not exist, or the journal is unavailable. The server is unchanged.
    #[error(transparent)]
    Moment(#[from] MomentError),
    /// The rebuild can't listen on any address to feed the server. The server is unchanged.
    #[error(transparent)]
    Listen(#[from] Error),
    /// The rebuild failed midway. The server is not equal to the journal and MUST not be used as if it were.
    #[error("{target} is NOT equal to the journal: {why}; {left}")]
    Midway {
        /// The server's `host:port`.
        target: String,
        /// The cause of the failure.
        why: String,
        /// The state in which the server was left.
        left: String,
    },
}

/// Makes the server at `into` (`host:port`) equal to the journal at `moment`. Reports the progress a few times a second.
///
/// The server must need no password, run version 7.0 or later, be a master without replicas, and hold no keys and no functions (H22). The
/// server's `masterauth` is replaced during the rebuild.
///
/// This function connects to the server and asks which IP address the connection comes from. The server must be able to connect back to
/// this machine at that IP address.
///
/// Not cancel-safe: if the future is dropped midway, the server remains a replica of a master that is gone.
///
/// # Errors
/// When the server is unfit or unreachable, the moment can't be resolved, or feeding fails. All errors except `Midway` leave the server
/// unchanged.
pub async fn rebuild(
    env: Env,
    client: Client,
    into: &str,
    moment: Moment,
    mut progress: impl FnMut(Progress) + Send,
) -> Result<RebuildReport, RebuildError> {
    let unreachable = |e: ServerError| RebuildError::Unreachable {
        target: into.to_owned(),
        why: e.to_string(),
    };
    let unfit = |why| RebuildError::Unfit {
        target: into.to_owned(),
        why,
    };
    let mut target = ServerConnection::connect(&env, into).await.map_err(unreachable)?;
    checks::check_target(&target.state().await.map_err(unreachable)?).map_err(unfit)?;
    // Resolve the moment first, so that the server stays untouched if the journal has no quorum.
    let mut place = resolve(&env, &client, moment).await?;
    if moment != Moment::Tail {
        // The search for the moment may have taken long.
        place.replace_removed_base(&client).await;
    }
    let goal = place.position.at;
    let local_host = target.local_address().await.map_err(unreachable)?;
    // Set the password to its current value. This changes nothing, and shows whether the server allows CONFIG.
    let original_password = match target.master_password().await {
        Ok(original) if target.set_master_password(&original).await.is_ok() => Some(original),
        _ => {
            tracing::warn!(
                "{into} refuses CONFIG, so this rebuild's temporary replication port has no password"
            );
            None
        }
    };
    let password = original_password.as_ref().map(|_| Feed::new_password(&env));
    let mut feed = Feed::listen(&env, client, &local_host, password.clone(), place.base, goal).await?;
    // Check again. A client may have written to the server while we waited for the quorum, and the rebuild would erase that data.
    checks::check_target(&target.state().await.map_err(unreachable)?).map_err(unfit)?;

    let fed = async {
        if let Some(password) = &password {
            target.set_master_password(password).await?;
        }
        let (replid, failed) = feed.drive_to_goal(&mut target, &mut progress).await?;
        if let Some(command) = failed.as_ref().and_then(|failed| failed.lacking()) {
            return Err(ServerError::Unexpected(format!(
                "it lacks a module, a name or a database for {command}. Start it empty, with the master's version and with the lines \
                 that `redoubt settings lines` prints"
            )));
        }
        failed
            .as_ref()
            .map_or(Ok(()), skip_with_consent)
            .map_err(ServerError::Unexpected)?;
        target.detach(original_password.as_deref()).await?;
        let state = target.state().await?;
        if !checks::is_detached_at(&state.replication, replid, goal) {
            let why = format!(
                "after REPLICAOF NO ONE it should be a master at offset {goal}, but INFO replication shows {:?}",
                state.replication
            );
            return Err(ServerError::Unexpected(why));
        }
        Ok(RebuildReport {
            at: goal,
            captured: place.captured,
            replid,
            keys: state.keys,
        })
    };
    let why = match fed.await {
        Ok(report) => return Ok(report),
        Err(why) => why,
    };
    // Use a new connection, because the first connection may be broken.
    let detached = async {
        let mut target = ServerConnection::connect(&env, into).await?;
        target.detach(original_password.as_deref()).await
    };
    let left = match detached.await {
        Ok(()) => "the server was sent REPLICAOF NO ONE".to_owned(),
        Err(e) => format!(
            "the server may still be a replica of this rebuild, which no longer listens at {}: send it REPLICAOF NO ONE ({e})",
            feed.address
        ),
    };
    Err(RebuildError::Midway {
        target: into.to_owned(),
        why: why.to_string(),
        left,
    })
}
