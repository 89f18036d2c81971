//! Turns a workload's description into a *rendering*: command lines and a server's configuration. A container is outdated when its
//! rendering changes.
//!
//! A rendering names the file of a secret, and never holds the password.

#[cfg(test)]
mod tests;

use redoubt_config::cell::{SYNC_AT_ONCE, password_lines};
use redoubt_types::Zone;
use redoubt_workload::{Cell, Kind, Options, ParsedWorkload, Server, Settings};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The server's configuration file, in the workload's directory.
pub(crate) const SERVER_CONFIG: &str = "server.conf";

/// The host's settings that a rendering or a report depends on. All paths are absolute.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) ip: IpAddr,
    pub(crate) zone: Option<Zone>,
    pub(crate) dir: String,
    pub(crate) secrets_dir: String,
    pub(crate) servers_dir: String,
    /// The program for each role: a path, or a name on the PATH.
    pub(crate) programs: BTreeMap<Role, String>,
    /// The agent's own TLS flags. Empty without TLS.
    pub(crate) tls: Settings,
    pub(crate) leaves_addresses: bool,
}

/// A process's job in its container. Processes start in this order, and stop in the reverse order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Role {
    Replay,
    Server,
    Proxy,
    Node,
    Etcd,
}

impl Role {
    /// The processes of a container, in order.
    pub(crate) fn all_of(kind: &Kind) -> &'static [Role] {
        match kind {
            Kind::Cell(_) => &[Role::Replay, Role::Server, Role::Proxy],
            Kind::Plain(_) => &[Role::Server],
            Kind::Node(_) => &[Role::Node],
            Kind::Etcd(_) => &[Role::Etcd],
        }
    }

    /// Whether the process is a member of a quorum.
    pub(crate) fn is_member(self) -> bool {
        matches!(self, Role::Node | Role::Etcd)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Replay => "replay",
            Role::Server => "server",
            Role::Proxy => "proxy",
            Role::Node => "node",
            Role::Etcd => "etcd",
        })
    }
}

/// The settings that the agent needs to start a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rendering {
    /// Where clients reach the container.
    pub(crate) address: Option<String>,
    /// The file that holds the server's password.
    pub(crate) secret: Option<String>,
    /// The file that holds a second password, which the server accepts too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) second_secret: Option<String>,
    /// The text of the option `restart`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restart: Option<String>,
    pub(crate) processes: BTreeMap<Role, Invocation>,
}

impl Rendering {
    /// Returns the files of the server's passwords. The programs log in with the first password.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &String> {
        self.secret.iter().chain(&self.second_secret)
    }
}

/// How one process is started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Invocation {
    /// The program and its arguments.
    pub(crate) command: Vec<String>,
    /// The lines of [`SERVER_CONFIG`]. Only a server has any.
    pub(crate) config: Vec<String>,
}

/// Renders a description that has passed [`crate::check::check`].
pub(crate) fn render(host: &Host, workload: &ParsedWorkload) -> Rendering {
    let name = workload.name.as_str();
    let dir = format!("{}/workloads/{name}", host.dir);
    let data = format!("{dir}/data");
    let mut renderer = Renderer {
        host,
        name,
        dir: &dir,
        data: &data,
        options: workload.options(),
        rendering: Rendering::default(),
    };
    match &workload.kind {
        Kind::Cell(cell) if workload.read_replicas() > 0 => renderer.add_read_replica(cell),
        Kind::Cell(cell) => renderer.add_cell(cell, !cell.server.addresses.is_empty()),
        Kind::Plain(server) => renderer.add_plain_server(server),
        Kind::Node(node) => {
            renderer.rendering.address = Some(node.listen.clone());
            let agent_settings = [("name", name), ("listen", &node.listen), ("dir", &data)];
            renderer.add_program(Role::Node, &agent_settings, &node.settings);
        }
        Kind::Etcd(etcd) => {
            renderer.add_program(Role::Etcd, &[("name", name), ("data-dir", &data)], &etcd.settings)
        }
    }
    renderer.rendering
}

/// The content of [`SERVER_CONFIG`]. The server accepts all `passwords`, and sends the first to its master.
pub(crate) fn server_config(lines: &[String], passwords: &[String]) -> String {
    let mut text = lines.join("\n") + "\n";
    if let Some(password) = passwords.first().map(|password| quote(password)) {
        text += &(password_lines(&password).join("\n") + "\n");
    }
    if passwords.len() > 1 {
        let rules = Vec::from_iter(passwords.iter().map(|password| quote(&format!(">{password}"))));
        text += &format!("user default on {} ~* &* +@all\n", rules.join(" "));
    }
    text
}

/// Quotes an argument of redis.conf.
pub(crate) fn quote(text: &str) -> String {
    format!("\"{}\"", text.as_bytes().escape_ascii())
}

struct Renderer<'a> {
    host: &'a Host,
    name: &'a str,
    dir: &'a str,
    data: &'a str,
    options: &'a Options,
    rendering: Rendering,
}

impl Renderer<'_> {
    fn add_cell(&mut self, cell: &Cell, has_virtual_ip: bool) {
        let (host, options, local, port) = (self.host, self.options, self.loopback(), cell.server.port);
        let address_at = |offset| Some(SocketAddr::new(host.ip, port + offset).to_string());
        let mut own = options.cell_at(port, local);
        own.server_announce = Some(local.to_string());
        (own.advertise, own.metrics) = (address_at(0), address_at(3));
        own.peer_listen = address_at(4).filter(|_| !host.tls.is_empty());
        (own.compact_dir, own.aside_dir) = (Some(self.data.to_owned()), Some(self.data.to_owned()));
        own.server_program = Some(self.server_program());
        own.password_file = cell.server.secret.as_ref().map(|name| self.secret_file(name));
        if !cell.replay.contains_key("redis-module") {
            own.modules.extend(cell.server.modules().map(str::to_owned));
        }
        let own = own.describe();
        self.add_server(&cell.server, &own.server_defaults, &own.server);

        let endpoints = cell.server.endpoints.join(",");
        let shared = [
            ("name", host.name.as_str()),
            ("journal", self.name),
            ("endpoints", &endpoints),
        ];
        let mut agent_settings = shared.to_vec();
        agent_settings.extend(own.replay.iter().map(|(flag, value)| (*flag, value.as_str())));
        self.add_program(Role::Replay, &agent_settings, &cell.replay);

        let client_ip = self.client_ip(&cell.server);
        let client_address = |port| SocketAddr::new(client_ip, port).to_string();
        let tls_secret = options.tls_secret.as_deref().unwrap_or_default();
        let tls_dir = self.secret_file(tls_secret);
        let listeners = options.listener_flags(port, client_address, &tls_dir);
        let mut agent_settings = shared.to_vec();
        let flags = listeners.iter().chain(&own.proxy);
        agent_settings.extend(flags.map(|(flag, value)| (*flag, value.as_str())));
        agent_settings.extend(has_virtual_ip.then_some(("has-virtual-ip", "true")));
        self.add_program(Role::Proxy, &agent_settings, &cell.proxy);
    }

    fn add_read_replica(&mut self, cell: &Cell) {
        let (options, client_ip) = (self.options, self.client_ip(&cell.server));
        let replica = options.read_replica(cell, |port| SocketAddr::new(client_ip, port).to_string());
        // A read replica never becomes master, so it never holds a virtual IP.
        self.add_cell(&replica, false);
        if let Some(port) = options.stale_reads_port(cell.server.port) {
            self.rendering.address = Some(SocketAddr::new(self.host.ip, port).to_string());
        }
    }

    fn add_plain_server(&mut self, server: &Server) {
        let bind = match self.client_ip(server) {
            // The server's IPv6 sockets take no IPv4 connections.
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => "0.0.0.0 ::".to_owned(),
            ip => ip.to_string(),
        };
        let agent_settings = [
            format!("port {}", server.port),
            format!("bind {bind}"),
            // The server starts as a replica whose master is on port 0. Nothing can listen on that port, so the server never reaches a
            // master.
            format!("replicaof {} 0", self.loopback()),
            format!("replica-announce-ip {}", self.host.ip),
            "appendonly yes".to_owned(),
        ];
        self.add_server(server, &[SYNC_AT_ONCE.to_owned()], &agent_settings);
    }

    fn add_server(&mut self, server: &Server, defaults: &[String], agent_settings: &[String]) {
        let host = self.host;
        // In redis.conf the last line wins, so the description can override `defaults`, but not `agent_settings` or `fixed`.
        let fixed = [
            "protected-mode no".to_owned(),
            format!("dir {}", quote(self.data)),
        ];
        let invocation = Invocation {
            command: vec![self.server_program(), format!("{}/{SERVER_CONFIG}", self.dir)],
            config: [defaults, &server.directives(), agent_settings, &fixed].concat(),
        };
        self.rendering.processes.insert(Role::Server, invocation);
        self.rendering.address = Some(SocketAddr::new(host.ip, server.port).to_string());
        let options = self.options;
        self.rendering.secret = server.secret.as_ref().map(|name| self.secret_file(name));
        self.rendering.second_secret = options.second_secret.as_ref().map(|name| self.secret_file(name));
        self.rendering.restart.clone_from(&options.restart);
    }

    fn secret_file(&self, name: &str) -> String {
        format!("{}/{name}", self.host.secrets_dir)
    }

    fn server_program(&self) -> String {
        match self.options.version {
            Some(version) => version
                .program(self.host.servers_dir.as_ref())
                .display()
                .to_string(),
            None => self.host.programs[&Role::Server].clone(),
        }
    }

    /// Adds a program that takes flags. Redoubt's programs use the agent's TLS files, unless `settings` names other files. A proxy or
    /// node gets the host's zone, unless `settings` names another zone.
    fn add_program(&mut self, role: Role, agent_settings: &[(&str, &str)], settings: &Settings) {
        let tls = self.host.tls.iter();
        let tls = tls.filter(|(key, _)| role != Role::Etcd && !settings.contains_key(*key));
        let extra_flags = tls.chain(settings).map(|(key, value)| (&**key, &**value));
        let takes_zone = matches!(role, Role::Proxy | Role::Node) && !settings.contains_key("zone");
        let zone = self.host.zone.as_ref().filter(|_| takes_zone);
        let zone_flag = zone.map(|zone| ("zone", zone.as_str()));
        let flags = agent_settings.iter().copied().chain(zone_flag).chain(extra_flags);
        let mut command = vec![self.host.programs[&role].clone()];
        command.extend(flags.filter_map(|flag| match flag {
            // These are the only flags without a value that the agent or a description can set.
            (key @ ("proxy-protocol" | "follow-leader" | "has-virtual-ip"), "true") => {
                Some(format!("--{key}"))
            }
            ("proxy-protocol" | "follow-leader", "false") => None,
            (key, value) => Some(format!("--{key}={value}")),
        }));
        let config = Vec::new();
        let invocation = Invocation { command, config };
        self.rendering.processes.insert(role, invocation);
    }

    /// Returns the address for ports that must not be reachable from the network. Agents that share a machine each use their own loopback
    /// address.
    fn loopback(&self) -> Ipv4Addr {
        match self.host.ip {
            IpAddr::V4(ip) if ip.is_loopback() => ip,
            _ => Ipv4Addr::LOCALHOST,
        }
    }

    /// Returns the IP address on which the container listens for clients. A container with virtual IPs listens on the wildcard address,
    /// because virtual IPs are added and removed at run time.
    fn client_ip(&self, server: &Server) -> IpAddr {
        if server.addresses.is_empty() {
            self.host.ip
        } else if self.host.ip.is_ipv6() || server.addresses.iter().any(|address| address.ip.is_ipv6()) {
            Ipv6Addr::UNSPECIFIED.into()
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        }
    }
}
