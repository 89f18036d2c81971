//! Prints the figures of one part.

use crate::targets::markdown;
use comfy_table::Table;

/// A table whose last column says whether the goal is reached. Dropping it prints the table, so an interrupted run has its tables too.
pub(super) struct Report {
    title: &'static str,
    columns: &'static str,
    table: Table,
}

impl Report {
    pub(super) fn new(title: &'static str, columns: &'static str) -> Report {
        let table = markdown(columns);
        Report {
            title,
            columns,
            table,
        }
    }

    /// Adds a row, and prints it at once.
    pub(super) fn add(&mut self, mut cells: Vec<String>, is_reached: bool) {
        cells.push(String::from(if is_reached { "yes" } else { "no" }));
        let named = self.columns.split(" | ").zip(&cells);
        let named = Vec::from_iter(named.map(|(column, cell)| format!("{column}: {cell}")));
        println!("{} | {}", self.title, named.join(" | "));
        self.table.add_row(cells);
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        if !self.table.is_empty() {
            println!("\n{}:\n\n{}", self.title, self.table);
        }
    }
}
