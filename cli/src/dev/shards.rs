//! The sharded dataset of `dev up --shards`.

use super::health::HealthChecker;
use super::layout::{ComponentSpec, DATASET, Shape, shard_proxies};
use super::paths::Paths;
use crate::args::Up;
use crate::failure::Failure;
use crate::output;
use redoubt_dataset::{Dataset, plan};
use redoubt_env::Env;
use redoubt_env::files::if_found;
use redoubt_types::Quota;
use std::time::Duration;

impl Shape {
    /// Returns the shape to run, or `None` for a cluster without shards. `stored` is `None` for a new directory.
    ///
    /// Cells are numbered across all shards. So another number of cells would give a server's files to another shard.
    pub(super) fn decide(
        stored: Option<Option<Shape>>,
        options: &Up,
        dir: &str,
    ) -> Result<Option<Shape>, String> {
        let before = stored.flatten();
        let Some(shards) = options.shards.or(before.map(|shape| shape.shards)) else {
            return Ok(None);
        };
        let cells = options.cells.or(before.map(|shape| shape.cells)).unwrap_or(1);
        let made = match stored {
            _ if options.masters != 1 => return Err("--masters can't be used with shards".to_owned()),
            Some(None) => "without --shards".to_owned(),
            Some(Some(shape)) if shape.cells != cells => format!("with --cells {}", shape.cells),
            _ => return Ok(Some(Shape { shards, cells })),
        };
        Err(format!(
            "the cluster in {dir} was made {made}, which can't be changed: keep that setting, or choose another --dir"
        ))
    }
}

/// Creates the dataset, or adds the missing shards. No server may run yet.
pub(super) async fn create(
    env: &Env,
    checker: &HealthChecker,
    paths: &Paths,
    patience: Duration,
) -> Result<(), Failure> {
    let dataset = Dataset::new(env, &checker.client, DATASET).with_patience(patience);
    let journals = checker.named_journals();
    let (map, count) = (dataset.map().await?, journals.len() as u32);
    let mut owners = map
        .shards
        .iter()
        .filter(|shard| !shard.record.slots.is_empty() || shard.record.is_moving());
    if let Some(shard) = owners.rfind(|shard| !journals.contains(&shard.journal)) {
        return Err(Failure::failed(format!(
            "shard {0} owns slots, but --shards is too low to start its cells: raise --shards. To remove the shard after that, \
             run `redoubt shards remove {0}`",
            shard.journal
        )));
    }
    for server in checker.parts.iter().filter(|part| part.kind.is_server()) {
        let record = map.record(&server.journal);
        if record.is_none_or(|record| record.master.is_none()) {
            set_files_aside(env, paths, server)?;
        }
    }
    if !map.unowned().is_empty() && map.shards.iter().all(|shard| shard.record.master.is_none()) {
        dataset.create(&plan::even_split(count), Quota::default()).await?;
        return Ok(());
    }
    for number in 1..=count {
        if map.record(&dataset.shard_name(number)?).is_none() {
            let added = dataset.add(number).await?;
            output::note(&format!(
                "  {added} is new and has no slots yet: run `redoubt shards rebalance {DATASET}`"
            ));
        }
    }
    Ok(())
}

/// Makes a server start empty. It may have served a removed shard of the same name, and its proxy would refuse that history.
fn set_files_aside(env: &Env, paths: &Paths, server: &ComponentSpec) -> Result<(), Failure> {
    for name in ["dump.rdb", "nodes.conf"] {
        let file = paths.component(&server.name).join(name);
        let renamed = env.files().rename(&file, &file.with_extension("old"));
        if_found(renamed).map_err(Failure::at("rename", &file))?;
    }
    Ok(())
}

/// Returns the commands to try, if the cluster has shards.
pub(super) fn hints(parts: &[ComponentSpec], program: &str, nodes: &str) -> Option<Vec<String>> {
    let first = shard_proxies(parts).next()?;
    let last = &shard_proxies(parts).last()?.journal;
    let mut lines = vec![
        format!(
            "  redis-cli -c -p {} set greeting hello        # or any other proxy",
            first.port
        ),
        format!("  export REDOUBT_ENDPOINTS={nodes}"),
        format!("  {program} shards list"),
        format!("  {program} shards move {DATASET} --slots 0-999 --to {last}"),
        format!("  {program} shards rebalance {DATASET}        # also after a restart with more --shards"),
        format!("  {program} status --journal {last}"),
    ];
    let is_standby =
        |p: &ComponentSpec| p.journal == first.journal && p.cell != first.cell && !p.is_read_replica;
    if shard_proxies(parts).any(is_standby) {
        lines.push(format!("  {program} failover --journal {last}"));
    }
    Some(lines)
}
