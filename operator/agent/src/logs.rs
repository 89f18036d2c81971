//! Rotates and reads the logs of processes. A process appends to its file directly, because a pipe would break when the agent ends.

use redoubt_env::files::{Files, Mode, RealFiles, if_found, read_end, write_private};
use redoubt_security::redact;
use std::io;
use std::path::Path;

/// A log is rotated beyond this size. One older file is kept.
const LOG_BYTES_MAX: u64 = 8 << 20;
/// `last_line` reads only this number of bytes from the end of a log.
const TAIL_BYTES: u64 = 4096;
/// Maximum length of the line in a report.
const LINE_CHARS_MAX: usize = 400;

/// Moves the end of an oversized log to `NAME.log.1`, and empties the log. A line that is written between the two steps is lost.
pub(crate) fn rotate(files: &dyn Files, path: &Path) -> io::Result<()> {
    if let Some(log) = if_found(files.open(path, Mode::Write))?
        && log.len()? > LOG_BYTES_MAX
    {
        let older = read_end(&*log, LOG_BYTES_MAX)?;
        // Truncate the log first, so that rotation works on a full disk.
        log.set_len(0)?;
        write_private(&RealFiles, &path.with_extension("log.1"), &older)?;
    }
    Ok(())
}

/// Returns the log line that most likely explains why a process ended.
pub(crate) fn last_line(files: &dyn Files, path: &Path) -> io::Result<Option<String>> {
    let bytes = read_end(&*files.open(path, Mode::Read)?, TAIL_BYTES)?;
    let text = String::from_utf8_lossy(&bytes);
    let mut lines = text.lines().rev().map(str::trim).filter(|line| !line.is_empty());
    let line = match lines.next() {
        // After an error in the flags, Redoubt's programs print their usage. So look for the error line before the usage.
        Some(hint) if hint.ends_with("try '--help'.") => lines.find(|line| line.starts_with("error:")),
        last => last,
    };
    let printable = |line| redact(line).replace(char::is_control, "");
    Ok(line.map(|line| printable(line).chars().take(LINE_CHARS_MAX).collect()))
}
