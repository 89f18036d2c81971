//! Reserves ports for tests, so that no other process takes them.
//!
//! The system uses the ports above 32767 for outgoing connections and for listeners on port 0. A free port in that range may be taken
//! before the test's server listens on it. Tests therefore use lower ports, in blocks. A process claims a block by listening on one of the
//! block's ports until the process ends.

use std::collections::VecDeque;
use std::net::TcpListener;
use std::sync::{Mutex, PoisonError};

/// The half-open range of ports that is divided into blocks.
const FIRST: u16 = 12_000;
const END: u16 = 32_000;
/// The ports of a development cluster of up to 5 nodes and 3 replicas, as offsets from its base port.
const OFFSETS: [u16; 21] = [
    0, 1, 2, 101, 102, 103, 104, 105, 111, 112, 113, 114, 115, 201, 211, 212, 213, 301, 302, 303, 304,
];
/// Five blocks interleave in a span of 400 ports. Each block starts 20 ports after the previous block, so its ports fall into the gaps
/// between the ports of the other blocks.
const SPAN: u16 = 400;
const STEP: u16 = 20;
const BLOCKS_PER_SPAN: u16 = 5;
/// The offset of the port that marks a block as claimed.
const CLAIM_OFFSET: u16 = 19;
/// The number of ports that `free_port` hands out in one process before it reuses ports. It then reuses the oldest port that has no
/// listener.
const SINGLE_PORTS_MAX: usize = 400;

struct ReservedPorts {
    claims: Vec<TcpListener>,
    /// The ports of this process's blocks that have not been handed out yet.
    unused: Vec<u16>,
    /// The ports that have been handed out, oldest first.
    handed_out: VecDeque<u16>,
}

static RESERVED: Mutex<ReservedPorts> = Mutex::new(ReservedPorts {
    claims: Vec::new(),
    unused: Vec::new(),
    handed_out: VecDeque::new(),
});

/// Returns a base port for a development cluster. This process owns the cluster's ports until it ends.
///
/// # Panics
/// When all blocks are taken.
pub fn free_base() -> u16 {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    reserved.claim_block()
}

/// Returns a port that this process owns until it ends.
///
/// # Panics
/// When all blocks are taken.
pub fn free_port() -> u16 {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        let must_reuse = reserved.handed_out.len() >= SINGLE_PORTS_MAX;
        let next = if must_reuse {
            reserved.handed_out.pop_front()
        } else {
            reserved.unused.pop()
        };
        let Some(port) = next else {
            let base = reserved.claim_block();
            reserved.unused.extend(OFFSETS.iter().rev().map(|n| base + n));
            continue;
        };
        reserved.handed_out.push_back(port);
        if is_free(port) {
            return port;
        }
    }
}

/// Returns a [`free_port`] on loopback, as `127.0.0.1:PORT`.
///
/// # Panics
/// When all blocks are taken.
pub fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

impl ReservedPorts {
    fn claim_block(&mut self) -> u16 {
        let blocks = (FIRST..END)
            .step_by(usize::from(SPAN))
            .flat_map(|span| (0..BLOCKS_PER_SPAN).map(move |i| span + i * STEP));
        let (base, claim) = blocks
            .filter_map(|base| Some((base, TcpListener::bind(("127.0.0.1", base + CLAIM_OFFSET)).ok()?)))
            .find(|(base, _)| OFFSETS.iter().all(|offset| is_free(base + offset)))
            .unwrap_or_else(|| panic!("no block of ports is free on loopback from {FIRST} to {END}"));
        self.claims.push(claim);
        base
    }
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn no_two_blocks_have_a_port_in_common() {
        let mut seen = BTreeSet::new();
        for block in 0..BLOCKS_PER_SPAN {
            for offset in OFFSETS.into_iter().chain([CLAIM_OFFSET]) {
                assert!(seen.insert(block * STEP + offset), "{offset} of block {block}");
            }
        }
        assert!(seen.last() < Some(&SPAN), "{seen:?}");
    }

    #[test]
    fn a_port_is_reused_only_when_it_has_no_listener() {
        let mut listeners = Vec::new();
        for _ in 0..SINGLE_PORTS_MAX {
            let port = free_port();
            assert!(
                port < END && listeners.iter().all(|(p, _)| *p != port),
                "{port} twice"
            );
            listeners.push((port, TcpListener::bind(("127.0.0.1", port)).unwrap()));
        }
        let (free, _) = listeners.remove(7);
        assert_eq!(free_port(), free);
    }
}
