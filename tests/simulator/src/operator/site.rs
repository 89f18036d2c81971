//! Implements the operator's `Site` as a client of the simulated agent. Each request and each response is one line of JSON.

use redoubt_env::Env;
use redoubt_env::net::{BoxFuture, Conn};
use redoubt_executor::{Command, Executor, Failure, Pool, Weight};
use redoubt_workload::{Action, Deployed, Site, Token};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Observe,
    Perform(Token, Box<Action>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Response {
    /// The list is empty after an action.
    Done(Vec<Deployed>),
    Transient(String),
    Refused(String),
}

pub(super) struct Connection(BufReader<Box<dyn Conn>>);

impl Connection {
    pub(super) fn new(conn: Box<dyn Conn>) -> Connection {
        Connection(BufReader::new(conn))
    }

    pub(super) async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let line = serde_json::to_string(message)? + "\n";
        self.0.write_all(line.as_bytes()).await
    }

    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        Ok(serde_json::from_str(&line)?)
    }
}

pub(super) struct SimSite {
    env: Env,
    executor: Executor,
    name: String,
    address: String,
    pool: Pool<Connection>,
}

impl SimSite {
    pub(super) fn new(env: &Env, executor: &Executor, name: &str, address: &str) -> SimSite {
        SimSite {
            env: env.clone(),
            executor: executor.clone(),
            name: name.to_owned(),
            address: address.to_owned(),
            pool: Pool::default(),
        }
    }

    async fn call(&self, command: Command, request: Request) -> Result<Vec<Deployed>, Failure> {
        let attempt = |idle| self.attempt(idle, &request);
        self.executor.run_pooled(command, &self.pool, attempt).await
    }

    async fn attempt(
        &self,
        idle: Option<Connection>,
        request: &Request,
    ) -> Result<(Vec<Deployed>, Connection), Failure> {
        let transient = |error: io::Error| Failure::Transient(error.to_string());
        let mut connection = match idle {
            Some(connection) => connection,
            None => Connection::new(self.env.net().connect(&self.address).await.map_err(transient)?),
        };
        connection.send(request).await.map_err(transient)?;
        match connection.receive().await.map_err(transient)? {
            Response::Done(deployed) => Ok((deployed, connection)),
            Response::Transient(why) => Err(Failure::Transient(why)),
            Response::Refused(why) => Err(Failure::Refused(why)),
        }
    }
}

impl Site for SimSite {
    fn observe(&self) -> BoxFuture<'_, Result<Vec<Deployed>, Failure>> {
        let command = Command::new(Weight::Low, &self.name, "list the workloads").once();
        Box::pin(self.call(command, Request::Observe))
    }

    fn perform<'a>(
        &'a self,
        token: Token,
        weight: Weight,
        action: &'a Action,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        let (verb, workload) = action.verb_and_workload();
        let command = Command::new(weight, &self.name, format!("{verb} {workload}"));
        let request = Request::Perform(token, Box::new(action.clone()));
        Box::pin(async { self.call(command, request).await.map(drop) })
    }
}
