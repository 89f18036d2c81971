//! Takes BullMQ and a queue on redis-py through planned events, with their default settings. `PLANNED_EVENTS` sets the number of events.
//!
//! Each program runs one queue on each route: at either cell, through the manual's HAProxy, and through Sentinel. Its arguments are the
//! ports of the two cells, of HAProxy and of the two Sentinels. At the line `progress`, it waits until each queue has finished further
//! jobs, and prints `ok`. At `finish`, it prints its counts, and fails if a job was lost or a write ran twice.

use super::cells::{SOON, hand_over, restart, start_slow_read, steady_cells, wait_for_roles};
use crate::failover::haproxy::Haproxy;
use redoubt_tests::{ClientProgram, DevCluster, env_number};

#[derive(Clone, Copy, Debug)]
enum Event {
    Handover,
    StandbyProxyRestart,
    ServingProxyRestart,
    LeaderRestart,
    ReplayRestart,
}

const EVENTS: [Event; 5] = [
    Event::Handover,
    Event::StandbyProxyRestart,
    Event::ServingProxyRestart,
    Event::LeaderRestart,
    Event::ReplayRestart,
];

pub(crate) async fn wait_for_progress(programs: &mut [ClientProgram]) {
    for program in &mut *programs {
        program.input("progress").await;
    }
    for program in programs {
        program.wait_for_line("ok", SOON).await;
    }
}

#[tokio::test]
async fn queues_with_default_settings_lose_no_job_and_repeat_no_write() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let haproxy = Haproxy::start(&cluster).await;
    let [first, second] = ["proxy-1", "proxy-2"].map(|proxy| cluster.port(proxy));
    let ports = [first, second, haproxy.port, first + 3, second + 3].map(|port| port.to_string());
    let ports = ports.each_ref().map(String::as_str);
    let mut programs =
        ["planned/bullmq.cjs", "planned/redis_py.py"].map(|name| ClientProgram::start(name, &ports));
    wait_for_progress(&mut programs).await;

    let count = env_number("PLANNED_EVENTS").unwrap_or(2) as usize;
    for (number, event) in EVENTS.into_iter().cycle().take(count).enumerate() {
        let [serving, standby] = wait_for_roles(&cluster).await;
        println!(
            "event {} of {count}: {event:?}, while {} serves",
            number + 1,
            serving.proxy
        );
        // The number of kinds is odd, so each kind happens with and without a slow read.
        let reader = match number % 2 {
            0 => Some(start_slow_read(&cluster, &serving, "1.5").await),
            _ => None,
        };
        match event {
            Event::Handover => hand_over(&cluster).await,
            Event::StandbyProxyRestart => restart(&cluster, standby.proxy).await,
            Event::ServingProxyRestart => restart(&cluster, serving.proxy).await,
            Event::LeaderRestart => restart(&cluster, &cluster.leader().await).await,
            Event::ReplayRestart => {
                restart(&cluster, [serving.replay, standby.replay][number / 10 % 2]).await
            }
        }
        if let Some(mut reader) = reader {
            reader.expect("+OK\r\n", SOON).await;
        }
        wait_for_progress(&mut programs).await;
    }
    for program in &mut programs {
        program.input("finish").await;
    }
    for program in programs {
        program.wait_for_exit(SOON).await;
    }
    haproxy.stop().await;
    cluster.down().await;
}
