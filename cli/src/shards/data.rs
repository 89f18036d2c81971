//! The subcommands of `redoubt shards` that read or write a whole dataset's keys.

mod adopt;
mod restore;
mod stock_cluster;

use crate::args::{DataCommand, Journal};
use crate::connect::default_client;
use crate::failure::Failure;
use redoubt_env::Env;

pub(super) async fn run(env: &Env, command: DataCommand) -> Result<(), Failure> {
    let run = async {
        match command {
            DataCommand::Export {
                source,
                path,
                endpoints,
                cluster,
            } => {
                let nodes = Journal::default_at(endpoints.into(), cluster);
                restore::export(
                    env,
                    &crate::connect::current_client(env, nodes).await,
                    &source,
                    &path,
                )
                .await
            }
            DataCommand::Restore {
                source,
                target,
                nodes,
            } => restore::into_new_dataset(env, &default_client(env, nodes).await?, &source, &target).await,
            DataCommand::Adopt { adoption, nodes } => {
                adopt::run(env, &default_client(env, nodes).await?, &adoption).await
            }
        }
    };
    tokio::select! {
        biased;
        // Dropping the other future removes a restore's temporary files.
        _ = tokio::signal::ctrl_c() => Err(Failure::killed("interrupted; the result may be incomplete: run the same command again")),
        result = Box::pin(run) => result,
    }
}
