//! Seals an editlog before it is full, so that a trim can remove its records sooner. That is an *early roll*.
//!
//! An early roll takes no spare, so it never reduces the reserve of a full disk. Without free space it waits for a later record.

use super::Writer;
use crate::files::editlog;
use crate::record::error::Failure;
use crate::record::types::LogRecord;

/// Sees each record before it is written, and returns whether that record must begin a new editlog.
pub(crate) type RollRule = Box<dyn FnMut(&LogRecord) -> bool + Send>;

impl Writer {
    pub(crate) fn set_roll_rule(&mut self, rule: RollRule) {
        self.roll_rule = Some(rule);
    }

    /// Rolls early, unless no record has followed the last early roll.
    pub(crate) fn roll_early(&mut self) -> Result<(), Failure> {
        let has_just_rolled =
            editlog::follows_early_roll(self.active.header.generation) && self.active.log.ids.runs.is_empty();
        self.wants_early_roll |= !has_just_rolled;
        self.roll_early_if_wanted()
    }

    pub(super) fn roll_early_if_wanted(&mut self) -> Result<(), Failure> {
        if !self.wants_early_roll || !self.space.fits_another_editlog() {
            return Ok(());
        }
        let (file, path) = (self.active.file.clone(), self.path.clone());
        self.roll_into(|_| None)?;
        // Most of the sealed file may be zeros or preallocated space.
        let end = self.active.header.previous_end.offset;
        file.set_len(end.into()).map_err(Failure::new("shorten", &path))
    }
}
