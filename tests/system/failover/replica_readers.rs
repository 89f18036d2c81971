//! Redisson and Lettuce read from replicas through ten handovers. No read fails, except by a race inside Lettuce that needs no server.
//!
//! `tests/clients/java/Readers.java` gets the Sentinels' addresses. It writes its data, prints `written`, and waits for a line. From then on
//! it reads without an end. It answers each line `check` once each library has repeated all its reads: it prints every error so far, and
//! then `checked`. Any other line ends the program.

use crate::support::read_ports::{Mode, ReadPorts};
use redoubt_tests::{ClientProgram, Options, connect, query};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(60);
const HANDOVERS: usize = 10;
/// After a handover, Sentinel lists the master's port for reads for 15 s. Lettuce closes its connection to that port 5 s later.
const LETTUCE_CLOSES_WITHIN: Duration = Duration::from_secs(25);
/// A command that only Redisson sends, and one that only Lettuce sends.
const MARKERS: [&str; 2] = ["zscore", "getrange"];

/// Returns how often the standby's server has run each of the [`MARKERS`]. Only the port for reads passes reads to that server.
async fn reads_at_standby(cells: &ReadPorts) -> [u64; 2] {
    let info: String = query(&mut connect(cells.standby.server).await, ("INFO", "commandstats")).await;
    MARKERS.map(|name| {
        let calls = info.split_once(&format!("cmdstat_{name}:calls="));
        calls.map_or(0, |(_, rest)| rest.split(',').next().unwrap().parse().unwrap())
    })
}

/// Waits until both libraries read at the standby. Returns the errors so far.
async fn read_at_standby(cells: &ReadPorts, readers: &mut ClientProgram) -> Vec<String> {
    let start = Instant::now();
    loop {
        let before = reads_at_standby(cells).await;
        readers.input("check").await;
        let errors = readers.wait_for_line("checked", SOON).await;
        let after = reads_at_standby(cells).await;
        if after[0] > before[0] && after[1] > before[1] {
            return errors;
        }
        assert!(
            start.elapsed() < SOON,
            "the standby's calls of {MARKERS:?} went from {before:?} to {after:?}"
        );
    }
}

async fn read_through_handovers(mode: Mode) {
    let mut cells = ReadPorts::start(mode, Options::default()).await;
    let sentinels = [cells.serving, cells.standby].map(|cell| format!("redis://127.0.0.1:{}", cell.sentinel));
    // The optimizing compiler would take a core away from the cells.
    let env = [(
        "JAVA_TOOL_OPTIONS".to_owned(),
        "-XX:TieredStopAtLevel=1".to_owned(),
    )];
    let mut readers =
        ClientProgram::start_with_env("java/Readers.java", &[&sentinels[0], &sentinels[1]], &env);
    readers.wait_for_line("written", SOON).await;
    cells.wait_for_standby().await;
    readers.input("read").await;
    read_at_standby(&cells, &mut readers).await;
    for handover in 1..=HANDOVERS {
        cells.hand_over().await;
        let errors = read_at_standby(&cells, &mut readers).await;
        assert!(errors.is_empty(), "after {handover} handovers: {errors:#?}");
    }
    let handed_over_at = Instant::now();
    while handed_over_at.elapsed() < LETTUCE_CLOSES_WITHIN {
        let errors = read_at_standby(&cells, &mut readers).await;
        assert!(errors.is_empty(), "after the last handover: {errors:#?}");
    }
    readers.input("stop").await;
    readers.wait_for_exit(SOON).await;
}

#[tokio::test]
#[ignore = "needs a JDK and Maven: `make replica-readers` runs it"]
async fn current_reads_continue_through_handovers() {
    read_through_handovers(Mode::Current).await;
}

#[tokio::test]
#[ignore = "needs a JDK and Maven: `make replica-readers` runs it"]
async fn reads_that_may_be_old_continue_through_handovers() {
    read_through_handovers(Mode::MayBeOld).await;
}
