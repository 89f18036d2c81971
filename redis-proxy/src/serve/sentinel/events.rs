//! Builds the messages that a stock Sentinel publishes for a change, in the same format and order. This module does no I/O.
//!
//! A *view* is the state of the master, the replicas and the Sentinels at one time. The events are computed from the difference between two
//! views. So a slow subscriber needs no queue: it gets the events from its last view to the current view, and skips the states in between.

use super::view::{Instance, View};

/// The channel that announces a replica.
pub(super) const NEW_REPLICA: &str = "+slave";

/// A message, and its channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) channel: &'static str,
    pub(super) message: String,
}

/// The events that lead from `old` to `new`, for the master called `name`.
pub(super) fn between(name: &str, old: &View, new: &View) -> Vec<Event> {
    let Some(master) = &new.master else {
        return Vec::new();
    };
    let mut events = Events(Vec::new());
    let describe = |master: &Instance| format!("master {name} {}", master.address.host_and_port());
    let flags = |view: &View| {
        let is_down = view.master.as_ref().is_some_and(Instance::is_down);
        (is_down, view.odown_since.is_some())
    };
    let (mut old_flags, mut old_replicas, mut old_sentinels) =
        (flags(old), &old.replicas[..], &old.sentinels[..]);
    match &old.master {
        None => (old_replicas, old_sentinels) = (&[], &[]),
        Some(former) if former.address != master.address => {
            // node-redis does not subscribe to `+switch-master`, and relies on the `+slave` events to notice a switch. Without replicas
            // there are no `+slave` events, so announce instead that the former master is down.
            if new.replicas.is_empty() {
                events.add_master_events(describe(former), old_flags, (true, true));
            }
            let (from, to) = (former.address.host_and_port(), master.address.host_and_port());
            events.add("+switch-master", format!("{name} {from} {to}"));
            // A Sentinel announces all replicas again after a switch.
            (old_flags, old_replicas) = ((false, false), &[]);
        }
        Some(_) => {}
    }
    events.add_master_events(describe(master), old_flags, flags(new));
    let master_suffix = format!("@ {name} {}", master.address.host_and_port());
    events.add_peer_events(NEW_REPLICA, old_replicas, &new.replicas, |replica| {
        let address = &replica.address;
        format!("slave {address} {} {master_suffix}", address.host_and_port())
    });
    events.add_peer_events("+sentinel", old_sentinels, &new.sentinels, |sentinel| {
        let address = sentinel.address.host_and_port();
        format!("sentinel {} {address} {master_suffix}", sentinel.run_id)
    });
    events.0
}

/// Announces each replica of `view`.
pub(super) fn all_replicas(name: &str, view: &View) -> impl Iterator<Item = Event> {
    let events = between(name, &View::default(), view).into_iter();
    events.filter(|event| event.channel == NEW_REPLICA)
}

struct Events(Vec<Event>);

impl Events {
    fn add(&mut self, channel: &'static str, message: String) {
        self.0.push(Event { channel, message });
    }

    fn add_sdown(&mut self, instance: String, was_down: bool, is_down: bool) {
        if was_down != is_down {
            self.add(if is_down { "+sdown" } else { "-sdown" }, instance);
        }
    }

    /// Each pair says whether the master is `s_down`, and whether it is `o_down`.
    fn add_master_events(&mut self, master: String, old: (bool, bool), new: (bool, bool)) {
        self.add_sdown(master.clone(), old.0, new.0);
        match (old.1, new.1) {
            (false, true) => self.add("+odown", format!("{master} #quorum 1/1")),
            (true, false) => self.add("-odown", master),
            _ => {}
        }
    }

    fn add_peer_events(
        &mut self,
        added: &'static str,
        old: &[Instance],
        new: &[Instance],
        describe: impl Fn(&Instance) -> String,
    ) {
        for peer in new {
            let before = old.iter().find(|old| old.address == peer.address);
            if before.is_none() {
                self.add(added, describe(peer));
            }
            let was_down = before.is_some_and(Instance::is_down);
            self.add_sdown(describe(peer), was_down, peer.is_down());
        }
    }
}
