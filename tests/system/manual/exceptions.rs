//! Reads `exceptions.txt`. That file lists the commands in the manual that the test scripts in this folder need not run.

use super::page::{Page, root};
use std::fs;

struct Exception {
    page: String,
    prefix: String,
    reason: String,
}

impl Exception {
    fn all() -> Vec<Exception> {
        let text = fs::read_to_string(root().join("tests/system/manual/exceptions.txt")).unwrap();
        let rows = text
            .lines()
            .filter(|row| !row.is_empty() && !row.starts_with('#'));
        rows.map(|row| {
            let cells: Vec<_> = row.split('|').map(|cell| cell.trim().to_owned()).collect();
            let [page, prefix, reason]: [String; 3] = cells.try_into().expect("three columns");
            Exception { page, prefix, reason }
        })
        .collect()
    }

    fn covers(&self, page: &Page, command: &str) -> bool {
        (self.page == "*" || self.page == page.path)
            && (self.prefix == "*" || command.starts_with(&self.prefix))
    }
}

/// Returns the commands of `page` that have no exception.
pub(super) fn commands_to_run(page: &Page) -> Vec<&String> {
    let exceptions = Exception::all();
    let commands = page.commands.iter();
    commands
        .filter(|command| !exceptions.iter().any(|e| e.covers(page, command)))
        .collect()
}

/// Asserts that each exception covers a command. If an exception says that another test runs the command, also asserts that the source of
/// that test names the page.
pub(super) fn assert_all_apply(pages: &[Page]) {
    for exception in Exception::all() {
        let Exception { page, prefix, reason } = &exception;
        let applies = |page: &Page| {
            page.commands
                .iter()
                .any(|command| exception.covers(page, command))
        };
        assert!(
            pages.iter().any(applies),
            "the exception for {prefix} in {page} is not needed"
        );
        if let Some(test) = reason.strip_prefix("run by ") {
            let source = fs::read_to_string(root().join(test)).expect(test);
            assert!(
                source.contains(page.rsplit('/').next().unwrap()),
                "{test} does not name {page}"
            );
        }
    }
}
