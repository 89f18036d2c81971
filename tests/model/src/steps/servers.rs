//! Lists the steps that servers can take in the model. This includes the steps of the replays that feed the replicas.

use super::{Actor, Steps};
use crate::config::Fault;
use crate::state::{Server, World};
use crate::stream::{FOREIGN, NOISE, Stream};

/// The most bytes that a server writes. It is below the capacity of a stream.
pub(super) const SERVER_BYTES_MAX: u8 = 6;

impl Server {
    /// Models `REPLICAOF NO ONE`: the offsets continue under a new replid.
    pub(super) fn promote(&mut self, new_replid: u8) {
        self.is_master = true;
        (self.second_replid, self.second_end) = (self.replid, self.offset);
        self.replid = new_replid;
        self.link = 0;
        self.is_loading = false;
    }

    pub(super) fn write(&mut self, byte: u8) {
        self.data.push(byte);
        self.offset += 1;
    }

    /// Returns this server after a kill and a restart, as a replica with the first `kept` bytes of its data.
    fn restarted(&self, kept: u8) -> Server {
        let fresh = Server {
            run: self.run + 1,
            cuts: self.cuts + 1,
            ..Server::default()
        };
        if kept == 0 {
            return fresh;
        }
        let is_before = self.second_replid != 0 && kept <= self.second_end;
        let (replid, second_replid) = match is_before {
            true => (self.second_replid, 0),
            false => (self.replid, self.second_replid),
        };
        Server {
            replid,
            second_replid,
            second_end: if second_replid == 0 { 0 } else { self.second_end },
            offset: kept,
            data: self.data.prefix(kept),
            ..fresh
        }
    }
}

impl Steps<'_> {
    pub(super) fn server(&mut self, at: usize) {
        if self.state.servers[at].is_master {
            self.master_faults(at);
        } else {
            self.replica(at);
            self.replica_faults(at);
        }
        self.restart(at);
        self.outsider_faults(at);
    }

    /// Adds a replica's next step. The replica's replay answers a PSYNC with the newest replid and sends the stream. The replay closes the
    /// link at the offset where a newer replid begins (H15).
    fn replica(&mut self, at: usize) {
        let (server, journal) = (self.state.servers[at], &self.state.journal);
        if server.is_unfed {
            return;
        }
        let last = journal.last_replid();
        let end_of = |replid| journal.end_of(replid);
        let mut next = *self.state;
        let fed = &mut next.servers[at];
        let description = if server.is_loading {
            *fed = Server {
                run: server.run,
                cuts: server.cuts,
                replid: last,
                offset: journal.stream.len(),
                data: journal.stream,
                link: last,
                has_client: server.has_client,
                ..Server::default()
            };
            "has loaded a full sync"
        } else if server.link == 0 {
            if end_of(server.replid).is_some_and(|end| server.offset <= end) {
                fed.link = last;
                if server.replid != last {
                    (fed.second_replid, fed.second_end) = (server.replid, server.offset);
                    fed.replid = last;
                }
                "asks its replay, and goes on"
            } else {
                fed.is_loading = true;
                (fed.offset, fed.data) = (journal.stream.len(), Stream::default());
                "asks its replay, and is given a full sync"
            }
        } else if server.link != last && end_of(server.link).is_some_and(|end| server.offset >= end) {
            fed.link = 0;
            "loses its link, since a newer replid begins here"
        } else if server.offset < journal.stream.len() {
            fed.write(journal.stream.get(server.offset));
            "is fed"
        } else {
            return;
        };
        self.add(Actor::Server(at), description, next);
    }

    fn replica_faults(&mut self, at: usize) {
        if let Some(mut next) = self.fault(Fault::ReplayHangs) {
            next.servers[at].is_unfed = true;
            self.add_fault(Actor::Server(at), "is fed no more, since its replay hangs", next);
        }
        if let Some(mut next) = self.fault(Fault::DirectClient) {
            next.servers[at].has_client = true;
            self.add_fault(Actor::Server(at), "gets a client of its own", next);
        }
    }

    fn master_faults(&mut self, at: usize) {
        if let Some(mut next) = self.fault(Fault::Noise)
            && !self.state.servers[at].is_paused
            && self.state.servers[at].data.len() < SERVER_BYTES_MAX
        {
            next.servers[at].write(NOISE);
            self.add_fault(Actor::Server(at), "writes what no client sent", next);
        }
        if let Some(mut next) = self.fault(Fault::BacklogOverrun)
            && !self.state.servers[at].has_gap
        {
            next.servers[at].has_gap = true;
            self.add_fault(Actor::Server(at), "loses what its backlog held", next);
        }
    }

    fn restart(&mut self, at: usize) {
        let server = self.state.servers[at];
        let is_whole = server.data.len() == server.offset;
        let keeps_data = self.config.keeps_data && is_whole;
        let kept_max = if keeps_data { server.offset } else { 0 };
        for kept in 0..=kept_max {
            let Some(mut next) = self.fault(Fault::ServerKilled) else {
                return;
            };
            next.servers[at] = server.restarted(kept);
            let description = match kept {
                0 => "is killed, and starts again with nothing",
                _ => "is killed, and starts again with an older state",
            };
            self.add_fault(Actor::Server(at), description, next);
        }
    }

    /// Adds the faults in which an outsider sends `REPLICAOF` to the server (H9).
    fn outsider_faults(&mut self, at: usize) {
        for foreign in 0..3 {
            let Some(mut next) = self.fault(Fault::Elsewhere) else {
                break;
            };
            let mut data = Stream::default();
            (0..foreign).for_each(|_| data.push(FOREIGN));
            let old = self.state.servers[at];
            next.servers[at] = Server {
                run: old.run,
                cuts: old.cuts + 1,
                is_master: true,
                replid: new_replid(&mut next),
                offset: foreign,
                data,
                ..Server::default()
            };
            let description = "is told REPLICAOF elsewhere, then NO ONE, by somebody else";
            self.add_fault(Actor::Server(at), description, next);
        }
        if let Some(mut next) = self.fault(Fault::Promoted)
            && !self.state.servers[at].is_master
        {
            let replid = new_replid(&mut next);
            next.servers[at].promote(replid);
            let description = "is told REPLICAOF NO ONE by somebody else";
            self.add_fault(Actor::Server(at), description, next);
        }
    }
}

pub(super) fn new_replid(next: &mut World) -> u8 {
    next.replids += 1;
    next.replids
}
