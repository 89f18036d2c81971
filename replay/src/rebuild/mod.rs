//! Makes an empty server equal to the journal's tail, or to what it was at an earlier moment, and lets it go.
//!
//! Only through a replica link (H20): the server is told to replicate from a master that this module runs for
//! it alone, which serves the journal up to that place (the quorum-confirmed tail of the start) and then rests; once the
//! server stands there, it is told `REPLICAOF NO ONE`. Whatever goes wrong after the first REPLICAOF, it is
//! told so too, and the error says whether that worked.

mod verdict;

pub use verdict::Unfit;

use crate::error::Error;
use crate::feed::{Feed, Progress};
use crate::moment::{MomentError, resolve};
use crate::server::{Server, ServerError};
use crate::source::Moment;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_types::{Offset, ReplId, WallTime};

/// A rebuild that succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RebuildReport {
    /// What the server is equal to the journal up to.
    pub at: Offset,
    /// The newest time that a group before that was stamped with; `None` at the tail.
    pub captured: Option<WallTime>,
    /// The replid that it was fed under, and which ends at `at` for it.
    pub replid: ReplId,
    /// Keys in all databases, counted after it was let go. Those whose time to live is over by now may be
    /// gone already.
    pub keys: u64,
}

/// Why a rebuild failed.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// The server was left as it was: it is not one that may be rebuilt into.
    #[error("{target} was left as it was: {why}")]
    Unfit {
        /// The server's `host:port`.
        target: String,
        /// What speaks against it.
        why: Unfit,
    },
    /// The server was left as it was: it does not answer, or not as a redis-server does.
    #[error("{target} was left as it was: {why}")]
    Unreachable {
        /// The server's `host:port`.
        target: String,
        /// What happened.
        why: String,
    },
    /// The server was left as it was: there is no such moment, or the journal can't say.
    #[error(transparent)]
    Moment(#[from] MomentError),
    /// The server was left as it was: there is no address to serve it from.
    #[error(transparent)]
    Listen(#[from] Error),
    /// It failed midway. The server is not equal to the journal and MUST not be used as if it were.
    #[error("{target} is NOT equal to the journal: {why}; {left}")]
    Midway {
        /// The server's `host:port`.
        target: String,
        /// What happened.
        why: String,
        /// How the server was left.
        left: String,
    },
}

/// Rebuilds the journal as of `moment` into the server at `into` (`host:port`), and reports its progress a few times a
/// second. The server must be reachable without a password, 7.0 or later, a master without replicas, and hold
/// no keys in any database and no functions (H22). It must be able to reach this machine at the address that
/// this machine reaches it from. Its `masterauth` is replaced meanwhile.
///
/// Not cancel-safe: when the future is dropped midway, the server is left a replica of a master that is gone.
///
/// # Errors
/// [`RebuildError`]; all but `Midway` leave the server as it was.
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
    let mut target = Server::connect(&env, into).await.map_err(unreachable)?;
    look(&mut target, into).await?;
    // Before anything is done to the server: a journal without a quorum is no reason to touch it.
    let place = resolve(&env, &client, moment).await?;
    let goal = place.here.at;
    let this_side = target.this_side().await.map_err(unreachable)?;
    // Setting the old value changes nothing, and shows whether the server allows CONFIG.
    let own_password = match target.master_password().await {
        Ok(own) if target.set_master_password(&own).await.is_ok() => Some(own),
        _ => {
            tracing::warn!("{into} refuses CONFIG, so the port that feeds it requires no password");
            None
        }
    };
    let password = own_password.as_ref().map(|_| Feed::new_password(&env));
    let feed = Feed::listen(&env, client, &this_side, password.clone(), place.base, goal).await?;
    // Again: the quorum may have been waited for, and whoever used the server meanwhile would lose by it.
    look(&mut target, into).await?;

    let fed = async {
        if let Some(password) = &password {
            target.set_master_password(password).await?;
        }
        let replid = feed.bring(&mut target, &mut progress).await?;
        target.let_go(own_password.as_deref()).await?;
        let state = target.state().await?;
        if !verdict::let_go(&state.replication, replid, goal) {
            let why = format!("it was let go at {goal} but then said {:?}", state.replication);
            return Err(ServerError::Unexpected(why));
        }
        Ok(RebuildReport {
            at: goal,
            captured: place.captured,
            replid,
            keys: state.keys,
        })
    };
    match fed.await {
        Ok(report) => Ok(report),
        Err(why) => {
            let left = match Server::release(&env, into, own_password.as_deref()).await {
                Ok(()) => "it was told REPLICAOF NO ONE".to_owned(),
                Err(e) => format!(
                    "it may still be a replica of {}:{}, which is gone ({e})",
                    feed.host, feed.port
                ),
            };
            Err(RebuildError::Midway {
                target: into.to_owned(),
                why: why.to_string(),
                left,
            })
        }
    }
}

/// Looks whether the server may be rebuilt into.
async fn look(target: &mut Server, into: &str) -> Result<(), RebuildError> {
    let state = target.state().await;
    let state = state.map_err(|e| RebuildError::Unreachable {
        target: into.to_owned(),
        why: e.to_string(),
    })?;
    verdict::fit(&state.server, &state.replication, state.keys, state.functions).map_err(|why| {
        RebuildError::Unfit {
            target: into.to_owned(),
            why,
        }
    })
}
