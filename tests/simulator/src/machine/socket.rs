//! Simulates TCP connections: ordered packets, a window, retransmission during a cut, resets and keepalive.

use super::host::Host;
use super::network::{corrupt, is_open, link, travel_time};
use super::process::{self, Pid};
use super::scheduler::{Event, schedule};
use super::{clock, memory, random, trace};
use bytes::{Buf, Bytes};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most bytes that a socket has sent and its peer has not read.
const WINDOW_BYTES: usize = 256 * 1024;
const PACKET_BYTES_MAX: usize = 64 * 1024;
/// The largest packet that passes a link with a wrong MTU. TCP sends a larger one again for ever, and later bytes wait behind it.
const SMALL_PACKET_BYTES: usize = 1400;
/// The time that a link needs for one byte, at 1 Gbit/s.
const BYTE_TIME: Duration = Duration::from_nanos(8);
/// The first and the longest pause before a lost packet is sent again.
const RETRANSMISSION_PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(3200));
/// How long a socket goes on sending while no acknowledgement reaches it.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(1);
/// The time after which keepalive finds that the peer's host has lost its power.
const KEEPALIVE: Duration = Duration::from_secs(25);
/// The pause between two probes of a watched socket.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// Identifies a socket. The two sockets of a connection differ in the lowest bit.
#[derive(Clone, Copy)]
pub(super) struct Id(usize);

enum Packet {
    /// The last packet of the handshake.
    Ack,
    Data(Bytes),
    Fin,
    Reset,
}

struct State {
    owner: Pid,
    host: Host,
    /// The packets on their way to the peer, each with its earliest arrival.
    sent: VecDeque<(Duration, Packet)>,
    retransmission_pause: Duration,
    /// When the oldest packet arrived whose acknowledgement a cut has stopped.
    unacknowledged_since: Option<Duration>,
    /// How long a watched socket may stay without an answer, and when it got the last one.
    patience: (Duration, Duration),
    /// Whether the listener may accept this socket.
    is_established: bool,
    /// The bytes that were sent, and that the peer has not read.
    unread_bytes: usize,
    received: VecDeque<Bytes>,
    has_sent_fin: bool,
    has_received_fin: bool,
    error: Option<ErrorKind>,
    /// Whether the owner has closed the socket, or has ended.
    is_closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

thread_local! {
    static SOCKETS: RefCell<Vec<State>> = RefCell::default();
}

/// Gives access to a socket and its peer.
fn with<T>(Id(id): Id, access: impl FnOnce(&mut State, &mut State) -> T) -> T {
    SOCKETS.with_borrow_mut(|sockets| {
        let [own, peer] = sockets
            .get_disjoint_mut([id, id ^ 1])
            .expect("sockets come in pairs");
        access(own, peer)
    })
}

fn for_each(mut visit: impl FnMut(Id, &mut State, &mut State)) {
    for id in (0..SOCKETS.with_borrow(Vec::len)).map(Id) {
        with(id, |own, peer| visit(id, own, peer));
    }
}

impl State {
    fn new(owner: Pid) -> Self {
        State {
            owner,
            host: process::with(owner, |process| process.host),
            sent: VecDeque::new(),
            retransmission_pause: RETRANSMISSION_PAUSES.0,
            unacknowledged_since: None,
            patience: Default::default(),
            is_established: true,
            unread_bytes: 0,
            received: VecDeque::new(),
            has_sent_fin: false,
            has_received_fin: false,
            error: None,
            is_closed: false,
            reader: None,
            writer: None,
        }
    }

    fn send(&mut self, id: Id, to: Host, packet: Packet) {
        let bytes = if let Packet::Data(data) = &packet {
            data.len()
        } else {
            0
        };
        let previous = self.sent.back().map_or(Duration::ZERO, |(arrival, _)| *arrival);
        let arrival = previous.max(clock::now() + travel_time(self.host, to)) + BYTE_TIME * bytes as u32;
        if self.sent.is_empty() {
            schedule(arrival - clock::now(), Event::Arrive(id));
        }
        memory::charge_to(None, || self.sent.push_back((arrival, packet)));
    }

    fn wake(&self, waker: Option<Waker>) {
        if let Some(waker) = waker {
            waker.wake();
            process::run_soon(self.owner);
        }
    }

    fn wake_reader(&mut self) {
        let reader = self.reader.take();
        self.wake(reader);
    }

    fn wake_writer(&mut self) {
        let writer = self.writer.take();
        self.wake(writer);
    }

    /// Ends the connection on this side. As on Linux, the owner can still read the bytes that have arrived.
    fn fail(&mut self, error: ErrorKind) {
        self.error.get_or_insert(error);
        self.sent.clear();
        self.wake_reader();
        self.wake_writer();
    }

    fn close(&mut self, id: Id, peer: Host) {
        if std::mem::replace(&mut self.is_closed, true) || self.error.is_some() {
            return;
        }
        // A close with unread input resets the connection.
        if !std::mem::take(&mut self.received).is_empty() {
            self.send(id, peer, Packet::Reset);
        } else if !self.has_sent_fin {
            self.send(id, peer, Packet::Fin);
        }
    }
}

pub(super) fn pair(one: Pid, other: Pid) -> (Socket, Socket) {
    SOCKETS.with_borrow_mut(|sockets| {
        memory::charge_to(None, || sockets.extend([State::new(one), State::new(other)]));
        (Socket(Id(sockets.len() - 2)), Socket(Id(sockets.len() - 1)))
    })
}

pub(super) fn on_arrival(id: Id) {
    with(id, |own, peer| {
        let (now, loses_acks) = (
            clock::now(),
            own.host != peer.host && link(peer.host, own.host).cuts > 0,
        );
        own.unacknowledged_since = loses_acks.then(|| own.unacknowledged_since.unwrap_or(now));
        let is_stalled = own
            .unacknowledged_since
            .is_some_and(|since| now > since + UNACKNOWLEDGED_MAX);
        let is_dropped = matches!(own.sent.front(), Some((_, Packet::Data(data))) if data.len() > SMALL_PACKET_BYTES)
            && link(own.host, peer.host).mtu_faults > 0;
        if !own.sent.is_empty() && (is_stalled || is_dropped || !is_open(own.host, peer.host)) {
            schedule(own.retransmission_pause, Event::Arrive(id));
            own.retransmission_pause = RETRANSMISSION_PAUSES.1.min(own.retransmission_pause * 2);
            return;
        }
        own.retransmission_pause = RETRANSMISSION_PAUSES.0;
        match own.sent.pop_front().map(|(_, packet)| packet) {
            None => {}
            Some(Packet::Ack) => peer.is_established = true,
            Some(Packet::Reset) => peer.fail(ErrorKind::ConnectionReset),
            Some(Packet::Data(_)) if peer.is_closed || peer.error.is_some() => {
                peer.send(Id(id.0 ^ 1), own.host, Packet::Reset);
            }
            Some(Packet::Data(data)) => {
                trace::note_delivery(id.0, &data);
                memory::charge_to(None, || peer.received.push_back(data));
            }
            Some(Packet::Fin) => peer.has_received_fin = true,
        }
        peer.wake_reader();
        if let Some((arrival, _)) = own.sent.front() {
            schedule(arrival.saturating_sub(clock::now()), Event::Arrive(id));
        }
    });
}

pub(super) fn on_probe(id: Id) {
    with(id, |own, _| own.fail(ErrorKind::TimedOut));
}

pub(super) fn on_watch(id: Id) {
    with(id, |own, peer| {
        let is_lost = peer.is_closed && peer.sent.is_empty() && !own.has_received_fin;
        let is_stalled = !own.sent.is_empty() && own.retransmission_pause > RETRANSMISSION_PAUSES.0;
        if is_open(own.host, peer.host) && is_open(peer.host, own.host) && !is_lost && !is_stalled {
            own.patience.1 = clock::now();
        }
        if clock::now() - own.patience.1 >= own.patience.0 {
            own.fail(ErrorKind::TimedOut);
        } else if !own.is_closed {
            schedule(WATCH_EVERY, Event::Watch(id));
        }
    });
}

pub(super) fn close_all_of(pid: Pid) {
    for_each(|id, own, peer| {
        if own.owner == pid {
            own.close(id, peer.host);
        }
    });
}

/// Drops the sockets of a host whose power fails. Each socket loses either all or none of its packets that have not arrived yet.
pub(super) fn drop_all_of(host: Host) {
    for_each(|id, own, _| {
        if own.host == host {
            let had_packets = !own.sent.is_empty();
            own.sent.truncate(random::draw(("lost packets", host), |random| {
                random.below(2) * own.sent.len()
            }));
            // A socket that was closed before may have lost its FIN.
            if !std::mem::replace(&mut own.is_closed, true) || had_packets {
                schedule(KEEPALIVE, Event::Probe(Id(id.0 ^ 1)));
            }
        }
    });
}

pub(super) fn reset_between(one: Host, other: Host) {
    for_each(|_, own, peer| {
        if [(one, other), (other, one)].contains(&(own.host, peer.host)) {
            own.fail(ErrorKind::ConnectionReset);
        }
    });
}

/// One side of a connection.
pub(super) struct Socket(Id);

impl Socket {
    /// Keeps the listener from accepting the connection earlier than its first bytes can arrive. Only on a slow link is that worth an event.
    pub(super) fn finish_handshake(&self) {
        with(self.0, |own, peer| {
            if own.host != peer.host && !link(own.host, peer.host).extra_delay.is_zero() {
                peer.is_established = false;
                own.send(self.0, peer.host, Packet::Ack);
            }
        });
    }

    /// Works like `TCP_USER_TIMEOUT` with keepalive.
    pub(super) fn watch(&self, patience: Duration) {
        with(self.0, |own, _| own.patience = (patience, clock::now()));
        schedule(WATCH_EVERY, Event::Watch(self.0));
    }

    pub(super) fn poll_established(&self, context: &Context<'_>) -> Poll<()> {
        with(self.0, |own, _| {
            if own.is_established || own.error.is_some() {
                return Poll::Ready(());
            }
            own.reader = Some(context.waker().clone());
            Poll::Pending
        })
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        with(self.0, |own, peer| {
            if own.received.is_empty() && !own.has_received_fin {
                own.reader = Some(context.waker().clone());
                return own
                    .error
                    .map_or(Poll::Pending, |error| Poll::Ready(Err(error.into())));
            }
            while let Some(data) = own.received.front_mut().filter(|_| buf.remaining() > 0) {
                let len = data.len().min(buf.remaining());
                buf.put_slice(&data[..len]);
                data.advance(len);
                peer.unread_bytes -= len;
                if data.is_empty() {
                    own.received.pop_front();
                }
            }
            peer.wake_writer();
            Poll::Ready(Ok(()))
        })
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        with(self.0, |own, peer| {
            if let Some(error) = own.error.or(own.has_sent_fin.then_some(ErrorKind::BrokenPipe)) {
                return Poll::Ready(Err(error.into()));
            }
            if own.unread_bytes >= WINDOW_BYTES {
                own.writer = Some(context.waker().clone());
                return Poll::Pending;
            }
            let mut len = PACKET_BYTES_MAX.min(bufs.iter().map(|buf| buf.len()).sum());
            if len == 0 {
                return Poll::Ready(Ok(0));
            }
            // Some writes are short, so that a message can arrive split at any byte.
            len -= random::draw(("short writes", own.host, peer.host), |random| {
                if random.one_in(32) { random.below(len) } else { 0 }
            });
            let mut data = memory::charge_to(None, || Vec::with_capacity(len));
            for buf in bufs {
                data.extend_from_slice(&buf[..buf.len().min(len - data.len())]);
            }
            corrupt(own.host, peer.host, &mut data);
            own.unread_bytes += len;
            own.send(self.0, peer.host, Packet::Data(data.into()));
            Poll::Ready(Ok(len))
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        with(self.0, |own, peer| {
            if !std::mem::replace(&mut own.has_sent_fin, true) && own.error.is_none() {
                own.send(self.0, peer.host, Packet::Fin);
            }
        });
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        with(self.0, |own, peer| own.close(self.0, peer.host));
    }
}
