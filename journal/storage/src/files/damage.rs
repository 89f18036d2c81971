//! Describes where corruption was found.

use super::editlog::PATCH_BIT;
use super::layout::EditlogLocation;
use std::path::PathBuf;

/// The location of corruption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rot {
    /// The file.
    pub path: PathBuf,
    /// The editlog's number, or `None` if the corruption is in a patch.
    pub segment: Option<u32>,
    /// The byte offset in the file. The corruption is at or after it.
    pub offset: u64,
}

impl Rot {
    /// Locates byte `offset` of the editlog or patch `number`. `location` says where that editlog or patch is stored.
    pub(crate) fn at(location: &EditlogLocation, number: u32, offset: u32) -> Rot {
        Rot {
            path: location.path.to_path_buf(),
            segment: (number & PATCH_BIT == 0).then_some(number),
            offset: location.file_offset(offset),
        }
    }
}
