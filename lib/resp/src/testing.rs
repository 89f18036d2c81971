//! Provides the helpers that the unit tests of several modules share.

use crate::reply::Value;
use crate::stream::encode_command;
use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use proptest::sample::Index;

pub(crate) fn bulk(text: &str) -> Value {
    Value::Bulk(Bytes::copy_from_slice(text.as_bytes()))
}

pub(crate) fn encode(commands: &[&[&str]]) -> Vec<u8> {
    let mut out = BytesMut::new();
    for command in commands {
        encode_command(&Vec::from_iter(command.iter().map(|a| a.as_bytes())), &mut out);
    }
    out.to_vec()
}

/// Returns where each piece of `bytes` starts and ends, if they are cut at `cuts`. A cut beyond the end wraps around.
pub(crate) fn pieces(bytes: &[u8], cuts: &[usize]) -> Vec<(usize, usize)> {
    let mut cuts: Vec<usize> = cuts.iter().map(|c| c % (bytes.len() + 1)).collect();
    cuts.extend([0, bytes.len()]);
    cuts.sort_unstable();
    cuts.windows(2).map(|w| (w[0], w[1])).collect()
}

/// Generates a position in an input, and a byte to write at that position. In 70% of the cases it generates `None` instead.
pub(crate) fn any_flip() -> impl Strategy<Value = Option<(Index, u8)>> {
    prop::option::weighted(0.3, (any::<Index>(), any::<u8>()))
}

pub(crate) fn apply_flip(flip: Option<(Index, u8)>, bytes: &mut [u8]) {
    if let Some((at, byte)) = flip.filter(|_| !bytes.is_empty()) {
        *at.get_mut(bytes) = byte;
    }
}
