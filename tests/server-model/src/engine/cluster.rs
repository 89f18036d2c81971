//! Implements cluster mode for a server that knows at most one other node. That node is a master, and never times out.

mod bus;
mod commands;

use super::replica::Upstream;
use super::table::{Command, flag};
use super::{Action, ClientId, Engine};
use bytes::Bytes;
use redoubt_shards::{Slots, slot_of};
use std::net::SocketAddr;

const DISABLED: &str = "ERR This instance has cluster support disabled";

#[derive(Debug)]
pub(super) struct Cluster {
    own: Node,
    peer: Option<Node>,
    importing: Slots,
    current_epoch: u64,
    /// The connection to the peer's bus. Like Redis, the server calls it connected from the start of the attempt.
    link: Option<ClientId>,
}

#[derive(Debug)]
struct Node {
    id: String,
    address: SocketAddr,
    bus_port: u16,
    epoch: u64,
    slots: Slots,
    /// Whether the node has not answered the `MEET` yet. Its id is random until then.
    is_in_handshake: bool,
}

impl Node {
    fn new(id: String, address: SocketAddr, bus_port: u16) -> Node {
        Node {
            id,
            address,
            bus_port,
            epoch: 0,
            slots: Slots::default(),
            is_in_handshake: false,
        }
    }

    /// Returns the node's line of `CLUSTER NODES`, without the importing slots.
    fn describe(&self, role: &str, epoch: u64, link: &str) -> String {
        let (
            Node {
                id,
                address,
                bus_port,
                ..
            },
            slots,
        ) = (self, self.slots.to_string().replace(',', " "));
        format!("{id} {address}@{bus_port} {role} 0 0 {epoch} {link} {slots}")
            .trim_end()
            .to_owned()
    }

    fn parse(line: &str) -> Option<Node> {
        let words = Vec::from_iter(line.split(' ').filter(|word| !word.starts_with('[')));
        let (address, bus_port) = words.get(1)?.split_once('@')?;
        Some(Node {
            epoch: words.get(6)?.parse().ok()?,
            slots: words.get(8..)?.join(",").parse().ok()?,
            ..Node::new(words[0].to_owned(), address.parse().ok()?, bus_port.parse().ok()?)
        })
    }
}

impl Engine {
    /// Enters cluster mode with the content of nodes.conf, if that file exists. Returns `None` if it is damaged.
    pub(crate) fn start_cluster(&mut self, file: Option<&[u8]>) -> Option<()> {
        let [port, bus_port] = ["port", "cluster-port"].map(|name| self.config.number(name) as u16);
        let own = Node::new(self.new_id().to_string(), ([127, 0, 0, 1], port).into(), bus_port);
        let mut cluster = Cluster {
            own,
            peer: None,
            importing: Slots::default(),
            current_epoch: 0,
            link: None,
        };
        let file = str::from_utf8(file.unwrap_or_default()).ok()?;
        for line in file.lines() {
            if let Some(epoch) = line.strip_prefix("vars currentEpoch ") {
                cluster.current_epoch = epoch.parse().ok()?;
            } else if line.contains("myself") {
                cluster.own = Node {
                    address: cluster.own.address,
                    bus_port,
                    ..Node::parse(line)?
                };
                cluster.importing = line
                    .split('[')
                    .filter_map(|mark| mark.split_once("-<-")?.0.parse::<u16>().ok())
                    .collect();
            } else if !line.contains("handshake") {
                cluster.peer = Some(Node::parse(line)?);
            }
        }
        if file.contains("myself,slave") {
            let master = cluster.peer.as_ref()?.address;
            self.upstream = Some(Upstream::new(master.ip().to_string(), master.port(), Some(0)));
        }
        self.cluster = Some(cluster);
        self.change_cluster().ok().map(drop)
    }

    pub(crate) fn is_importing(&self) -> bool {
        self.cluster().is_ok_and(|cluster| !cluster.importing.is_empty())
    }

    pub(super) fn mode(&self) -> &'static str {
        self.cluster.as_ref().map_or("standalone", |_| "cluster")
    }

    pub(crate) fn nodes_file(&self) -> String {
        let file = |cluster: &Cluster| {
            format!(
                "{}vars currentEpoch {}\n",
                self.describe_nodes(cluster),
                cluster.current_epoch
            )
        };
        self.cluster.as_ref().map(file).unwrap_or_default()
    }

    fn describe_nodes(&self, cluster: &Cluster) -> String {
        let Cluster { own, peer, .. } = cluster;
        let flag = if self.config.is_on("cluster-replica-no-failover") {
            ",nofailover"
        } else {
            ""
        };
        let mut text = match peer.as_ref().filter(|_| !self.is_master()) {
            Some(master) => own.describe(
                &format!("myself,slave{flag} {}", master.id),
                master.epoch,
                "connected",
            ),
            None => own.describe(&format!("myself,master{flag} -"), own.epoch, "connected"),
        };
        if let Some(peer) = peer {
            text.extend(
                cluster
                    .importing
                    .iter()
                    .map(|slot| format!(" [{slot}-<-{}]", peer.id)),
            );
            let role = if peer.is_in_handshake {
                "handshake -"
            } else {
                "master -"
            };
            let link = self.bus_link().map_or("disconnected", |_| "connected");
            text += &format!("\n{}", peer.describe(role, peer.epoch, link));
        }
        text + "\n"
    }

    fn cluster(&self) -> Result<&Cluster, &'static str> {
        self.cluster.as_ref().ok_or(DISABLED)
    }

    /// Returns the cluster, and tells the shell to save it.
    fn change_cluster(&mut self) -> Result<&mut Cluster, &'static str> {
        let cluster = self.cluster.as_mut().ok_or(DISABLED)?;
        if !matches!(self.actions.last(), Some(Action::SaveNodes)) {
            self.actions.push(Action::SaveNodes);
        }
        Ok(cluster)
    }

    /// Returns the error for a command whose keys this server must not serve (`getNodeByQuery`). The `flags` of `EXEC` include those of
    /// its transaction.
    pub(super) fn redirection(
        &self,
        id: ClientId,
        command: &Command,
        flags: u32,
        args: &[Bytes],
    ) -> Option<String> {
        let (cluster, client) = (self.cluster.as_ref()?, &self.clients[&id]);
        if self.master_client() == Some(id) || !client.is_authenticated {
            return None;
        }
        let executed = client.transaction.iter().filter(|_| command.name == "exec");
        let queued = executed.flat_map(|transaction| &transaction.queued);
        let keys = queued
            .flat_map(|(command, args)| command.keys(args))
            .chain(command.keys(args));
        let mut slots = keys.map(|key| slot_of(key));
        let slot = slots.next()?;
        let other_owner = cluster.peer.as_ref().filter(|peer| peer.slots.contains(slot));
        let reads_at_replica = client.is_read_only && !self.is_master() && flags & flag::WRITE == 0;
        if other_owner.is_none() && !cluster.own.slots.contains(slot) {
            Some("CLUSTERDOWN Hash slot not served".to_owned())
        } else if slots.any(|other| other != slot) {
            Some("CROSSSLOT Keys in request don't hash to the same slot".to_owned())
        } else if reads_at_replica || (client.is_asking && cluster.importing.contains(slot)) {
            None
        } else {
            Some(format!("MOVED {slot} {}", other_owner?.address))
        }
    }
}
