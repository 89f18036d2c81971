//! Checks that a cell's server has the serving server's lines that must match.

use crate::{Facts, Kind, Problem};
use redoubt_client::Cell;
use redoubt_resp::configuration::{Difference, Renames};

/// Says how a server gets further lines.
pub const ADD_LINES: &str = "For hosts of `redoubt setup`, run `redoubt setup DIR --server-config FILE`, and install each host's folder \
                             again with --replace.";

pub(crate) fn problems(facts: &Facts<'_>, cell: &Cell, serving: &Cell) -> Vec<Problem> {
    // A cell reports no settings until it has read them.
    let is_complete = |cell: &Cell| !cell.settings.is_empty();
    let comparable = |of: &Cell| {
        let mut settings = of.settings.clone();
        settings.retain(|it| is_complete(cell) && is_complete(serving) || !Renames::is_report(it));
        settings
    };
    let difference = Difference::of(&comparable(serving), &comparable(cell));
    let (name, missing) = (&cell.name, difference.lacking());
    let mut problems = Vec::new();
    if !missing.is_empty() {
        let message = format!(
            "Cell {name} lacks these lines of the serving server's configuration: {}.",
            Difference::list(&missing)
        );
        let remedy = format!(
            "Add them to that server's configuration, and restart the server. {} prints them with the new names of commands. {ADD_LINES}",
            facts.command("settings lines")
        );
        problems.push(Problem::new(Kind::Setting, message, remedy));
    }
    if !difference.extra.is_empty() {
        let message = format!(
            "Cell {name} has these lines in its server's configuration, and the serving cell lacks them: {}.",
            Difference::list(&difference.extra)
        );
        let remedy = format!(
            "Remove them, and restart that server. Or give them to every standby's server, run {}, and give them to the last server.",
            facts.command("failover")
        );
        problems.push(Problem::new(Kind::Setting, message, remedy));
    }
    problems
}
