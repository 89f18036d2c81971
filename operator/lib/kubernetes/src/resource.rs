//! Defines the custom resource, and how each action changes it. packaging/kubernetes/crd.yaml has its schema.
//!
//! The resource holds each option twice: as a typed key, and as a line `redoubt-KEY VALUE` of `config`. An older operator reads only the
//! lines, and an older schema drops the typed keys. If a key and its line differ, the key counts. A cell's `archive` and `archiveKeep`
//! repeat the replay's flags in the same way.

use crate::api::{Error, name_of};
use crate::group::Group;
use redoubt_workload::{Action, Kind, Options, Server, Token, Workload};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::mem::discriminant;

/// Keeps a deleted resource until the controller has removed its objects.
pub(crate) const FINALIZER: &str = "redoubt.io/cleanup";
/// The annotation that proves the operator's own removal. It holds the spec's token, so any later action makes it invalid.
const REMOVED_AFTER: &str = "redoubt.io/removed-after";

/// A cell's typed keys, each with the flag of the replay that it stands for.
const REPLAY_KEYS: [(&str, &str); 2] = [("archive", "archive"), ("archiveKeep", "archive-keep")];

/// The `spec` of a RedoubtWorkload.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "StoredSpec")]
pub(crate) struct WorkloadSpec {
    pub(crate) site: String,
    /// The token of the last action. Tokens order the actions on a workload, so that an outdated action can be refused.
    pub(crate) token: Token,
    pub(crate) workload: Workload,
    /// The name of the master's container, if the instance has plain servers.
    pub(crate) route: String,
    /// The workload's options. A resource with an invalid option can still be read, so that the operator can correct or remove it.
    pub(crate) options: Result<Options, String>,
}

#[derive(Deserialize)]
struct StoredSpec {
    site: String,
    token: Token,
    workload: Value,
    #[serde(default)]
    route: String,
}

impl TryFrom<StoredSpec> for WorkloadSpec {
    type Error = serde_json::Error;

    fn try_from(stored: StoredSpec) -> Result<Self, Self::Error> {
        let mut workload = Workload::deserialize(&stored.workload)?;
        let options = match &mut workload.kind {
            Kind::Cell(cell) => {
                let keys = &stored.workload["cell"];
                for (key, flag) in REPLAY_KEYS {
                    if let Some(value) = keys[key].as_str() {
                        cell.replay.insert(flag.to_owned(), value.to_owned());
                    }
                }
                read_options(&mut cell.server, &keys["server"])
            }
            Kind::Plain(server) => read_options(server, &stored.workload["plain"]),
            Kind::Node(_) | Kind::Etcd(_) => Ok(Options::default()),
        };
        Ok(WorkloadSpec {
            site: stored.site,
            token: stored.token,
            workload,
            route: stored.route,
            options,
        })
    }
}

/// Returns the options of the lines in `server` and of the typed `keys`. Rewrites the lines if a key differs from its line.
fn read_options(server: &mut Server, keys: &Value) -> Result<Options, String> {
    let from_lines = server.parse_options()?;
    let mut options = from_lines.clone();
    for key in option_keys(&from_lines).keys() {
        match &keys[key] {
            Value::Null => {}
            Value::String(text) => options.set(&kebab_case(key), text)?,
            other => options.set(&kebab_case(key), &other.to_string())?,
        }
    }
    if options != from_lines {
        server.set_options(&options);
    }
    Ok(options)
}

/// Returns the typed keys of all options, including those that are not set.
fn option_keys(options: &Options) -> Map<String, Value> {
    json!(options).as_object().cloned().unwrap_or_default()
}

fn kebab_case(key: &str) -> String {
    let letters = key.chars().flat_map(|c| {
        [
            c.is_ascii_uppercase().then_some('-'),
            Some(c.to_ascii_lowercase()),
        ]
    });
    letters.flatten().collect()
}

impl WorkloadSpec {
    /// Reads a resource's spec. Returns `None` for a placeholder, which is a resource without a spec.
    pub(crate) fn from_resource(resource: &Value, site: &str) -> Result<Option<WorkloadSpec>, Error> {
        let name = name_of(resource);
        match Option::<WorkloadSpec>::deserialize(&resource["spec"]) {
            Ok(Some(spec)) if spec.site != site => Err(Error::Refused(format!(
                "{name} belongs to the cluster {}, not {site}: each cluster needs its own namespace",
                spec.site
            ))),
            Ok(spec) => Ok(spec),
            Err(error) => Err(Error::Refused(format!("can't read the resource {name}: {error}"))),
        }
    }

    /// Returns the spec as the resource stores it.
    pub(crate) fn to_json(&self) -> Value {
        let mut workload = json!(self.workload);
        let server = match &self.workload.kind {
            Kind::Cell(cell) => {
                for (key, flag) in REPLAY_KEYS {
                    if let Some(value) = cell.replay.get(flag) {
                        workload["cell"][key] = json!(value);
                    }
                }
                workload["cell"].get_mut("server")
            }
            _ => workload.get_mut("plain"),
        };
        if let (Some(Value::Object(server)), Ok(options)) = (server, &self.options) {
            let keys = option_keys(options).into_iter();
            server.extend(keys.filter(|(_, value)| !matches!(value, Value::Null | Value::Bool(false))));
        }
        json!({ "site": self.site, "token": self.token, "workload": workload, "route": self.route })
    }

    /// The spec after an action.
    pub(crate) fn after_action(
        before: Option<WorkloadSpec>,
        site: &str,
        token: Token,
        action: &Action,
    ) -> Result<WorkloadSpec, Error> {
        let mut spec = match (before, action) {
            (Some(spec), _) => spec,
            (None, Action::Apply(workload)) => WorkloadSpec {
                site: site.to_owned(),
                token,
                workload: workload.clone(),
                route: String::new(),
                options: Ok(Options::default()),
            },
            (None, _) => {
                return Err(Error::Refused(
                    "there is no such workload in this cluster".to_owned(),
                ));
            }
        };
        check_token(token, spec.token)?;
        spec.token = token;
        match action {
            Action::Apply(workload) if discriminant(&workload.kind) != discriminant(&spec.workload.kind) => {
                return Err(Error::Refused("a workload's kind can't change".to_owned()));
            }
            Action::Apply(workload) => {
                spec.workload = workload.clone();
                spec.options = workload
                    .server()
                    .map_or(Ok(Options::default()), Server::parse_options);
            }
            Action::Route { master, .. } => spec.route.clone_from(master),
            Action::Revive { .. } | Action::Restart { .. } | Action::Remove { .. } => {}
        }
        Ok(spec)
    }

    /// Records in this spec's `resource` that the operator removes the workload with its data.
    pub(crate) fn mark_removed(&self, resource: &mut Value) {
        resource["metadata"]["annotations"][REMOVED_AFTER] = self.removal_mark().into();
    }

    pub(crate) fn is_marked_removed(&self, resource: &Value) -> bool {
        resource["metadata"]["annotations"][REMOVED_AFTER] == self.removal_mark()
    }

    fn removal_mark(&self) -> String {
        format!("{}.{}", self.token.epoch, self.token.task)
    }

    pub(crate) fn server(&self) -> Result<(&Server, &Options), Error> {
        let why = "the operator runs no journal or etcd members in Kubernetes: use the Helm chart";
        let Some(server) = self.workload.server() else {
            return Err(Error::Refused(why.to_owned()));
        };
        let options = self.options.as_ref().map_err(|why| Error::Refused(why.clone()))?;
        Ok((server, options))
    }

    pub(crate) fn is_plain(&self) -> bool {
        matches!(self.workload.kind, Kind::Plain(_))
    }

    pub(crate) fn pod_count(&self, group: Group) -> u32 {
        match group {
            Group::Main => self.workload.containers,
            Group::ReadReplicas => self.workload.read_replicas(),
        }
    }

    /// The name of each container of a group, and the name of its Pod.
    pub(crate) fn containers(&self, group: Group) -> impl Iterator<Item = (String, String)> {
        let (site, workload) = (group.name(&self.site), group.name(&self.workload.name));
        (0..self.pod_count(group)).map(move |n| (format!("{site}-{n}"), format!("{workload}-{n}")))
    }

    /// The group and the name of a container's Pod, if the container is on this site.
    pub(crate) fn pod_of(&self, container: &str) -> Option<(Group, String)> {
        Group::ALL.into_iter().find_map(|group| {
            let (_, pod) = self.containers(group).find(|(name, _)| name == container)?;
            Some((group, pod))
        })
    }
}

/// Records, for each removed workload, the token of the action that removed it. Only the removals of the latest epoch are kept, because
/// every token of an earlier epoch is refused anyway.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removals {
    epoch: u64,
    tasks: BTreeMap<String, u64>,
}

impl Removals {
    pub(crate) fn check(&self, workload: &str, token: Token) -> Result<(), Error> {
        let task = self.tasks.get(workload).copied().unwrap_or_default();
        let epoch = self.epoch;
        check_token(token, Token { epoch, task })
    }

    pub(crate) fn record(&mut self, workload: &str, token: Token) -> Result<(), Error> {
        self.check(workload, token)?;
        if token.epoch > self.epoch {
            self.epoch = token.epoch;
            self.tasks.clear();
        }
        self.tasks.insert(workload.to_owned(), token.task);
        Ok(())
    }
}

pub(crate) fn check_token(token: Token, highest: Token) -> Result<(), Error> {
    if token == Token::NONE {
        return Err(Error::Refused(
            "this operator does not hold the operators' lease".to_owned(),
        ));
    }
    if token < highest {
        return Err(Error::Refused(format!(
            "the operator's task {} of epoch {} is outdated: this cluster has seen the newer task {} of epoch {}",
            token.task, token.epoch, highest.task, highest.epoch
        )));
    }
    Ok(())
}
