//! Runs actions (`acts`) on a node's storage, and compares the result with a model.

use super::history::{Action, Pending, Step, VersionHistory};
use super::repair::try_heal;
use super::*;
use redoubt_env::sim_files::{Call, Fault};

macro_rules! check {
    ($ok:expr, $($why:tt)*) => {
        if !$ok {
            return Err(format!($($why)*));
        }
    };
}

mod acts;

pub(super) struct Simulation {
    node: Node,
    storage: Option<Storage>,
    /// The log as last recovered.
    base: Vec<LogRecord>,
    /// The steps submitted since then, and how many of them were acknowledged.
    steps: Vec<Step>,
    acked_steps: usize,
    vote: VersionHistory<Option<Vote>>,
    /// `None` until a start succeeds.
    identity: Option<VersionHistory<Identity>>,
    /// The index of the first record that is not trimmed.
    trims: VersionHistory<u64>,
    pending: Vec<Pending>,
    committed_end: u64,
    /// The lowest committed end that a recovery may find.
    committed_floor: u64,
    term: u64,
    seed: u64,
    /// If this flag is set, the next simulated power failure only kills the process, so the page cache survives.
    kill_when_off: bool,
    /// If this flag is set, the restart after a failed call only kills the process, so the page cache survives. After a failed sync, the
    /// simulation always cuts the power.
    kill_when_failed: bool,
    full: bool,
    /// The number of injected faults that have been handled.
    faults_seen: usize,
    /// The file that was corrupted since the last start, with its earlier contents.
    corrupted_file: Option<(PathBuf, Vec<u8>)>,
    /// The number of starts that removed a partly written end of the log.
    pub(super) cuts: usize,
    /// The number of merges.
    pub(super) merges: usize,
    /// The number of merges whose input included a merged file.
    pub(super) merged_again: usize,
    /// The number of files that trims removed.
    pub(super) removed: usize,
    /// `healed` counts the repaired gaps, and `refused` counts the corruptions that could not be repaired.
    pub(super) healed: usize,
    pub(super) refused: usize,
}

pub(super) type Check<T = ()> = Result<T, String>;

impl Simulation {
    pub(super) fn new(files: SimFiles, seed: u64) -> Self {
        let mut node = Node::with_files(files);
        node.options.execution = Execution::Manual;
        node.options.batch_bytes = 8 * 1024;
        // These settings let merged files be merged again.
        node.options.merge_bytes = 128 * 1024;
        node.options.merge_at_files = 2;
        node.options.reserve_bytes = 0;
        Simulation {
            node,
            storage: None,
            base: Vec::new(),
            steps: Vec::new(),
            acked_steps: 0,
            vote: VersionHistory::new(None),
            identity: None,
            trims: VersionHistory::new(0),
            removed: 0,
            pending: Vec::new(),
            committed_end: 0,
            committed_floor: 0,
            term: 1,
            seed,
            kill_when_off: false,
            kill_when_failed: false,
            full: false,
            faults_seen: 0,
            corrupted_file: None,
            cuts: 0,
            merges: 0,
            merged_again: 0,
            healed: 0,
            refused: 0,
        }
    }

    /// Starts the node and performs all `acts`. Restarts the node whenever the power or the storage has failed. Finally cuts the power, and
    /// checks the recovery.
    pub(super) fn run(&mut self, acts: &[Action]) -> Check {
        self.reopen()?;
        for act in acts {
            self.act(act)?;
            self.handle_failures()?;
        }
        self.seed ^= 1;
        self.restart_disk(false)?;
        self.crash()
    }

    /// Makes the `nth` file system call fail, counted from now.
    pub(super) fn fail(&mut self, nth: u64, fault: Fault, kill: bool) {
        self.kill_when_failed = kill;
        self.node.files.fail_nth_of_all(nth, fault);
    }

    pub(super) fn files(&self) -> &SimFiles {
        &self.node.files
    }

    fn log(&self) -> Vec<LogRecord> {
        let mut log = self.base.clone();
        self.steps.iter().for_each(|s| s.apply(&mut log));
        log
    }

    fn storage(&self) -> &Storage {
        self.storage.as_ref().unwrap()
    }

    fn track_operation(&mut self, carries_committed: bool) -> Done {
        let completion = Completion::default();
        let done = completion.callback();
        self.pending.push(Pending {
            completion,
            steps: self.steps.len(),
            vote: self.vote.newest(),
            identity: self.identity.as_ref().map_or(0, VersionHistory::newest),
            trim: self.trims.newest(),
            committed_end: if carries_committed { self.committed_end } else { 0 },
        });
        done
    }

    /// Whether the power is on and the storage has not failed.
    fn is_healthy(&self) -> bool {
        !self.node.files.is_off() && self.storage().failed().borrow().is_none()
    }

    /// Returns the faults that were injected since this method was last called.
    fn new_faults(&mut self) -> Vec<(Call, Fault)> {
        let failed = self.node.files.failures().split_off(self.faults_seen);
        self.faults_seen += failed.len();
        failed
    }

    /// Collects the completed operations. They must complete in order, and may fail only after a fault.
    fn collect_completions(&mut self) -> Check {
        let may_fail = !self.is_healthy();
        let mut is_earlier_pending = false;
        for p in std::mem::take(&mut self.pending) {
            if p.completion.is_ok() {
                check!(!is_earlier_pending, "an answer overtook another");
                self.acked_steps = self.acked_steps.max(p.steps);
                self.vote.acked = self.vote.acked.max(p.vote);
                self.trims.acked = self.trims.acked.max(p.trim);
                if let Some(identity) = &mut self.identity {
                    identity.acked = identity.acked.max(p.identity);
                }
                self.committed_floor = self.committed_floor.max(p.committed_end);
            } else {
                check!(!p.completion.is_err() || may_fail, "an answer was an error");
                is_earlier_pending = true;
                self.pending.push(p);
            }
        }
        Ok(())
    }

    fn compare_reads(&mut self) -> Check {
        match read_all(self.storage()) {
            Ok(read) => {
                let log = self.log();
                let first = self.storage().first_index().unwrap_or(0);
                check!(self.trims.allows(&first), "the log begins at {first}");
                let (live, len) = (&log[(first as usize).min(log.len())..], log.len());
                check!(
                    read == live,
                    "read {} records from {first} on, not up to {len}",
                    read.len()
                );
            }
            Err(e) => check!(self.node.files.is_off() || !self.new_faults().is_empty(), "{e}"),
        }
        Ok(())
    }

    /// Restarts the process or the machine if the power or the storage has failed. Checks that the storage did not ignore an injected
    /// fault.
    fn handle_failures(&mut self) -> Check {
        if self.node.files.is_off() {
            let kill = std::mem::take(&mut self.kill_when_off);
            self.restart_disk(kill)?;
            return self.crash();
        }
        let faults = self.new_faults();
        if self.storage().failed().borrow().is_none() {
            return self.check_faults_are_harmless(&faults);
        }
        check!(!faults.is_empty() || self.full, "it failed for no reason");
        self.check_refuses_operations()?;
        self.restart_disk(self.kill_when_failed)?;
        self.crash()
    }

    /// Checks that the storage was allowed to continue after `faults`. The storage may skip or retry reads and preallocations. It may also
    /// retry a call that failed for lack of space, because it may have freed space by removing a spare (a preallocated file). It must never
    /// retry a sync.
    fn check_faults_are_harmless(&self, faults: &[(Call, Fault)]) -> Check {
        let reads = [Call::Open, Call::Read, Call::List, Call::Allocate];
        let syncs = [Call::Sync, Call::SyncDir];
        let is_harmless = |(call, fault): &(Call, Fault)| {
            reads.contains(call) || (*fault != Fault::Io && !syncs.contains(call))
        };
        match faults.iter().find(|fault| !is_harmless(fault)) {
            Some(fault) => Err(format!("a failed {fault:?} was taken for a success")),
            None => Ok(()),
        }
    }

    fn check_refuses_operations(&mut self) -> Check {
        self.collect_completions()?;
        let acked = self.acked_steps;
        self.act(&Action::append(&[10], false))?;
        self.act(&Action::Vote)?;
        self.act(&Action::Identity)?;
        self.act(&Action::Truncate { keep: 15 })?;
        while self.storage().turn() > 0 {}
        self.storage().idle();
        let waiting = self.pending.len();
        self.collect_completions()?;
        check!(
            self.acked_steps == acked && self.pending.len() == waiting,
            "an operation was answered Ok after a failure"
        );
        check!(
            self.pending.iter().all(|p| p.completion.is_err()),
            "an operation was not answered after a failure"
        );
        Ok(())
    }

    /// Cuts the power, or only kills the process. Also drops metadata at random, because the metadata store does not guarantee durability.
    fn restart_disk(&mut self, kill: bool) -> Check {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(99);
        if kill {
            self.node.files.kill();
        } else {
            self.node.files.power_cut(self.seed);
        }
        let all = self.node.metadata.all();
        let lost: Vec<_> = match self.seed >> 60 {
            0..=7 => Vec::new(),
            8..=11 => all,
            _ => all.into_iter().skip(1).step_by(2).collect(),
        };
        for (key, _) in lost {
            self.node.metadata.remove(&key).map_err(|e| e.to_string())?;
        }
        Ok(())
    }

    fn crash(&mut self) -> Check {
        self.storage = None;
        self.reopen()
    }

    fn reopen(&mut self) -> Check {
        let (recovered, found) = loop {
            let before = self.node.files.paths();
            let opened = self.node.open();
            if opened.is_ok() {
                let mut faults = self.new_faults();
                // If the allocation of a spare file fails during the start, the storage truncates the spare to free the partly allocated
                // space. The simulated disk counts that truncation as a write. If the truncation fails too, the storage discards the spare,
                // which holds no data. So ignore one such pair of faults for each spare that is gone.
                for _ in 0..self.spares_gone_since(&before) {
                    let is_freeing =
                        |pair: &[_]| matches!(pair, [(Call::Allocate, _), (Call::Write, Fault::Io)]);
                    if let Some(at) = faults.windows(2).position(is_freeing) {
                        faults.drain(at..at + 2);
                    }
                }
                self.check_faults_are_harmless(&faults)?;
            }
            let why = match opened {
                Ok((storage, recovered)) => {
                    let found = read_all(&storage);
                    self.storage = Some(storage);
                    match found {
                        Ok(found) => break (recovered, found),
                        Err(e) => e.to_string(),
                    }
                }
                Err(e) => match self.repair(e)? {
                    None => continue,
                    Some(e) => format!("{e}: {e:?}"),
                },
            };
            let faults = self.new_faults();
            let off = self.node.files.is_off();
            check!(off || self.full || !faults.is_empty(), "{why}");
            self.storage = None;
            if std::mem::take(&mut self.full) {
                self.node.files.set_capacity(None);
            }
            let kill = match off {
                true => std::mem::take(&mut self.kill_when_off),
                false => self.kill_when_failed,
            };
            self.restart_disk(kill)?;
        };
        self.corrupted_file = None;
        self.cuts += usize::from(recovered.truncated_bytes > 0);
        self.compare(recovered, found)
    }

    /// Returns how many spares in `before` are gone.
    fn spares_gone_since(&self, before: &[PathBuf]) -> usize {
        let spares = self.node.paths("spare-");
        let is_gone = |path: &&PathBuf| path.to_string_lossy().contains("/spare-") && !spares.contains(path);
        before.iter().filter(is_gone).count()
    }

    /// Repairs the corruption if `error` reports any. Returns `None` if the start should be retried.
    fn repair(&mut self, error: OpenError) -> Check<Option<OpenError>> {
        let log = self.log();
        let Some((path, before)) = self
            .corrupted_file
            .as_ref()
            .filter(|_| matches!(error, OpenError::Rot { .. }))
        else {
            return Ok(Some(error));
        };
        match try_heal(&self.node, &log) {
            Err(error @ OpenError::Io { .. }) => return Ok(Some(error)),
            Ok(closed) if closed > 0 => self.healed += closed,
            // The data around the damage is contradictory. The node refuses it, and an administrator restores the file.
            _ => {
                self.node.files.put(path, before);
                self.refused += 1;
            }
        }
        Ok(None)
    }

    /// Compares the recovered state with the model, and then resets the model to that state.
    fn compare(&mut self, recovered: Recovered, found: Vec<LogRecord>) -> Check {
        let mut log = self.base.clone();
        let first = match &recovered.beginning {
            Some(state) => u64::from_le_bytes(state[..].try_into().map_err(|_| "the state is another")?),
            None => 0,
        };
        check!(self.trims.allows(&first), "the log begins at {first}");
        let mut matches = None;
        for m in 0..=self.steps.len() {
            if m >= self.acked_steps && log.get(first as usize..) == Some(&found) {
                matches = Some(log.clone());
            }
            if let Some(step) = self.steps.get(m) {
                step.apply(&mut log);
            }
        }
        let (acked, all, len) = (self.acked_steps, self.steps.len(), found.len());
        let Some(log) = matches else {
            return Err(format!(
                "{len} records from {first} on are the log after none of steps {acked} to {all}"
            ));
        };
        let last = recovered.last;
        check!(last == log.last().map(|r| r.id), "last is {last:?}");
        let vote = recovered.vote;
        check!(self.vote.allows(&vote), "vote is {vote:?}");
        let identity = recovered.identity;
        let known = self
            .identity
            .as_ref()
            .is_none_or(|versions| versions.allows(&identity));
        check!(known, "identity is {identity:?}");
        let committed = recovered.committed.map_or(0, |c| c.index + 1);
        let (floor, end) = (self.committed_floor, self.committed_end);
        check!(
            (floor..=end).contains(&committed),
            "committed is {committed}, not {floor} to {end}"
        );

        self.base = log;
        self.trims = VersionHistory::new(first);
        self.steps.clear();
        self.pending.clear();
        self.acked_steps = 0;
        self.vote = VersionHistory::new(vote);
        self.identity = Some(VersionHistory::new(identity));
        self.committed_end = committed;
        self.committed_floor = committed;
        Ok(())
    }
}
