//! Finds out in advance whether an adoption would cost a server keys or writes.

use super::{AdoptError, server_error};
use crate::cell::server::Server;
use crate::session::upstream::Upstream;
use redoubt_env::Env;
use redoubt_types::warning::with_remedy;

/// Returns a warning with a remedy if the master at `upstream` lacks the memory for an adoption. Changes nothing.
///
/// # Errors
/// When the server does not answer.
pub async fn memory_warning(env: &Env, upstream: &Upstream) -> Result<Option<String>, AdoptError> {
    let mut server = Server::new(env.clone(), upstream.clone(), "");
    let state = server.inspect().await.map_err(server_error)?;
    // The adoption itself refuses other servers.
    let is_adoptable = state.is_master() && state.unsupported().is_none();
    let Some((needed, free)) = server.backlog.shortage_of_adoption().filter(|_| is_adoptable) else {
        return Ok(None);
    };
    let policy = server
        .config_get("maxmemory-policy")
        .await
        .map_err(server_error)?;
    let harm = match policy.as_str() {
        "noeviction" => "refuse writes",
        _ if policy.starts_with("allkeys") => "evict keys",
        _ => "evict keys or refuse writes",
    };
    let [needed_mib, free_mib] = [needed, free].map(|bytes| bytes as f64 / f64::from(1 << 20));
    Ok(Some(with_remedy(
        &format!(
            "the adoption needs {needed_mib:.1} MiB of the memory of {upstream}, for its replication backlog and for connections. Only \
             {free_mib:.1} MiB of its maxmemory are free, so it may {harm}"
        ),
        &format!(
            "Raise its `maxmemory` by {} MiB, and adopt it before its data has filled that memory.",
            needed.div_ceil(1 << 20)
        ),
    )))
}
