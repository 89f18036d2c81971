//! Speaks the cluster bus. The server sends `MEET`, `PING` and `PUBLISH`, and acts on `PONG`, `UPDATE` and `PUBLISH`.

use super::Cluster;
use crate::engine::{Action, ClientId, Engine, Flow};
use crate::wire::text;
use bytes::{Buf, BufMut, Bytes};
use redoubt_shards::{SLOT_COUNT, Slots, slot_of};
use std::net::SocketAddr;

const SIGNATURE: &[u8] = b"RCmb";
const VERSION: u16 = 1;
const HEADER_BYTES: usize = 2256;
const ID_BYTES: usize = 40;
// The positions of the header's fields.
const LENGTH_AT: usize = 4;
const KIND_AT: usize = 12;
const CURRENT_EPOCH_AT: usize = 16;
const SENDER_AT: usize = 40;

const PING: u16 = 0;
const PONG: u16 = 1;
const MEET: u16 = 2;
const PUBLISH: u16 = 4;
const UPDATE: u16 = 7;

impl Engine {
    pub(crate) fn is_bus(&self, id: ClientId) -> bool {
        self.clients[&id].is_bus
    }

    pub(super) fn bus_link(&self) -> Option<ClientId> {
        let link = self.cluster.as_ref()?.link?;
        (self.clients.get(&link)?.flow == Flow::Open).then_some(link)
    }

    /// Connects to the peer, unless a connection exists (`clusterCron`).
    pub(crate) fn tend_bus(&mut self) {
        let (Some(Cluster { peer: Some(peer), .. }), None) = (&self.cluster, self.bus_link()) else {
            return;
        };
        let address = SocketAddr::new(peer.address.ip(), peer.bus_port).to_string();
        let link = self.open(address.clone(), String::new());
        self.client(link).is_bus = true;
        self.actions.push(Action::Connect { link, address });
        if let Some(cluster) = &mut self.cluster {
            cluster.link = Some(link);
        }
    }

    pub(crate) fn bus_connected(&mut self, link: ClientId) {
        if let Some(Cluster { peer: Some(peer), .. }) = &self.cluster {
            self.send_packet(link, if peer.is_in_handshake { MEET } else { PING }, &[]);
        }
    }

    pub(crate) fn publish_on_bus(&mut self, channel: &[u8], message: &[u8]) {
        if let Some(link) = self.bus_link() {
            let lengths = [channel, message].map(|part| (part.len() as u32).to_be_bytes());
            self.send_packet(
                link,
                PUBLISH,
                &[lengths.as_flattened(), channel, message].concat(),
            );
        }
    }

    /// The header does not describe the sender.
    fn send_packet(&mut self, link: ClientId, kind: u16, body: &[u8]) {
        let (port, out) = (self.config.number("port") as u16, self.output_to(link));
        out.put_slice(SIGNATURE);
        out.put_u32((HEADER_BYTES + body.len()) as u32);
        [VERSION, port, kind]
            .into_iter()
            .for_each(|field| out.put_u16(field));
        out.put_bytes(0, HEADER_BYTES - KIND_AT - 2);
        out.put_slice(body);
    }

    pub(crate) fn receive_packets(&mut self, id: ClientId) {
        while let input = &mut self.client(id).requests.input
            && input.len() >= HEADER_BYTES
        {
            let length = (&input[LENGTH_AT..]).get_u32() as usize;
            if !input.starts_with(SIGNATURE) || length < HEADER_BYTES {
                return self.close(id);
            } else if input.len() < length {
                return;
            }
            let packet = input.split_to(length).freeze();
            self.process_packet(id, &packet);
        }
    }

    /// Returns `None` if the server ignores the packet (`clusterProcessPacket`).
    fn process_packet(&mut self, id: ClientId, packet: &Bytes) -> Option<()> {
        let (kind, sender) = (
            (&packet[KIND_AT..]).get_u16(),
            text(&packet[SENDER_AT..][..ID_BYTES]),
        );
        let (cluster, mut body) = (self.cluster.as_mut()?, packet.slice(HEADER_BYTES..));
        let peer = cluster.peer.as_mut()?;
        if kind == PONG && peer.is_in_handshake && cluster.link == Some(id) {
            (peer.id, peer.is_in_handshake) = (sender.into_owned(), false);
            return self.change_cluster().ok().map(drop);
        } else if peer.id != sender {
            return None;
        }
        cluster.current_epoch = cluster.current_epoch.max((&packet[CURRENT_EPOCH_AT..]).get_u64());
        match kind {
            PUBLISH => {
                let (channel_bytes, message_bytes) = (
                    body.try_get_u32().ok()? as usize,
                    body.try_get_u32().ok()? as usize,
                );
                let channel =
                    (body.len() == channel_bytes + message_bytes).then(|| body.split_to(channel_bytes))?;
                self.deliver(&channel, &body);
                Some(())
            }
            UPDATE => {
                let epoch = body.try_get_u64().ok().filter(|epoch| *epoch > peer.epoch)?;
                let bitmap = body
                    .strip_prefix(peer.id.as_bytes())
                    .filter(|bitmap| bitmap.len() * 8 == usize::from(SLOT_COUNT))?;
                let claimed =
                    (0..SLOT_COUNT).filter(|slot| bitmap[usize::from(slot / 8)] & (1 << (slot % 8)) != 0);
                self.apply_claim(epoch, &claimed.collect())
            }
            _ => None,
        }
    }

    /// A master that loses its last slot becomes a replica. Otherwise it deletes the keys of the lost slots, and its stream does not show
    /// that (`clusterUpdateSlotsConfigWith`).
    fn apply_claim(&mut self, epoch: u64, claimed: &Slots) -> Option<()> {
        let Cluster {
            own, peer, importing, ..
        } = self.change_cluster().ok()?;
        let (peer, claimed) = (peer.as_mut()?, claimed - &*importing);
        let lost = if own.epoch < epoch {
            &own.slots & &claimed
        } else {
            Slots::default()
        };
        own.slots = &own.slots - &lost;
        (peer.epoch, peer.slots) = (epoch, &(&peer.slots | &claimed) - &own.slots);
        if own.slots.is_empty() && !lost.is_empty() {
            let master = peer.address;
            *importing = Slots::default();
            self.follow(master.ip().to_string(), master.port());
        } else {
            for (db, key) in self
                .data
                .keys()
                .iter()
                .filter(|(_, key)| lost.contains(slot_of(key)))
            {
                self.data.remove(*db, key);
            }
        }
        Some(())
    }
}
