//! Lists the steps of a client's request. The request goes to any cell, which may forward it to the serving cell. The serving cell's proxy
//! sends the request to its server, and holds the reply until the reply is safe to send.
//!
//! In the model, a released reply reaches its client at once. Delaying or forwarding the reply would change nothing: the set of writes that
//! the reply must reflect was already determined when the request was sent.

use super::servers::SERVER_BYTES_MAX;
use super::{Actor, Steps};
use crate::config::{Bug, Fault};
use crate::state::{Progress, Request};

impl Steps<'_> {
    pub(super) fn client(&mut self, at: usize) {
        match self.state.requests[at].progress {
            Progress::NotSent => self.send_request(at),
            Progress::AtStandby => self.wait_at_standby(at),
            Progress::Forwarded => self.arrive(at),
            Progress::Sent | Progress::SentByEndedSession => self.execute(at),
            Progress::Executed => self.reply_to_barrier(at),
            Progress::Held => self.release(at),
            Progress::Released | Progress::Lost => {}
        }
    }

    fn is_write(&self, at: usize) -> bool {
        at < self.config.writes as usize
    }

    fn update_request(&mut self, at: usize, description: &'static str, request: Request) {
        let mut next = *self.state;
        next.requests[at] = request;
        self.add(Actor::Client(at), description, next);
    }

    /// Sends a request to any cell. All writes are interchangeable, and so are all reads, so the model sends the requests of each kind in
    /// one fixed order.
    fn send_request(&mut self, at: usize) {
        let is_first = at == 0 || at == self.config.writes as usize;
        if !is_first && self.state.requests[at - 1].progress == Progress::NotSent {
            return;
        }
        let requests = self.state.requests.iter();
        let known = requests.filter(|r| r.progress == Progress::Released);
        let request = Request {
            must_see: known.fold(0, |all, r| all | r.sees),
            ..Request::default()
        };
        for cell in 0..self.state.proxies.len() {
            if self.state.proxies[cell].is_open() {
                let description = match self.is_write(at) {
                    true => "is a write, and sent on",
                    false => "is a read, and sent on",
                };
                self.update_request(at, description, self.sent_by(cell, request));
            } else if self.config.forwards {
                let waits = Request {
                    progress: Progress::AtStandby,
                    standby: cell as u8 + 1,
                    ..request
                };
                self.update_request(at, "comes to a cell that does not serve", waits);
            }
        }
        self.send_directly(at, request);
        if self.config.caches && !self.is_write(at) {
            self.read_cache(at, request);
        }
    }

    /// Answers a read from a client's cache. Invalidation messages keep the cache up to date with the last commit of the client's cell. The
    /// cell closes the client's connection when the lease lapses (H30).
    fn read_cache(&mut self, at: usize, request: Request) {
        for proxy in self.state.proxies.iter() {
            if proxy.serves() && (proxy.lease > 0 || self.config.has(Bug::KeepsCachingClients)) {
                let cached = Request {
                    progress: Progress::Released,
                    sees: self.state.journal.stream.prefix(proxy.committed).effects(),
                    ..request
                };
                self.update_request(at, "is answered from a client's cache", cached);
            }
        }
    }

    /// Sends a request directly to a master, which replies at once because no proxy holds the reply (H27). Requests to a replica are not
    /// modelled, because a replica guarantees its direct clients nothing and refuses their writes.
    fn send_directly(&mut self, at: usize, request: Request) {
        for (number, server) in self.state.servers.into_iter().enumerate() {
            if server.has_client && server.is_master && server.data.len() < SERVER_BYTES_MAX {
                let mut next = *self.state;
                if self.is_write(at) {
                    next.servers[number].write(at as u8 + 1);
                }
                next.requests[at] = Request {
                    progress: Progress::Released,
                    sees: next.servers[number].data.effects(),
                    ..request
                };
                self.add(Actor::Client(at), "is answered by a server directly", next);
            }
        }
    }

    fn sent_by(&self, cell: usize, request: Request) -> Request {
        Request {
            progress: Progress::Sent,
            proxy: cell as u8,
            run: self.state.proxies[cell].run,
            ..request
        }
    }

    fn wait_at_standby(&mut self, at: usize) {
        let mut request = self.state.requests[at];
        let standby = request.standby as usize - 1;
        if self.state.proxies[standby].is_open() {
            request.standby = 0;
            let description = "is sent on by its cell, which serves by now";
            return self.update_request(at, description, self.sent_by(standby, request));
        }
        self.forward(at, standby);
    }

    /// Forwards a request to the cell that the forwarding cell believes to be the writer. This belief may be outdated, so the target may be
    /// any cell that has ever been the writer.
    fn forward(&mut self, at: usize, from: usize) {
        let request = self.state.requests[at];
        for to in 0..self.state.proxies.len() {
            if to != from && self.state.journal.writers >> to & 1 == 1 {
                let passed = Request {
                    progress: Progress::Forwarded,
                    proxy: to as u8,
                    forwarded_by: request.forwarded_by | 1 << from,
                    ..request
                };
                self.update_request(at, "is passed on to another cell", passed);
            }
        }
    }

    fn arrive(&mut self, at: usize) {
        let mut request = self.state.requests[at];
        let cell = request.proxy as usize;
        if !self.state.proxies[cell].serves() {
            self.meet_stranger(at);
        }
        if self.state.proxies[cell].is_open() {
            let description = "is sent on by the cell that it was passed on to";
            self.update_request(at, description, self.sent_by(cell, request));
        } else if self.config.has(Bug::ForwardsTwice) {
            self.forward(at, cell);
        } else {
            request.progress = Progress::AtStandby;
            self.update_request(at, "comes back, since that cell does not serve", request);
        }
    }

    /// Adds the fault in which another program answers at the writer's address. That program holds none of this journal's data, and does
    /// not know the writer's holder id (H26).
    fn meet_stranger(&mut self, at: usize) {
        let Some(mut next) = self.fault(Fault::StrangerAtAddress) else {
            return;
        };
        let (request, description) = (&mut next.requests[at], "is passed on to a stranger, and answered");
        if self.config.has(Bug::ForwardsWithoutProof) {
            request.progress = Progress::Released;
            request.sees = u8::from(self.is_write(at)) << (at + 1);
            return self.add_fault(Actor::Client(at), description, next);
        }
        request.progress = Progress::AtStandby;
        let description = "comes back, since a stranger can't confirm the holder id";
        self.add_fault(Actor::Client(at), description, next);
    }

    fn execute(&mut self, at: usize) {
        let (request, is_write) = (self.state.requests[at], self.is_write(at));
        let server = *self.state.server_of(request.proxy as usize);
        let is_ended = request.progress == Progress::SentByEndedSession;
        let can_execute = match is_write {
            true => server.is_master && !server.is_paused && server.data.len() < SERVER_BYTES_MAX,
            false => !is_ended,
        };
        if server.run != request.run || server.is_loading || !can_execute {
            return;
        }
        let mut next = *self.state;
        let server = &mut next.servers[request.proxy as usize % 2];
        if is_write {
            server.write(at as u8 + 1);
        }
        let sees = server.data.effects();
        next.requests[at].sees = sees;
        next.requests[at].progress = match is_ended {
            true => Progress::Lost,
            false if is_write && self.config.has(Bug::DoesNotHold) => Progress::Released,
            false => Progress::Executed,
        };
        self.add(Actor::Client(at), "is executed", next);
    }

    /// Lets the server answer the barrier that follows the request. The request's own reply has already arrived. The barrier's reply gives
    /// the server's role, replid and offset together.
    fn reply_to_barrier(&mut self, at: usize) {
        let cell = self.state.requests[at].proxy as usize;
        let (proxy, server) = (self.state.proxies[cell], *self.state.server_of(cell));
        let is_known = server.run == proxy.run || self.config.has(Bug::BarrierOfAnyProcess);
        if !is_known || !server.is_master || server.is_loading {
            return;
        }
        if server.replid != proxy.replid && !self.config.has(Bug::BarrierWithoutReplid) {
            return self.server_changed(cell, "finds another history at its server", *self.state);
        }
        let mut next = *self.state;
        next.requests[at].progress = Progress::Held;
        next.requests[at].barrier_offset = server.offset;
        self.add(Actor::Client(at), "has its barrier answered", next);
    }

    fn release(&mut self, at: usize) {
        let mut request = self.state.requests[at];
        let proxy = self.state.proxies[request.proxy as usize];
        let is_confirmed = request.is_confirmed || self.config.has(Bug::ReleasesWithoutLease);
        if proxy.committed >= request.barrier_offset && is_confirmed && proxy.is_capturing {
            request.progress = Progress::Released;
            self.update_request(at, "is answered: the reply leaves", request);
        }
    }
}
