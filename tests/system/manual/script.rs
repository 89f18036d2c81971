//! Runs the test script for one page of the manual, in its own network, mount and PID namespaces. This needs root privileges.
//!
//! The namespaces let the script use exactly the addresses and paths that the page shows. The script can't reach any outside network, and
//! the kernel ends all its processes when it exits.

use super::exceptions;
use super::page::{Page, root};
use redoubt_tests::{binary, words_of};
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Runs the script of `page`, which must succeed and run all of the page's commands.
pub(super) fn run_script(page: &Page) {
    let scratch = tempfile::tempdir().unwrap();
    let work = scratch.path();
    fs::write(work.join("commands"), page.commands.join("\n") + "\n").unwrap();
    for (number, block) in page.blocks.iter().enumerate() {
        fs::write(
            work.join(format!("block-{number:03}.{}", block.language)),
            &block.text,
        )
        .unwrap();
    }
    let programs = binary("redoubt").parent().unwrap().to_owned();
    let clients = std::env::var_os("REDOUBT_CLIENTS_DIR")
        .map_or_else(|| programs.with_file_name("clients"), PathBuf::from);
    let output = Command::new("unshare")
        .args(words_of(
            "--net --pid --kill-child --mount-proc --propagation private bash",
        ))
        .arg(root().join("tests/system/manual/shell.sh"))
        // Clear the environment, so that the page's commands can't see the caller's settings or credentials.
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("REPOSITORY", root())
        .env("PAGE", root().join(&page.path))
        .env("PROGRAMS", programs)
        .env("CLIENTS", clients)
        .env("WORK", work)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    print!(
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
    assert!(output.status.success(), "the script of {} failed", page.path);

    let ran = fs::read_to_string(work.join("ran")).unwrap();
    let mut left_out = exceptions::commands_to_run(page);
    left_out.retain(|command| !ran.lines().any(|line| line == command.as_str()));
    assert!(
        left_out.is_empty(),
        "the script of {} does not run {left_out:#?}",
        page.path
    );
}
