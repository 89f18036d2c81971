//! Runs every command in the manual, and checks every configuration in the manual.
//!
//! A page with commands has a script of the same name in `manual/scripts/`. The script sets up a cluster, runs the page's own commands and
//! checks their effects. `manual/shell.sh` explains how. A test fails if its script leaves out a command. `manual/exceptions.txt` lists the
//! commands that no script runs, with the reasons.

mod exceptions;
mod page;
mod references;
mod script;

use page::{Page, root};
use redoubt_tests::binary;
use std::fs;
use std::process::Command;

/// Defines a test for each page that has a script.
macro_rules! scripts {
    ($($test:ident: $page:literal,)*) => {
        const SCRIPTED: &[&str] = &[$($page),*];
        $(#[test]
        fn $test() {
            script::run_script(&Page::read($page));
        })*
    };
}

scripts! {
    the_tour_of_the_readme_works: "README.md",
    a_running_server_is_adopted_and_released: "docs/guides/adoption.md",
    an_archive_is_read_without_nodes: "docs/guides/archive.md",
    a_journal_is_compacted_and_exported: "docs/run/bases.md",
    a_target_is_fed_and_detached: "docs/guides/client-mode.md",
    json_output_has_the_listed_fields: "docs/reference/command-line.md",
    programs_run_from_a_configuration_file: "docs/setup/configuration.md",
    a_named_journal_is_created_used_and_deleted: "docs/setup/journals.md",
    a_sharded_dataset_grows_and_shrinks: "docs/setup/shards.md",
    members_are_replaced_added_removed_and_moved: "docs/run/members.md",
    the_listed_metrics_are_the_served_ones: "docs/reference/metrics.md",
    routine_operations_work: "docs/run/operations.md",
    a_lost_cluster_is_recovered: "docs/run/recovery.md",
    a_mirror_is_added_switched_promoted_and_rejoined: "docs/run/regions.md",
    an_earlier_moment_is_restored: "docs/run/restore.md",
    a_cluster_is_secured: "docs/setup/security.md",
    users_and_parameters_are_kept_and_copied: "docs/run/settings.md",
}

#[test]
fn every_command_has_a_test_or_a_reason() {
    let pages = Page::all();
    exceptions::assert_all_apply(&pages);
    let unscripted = pages
        .iter()
        .filter(|page| !SCRIPTED.contains(&page.path.as_str()));
    let untested: Vec<_> = unscripted
        .map(|page| (&page.path, exceptions::commands_to_run(page)))
        .filter(|(_, commands)| !commands.is_empty())
        .collect();
    assert!(untested.is_empty(), "no test runs {untested:#?}");
}

#[test]
fn every_make_target_exists() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    let main = read("Makefile");
    let included = main.lines().filter_map(|line| line.strip_prefix("include "));
    let makefile = main.clone() + &String::from_iter(included.flat_map(str::split_whitespace).map(read));
    let mut checked = 0;
    for page in Page::all() {
        for command in page.commands.iter().chain(&page.spans) {
            let words: Vec<_> = command.split_whitespace().collect();
            if let ["make", target, ..] = words[..] {
                let exists = makefile.contains(&format!("\n{target}:"));
                assert!(exists, "{}: the Makefile has no target {target}", page.path);
                checked += 1;
            }
        }
    }
    assert!(checked > 10, "only {checked} targets were found");
}

/// This test skips the blocks that are marked `toml declaration` or `toml members`. Those blocks show input files of the operator, and are
/// not configuration.
#[test]
fn every_toml_block_passes_the_check_of_every_program() {
    // The manual's examples may leave out required settings, so supply those settings through the environment.
    let required = [
        ("REDOUBT_ENDPOINTS", "127.0.0.1:7100"),
        ("REDOUBT_NODE_NAME", "journal-1"),
        ("REDOUBT_NODE_DIR", "journal"),
        ("REDOUBT_AGENT_NAME", "a1"),
        ("REDOUBT_AGENT_DIR", "agent"),
    ];
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut checked = 0;
    for page in Page::all() {
        for block in page.blocks.iter().filter(|block| block.language == "toml") {
            fs::write(file.path(), &block.text).unwrap();
            for program in crate::privileged::packages::PROGRAMS {
                let output = Command::new(binary(program))
                    .args(["--check-config", "--config"])
                    .arg(file.path())
                    .envs(required)
                    .output()
                    .unwrap();
                let error = String::from_utf8_lossy(&output.stderr);
                assert!(
                    output.status.success(),
                    "{}: {program} refuses\n{}{error}",
                    page.path,
                    block.text
                );
            }
            checked += 1;
        }
    }
    assert!(checked > 10, "only {checked} blocks were found");
}
