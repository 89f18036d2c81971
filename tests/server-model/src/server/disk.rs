//! Reads and replaces the RDB file and nodes.conf. These calls block, as they do in Redis.

use redoubt_env::files::{Files, Mode};
use std::io::{self, ErrorKind, IoSlice};
use std::path::Path;

/// Returns the file's content, or `None` if there is no file.
pub(super) fn read(files: &dyn Files, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match files.open(path, Mode::Read) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut content = vec![0; file.len()? as usize];
    let length = file.read_at(&mut content, 0)?;
    content.truncate(length);
    Ok(Some(content))
}

/// Replaces the file. After a crash, it has either its old or its new content.
pub(super) fn write(files: &dyn Files, path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = path.with_file_name("temp.rdb");
    // An earlier attempt may have left this file behind.
    let _missing = files.remove(&temporary);
    let file = files.open(&temporary, Mode::CreateNew)?;
    file.write_at(&[IoSlice::new(content)], 0)?;
    file.sync_data()?;
    files.rename(&temporary, path)?;
    path.parent().map_or(Ok(()), |dir| files.sync_dir(dir))
}
