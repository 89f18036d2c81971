//! Three journal nodes that carry many journals. They have no supervisor, so the test restarts them itself.

use crate::{
    Launcher, Process, Program, eventually, free_address, free_base, journal_client, redoubt,
    wait_for_successor,
};
use redoubt_client::Client;
use redoubt_proto::v1::{self, catalog_client::CatalogClient};
use redoubt_types::{JournalName, Quota};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

const SOON: Duration = Duration::from_secs(60);

/// The nodes 0, 1 and 2, named `journal-1` to `journal-3`. Dropping the handle kills them.
pub struct NodeSet {
    nodes: Vec<Process>,
    addresses: Vec<String>,
    port_base: u16,
    // This field is dropped last, because the programs of a failed test print their logs from this directory when they are dropped.
    dir: TempDir,
}

impl NodeSet {
    /// Starts and bootstraps three empty nodes. `flags` are separated by spaces, and `{name}` in them stands for the node's name.
    pub async fn start(flags: &str) -> NodeSet {
        let nodes = NodeSet::open(tempfile::tempdir().expect("a temporary directory"), flags);
        nodes.run(&["bootstrap"]).await;
        nodes
    }

    /// Like [`NodeSet::start`], with node 0 alone. The methods that need three nodes panic.
    pub async fn start_single(flags: &str) -> NodeSet {
        let nodes = NodeSet::open_nodes(
            tempfile::tempdir().expect("a temporary directory"),
            flags,
            1,
            None,
        );
        nodes.run(&["bootstrap"]).await;
        nodes
    }

    /// Like [`NodeSet::start`], but the nodes have the user ids from `first_user` on. This needs root.
    pub async fn start_as_users(first_user: u32) -> NodeSet {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let nodes = NodeSet::open_nodes(dir, "", 3, Some(first_user));
        nodes.run(&["bootstrap"]).await;
        nodes
    }

    /// Starts three nodes at new addresses, on the data directories in `dir`.
    pub fn open(dir: TempDir, flags: &str) -> NodeSet {
        NodeSet::open_nodes(dir, flags, 3, None)
    }

    fn open_nodes(dir: TempDir, flags: &str, count: u16, first_user: Option<u32>) -> NodeSet {
        let port_base = free_base();
        let (launcher, at) = (Launcher::new(dir.path()), dir.path().display());
        let bugs = format!("slow_disk={at}/slow,h04_cuts_only_where_a_file_begins={at}/cuts");
        let port = |node: u16| port_base + 101 + node;
        let prepare = |node: u16| {
            let name = NodeSet::name(node.into());
            let mut process = launcher.node(&name, port(node), &flags.replace("{name}", &name));
            process.env.push(("REDOUBT_PLANTED_BUGS", bugs.clone()));
            process.user = first_user.map(|first| first + u32::from(node));
            process
        };
        let mut nodes = NodeSet {
            nodes: (0..count).map(prepare).collect(),
            addresses: Vec::from_iter((0..count).map(|node| format!("127.0.0.1:{}", port(node)))),
            port_base,
            dir,
        };
        (0..count.into()).for_each(|node| nodes.start_node(node));
        nodes
    }

    /// Returns a node's name.
    pub fn name(node: usize) -> String {
        format!("journal-{}", node + 1)
    }

    /// Returns the address on which a node listens.
    pub fn address(&self, node: usize) -> &str {
        &self.addresses[node]
    }

    /// Returns the address of a node's metrics.
    pub fn metrics_address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", usize::from(self.port_base) + 111 + node)
    }

    /// Returns the value for `--endpoints`.
    pub fn endpoints(&self) -> String {
        self.addresses.join(",")
    }

    /// Returns the directory that holds the nodes' data directories and logs.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns a node's data directory.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.dir().join(NodeSet::name(node))
    }

    /// Returns the directory of a running node's copy of a journal.
    pub async fn copy_dir(&self, node: usize, journal: &str) -> PathBuf {
        let listed = eventually("a listed journal", SOON, || self.listed_journal(node, journal)).await;
        match listed.number {
            0 => self.data_dir(node),
            number => self.data_dir(node).join(format!("journals/{journal}.{number}")),
        }
    }

    /// Returns a running node's process.
    pub fn program(&self, node: usize) -> &Program {
        self.nodes[node].program()
    }

    /// Returns all nodes, including those that are down.
    pub fn processes(&self) -> &[Process] {
        &self.nodes
    }

    /// Returns the process ids of the running nodes.
    pub fn pids(&self) -> Vec<u32> {
        let running = self.nodes.iter().filter(|node| node.is_started());
        running.map(|node| node.program().pid()).collect()
    }

    /// Gives the nodes this process's planted bugs too, from their next start on.
    pub fn inherit_planted_bugs(&mut self) {
        let inherited = std::env::var("REDOUBT_PLANTED_BUGS").unwrap_or_default();
        let variables = self.nodes.iter_mut().flat_map(|node| &mut node.env);
        for (_, bugs) in variables.filter(|(name, _)| *name == "REDOUBT_PLANTED_BUGS") {
            *bugs = format!("{bugs},{inherited}");
        }
    }

    /// Gives all nodes a flag, from their next start on.
    pub fn set_flag(&mut self, flag: &str, value: &str) {
        self.nodes.iter_mut().for_each(|node| node.set_flag(flag, value));
    }

    /// Starts a node that is down.
    pub fn start_node(&mut self, node: usize) {
        let (metrics, peers) = (self.metrics_address(node), self.endpoints());
        let process = &mut self.nodes[node];
        assert!(!process.is_started(), "node {node} runs");
        process.set_flag("--listen", &self.addresses[node]);
        process.set_flag("--metrics", metrics);
        process.set_flag("--peers", peers);
        process.start();
    }

    /// Kills a node.
    pub async fn kill(&mut self, node: usize) {
        self.take(node).kill().await;
    }

    /// Starts a node again after the test has sent it SIGKILL.
    pub async fn restart(&mut self, node: usize) {
        self.nodes[node].take().wait_for_exit(SOON).await;
        self.start_node(node);
    }

    /// Kills all nodes at the same moment.
    pub async fn kill_all(&mut self) {
        futures_util::future::join_all([0, 1, 2].map(|node| self.take(node).kill())).await;
    }

    /// Stops a node with SIGTERM. The node must exit cleanly.
    pub async fn stop(&mut self, node: usize) {
        let program = self.take(node);
        program.signal(rustix::process::Signal::TERM);
        let status = program.wait_for_exit(SOON).await;
        assert!(status.success(), "node {node} ended with {status}");
    }

    fn take(&mut self, node: usize) -> Program {
        let mut program = self.nodes[node].take();
        assert!(!program.has_ended(), "node {node} ended by itself");
        program
    }

    /// Gives a node another address for its next start.
    pub fn move_node(&mut self, node: usize) {
        self.addresses[node] = free_address();
    }

    /// Makes the disk of `node` slow and the other disks fast. `None` makes all disks fast. This needs programs with planted bugs.
    pub fn set_slow_disk(&self, node: Option<usize>) {
        let switch = self.dir().join("slow");
        match node {
            Some(node) => std::fs::write(switch, self.program(node).pid().to_string()),
            None => std::fs::remove_file(switch),
        }
        .expect("a switch file");
    }

    /// Makes the nodes trim only at the start of an editlog, and only if that start lies between two transactions. This needs programs with
    /// planted bugs.
    pub fn set_trimming_bug(&self, is_planted: bool) {
        let switch = self.dir().join("cuts");
        match is_planted {
            true => std::fs::write(switch, ""),
            false => std::fs::remove_file(switch),
        }
        .expect("a switch file");
    }

    /// Runs a command of `redoubt` that must succeed.
    pub async fn run(&self, args: &[&str]) {
        let (code, out, err) = redoubt(&[args, &["--endpoints", &self.endpoints()]].concat()).await;
        assert_eq!(code, 0, "redoubt {args:?}: {out}{err}");
    }

    /// Waits until the cell `to` is fit, or else any standby, and then runs `redoubt failover`. The command must succeed.
    pub async fn hand_over(&self, journal: &str, to: Option<&str>) {
        wait_for_successor(&self.client(journal), to, SOON).await;
        let mut args = vec!["failover", "--journal", journal];
        args.extend(to.into_iter().flat_map(|name| ["--to", name]));
        self.run(&args).await;
    }

    /// Returns a new client of a journal.
    pub fn client(&self, journal: &str) -> Client {
        journal_client(&self.addresses, journal)
    }

    /// Returns a new client that reads the journal only from this node's copy.
    pub fn client_at(&self, node: usize, journal: &str) -> Client {
        journal_client(&self.addresses[node..=node], journal)
    }

    /// Creates journals without a quota, and waits until they serve.
    pub async fn create(&self, journals: &[impl AsRef<str>]) {
        let catalog = self.client(JournalName::DEFAULT);
        for journal in journals {
            let created = catalog
                .create_journal(&parse(journal.as_ref()), Quota::default(), SOON)
                .await;
            created.expect("the journal is created");
        }
        for journal in journals {
            let client = self.client(journal.as_ref());
            eventually("a journal that serves", SOON, || client.describe(SOON)).await;
        }
    }

    /// Replaces a journal's quota.
    pub async fn set_quota(&self, journal: &str, disk_bytes: Option<u64>, bytes_per_second: Option<u64>) {
        let quota = Quota {
            disk_bytes,
            bytes_per_second,
        };
        let set = self
            .client(JournalName::DEFAULT)
            .set_quota(&parse(journal), quota, SOON)
            .await;
        set.expect("the quota is set");
    }

    /// Returns the journals as one node lists them.
    ///
    /// # Errors
    /// When the node does not answer, or refuses.
    pub async fn list(&self, node: usize) -> Result<Vec<v1::ListedJournal>, String> {
        let catalog = CatalogClient::connect(format!("http://{}", self.address(node))).await;
        let mut catalog = catalog.map_err(|e| format!("node {node}: {e}"))?;
        let response =
            tokio::time::timeout(SOON, catalog.list_journals(v1::ListJournalsRequest::default())).await;
        let response = response.map_err(|_| format!("node {node} is silent"))?;
        let response = response.map_err(|e| format!("node {node}: {e}"))?.into_inner();
        response
            .refused
            .map_or(Ok(response.journals), |refusal| Err(refusal.message))
    }

    /// Returns one journal of [`NodeSet::list`].
    ///
    /// # Errors
    /// When the node does not list it.
    pub async fn listed_journal(&self, node: usize, journal: &str) -> Result<v1::ListedJournal, String> {
        let mut all = self.list(node).await?.into_iter();
        let found = all.find(|listed| listed.name == journal);
        found.ok_or_else(|| format!("node {node} does not list {journal}"))
    }

    /// Succeeds if `journal` has used up `quota_bytes`. The leader applies the quota to its own files, and a follower's can be smaller.
    ///
    /// # Errors
    /// When the journal has space left, or has no leader.
    pub async fn ensure_full(&self, journal: &str, quota_bytes: u64) -> Result<(), String> {
        let (leader, _) = *self.leaders().await?.get(journal).ok_or("no leader")?;
        let listed = self.listed_journal(leader, journal).await?;
        let copy = listed.copy.ok_or("the copy is closed")?;
        crate::ensure(copy.disk_bytes >= quota_bytes, format!("{copy:?}"))
    }

    /// Returns the leading node and the term of each named journal. This does not contact a quorum, so it does not wake an idle journal.
    ///
    /// # Errors
    /// When the running nodes do not agree on a running leader for each journal.
    pub async fn leaders(&self) -> Result<BTreeMap<String, (usize, u64)>, String> {
        let running = || (0..self.nodes.len()).filter(|node| self.nodes[*node].is_started());
        let mut views = Vec::new();
        for node in running() {
            let mut view = BTreeMap::new();
            for listed in self.list(node).await?.iter().filter(|listed| listed.number > 0) {
                let leader_and_term = listed.copy.as_ref().and_then(|copy| {
                    let name = &copy.leader.as_ref()?.name;
                    Some((running().find(|node| NodeSet::name(*node) == *name)?, copy.term))
                });
                let leader_and_term = leader_and_term
                    .ok_or_else(|| format!("node {node} knows no running leader: {listed:?}"))?;
                view.insert(listed.name.clone(), leader_and_term);
            }
            views.push(view);
        }
        views.dedup();
        match views.len() {
            1 => Ok(views.remove(0)),
            _ => Err(format!("the nodes disagree: {views:?}")),
        }
    }

    /// Waits until each named journal is led by the node `number % 3`, where `number` is the journal's number. Returns the
    /// [`NodeSet::leaders`].
    pub async fn wait_for_spread_leaders(&self) -> BTreeMap<String, (usize, u64)> {
        // The timeout is long because a node delays a handover of leadership by 30 s after trouble with its disk, and again after each
        // failed handover.
        eventually("evenly spread leaders", 3 * SOON, || async {
            let leaders = self.leaders().await?;
            for listed in self.list(0).await?.iter().filter(|listed| listed.number > 0) {
                if leaders
                    .get(&listed.name)
                    .is_none_or(|(node, _)| *node as u64 != listed.number % 3)
                {
                    return Err(format!("{} is misplaced: {leaders:?}", listed.name));
                }
            }
            Ok(leaders)
        })
        .await
    }

    /// Checks that each of the three nodes has a copy of every journal, and that exactly these copies are the journal's voters.
    ///
    /// # Errors
    /// When a copy is missing or lists other voters.
    pub async fn all_copies_vote(&self) -> Result<(), String> {
        let mut journals = BTreeMap::<String, Vec<v1::JournalCopy>>::new();
        for node in 0..3 {
            for listed in self.list(node).await? {
                journals.entry(listed.name).or_default().extend(listed.copy);
            }
        }
        for (name, copies) in journals {
            let mut ids: Vec<u64> = copies.iter().map(|copy| copy.node_id).collect();
            ids.sort_unstable();
            let agrees = |copy: &v1::JournalCopy| {
                copy.membership
                    .as_ref()
                    .is_some_and(|m| m.configs.len() == 1 && m.configs[0].voters == ids)
            };
            if copies.len() < 3 || !copies.iter().all(agrees) {
                return Err(format!("{name}: {copies:?}"));
            }
        }
        Ok(())
    }
}

fn parse(journal: &str) -> JournalName {
    JournalName::parse(journal).expect("a journal's name")
}
