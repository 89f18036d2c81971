//! Lists the voters of the journal or of etcd, writes numbers, and reads them back. This client shares no code with the operator.

use crate::lab::WAIT_TIMEOUT;
use redoubt_client::{AppendStart, Appender, Client, Session, TailEvent};
use redoubt_env::Env;
use redoubt_members::Service;
use redoubt_tests::{client_config, eventually};
use redoubt_types::{HolderId, JournalName, LineageStep, Offset, Quota, ReplId, RunId, WallTime};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(5);
/// The journal that the test writes to. A named journal applies each membership change later than the journal `default` does. So a faulty
/// change is more likely to harm a named journal.
const JOURNAL: &str = "numbers";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Voter {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) id: String,
}

/// Waits until all members are voters, and returns them sorted by name.
pub(super) async fn voters(service: Service, endpoints: &[String]) -> Vec<Voter> {
    let list = || async {
        let members = match service {
            Service::Journal => journal_voters(endpoints).await,
            Service::Etcd => etcd_voters(&endpoints[0]).await,
        };
        members.ok_or("no answer, or a learner")
    };
    let mut voters = eventually("a list of voters", WAIT_TIMEOUT, list).await;
    voters.sort();
    voters
}

async fn journal_voters(endpoints: &[String]) -> Option<Vec<Voter>> {
    let statuses = journal(endpoints, JournalName::DEFAULT).status().await;
    let leader = statuses
        .into_iter()
        .filter_map(|(_, status)| status.ok())
        .find(|status| {
            !status.standings.is_empty() && status.description.as_ref().is_some_and(|d| d.confirmed)
        })?;
    let voters = leader.standings.into_iter().map(|member_state| {
        let member = member_state.member;
        member_state.votes.then(|| Voter {
            name: member.name,
            address: member.address,
            id: member.node.to_string(),
        })
    });
    voters.collect()
}

async fn etcd_voters(endpoint: &str) -> Option<Vec<Voter>> {
    // etcd lists the members from its local state. A read of any key first brings that state up to date.
    etcd(endpoint, "kv/range", json!({"key": "AA=="})).await.ok()?;
    let list = etcd(endpoint, "cluster/member/list", json!({})).await.ok()?;
    let voters = list["members"].as_array()?.iter().map(|member| {
        member["isLearner"].is_null().then_some(Voter {
            name: member["name"].as_str()?.to_owned(),
            address: member["peerURLs"][0].as_str()?.replace("http://", ""),
            id: member["ID"].as_str()?.to_owned(),
        })
    });
    voters.collect()
}

/// Writes keys of eight digits. Such a key is also valid Base64, which etcd's gateway needs.
pub(super) enum Writer {
    Journal(Appender),
    /// The first endpoint is the one in use.
    Etcd(Vec<String>),
}

impl Writer {
    /// Creates a writer. `voters` are the current endpoints, and `endpoints` are all endpoints that the test may ever use.
    pub(super) async fn new(service: Service, voters: &[String], endpoints: Vec<String>) -> Writer {
        if service == Service::Etcd {
            return Writer::Etcd(endpoints);
        }
        let client = journal(voters, JOURNAL);
        client
            .create_journal(client.journal(), Quota::default(), WAIT_TIMEOUT)
            .await
            .unwrap();
        let acquire = || client.acquire(HolderId::new(1).unwrap(), "test", DEADLINE, DEADLINE);
        let grant = eventually("the writer's lease", WAIT_TIMEOUT, acquire).await;
        let (epoch, at, replid) = (grant.epoch, grant.position.tail, ReplId::from_random([2; 20]));
        let session = Session {
            epoch,
            run_id: RunId::from_random([3; 20]),
            at,
            server: "redis 7.0.15".into(),
        };
        client.record_session(&session, WAIT_TIMEOUT).await.unwrap();
        let step = LineageStep {
            replid,
            from: at,
            epoch: Some(epoch),
        };
        client.record_lineage(&step, WAIT_TIMEOUT).await.unwrap();
        let client = journal(&endpoints, JOURNAL);
        client.describe(WAIT_TIMEOUT).await.unwrap();
        Writer::Journal(client.appender(AppendStart {
            epoch,
            replid,
            start: at,
            chain: grant.position.tail_chain,
        }))
    }

    /// Returns once the write is acknowledged.
    pub(super) async fn write(&mut self, number: u64) {
        match self {
            Writer::Journal(appender) => {
                let command = format!("*2\r\n$4\r\nINCR\r\n$8\r\n{number:08}\r\n");
                appender.push(command.into(), WallTime::from_ms(1));
                appender.next().await.unwrap();
            }
            Writer::Etcd(endpoints) => {
                let body = json!({"key": format!("{number:08}")});
                while etcd(&endpoints[0], "kv/put", body.clone()).await.is_err() {
                    endpoints.rotate_left(1);
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        }
    }
}

/// The numbers that the member at `endpoint` serves.
pub(super) async fn numbers(service: Service, endpoint: &str) -> BTreeSet<u64> {
    if service == Service::Etcd {
        let body = json!({"key": "AA==", "range_end": "AA==", "keys_only": true});
        let all = || etcd(endpoint, "kv/range", body.clone());
        let range = eventually("a read of all keys", WAIT_TIMEOUT, all).await;
        let pairs = range["kvs"].as_array().unwrap().iter();
        return pairs
            .map(|pair| pair["key"].as_str().unwrap().parse().unwrap())
            .collect();
    }
    let mut tailer = journal(&[endpoint.to_owned()], JOURNAL).tail(Offset::ZERO, false);
    let mut stream = String::new();
    loop {
        let event = tokio::time::timeout(WAIT_TIMEOUT, tailer.next()).await;
        match event.unwrap().unwrap() {
            TailEvent::Entry(entry) => stream += str::from_utf8(&entry.bytes).unwrap(),
            TailEvent::End => return stream.lines().filter_map(|line| line.parse().ok()).collect(),
            _ => {}
        }
    }
}

fn journal(endpoints: &[String], name: &str) -> Client {
    Client::new(Env::real(), client_config(endpoints.to_vec(), name))
}

async fn etcd(endpoint: &str, method: &str, body: Value) -> reqwest::Result<Value> {
    #[expect(deprecated, reason = "the other provider needs more than a C compiler")]
    drop(rustls::crypto::ring::default_provider().install_default());
    let client = reqwest::Client::builder()
        .no_proxy()
        .tls_certs_only([])
        .timeout(DEADLINE)
        .build()?;
    let response = client
        .post(format!("{endpoint}/v3/{method}"))
        .body(body.to_string())
        .send()
        .await?;
    Ok(serde_json::from_slice(&response.error_for_status()?.bytes().await?).unwrap())
}
