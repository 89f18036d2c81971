//! Counts the instructions of an append, by role.

use super::systems::{FOLLOWER, LEADER};
use super::{Kind, Part, System, TargetsArgs, markdown};
use crate::callgrind::Callgrind;
use crate::load::{ClientSet, Load, Timing};
use crate::nodes::{count_appends, no_compactions_variable, tail};
use futures_util::future::try_join_all;
use redoubt_tests::binary;
use std::path::Path;
use std::time::{Duration, Instant};

const ROLES: [&str; 3] = [LEADER, FOLLOWER, "proxy"];
/// callgrind translates the code of an append in a first pass, which does not count.
const TRANSLATION: Timing = Timing::without_warm_up(Duration::from_secs(2));
const COUNTED: Timing = Timing::without_warm_up(Duration::from_secs(4));

pub(super) async fn run(args: &TargetsArgs) -> Result<(), String> {
    let own = binary("redoubt").with_file_name("");
    let others = args.other_build.iter().map(|(name, dir)| (&**name, *dir));
    let mut table = markdown("build | appends | leader | followers | proxy");
    for (name, programs) in others.chain([("Redoubt", &*own)]) {
        let callgrind = match Callgrind::prepare(programs).await {
            Ok(callgrind) => callgrind,
            Err(why) => {
                println!("Instructions are not counted: {why}.\n");
                return Ok(());
            }
        };
        for load in args.loads(Part::Instructions) {
            let (appends, counts) = count(&callgrind, load).await?;
            let cells = counts.map(|count| format!("{:.0}", count / appends / 1e3));
            table.add_row([name.to_owned(), appends.to_string()].into_iter().chain(cells));
        }
    }
    println!("Thousands of instructions for each append of one client, without the kernel's:\n\n{table}\n");
    Ok(())
}

/// Returns the number of appends, and their instructions for each of [`ROLES`].
async fn count(callgrind: &Callgrind, load: Load) -> Result<(f64, [f64; 3]), String> {
    // A `Kind` holds this path, and is `Copy`.
    let programs: &'static Path = Box::leak(callgrind.programs().into_boxed_path());
    let mut system = System::start_in(Kind::OtherBuild(programs), vec![no_compactions_variable()]).await;
    let (target, journal) = (
        system.target_without_keys(load.bytes),
        system.journal().expect("a cluster"),
    );
    let write = async |timing| {
        let clients = ClientSet::connect(target, load.clients).await;
        let run = clients.run(load, target, timing, &[]).await;
        run.first_wrong.map_or(Ok(()), Err)
    };
    let processes = processes_with_roles(&mut system).await;
    try_join_all(processes.iter().map(|(_, pid)| callgrind.begin(*pid))).await?;
    write(TRANSLATION).await?;
    // The translation can stall the leader for so long that another node is elected.
    let processes = processes_with_roles(&mut system).await;
    let take_counts = async || {
        let counts = try_join_all(processes.iter().map(|(_, pid)| callgrind.take_count(*pid))).await?;
        let of = |role| {
            let counted = processes.iter().zip(&counts);
            let own = counted.filter(|((name, _), _)| name.starts_with(role));
            own.map(|(_, count)| *count as f64).sum::<f64>()
        };
        Ok::<_, String>((ROLES.map(of), Instant::now()))
    };
    let (from, (_, began)) = (tail(&journal).await?, take_counts().await?);
    write(COUNTED).await?;
    let (busy, paused) = take_counts().await?;
    // Appends are slow under callgrind, so heartbeats and other periodic work would weigh too much. A pause shows their share.
    tokio::time::sleep(COUNTED.measured).await;
    let (idle, ended) = take_counts().await?;
    let scale = (paused - began).div_duration_f64(ended - paused);
    let (_, appends) = count_appends(&journal, from).await?;
    system.stop().await;
    Ok((
        appends,
        std::array::from_fn(|role| busy[role] - scale * idle[role]),
    ))
}

/// Returns the name and id of each process that has one of [`ROLES`] now.
async fn processes_with_roles(system: &mut System) -> Vec<(String, u32)> {
    system.name_nodes_by_role().await;
    let mut processes = system.processes();
    processes.retain(|(name, _)| ROLES.iter().any(|role| name.starts_with(role)));
    processes
}
