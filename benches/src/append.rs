//! Compares the journal's appends with a "bare" system, which only appends each entry to the files of a quorum. Each system runs as three
//! processes.
//!
//! The driver sends identical entries to both systems, and keeps the same number of entries in flight for each. The systems take turns, so
//! that a temporary slowdown of the machine affects both. The table shows the median round.

pub(crate) mod bare;

use crate::cpu;
use crate::nodes::{AppendStats, Nodes, Target, Writer, drive, entry};
use crate::targets::{markdown, median};
use redoubt_tests::{Program, free_base};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The default number of rounds. The table shows the median.
const ROUNDS: usize = 3;
/// How long one system is under load at a time.
const RUN: Duration = Duration::from_secs(2);
/// The pause between two runs.
const SETTLE: Duration = Duration::from_millis(300);
pub(crate) const PAYLOADS: [usize; 4] = [128, 4 << 10, 64 << 10, 1 << 20];
pub(crate) const DEPTHS: [usize; 3] = [1, 16, 256];

/// The processes of the bare quorum append, and a connection to their leader.
pub(crate) struct Bare {
    stream: TcpStream,
    acknowledged: u64,
    nodes: [Program; 3],
    _dir: tempfile::TempDir,
}

impl Bare {
    /// Starts the three nodes. Their port numbers are at fixed distances above the port number `base`.
    pub(crate) async fn start(base: u16) -> Bare {
        let program = std::env::current_exe().expect("this program's path");
        let dir = tempfile::tempdir().expect("a directory");
        let ports = [base + 201, base + 211, base + 212];
        let start = |i: usize| {
            let file = dir.path().join(i.to_string());
            let port = ports[i].to_string();
            let followers = [ports[1].to_string(), ports[2].to_string()];
            let mut args = vec!["bare-node", &port, file.to_str().expect("a path")];
            if i == 0 {
                args.extend(followers.iter().map(String::as_str));
            }
            Program::start(program.to_str().expect("a path"), &args, &dir.path().join("log"))
        };
        let nodes = [start(0), start(1), start(2)];
        let stream = loop {
            match TcpStream::connect(("127.0.0.1", ports[0])).await {
                Ok(stream) => break stream,
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        };
        stream.set_nodelay(true).expect("a socket option");
        Bare {
            stream,
            acknowledged: 0,
            nodes,
            _dir: dir,
        }
    }

    fn processes(&self) -> Vec<(String, u32)> {
        let names = ["leader", "follower-1", "follower-2"].map(str::to_owned);
        std::iter::zip(names, self.nodes.iter().map(Program::pid)).collect()
    }
}

impl Target for Bare {
    async fn send(&mut self, payload: &bytes::Bytes) {
        let len = (payload.len() as u32).to_le_bytes();
        for part in [&len[..], payload] {
            self.stream.write_all(part).await.expect("the bare leader reads");
        }
    }

    async fn acknowledged(&mut self) -> u64 {
        let answered = self.stream.read_u64_le().await.expect("the bare leader answers");
        let more = answered - self.acknowledged;
        self.acknowledged = answered;
        more
    }
}

/// One run of one system, and the CPU time of its processes in µs per entry.
struct Row {
    result: AppendStats,
    cpu: cpu::Times,
}

async fn measure(target: &mut impl Target, bytes: usize, depth: usize, processes: &[(String, u32)]) -> Row {
    tokio::time::sleep(SETTLE).await;
    let before = cpu::times(processes);
    let result = drive(target, &entry(bytes), depth, |_, passed| passed >= RUN).await;
    let cpu = cpu::per_operation(&before, &cpu::times(processes), result.entries);
    Row { result, cpu }
}

fn per_second(row: &Row) -> f64 {
    row.result.entries as f64 / row.result.seconds
}

/// Returns the name and process id of each node.
fn processes(nodes: &Nodes, writer: &Writer) -> Vec<(String, u32)> {
    let name = |port: String| match port == writer.leader {
        true => "leader".to_owned(),
        false => port,
    };
    let processes = nodes.processes().into_iter();
    processes.map(|(port, pid)| (name(port), pid)).collect()
}

/// Runs the benchmark and prints the table.
pub(crate) async fn run(rounds: Option<usize>, payloads: &[usize], depths: &[usize]) {
    let rounds = rounds.unwrap_or(ROUNDS);
    let base = free_base();
    let mut bare = Bare::start(base).await;
    let bare_processes = bare.processes();

    let mut table = markdown(
        "payload | depth | system | entries/s | MB/s | × bare | p50 ms | × bare | p99 ms | CPU µs per entry",
    );
    for &bytes in payloads {
        for &depth in depths {
            // Each row gets new nodes. Otherwise their data would fill the disk before the last row.
            let nodes = Nodes::start(3, base).await;
            let mut writer = nodes.writer().await;
            let redoubt_processes = processes(&nodes, &writer);
            let (mut bare_rows, mut redoubt_rows) = (Vec::new(), Vec::new());
            for round in 1..=rounds {
                bare_rows.push(measure(&mut bare, bytes, depth, &bare_processes).await);
                redoubt_rows.push(measure(&mut writer, bytes, depth, &redoubt_processes).await);
                let [bare, redoubt] = [&bare_rows, &redoubt_rows].map(|rows| per_second(&rows[round - 1]));
                eprintln!(
                    "{bytes} bytes, depth {depth}, round {round} of {rounds}: bare {bare:.0}/s, redoubt {redoubt:.0}/s"
                );
            }
            let [bare_row, redoubt_row] = [bare_rows, redoubt_rows].map(|rows| median(rows, per_second));
            let base = (per_second(&bare_row), bare_row.result.p50_ms);
            for (system, row) in [("bare", &bare_row), ("redoubt", &redoubt_row)] {
                let cpu = Vec::from_iter(row.cpu.iter().map(|(name, us)| format!("{name} {us:.0}")));
                table.add_row([
                    bytes.to_string(),
                    depth.to_string(),
                    system.to_owned(),
                    format!("{:.0}", per_second(row)),
                    format!("{:.1}", per_second(row) * bytes as f64 / 1e6),
                    format!("{:.2}", per_second(row) / base.0),
                    format!("{:.2}", row.result.p50_ms),
                    format!("{:.2}", row.result.p50_ms / base.1),
                    format!("{:.2}", row.result.p99_ms),
                    cpu.join(", "),
                ]);
            }
        }
    }
    println!("{table}");
}
