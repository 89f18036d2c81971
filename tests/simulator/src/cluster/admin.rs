//! Does an administrator's work through the client library. Each command is repeated until it succeeds.

use super::service::Service;
use super::{Cluster, Journal, Node, Shared, addresses, leak};
use crate::check::durable;
use futures_util::future::join_all;
use redoubt_client::{Client, ClientConfig, Member, MemberChange, Replacing};
use redoubt_env::Env;
use redoubt_types::{ClusterId, JournalName, Quota};
use std::fmt::Display;
use std::time::Duration;

pub(crate) const DEADLINE: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(300);
pub(crate) const NAMED_JOURNAL: &str = "orders";

/// Calls `attempt` until it succeeds, and logs each new error.
pub(crate) async fn repeat<T, E: Display, F>(env: &Env, doing: &str, mut attempt: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, E>>,
{
    let mut last_error = String::new();
    loop {
        match attempt().await.map_err(|error| error.to_string()) {
            Ok(value) => return value,
            Err(error) if error == last_error => {}
            Err(error) => {
                tracing::info!("can't {doing} yet: {error}");
                last_error = error;
            }
        }
        env.sleep(RETRY_PAUSE).await;
    }
}

/// Returns a client that accepts any cluster.
pub(crate) fn client_of(env: &Env, endpoints: Vec<String>, journal: &JournalName) -> Client {
    let config = ClientConfig {
        endpoints,
        journal: journal.clone(),
        cluster: None,
    };
    Client::new(env.clone(), config)
}

impl Journal {
    /// Keeps [`Journal::roles`] up to date.
    pub(crate) async fn follow_roles(&self, env: Env) {
        let (mut client, mut location) = (self.client(&env), self.location());
        loop {
            if location != self.location() {
                (client, location) = (self.client(&env), self.location());
            }
            match client.describe(Duration::from_millis(300)).await {
                Ok(journal) => self.roles.set((journal.leader, journal.writer.holder_name)),
                // The client has bound itself to a cluster, which may be gone.
                Err(_) if self.client_config().cluster.is_none() => client = self.client(&env),
                Err(_) => {}
            }
            env.sleep(RETRY_PAUSE).await;
        }
    }
}

impl Cluster {
    /// Starts the nodes, creates the journals, and starts their cells and clients.
    pub(crate) async fn create(&'static self) {
        durable::allow_voters(self.setup.nodes);
        if let Some(setup) = self.setup.regions {
            return crate::regions::create(self, setup).await;
        }
        let nodes = (0..self.setup.nodes).map(|_| self.add_node());
        let members = leak(Shared::new(nodes.collect()));
        let bootstraps = (0..self.setup.bootstraps).map(|_| self.bootstrap(addresses(members)));
        let ids = join_all(bootstraps).await;
        if ids.iter().any(|id| *id != ids[0]) {
            crate::simulation::fail("two bootstraps make two clusters");
        }
        let default = self.add_journal((JournalName::default(), ids[0]), members, self.setup.cells[0]);
        self.journals.lock().push(default);
        if self.setup.extras.is_adopted {
            self.adopt(default).await;
        }
        if self.setup.is_sharded {
            self.add_shards().await;
        } else if self.setup.cells.len() > 1 {
            let named = self.create_named_journal().await;
            self.journals.lock().push(named);
            self.add_operators(named);
        }
    }

    pub(crate) async fn bootstrap(&self, endpoints: Vec<String>) -> ClusterId {
        let client = client_of(&self.env, endpoints, &JournalName::default());
        repeat(&self.env, "bootstrap", || client.bootstrap(DEADLINE)).await
    }

    pub(crate) async fn create_named_journal(&'static self) -> &'static Journal {
        let name = JournalName::parse(NAMED_JOURNAL).expect("the name is valid");
        let id = self.create_journal(&name).await;
        self.add_journal((name, id), self.members(), self.setup.cells[1])
    }

    pub(crate) async fn create_journal(&self, name: &JournalName) -> ClusterId {
        self.create_journal_at(self.journal(0).client(&self.env), name)
            .await
    }

    pub(crate) async fn create_journal_at(&self, client: Client, name: &JournalName) -> ClusterId {
        let quota = Quota {
            disk_bytes: None,
            bytes_per_second: self.setup.bytes_per_second,
        };
        repeat(&self.env, "create a journal", || {
            client.create_journal(name, quota, DEADLINE)
        })
        .await;
        let describe = || async {
            let described = client.of_journal(name).describe(DEADLINE).await;
            let id = described.map_err(|error| error.to_string())?.cluster;
            let is_former = self.former_journals.lock().iter().any(|former| former.id == id);
            if is_former {
                Err("a node describes the deleted journal".to_owned())
            } else {
                Ok(id)
            }
        };
        repeat(&self.env, "describe the new journal", describe).await
    }

    pub(crate) async fn delete_journal(&self, client: Client, name: &JournalName) {
        let delete = || async {
            let listing = client
                .journals(DEADLINE)
                .await
                .map_err(|error| error.to_string())?;
            match listing.get(name) {
                Some(listed) => client
                    .delete_journal(name, listed.number, DEADLINE)
                    .await
                    .map_err(|error| error.to_string()),
                None => Ok(()),
            }
        };
        repeat(&self.env, "delete a journal", delete).await;
    }

    /// Returns a client of the journal `default`. With regions, it is that of the first region. After a recovery, it is that of the kept cluster.
    fn nodes(&self) -> Client {
        if let Some(kept) = crate::administrator::recovery::kept_nodes(self) {
            return client_of(&self.env, kept, &JournalName::default());
        }
        match self.setup.regions {
            None => self.journal(0).client(&self.env),
            Some(_) => client_of(&self.env, addresses(self.members()), &JournalName::default()),
        }
    }

    /// Tells the empty node which cluster it will join.
    async fn join(&self, node: Node) -> Member {
        let client = self.nodes();
        let described = repeat(&self.env, "describe", || client.describe_for_join(DEADLINE)).await;
        let first = described
            .lineage
            .steps()
            .next()
            .expect("a journal has a replid")
            .replid;
        let (address, new) = (
            node.address(),
            client_of(&self.env, vec![node.address()], client.journal()),
        );
        let identity = repeat(&self.env, "reach the new node", || new.identify(&address)).await;
        repeat(&self.env, "join", || {
            new.join(&address, described.cluster, first, identity.node)
        })
        .await;
        Member {
            node: identity.node,
            name: identity.name,
            address: identity.address,
        }
    }

    async fn change_members<F, E: Display>(&self, step: impl Fn(Client) -> F)
    where
        F: Future<Output = Result<Replacing, E>>,
    {
        let until_done = || async {
            match step(self.nodes()).await {
                Ok(Replacing::Done) => Ok(()),
                Ok(Replacing::GoesOn(progress)) => Err(progress),
                Err(error) => Err(error.to_string()),
            }
        };
        repeat(&self.env, "change the members", until_done).await;
    }

    /// Makes a node that has lost its disk a member again, under a new identity.
    pub(crate) async fn replace_member(&self, node: Node) {
        let new = &self.join(node).await;
        self.change_members(|client| async move { client.replace_member(&node.name, new, DEADLINE).await })
            .await;
    }

    /// Makes an empty node a member.
    pub(crate) async fn admit(&self, node: Node) {
        let change = &MemberChange::Add(self.join(node).await);
        if !self.members().lock().contains(&node) {
            self.members().lock().push(node);
        }
        self.change_members(|client| async move { client.change_member(change, DEADLINE).await })
            .await;
    }

    /// Removes a member. The node's process keeps running.
    pub(crate) async fn remove_member(&self, node: Node) {
        durable::allow_voters(self.members().lock().len() - 1);
        let change = &MemberChange::Remove(node.name.clone());
        let remove = |client: Client| async move {
            match client.change_member(change, DEADLINE).await {
                // A leader that has restarted does not remember that an earlier attempt removed the member.
                Err(error) if error.to_string().contains("no member is called") => Ok(Replacing::Done),
                step => step,
            }
        };
        self.change_members(remove).await;
        self.members().lock().retain(|member| *member != node);
    }

    /// Restarts each program whose endpoints include no current member's address. The manual demands this restart.
    pub(crate) fn update_endpoints(&self) {
        self.restart_if_all_have_moved(|service| service.endpoints.get());
    }

    /// Restarts the nodes whose `--peers` have all moved.
    pub(crate) fn update_peers(&self) {
        self.restart_if_all_have_moved(|service| service.peers.get());
    }

    fn restart_if_all_have_moved(&self, known_addresses: impl Fn(&Service) -> Vec<String>) {
        let members = addresses(self.members());
        for service in self.services.get() {
            let known = known_addresses(service);
            if !known.is_empty() && !known.iter().any(|address| members.contains(address)) {
                service.kill();
            }
        }
    }
}
