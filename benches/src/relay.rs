//! Carries connections between network namespaces, and delays their bytes as a long link would.
//!
//! Each zone runs one relay. A connection to another zone passes through two of them:
//!
//! ```text
//! caller ─TCP─▶ its zone's relay ─Unix socket─▶ the other zone's relay ─TCP─▶ node
//!               (delays both directions)        (adds no delay)
//! ```
//!
//! The relay uses blocking threads, because their sleep is accurate to about 0.1 ms and tokio's timer only to 1 ms. Bytes are due a fixed
//! time after they arrive, so the delays of consecutive writes overlap and don't add up.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// The time that the relay adds to a round trip, by default.
pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(20);
/// The relay prints this line once it listens.
pub(crate) const READY: &str = "the relay listens";
const READ_BYTES: usize = 64 << 10;
/// The number of reads that may be on their way in one direction. The sender waits beyond that.
const CHUNKS_MAX: usize = 4096;

#[derive(clap::Args)]
pub(crate) struct RelayArgs {
    /// The directory of the Unix sockets, which all zones share.
    dir: PathBuf,
    /// An address in this zone that other zones may reach.
    #[arg(long)]
    export: Vec<SocketAddr>,
    /// An address to listen on, and the exported address that it leads to.
    #[arg(long, num_args = 2)]
    import: Vec<SocketAddr>,
    /// The time to add to a round trip.
    #[arg(long, default_value_t = ROUND_TRIP.as_millis() as u64)]
    round_trip_ms: u64,
}

/// Relays connections until the process is killed.
pub(crate) fn run(args: &RelayArgs) -> io::Result<()> {
    let socket_of = |address: SocketAddr| args.dir.join(address.to_string());
    for &address in &args.export {
        let listener = UnixListener::bind(socket_of(address))?;
        spawn(move || {
            for caller in listener.incoming().flatten() {
                // If the node is down, dropping the caller closes its connection.
                if let Ok(node) = TcpStream::connect(address) {
                    join(node, caller, Duration::ZERO);
                }
            }
        });
    }
    let delay = Duration::from_millis(args.round_trip_ms) / 2;
    for pair in args.import.chunks(2) {
        let (listener, socket) = (TcpListener::bind(pair[0])?, socket_of(pair[1]));
        spawn(move || {
            for caller in listener.incoming().flatten() {
                if let Ok(zone) = UnixStream::connect(&socket) {
                    join(caller, zone, delay);
                }
            }
        });
    }
    println!("{READY}");
    loop {
        std::thread::park();
    }
}

/// Copies in both directions, each with this delay.
fn join(tcp: TcpStream, unix: UnixStream, delay: Duration) {
    tcp.set_nodelay(true).expect("a socket's option");
    let (tcp, unix) = (Arc::new(tcp), Arc::new(unix));
    copy_late::<TcpStream, UnixStream>(Arc::clone(&tcp), Arc::clone(&unix), delay);
    copy_late::<UnixStream, TcpStream>(unix, tcp, delay);
}

/// Starts the threads that write each byte of `from` to `to`, `delay` after it arrived. They pass the end of the stream on too.
fn copy_late<R, W>(from: Arc<R>, to: Arc<W>, delay: Duration)
where
    R: Send + Sync + 'static,
    W: AsFd + Send + Sync + 'static,
    for<'a> &'a R: Read,
    for<'a> &'a W: Write,
{
    let (arrived, on_the_way) = sync_channel(CHUNKS_MAX);
    spawn(move || {
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(length @ 1..) = (&*from).read(&mut buffer)
            && arrived
                .send((Instant::now() + delay, buffer[..length].to_vec()))
                .is_ok()
        {}
    });
    spawn(move || {
        for (due, bytes) in on_the_way {
            sleep(due.saturating_duration_since(Instant::now()));
            if (&*to).write_all(&bytes).is_err() {
                break;
            }
        }
        // The peer may have closed the connection already.
        let _ = rustix::net::shutdown(&*to, rustix::net::Shutdown::Write);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_arrive_in_order_and_never_early() {
        let (mut sender, from) = UnixStream::pair().unwrap();
        let (to, mut receiver) = UnixStream::pair().unwrap();
        copy_late::<UnixStream, UnixStream>(Arc::new(from), Arc::new(to), ROUND_TRIP);
        sender.write_all(b"first, ").unwrap();
        sleep(ROUND_TRIP / 2);
        let last_write = Instant::now();
        sender.write_all(b"second").unwrap();
        drop(sender);
        assert_eq!(io::read_to_string(&mut receiver).unwrap(), "first, second");
        assert!(last_write.elapsed() >= ROUND_TRIP);
    }
}
