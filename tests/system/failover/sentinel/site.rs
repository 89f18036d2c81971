//! Two cells on two loopback addresses. They use the same ports, as cells on two hosts do.

use redoubt_tests::{Authority, CellPlan, CellProcesses, Launcher, NodeSet, ensure, eventually, free_port};

use super::TIMEOUT;

/// The addresses of the two cells. No `Step` kills the first cell's Sentinel.
pub(super) const HOSTS: [&str; 2] = ["127.0.0.2", "127.0.0.3"];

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
    cells: [CellProcesses; 2],
    // This field must be dropped last, because it owns the directory with the log files. When a test fails, each process prints its log
    // from there.
    pub(super) nodes: NodeSet,
}

impl Site {
    /// Starts the journal and the first cell. The function `flags` returns extra flags for the proxies.
    pub(super) async fn start(flags: impl FnOnce(&Authority) -> String) -> Site {
        let nodes = NodeSet::start("--editlog-bytes 4MiB --reserve-bytes 8MiB").await;
        let authority = Authority::new(nodes.dir(), "clients");
        let (cert, key) = authority.sign("proxy");
        let (plain, tls, flags) = (Ports::free(), Ports::free(), flags(&authority));
        let prepare = |number: usize| {
            let (name, host) = (format!("cell-{number}"), HOSTS[number]);
            let plan = CellPlan::at(
                &name,
                &nodes.endpoints(),
                [plain.clients, free_port(), free_port()],
            );
            let mut cell = Launcher::new(nodes.dir().join(name)).ip(host).cell(plan);
            cell.replay.add_flags("--compact=off");
            cell.proxy.add_flags(&format!(
                "--tls-listen={host}:{} --sentinel={host}:{} --sentinel-tls-listen={host}:{} --stale-reads={host}:{} \
                 --stale-reads-tls-listen={host}:{} --tls-cert={cert} --tls-key={key} {flags}",
                tls.clients, plain.sentinel, tls.sentinel, plain.stale_reads, tls.stale_reads
            ));
            cell
        };
        let mut site = Site {
            plain,
            tls,
            authority,
            cells: [0, 1].map(prepare),
            nodes,
        };
        site.cells[0].start_processes();
        let journal = site.nodes.client("default");
        eventually("a cell that serves", TIMEOUT, || async {
            let described = journal.describe(TIMEOUT).await.map_err(|e| e.to_string())?;
            ensure(described.writer.serves(), "none does".to_owned())
        })
        .await;
        site
    }

    /// Causes an event. The caller waits for its effects.
    pub(super) async fn step(&mut self, step: Step) {
        match step {
            Step::Start | Step::ReturningCell => self.cells[1].start_processes(),
            Step::Handover => {
                let journal = self.nodes.client("default");
                eventually("a handover", TIMEOUT, || {
                    journal.hand_over(Some("cell-1"), TIMEOUT)
                })
                .await;
            }
            Step::KilledCell => {
                self.cells[1].proxy.kill().await;
                self.cells[1].kill().await;
            }
            Step::AllServersDead => {
                self.cells[1].server.kill().await;
                self.cells[0].server.kill().await;
            }
            Step::ReturningMaster => self.cells[0].server.start(),
        }
    }
}
