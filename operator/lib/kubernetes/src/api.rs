//! Sends requests to the API server, within one namespace. Objects are JSON values.

use crate::KubernetesConfig;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GetParams, GroupVersionKind, ListParams, Patch, PatchParams,
    PostParams, Preconditions,
};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::Request;
use kube::{Client, Config, Resource};
use redoubt_env::files::read_through;
use serde_json::Value;
use std::time::Duration;
use tracing::instrument::WithSubscriber;

/// The operator's name in server-side apply.
pub(crate) const MANAGER: &str = "redoubt-operator";
/// The client closes a connection on which it has received nothing for this duration.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The largest kubeconfig. A cluster with its certificates takes about 6 KB.
const KUBECONFIG_BYTES_MAX: usize = 16 << 20;

/// The kinds of objects that the operator uses. packaging/kubernetes/rbac.yaml lists its permissions for each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ObjectKind {
    Workload,
    StatefulSet,
    Service,
    DisruptionBudget,
    Pod,
    VolumeClaim,
    ConfigMap,
}

impl ObjectKind {
    pub(crate) fn resource(self) -> ApiResource {
        let (api_group, kind) = match self {
            Self::Workload => ("redoubt.io", "RedoubtWorkload"),
            Self::StatefulSet => ("apps", "StatefulSet"),
            Self::Service => ("", "Service"),
            Self::DisruptionBudget => ("policy", "PodDisruptionBudget"),
            Self::Pod => ("", "Pod"),
            Self::VolumeClaim => ("", "PersistentVolumeClaim"),
            Self::ConfigMap => ("", "ConfigMap"),
        };
        ApiResource::from_gvk(&GroupVersionKind::gvk(api_group, "v1", kind))
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    /// An object has changed since it was read. The caller should read it again at once.
    #[error("{0}")]
    Conflict(String),
    /// A later try may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// Another try would fail too.
    #[error("{0}")]
    Refused(String),
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        let kube::Error::Api(status) = error else {
            let cause = redoubt_executor::root_cause(&error);
            return Error::Unavailable(format!("can't reach the Kubernetes API server: {cause}"));
        };
        let (code, text) = (status.code, status.message.trim());
        let message = format!("the API server answers {code}: {text}");
        match status.code {
            409 => Error::Conflict(message),
            400 | 403 | 413 | 422 => Error::Refused(message),
            _ => Error::Unavailable(message),
        }
    }
}

impl From<kube::core::request::Error> for Error {
    fn from(error: kube::core::request::Error) -> Self {
        Error::Refused(error.to_string())
    }
}

/// A client of the API server. Clones share the same connections.
#[derive(Clone)]
pub(crate) struct Api(Client);

impl Api {
    /// Reads the credentials and creates a client. The client connects at its first request.
    pub(crate) async fn open(config: &KubernetesConfig) -> Result<Api, Error> {
        let (config, runtime) = (config.clone(), tokio::runtime::Handle::current());
        #[expect(
            clippy::disallowed_methods,
            reason = "kube reads files and runs credential programs, and needs the runtime's context"
        )]
        let opened = tokio::task::spawn_blocking(move || runtime.block_on(client(config))).await;
        let opened = opened.unwrap_or_else(|error| Err(error.into()));
        opened
            .map(Api)
            .map_err(|error| Error::Unavailable(format!("can't load the Kubernetes credentials: {error}")))
    }

    pub(crate) fn watchable(&self, kind: ObjectKind) -> kube::Api<DynamicObject> {
        kube::Api::default_namespaced_with(self.0.clone(), &kind.resource())
    }

    pub(crate) async fn get(&self, kind: ObjectKind, name: &str) -> Result<Option<Value>, Error> {
        let request = self.path(kind).get(name, &GetParams::default())?;
        none_if_missing(self.0.request(request).await)
    }

    /// The current objects that match a label selector.
    pub(crate) async fn list(&self, kind: ObjectKind, labels: &str) -> Result<Vec<Value>, Error> {
        let request = self.path(kind).list(&ListParams::default().labels(labels))?;
        let mut list: Value = self.0.request(request).await?;
        match list.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) => Ok(items),
            _ => Err(Error::Unavailable(
                "the Kubernetes API server's answer to a list request has no `items`".to_owned(),
            )),
        }
    }

    pub(crate) async fn create(&self, kind: ObjectKind, object: &Value) -> Result<Value, Error> {
        let body = object.to_string().into();
        let request = self.path(kind).create(&post_params(), body)?;
        Ok(self.0.request(request).await?)
    }

    /// Writes an object back, unless it has changed since it was read. Returns the stored object.
    pub(crate) async fn replace(&self, kind: ObjectKind, object: &Value) -> Result<Value, Error> {
        let body = object.to_string().into();
        let request = self.path(kind).replace(name_of(object), &post_params(), body)?;
        check_replaced(object, self.0.request(request).await)
    }

    /// Like [`Api::replace`], but writes the object's status.
    pub(crate) async fn replace_status(&self, kind: ObjectKind, object: &Value) -> Result<Value, Error> {
        let (path, body) = (self.path(kind), object.to_string().into());
        let request = path.replace_subresource("status", name_of(object), &post_params(), body)?;
        check_replaced(object, self.0.request(request).await)
    }

    /// Writes `object` with server-side apply, which overwrites changes that others have made to the same fields. If `object` has a
    /// resource version, the write succeeds only if the stored object still has that version.
    pub(crate) async fn apply(&self, kind: ObjectKind, object: &Value) -> Result<(), Error> {
        let (params, patch) = (PatchParams::apply(MANAGER).force(), Patch::Apply(object));
        let request = self.path(kind).patch(name_of(object), &params, &patch)?;
        self.0.request_text(request).await?;
        Ok(())
    }

    /// Deletes an object, unless it has been changed or replaced since it was read.
    pub(crate) async fn delete(&self, kind: ObjectKind, object: &Value) -> Result<(), Error> {
        if is_deleted(object) {
            return Ok(());
        }
        let field = |name: &str| object["metadata"][name].as_str().map(str::to_owned);
        let params = DeleteParams::background().preconditions(Preconditions {
            uid: field("uid"),
            resource_version: field("resourceVersion"),
        });
        let request = self.path(kind).delete(name_of(object), &params)?;
        none_if_missing(self.0.request(request).await).map(drop)
    }

    fn path(&self, kind: ObjectKind) -> Request {
        let namespace = self.0.default_namespace();
        Request::new(DynamicObject::url_path(&kind.resource(), Some(namespace)))
    }
}

async fn client(site: KubernetesConfig) -> Result<Client, Box<dyn std::error::Error + Send + Sync>> {
    // `Config::infer` would use whichever cluster the user's own kubeconfig selects.
    let mut config = match (site.kubeconfig, site.context) {
        (None, None) => Config::incluster()
            .map_err(|error| format!("outside a Pod, you must set `kubeconfig`: {error}"))?,
        (None, Some(_)) => return Err("`context` is set, so `kubeconfig` must be too".into()),
        (Some(path), context) => {
            let options = KubeConfigOptions {
                context,
                ..KubeConfigOptions::default()
            };
            // Only `read_from` resolves the file's relative paths, and it has no limit.
            read_through(&path, KUBECONFIG_BYTES_MAX)
                .map_err(|error| format!("can't read the kubeconfig {}: {error}", path.display()))?;
            let file = Kubeconfig::read_from(&path).map_err(|error| match error {
                // The parser's message quotes the file, which holds secrets.
                kube::config::KubeconfigError::Parse(_) => {
                    format!("{} is not a valid kubeconfig", path.display())
                }
                other => other.to_string(),
            })?;
            Config::from_custom_kubeconfig(file, &options).await?
        }
    };
    config.default_namespace = site.namespace;
    config.read_timeout = Some(SILENCE_MAX);
    // The executor decides about retries.
    config.default_retry = false;
    Ok(Client::try_from(config)?)
}

/// Runs `requests` with the `kube` crate's own logging turned off. That crate logs an error for every failed request, which means ten
/// errors per second while an API server is unreachable. The caller gets the same errors, and logs them once.
pub(crate) fn without_kube_log<F: Future>(requests: F) -> impl Future<Output = F::Output> {
    requests.with_subscriber(tracing::Dispatch::none())
}

fn post_params() -> PostParams {
    PostParams {
        field_manager: Some(MANAGER.to_owned()),
        ..PostParams::default()
    }
}

fn none_if_missing(response: kube::Result<Value>) -> Result<Option<Value>, Error> {
    match response {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        other => Ok(Some(other?)),
    }
}

fn check_replaced(object: &Value, response: kube::Result<Value>) -> Result<Value, Error> {
    none_if_missing(response)?.ok_or_else(|| {
        Error::Conflict(format!(
            "{} was deleted while the operator was changing it",
            name_of(object)
        ))
    })
}

/// Returns a string field, or an empty string if it is missing. Kubernetes omits empty strings.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Iterates over a list field, which may be missing. Kubernetes omits empty lists.
pub(crate) fn list_items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

pub(crate) fn name_of(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// Whether the object's deletion has begun.
pub(crate) fn is_deleted(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}
