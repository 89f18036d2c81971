//! Reads a server's configuration file, with the files that it includes.

use crate::protocol::glob;
use redoubt_env::Env;
use redoubt_env::files::{Files, decode_text, if_found, read_small};
use redoubt_resp::configuration::Lines;
use std::io;
use std::path::{Path, PathBuf};

/// A file with 50,000 users fits.
const FILE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Ends files that include each other.
const INCLUDE_DEPTH_MAX: usize = 16;

/// Returns the lines that must match from the configuration file at `path`.
///
/// # Errors
/// When that file or an included file can't be read, or such a line is invalid.
pub fn read_file(env: &Env, path: &Path) -> io::Result<Lines> {
    let text = expand(env.files().as_ref(), path, 0)?;
    Lines::parse(&text).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
}

/// Returns the file's text, in which the included files replace the `include` lines.
fn expand(files: &dyn Files, path: &Path, depth: usize) -> io::Result<String> {
    let content = decode_text(&read_small(files, path, FILE_BYTES_MAX)?);
    // A file in UTF-16 without a byte order mark would seem to have no lines that must match.
    if content.contains('\0') {
        return Err(io::Error::other("it is not a text file in UTF-8"));
    }
    let mut text = String::new();
    for line in content.lines() {
        let (directive, words) = Lines::split(line);
        let ("include", [pattern]) = (directive.as_str(), words.as_slice()) else {
            text.extend([line, "\n"]);
            continue;
        };
        if depth == INCLUDE_DEPTH_MAX {
            return Err(io::Error::other("the files include each other"));
        }
        // A server begins a relative path at its own directory, which is unknown here.
        for included in matching(files, &path.with_file_name("").join(pattern))? {
            text += &expand(files, &included, depth + 1).map_err(|error| match depth {
                0 => io::Error::other(format!("can't read its include {}: {error}", included.display())),
                _ => error,
            })?;
        }
    }
    Ok(text)
}

/// Returns the files whose names match the last part of `pattern`, in the server's order.
fn matching(files: &dyn Files, pattern: &Path) -> io::Result<Vec<PathBuf>> {
    let name = pattern.file_name().unwrap_or_default().to_string_lossy();
    if !name.contains(['*', '?', '[']) {
        return Ok(vec![pattern.to_owned()]);
    }
    let dir = pattern.with_file_name(".");
    let mut names = if_found(files.list(&dir))?.unwrap_or_default();
    names.retain(|found| !found.starts_with('.') && glob::matches(name.as_bytes(), found.as_bytes()));
    names.sort();
    Ok(Vec::from_iter(
        names.iter().map(|found| pattern.with_file_name(found)),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_env::files::{RealFiles, write_private};

    #[test]
    fn included_files_count_in_their_order() {
        let dir = tempfile::tempdir().unwrap();
        let read = |main: &str| {
            write_private(&RealFiles, &dir.path().join("main"), main.as_bytes()).unwrap();
            read_file(&Env::real(), &dir.path().join("main")).map(|lines| lines.to_string())
        };
        for (name, text) in [
            ("2.conf", "databases 32"),
            ("1.conf", "databases 8\nrename-command KEYS ''"),
            ("3.old", "databases 4"),
        ] {
            write_private(&RealFiles, &dir.path().join(name), text.as_bytes()).unwrap();
        }
        let main = format!(
            "\u{feff}include {}/*.conf\r\ninclude none/*.conf",
            dir.path().display()
        );
        assert_eq!(read(&main).unwrap(), "databases 32\nrename-command KEYS \"\"\n");
        assert_eq!(read("include 3.old").unwrap(), "databases 4\n");
        assert!(read("include gone").unwrap_err().to_string().contains("gone"));
        assert!(
            read("include main")
                .unwrap_err()
                .to_string()
                .contains("each other")
        );
        assert!(read("d\0a\0").unwrap_err().to_string().contains("UTF-8"));
    }
}
