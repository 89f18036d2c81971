//! Damage in the files: where it was found, and which patches stand in for earlier damage.

use super::layout::Lies;
use super::patch::{PATCH_BIT, Patches};
use std::path::PathBuf;

/// What was found damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rot {
    /// The file.
    pub path: PathBuf,
    /// The segment's number; a patch's belongs to no segment.
    pub segment: Option<u32>,
    /// Where in the file, bytes: the damage is there or behind it.
    pub offset: u64,
}

impl Rot {
    /// At byte `offset` of `number`, a segment or a patch, which lies there.
    pub(crate) fn at(lies: &Lies, number: u32, offset: u32) -> Rot {
        Rot {
            path: lies.path.to_path_buf(),
            segment: (number & PATCH_BIT == 0).then_some(number),
            offset: lies.byte(offset),
        }
    }
}

/// What is told at start and does not change while the node runs.
#[derive(Debug, Default)]
pub(crate) struct Known {
    pub(crate) patches: Patches,
}
