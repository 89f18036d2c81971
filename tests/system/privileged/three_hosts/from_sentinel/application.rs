//! Runs an application that finds its master through Sentinels, and adds the numbers 1, 2, 3 and so on to a set.
//!
//! The application repeats a number until it is acknowledged. Each line of its input is a list of Sentinels. If the list is new, the
//! application connects anew between two writes. After 20 more writes it prints three numbers: the last one that was acknowledged under
//! the previous list, the last one of all, and its longest pause in milliseconds.

use super::old_deployment::{APP_PASSWORD, APP_USER, MASTER_NAME};
use crate::privileged::packages::machine::Machine;
use redoubt_tests::ClientProgram;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::collections::BTreeSet;
use std::os::fd::AsFd;
use std::time::Duration;

/// Two elections of the Sentinels fit.
const WRITES_RESUME_WITHIN: Duration = Duration::from_secs(60);

pub(super) struct Application {
    /// The library's name, which is also the set's key.
    pub(super) library: &'static str,
    /// `None` once it has stopped.
    program: Option<ClientProgram>,
    sentinels: String,
    last_before_move: u64,
    last: u64,
    pub(super) longest_pause_ms: u64,
}

impl Application {
    /// Starts the application in the network of `machine`. It can't resolve that machine's host names.
    pub(super) fn start(library: &'static str, file: &str, machine: &Machine) -> Application {
        let network = std::fs::File::open(format!("/proc/{}/ns/net", machine.pid())).unwrap();
        let runtime = tokio::runtime::Handle::current();
        // A process gets the network of the thread that starts it.
        let start = || {
            let _entered = runtime.enter();
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            ClientProgram::start(file, &[library, MASTER_NAME, APP_USER, APP_PASSWORD])
        };
        Application {
            library,
            program: Some(std::thread::scope(|scope| scope.spawn(start).join().unwrap())),
            sentinels: String::new(),
            last_before_move: 0,
            last: 0,
            longest_pause_ms: 0,
        }
    }

    /// Gives the application this list, and waits until it writes.
    pub(super) async fn use_sentinels(&mut self, sentinels: &str) {
        sentinels.clone_into(&mut self.sentinels);
        self.wait_for_writes().await;
    }

    pub(super) async fn wait_for_writes(&mut self) {
        let program = self.program.as_mut().unwrap();
        program.input(&self.sentinels).await;
        let line = program.next_line(WRITES_RESUME_WITHIN).await.unwrap();
        let numbers = Vec::from_iter(line.split(' ').map(|number| number.parse::<u64>().unwrap()));
        [self.last_before_move, self.last, self.longest_pause_ms] = <[u64; 3]>::try_from(numbers).unwrap();
    }

    pub(super) fn stop(self) -> Application {
        Application {
            program: None,
            ..self
        }
    }

    /// Asserts that `members`, a reply to `SMEMBERS`, has every number that was acknowledged under the current list. With `all`, it must
    /// also have the earlier ones.
    pub(super) fn assert_kept(&self, members: &str, all: bool) {
        let stored = BTreeSet::from_iter(members.lines().filter_map(|line| line.parse::<u64>().ok()));
        let first = if all { 1 } else { self.last_before_move + 1 };
        let lost = Vec::from_iter((first..=self.last).filter(|number| !stored.contains(number)));
        assert!(
            first <= self.last && lost.is_empty(),
            "{} has lost {lost:?}",
            self.library
        );
    }
}
