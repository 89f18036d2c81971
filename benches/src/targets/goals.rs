//! Collects the table that compares figures with their goals.

use super::markdown;
use comfy_table::Table;

pub(super) struct Goals(Table);

impl Goals {
    pub(super) fn new() -> Goals {
        Goals(markdown("what | figure | goal | reached"))
    }

    pub(super) fn at_least(&mut self, label: &str, figure: f64, goal: f64) {
        let reached = figure >= goal;
        self.add(label, &format!("{figure:.2}"), &format!("≥ {goal}"), reached);
    }

    pub(super) fn at_most(&mut self, label: &str, figure: f64, goal: f64) {
        let reached = figure <= goal;
        self.add(label, &format!("{figure:.2}"), &format!("≤ {goal}"), reached);
    }

    pub(super) fn add(&mut self, label: &str, figure: &str, goal: &str, reached: bool) {
        self.0
            .add_row([label, figure, goal, if reached { "yes" } else { "no" }]);
    }

    pub(super) fn print(&self) {
        if !self.0.is_empty() {
            println!("Goals:\n\n{}", self.0);
        }
    }
}
