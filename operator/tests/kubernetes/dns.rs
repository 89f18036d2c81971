//! Runs the name server of all Pods. It behaves like the worst possible cache: after a Pod's address changes, it returns the old address
//! for the whole cache time. It knows only IPv4 addresses, because the headless Services are single-stack.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Mutex;
use std::time::{Duration, Instant};

pub(super) const ADDRESS: &str = "10.78.0.1";
/// The cache time, until a test sets another value. CoreDNS caches for 30 s.
pub(super) const SHORT_CACHE: Duration = Duration::from_secs(2);
const HEADER_BYTES: usize = 12;
const TYPE_A: [u8; 2] = [0, 1];

/// The DNS records. They can be global, because each test has its own process.
static ZONE: Mutex<Zone> = Mutex::new(Zone {
    addresses: BTreeMap::new(),
    cache: SHORT_CACHE,
});

struct Zone {
    /// The addresses of each name. Each address is paired with the time at which the cache starts to return it.
    addresses: BTreeMap<String, Vec<(Instant, Ipv4Addr)>>,
    cache: Duration,
}

pub(super) fn start() {
    let socket = UdpSocket::bind((ADDRESS, 53)).unwrap();
    std::thread::spawn(move || {
        let mut query = [0; 512];
        loop {
            let (length, client) = socket.recv_from(&mut query).unwrap();
            // The client's Pod may be gone.
            drop(socket.send_to(&response(&query[..length]), client));
        }
    });
}

pub(super) fn cache_for(time: Duration) {
    ZONE.lock().unwrap().cache = time;
}

pub(super) fn publish(name: &str, ip: &str) {
    let zone = &mut *ZONE.lock().unwrap();
    let addresses = zone.addresses.entry(name.to_owned()).or_default();
    let delay = if addresses.is_empty() {
        Duration::ZERO
    } else {
        zone.cache
    };
    addresses.push((Instant::now() + delay, ip.parse().unwrap()));
}

fn look_up(name: &str) -> Option<Ipv4Addr> {
    let zone = ZONE.lock().unwrap();
    let addresses = zone.addresses.get(name)?;
    let newest = addresses.iter().rfind(|(from, _)| *from <= Instant::now());
    newest.map(|(_, ip)| *ip)
}

/// Builds the response to a query, in the format of RFC 1035, section 4.1.
fn response(query: &[u8]) -> Vec<u8> {
    let (mut labels, mut at) = (Vec::new(), HEADER_BYTES);
    while query[at] != 0 {
        let end = at + 1 + usize::from(query[at]);
        labels.push(str::from_utf8(&query[at + 1..end]).unwrap());
        at = end;
    }
    let found = look_up(&labels.join("."));
    let record = found.filter(|_| query[at + 1..at + 3] == TYPE_A);
    let code = if found.is_some() { 0 } else { 3 };
    let mut response = query[..at + 5].to_vec();
    let answers = record.is_some().into();
    response[2..HEADER_BYTES].copy_from_slice(&[0x85, 0x80 | code, 0, 1, 0, answers, 0, 0, 0, 0]);
    if let Some(ip) = record {
        // The record has a pointer to the question's name, type A, class IN, a TTL of 0, and a data length of four bytes.
        response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        response.extend(ip.octets());
    }
    response
}
