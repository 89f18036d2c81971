//! Measures one client's reads in round trips between zones, at a standby that is far from the journal's leader.

use super::cells::Cells;
use super::pair::{NO_WRITES, VALUE_BYTES};
use super::{StandbyReadsArgs, System};
use crate::load::{Load, Test, ms};
use crate::targets::goals::Goals;
use crate::targets::markdown;
use crate::targets::round_trips::zones::{HOME, Network, round_trip_ms};
use comfy_table::Table;
use redoubt_tests::{ensure, eventually};
use std::time::Duration;

/// The goal for the median read without shards, in round trips.
const ROUND_TRIPS_MAX: f64 = 2.2;
const KEYS: u64 = 1000;
const READS: Load = Load::new(Test::Get, 1, VALUE_BYTES);
/// Each client has 100 ms for a write, which is five round trips.
const WRITES: Load = Load::new(Test::Set, 50, VALUE_BYTES).at_rate(500);
/// The nodes move the leader of the first named journal to this zone's node.
const SHARD_LEADER: usize = 1;
const PLACEMENT_MAX: Duration = Duration::from_secs(60);

pub(super) async fn run(args: &StandbyReadsArgs, goals: &mut Goals) -> Result<(), String> {
    let mut table = markdown(
        "system | the replay follows | SETs/s | relay's round trip, ms | median ms | longest ms | median in round trips \
         | answered by the standby",
    );
    for system in args.selected(&[System::Cells, System::Shard]) {
        eprintln!("measuring round trips: {}", system.name());
        match Network::with_far_leader(false, crate::relay::ROUND_TRIP).await {
            Ok(network) => add_rows(args, system, &network, &mut table, goals).await?,
            Err(why) => {
                println!("Round trips are not measured: {why}.\n");
                let label = "round trips of the median read";
                goals.main.unmeasured(label, ROUND_TRIPS_MAX);
                return Ok(());
            }
        }
    }
    println!("One client's GETs at a standby in another zone than the leader:\n\n{table}\n");
    Ok(())
}

async fn add_rows(
    args: &StandbyReadsArgs,
    system: System,
    network: &Network,
    table: &mut Table,
    goals: &mut Goals,
) -> Result<(), String> {
    let all_nodes = network.addresses.join(",");
    let mut cells = Cells::start(&all_nodes, system == System::Shard, KEYS).await;
    let (pair, journal) = (cells.pair, cells.master.journal.clone());
    let round_trip_ms = round_trip_ms(cells.master.server_port).await?;
    let leader = eventually("a far leader that stays", PLACEMENT_MAX, || async {
        let zone = network.leader(&journal).await;
        let stays = zone == SHARD_LEADER || (system == System::Cells && zone != HOME);
        ensure(stays, format!("the leader is in zone {zone}")).map(|()| zone)
    })
    .await;
    let far_follower = (0..3).find(|zone| ![HOME, leader].contains(zone));
    let far_follower = far_follower.expect("there are three zones");
    // Without the flag, a replay follows a random one of its endpoints. A single endpoint makes the row repeatable.
    for (followed, endpoints, flag) in [
        ("the near follower", &network.addresses[HOME], None),
        ("the far follower", &network.addresses[far_follower], None),
        ("the leader", &all_nodes, Some("--follow-leader")),
    ] {
        let replay = &mut cells.standby.replay;
        replay.set_flag("--endpoints", endpoints);
        replay.args.extend(flag.map(str::to_owned));
        replay.restart().await;
        cells.wait_until_current().await;
        for writes in [NO_WRITES, WRITES] {
            let measured = pair
                .measure(pair.standby, [READS, writes], args.timing(2), &[])
                .await?;
            let has_stayed = network.leader(&journal).await == leader;
            ensure(has_stayed, "the leader has changed during the measurement")?;
            let [median, longest] = [0.5, 1.0].map(|quantile| ms(&measured.reads.gets, quantile));
            let round_trips = median / round_trip_ms;
            let rate = format!("{:.0}", measured.writes.per_second());
            if system == System::Cells {
                let label =
                    format!("without shards, {rate} SETs/s, the replay follows {followed}: round trips");
                goals.main.at_most(&label, round_trips, ROUND_TRIPS_MAX);
            }
            let [share, _] = measured.standby_figures();
            let mut row = vec![system.name().to_owned(), followed.to_owned(), rate];
            row.extend([round_trip_ms, median, longest, round_trips].map(|n| format!("{n:.2}")));
            row.push(share);
            table.add_row(row);
        }
    }
    Ok(())
}
