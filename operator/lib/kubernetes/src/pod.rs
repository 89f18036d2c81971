//! Builds the Pod of a cell or of a plain server. The Pod meets Kubernetes' `restricted` security standard.
//!
//! Any change to the template's checksum makes all running Pods outdated, and the operator then restarts them one by one.

use crate::api::{Error, text};
use crate::group::{DATA_VOLUME, Group, WORKLOAD_LABEL, labels};
use crate::pod_settings::SiteConfig;
use crate::resource::WorkloadSpec;
use crate::{AntiAffinity, KubernetesConfig, Requirements, TlsKeys};
use redoubt_config::cell::{Description, SYNC_AT_ONCE};
use redoubt_workload::{Cell, Kind, Options, Server, Settings, Version};
use serde_json::{Value, json};
use std::net::Ipv4Addr;

/// The annotation with the template's checksum.
const REVISION: &str = "redoubt.io/revision";
/// The field with a Pod's zone. Kubernetes 1.35 and later copy this label from the Pod's node. Without the label, a variable that holds the
/// field is empty, and the proxy has no zone.
const ZONE_FIELD: &str = "metadata.labels['topology.kubernetes.io/zone']";
/// The user id under which Redoubt's image runs.
const USER: u32 = 10001;
const DATA_DIR: &str = "/var/lib/redoubt";
const TLS_DIR: &str = "/etc/redoubt/tls";
const SECRET_DIR: &str = "/etc/redoubt/secret";
const SECOND_SECRET_DIR: &str = "/etc/redoubt/second-secret";
const CLIENT_TLS_DIR: &str = "/etc/redoubt/client-tls";
/// The TTL of a DNS answer in the usual configuration of CoreDNS.
const DNS_CACHE_SECONDS: u32 = 30;
/// How long a deleted Pod still accepts clients, while the Services drop it.
const UNLISTING_SECONDS: &str = "5";

/// The first part of a shell script that starts the server program `$0`. If the file `$1` exists, it holds the server's password. The other arguments are
/// lines of the server's configuration. The password never appears on a command line and is never written to a disk. Like Redoubt's
/// programs, the script drops a byte order mark at the start of the file.
const WRITE_CONFIG: &str = r#"file=$1; shift
printf '%s\n' "$@" > /run/redoubt/server.conf
if [ -e "$file" ]; then
  mark=$(printf '\357\273\277')
  password=$(LC_ALL=C tr -d '\r\n' < "$file" | LC_ALL=C sed -e "s/^$mark//" -e 's/[\\"]/\\&/g')
  [ -n "$password" ] || { echo 'the password is empty' >&2; exit 1; }
  printf 'requirepass "%s"\nmasterauth "%s"\n' "$password" "$password" >> /run/redoubt/server.conf
fi
"#;
/// An optional part of that script, which makes the server accept a second password.
const ADD_SECOND_PASSWORD: &str = r#"second=$(LC_ALL=C tr -d '\r\n' < /etc/redoubt/second-secret/password | LC_ALL=C sed -e "s/^$mark//" -e 's/[\\"]/\\&/g')
[ -n "$second" ] || { echo 'the second password is empty' >&2; exit 1; }
printf 'user default on ">%s" ">%s" ~* &* +@all\n' "$password" "$second" >> /run/redoubt/server.conf
"#;
const EXECUTE_SERVER: &str = r#"exec "$0" /run/redoubt/server.conf"#;

/// Returns the checksum that identifies a template and the Pods that were made from it.
pub(crate) fn revision(pod_or_template: &Value) -> &str {
    text(&pod_or_template["metadata"]["annotations"][REVISION])
}

pub(crate) fn template(group: Group, config: &SiteConfig, spec: &WorkloadSpec) -> Result<Value, Error> {
    let (server, options) = spec.server()?;
    server.check_directives().map_err(Error::Refused)?;
    let pod = PodBuilder {
        group,
        config: &with_version(config, options.version)?,
        spec,
        server,
        options,
    };
    let mut body = json!({
        "automountServiceAccountToken": false,
        // Kubernetes sets environment variables for each Service. For a Service named `redoubt-...`, the programs could mistake them for
        // settings.
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": 60,
        "securityContext": {
            "runAsNonRoot": true,
            "runAsUser": USER,
            "runAsGroup": USER,
            "fsGroup": USER,
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": { "type": "RuntimeDefault" },
        },
        "imagePullSecrets": Value::from_iter(config.image_pull_secrets.iter().map(|name| json!({ "name": name }))),
        "nodeSelector": config.node_selector,
        "affinity": { "podAntiAffinity": pod.anti_affinity() },
        "volumes": pod.volumes(),
    });
    if let Kind::Cell(cell) = &spec.workload.kind {
        let cell = &match group {
            Group::Main => cell.clone(),
            Group::ReadReplicas => options.read_replica(cell, |port| pod.listen_address(port.into())),
        };
        // Kubernetes stops the sidecars after the proxy, in reverse order. So the server runs until the proxy has sent all replies.
        let own = pod.describe(cell);
        let mut sidecars = [
            pod.replay(cell, &own)?,
            pod.stock_server(&own.server_defaults, &own.server),
        ];
        for sidecar in &mut sidecars {
            sidecar["restartPolicy"] = json!("Always");
        }
        body["initContainers"] = json!(sidecars);
        body["containers"] = json!([pod.proxy(cell, &own)?]);
    } else {
        body["containers"] = json!([pod.plain_server()]);
    }
    config.pods.change_spec(&mut body, &pod.selector());
    drop_empty_fields(&mut body);
    let mut metadata = json!({ "labels": labels(&spec.workload.name) });
    metadata["labels"][WORKLOAD_LABEL] = group.label(&spec.workload.name).into();
    let summed = body.to_string() + &config.pods.change_metadata(&mut metadata);
    metadata["annotations"][REVISION] = format!("{:08x}", crc32fast::hash(summed.as_bytes())).into();
    // A Pod that lacks the following parts is not worth a restart. The checksum therefore omits them.
    config.pods.spread_over_zones(&mut body, &pod.selector());
    // A server without a secret is open by the user's choice. Any other refuses other hosts if an `aclfile` removes its password.
    let mode = if server.secret.is_some() { "yes" } else { "no" };
    let container = match spec.is_plain() {
        true => &mut body["containers"][0],
        false => &mut body["initContainers"][1],
    };
    if let Some(lines) = container["command"].as_array_mut() {
        lines.push(json!(format!("protected-mode {mode}")));
    }
    if !spec.is_plain() {
        pod.add_later_parts(&mut body["containers"][0]);
        if let Some(variables) = body["initContainers"][0]["env"].as_array_mut() {
            let consent = json!({ "name": "REDOUBT_REPLAY_ALLOW_NO_LOGIN", "value": "true" });
            variables.extend(server.secret.is_none().then_some(consent));
        }
    }
    Ok(json!({ "metadata": metadata, "spec": body }))
}

/// Replaces `{product}` and `{version}` in the names of the images and of the server program.
fn with_version(config: &KubernetesConfig, version: Option<Version>) -> Result<KubernetesConfig, Error> {
    let mut config = config.clone();
    if let Some(version) = version {
        config
            .server_command
            .get_or_insert_with(|| format!("{}-server", version.product()));
    }
    let optional = [&mut config.server_image, &mut config.server_command];
    for name in optional.into_iter().flatten().chain([&mut config.image]) {
        if let Some(version) = version {
            *name = name
                .replace("{product}", version.product())
                .replace("{version}", &version.number());
        }
        if name.contains('{') {
            return Err(Error::Refused(format!(
                "can't fill in {name}: the only placeholders are {{product}} and {{version}}, \
                 and they need the instance to declare a version"
            )));
        }
    }
    Ok(config)
}

/// A cell's ports, as offsets from its first port. All cells of an instance need the same peer port, even if some cells run in Pods and
/// others run on hosts. So a cell uses the same ports in a Pod as it would on a host.
enum Port {
    Proxy = 0,
    Metrics = 3,
    Peer = 4,
}

struct PodBuilder<'a> {
    group: Group,
    config: &'a KubernetesConfig,
    spec: &'a WorkloadSpec,
    server: &'a Server,
    options: &'a Options,
}

impl PodBuilder<'_> {
    fn describe(&self, cell: &Cell) -> Description {
        let service = self.group.headless_service(&self.spec.workload.name);
        let host = match &self.config.peer_domain {
            Some(domain) => format!("$(POD).{service}.{}.svc.{domain}", self.config.namespace),
            None if self.config.ipv6 => "[$(POD_IP)]".to_owned(),
            None => "$(POD_IP)".to_owned(),
        };
        let mut own = self.options.cell_at(self.server.port, Ipv4Addr::LOCALHOST);
        own.advertise = Some(format!("{host}:{}", self.port(Port::Proxy)));
        own.metrics = Some(self.listen_address(self.port(Port::Metrics)));
        let has_peers = self.tls_secret().is_some() && self.config.peer_domain.is_some();
        own.peer_listen = has_peers.then(|| self.listen_address(self.port(Port::Peer)));
        (own.compact_dir, own.aside_dir) = (Some(DATA_DIR.to_owned()), Some(DATA_DIR.to_owned()));
        own.server_program = Some(escape_dollars(self.server_command()));
        own.password_file = self.server.secret.as_ref().map(|_| password_file());
        if !cell.replay.contains_key("redis-module") {
            own.modules.extend(self.server.modules().map(escape_dollars));
        }
        own.describe()
    }

    fn proxy(&self, cell: &Cell, own: &Description) -> Result<Value, Error> {
        let address = |port: u16| self.listen_address(port.into());
        let mut flags = self
            .options
            .listener_flags(self.server.port, address, CLIENT_TLS_DIR);
        flags.extend(own.proxy.iter().cloned());
        let position = |name: &str| flags.iter().position(|(key, _)| *key == name);
        let (peer_listen, password) = (position("peer-listen"), position("upstream-password-file"));
        if let Some((peer_listen, password)) = peer_listen.zip(password) {
            // Running Pods have this order, and another would restart them.
            flags.swap(peer_listen, password);
        }
        if peer_listen.is_none() && self.options.tls_secret.is_some() {
            let why = "the instance sets `tls-secret`, so its cells reach each other only with TLS: set the cluster's `tls-secret` and `peer-domain`";
            return Err(Error::Refused(why.to_owned()));
        }
        let mut proxy = self.program("proxy", &self.config.resources.proxy, flags, &cell.proxy)?;
        // The Services lead to the port `redis`, so a read replica gives that name to its port for reads.
        let is_read_replica = self.group == Group::ReadReplicas;
        let read_port = self.options.stale_reads_port(self.server.port);
        let client_port = read_port.filter(|_| is_read_replica).unwrap_or(self.server.port);
        proxy["ports"] = json!([
            { "name": "redis", "containerPort": client_port },
            { "name": "metrics", "containerPort": self.port(Port::Metrics) },
        ]);
        if self.options.tls_secret.is_some() {
            add_mount(&mut proxy, "client-tls", CLIENT_TLS_DIR);
        }
        let delay_seconds = match self.config.peer_domain {
            Some(_) => self.config.dns_cache_seconds.unwrap_or(DNS_CACHE_SECONDS),
            None => 0,
        };
        // There is no liveness probe, because the operator restarts hung containers. The readiness probe requests `/ready?caught-up`
        // instead of `/caught-up`, because the image of an earlier release lacks the route `/caught-up`. A current proxy treats both URLs
        // alike, and an earlier proxy ignores the query string.
        proxy["readinessProbe"] = json!({
            "httpGet": { "path": format!("/ready?caught-up&after={delay_seconds}s"), "port": "metrics" },
            "periodSeconds": 2,
            "timeoutSeconds": 2,
        });
        Ok(proxy)
    }

    /// Adds the parts of the `proxy`'s container that the checksum omits. The image of an earlier release ignores unknown variables.
    fn add_later_parts(&self, proxy: &mut Value) {
        proxy["lifecycle"] = json!({ "preStop": { "exec": { "command": ["sleep", UNLISTING_SECONDS] } } });
        let Some(variables) = proxy["env"].as_array_mut() else {
            return;
        };
        if self.server.secret.is_none() {
            variables.push(json!({ "name": "REDOUBT_PROXY_ALLOW_NO_LOGIN", "value": "true" }));
        }
        variables.push(variable("REDOUBT_PROXY_ZONE", ZONE_FIELD));
        if self.config.resources.server.limits.contains_key("memory") {
            let limit = json!({ "containerName": "server", "resource": "limits.memory", "divisor": "1" });
            variables.push(
                json!({ "name": "REDOUBT_PROXY_SERVER_MEMORY", "valueFrom": { "resourceFieldRef": limit } }),
            );
        }
    }

    fn replay(&self, cell: &Cell, own: &Description) -> Result<Value, Error> {
        let settings = own.replay.iter().cloned();
        let (listen_password, flags): (Vec<_>, _) =
            settings.partition(|(key, _)| *key == "listen-password-file");
        let mut replay = self.program("replay", &self.config.resources.replay, flags, &cell.replay)?;
        if let Some((_, file)) = listen_password.first()
            && let Some(variables) = replay["env"].as_array_mut()
        {
            // Pass this setting as an environment variable. The image of an earlier release ignores an unknown variable, but would refuse
            // an unknown flag.
            variables.push(json!({ "name": "REDOUBT_REPLAY_LISTEN_PASSWORD_FILE", "value": file }));
        }
        if let Some(secret) = &self.config.replay_env_secret {
            replay["envFrom"] = json!([{ "secretRef": { "name": secret } }]);
        }
        Ok(replay)
    }

    /// The container of `redoubt-NAME`, with the operator's flags and the user's settings.
    fn program(
        &self,
        name: &str,
        requirements: &Requirements,
        mut flags: Vec<(&str, String)>,
        settings: &Settings,
    ) -> Result<Value, Error> {
        flags.extend([
            ("name", format!("{}-$(ORDINAL)", self.group.name(&self.spec.site))),
            ("journal", self.spec.workload.name.clone()),
            ("endpoints", escape_dollars(&self.server.endpoints.join(","))),
        ]);
        let mut mounts = Vec::new();
        if self.tls_secret().is_some() {
            mounts.push(json!({ "name": "tls", "mountPath": TLS_DIR, "readOnly": true }));
            flags.extend([
                ("cluster-ca", format!("{TLS_DIR}/ca.pem")),
                ("cluster-cert", format!("{TLS_DIR}/cert.pem")),
                ("cluster-key", format!("{TLS_DIR}/key.pem")),
            ]);
        }
        if let Some((key, _)) = flags.iter().find(|(key, _)| settings.contains_key(*key)) {
            return Err(Error::Refused(format!(
                "the operator sets the {name}'s `{key}` itself: remove that flag from the declaration"
            )));
        }
        let mut command = vec![format!("redoubt-{name}")];
        command.extend(flags.iter().map(|(key, value)| format!("--{key}={value}")));
        for (key, value) in settings {
            match (key.as_str(), value.as_str()) {
                // These are the only flags without a value that the settings can contain.
                ("proxy-protocol" | "follow-leader", "true") => command.push(format!("--{key}")),
                ("proxy-protocol" | "follow-leader", "false") => {}
                _ => command.push(escape_dollars(&format!("--{key}={value}"))),
            }
        }
        Ok(self.container(name, &command, requirements, mounts))
    }

    fn plain_server(&self) -> Value {
        let bind = if self.config.ipv6 {
            "bind 0.0.0.0 ::"
        } else {
            "bind 0.0.0.0"
        };
        let mut server = self.stock_server(
            &[SYNC_AT_ONCE.to_owned()],
            &[
                format!("port {}", self.server.port).as_str(),
                bind,
                "protected-mode no",
                // Nothing listens on port 0, so the server stays an unconnected replica until the operator gives it a role.
                "replicaof 127.0.0.1 0",
                // `FAILOVER TO` names a replica by its Pod IP. The replica must announce that IP, because with source NAT the master would see
                // a different address.
                "replica-announce-ip $(POD_IP)",
                "appendonly yes",
            ]
            .map(str::to_owned),
        );
        server["ports"] = json!([{ "name": "redis", "containerPort": self.server.port }]);
        server["readinessProbe"] = json!({ "tcpSocket": { "port": "redis" }, "periodSeconds": 2 });
        server
    }

    /// Returns the server's container. In redis.conf, a later line overrides an earlier one. Of the operator's lines, only
    /// `defaults` come before the user's lines. So the user can override those settings, but none of the
    /// operator's other settings.
    fn stock_server(&self, defaults: &[String], lines: &[String]) -> Value {
        let has_second = self.options.second_secret.is_some();
        let add_second = if has_second { ADD_SECOND_PASSWORD } else { "" };
        let script = [WRITE_CONFIG, add_second, EXECUTE_SERVER].concat();
        let mut command = ["sh", "-ec", &script, self.server_command()]
            .map(escape_dollars)
            .to_vec();
        command.push(password_file());
        command.extend_from_slice(defaults);
        // The comment changes the template's checksum.
        let restart = self
            .options
            .restart
            .as_ref()
            .map(|text| format!("# restart: {text}"));
        let declared = self.server.directives().into_iter().chain(restart);
        command.extend(declared.map(|line| escape_dollars(&line)));
        command.extend_from_slice(lines);
        command.push(format!("dir {DATA_DIR}"));
        let mounts = vec![json!({ "name": "run", "mountPath": "/run/redoubt" })];
        let mut server = self.container("server", &command, &self.config.resources.server, mounts);
        if let Some(image) = &self.config.server_image {
            server["image"] = json!(image);
        }
        if has_second {
            add_mount(&mut server, "second-secret", SECOND_SECRET_DIR);
        }
        server
    }

    fn container(
        &self,
        name: &str,
        command: &[String],
        requirements: &Requirements,
        mut mounts: Vec<Value>,
    ) -> Value {
        mounts.push(json!({ "name": DATA_VOLUME, "mountPath": DATA_DIR, "subPath": name }));
        if self.server.secret.is_some() {
            mounts.push(json!({ "name": "secret", "mountPath": SECRET_DIR, "readOnly": true }));
        }
        json!({
            "name": name,
            "image": self.config.image,
            "command": command,
            "env": [
                variable("POD", "metadata.name"),
                variable("POD_IP", "status.podIP"),
                variable("ORDINAL", "metadata.labels['apps.kubernetes.io/pod-index']"),
            ],
            "resources": requirements,
            "volumeMounts": mounts,
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": { "drop": ["ALL"] },
            },
        })
    }

    fn volumes(&self) -> Vec<Value> {
        // List the expected keys, because a Pod does not start while its Secret lacks a listed key. Without the list, a misspelt key would
        // leave the server without a password.
        let secret = |name: &str, secret: &str, files: &[(&str, &str)]| {
            let items = Value::from_iter(
                files
                    .iter()
                    .map(|(key, path)| json!({ "key": key, "path": path })),
            );
            json!({ "name": name, "secret": { "secretName": secret, "items": items, "defaultMode": 0o440 } })
        };
        let mut volumes = vec![json!({ "name": "run", "emptyDir": { "medium": "Memory" } })];
        if let Some(name) = &self.server.secret {
            volumes.push(secret("secret", name, &[("password", "password")]));
        }
        let TlsKeys { ca, cert, key } = &self.config.tls_keys;
        let files = [(&**ca, "ca.pem"), (cert, "cert.pem"), (key, "key.pem")];
        volumes.extend(self.tls_secret().map(|name| secret("tls", name, &files)));
        if let Some(name) = &self.options.second_secret {
            volumes.push(secret("second-secret", name, &[("password", "password")]));
        }
        if let Some(name) = &self.options.tls_secret {
            let needed = if self.options.tls_client_certificates {
                &files
            } else {
                &files[1..]
            };
            volumes.push(secret("client-tls", name, needed));
        }
        volumes
    }

    fn selector(&self) -> Value {
        json!({ "matchLabels": { WORKLOAD_LABEL: self.group.label(&self.spec.workload.name) } })
    }

    fn anti_affinity(&self) -> Value {
        let term = json!({
            "topologyKey": "kubernetes.io/hostname",
            "labelSelector": self.selector(),
        });
        match self.config.anti_affinity {
            AntiAffinity::Required => json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term] }),
            AntiAffinity::Preferred => json!({
                "preferredDuringSchedulingIgnoredDuringExecution": [{ "weight": 100, "podAffinityTerm": term }],
            }),
        }
    }

    fn port(&self, port: Port) -> u32 {
        u32::from(self.server.port) + port as u32
    }

    fn listen_address(&self, port: u32) -> String {
        let wildcard = if self.config.ipv6 { "[::]" } else { "0.0.0.0" };
        format!("{wildcard}:{port}")
    }

    fn tls_secret(&self) -> Option<&str> {
        let secret = self.config.tls_secret.as_deref();
        secret.filter(|_| !self.spec.is_plain())
    }

    fn server_command(&self) -> &str {
        self.config.server_command.as_deref().unwrap_or("redis-server")
    }
}

/// Returns an environment variable that holds a field of the Pod. Arguments can use it as `$(NAME)`.
fn variable(name: &str, field: &str) -> Value {
    json!({ "name": name, "valueFrom": { "fieldRef": { "apiVersion": "v1", "fieldPath": field } } })
}

fn add_mount(container: &mut Value, volume: &str, dir: &str) {
    if let Some(mounts) = container["volumeMounts"].as_array_mut() {
        mounts.push(json!({ "name": volume, "mountPath": dir, "readOnly": true }));
    }
}

fn password_file() -> String {
    format!("{SECRET_DIR}/password")
}

/// Keeps the kubelet from expanding `$(NAME)` in an argument.
fn escape_dollars(argument: &str) -> String {
    argument.replace('$', "$$")
}

/// Removes empty lists and maps. The API server does not store them, so it could see a change each time the operator applies a template
/// that contains them.
fn drop_empty_fields(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(drop_empty_fields),
        Value::Object(fields) => fields.retain(|_, field| {
            drop_empty_fields(field);
            *field != json!([]) && *field != json!({})
        }),
        _ => {}
    }
}
