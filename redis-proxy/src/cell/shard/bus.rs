//! Speaks the cluster bus as the *stand-in*, the only other node that the cell's server knows.

use bytes::{Buf, BufMut, Bytes};
use futures_util::stream::{FuturesUnordered, StreamExt};
use redoubt_env::net::{Conn, Listener};
use redoubt_env::{Env, Task, planted};
use redoubt_types::limits::{ACCEPT_PAUSE, CONNECT_DEADLINE};
use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::{mpsc, watch};

/// The stand-in's node id. Servers store it in `nodes.conf`, so it must never change.
pub(super) const STAND_IN: &str = "0000000000000000000000000000000000000001";

const SIGNATURE: &[u8] = b"RCmb";
const HEADER_BYTES: usize = 2256;
const SLOT_BITMAP_BYTES: usize = 2048;
/// The server needs one connection. Another may be left from its previous process.
const CONNECTIONS_MAX: usize = 8;

const PING: u16 = 0;
const PONG: u16 = 1;
const MEET: u16 = 2;
const PUBLISH: u16 = 4;
const UPDATE: u16 = 7;

/// The stand-in's reaction to the server's packets.
#[derive(Clone, Default)]
pub(crate) enum Mode {
    /// It ignores them. The server waits for years (S2), and versions differ in what they conclude from a `PONG`.
    #[default]
    Silent,
    /// It answers the server's handshake.
    Meeting,
    /// It passes on the body of each `PUBLISH`.
    Relaying(mpsc::Sender<Bytes>),
}

/// The stand-in. It listens until it is dropped.
pub(crate) struct StandIn {
    /// The address from which the server replicates.
    pub(crate) replay: SocketAddr,
    pub(crate) bus_port: u16,
    pub(crate) mode: watch::Sender<Mode>,
    _listening: Task<()>,
}

impl StandIn {
    pub(super) async fn listen(env: &Env, replay: SocketAddr, bus: SocketAddr) -> io::Result<Self> {
        let listener = env.net().listen(&bus.to_string()).await?;
        let (mode, modes) = watch::channel(Mode::Silent);
        let pong = packet(PONG, (replay.port(), bus.port()), 0, &[]);
        Ok(StandIn {
            replay,
            bus_port: bus.port(),
            mode,
            _listening: env.spawn(accept(env.clone(), listener, modes, pong)),
        })
    }

    /// Returns the stand-in's address, as `CLUSTER NODES` prints it.
    pub(crate) fn address(&self) -> String {
        format!("{}:{}@{}", self.replay.ip(), self.replay.port(), self.bus_port)
    }

    /// Connects to the server's bus, and claims all slots in `epoch`. The server ignores the claim if it has seen that epoch, as it always
    /// has for 0. Valkey reconnects to the stand-in only while such a connection is open.
    pub(crate) async fn connect(
        &self,
        env: &Env,
        server_bus_port: u16,
        epoch: u64,
    ) -> io::Result<Box<dyn Conn>> {
        let address = SocketAddr::new(self.replay.ip(), server_bus_port).to_string();
        let connected = env.timeout(CONNECT_DEADLINE, env.net().connect(&address)).await;
        let mut conn = connected.map_err(io::Error::other)??;
        let slots = if planted::on("s05_update_claims_some_slots") {
            0xfe
        } else {
            0xff
        };
        let mut claim = [&epoch.to_be_bytes()[..], STAND_IN.as_bytes()].concat();
        claim.put_bytes(slots, SLOT_BITMAP_BYTES);
        let update = packet(UPDATE, (self.replay.port(), self.bus_port), epoch, &claim);
        conn.write_all(&update).await?;
        Ok(conn)
    }

    /// Returns a `PUBLISH` packet with the body of another server's packet.
    pub(super) fn publish(&self, body: &[u8]) -> Vec<u8> {
        packet(PUBLISH, (self.replay.port(), self.bus_port), 0, body)
    }
}

/// Encodes a packet of version 1. The header describes a master without slots.
fn packet(kind: u16, (port, bus_port): (u16, u16), current_epoch: u64, body: &[u8]) -> Vec<u8> {
    const VERSION: u16 = 1;
    const MASTER_FLAG: u16 = 1;
    let mut packet = SIGNATURE.to_vec();
    packet.put_u32((HEADER_BYTES + body.len()) as u32);
    for field in [VERSION, port, kind, 0] {
        packet.put_u16(field);
    }
    packet.put_u64(current_epoch);
    // The sender's own epoch, and its replication offset.
    packet.put_bytes(0, 16);
    packet.put_slice(STAND_IN.as_bytes());
    packet.resize(HEADER_BYTES - 8, 0);
    packet.put_u16(bus_port);
    packet.put_u16(MASTER_FLAG);
    packet.resize(HEADER_BYTES, 0);
    packet.put_slice(body);
    packet
}

async fn accept(env: Env, mut listener: Box<dyn Listener>, modes: watch::Receiver<Mode>, pong: Vec<u8>) {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((conn, _)) => connections.push(read_packets(conn, &modes, &pong)),
                Err(_) => env.sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

/// Returns when the connection ends or carries anything but packets.
async fn read_packets(conn: Box<dyn Conn>, modes: &watch::Receiver<Mode>, pong: &[u8]) -> Option<()> {
    let (mut conn, mut header) = (BufReader::new(conn), vec![0; HEADER_BYTES]);
    loop {
        conn.read_exact(&mut header).await.ok()?;
        let mut fields = header.strip_prefix(SIGNATURE)?;
        let (length, _version_and_port, kind) =
            (fields.get_u32() as usize, fields.get_u32(), fields.get_u16());
        let (length, mut body) = (length.checked_sub(HEADER_BYTES)?, Vec::new());
        let read = (&mut conn).take(length as u64).read_to_end(&mut body).await;
        read.ok().filter(|read| *read == length)?;
        let mode = modes.borrow().clone();
        match (kind, mode) {
            (PING | MEET, Mode::Meeting) => conn.write_all(pong).await.ok()?,
            // The send fails once the session has ended.
            (PUBLISH, Mode::Relaying(messages)) => drop(messages.send(body.into()).await),
            _ => {}
        }
    }
}
