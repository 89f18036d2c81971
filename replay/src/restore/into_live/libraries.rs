//! Restores and merges function libraries. Every master needs its own copy of a library.

use super::compare::{State, Verdict, merge, predict};
use super::error::GiveError;
use super::options::{Existing, FIRST_DB};
use super::rdb_file::{Libraries, library_name};
use super::router::Request;
use super::session::LiveRestore;
use redoubt_shards::Slots;
use std::collections::BTreeSet;

fn state(libraries: &Libraries, name: &[u8]) -> Option<State> {
    libraries.get(name).map(|code| State::of_bytes(code))
}

fn describe(name: &[u8]) -> String {
    format!("the function library {}", name.escape_ascii())
}

impl LiveRestore {
    /// Adds the libraries of one shard to `all`. Of two different libraries with one name, the first stays.
    pub(super) fn collect_libraries(&mut self, all: &mut Libraries, of_shard: Libraries) {
        if !self.selection.has_libraries() {
            return;
        }
        for (name, code) in of_shard {
            let what = describe(&name);
            if *all.entry(name).or_insert_with(|| code.clone()) != code {
                let warning = format!("{what} differs between the shards, and the first shard's is restored");
                self.tally.outcome.warnings.push(warning);
            }
        }
    }

    pub(super) async fn restore_libraries(&mut self, libraries: &Libraries) -> Result<(), GiveError> {
        if libraries.is_empty() {
            return Ok(());
        }
        self.router.refresh().await;
        let masters = match self.request.is_dry_run {
            true => self.read_libraries().await?,
            false => Vec::new(),
        };
        for (name, code) in libraries {
            let mut verdict = Verdict::Equal;
            for (_, live) in &masters {
                verdict = verdict.max(predict(
                    State::of_bytes(code),
                    state(live, name),
                    self.request.existing,
                ));
            }
            if !self.request.is_dry_run {
                let Some(loaded) = self.load_library(name, code).await? else {
                    continue;
                };
                verdict = loaded;
            }
            self.tally.add_library(verdict, name);
        }
        Ok(())
    }

    /// Returns `None` if the target refuses the code, as a proxy does with `set_repl`. Another attempt would fail too, so the restore goes
    /// on with the other libraries and the users.
    async fn load_library(&mut self, name: &[u8], code: &[u8]) -> Result<Option<Verdict>, GiveError> {
        let mut args: Vec<&[u8]> = vec![b"FUNCTION", b"LOAD", code];
        if self.request.existing == Existing::Replace {
            args.insert(2, b"REPLACE");
        }
        let mut verdict = Verdict::Kept;
        for (_, answer) in self.router.ask_masters(&args).await? {
            match answer.error() {
                // The error for an existing library or function has no code of its own.
                Some(error) if !error.contains("already exists") => {
                    if !error.starts_with("ERR ") {
                        return Err(self.router.refusal(describe(name), error));
                    }
                    let failure = format!("{} was not restored: {error}", describe(name));
                    self.tally.outcome.failures.push(failure);
                    return Ok(None);
                }
                Some(_) if !answer.is_repeated => {}
                _ => verdict = Verdict::Restored,
            }
        }
        Ok(Some(verdict))
    }

    /// Applies the changes from `fork` to `saved`. No command can watch a library, so the comparison and the write are two steps.
    pub(super) async fn merge_libraries(
        &mut self,
        fork: &Libraries,
        saved: &Libraries,
    ) -> Result<(), GiveError> {
        if fork == saved || !self.selection.has_libraries() {
            return Ok(());
        }
        let masters = self.read_libraries().await?;
        let mut names = Vec::from_iter(BTreeSet::from_iter(fork.keys().chain(saved.keys()).cloned()));
        names.retain(|name| fork.get(name) != saved.get(name));
        // Deletions come first, because a function may have moved to another library.
        names.sort_by_key(|name| saved.contains_key(name));
        for name in &names {
            let mut greatest = Verdict::Equal;
            for (slots, live) in &masters {
                let verdict = merge(
                    state(fork, name),
                    state(saved, name),
                    state(live, name),
                    self.request.existing,
                );
                greatest = greatest.max(verdict);
                if verdict.writes() && !self.request.is_dry_run {
                    let request = match saved.get(name) {
                        Some(code) => Request::to(slots).and(&[b"FUNCTION", b"LOAD", b"REPLACE", code]),
                        None => Request::to(slots).and(&[b"FUNCTION", b"DELETE", name]),
                    };
                    self.router.call(FIRST_DB, request, &describe(name)).await?;
                }
            }
            self.tally.add_library(greatest, name);
        }
        Ok(())
    }

    /// Returns the slots and the libraries of each master.
    async fn read_libraries(&mut self) -> Result<Vec<(Slots, Libraries)>, GiveError> {
        let mut masters = Vec::new();
        for (slots, answer) in self
            .router
            .ask_masters(&[b"FUNCTION", b"LIST", b"WITHCODE"])
            .await?
        {
            self.router.check(&answer, "FUNCTION LIST")?;
            let listed = answer.replies[0].as_array().unwrap_or_default().iter();
            let codes = listed.filter_map(|library| library.field("library_code")?.as_bytes());
            masters.push((
                slots,
                codes.map(|code| (library_name(code), code.to_vec())).collect(),
            ));
        }
        Ok(masters)
    }
}
