//! Several cells on one node, for the tests of compactions that use standbys.

use redis::aio::MultiplexedConnection;
use redoubt_client::Client;
use redoubt_tests::{
    CellOptions, CellPlan, CellProcesses, DEBUGGABLE, NodeSet, Server, connect, ensure, eventually, exec,
    wait_equal,
};
use redoubt_types::HolderId;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);
const FROM_STANDBY: &str = "has made the new base, without a scratch server";

/// The server that has written a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Maker {
    Standby,
    Scratch,
}

pub(crate) struct Cells {
    pub(crate) all: Vec<CellProcesses>,
    pub(crate) nodes: NodeSet,
    pub(crate) journal: Client,
    program: PathBuf,
}

impl Cells {
    /// Starts `count` cells with the server `program`. `prepare` may change each cell's processes first.
    pub(crate) async fn start(count: usize, program: &Path, prepare: impl Fn(&mut CellProcesses)) -> Cells {
        let nodes = NodeSet::start_single("").await;
        let mut all = Vec::new();
        for number in 0..count {
            let plan = CellPlan::new(&format!("cell-{number}"), &nodes.endpoints());
            let mut cell = plan.options(CellOptions::default().server(program)).in_temp_dir();
            prepare(&mut cell);
            cell.start().await;
            all.push(cell);
        }
        let cells = Cells {
            all,
            journal: nodes.client("default"),
            nodes,
            program: program.to_owned(),
        };
        cells.all[0].wait_until_serving().await;
        if count > 1 {
            cells.wait_for_offers(count - 1, None).await;
        }
        cells
    }

    /// Waits until the replays offer the master and so many `standbys` for a comparison, of which so many are `qualified`.
    pub(crate) async fn wait_for_offers(&self, standbys: usize, qualified: Option<usize>) {
        // A standby's link closes once after a takeover. It has done so if the standby has a new write.
        exec(&mut self.client().await, ("INCR", "waits")).await;
        let tail = self.journal.describe(SOON).await.unwrap().position.tail;
        eventually("the standbys", SOON, || async {
            let replicas = self.journal.status().await.remove(0).1.unwrap().replicas;
            let current = replicas
                .iter()
                .filter(|(_, it, _)| it.state == "online" && it.acked >= tail);
            ensure(current.count() == standbys, format!("{replicas:?}"))
        })
        .await;
        eventually("the replays' offers", SOON, || async {
            let (holder, none) = (HolderId::new(1).unwrap(), Default::default());
            let notes = self
                .journal
                .exchange_notes(holder, (0, &"{}".into()), &none, SOON)
                .await;
            let text = format!("{:?}", notes.unwrap().notes);
            let count = |offer: &str| text.matches(offer).count();
            let is_right = (count("Master"), count("Standby")) == (1, standbys)
                && qualified.is_none_or(|it| it == count("QualifiedStandby"));
            ensure(is_right, text)
        })
        .await;
    }

    /// Returns the serving cell and the standbys.
    pub(crate) async fn roles(&self) -> (&CellProcesses, Vec<&CellProcesses>) {
        let writer = self.journal.describe(SOON).await.unwrap().writer;
        let is_serving = |cell: &&CellProcesses| *cell.name == *writer.holder_name;
        let (mut serving, standbys): (Vec<_>, _) = self.all.iter().partition(is_serving);
        (serving.remove(0), standbys)
    }

    pub(crate) async fn client(&self) -> MultiplexedConnection {
        connect(self.roles().await.0.port).await
    }

    /// Returns how often the replays have logged `text`.
    pub(crate) fn logged(&self, text: &str) -> usize {
        let counts = self
            .all
            .iter()
            .map(|cell| cell.replay.log().matches(text).count());
        counts.sum()
    }

    /// Writes a key, and compacts.
    pub(crate) async fn compact(&self) -> Maker {
        let count = || [self.logged("the compaction is done"), self.logged(FROM_STANDBY)];
        let before = count();
        exec(&mut self.client().await, ("INCR", "compactions")).await;
        self.nodes.run(&["compact", "--timeout", "60s"]).await;
        // The command may end before the replay has logged its success.
        eventually("the replay's log", SOON, || async {
            ensure(count()[0] > before[0], "it is late")
        })
        .await;
        match count()[1] > before[1] {
            true => Maker::Standby,
            false => Maker::Scratch,
        }
    }

    /// Asserts that a server that starts from the base gets the master's data.
    pub(crate) async fn assert_base_is_right(&self) {
        let serving = self.roles().await.0;
        let line = format!("--replicaof 127.0.0.1 {} {DEBUGGABLE}", serving.replay_port);
        let fresh = Server::start_program(&self.program, &Vec::from_iter(line.split(' '))).await;
        wait_equal(
            &mut connect(serving.server_port).await,
            &mut fresh.connect().await,
        )
        .await;
    }
}
