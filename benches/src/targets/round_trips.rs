//! Measures a SET's latency in round trips between zones, with the journal's leader near the cell and far from it.

pub(crate) mod zones;

use super::goals::Goals;
use super::{Part, TargetsArgs, markdown};
use crate::load::{ClientSet, Timing, ms};
use crate::relay::ROUND_TRIP;
use std::time::{Duration, Instant};
use zones::Zones;

/// The goals for the median SET, in round trips.
const NEAR_MAX: f64 = 1.3;
const FAR_MAX: f64 = 2.4;
/// How long the product may take to move the leader to the cell's zone.
const PLACEMENT_MAX: Duration = Duration::from_secs(45);
/// The proxy needs a few commits to learn how long they take.
const WARM_UP: Duration = Duration::from_secs(1);

pub(super) async fn run(args: &TargetsArgs, goals: &mut Goals) -> Result<(), String> {
    let mut table =
        markdown("leader | load | relay's round trip, ms | median ms | p99 ms | median in round trips");
    // The product moves the leader only if it knows the zones.
    for (place, is_near, goal) in [("near", true, NEAR_MAX), ("far", false, FAR_MAX)] {
        eprintln!("measuring round trips with the leader {place}");
        let cluster = match start(is_near).await {
            Ok(cluster) => cluster,
            Err(why) => {
                println!("Round trips with the leader {place} are not measured: {why}.\n");
                goals
                    .main
                    .unmeasured(&format!("leader {place}: round trips of the median SET"), goal);
                continue;
            }
        };
        let (target, round_trip_ms) = (cluster.target(), cluster.round_trip_ms().await?);
        // The delay decides the latency, so one long round is steady enough.
        let timing = Timing {
            warm_up: WARM_UP,
            measured: args.seconds * 5,
        };
        for load in args.loads(Part::RoundTrips) {
            let run = ClientSet::connect(target, load.clients)
                .await
                .run(load, target, timing, &[])
                .await;
            run.first_wrong.map_or(Ok(()), Err)?;
            let name = match load.rate {
                Some(rate) => format!("random arrivals, {rate}/s"),
                None => format!("{} clients", load.clients),
            };
            let label = format!("leader {place}, {name}: round trips of the median SET");
            if run.sets.is_empty() || cluster.is_leader_near().await != is_near {
                println!("With {name}, the leader did not stay {place}, or no SET was answered.\n");
                goals.main.unmeasured(&label, goal);
                continue;
            }
            let (median, p99) = (ms(&run.sets, 0.5), ms(&run.sets, 0.99));
            let figures = [round_trip_ms, median, p99, median / round_trip_ms].map(|n| format!("{n:.2}"));
            table.add_row([place.to_owned(), name].into_iter().chain(figures));
            goals.main.at_most(&label, median / round_trip_ms, goal);
        }
    }
    println!("SETs across three zones:\n\n{table}\n");
    Ok(())
}

/// Starts a cluster with a far leader. With `is_near`, waits until the product has moved the leader.
async fn start(is_near: bool) -> Result<Zones, String> {
    let (cluster, began) = (Zones::start(is_near, ROUND_TRIP).await?, Instant::now());
    while is_near && !cluster.is_leader_near().await {
        if began.elapsed() > PLACEMENT_MAX {
            return Err(format!(
                "the leader has not moved to the cell's zone within {PLACEMENT_MAX:?}"
            ));
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    if is_near {
        println!(
            "The leader was in the cell's zone {:.1?} after the cell began to serve.\n",
            began.elapsed()
        );
    }
    Ok(cluster)
}
