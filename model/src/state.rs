//! One moment of the whole world: servers, proxies, journal, clients, and what is on its way between them.

use crate::config::{Bug, Config, FAULTS};
use crate::journal::{Journal, Past};
use crate::list::List;
use crate::message::{Body, Message, NOBODY};
use crate::stream::Stream;

/// A redis-server.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Server {
    /// Its process.
    pub(crate) run: u8,
    pub(crate) is_master: bool,
    /// The replid that it writes or is fed under, and the one before, which is valid up to `second_end`.
    pub(crate) replid: u8,
    pub(crate) second_replid: u8,
    pub(crate) second_end: u8,
    pub(crate) offset: u8,
    pub(crate) data: Stream,
    /// The replid that its replay's link was answered with, or 0 without a link.
    pub(crate) link: u8,
    /// A full sync was begun, and emptied it.
    pub(crate) is_loading: bool,
    /// Counts what cuts the capture links to it.
    pub(crate) cuts: u8,
    /// Its backlog no longer reaches back far enough.
    pub(crate) has_gap: bool,
    /// It writes nothing until it is a replica, or its cell serves again.
    pub(crate) is_paused: bool,
    /// Its replay feeds it no more.
    pub(crate) is_unfed: bool,
    /// A client is connected to it directly.
    pub(crate) has_client: bool,
}

/// Where a proxy is on the one way to become master.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, PartialOrd, Ord)]
pub(crate) enum Phase {
    #[default]
    Idle,
    Acquiring,
    /// It has an epoch, and looks at its server.
    Granted,
    Feeding,
    RecordingSession,
    Promoting,
    Capturing,
    /// Its server is a live master that may go on.
    Resuming,
    RecordingLineage,
    Serving,
    /// It serves those who are there, and nobody new: another cell is to take over.
    Leaving,
    /// The session is over. What was captured is still committed.
    Closing,
    /// Its server is a master that has to be fed anew.
    Demoting,
}

/// A proxy. Everything but `phase` is empty while it has no epoch.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Proxy {
    pub(crate) phase: Phase,
    pub(crate) epoch: u8,
    /// Ticks that it believes in its lease.
    pub(crate) lease: u8,
    /// The server's process and replid that the session is bound to.
    pub(crate) run: u8,
    pub(crate) replid: u8,
    /// The replid under which capture begins.
    pub(crate) capture_replid: u8,
    /// What the journal held when the epoch was granted, with its last session record and replid.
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

    /// Whether it takes requests.
    pub(crate) fn is_open(&self) -> bool {
        self.phase == Phase::Serving && self.is_capturing
    }
}

/// How far a client's request has come.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) enum Progress {
    #[default]
    NotSent,
    /// It waits at the cell `door`, which does not serve.
    AtDoor,
    /// The cell `door` passes it on to `proxy`.
    PassedOn,
    /// `proxy` has sent it to its server.
    Sent,
    /// It was, by a session that is over: a write may still be executed.
    SentByEnded,
    Executed,
    /// The barrier behind it was answered: the reply waits until the journal holds everything before `point`.
    Held,
    Released,
    /// The client will never know.
    Lost,
}

impl Progress {
    /// Whether a lease that is valid now, or a round that begins now, says anything about the reply (H14).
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
    /// The cell that its client is connected to, if that one passed it on, plus one.
    pub(crate) door: u8,
    /// The cells that passed it on: a bit for each.
    pub(crate) passed_by: u8,
    /// The server process that it was sent to.
    pub(crate) run: u8,
    /// What it has to see: all that anybody had been told of when it was sent.
    pub(crate) must_see: u8,
    pub(crate) sees: u8,
    pub(crate) point: u8,
    /// After the barrier's answer the lease was valid, or a quorum said who writes (H14).
    pub(crate) is_confirmed: bool,
}

/// The world.
#[derive(Clone, Copy, Hash, Debug, Default)]
pub(crate) struct State {
    pub(crate) servers: [Server; 2],
    pub(crate) proxies: List<Proxy, 3>,
    pub(crate) journal: Journal,
    /// What the leader has proposed, and what is not committed yet.
    pub(crate) log: List<Message, 2>,
    /// Messages may overtake each other, and be late by any time.
    pub(crate) network: List<Message, 8>,
    /// Writes first, then reads.
    pub(crate) requests: List<Request, 6>,
    /// Replids given so far.
    pub(crate) replids: u8,
    /// The proxies that have pinned the id of another cluster: a bit for each.
    pub(crate) misbound: u8,
    /// How often each fault may still happen.
    pub(crate) faults: [u8; FAULTS],
}

impl State {
    /// Cell 0 serves epoch 1 and cell 1 follows, or nobody has ever served.
    pub(crate) fn new(config: &Config) -> State {
        let mut state = State {
            faults: config.faults,
            replids: 1,
            ..State::default()
        };
        (0..config.proxies).for_each(|_| state.proxies.push(Proxy::default()));
        (0..config.writes + config.reads).for_each(|_| state.requests.push(Request::default()));
        state.journal.holder = NOBODY;
        state.journal.lineage.push(Past {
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
        journal.lineage.push(Past {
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

    /// The server that a proxy stands in front of.
    pub(crate) fn server_of(&self, proxy: usize) -> &Server {
        &self.servers[proxy % 2]
    }

    /// How many messages of a kind a proxy has on their way, requests, entries and answers alike.
    pub(crate) fn under_way(&self, proxy: usize, is_kind: impl Fn(&Body) -> bool) -> usize {
        let all = self.network.iter().chain(self.log.iter());
        all.filter(|m| m.proxy as usize == proxy && is_kind(&m.body))
            .count()
    }

    /// Nothing that the session of `proxy` held is released, and its clients' connections close.
    pub(crate) fn lose_clients(&mut self, proxy: usize, config: &Config) {
        for request in self.requests.iter_mut().filter(|r| r.proxy as usize == proxy) {
            let is_sent_again = request.door > 0 && config.has(Bug::ForwardsAgain);
            request.progress = match request.progress {
                Progress::Sent | Progress::Executed | Progress::Held if is_sent_again => Progress::AtDoor,
                Progress::Sent => Progress::SentByEnded,
                Progress::Executed | Progress::Held => Progress::Lost,
                progress => progress,
            };
        }
    }

    /// The session of `proxy` is over, and it waits for no answer any more.
    pub(crate) fn end_session(&mut self, proxy: usize, config: &Config) {
        self.lose_clients(proxy, config);
        self.proxies[proxy] = Proxy::default();
        for message in self.network.iter_mut().chain(self.log.iter_mut()) {
            if message.proxy as usize == proxy {
                message.proxy = NOBODY;
            }
        }
    }

    /// The process of `proxy` is gone, with the connections of those whose requests it passed on, and with its right to renew a claim.
    pub(crate) fn end_process(&mut self, proxy: usize, config: &Config) {
        self.end_session(proxy, config);
        self.misbound &= !(1 << proxy);
        if self.journal.holder as usize == proxy {
            self.journal.holder = NOBODY;
        }
        for request in self.requests.iter_mut().filter(|r| r.door as usize == proxy + 1) {
            if matches!(request.progress, Progress::AtDoor | Progress::PassedOn) {
                request.progress = Progress::Lost;
            }
        }
    }

    /// A quorum has vouched for `proxy` in a round that was begun when the barriers of `covers` had been answered.
    pub(crate) fn confirm(&mut self, proxy: usize, covers: u8, config: &Config) {
        for (at, request) in self.requests.iter_mut().enumerate() {
            let is_covered = covers >> at & 1 == 1 && request.proxy as usize == proxy;
            request.is_confirmed |= is_covered && request.progress.may_be_confirmed(config);
        }
    }

    /// The requests whose reply a round that begins now would confirm.
    pub(crate) fn covered(&self, proxy: usize, config: &Config) -> u8 {
        let counts = |r: &Request| !r.is_confirmed && r.progress.may_be_confirmed(config);
        let own = |request: &Request| request.proxy as usize == proxy && counts(request);
        let requests = self.requests.iter().enumerate();
        requests.fold(0, |all, (at, request)| all | u8::from(own(request)) << at)
    }

    /// The same moment, without what can't make a difference any more: so that moments which differ in nothing else are one.
    pub(crate) fn normalized(mut self, config: &Config) -> State {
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
            if message.proxy == NOBODY {
                (message.lease, message.covers) = (0, 0);
            }
        }
        // A request of an epoch that is over changes nothing, and nobody waits for its answer.
        let keeps_old = config.has(Bug::AdmitsAtProposal);
        let oldest = self.journal.epoch + u8::from(self.journal.is_released);
        self.network.retain(|message| {
            let is_old = message.epoch < oldest && !matches!(message.body, Body::Acquire { .. });
            message.proxy != NOBODY || !(message.body.is_answer() || (is_old && !keeps_old))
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

/// Keeps only what the request's progress makes use of.
fn forget_details(request: &mut Request) {
    let old = *request;
    let kept = Request {
        progress: old.progress,
        ..Request::default()
    };
    *request = match old.progress {
        Progress::Lost | Progress::NotSent => kept,
        Progress::SentByEnded => Request {
            proxy: old.proxy,
            run: old.run,
            ..kept
        },
        Progress::Released => Request {
            must_see: old.must_see,
            sees: old.sees,
            ..kept
        },
        Progress::AtDoor => Request {
            door: old.door,
            must_see: old.must_see,
            ..kept
        },
        Progress::PassedOn | Progress::Sent | Progress::Executed | Progress::Held => old,
    };
}
