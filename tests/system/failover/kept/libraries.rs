//! Takes libraries with their default settings through handovers, behind two fronts. Twenty handovers take about a minute.
//!
//! Each program gets the fronts' ports. At the line `progress`, it waits for further messages, and prints `ok`. At `finish`, it prints
//! its counts, and fails if a message was lost or doubled.

use super::{Front, SOON, call, hand_over, keeping_cells, wait_for_roles};
use crate::failover::planned::queues::wait_for_progress;
use redoubt_tests::{ClientProgram, DevCluster, Scrape, env_number};
use std::time::{Duration, Instant};

/// Returns the longest time that a write at `front` waits during a handover.
async fn delay_of_a_handover(cluster: &DevCluster, front: &Front) -> Duration {
    wait_for_roles(cluster).await;
    let (mut client, mut longest, is_over) =
        (front.client().await, Duration::ZERO, std::cell::Cell::new(false));
    let write = async {
        while !is_over.get() {
            let began = Instant::now();
            call(&mut client, "SET k v", "+OK\r\n").await;
            longest = longest.max(began.elapsed());
        }
    };
    tokio::join!(write, async {
        hand_over(cluster).await;
        is_over.set(true);
    });
    longest
}

#[tokio::test]
async fn subscribing_libraries_miss_nothing_in_twenty_handovers() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    let endpoints = cluster.endpoints().join(",");
    let fronts = [
        Front::start(&endpoints, "").await,
        Front::start(&endpoints, "").await,
    ];
    let ports = fronts.each_ref().map(|front| front.port.to_string());
    let count = env_number("PLANNED_EVENTS").unwrap_or(20);
    for names in [&[][..], &["front/subscribers.py", "front/subscribers.cjs"]] {
        let mut programs = Vec::from_iter(
            names
                .iter()
                .map(|name| ClientProgram::start(name, &[&ports[0], &ports[1]])),
        );
        let mut delays = Vec::new();
        for _ in 0..count {
            wait_for_progress(&mut programs).await;
            delays.push(delay_of_a_handover(&cluster, &fronts[0]).await);
        }
        delays.sort();
        println!("delays with {names:?}: {delays:.0?}");
        wait_for_progress(&mut programs).await;
        for mut program in programs {
            program.input("finish").await;
            program.wait_for_exit(SOON).await;
        }
    }
    for front in fronts {
        let metrics = Scrape::fetch(&format!("127.0.0.1:{}", front.metrics))
            .await
            .unwrap();
        assert_eq!(
            metrics.sum_of("redoubt_front_interrupted_clients_total", "closed"),
            0.0
        );
    }
    cluster.down().await;
}
