//! Defines one state of the whole modelled system: servers, proxies, journal, clients, and the messages in flight.

use crate::config::{Bug, Config, FAULTS};
use crate::journal::{Journal, LineageStep};
use crate::list::List;
use crate::message::{Body, Message, NO_PROXY};
use crate::stream::Stream;

/// A redis-server.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Server {
    /// The number that identifies the server's process, like Redis' run_id.
    pub(crate) run: u8,
    pub(crate) is_master: bool,
    /// Its current replid. `second_replid` is the previous one, which is valid up to `second_end`.
    pub(crate) replid: u8,
    pub(crate) second_replid: u8,
    pub(crate) second_end: u8,
    pub(crate) offset: u8,
    pub(crate) data: Stream,
    /// The replid that the replay sent in reply to this server's PSYNC, or 0 if the server has no replication link.
    pub(crate) link: u8,
    /// Whether a full sync has begun and emptied the server.
    pub(crate) is_loading: bool,
    /// Counts the events that cut the server's capture links. Each such event cuts all of them. A capture link is the connection on which a
    /// proxy reads the server's stream.
    pub(crate) cuts: u8,
    /// Whether the server's backlog has lost bytes that the proxy has not captured yet.
    pub(crate) has_gap: bool,
    /// Whether the server's writes are paused. The pause ends when the server becomes a replica, or when its cell serves again.
    pub(crate) is_paused: bool,
    /// Whether the replay has stopped sending the journal's stream to this server.
    pub(crate) is_unfed: bool,
    /// Whether a client is connected to it directly.
    pub(crate) has_client: bool,
}

/// A proxy's current step in the takeover that makes its server the master.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, PartialOrd, Ord)]
pub(crate) enum Phase {
    #[default]
    Idle,
    Acquiring,
    /// The proxy has an epoch, and inspects its server.
    Granted,
    Feeding,
    RecordingSession,
    Promoting,
    Capturing,
    /// The server is still running as the master, and may continue without a new promotion.
    Resuming,
    RecordingLineage,
    Serving,
    /// The proxy finishes its requests and accepts no new ones, because another cell is to take over.
    Leaving,
    /// The session is over. The proxy still commits the bytes that it captured.
    Closing,
    /// The server is a master that must become a replica and resync.
    Demoting,
}

/// A proxy. All fields except `phase` are empty while the proxy has no epoch.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Proxy {
    pub(crate) phase: Phase,
    pub(crate) epoch: u8,
    /// The number of ticks until the proxy's lease ends, by the proxy's own clock.
    pub(crate) lease: u8,
    /// The server's process and replid that the session is bound to.
    pub(crate) run: u8,
    pub(crate) replid: u8,
    /// The replid under which capture begins.
    pub(crate) capture_replid: u8,
    /// The journal's bytes when the epoch was granted. `seen_run` is the server process in the journal's last session record at that time,
    /// and `seen_replid` is the journal's replid at that time.
    pub(crate) base: Stream,
    pub(crate) seen_run: u8,
    pub(crate) seen_replid: u8,
    pub(crate) captured: Stream,
    pub(crate) is_capturing: bool,
    pub(crate) cuts: u8,
    pub(crate) committed: u8,
    pub(crate) sent: u8,
}

impl Proxy {
    /// Whether it answers clients.
    pub(crate) fn serves(&self) -> bool {
        matches!(self.phase, Phase::Serving | Phase::Leaving)
    }

    /// Whether it accepts new requests.
    pub(crate) fn is_open(&self) -> bool {
        self.phase == Phase::Serving && self.is_capturing
    }
}

/// The stage of a client's request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) enum Progress {
    #[default]
    NotSent,
    /// The request waits at the cell `standby`, which does not serve.
    AtStandby,
    /// The cell `standby` forwards the request to `proxy`.
    Forwarded,
    /// `proxy` has sent the request to its server.
    Sent,
    /// A session sent the request and then ended. If the request is a write, the server may still execute it.
    SentByEndedSession,
    Executed,
    /// The server has answered the request's barrier. A *barrier* is the proxy's query for the server's replication offset, which runs
    /// after the request. The client's reply waits until the journal holds everything before that offset, `barrier_offset`.
    Held,
    Released,
    /// The client will never get a reply.
    Lost,
}

impl Progress {
    /// Whether a request at this stage can be confirmed now (H14). The confirmation comes from a lease that is valid now, or from a quorum
    /// round that begins now.
    fn may_be_confirmed(self, config: &Config) -> bool {
        let is_early = matches!(self, Progress::Sent | Progress::Executed);
        self == Progress::Held || (is_early && config.has(Bug::LeaseBeforeBarrier))
    }
}

/// A client's request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Request {
    pub(crate) progress: Progress,
    pub(crate) proxy: u8,
    /// The number of the standby cell that the client is connected to, plus 1. It is 0 if the client is not connected to a standby.
    pub(crate) standby: u8,
    /// One bit for each cell that forwarded the request.
    pub(crate) forwarded_by: u8,
    /// The server process that the request was sent to.
    pub(crate) run: u8,
    /// The writes that the reply must reflect. These are all the writes that any client had seen when the request was sent.
    pub(crate) must_see: u8,
    pub(crate) sees: u8,
    pub(crate) barrier_offset: u8,
    /// Whether the proxy was confirmed as the writer after the barrier's reply arrived. Either a valid lease or a quorum can confirm it
    /// (H14).
    pub(crate) is_confirmed: bool,
}

/// One state of the world.
#[derive(Clone, Copy, Hash, Debug, Default)]
pub(crate) struct World {
    pub(crate) servers: [Server; 2],
    pub(crate) proxies: List<Proxy, 3>,
    pub(crate) journal: Journal,
    /// The entries that the leader has proposed and that are not committed yet.
    pub(crate) log: List<Message, 2>,
    /// The messages in flight. They may arrive in any order, after any delay.
    pub(crate) network: List<Message, 8>,
    /// Writes first, then reads.
    pub(crate) requests: List<Request, 6>,
    /// The number of replids created so far.
    pub(crate) replids: u8,
    /// One bit for each proxy. The bit is set if the proxy has taken on the id of another cluster. The proxy keeps that wrong id until its
    /// process ends.
    pub(crate) wrong_cluster: u8,
    /// How often each fault may still happen.
    pub(crate) faults: [u8; FAULTS],
}

impl World {
    /// Returns the initial state. Normally cell 0 serves epoch 1 and cell 1 follows. If `config.starts_idle` is set, no cell has served
    /// yet.
    pub(crate) fn new(config: &Config) -> World {
        let mut state = World {
            faults: config.faults,
            replids: 1,
            ..World::default()
        };
        (0..config.proxies).for_each(|_| state.proxies.push(Proxy::default()));
        (0..config.writes + config.reads).for_each(|_| state.requests.push(Request::default()));
        state.journal.holder = NO_PROXY;
        state.journal.lineage.push(LineageStep {
            replid: 1,
            start: 0,
            epoch: 0,
        });
        // The processes of the two servers never have the same number.
        state.servers[0].run = 1;
        state.servers[1].run = 8;
        if config.starts_idle {
            return state;
        }
        state.replids = 2;
        let journal = &mut state.journal;
        journal.lineage.push(LineageStep {
            replid: 2,
            start: 0,
            epoch: 1,
        });
        (journal.epoch, journal.holder, journal.run) = (1, 0, 1);
        (journal.writers, journal.lease) = (1, config.lease);
        for server in &mut state.servers {
            (server.replid, server.second_replid) = (2, 1);
        }
        state.servers[0].is_master = true;
        state.servers[1].link = 2;
        state.proxies[0] = Proxy {
            phase: Phase::Serving,
            epoch: 1,
            lease: config.lease,
            run: 1,
            replid: 2,
            is_capturing: true,
            ..Proxy::default()
        };
        state
    }

    /// Returns the server of a proxy.
    pub(crate) fn server_of(&self, proxy: usize) -> &Server {
        &self.servers[proxy % 2]
    }

    /// Counts a proxy's messages of one kind that are in flight. The count includes requests and responses in the network, and uncommitted
    /// entries in the log.
    pub(crate) fn count_in_flight(&self, proxy: usize, is_kind: impl Fn(&Body) -> bool) -> usize {
        let all = self.network.iter().chain(self.log.iter());
        all.filter(|m| m.proxy as usize == proxy && is_kind(&m.body))
            .count()
    }

    /// Closes the client connections of `proxy`. None of its held replies is released.
    pub(crate) fn lose_clients(&mut self, proxy: usize, config: &Config) {
        for request in self.requests.iter_mut().filter(|r| r.proxy as usize == proxy) {
            let is_sent_again = request.standby > 0 && config.has(Bug::ForwardsAgain);
            request.progress = match request.progress {
                Progress::Sent | Progress::Executed | Progress::Held if is_sent_again => Progress::AtStandby,
                Progress::Sent => Progress::SentByEndedSession,
                Progress::Executed | Progress::Held => Progress::Lost,
                progress => progress,
            };
        }
    }

    /// Ends the session of `proxy`. The proxy no longer receives the responses to its earlier requests.
    pub(crate) fn end_session(&mut self, proxy: usize, config: &Config) {
        self.lose_clients(proxy, config);
        self.proxies[proxy] = Proxy::default();
        for message in self.network.iter_mut().chain(self.log.iter_mut()) {
            if message.proxy as usize == proxy {
                message.proxy = NO_PROXY;
            }
        }
    }

    /// Ends the process of `proxy`. The clients whose requests it was forwarding lose their connections. The next process is not the holder
    /// of the epoch, so it cannot claim a new epoch before the lease has ended.
    pub(crate) fn end_process(&mut self, proxy: usize, config: &Config) {
        self.end_session(proxy, config);
        self.wrong_cluster &= !(1 << proxy);
        if self.journal.holder as usize == proxy {
            self.journal.holder = NO_PROXY;
        }
        let is_at_proxy = |r: &&mut Request| r.standby as usize == proxy + 1;
        for request in self.requests.iter_mut().filter(is_at_proxy) {
            if matches!(request.progress, Progress::AtStandby | Progress::Forwarded) {
                request.progress = Progress::Lost;
            }
        }
    }

    /// Marks the requests in the bit set `covers` as confirmed. Call this when a quorum round has confirmed that `proxy` is the writer.
    /// That round began after the barriers of those requests were answered.
    pub(crate) fn confirm(&mut self, proxy: usize, covers: u8, config: &Config) {
        for (at, request) in self.requests.iter_mut().enumerate() {
            let is_covered = covers >> at & 1 == 1 && request.proxy as usize == proxy;
            request.is_confirmed |= is_covered && request.progress.may_be_confirmed(config);
        }
    }

    /// Returns the bit set of the requests that a quorum round would confirm if the round began now.
    pub(crate) fn covered(&self, proxy: usize, config: &Config) -> u8 {
        let counts = |r: &Request| !r.is_confirmed && r.progress.may_be_confirmed(config);
        let is_covered = |request: &Request| request.proxy as usize == proxy && counts(request);
        let requests = self.requests.iter().enumerate();
        requests.fold(0, |all, (at, request)| all | u8::from(is_covered(request)) << at)
    }

    /// Clears everything that can no longer matter, so that equivalent states become equal.
    pub(crate) fn normalized(mut self, config: &Config) -> World {
        let proxies = self.proxies;
        for request in self.requests.iter_mut() {
            let has_lease = || proxies[request.proxy as usize].lease > 0;
            request.is_confirmed |= request.progress.may_be_confirmed(config) && has_lease();
            forget_details(request);
        }
        let is_waiting = |r: &Request| !r.is_confirmed && r.progress.may_be_confirmed(config);
        let waiting = self.requests.iter().enumerate();
        let waiting = waiting.fold(0, |all, (at, request)| all | u8::from(is_waiting(request)) << at);
        for message in self.network.iter_mut().chain(self.log.iter_mut()) {
            message.covers &= waiting;
            if message.proxy == NO_PROXY {
                (message.lease, message.covers) = (0, 0);
            }
        }
        // Drop a message if its sender is gone and the message can change nothing. That is true of a response, and of a request from an
        // epoch that has ended.
        let keeps_old = config.has(Bug::AdmitsAtProposal);
        let oldest = self.journal.epoch + u8::from(self.journal.is_released);
        self.network.retain(|message| {
            let is_old = message.epoch < oldest && !matches!(message.body, Body::Acquire { .. });
            message.proxy != NO_PROXY || !(message.body.is_response() || (is_old && !keeps_old))
        });
        self.network.sort_unstable();
        if self.log.is_empty() {
            self.journal.leader_waits = false;
        }
        if self.journal.is_released {
            self.journal.lease = 0;
        }
        if !config.forwards {
            self.journal.writers = 0;
        }
        self
    }
}

/// Clears the fields that the request does not use at its current stage.
fn forget_details(request: &mut Request) {
    let old = *request;
    let kept = Request {
        progress: old.progress,
        ..Request::default()
    };
    *request = match old.progress {
        Progress::Lost | Progress::NotSent => kept,
        Progress::SentByEndedSession => Request {
            proxy: old.proxy,
            run: old.run,
            ..kept
        },
        Progress::Released => Request {
            must_see: old.must_see,
            sees: old.sees,
            ..kept
        },
        Progress::AtStandby => Request {
            standby: old.standby,
            must_see: old.must_see,
            ..kept
        },
        Progress::Forwarded | Progress::Sent | Progress::Executed | Progress::Held => old,
    };
}
