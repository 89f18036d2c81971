//! Builds the Ethernet frames that announce to neighbours which host has an address. This module does no I/O.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

type Mac = [u8; 6];

const ICMPV6: u8 = 58;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// The frame that announces `ip` at `mac`.
pub(crate) fn announcement(ip: IpAddr, mac: Mac) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => gratuitous_arp(ip, mac),
        IpAddr::V6(ip) => neighbour_advertisement(ip, mac),
    }
}

/// An ARP request for the sender's own address.
fn gratuitous_arp(ip: Ipv4Addr, mac: Mac) -> Vec<u8> {
    let fields: &[&[u8]] = &[
        &[0xff; 6],             // to all
        &mac,                   // from
        &[0x08, 0x06],          // ARP
        &[0, 1, 0x08, 0, 6, 4], // Ethernet and IPv4, and their address lengths
        &[0, 1],                // request
        &mac,                   // sender
        &ip.octets(),           // sender
        &[0; 6],                // target
        &ip.octets(),           // target
    ];
    fields.concat()
}

/// An unsolicited advertisement that overrides what neighbours have cached.
fn neighbour_advertisement(ip: Ipv6Addr, mac: Mac) -> Vec<u8> {
    let fields: &[&[u8]] = &[
        &[136, 0, 0, 0],  // type, code and space for the checksum
        &[0x20, 0, 0, 0], // the override flag
        &ip.octets(),     // target
        &[2, 1],          // one option: the target's link-layer address
        &mac,
    ];
    let mut message = fields.concat();
    let length = message.len() as u8;
    let addresses = [ip.octets(), ALL_NODES.octets()].concat();
    let sum = checksum(&[&addresses[..], &[0, length, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let fields: &[&[u8]] = &[
        &[0x33, 0x33, 0, 0, 0, 1], // to all nodes
        &mac,                      // from
        &[0x86, 0xdd],             // IPv6
        &[0x60, 0, 0, 0],          // version
        &[0, length, ICMPV6, 255], // neighbours accept no other hop limit
        &addresses,
        &message,
    ];
    fields.concat()
}

/// The Internet checksum of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let (words, _) = bytes.as_chunks();
    !words.iter().fold(0u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    })
}
