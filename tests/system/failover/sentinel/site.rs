//! Two cells on two loopback addresses. They use the same ports, as cells on two hosts do.

use redoubt_tests::{Authority, NodeSet, Program, REDIS_SERVER, ensure, eventually, free_port};
use std::path::Path;
use std::process::Stdio;
use tokio::process::{Child, Command};

use super::TIMEOUT;

/// The addresses of the two cells. No `Step` kills the first cell's Sentinel.
pub(super) const HOSTS: [&str; 2] = ["127.0.0.2", "127.0.0.3"];

/// Starts a stock server or Sentinel in `dir`. Dropping the returned handle kills the process.
pub(super) fn redis_server(dir: &Path, args: &str) -> Child {
    let mut command = Command::new(REDIS_SERVER);
    command
        .args(args.split(' '))
        .current_dir(dir)
        .stdout(Stdio::null());
    command.kill_on_drop(true).spawn().unwrap()
}

/// One port of each kind.
#[derive(Clone, Copy)]
pub(super) struct Ports {
    pub(super) clients: u16,
    pub(super) stale_reads: u16,
    pub(super) sentinel: u16,
}

impl Ports {
    fn free() -> Ports {
        Ports {
            clients: free_port(),
            stale_reads: free_port(),
            sentinel: free_port(),
        }
    }
}

/// The events that the tests go through, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The second cell joins the first, which serves.
    Start,
    /// The first cell hands over to the second cell.
    Handover,
    /// The second cell dies with its Sentinel, and the first takes over.
    KilledCell,
    ReturningCell,
    /// Both servers die, and both Sentinels survive.
    AllServersDead,
    /// Only the first cell's server returns.
    ReturningMaster,
}

pub(super) const STEPS: [Step; 6] = [
    Step::Start,
    Step::Handover,
    Step::KilledCell,
    Step::ReturningCell,
    Step::AllServersDead,
    Step::ReturningMaster,
];

pub(super) struct Site {
    pub(super) plain: Ports,
    pub(super) tls: Ports,
    pub(super) authority: Authority,
    /// More flags for the proxies.
    flags: String,
    /// The ports of each cell's server and replay.
    backend_ports: [(u16, u16); 2],
    servers: [Option<Child>; 2],
    programs: [Vec<Program>; 2],
    // This field must be dropped last, because it owns the directory with the log files. When a test fails, each `Program` prints its log
    // from there.
    pub(super) nodes: NodeSet,
}

impl Site {
    /// Starts the journal and the first cell. The function `flags` returns extra flags for the proxies.
    pub(super) async fn start(flags: impl FnOnce(&Authority) -> String) -> Site {
        let nodes = NodeSet::start("--editlog-bytes 4MiB --reserve-bytes 8MiB").await;
        let authority = Authority::new(nodes.dir(), "clients");
        let (cert, key) = authority.sign("proxy");
        let mut site = Site {
            plain: Ports::free(),
            tls: Ports::free(),
            flags: format!("--tls-cert={cert} --tls-key={key} {}", flags(&authority)),
            authority,
            backend_ports: [(); 2].map(|()| (free_port(), free_port())),
            servers: [None, None],
            programs: Default::default(),
            nodes,
        };
        site.start_cell(0);
        let journal = site.nodes.client("default");
        eventually("a cell that serves", TIMEOUT, || async {
            let described = journal.describe(TIMEOUT).await.map_err(|e| e.to_string())?;
            ensure(described.writer.serves(), "none does".to_owned())
        })
        .await;
        site
    }

    fn start_server(&mut self, cell: usize) {
        let (server, replay) = self.backend_ports[cell];
        let args = format!(
            "--port {server} --bind 127.0.0.1 --dbfilename {cell}.rdb --replicaof 127.0.0.1 {replay}"
        );
        self.servers[cell] = Some(redis_server(self.nodes.dir(), &args));
    }

    fn start_cell(&mut self, cell: usize) {
        let (host, (server, replay), plain, tls) =
            (HOSTS[cell], self.backend_ports[cell], self.plain, self.tls);
        let proxy = format!(
            "--upstream=127.0.0.1:{server} --replay=127.0.0.1:{replay} --listen={host}:{} --tls-listen={host}:{} \
             --sentinel={host}:{} --sentinel-tls-listen={host}:{} --stale-reads={host}:{} --stale-reads-tls-listen={host}:{} {}",
            plain.clients,
            tls.clients,
            plain.sentinel,
            tls.sentinel,
            plain.stale_reads,
            tls.stale_reads,
            self.flags
        );
        let replay = format!("--listen=127.0.0.1:{replay} --compact=off");
        for (program, flags) in [("redoubt-replay", replay), ("redoubt-proxy", proxy)] {
            let flags = format!(
                "--name=cell-{cell} --endpoints={} {flags}",
                self.nodes.endpoints()
            );
            let flags: Vec<_> = flags.split_whitespace().collect();
            let log = self.nodes.dir().join(format!("{program}-{cell}.log"));
            self.programs[cell].push(Program::start(program, &flags, &log));
        }
        self.start_server(cell);
    }

    async fn kill_server(&mut self, cell: usize) {
        self.servers[cell].take().unwrap().kill().await.unwrap();
    }

    /// Causes an event. The caller waits for its effects.
    pub(super) async fn step(&mut self, step: Step) {
        match step {
            Step::Start | Step::ReturningCell => self.start_cell(1),
            Step::Handover => {
                let journal = self.nodes.client("default");
                eventually("a handover", TIMEOUT, || {
                    journal.hand_over(Some("cell-1"), TIMEOUT)
                })
                .await;
            }
            Step::KilledCell => {
                while let Some(program) = self.programs[1].pop() {
                    program.kill().await;
                }
                self.kill_server(1).await;
            }
            Step::AllServersDead => {
                self.kill_server(1).await;
                self.kill_server(0).await;
            }
            Step::ReturningMaster => self.start_server(0),
        }
    }
}
