//! Turns the choices into the text of each file. This module is pure, and signs no certificate.

use super::choices::{APP_USER, Choices, DEFAULT_USER};
use super::host::Host;
use super::passwords::FormerPasswords;
use redoubt_config::cell::{self, Cell, Description};
use redoubt_resp::configuration::Lines;
use std::collections::BTreeMap;

/// Each file's text, by its path in a folder.
pub(super) type Texts = BTreeMap<String, String>;

/// Where a host's files are installed, except the drop-ins.
pub(super) const ETC: &str = "/etc/redoubt";
pub(super) const CONFIG: &str = "redoubt.toml";
pub(super) const SERVER_CONFIG: &str = "server.conf";
/// The folder of a host's own lines for its server.
pub(super) const OWN_LINES: &str = "/etc/redoubt/server.d";
pub(super) const ARCHIVE_ENV: &str = "archive.env";
pub(super) const CA: &str = "tls/ca.pem";
/// The other region's authority, and the certificate and key with which the nodes read that region.
pub(super) const REMOTE: [&str; 3] = ["tls/remote/ca.pem", "tls/remote/cert.pem", "tls/remote/key.pem"];
pub(super) const PASSWORD: &str = "secrets/password";
pub(super) const FORMER_PASSWORDS: &str = "secrets/former-passwords";
pub(super) const TOKEN: &str = "secrets/metrics-token";
/// The folder that the host of an application gets as `/etc/redoubt/front`.
pub(super) const FRONT: &str = "clients/front";
pub(super) const TARGET: &str = "redoubt.target";

// No port is that of a stock server (6379) or Sentinel (26379), so these may keep running on the same hosts.
pub(super) const NODE_PORT: u16 = 7100;
pub(super) const PEER_PORT: u16 = 7400;
const SERVER_PORT: u16 = 7201;
const REPLAY_PORT: u16 = 7301;
const NODE_METRICS_PORT: u16 = 9101;
const REPLAY_METRICS_PORT: u16 = 9111;
const PROXY_METRICS_PORT: u16 = 9121;
const FRONT_PORT: u16 = 7005;
const FRONT_METRICS_PORT: u16 = 9131;
pub(super) const PAGE_PORT: u16 = 7009;
pub(super) const TLS: ClientPorts = ClientPorts {
    clients: 6380,
    reads: 6381,
    sentinel: 26380,
};
pub(super) const PLAIN: ClientPorts = ClientPorts {
    clients: 7000,
    reads: 7001,
    sentinel: 27000,
};

const HEADER: &str = "# `redoubt setup` wrote this file, and its next run writes it again.\n";

/// The ports for applications.
pub(super) struct ClientPorts {
    pub(super) clients: u16,
    reads: u16,
    sentinel: u16,
}

/// A service on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Journal,
    Ui,
    Replay,
    Server,
    Proxy,
}

impl Unit {
    pub(super) const ALL: [Unit; 5] = [Unit::Journal, Unit::Ui, Unit::Replay, Unit::Server, Unit::Proxy];

    /// Returns the units that `host` runs.
    pub(super) fn of(choices: &Choices, host: &Host) -> &'static [Unit] {
        match choices.cells().contains(host) {
            true => &Unit::ALL,
            false => &[Unit::Journal, Unit::Ui],
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Unit::Journal => "redoubt-journal.service",
            Unit::Ui => "redoubt-ui.service",
            Unit::Replay => "redoubt-replay.service",
            Unit::Server => "redoubt-server.service",
            Unit::Proxy => "redoubt-proxy.service",
        }
    }

    pub(super) fn ports(self, choices: &Choices) -> Vec<u16> {
        match self {
            Unit::Journal => vec![NODE_PORT, NODE_METRICS_PORT],
            Unit::Ui => vec![PAGE_PORT],
            Unit::Replay => vec![REPLAY_PORT, REPLAY_METRICS_PORT],
            Unit::Server => vec![SERVER_PORT],
            Unit::Proxy => {
                let mut ports = vec![TLS.clients, TLS.reads, TLS.sentinel, PLAIN.clients];
                ports.extend([PEER_PORT, PROXY_METRICS_PORT]);
                ports.extend(
                    [PLAIN.reads, PLAIN.sentinel]
                        .into_iter()
                        .filter(|_| choices.plain),
                );
                ports
            }
        }
    }
}

/// The secrets that the files hold.
#[derive(Default)]
pub(super) struct Secrets {
    /// The password with which Redoubt logs in to the servers. It is unused if the choices name no user.
    pub(super) password: String,
    pub(super) former_passwords: FormerPasswords,
    /// The lines that all servers share. They hold the new names of renamed commands.
    pub(super) server_lines: Lines,
    pub(super) app_password: String,
    pub(super) metrics_token: String,
    pub(super) archive_variables: Vec<(String, String)>,
    /// The texts of [`REMOTE`].
    pub(super) remote: [String; 3],
}

/// Returns the path of a unit's drop-in in a host's folder. Its name sorts after `common.conf`.
pub(super) fn drop_in(unit: &str) -> String {
    format!("systemd/{unit}.d/setup.conf")
}

pub(super) fn endpoints(choices: &Choices) -> Vec<String> {
    Vec::from_iter(choices.hosts.iter().map(|host| host.at(NODE_PORT)))
}

/// Returns the files that `--install` copies to `host`, except its own authority's certificates.
pub(super) fn host_files(choices: &Choices, secrets: &Secrets, host: &Host) -> Texts {
    let units = Unit::of(choices, host);
    let names = Vec::from_iter(units.iter().map(|unit| unit.name())).join(" ");
    let cell = describe_cell(choices, secrets, host);
    let mut files = Texts::from([
        (CONFIG.to_owned(), config(choices, host, &cell)),
        (TOKEN.to_owned(), format!("{}\n", secrets.metrics_token)),
        (drop_in(TARGET), format!("{HEADER}[Unit]\nWants={names}\n")),
        (drop_in(Unit::Ui.name()), ui_drop_in(choices, host)),
    ]);
    if choices.user.is_some() {
        files.insert(PASSWORD.to_owned(), format!("{}\n", secrets.password));
    }
    if choices.has_former_passwords {
        files.insert(FORMER_PASSWORDS.to_owned(), secrets.former_passwords.to_string());
    }
    if choices.other_region.is_some() {
        files.extend(REMOTE.map(str::to_owned).into_iter().zip(secrets.remote.clone()));
    }
    if choices.has_object_store() {
        files.insert(
            ARCHIVE_ENV.to_owned(),
            environment_file(&secrets.archive_variables),
        );
    }
    if units.contains(&Unit::Server) {
        let command = format!("{} {ETC}/{SERVER_CONFIG}", choices.server);
        // The `-` lets the replay start without the directory. The cell then works, and the verdict reports the archive.
        let access = choices.archive_directory().map(|directory| {
            format!("[Unit]\nAfter=remote-fs.target\n\n[Service]\nReadWritePaths=-{directory}\n")
        });
        files.extend([
            (SERVER_CONFIG.to_owned(), server_config(choices, secrets, &cell)),
            (drop_in(Unit::Server.name()), command_drop_in(&command)),
            (
                drop_in(Unit::Replay.name()),
                format!("{HEADER}{}", access.unwrap_or_default()),
            ),
        ]);
    }
    files
}

/// Returns the files for the administrator, the applications and Prometheus. `admin` is the absolute path of the administrator's folder.
pub(super) fn other_files(choices: &Choices, admin: &str) -> Texts {
    let mut config = format!(
        "{HEADER}{}",
        shared_keys(choices, &format!("{admin}/ca.pem"), admin)
    );
    // A path is valid only on the hosts.
    if !choices.server.starts_with('/') {
        config += &key("redis-server", &choices.server);
    }
    Texts::from([
        (format!("admin/{CONFIG}"), config),
        ("clients/addresses".to_owned(), addresses(choices)),
        (format!("{FRONT}/front.toml"), front_config(choices)),
        ("prometheus.yaml".to_owned(), prometheus(choices, admin)),
    ])
}

fn front_config(choices: &Choices) -> String {
    let dir = format!("{ETC}/front");
    format!(
        "{HEADER}{}\n[proxy]\n{}{}peer-port = {PEER_PORT}\n",
        shared_keys(choices, &format!("{dir}/ca.pem"), &dir),
        key("listen", &loopback(FRONT_PORT)),
        key("metrics", &loopback(FRONT_METRICS_PORT)),
    )
}

/// Formats a key with a string. A string of JSON is also one of TOML.
fn key(name: &str, value: &str) -> String {
    format!("{name} = {}\n", serde_json::Value::from(value))
}

fn certificate_keys(prefix: &str, dir: &str) -> String {
    let file = |name: &str| key(&format!("{prefix}-{name}"), &format!("{dir}/{name}.pem"));
    format!("{}{}", file("cert"), file("key"))
}

fn shared_keys(choices: &Choices, ca: &str, certificate_dir: &str) -> String {
    let endpoints = serde_json::Value::from(endpoints(choices));
    let (ca, certificate) = (
        key("cluster-ca", ca),
        certificate_keys("cluster", certificate_dir),
    );
    format!("endpoints = {endpoints}\n{ca}{certificate}")
}

/// Returns the address for a port on all interfaces. A host with a name may lack IPv6, so only `--install` can choose IPv6 for it.
fn wildcard(host: &Host, port: u16) -> String {
    match host.is_ipv6() {
        true => format!("[::]:{port}"),
        false => format!("0.0.0.0:{port}"),
    }
}

/// Makes the wildcard ports of a host with a name accept IPv6 too.
pub(super) fn accept_ipv6(files: &mut Texts) {
    for (path, before) in [(CONFIG.to_owned(), '"'), (drop_in(Unit::Ui.name()), ' ')] {
        if let Some(text) = files.get_mut(&path) {
            *text = text.replace(&format!("{before}0.0.0.0:"), &format!("{before}[::]:"));
        }
    }
}

fn loopback(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Returns the address of a host's own server.
pub(super) fn server_address() -> String {
    loopback(SERVER_PORT)
}

fn config(choices: &Choices, host: &Host, cell: &Description) -> String {
    let mut parts = vec![
        HEADER.to_owned(),
        "# To change a key, set its variable with `systemctl edit UNIT`.\n".to_owned(),
        shared_keys(choices, &format!("{ETC}/{CA}"), &format!("{ETC}/tls/writer")),
        key("metrics-token-file", &format!("{ETC}/{TOKEN}")),
        key("redis-server", &choices.server),
        "\n[node]\n".to_owned(),
        key("name", host.as_str()),
        key("zone", &host.zone()),
        key("listen", &wildcard(host, NODE_PORT)),
        key("advertise", &host.at(NODE_PORT)),
        key("metrics", &wildcard(host, NODE_METRICS_PORT)),
        key("dir", "/var/lib/redoubt/journal"),
        certificate_keys("cluster", &format!("{ETC}/tls/node")),
    ];
    if let Some(other) = &choices.other_region {
        parts.push(format!(
            "remote-endpoints = {}\n",
            serde_json::Value::from(other.endpoints.clone())
        ));
        let files = ["remote-ca", "remote-cert", "remote-key"].into_iter().zip(REMOTE);
        parts.extend(files.map(|(name, file)| key(name, &format!("{ETC}/{file}"))));
    }
    if choices.cells().contains(host) {
        parts.extend(replay_table(choices, host, cell));
        parts.extend(proxy_table(choices, host, cell));
    }
    parts.concat()
}

fn describe_cell(choices: &Choices, secrets: &Secrets, host: &Host) -> Description {
    let mut cell = Cell::new("127.0.0.1", SERVER_PORT.into(), REPLAY_PORT.into());
    // The first host's proxy uses the old master instead of its own server.
    if let Some(old) = choices
        .adopt
        .clone()
        .filter(|_| choices.hosts.first() == Some(host))
    {
        cell.upstream = old;
        // After the handover, the old master follows this replay from its own host. REPLICAOF takes no brackets.
        cell.replay_listen = wildcard(host, REPLAY_PORT);
        cell.replay = format!("{host}:{REPLAY_PORT}");
    }
    // Plain Sentinel clients get this address as the master's. TLS clients get its host, with the TLS port.
    cell.advertise = Some(host.at(if choices.plain { PLAIN.clients } else { TLS.clients }));
    cell.metrics = Some(wildcard(host, PROXY_METRICS_PORT));
    cell.peer_listen = Some(wildcard(host, PEER_PORT));
    cell.password_file = choices.user.as_ref().map(|_| format!("{ETC}/{PASSWORD}"));
    cell.user = choices.own_user().map(str::to_owned);
    cell.modules = secrets.server_lines.module_paths();
    cell.describe()
}

/// Formats settings. A repeated key becomes a list.
fn keys(settings: &cell::Settings) -> String {
    String::from_iter(settings.chunk_by(|a, b| a.0 == b.0).map(|same| match same {
        [(name, value)] => key(name, value),
        _ => {
            let values = serde_json::Value::from_iter(same.iter().map(|(_, value)| value.as_str()));
            format!("{} = {values}\n", same[0].0)
        }
    }))
}

fn replay_table(choices: &Choices, host: &Host, cell: &Description) -> Vec<String> {
    let mut table = vec![
        "\n[replay]\n".to_owned(),
        key("name", &format!("replay-{host}")),
        keys(&cell.replay),
        key("metrics", &wildcard(host, REPLAY_METRICS_PORT)),
    ];
    // The old master follows this replay from another host, and --no-password has given the consent.
    if choices.user.is_none() && choices.adopt.is_some() && choices.hosts.first() == Some(host) {
        table.push("allow-no-login = true\n".to_owned());
    }
    if let Some(url) = &choices.archive {
        table.extend([key("archive", url), key("archive-every", "5s")]);
        table.extend(choices.archive_keep().map(|period| key("archive-keep", period)));
        table.extend(
            choices
                .drill_every
                .as_ref()
                .map(|period| key("archive-drill-every", period)),
        );
    }
    table
}

fn proxy_table(choices: &Choices, host: &Host, cell: &Description) -> Vec<String> {
    let port = |name: &str, port: u16| key(name, &wildcard(host, port));
    let mut table = vec![
        "\n[proxy]\n".to_owned(),
        key("name", host.as_str()),
        key("zone", &host.zone()),
        keys(&cell.proxy),
        key("sentinel-master", &choices.sentinel_master),
        "stale-reads-max-ms = 0\n".to_owned(),
        certificate_keys("tls", &format!("{ETC}/tls/writer")),
        port("tls-listen", TLS.clients),
        port("stale-reads-tls-listen", TLS.reads),
        port("sentinel-tls-listen", TLS.sentinel),
    ];
    match choices.plain {
        true => table.extend([
            port("listen", PLAIN.clients),
            port("stale-reads", PLAIN.reads),
            port("sentinel", PLAIN.sentinel),
        ]),
        false => table.push(key("listen", &loopback(PLAIN.clients))),
    }
    if choices.awaits_dataset() {
        table.push("wait-for-adoption = true\n".to_owned());
    }
    table
}

fn server_config(choices: &Choices, secrets: &Secrets, cell: &Description) -> String {
    let quoted = |text: &str| {
        let mut out = String::new();
        crate::quote::quote(text.as_bytes(), &mut out);
        out
    };
    let user = |name: &str, old: Option<&str>, password: &str, commands: &str| {
        let (old, rule) = (
            old.map(|hash| format!("\"#{hash}\" ")),
            quoted(&format!(">{password}")),
        );
        format!(
            "user {} on {}{rule} ~* &* {commands}\n",
            quoted(name),
            old.unwrap_or_default()
        )
    };
    let mut text = format!(
        "{HEADER}\
         # Send parameters to a proxy with CONFIG SET. Give `databases`, `rename-command` and `loadmodule` to `redoubt setup --server-config`.\n\
         # Put other lines into these files:\n\
         include {OWN_LINES}/*.conf\n\
         \n\
         # The server always starts as a replica. Only the proxy promotes it.\n\
         {}\n\
         dir /var/lib/redoubt/server\n\
         \n\
         # The journal holds the data. The server keeps no file, so it can't load old data at its next start.\n\
         save \"\"\n\
         rdb-del-sync-files yes\n",
        [&cell.server_defaults[..], &cell.server].concat().join("\n")
    );
    if !secrets.server_lines.is_empty() {
        let lines = secrets.server_lines.to_string();
        text += &format!(
            "\n# All servers must have the same such lines.\n{}\n",
            lines.trim_end()
        );
    }
    let old = secrets.former_passwords.accepted();
    if choices.user.is_some() {
        text += &format!(
            "\n{}\n",
            cell::password_lines(&quoted(&secrets.password)).join("\n")
        );
    } else {
        text += "\n# This deployment was set up with --no-password.\nprotected-mode no\n";
    }
    for name in old.map(|_| DEFAULT_USER).into_iter().chain(choices.own_user()) {
        text += &user(name, old, &secrets.password, "+@all");
    }
    if choices.has_app_user() {
        // `CONFIG GET` would show `masterauth`. Sentinel clients need `ROLE`.
        text += &user(APP_USER, None, &secrets.app_password, "+@all -@admin +role");
    }
    text
}

fn command_drop_in(command: &str) -> String {
    format!("{HEADER}[Service]\nExecStart=\nExecStart={command}\n")
}

fn ui_drop_in(choices: &Choices, host: &Host) -> String {
    command_drop_in(&format!(
        "/usr/bin/redoubt ui --config {ETC}/{CONFIG} --listen {} --allow-host {host} --token-file {ETC}/{TOKEN} --standbys {} \
         --cluster-cert {ETC}/tls/reader/cert.pem --cluster-key {ETC}/tls/reader/key.pem",
        wildcard(host, PAGE_PORT),
        choices.standbys()
    ))
}

/// Formats variables so that systemd and a shell read the same values.
pub(super) fn environment_file(variables: &[(String, String)]) -> String {
    let lines = variables.iter().map(|(name, value)| {
        let escape = |text: String, special: char| text.replace(special, &format!("\\{special}"));
        let value = ['\\', '"', '$', '`'].into_iter().fold(value.clone(), escape);
        format!("{name}=\"{value}\"\n")
    });
    format!("{HEADER}{}", String::from_iter(lines))
}

fn addresses(choices: &Choices) -> String {
    let remote_cells = choices
        .other_region
        .as_ref()
        .map_or(&[][..], |other| &other.cells);
    let line = |name: String, port: u16, others: &[Host]| {
        let addresses = Vec::from_iter(choices.cells().iter().chain(others).map(|host| host.at(port)));
        format!("{name} {}\n", addresses.join(","))
    };
    let mut text = String::new();
    for (kind, ports, is_open) in [("tls", TLS, true), ("plain", PLAIN, choices.plain)] {
        if is_open {
            text += &line(format!("{kind}-clients"), ports.clients, &[]);
            text += &line(format!("{kind}-reads"), ports.reads, &[]);
            text += &line(format!("{kind}-sentinels"), ports.sentinel, remote_cells);
        }
    }
    text += &format!("sentinel-master {}\n", choices.sentinel_master);
    if choices.has_app_user() {
        text += &format!("user {APP_USER}\n");
    }
    text
}

fn prometheus(choices: &Choices, admin: &str) -> String {
    let targets = |hosts: &[Host], ports: [u16; 2]| {
        let addresses = hosts.iter().flat_map(|host| ports.map(|port| host.at(port)));
        serde_json::Value::from(Vec::from_iter(addresses))
    };
    let nodes = targets(&choices.hosts, [NODE_METRICS_PORT, PAGE_PORT]);
    let cells = targets(choices.cells(), [REPLAY_METRICS_PORT, PROXY_METRICS_PORT]);
    format!(
        "{HEADER}# Add it to the configuration of Prometheus, and copy {admin}/metrics-token to the path below.
rule_files:
  - /usr/share/redoubt/alerts.yaml
scrape_configs:
  - job_name: redoubt
    scrape_interval: 5s
    authorization:
      credentials_file: /etc/prometheus/redoubt-token
    static_configs:
      - targets: {nodes}
      - targets: {cells}
"
    )
}
