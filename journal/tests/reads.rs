//! A client confirms the journal's tail only with a quorum, and a tail can follow the leader.

use crate::cluster::writer::within;
use crate::cluster::{REPLID, Trio, append, send_one};
use redoubt_client::{Client, ClientConfig, TailConfirmer, TailEvent, WriterError};
use redoubt_env::Env;
use redoubt_env::net::{BoxFuture, Conn, Listener, Net, RealNet};
use redoubt_types::{Chain, JournalName, Offset};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
const DEADLINE: Duration = Duration::from_secs(30);

/// The connections that one node or client makes.
#[derive(Clone, Default)]
struct Wires {
    own_address: String,
    /// The addresses whose connections break.
    cut: watch::Sender<Vec<String>>,
    /// The address from which [`SET`] last arrived.
    last_source: Arc<Mutex<String>>,
}

impl Net for Wires {
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(1 << 16);
            let callee = RealNet.connect(addr).await?;
            tokio::spawn(self.clone().relay(far, callee, addr.to_owned()));
            Ok(Box::new(near) as Box<dyn Conn>)
        })
    }

    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.listen(addr)
    }
}

impl Wires {
    async fn relay(self, caller: impl Conn, callee: impl Conn, address: String) -> io::Result<()> {
        let (mut from_caller, mut to_caller) = tokio::io::split(caller);
        let (mut from_callee, mut to_callee) = tokio::io::split(callee);
        let responses = async {
            let mut bytes = vec![0; 1 << 16];
            while let read @ 1.. = from_callee.read(&mut bytes).await? {
                if bytes[..read].windows(SET.len()).any(|window| window == SET) {
                    *self.last_source.lock().unwrap() = address.clone();
                }
                to_caller.write_all(&bytes[..read]).await?;
            }
            Ok(())
        };
        let mut cut = self.cut.subscribe();
        tokio::select! {
            biased;
            _ = cut.wait_for(|cut| cut.contains(&address) || cut.contains(&self.own_address)) => Ok(()),
            ended = tokio::io::copy(&mut from_caller, &mut to_callee) => ended.map(drop),
            ended = responses => ended,
        }
    }
}

/// Three nodes with a writer. The test can cut nodes off from each other, while clients still reach them.
struct Journal {
    trio: Trio,
    cut: watch::Sender<Vec<String>>,
    epoch: u64,
    stream: Vec<u8>,
}

impl Journal {
    async fn start() -> Journal {
        let mut trio = Trio::start().await;
        let (cut, epoch) = (watch::Sender::new(Vec::new()), trio.acquire(7).await.1.epoch);
        for node in 0..3 {
            let wires = Wires {
                own_address: trio.nodes[node].address.clone(),
                cut: cut.clone(),
                ..Wires::default()
            };
            trio.nodes[node].stop().await;
            trio.env = Env::real().with_net_to_nodes(Arc::new(wires));
            trio.start_again(node).await;
        }
        Journal {
            trio,
            cut,
            epoch,
            stream: Vec::new(),
        }
    }

    fn addresses(&self, nodes: &[usize]) -> Vec<String> {
        let address = |node: &usize| self.trio.nodes[*node].address.clone();
        nodes.iter().map(address).collect()
    }

    fn config(&self, nodes: &[usize]) -> ClientConfig {
        ClientConfig {
            endpoints: self.addresses(nodes),
            journal: JournalName::default(),
            cluster: Some(self.trio.cluster_id.parse().unwrap()),
        }
    }

    fn confirmer(&self, nodes: &[usize]) -> TailConfirmer {
        Client::new(Env::real(), self.config(nodes)).tail_confirmer()
    }

    fn cut_off(&self, nodes: &[usize]) {
        self.cut.send_replace(self.addresses(nodes));
    }

    /// Appends [`SET`] at one of `nodes`, and returns the leader that acknowledged it.
    async fn append(&mut self, nodes: &[usize]) -> usize {
        let (start, chain) = (self.stream.len() as u64, Chain::EMPTY.extend(&self.stream));
        let request = append(self.epoch, REPLID, start, chain, SET);
        self.stream.extend(SET);
        let acknowledged = async {
            loop {
                for node in nodes {
                    if send_one(&self.trio.nodes[*node], request.clone()).await.is_ok() {
                        return *node;
                    }
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        within("an append", acknowledged).await.unwrap()
    }

    async fn assert_confirms_all(&self, confirmer: &mut TailConfirmer) {
        let confirmed = confirmer.confirm(DEADLINE).await.unwrap();
        assert_eq!(confirmed.tail.get(), self.stream.len() as u64);
        assert_eq!(confirmed.replid.to_string(), REPLID);
        assert!(confirmed.is_first_replid);
    }
}

const ALL: [usize; 3] = [0, 1, 2];

fn others(node: usize) -> [usize; 2] {
    [(node + 1) % 3, (node + 2) % 3]
}

#[tokio::test]
async fn a_confirmed_tail_covers_every_acknowledged_append() {
    let mut journal = Journal::start().await;
    let leader = journal.append(&ALL).await;
    // This client knows neither the leader nor the cluster.
    let config = ClientConfig {
        cluster: None,
        ..journal.config(&others(leader)[..1])
    };
    let stranger = Client::new(Env::real(), config);
    let mut confirmers = [journal.confirmer(&ALL), stranger.tail_confirmer()];
    for _ in 0..20 {
        journal.append(&ALL).await;
        for confirmer in &mut confirmers {
            journal.assert_confirms_all(confirmer).await;
        }
    }
    assert_eq!(stranger.cluster(), journal.config(&ALL).cluster);

    let config = ClientConfig {
        cluster: Some("cd".repeat(16).parse().unwrap()),
        ..journal.config(&ALL)
    };
    let mut foreign = Client::new(Env::real(), config).tail_confirmer();
    let refused = foreign.confirm(DEADLINE).await;
    assert!(matches!(refused, Err(WriterError::Refused { .. })), "{refused:?}");

    // The round needs no message between the nodes.
    journal.cut_off(&ALL);
    journal.assert_confirms_all(&mut journal.confirmer(&ALL)).await;
}

#[tokio::test]
async fn h33_a_former_leader_confirms_nothing() {
    let mut journal = Journal::start().await;
    let former = journal.append(&ALL).await;
    let mut confirmer = journal.confirmer(&ALL);
    journal.assert_confirms_all(&mut confirmer).await;
    journal.cut_off(&[former]);
    journal.append(&others(former)).await;

    let mut alone = journal.confirmer(&[former]);
    let outcome = alone.confirm(Duration::from_millis(300)).await;
    assert!(matches!(outcome, Err(WriterError::Unavailable(_))), "{outcome:?}");
    journal.assert_confirms_all(&mut confirmer).await;
    for other in others(former) {
        let mut pair = journal.confirmer(&[former, other]);
        journal.assert_confirms_all(&mut pair).await;
    }
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_an_unconfirmed_tail() {
    redoubt_env::planted::assert_catches("h33_a_former_leader_confirms_nothing", "h33_tail_is_unconfirmed");
}

#[tokio::test]
async fn a_tail_moves_with_the_leader() {
    let mut journal = Journal::start().await;
    let former = journal.append(&ALL).await;
    let wires = Wires::default();
    let env = Env::real().with_net_to_nodes(Arc::new(wires.clone()));
    let mut tailer = Client::new(env, journal.config(&ALL)).tail_following_leader(Offset::ZERO);
    let mut read = Vec::new();
    let mut read_until_served_by_leader = async |journal: &mut Journal| loop {
        let leader = journal.append(&ALL).await;
        while read.len() < journal.stream.len() {
            if let TailEvent::Entry(entry) = tailer.next().await.unwrap() {
                read.extend_from_slice(&entry.bytes);
            }
        }
        assert_eq!(read, journal.stream);
        if *wires.last_source.lock().unwrap() == journal.trio.nodes[leader].address {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let served = read_until_served_by_leader(&mut journal);
    within("the move to the first leader", served).await.unwrap();

    // The former leader returns as a healthy follower, so an ordinary tail would stay there.
    journal.cut_off(&[former]);
    journal.append(&others(former)).await;
    journal.cut_off(&[]);
    let served = read_until_served_by_leader(&mut journal);
    within("the move to the second leader", served).await.unwrap();
}
