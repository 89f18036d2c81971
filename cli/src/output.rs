//! Writes to stdout and stderr, as text or JSON. All control characters except the line feed are escaped.

use crate::failure::Failure;
use clap::ValueEnum;
use comfy_table::presets::NOTHING;
use comfy_table::{ContentArrangement, Table};
use console::Term;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use redoubt_client::printable_lines;
use redoubt_env::Env;
use redoubt_types::{BootTime, JournalName};
use serde::Serialize;
use std::io::{self, IsTerminal, Write};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;

/// In which form a command answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// For people.
    Table,
    /// For programs.
    Json,
}

/// Prints a line to stdout. Ignores errors, because they mean that the reader has gone.
pub(crate) fn line(text: &str) {
    let mut out = io::stdout().lock();
    drop(writeln!(out, "{}", printable_lines(text)));
    drop(out.flush());
}

/// Prints a line about one journal to stdout. The line begins with the journal's name, except for `default`.
pub(crate) fn line_about(journal: &JournalName, text: &str) {
    match name_of(journal) {
        Some(name) => line(&format!("journal {name}: {text}")),
        None => line(text),
    }
}

/// Returns the name to show in output, or `None` for `default`.
pub(crate) fn name_of(journal: &JournalName) -> Option<String> {
    (!journal.is_default()).then(|| journal.to_string())
}

/// Prints a line to stderr.
pub(crate) fn note(text: &str) {
    drop(writeln!(io::stderr().lock(), "{}", printable_lines(text)));
}

/// Returns a table without borders.
pub(crate) fn borderless_table() -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING);
    table
}

/// Returns a table without borders, with these column headings.
pub(crate) fn headed_table<const N: usize>(headings: [&str; N]) -> Table {
    let mut table = borderless_table();
    table.set_header(headings);
    table
}

/// The minimum interval between messages that differ only in their numbers.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a function that prints the progress of a long-running command to stderr. Messages that differ only in their numbers appear at
/// most once a second.
pub(crate) fn progress_printer(env: &Env) -> impl Fn(String) + Send + Sync + use<> {
    let (env, last) = (env.clone(), Mutex::new(None::<(String, BootTime)>));
    move |text: String| {
        let (pattern, now) = (text.replace(|c: char| c.is_ascii_digit(), ""), env.now());
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        let is_recent_repeat = |(last_pattern, printed_at): &(String, BootTime)| {
            *last_pattern == pattern && now.since(*printed_at) < PROGRESS_INTERVAL
        };
        if !last.as_ref().is_some_and(is_recent_repeat) {
            *last = Some((pattern, now));
            note(&format!("  {text}"));
        }
    }
}

/// The interval at which a progress bar redraws, to show activity while a disk is slow.
const TICK: Duration = Duration::from_millis(200);

/// Returns a progress bar for bytes. It draws on stderr if that is a terminal.
pub(crate) fn progress_bar(name: &str) -> ProgressBar {
    let progress_bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    let style = "{prefix} {bar:30} {bytes} of {total_bytes}, {bytes_per_sec} {msg}";
    if let Ok(style) = ProgressStyle::with_template(style) {
        progress_bar.set_style(style);
    }
    progress_bar.set_prefix(name.to_owned());
    progress_bar.enable_steady_tick(TICK);
    progress_bar
}

/// Sets `progress_bar` to `bytes` out of the estimated total `total`.
pub(crate) fn set_progress(progress_bar: &ProgressBar, bytes: u64, total: u64) {
    progress_bar.set_length(total.max(bytes));
    progress_bar.set_position(bytes);
}

/// Returns the width of stdout, if it is a terminal.
pub(crate) fn columns() -> Option<u16> {
    Term::stdout().size_checked().map(|(_, columns)| columns)
}

/// Renders a table to fit stdout.
pub(crate) fn table(table: &Table) -> String {
    render_to_width(table, columns())
}

/// Renders a table without trailing spaces. If it is wider than `columns`, text wraps within its own column.
pub(crate) fn render_to_width(table: &Table, columns: Option<u16>) -> String {
    let mut table = table.clone();
    if let Some(columns) = columns {
        table
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_width(columns);
    }
    let lines: Vec<_> = table.lines().map(|l| l.trim_end().to_owned()).collect();
    lines.join("\n")
}

/// Formats a number of bytes for people.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["B", "KiB", "MiB", "GiB"];
    let mut whole = bytes;
    let mut unit = 0;
    while whole >= 10 * 1024 && unit + 1 < UNITS.len() {
        whole /= 1024;
        unit += 1;
    }
    format!("{whole} {}", UNITS[unit])
}

/// Prints a result as JSON.
pub(crate) fn print_json(view: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(view);
    line(&text.map_err(|e| Failure::unchecked(format!("can't print the result: {e}")))?);
    Ok(())
}

/// Asks a question, and fails with `remedy` unless the user answers yes.
pub(crate) async fn confirm(env: &Env, question: &str, remedy: &str) -> Result<(), Failure> {
    let answer = prompt(env, &format!("{question} [y/N] ")).await?;
    match answer.to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::failed(format!("nothing was changed: {remedy}"))),
    }
}

/// Prints `question` and reads one line. A separate thread waits for the input, so that the connections to the nodes stay alive.
pub(crate) async fn prompt(env: &Env, question: &str) -> Result<String, Failure> {
    let failed = |e: io::Error| Failure::io("read your answer from stdin", &e);
    write!(io::stderr(), "{question}").map_err(failed)?;
    let (sender, answer) = oneshot::channel();
    let read = move || drop(sender.send(io::stdin().lines().next().transpose()));
    env.spawn_thread("stdin", read).map_err(failed)?;
    let typed = answer.await.unwrap_or(Ok(None)).map_err(failed)?;
    if typed.is_none() || !io::stdin().is_terminal() {
        note("");
    }
    Ok(typed.unwrap_or_default().trim().to_owned())
}
