//! Models the agent of a cell's host: a process that answers the operators, checks their tokens, and supervises the [`Container`].
//!
//! The state is in the director's memory, so it survives a power cut as the real agent's record does.

use super::container::Container;
use super::site::{Connection, Request, Response};
use crate::cluster::{Cell, Cluster, Shared, leak};
use crate::machine::{self, scheduler};
use redoubt_env::Env;
use redoubt_workload::{Action, Token};
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

pub(super) const AGENT_PORT: u16 = 7400;
const TICK: Duration = Duration::from_millis(100);

pub(crate) struct Agent {
    cluster: &'static Cluster,
    pub(crate) cell: &'static Cell,
    pub(crate) container: Shared<Container>,
    /// The tokens of all actions that the agent has let through.
    pub(crate) tokens: Shared<BTreeSet<Token>>,
}

impl Agent {
    /// Starts the agent of `cell`. From now on, only this agent starts the cell's programs.
    pub(super) fn add(cluster: &'static Cluster, cell: &'static Cell) -> &'static Agent {
        let agent = leak(Agent {
            cluster,
            cell,
            container: Shared::new(Container::new(cluster, cell)),
            tokens: Shared::default(),
        });
        cluster.add_service(cell.name.replace("cell", "agent"), cell.host, move |launch| {
            Box::pin(async move { agent.run(launch.env).await.map_err(|error| error.to_string()) })
        });
        agent
    }

    async fn run(&'static self, env: Env) -> io::Result<()> {
        let address = format!("{}:{AGENT_PORT}", self.cell.host.ip());
        let (mut listener, mut connections) = (env.net().listen(&address).await?, Vec::new());
        // A new agent immediately restarts the processes that have ended.
        self.container.lock().step();
        self.container.lock().revive();
        loop {
            self.container.lock().step();
            if let Ok(accepted) = env.timeout(TICK, listener.accept()).await {
                connections.push(env.spawn(self.serve(Connection::new(accepted?.0))));
                connections.retain(|connection| !connection.is_finished());
            }
        }
    }

    async fn serve(&self, mut connection: Connection) -> io::Result<()> {
        loop {
            let response = match connection.receive().await? {
                Request::Observe => Response::Done(Vec::from_iter(self.container.lock().report())),
                Request::Perform(token, action) => {
                    // The two delays model a sync. The action becomes durable between them, so a power cut can come before or after that
                    // moment.
                    scheduler::delay(self.cluster.setup.sync_time).await;
                    let response = self.perform(token, *action);
                    scheduler::delay(self.cluster.setup.sync_time).await;
                    response
                }
            };
            connection.send(&response).await?;
        }
    }

    fn perform(&self, token: Token, action: Action) -> Response {
        let mut tokens = self.tokens.lock();
        if tokens.last().is_some_and(|highest| token < *highest) {
            machine::count("a site refuses an outdated token");
            return Response::Refused("the token is outdated".to_owned());
        }
        let response = self.container.lock().perform(action);
        if matches!(response, Response::Done(_)) {
            tokens.insert(token);
        }
        response
    }
}
