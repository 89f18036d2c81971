//! Collects the table that compares figures with their goals.

use super::markdown;
use comfy_table::Table;

pub(crate) struct Goals {
    pub(crate) main: GoalTable,
}

impl Goals {
    pub(crate) fn new() -> Goals {
        let main = GoalTable(markdown("what | figure | goal | reached"));
        Goals { main }
    }

    pub(crate) fn print(&self) {
        let GoalTable(table) = &self.main;
        if !table.is_empty() {
            println!("Goals:\n\n{table}\n");
        }
    }
}

pub(crate) struct GoalTable(Table);

impl GoalTable {
    pub(crate) fn at_least(&mut self, label: &str, figure: f64, goal: f64) {
        let reached = figure >= goal;
        self.add(label, &format!("{figure:.2}"), &format!("≥ {goal}"), reached);
    }

    pub(crate) fn at_most(&mut self, label: &str, figure: f64, goal: f64) {
        let reached = figure <= goal;
        self.add(label, &format!("{figure:.2}"), &format!("≤ {goal}"), reached);
    }

    /// Adds an upper limit whose figure this run could not measure.
    pub(crate) fn unmeasured(&mut self, label: &str, goal: f64) {
        self.add(label, "not measured", &format!("≤ {goal}"), false);
    }

    pub(crate) fn add(&mut self, label: &str, figure: &str, goal: &str, reached: bool) {
        self.0
            .add_row([label, figure, goal, if reached { "yes" } else { "no" }]);
    }
}
