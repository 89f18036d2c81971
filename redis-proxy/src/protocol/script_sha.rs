//! Computes the name under which a server keeps a script.

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// The SHA-1 of a script, as lower-case hexadecimal digits.
pub(crate) type Sha = [u8; 40];

pub(crate) fn sha_of(script: &[u8]) -> Sha {
    let (mut sha, hash) = ([0; 40], digest(&SHA1_FOR_LEGACY_USE_ONLY, script));
    let nibbles = hash.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 15]);
    for (digit, nibble) in sha.iter_mut().zip(nibbles) {
        *digit = b"0123456789abcdef"[usize::from(nibble)];
    }
    sha
}

/// Returns the name in a command's argument, whose letters may have any case.
pub(crate) fn named(argument: &[u8]) -> Option<Sha> {
    let mut sha = Sha::try_from(argument).ok()?;
    sha.make_ascii_lowercase();
    Some(sha)
}
