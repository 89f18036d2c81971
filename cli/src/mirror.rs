//! `redoubt mirror`: pairs a journal with a mirror in another region, and changes their roles.
//!
//! The journals keep all progress, so each command first reads how far an earlier run has come. It reports success only after it has seen the
//! result.

pub(crate) mod add;
mod promote;
mod region;
mod rejoin;
mod switch;

use crate::args::{Journal, MirrorCommand};
use crate::connect::client;
use crate::failure::Failure;
use redoubt_env::Env;
pub(crate) use region::Region;

pub(crate) async fn run(env: &Env, command: MirrorCommand) -> Result<(), Failure> {
    let region = |journal: Journal| Region::new(env, client(env, journal));
    match command {
        MirrorCommand::Add { journal, to, timeout } => {
            let tls = to
                .to_admin
                .as_deref()
                .map(crate::certs::files_in)
                .unwrap_or_default();
            let remote_env = tls
                .towards_nodes(env)
                .map_err(|e| Failure::io("use --to-admin", &e))?;
            let mirror = Journal {
                endpoints: to.to.into(),
                cluster: None,
                ..journal.clone()
            };
            add::add(
                &region(journal),
                &Region::new(env, client(&remote_env, mirror)),
                timeout,
            )
            .await
        }
        MirrorCommand::Remove { journal } => add::remove(&region(journal)).await,
        MirrorCommand::Switch { journal, timeout } => switch::run(&region(journal), timeout).await,
        MirrorCommand::Promote {
            journal,
            accept_loss,
            timeout,
        } => promote::run(&region(journal), accept_loss, timeout).await,
        MirrorCommand::Rejoin {
            journal,
            save,
            timeout,
            scratch,
        } => rejoin::run(&region(journal), &save, scratch, timeout).await,
    }
}
