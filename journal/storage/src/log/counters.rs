//! Counts a disk's damage and repairs.

use std::ops::Add;

/// The counts of a disk's damage and repairs since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskTally {
    /// How often corruption was found. The same damage may be counted again until it is repaired.
    pub rot_met: u64,
    /// How many ranges of the log were fetched from other nodes.
    pub ranges_repaired: u64,
    /// How often one of the files that store their value twice was repaired. Those files are the vote file, the identity file and the file
    /// `end`.
    pub copies_mended: u64,
    /// How often all files were reread.
    pub passes: u64,
}

impl Add for DiskTally {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        DiskTally {
            rot_met: self.rot_met + other.rot_met,
            ranges_repaired: self.ranges_repaired + other.ranges_repaired,
            copies_mended: self.copies_mended + other.copies_mended,
            passes: self.passes + other.passes,
        }
    }
}
