//! Calls etcd's JSON gateway. The gateway writes 64-bit numbers as strings, and omits fields that are zero.

use crate::file::TlsFiles;
use redoubt_env::Env;
use redoubt_env::files::read_small;
use redoubt_executor::{Command, Executor, Failure, Weight, root_cause};
use reqwest::{Certificate, Client, Identity, redirect};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::error::Error;
use std::path::PathBuf;

/// The size limit for a response, and for a PEM file.
const BYTES_MAX: usize = 1 << 20;

pub(super) struct Gateway {
    env: Env,
    executor: Executor,
    client: Option<(Pems, Client)>,
}

/// The contents of the CA file, the certificate file and the key file.
type Pems = [Option<Vec<u8>>; 3];

#[derive(Deserialize)]
pub(super) struct Header {
    #[serde(deserialize_with = "number")]
    pub(super) cluster_id: u64,
    #[serde(deserialize_with = "number")]
    pub(super) member_id: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Status {
    pub(super) header: Header,
    /// The leader's id, or zero if this member knows no leader.
    #[serde(default, deserialize_with = "number")]
    pub(super) leader: u64,
    #[serde(default, deserialize_with = "number")]
    pub(super) raft_term: u64,
    /// etcd before 3.4 lacks this field. The status of such a member fails to parse, so the operator never asks that member for a
    /// membership change. This is intended, because those versions would add a voter when they are asked to add a learner.
    #[serde(deserialize_with = "number")]
    pub(super) raft_applied_index: u64,
    #[serde(default)]
    pub(super) is_learner: bool,
}

#[derive(Deserialize)]
pub(super) struct MemberList {
    pub(super) header: Header,
    pub(super) members: Vec<ListedMember>,
}

#[derive(Deserialize)]
pub(super) struct ListedMember {
    #[serde(rename = "ID", deserialize_with = "number")]
    pub(super) id: u64,
    #[serde(default)]
    pub(super) name: String,
    #[serde(rename = "peerURLs")]
    pub(super) peer_urls: Vec<String>,
    #[serde(default, rename = "clientURLs")]
    pub(super) client_urls: Vec<String>,
    #[serde(default, rename = "isLearner")]
    pub(super) is_learner: bool,
}

/// The response of etcd, or its reason for a rejection.
type Reply = Result<Value, String>;

impl Gateway {
    pub(super) fn new(env: &Env, executor: &Executor) -> Self {
        Gateway {
            env: env.clone(),
            executor: executor.clone(),
            client: None,
        }
    }

    /// Reads the TLS files, and makes a new client if they have changed.
    pub(super) fn configure(&mut self, tls: Option<&TlsFiles>) -> Result<(), String> {
        let read = |path: &PathBuf| {
            read_small(&**self.env.files(), path, BYTES_MAX)
                .map_err(|error| format!("can't read {}: {error}", path.display()))
        };
        let paths = tls.map_or([None; 3], |tls| {
            [Some(&tls.ca), tls.cert.as_ref(), tls.key.as_ref()]
        });
        let [ca, cert, key] = paths.map(|path| path.map(read).transpose());
        let pems = [ca?, cert?, key?];
        if self.client.as_ref().is_none_or(|(old, _)| *old != pems) {
            let client = client(&pems)
                .map_err(|error| format!("can't use the TLS files for etcd: {}", root_cause(&*error)))?;
            self.client = Some((pems, client));
        }
        Ok(())
    }

    pub(super) async fn read<T: DeserializeOwned>(
        &self,
        url: &str,
        method: &str,
        body: Value,
    ) -> Result<T, Failure> {
        let reply = self.call(Weight::Low, url, method, body).await?;
        serde_json::from_value(reply.map_err(Failure::Transient)?).map_err(|error| {
            Failure::Transient(format!("{url} does not answer like etcd 3.4 or later: {error}"))
        })
    }

    /// Asks etcd for a change, and returns a message that describes etcd's response. A rejection by etcd is not an error here, because
    /// rejections are normal: etcd rejects changes for five seconds after a member has connected.
    pub(super) async fn write(&self, url: &str, method: &str, body: Value) -> Result<String, Failure> {
        Ok(match self.call(Weight::High, url, method, body).await? {
            Ok(_) => format!("etcd has accepted {method}"),
            Err(why) => why,
        })
    }

    /// Calls a method of the gateway. An error means that etcd gave no reply.
    async fn call(&self, weight: Weight, url: &str, method: &str, body: Value) -> Result<Reply, Failure> {
        let to_transient = |error: reqwest::Error| Failure::Transient(root_cause(&error));
        let Some((_, client)) = &self.client else {
            return Err(Failure::refused(
                "the operator's client for etcd is not set up yet",
            ));
        };
        let attempt = || async {
            let request = client.post(format!("{url}/v3/{method}")).body(body.to_string());
            let (mut response, mut bytes) = (request.send().await.map_err(to_transient)?, Vec::new());
            while let Some(chunk) = response.chunk().await.map_err(to_transient)? {
                bytes.extend_from_slice(&chunk);
                if bytes.len() > BYTES_MAX {
                    return Err(Failure::transient("etcd's answer is too long"));
                }
            }
            let json: Value = serde_json::from_slice(&bytes).unwrap_or_default();
            Ok(match (response.status(), json["message"].as_str()) {
                (status, _) if status.is_success() => Ok(json),
                (_, Some(message)) => Err(message.to_owned()),
                (status, None) => Err(status.to_string()),
            })
        };
        let command = Command::new(weight, url, format!("call {method}")).once();
        self.executor.run(command, attempt).await
    }
}

fn client([ca, cert, key]: &Pems) -> Result<Client, Box<dyn Error>> {
    // An error means that a provider is installed already.
    #[expect(deprecated, reason = "the other provider needs more than a C compiler")]
    drop(rustls::crypto::ring::default_provider().install_default());
    let roots = Certificate::from_pem_bundle(ca.as_deref().unwrap_or_default())?;
    if ca.is_some() && roots.is_empty() {
        return Err("the `ca` file holds no certificate".into());
    }
    let mut builder = Client::builder()
        .no_proxy()
        .redirect(redirect::Policy::none())
        .http1_only()
        .tls_certs_only(roots);
    if let (Some(cert), Some(key)) = (cert, key) {
        builder = builder.identity(Identity::from_pem(&[cert, &b"\n"[..], key].concat())?);
    }
    Ok(builder.build()?)
}

fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    String::deserialize(deserializer)?
        .parse()
        .map_err(D::Error::custom)
}
