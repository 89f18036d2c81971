//! Asks for consent before an adoption that may cost a server keys or writes.

use crate::failure::Failure;
use crate::output;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_proxy::adopt::memory_warning;
use redoubt_proxy::upstream::Upstream;
use redoubt_types::limits::RPC_DEADLINE;

/// Prints a warning if the server lacks the memory for its adoption, and returns whether it did. The adoption itself reports a server that
/// can't be asked.
pub(crate) async fn warn(env: &Env, client: &Client, upstream: &Upstream) -> bool {
    let Ok(Some(warning)) = memory_warning(env, upstream).await else {
        return false;
    };
    // Once a proxy has served the journal, the command changes no server.
    let journal = client.describe(RPC_DEADLINE).await;
    if journal.is_ok_and(|journal| journal.writer.session.is_some()) {
        return false;
    }
    output::note(&format!("warning: {warning}"));
    true
}

/// Asks whether to go on after such a warning, unless `--yes` was given.
///
/// # Errors
/// When the user does not agree.
pub(crate) async fn ask_for_consent(env: &Env, yes: bool) -> Result<(), Failure> {
    if yes {
        return Ok(());
    }
    let remedy = "raise maxmemory, or accept the warning with --yes";
    output::confirm(env, "Adopt anyway?", remedy).await
}
