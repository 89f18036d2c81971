//! `redoubt mirror`: pairs a journal with a mirror in another region, and changes their roles.
//!
//! The journals keep all progress, so each command first reads how far an earlier run has come. It reports success only after it has seen the
//! result.

pub(crate) mod add;
mod dataset;
mod lost_settings;
mod promote;
mod region;
mod rejoin;
mod switch;

use crate::args::{Journal, MirrorCommand, MirrorNodes};
use crate::connect::{client, current_client};
use crate::failure::Failure;
use dataset::Shards;
use redoubt_env::Env;
use redoubt_types::JournalName;
pub(crate) use region::Region;

pub(crate) async fn run(
    env: &Env,
    command: MirrorCommand,
    dataset: Option<JournalName>,
) -> Result<(), Failure> {
    let journal = command.journal().clone();
    let region = Region::new(env, current_client(env, journal.clone()).await);
    let mirror = |to: MirrorNodes| {
        let tls = to
            .to_admin
            .as_deref()
            .map(crate::certs::files_in)
            .unwrap_or_default();
        let remote_env = tls
            .towards_nodes(env)
            .map_err(|e| Failure::io("use --to-admin", &e))?;
        let nodes = Journal {
            endpoints: to.to.into(),
            cluster: None,
            ..journal
        };
        Ok::<_, Failure>(Region::new(env, client(&remote_env, nodes)))
    };
    let Some(name) = dataset else {
        return match command {
            MirrorCommand::Add { to, timeout, .. } => add::add(&region, &mirror(to)?, timeout).await,
            MirrorCommand::Remove { keep_both, .. } => add::remove(&region, keep_both).await,
            MirrorCommand::Switch {
                timeout,
                accept_newer_server,
                ..
            } => {
                dataset::refuse_split(&region).await?;
                switch::run(&region, switch::action(accept_newer_server), timeout).await
            }
            MirrorCommand::Promote { loss, timeout, .. } => promote::run(&region, loss, timeout).await,
            MirrorCommand::Rejoin {
                save,
                timeout,
                scratch,
                give_up,
                ..
            } => {
                if give_up {
                    dataset::refuse_single_shard(&region).await?;
                }
                rejoin::run(&region, &save, give_up, scratch, timeout).await
            }
        };
    };
    let shards = Shards::find(&region, &name).await?;
    match command {
        MirrorCommand::Add { to, timeout, .. } => shards.add(&region, &mirror(to)?, timeout).await,
        MirrorCommand::Remove { keep_both, .. } => {
            shards
                .each(async |shard| add::remove(shard, keep_both).await)
                .await
        }
        MirrorCommand::Switch {
            timeout,
            accept_newer_server,
            ..
        } => shards.switch(switch::action(accept_newer_server), timeout).await,
        MirrorCommand::Promote { loss, timeout, .. } => shards.promote(loss, timeout).await,
        MirrorCommand::Rejoin {
            save,
            timeout,
            scratch,
            give_up,
            ..
        } => shards.rejoin(&save, give_up, &scratch, timeout).await,
    }
}
