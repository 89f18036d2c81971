//! Parses a server's `CLUSTER NODES`. This module is pure.

use super::bus::STAND_IN;
use redoubt_shards::Slots;

/// The cluster, as one server sees it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Nodes {
    pub(crate) own_id: String,
    pub(crate) is_master: bool,
    pub(crate) own_slots: Slots,
    pub(super) importing: Slots,
    pub(super) migrating: Slots,
    /// The stand-in's `ip:port@bus-port`, if the server knows the stand-in.
    pub(crate) stand_in: Option<String>,
    pub(super) stand_in_slots: Slots,
    pub(crate) is_stand_in_connected: bool,
    /// The ids of the nodes that have not answered a `MEET` yet.
    pub(crate) handshakes: Vec<String>,
    /// The number of all other nodes.
    pub(crate) others: usize,
    pub(super) other_slots: Slots,
    pub(crate) epoch_max: u64,
}

impl Nodes {
    pub(super) fn parse(text: &str) -> Option<Nodes> {
        let mut nodes = Nodes::default();
        for line in text.lines() {
            let words = Vec::from_iter(line.split_whitespace());
            let [id, address, flags, _, _, _, epoch, link, ref slots @ ..] = words[..] else {
                return None;
            };
            let (address, has_flag) = (address.split(',').next()?, |flag| {
                flags.split(',').any(|it| it == flag)
            });
            let (marks, ranges): (Vec<&str>, _) = slots.iter().partition(|word| word.starts_with('['));
            let slots = ranges.join(",").parse().ok()?;
            nodes.epoch_max = nodes.epoch_max.max(epoch.parse().ok()?);
            if has_flag("myself") {
                (nodes.own_id, nodes.is_master, nodes.own_slots) = (id.to_owned(), has_flag("master"), slots);
                [nodes.importing, nodes.migrating] = ["-<-", "->-"].map(|arrow| {
                    let slot_of = |mark: &&str| mark[1..].split_once(arrow)?.0.parse::<u16>().ok();
                    marks.iter().filter_map(slot_of).collect()
                });
            } else if id == STAND_IN {
                (nodes.stand_in, nodes.stand_in_slots) = (Some(address.to_owned()), slots);
                nodes.is_stand_in_connected = link == "connected";
            } else if has_flag("handshake") {
                nodes.handshakes.push(id.to_owned());
            } else {
                nodes.others += 1;
                nodes.other_slots = &nodes.other_slots | &slots;
            }
        }
        Some(nodes).filter(|nodes| !nodes.own_id.is_empty())
    }

    /// Whether the server has the slots `own`, the stand-in has all others, `importing` are being imported, and none is migrating.
    pub(super) fn has_exactly(&self, own: &Slots, importing: &Slots) -> bool {
        self.migrating.is_empty()
            && (&self.own_slots, &self.stand_in_slots, &self.importing)
                == (own, &(&Slots::all() - own), importing)
    }

    /// Whether the server belongs to a stock cluster. The proxy serves such a server only after an adoption.
    pub(crate) fn is_stock(&self) -> bool {
        self.stand_in.is_none() && (self.others > 0 || !self.own_slots.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_and_its_stand_in_are_found() {
        let own = format!(
            "ef :7201@17201,host myself,master,nofailover - 0 0 21 connected 5 9-16383 [3-<-{STAND_IN}]\n"
        );
        let nodes = Nodes::parse(&format!(
            "{own}{STAND_IN} ::1:7301@7401 master - 1 1 20 disconnected 0-4 6-8\n"
        ))
        .unwrap();
        assert_eq!(
            (nodes.epoch_max, nodes.stand_in.as_deref()),
            (21, Some("::1:7301@7401"))
        );
        assert_eq!(
            [&nodes.own_slots, &nodes.importing, &nodes.stand_in_slots].map(Slots::to_string),
            ["5,9-16383", "3", "0-4,6-8"]
        );
        assert!(nodes.is_master && !nodes.is_stand_in_connected && !nodes.is_stock());
        assert!(Nodes::parse(&own).unwrap().is_stock());
        assert_eq!(Nodes::parse("# Server"), None);
    }
}
