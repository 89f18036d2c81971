//! `redoubt shards adopt`: makes each master of a running Redis Cluster a shard.

use super::stock_cluster;
use crate::args::ClusterAdoption;
use crate::failure::Failure;
use crate::{adopt, output};
use futures_util::future::try_join_all;
use redoubt_client::Client;
use redoubt_dataset::Dataset;
use redoubt_env::Env;
use redoubt_proxy::adopt::Adoption;

const NEXT_STEPS: &str = "Redoubt's guarantees hold only after these steps (docs/guides/adoption.md):
  1. Start new cells for each shard.
  2. Move all clients to the proxies.
  3. Hand each shard over to a new cell: `redoubt failover --journal SHARD`.
  4. When all shards are handed over, stop the old servers with their proxies and replays.";

pub(super) async fn run(env: &Env, nodes: &Client, args: &ClusterAdoption) -> Result<(), Failure> {
    env.files()
        .list(&args.dir)
        .map_err(Failure::at("use", &args.dir))?;
    let masters = stock_cluster::masters(env, &args.server).await;
    let masters = masters.map_err(|e| e.with_message(format!("the cluster can't be adopted: {e}")))?;
    let (dataset, mut adoptions) = (Dataset::new(env, nodes, args.name.as_str()), Vec::new());
    for (number, master) in (1..).zip(&masters) {
        let journal = dataset.shard_name(number)?;
        output::line_about(
            &journal,
            &format!("{} with the slots {}", master.address, master.slots),
        );
        let adoption = Adoption {
            upstream: adopt::upstream(env, &args.server, &master.address)?,
            check: Some(adopt::load_check(env, args.scratch.clone(), &args.dir)),
            dir: args.dir.clone(),
            bytes_per_second_max: args.bytes_per_second,
        };
        let (client, file) = (
            nodes.of_journal(&journal).as_shard_writer(),
            args.server_config.as_deref(),
        );
        let lines = adopt::configuration::check(env, &client, &adoption.upstream, file).await?;
        adoptions.push((client, adoption, lines));
    }
    let mut lacks_memory = false;
    for (client, adoption, _) in &adoptions {
        lacks_memory |= adopt::memory::warn(env, client, &adoption.upstream).await;
    }
    if args.dry_run {
        return Ok(());
    }
    if lacks_memory {
        adopt::memory::ask_for_consent(env, args.yes).await?;
    }
    let layout = Vec::from_iter(masters.into_iter().map(|master| master.slots));
    dataset.create_loading(&layout).await?;
    output::note(
        "  start a replay and a proxy for each master, with --journal SHARD (the proxy also needs --shard-bus); \
         start no new cell yet",
    );
    let adopting = adoptions.into_iter().map(|(client, adoption, lines)| async move {
        let adopted = adopt::until_served(env, &client, &adoption, lines, adopt::Scope::Cluster).await;
        adopted.map_err(|e| e.with_message(format!("{}: {e}", client.journal())))
    });
    try_join_all(adopting).await?;
    let change = match stock_cluster::masters(env, &args.server).await {
        Ok(masters) if masters.iter().map(|master| &master.slots).eq(&layout) => None,
        Ok(_) => Some("slots have moved".to_owned()),
        Err(e) => Some(e.to_string()),
    };
    output::note(NEXT_STEPS);
    if let Some(change) = change {
        return Err(Failure::failed(format!(
            "the proxies are serving, but the Redis Cluster changed during the adoption: {change}. \
             Follow the advice of `redoubt health` first"
        )));
    }
    Ok(())
}
