//! Keeps a copy of each password that a workload uses. All functions block.
//!
//! Without the copy, a changed file would reach each server at its next crash. Applications would then fail to log in after some later
//! failover. The copy stays until the description names another secret, or its option `restart` changes.
//!
//! A plain server reads the file at every start, because the operator logs in to it with the file's current password.

use crate::directory::{Directory, failed, read_text, write_text};
use crate::render::{Rendering, Role};
use redoubt_env::files::{if_found, read_password};
use std::io;
use std::path::{Path, PathBuf};

/// The file with the text of the option `restart` under which the copies were made. No secret can have this name.
const RESTART_FILE: &str = "RESTART";

/// Makes the copies that `rendering` needs, removes the others, and returns the passwords in the order of [`Rendering::secrets`].
pub(crate) fn keep(directory: &Directory, workload: &str, rendering: &Rendering) -> io::Result<Vec<String>> {
    let files = directory.files();
    if !rendering.processes.contains_key(&Role::Proxy) {
        // A plain server needs no copies. An agent of an earlier release may have made some.
        if_found(files.remove_dir(&directory.secrets(workload)))?;
        return rendering
            .secrets()
            .map(|file| read_secret(directory, Path::new(file)))
            .collect();
    }
    let dir = directory.create_secrets(workload)?;
    let restart_file = dir.join(RESTART_FILE);
    let restart = rendering.restart.clone().unwrap_or_default();
    let is_renewed = if_found(read_text(&restart_file))?.unwrap_or_default() != restart;
    for name in files.list(&dir)? {
        let is_named = rendering.secrets().any(|file| Path::new(file).ends_with(&name));
        if name != RESTART_FILE && (is_renewed || !is_named) {
            files.remove(&dir.join(name))?;
        }
    }
    if is_renewed {
        files.sync_dir(&dir)?;
        write_text(&restart_file, &restart)?;
    }
    let copy = |file: &String| copy_once(directory, Path::new(file), &copy_of(directory, workload, file));
    let passwords = rendering.secrets().map(copy).collect::<io::Result<_>>()?;
    files.sync_dir(&dir)?;
    Ok(passwords)
}

/// Returns the path of the copy of a secret's file.
pub(crate) fn copy_of(directory: &Directory, workload: &str, file: &str) -> PathBuf {
    directory
        .secrets(workload)
        .join(Path::new(file).file_name().unwrap_or_default())
}

fn read_secret(directory: &Directory, file: &Path) -> io::Result<String> {
    read_password(directory.files(), file).map_err(failed("read the secret", file))
}

fn copy_once(directory: &Directory, file: &Path, copy: &Path) -> io::Result<String> {
    let current = read_secret(directory, file);
    let Some(kept) = if_found(read_password(directory.files(), copy)).map_err(failed("read", copy))? else {
        let password = current?;
        return write_text(copy, &password).map(|()| password);
    };
    if current.is_ok_and(|password| password != kept) {
        tracing::warn!(
            "{} has changed, and the instance keeps its earlier password: to rotate the password, declare a new secret",
            file.display()
        );
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::render;
    use crate::samples::{host, workload};
    use redoubt_env::Env;

    #[tokio::test]
    async fn a_changed_file_counts_only_after_a_declared_change() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().to_str().unwrap();
        let directory = Directory::open(&Env::real(), root).await.unwrap();
        let write = |name: &str, password: &str| write_text(&scratch.path().join(name), password).unwrap();
        let start = |names: &[&str], restart: Option<&str>| {
            let mut files = names.iter().map(|name| format!("{root}/{name}"));
            let rendering = Rendering {
                secret: files.next(),
                second_secret: files.next(),
                restart: restart.map(str::to_owned),
                ..render(&host("10.0.0.1"), &workload("cell", serde_json::json!({})))
            };
            keep(&directory, "w", &rendering).unwrap().join(" ")
        };
        write("a", "one\n");
        write("b", "other");
        assert_eq!(start(&["a"], None), "one");
        write("a", "two");
        assert_eq!(start(&["a"], None), "one");
        assert_eq!(start(&["b", "a"], None), "other one");
        assert_eq!(start(&["b", "a"], Some("now")), "other two");
        write("a", "three");
        assert_eq!(start(&["a"], Some("now")), "two");
        assert_eq!(start(&["b"], Some("now")), "other");
        assert_eq!(start(&["a"], Some("now")), "three");
    }
}
