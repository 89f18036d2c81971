//! Implements `ASKING`, `READONLY`, `READWRITE`, and the subcommands of `CLUSTER` that the proxy sends.

use super::{Cluster, Node};
use crate::engine::{ClientId, Engine};
use crate::wire::{OK, Outcome, Reply, SYNTAX, integer, is, lowercase, text};
use bytes::Bytes;
use redoubt_shards::{SLOT_COUNT, Slots, slot_of};

fn parse_slot(arg: &[u8]) -> Result<u16, &'static str> {
    let slot = text(arg).parse().ok().filter(|slot| *slot < SLOT_COUNT);
    slot.ok_or("ERR Invalid or out of range slot")
}

impl Engine {
    pub(crate) fn asking(&mut self, id: ClientId, _: &[Bytes]) -> Outcome {
        self.cluster()?;
        self.client(id).is_asking = true;
        Ok(OK)
    }

    /// Implements `READONLY` and `READWRITE`.
    pub(crate) fn set_read_mode(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        self.cluster()?;
        self.client(id).is_read_only = is(&args[0], "readonly");
        Ok(OK)
    }

    pub(crate) fn list_nodes(&mut self, _: ClientId, _: &[Bytes]) -> Outcome {
        Ok(Reply::text(self.describe_nodes(self.cluster()?)))
    }

    pub(crate) fn meet(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        let ([_, _, ip, port, bus_port], None) = (args, &self.cluster()?.peer) else {
            return Err("ERR the model meets only one node, and needs its bus port".to_owned());
        };
        let address = format!("{}:{}", text(ip), text(port)).parse().or(Err(SYNTAX))?;
        let node = Node::new(
            self.new_id().to_string(),
            address,
            text(bus_port).parse().or(Err(SYNTAX))?,
        );
        self.change_cluster()?.peer = Some(Node {
            is_in_handshake: true,
            ..node
        });
        Ok(OK)
    }

    pub(crate) fn forget_node(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        let forgotten = self
            .change_cluster()?
            .peer
            .take_if(|peer| peer.is_in_handshake && args[2] == peer.id);
        forgotten.ok_or_else(|| format!("ERR Unknown node {}", text(&args[2])))?;
        if let Some(link) = self.bus_link() {
            self.close(link);
        }
        Ok(OK)
    }

    pub(crate) fn take_over(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        if !matches!(args, [_, _, mode] if is(mode, "takeover")) {
            return Err("ERR the model has only CLUSTER FAILOVER TAKEOVER".to_owned());
        }
        let (is_replica, cluster) = (!self.is_master(), self.change_cluster()?);
        let master = cluster.peer.as_mut().filter(|_| is_replica);
        let master = master.ok_or("ERR You should send CLUSTER FAILOVER to a replica")?;
        cluster.own.slots = std::mem::take(&mut master.slots);
        cluster.current_epoch += 1;
        cluster.own.epoch = cluster.current_epoch;
        self.promote();
        Ok(OK)
    }

    /// Implements `ADDSLOTSRANGE` and `DELSLOTSRANGE`.
    pub(crate) fn change_slots(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        let (adds, mut slots) = (is(&args[1], "addslotsrange"), Slots::default());
        for range in args[2..].chunks(2) {
            slots =
                &slots | &Slots::from_iter(parse_slot(&range[0])?..=parse_slot(range.get(1).ok_or(SYNTAX)?)?);
        }
        let Cluster {
            own, peer, importing, ..
        } = self.change_cluster()?;
        let assigned = Slots::from_iter(peer.iter().chain([&*own]).map(|node| &node.slots));
        if let Some(slot) = slots.iter().find(|slot| assigned.contains(*slot) == adds) {
            let state = if adds { "busy" } else { "unassigned" };
            return Err(format!("ERR Slot {slot} is already {state}"));
        }
        own.slots = if adds {
            &own.slots | &slots
        } else {
            &own.slots - &slots
        };
        *importing = &*importing - &slots;
        if let Some(peer) = peer {
            peer.slots = &peer.slots - &slots;
        }
        Ok(OK)
    }

    pub(crate) fn set_slot(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        if !self.is_master() {
            return Err("ERR Please use SETSLOT only with masters.".to_owned());
        }
        let Cluster {
            own, peer, importing, ..
        } = self.change_cluster()?;
        let slot = parse_slot(&args[2])?;
        let (slots, named) = (
            Slots::from_iter([slot]),
            peer.as_mut()
                .filter(|peer| args.get(4).is_some_and(|id| *id == peer.id)),
        );
        match (lowercase(&args[3]).as_str(), own.slots.contains(slot), named) {
            ("stable", ..) => *importing = &*importing - &slots,
            ("importing", true, _) => return Err(format!("ERR I'm already the owner of hash slot {slot}")),
            ("importing", false, Some(_)) => *importing = &*importing | &slots,
            ("node", false, Some(peer)) => peer.slots = &peer.slots | &slots,
            _ => return Err("ERR the model lacks this form of SETSLOT".to_owned()),
        }
        Ok(OK)
    }

    /// Implements `GETKEYSINSLOT` and `COUNTKEYSINSLOT`. Both include expired keys.
    pub(crate) fn keys_in_slot(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        self.cluster()?;
        let slot = parse_slot(&args[2])?;
        let keys = self
            .data
            .keys()
            .into_iter()
            .map(|(_, key)| key)
            .filter(|key| slot_of(key) == slot);
        Ok(match args.get(3) {
            Some(count) => Reply::bulks(keys.take(integer(count)? as usize)),
            None => Reply::count(keys.count()),
        })
    }
}
