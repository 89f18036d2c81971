//! Members are added, removed and moved while a writer appends. No acknowledged write is lost, even if a change is interrupted.
//!
//! These tests use no server, because the journal nodes alone give this guarantee.

use bytes::BytesMut;
use redoubt_client::{Client, MemberStanding};
use redoubt_resp::stream::encode_command;
use redoubt_tests::{
    Program, append_start, assert_catches, assert_contains, contains, ensure, eventually, find_in_dir,
    flip_bit, free_address, journal_client, read_journal_bytes, redoubt, words_of,
};
use redoubt_types::{HolderId, WallTime};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;

pub(crate) const SOON: Duration = Duration::from_secs(60);
/// The flag that makes a node scrub its data continuously.
const SCRUB_FLAGS: [&str; 1] = ["--scrub-every=1"];

pub(crate) fn client_of(endpoints: &[String]) -> Client {
    journal_client(endpoints, "default")
}

/// The test's journal nodes, by name.
pub(crate) struct Nodes {
    dir: tempfile::TempDir,
    pub(crate) running: BTreeMap<String, (Program, String)>,
}

impl Nodes {
    /// Starts these nodes and makes them a cluster.
    pub(crate) async fn cluster(names: &[&str]) -> Nodes {
        let mut nodes = Nodes {
            dir: tempfile::tempdir().unwrap(),
            running: BTreeMap::new(),
        };
        for name in names {
            nodes.start(name, &free_address(), &[]);
        }
        let (code, out, err) = redoubt(&["bootstrap", "--endpoints", &nodes.endpoints().join(",")]).await;
        assert_eq!(code, 0, "{out}{err}");
        assert_eq!(err.contains("warning"), names.len().is_multiple_of(2), "{err}");
        nodes
    }

    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts a node that belongs to no cluster yet, and returns its address.
    pub(crate) async fn start_new(&mut self, name: &str) -> String {
        let address = free_address();
        self.start(name, &address, &[]);
        eventually("the new node", SOON, || async {
            client_of(std::slice::from_ref(&address)).identify(&address).await
        })
        .await;
        address
    }

    pub(crate) fn start(&mut self, name: &str, address: &str, extra_args: &[&str]) {
        let program = self.start_in(name, name, address, extra_args);
        self.running
            .insert(name.to_owned(), (program, address.to_owned()));
    }

    fn start_in(&self, dir: &str, name: &str, address: &str, extra_args: &[&str]) -> Program {
        let data = self.data(dir).to_string_lossy().into_owned();
        let log = self.dir.path().join(format!("{dir}.log"));
        let args = format!(
            "--name {name} --listen {address} --dir {data} --editlog-bytes=65536 --cache-bytes=65536"
        );
        Program::start("redoubt-journal", &[&words_of(&args), extra_args].concat(), &log)
    }

    /// Kills a node and returns its address.
    pub(crate) async fn kill(&mut self, name: &str) -> String {
        let (program, address) = self.running.remove(name).unwrap();
        program.kill().await;
        address
    }

    /// Waits until a line of a node's log contains all `words`. Restarts the node if it exits, as a supervisor would.
    async fn wait_for_log_line(&mut self, name: &str, words: &[&str]) {
        let until = tokio::time::Instant::now() + SOON;
        let has_line = |log: &str| {
            log.lines()
                .any(|line| words.iter().all(|word| line.contains(word)))
        };
        while !has_line(&self.log(name)) {
            assert!(
                tokio::time::Instant::now() < until,
                "{words:?} is missing: {}",
                self.log(name)
            );
            if self.running.get_mut(name).unwrap().0.has_ended() {
                let address = self.kill(name).await;
                self.start(name, &address, &SCRUB_FLAGS);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn restart(&mut self, name: &str) {
        let address = self.kill(name).await;
        self.start(name, &address, &[]);
    }

    /// Starts a node on a copy of a member's directory, at another address.
    fn start_copy(&self, name: &str) -> Program {
        let copy = self.data("copy");
        let copied = std::process::Command::new("cp")
            .arg("-a")
            .arg(self.data(name))
            .arg(&copy)
            .status();
        assert!(copied.unwrap().success());
        self.start_in("copy", name, &free_address(), &[])
    }

    pub(crate) fn address(&self, name: &str) -> String {
        self.running[name].1.clone()
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.running
            .values()
            .map(|(_, address)| address.clone())
            .collect()
    }

    fn log(&self, name: &str) -> String {
        self.running[name].0.log()
    }

    /// Returns the members as the leader sees them.
    async fn member_states(&self) -> Result<Vec<MemberStanding>, String> {
        let statuses = client_of(&self.endpoints()).status().await.into_iter();
        let member_states = statuses.filter_map(|(_, status)| Some(status.ok()?.standings));
        member_states
            .max_by_key(Vec::len)
            .filter(|s| !s.is_empty())
            .ok_or("no leader".to_owned())
    }

    /// Waits until the voters are exactly `names`, at their current addresses, and have caught up with the leader.
    pub(crate) async fn wait_for_voters(&self, names: &[&str]) {
        eventually(&format!("the voters {names:?}"), SOON, || async {
            let member_states = self.member_states().await?;
            let mut voters: Vec<&str> = member_states
                .iter()
                .filter(|s| s.votes)
                .map(|s| s.member.name.as_str())
                .collect();
            voters.sort_unstable();
            let is_up_to_date = |s: &MemberStanding| {
                let address = self.running.get(&s.member.name).map(|(_, address)| address);
                address == Some(&s.member.address) && s.lacks.is_some_and(|lacks| lacks < 100)
            };
            ensure(
                voters == names && member_states.iter().all(is_up_to_date),
                format!("{member_states:?}"),
            )
        })
        .await;
    }

    async fn leader(&self) -> String {
        eventually("a leader", SOON, || async {
            for (_, status) in client_of(&self.endpoints()).status().await {
                if status.as_ref().is_ok_and(|s| s.role == "leader") {
                    return Ok(status.unwrap().identity.name);
                }
            }
            Err("nobody leads")
        })
        .await
    }

    /// Runs `redoubt member …`, which must succeed.
    pub(crate) async fn member(&self, args: &[&str]) -> String {
        let endpoints = self.endpoints().join(",");
        let args = [&["member", args[0], "--endpoints", &endpoints], &args[1..]].concat();
        let (code, out, err) = redoubt(&args).await;
        assert_eq!(code, 0, "{args:?}: {out}{err}");
        out
    }

    /// Runs `redoubt member …`, which must be refused. Returns the error message.
    async fn member_refused(&self, args: &[&str]) -> String {
        let endpoints = self.endpoints().join(",");
        let args = [&["member", args[0], "--endpoints", &endpoints], &args[1..]].concat();
        let (code, out, err) = redoubt(&args).await;
        assert_eq!(code, 1, "{args:?}: {out}{err}");
        err
    }

    /// Starts `redoubt member …`, and kills it if it still runs after `after`.
    async fn interrupt_member_command(&self, args: &[&str], after: Duration) {
        let endpoints = self.endpoints().join(",");
        let args = [&["member", args[0], "--endpoints", &endpoints], &args[1..]].concat();
        let command = Program::start("redoubt", &args, &self.dir.path().join("redoubt.log"));
        tokio::time::sleep(after).await;
        command.kill().await;
    }
}

/// A writer that appends values one at a time and records the acknowledged ones.
pub(crate) struct Writer {
    stop: Arc<AtomicBool>,
    acked: Arc<Mutex<Vec<u64>>>,
    task: JoinHandle<()>,
}

impl Writer {
    pub(crate) async fn start(endpoints: &[String]) -> Writer {
        let journal = client_of(endpoints);
        let (stop, acked) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
        let holder = HolderId::new(7).unwrap();
        let grant = journal
            .acquire(holder, "test", Duration::from_secs(3), SOON)
            .await
            .unwrap();
        let mut appender = journal.appender(append_start(&grant));
        let (stop_flag, acked_values) = (stop.clone(), acked.clone());
        let task = tokio::spawn(async move {
            for n in 0.. {
                if stop_flag.load(Ordering::SeqCst) {
                    return;
                }
                let mut bytes = BytesMut::new();
                encode_command(&[b"SET", b"k", text(n).as_bytes()], &mut bytes);
                appender.push(bytes.freeze(), WallTime::from_ms(n + 1));
                appender.next().await.expect("the only writer is never refused");
                acked_values.lock().unwrap().push(n);
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        });
        Writer { stop, acked, task }
    }

    fn count(&self) -> usize {
        self.acked.lock().unwrap().len()
    }

    pub(crate) async fn progress(&self) {
        let from = self.count();
        eventually("acknowledged writes", SOON, || async {
            match self.count() {
                now if now > from + 20 => Ok(()),
                now => Err(format!("{now} after {from}")),
            }
        })
        .await;
    }

    /// Stops the writer and returns the acknowledged values.
    pub(crate) async fn stop(self) -> Vec<u64> {
        self.stop.store(true, Ordering::SeqCst);
        self.task.await.unwrap();
        self.acked.lock().unwrap().clone()
    }

    /// Like [`Writer::stop`], but does not wait for a response, so it works when no node answers.
    pub(crate) fn abort(self) -> Vec<u64> {
        self.task.abort();
        self.acked.lock().unwrap().clone()
    }

    /// Stops the writer, and asserts that each of `endpoints` holds all acknowledged values.
    async fn assert_nothing_lost(self, endpoints: &[String]) {
        let acked = self.stop().await;
        for endpoint in endpoints {
            assert_holds(endpoint, &acked).await;
        }
    }
}

/// Asserts that the node holds all acknowledged values, in order.
pub(crate) async fn assert_holds(endpoint: &String, acked: &[u64]) {
    let served = read_journal_bytes(&client_of(std::slice::from_ref(endpoint))).await;
    let mut at = 0;
    for n in acked {
        let text = text(*n);
        let found = served[at..]
            .windows(text.len())
            .position(|w| w == text.as_bytes());
        at += found.unwrap_or_else(|| panic!("{endpoint} lost {n} of {}", acked.len()));
    }
}

pub(crate) fn text(n: u64) -> String {
    format!("[{n:08}]")
}

#[tokio::test]
async fn a_cluster_grows_and_shrinks_while_processes_are_killed() {
    let mut nodes = Nodes::cluster(&["n1", "n2", "n3"]).await;
    // The writer knows only the first three nodes, like a proxy that started earlier.
    let writer = Writer::start(&nodes.endpoints()).await;
    writer.progress().await;
    for new in ["n4", "n5"] {
        let address = nodes.start_new(new).await;
        // Kill the command, the leader and the new node during the change.
        for (i, after) in [50, 150, 400, 700].into_iter().enumerate() {
            nodes
                .interrupt_member_command(&["add", &address], Duration::from_millis(after))
                .await;
            match i {
                1 => {
                    let leader = nodes.leader().await;
                    nodes.restart(&leader).await;
                }
                2 => nodes.restart(new).await,
                _ => {}
            }
        }
        for _ in 0..2 {
            let out = nodes.member(&["add", &address]).await;
            assert!(out.contains(new) && out.contains("is a member"), "{out}");
        }
        writer.progress().await;
    }
    nodes.wait_for_voters(&["n1", "n2", "n3", "n4", "n5"]).await;
    // The writer must find a leader that is not among its endpoints.
    for _ in 0..2 {
        let leader = nodes.leader().await;
        nodes
            .interrupt_member_command(&["remove", &leader], Duration::from_millis(300))
            .await;
        let out = nodes.member(&["remove", &leader]).await;
        assert!(out.contains("is no longer a member"), "{out}");
        assert_eq!(nodes.member(&["remove", &leader]).await, out, "again, it is done");
        nodes.kill(&leader).await;
        writer.progress().await;
    }
    let left: Vec<String> = nodes.running.keys().cloned().collect();
    nodes
        .wait_for_voters(&left.iter().map(String::as_str).collect::<Vec<_>>())
        .await;

    // With one of the three nodes dead, removing a running node would leave no majority.
    let leader = nodes.leader().await;
    let mut others = left.iter().filter(|name| **name != leader);
    let (dies, stays) = (others.next().unwrap(), others.next().unwrap());
    let address = nodes.kill(dies).await;
    let error = nodes.member_refused(&["remove", stays]).await;
    assert_contains(&error, &["would lose its quorum", dies]);
    let error = nodes.member_refused(&["remove", "nobody"]).await;
    assert_contains(&error, &["no member is called nobody", stays]);
    nodes.start(dies, &address, &[]);
    writer.progress().await;
    let endpoints = nodes.endpoints();
    writer.assert_nothing_lost(&endpoints).await;
}

#[tokio::test]
async fn a_node_that_moves_is_found_at_its_new_address() {
    let mut nodes = Nodes::cluster(&["n1", "n2", "n3"]).await;
    let first = nodes.endpoints();
    let writer = Writer::start(&first).await;
    writer.progress().await;
    // Move the nodes one at a time. The writer continues as long as one of its endpoints is still valid.
    for name in ["n1", "n2"] {
        nodes.kill(name).await;
        nodes.start(name, &free_address(), &[]);
        nodes.wait_for_voters(&["n1", "n2", "n3"]).await;
        writer.progress().await;
    }
    let endpoints = nodes.endpoints();
    writer.assert_nothing_lost(&endpoints).await;
    // Move all nodes at once. They find each other only if `--peers` gives them the new address of one node.
    for name in ["n1", "n2", "n3"] {
        nodes.kill(name).await;
    }
    let peer_address = free_address();
    nodes.start("n1", &peer_address, &[]);
    nodes.start("n2", &free_address(), &["--peers", &peer_address]);
    nodes.start("n3", &free_address(), &["--peers", &peer_address]);
    nodes.wait_for_voters(&["n1", "n2", "n3"]).await;

    // An unknown name is refused, and so is the address of another node. A move to the node's own current address succeeds.
    let address = nodes.address("n2");
    let error = nodes.member_refused(&["replace", "nobody", &address]).await;
    assert!(error.contains("no member is called nobody"), "{error}");
    let error = nodes.member_refused(&["move", "n1", &address]).await;
    assert!(error.contains("another node than n1"), "{error}");
    nodes.member(&["move", "n2", &address]).await;
}

#[tokio::test]
async fn h06_a_copy_of_a_members_directory_is_not_the_member() {
    let nodes = Nodes::cluster(&["n1", "n2", "n3"]).await;
    nodes.wait_for_voters(&["n1", "n2", "n3"]).await;
    let twin = nodes.start_copy("n2");
    // The copy exits before it could stand for election.
    let log = nodes.dir.path().join("copy.log");
    assert!(!twin.wait_for_exit(Duration::from_secs(15)).await.success());
    let log_text = std::fs::read_to_string(log).unwrap();
    assert_contains(&log_text, &["has a copy of the other's data directory"]);
    nodes.wait_for_voters(&["n1", "n2", "n3"]).await;
}

/// A node that starts on a copied directory asks whether the original node still runs. A paused original does not answer, so the copy can't
/// detect it at first.
#[tokio::test]
async fn h06_either_a_paused_leader_or_its_copy_exits() {
    // One pause is shorter than an election, and one is longer.
    for pause in [Duration::from_millis(1300), Duration::from_secs(8)] {
        let nodes = Nodes::cluster(&["n1", "n2", "n3"]).await;
        nodes.wait_for_voters(&["n1", "n2", "n3"]).await;
        let leader = nodes.leader().await;
        let paused = &nodes.running[&leader].0;
        paused.signal(rustix::process::Signal::STOP);
        let mut twin = nodes.start_copy(&leader);
        tokio::time::sleep(pause).await;
        paused.signal(rustix::process::Signal::CONT);
        let mut nodes = nodes;
        let until = tokio::time::Instant::now() + SOON;
        while !twin.has_ended() && !nodes.running.get_mut(&leader).unwrap().0.has_ended() {
            assert!(tokio::time::Instant::now() < until, "both run after {pause:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        // The remaining process serves, whether it is the original or the copy.
        Writer::start(&nodes.endpoints()).await.progress().await;
    }
}

#[test]
fn catches_a_copied_directory_that_is_mistaken_for_the_member() {
    assert_catches(
        "h06_a_copy_of_a_members_directory_is_not_the_member",
        "h06_copied_directory",
    );
}

#[tokio::test]
async fn h07_a_node_that_joined_later_is_repaired_by_todays_members() {
    let mut nodes = Nodes::cluster(&["n1", "n2", "n3"]).await;
    let writer = Writer::start(&nodes.endpoints()).await;
    writer.progress().await;
    // Replace all original members.
    for (old, new) in [("n1", "m1"), ("n2", "m2"), ("n3", "m3")] {
        let address = nodes.start_new(new).await;
        nodes.member(&["replace", old, &address]).await;
        nodes.kill(old).await;
        writer.progress().await;
    }
    nodes.wait_for_voters(&["m1", "m2", "m3"]).await;
    // Corrupt an early value on one of the new members.
    let address = nodes.kill("m1").await;
    let (path, at) = find_in_dir(&nodes.data("m1"), text(3).as_bytes());
    flip_bit(&path, at + 4);
    nodes.start("m1", &address, &SCRUB_FLAGS);
    nodes.wait_for_log_line("m1", &["repaired the damaged log"]).await;
    nodes.wait_for_voters(&["m1", "m2", "m3"]).await;
    let endpoints = nodes.endpoints();
    writer.assert_nothing_lost(&endpoints).await;

    // Without running peers, the node logs why it can't be repaired.
    for name in ["m2", "m3"] {
        nodes.kill(name).await;
    }
    let address = nodes.kill("m1").await;
    let (path, at) = find_in_dir(&nodes.data("m1"), text(9).as_bytes());
    flip_bit(&path, at + 4);
    nodes.start("m1", &address, &SCRUB_FLAGS);
    nodes
        .wait_for_log_line("m1", &["can't be repaired yet", "m2 (", "m3 ("])
        .await;
}

#[tokio::test]
async fn a_two_node_cluster_gets_a_warning_and_can_grow() {
    let mut nodes = Nodes::cluster(&["n1", "n2"]).await;
    let address = nodes.start_new("n3").await;
    nodes.member(&["add", &address]).await;
    nodes.wait_for_voters(&["n1", "n2", "n3"]).await;
    let listed = nodes.member(&["list"]).await;
    assert!(
        contains(listed.as_bytes(), address.as_bytes()) && listed.lines().count() == 4,
        "{listed}"
    );
    // The status shows a missing member even with a single endpoint.
    nodes.kill("n3").await;
    eventually("a missing member", SOON, || async {
        let endpoint = nodes.address("n1");
        let (_, out, err) = redoubt(&["status", "--endpoints", &endpoint]).await;
        let row = out
            .lines()
            .rfind(|line| line.contains(&address))
            .map(str::to_owned);
        match row {
            Some(row) if row.contains("n3") && row.contains("missing") => Ok(()),
            _ => Err(format!("{out}{err}")),
        }
    })
    .await;
}
