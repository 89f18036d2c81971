//! Defines how to reach a cluster, and what its Pods look like. docs/automate/kubernetes.md lists the keys.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The table `[clusters.NAME.kubernetes]` of the declaration.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct KubernetesConfig {
    /// The path of a kubeconfig file. Without it, the operator uses only the service account of its own Pod.
    pub kubeconfig: Option<PathBuf>,
    /// The context of `kubeconfig` to use instead of the file's current context.
    pub context: Option<String>,
    /// The namespace for all Kubernetes objects that the operator creates.
    pub namespace: String,
    /// The image with Redoubt's programs.
    pub image: String,
    /// The servers' image. The default is `image`.
    pub server_image: Option<String>,
    /// The server program. The default is `redis-server`.
    pub server_command: Option<String>,
    /// The Secrets that hold the credentials for image registries.
    #[serde(default)]
    pub image_pull_secrets: Vec<String>,
    /// The size of each Pod's volume. The default is 20Gi.
    pub storage: Option<String>,
    /// The volumes' storage class. The default is the cluster's default class.
    pub storage_class: Option<String>,
    /// CPU and memory.
    #[serde(default)]
    pub resources: Resources,
    /// Labels that a Pod's node must have.
    #[serde(default)]
    pub node_selector: BTreeMap<String, String>,
    /// Whether Pods of one instance may share a node.
    #[serde(default)]
    pub anti_affinity: AntiAffinity,
    /// The type of the Service for clients.
    #[serde(default)]
    pub service_type: ServiceType,
    /// The Secret with the cells' certificate.
    pub tls_secret: Option<String>,
    /// The names of the keys in the Secret `tls_secret`.
    #[serde(default)]
    pub tls_keys: TlsKeys,
    /// The cluster's DNS domain. If it is set, cells advertise their DNS names instead of their Pod IPs. If `tls_secret` is set too, cells
    /// also use TLS between each other. That needs DNS names, because a certificate can list DNS names but not Pod IPs.
    pub peer_domain: Option<String>,
    /// How long DNS caches may keep a Pod's former address. The default is 30 s. It matters only with `peer_domain`.
    pub dns_cache_seconds: Option<u32>,
    /// Whether a Pod's first address is an IPv6 address.
    #[serde(default)]
    pub ipv6: bool,
    /// A Secret with environment variables for the replays, such as the credentials of an archive.
    pub replay_env_secret: Option<String>,
}

/// The key names in a Secret that holds a certificate. For example, cert-manager uses `ca.crt`, `tls.crt` and `tls.key`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsKeys {
    /// The authority's certificate.
    pub ca: String,
    /// The cells' certificate.
    pub cert: String,
    /// The private key of the cells' certificate.
    pub key: String,
}

impl Default for TlsKeys {
    fn default() -> Self {
        let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(str::to_owned);
        TlsKeys { ca, cert, key }
    }
}

/// The CPU and memory of each program in a Pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Resources {
    /// The server.
    pub server: Requirements,
    /// A cell's proxy.
    pub proxy: Requirements,
    /// A cell's replay.
    pub replay: Requirements,
}

/// Resource amounts as Kubernetes quantities, keyed by resource name. An example is `memory = "1Gi"`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Requirements {
    /// The amounts that the scheduler reserves.
    pub requests: BTreeMap<String, String>,
    /// The maximum amounts that the program may use.
    pub limits: BTreeMap<String, String>,
}

/// Whether Pods of one instance may share a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AntiAffinity {
    /// Never.
    #[default]
    Required,
    /// Only if no other node fits.
    Preferred,
}

/// Where clients reach a Service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceType {
    /// Inside the cluster.
    #[default]
    ClusterIP,
    /// Also on a port of every node.
    NodePort,
    /// Also through a load balancer.
    LoadBalancer,
}
