//! Raises the limit on the files and sockets that this process may open.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;

/// Raises the soft limit on open files to the hard limit. Returns the new limit, or `None` if it is unlimited. Shells and service managers
/// set the soft limit far below the hard limit, because some programs can't handle many open files.
///
/// # Errors
/// When the system refuses the change.
pub fn raise_open_files() -> io::Result<Option<u64>> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let limit = Rlimit {
        current: maximum,
        maximum,
    };
    setrlimit(Resource::Nofile, limit)?;
    Ok(maximum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_returned_limit_is_the_new_soft_limit() {
        let new_limit = raise_open_files().unwrap();
        assert_eq!(getrlimit(Resource::Nofile).current, new_limit);
    }
}
