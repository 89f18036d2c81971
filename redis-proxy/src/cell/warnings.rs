//! Finds the settings of a cell that work, but are unsafe. The log, `redoubt status` and the metrics show these settings.
//!
//! The server sees every client's connection as a loopback connection from the proxy. So this module also reads the settings with the value
//! `local`, which the proxy applies in place of the server.

use crate::cell::access::{Access, is_remote, needs_login};
use crate::cell::server::Server;
use crate::session::config::Config;
use crate::session::upstream::protected_connections::LocalOnly;
use crate::session::upstream::{Upstream, unblock};
use redoubt_env::Env;
use redoubt_env::net::is_local;
use redoubt_types::RunId;
use redoubt_types::warning::with_remedy;

/// The warnings of one cell.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Warnings {
    /// The warning that other hosts need no password.
    no_password: Option<String>,
    /// The commands that are only for local clients. It is `None` until the server has answered.
    local_only: Option<LocalOnly>,
    /// The warning that the server's own snapshots fail.
    failing_snapshots: Option<String>,
    /// The warning that the proxy's user may not run `CLIENT UNBLOCK`.
    cannot_unblock: Option<String>,
    /// The warning about a master's `rename-command` lines.
    pub(super) harmful_lines: Option<String>,
}

impl Warnings {
    /// Returns every setting that is checked, and whether it is unsafe.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (&'static str, bool)> {
        std::iter::once(("requirepass", self.no_password.is_some()))
    }

    /// Returns the commands that the server would refuse if it saw the client's address, `peer`.
    pub(crate) fn denied_to(&self, peer: &str) -> LocalOnly {
        match is_remote(peer) {
            true => self.local_only.unwrap_or(LocalOnly {
                configs: true,
                debug: true,
            }),
            false => LocalOnly::default(),
        }
    }

    pub(crate) fn messages(&self) -> Vec<String> {
        self.no_password
            .iter()
            .chain(&self.failing_snapshots)
            .chain(&self.cannot_unblock)
            .chain(&self.harmful_lines)
            .cloned()
            .collect()
    }
}

/// Queries the server and works out the warnings.
pub(crate) struct Audit {
    env: Env,
    upstream: Upstream,
    /// A port through which other hosts reach the server.
    remote_port: Option<String>,
    /// A port that other hosts can reach, and that requires no client certificate.
    pub(super) open_port: Option<String>,
    /// The last known access to the server.
    pub(super) access: Option<Access>,
    /// The run id of the server process that has been checked.
    checked: Option<RunId>,
    warnings: Warnings,
}

/// Returns a port that other hosts can reach, and such a port that requires no client certificate.
pub(crate) fn remote_ports(config: &Config) -> (Option<String>, Option<String>) {
    let is_remote = |at: &&String| !is_local(at);
    let plain = config.listens_plainly().then_some(&config.listen);
    let plain = plain.into_iter().chain(&config.stale_reads).find(is_remote);
    let tls = config
        .tls_listen
        .iter()
        .chain(&config.stale_reads_tls_listen)
        .find(is_remote);
    let peers = config.peer_listen.as_ref().filter(is_remote);
    let open = plain.or(tls.filter(|_| config.tls_client_ca.is_none()));
    (plain.or(tls).or(peers).cloned(), open.cloned())
}

impl Audit {
    pub(crate) fn new(env: Env, upstream: Upstream, config: &Config) -> Self {
        let (remote_port, open_port) = remote_ports(config);
        Audit {
            env,
            upstream,
            remote_port,
            open_port,
            access: None,
            checked: None,
            warnings: Warnings::default(),
        }
    }

    pub(crate) fn warnings(&self) -> &Warnings {
        &self.warnings
    }

    /// Whether the process `run_id` has not been checked yet.
    pub(crate) fn is_new(&self, run_id: RunId) -> bool {
        self.checked != Some(run_id)
    }

    /// Whether the proxy refuses the clients from other hosts, or lets them wait.
    pub(super) fn stops_remote_clients(&self) -> bool {
        self.open_port.is_some() && self.access.is_none_or(|access| access == Access::Protected)
    }

    /// Checks the server, whose process is `run_id`, and logs each new warning.
    pub(crate) async fn run(&mut self, server: &mut Server, run_id: RunId) {
        let known = self.warnings.messages();
        // Each check would show in the server's statistics, so only a refusal is checked again.
        if self.is_new(run_id) || self.warnings.cannot_unblock.is_some() {
            let refusal = server.refusal_to_unblock().await;
            self.warnings.cannot_unblock = refusal.map(|error| unblock::warning(&error));
        }
        if self.checked.replace(run_id) != Some(run_id) {
            self.warnings.local_only = None;
        }
        self.access = self.read_access(server).await.or(self.access);
        let open_port = self
            .open_port
            .as_ref()
            .filter(|_| self.access == Some(Access::Open));
        self.warnings.no_password = open_port.map(|port| {
            let why = format!(
                "anybody who reaches {port} may use the server: it has no password, and its protected mode is off \
                 (docs/setup/security.md)"
            );
            let remedy = "Write a password to a file. Restart the server with `requirepass PASSWORD` and `masterauth PASSWORD`, \
                          `redoubt-proxy` with `--upstream-password-file FILE`, and `redoubt-replay` with `--replica-password-file FILE` \
                          and `--listen-password-file FILE`. Or give the proxy a `--listen` on loopback.";
            with_remedy(&why, remedy)
        });
        let has_remote_port = self.remote_port.is_some();
        let mut is_for_local =
            async |name| Some(has_remote_port && server.config_get(name).await.ok()? == "local");
        let configs = is_for_local("enable-protected-configs").await;
        if let Some((configs, debug)) = configs.zip(is_for_local("enable-debug-command").await) {
            self.warnings.local_only = Some(LocalOnly { configs, debug });
        }
        let snapshots_fail =
            server.has_failed_snapshot && server.config_get("save").await.is_ok_and(|save| !save.is_empty());
        self.warnings.failing_snapshots = snapshots_fail.then(|| {
            with_remedy(
                "the server's own snapshots fail",
                "Make the server's `dir` writable, free space there, and send it `BGSAVE`. Or send `CONFIG SET save \"\"` to a proxy, because the journal \
                 keeps the data.",
            )
        });
        for new in self.warnings.messages().iter().filter(|why| !known.contains(why)) {
            tracing::warn!("{new}");
        }
    }

    async fn read_access(&self, server: &mut Server) -> Option<Access> {
        if needs_login(&self.env, &self.upstream).await.ok()? {
            return Some(Access::Login);
        }
        Some(match &*server.config_get("protected-mode").await.ok()? {
            "no" => Access::Open,
            _ => Access::Protected,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[test]
    fn a_port_is_open_if_other_hosts_reach_it_without_a_certificate() {
        let tls = "--tls-listen=0.0.0.0:2 --tls-cert=c --tls-key=k";
        for (flags, is_remote, is_open) in [
            ("--listen=127.0.0.1:1".to_owned(), false, false),
            ("--listen=[::1]:1".to_owned(), false, false),
            ("--listen=0.0.0.0:1".to_owned(), true, true),
            ("--stale-reads=10.0.0.1:1".to_owned(), true, true),
            (format!("--listen=none {tls}"), true, true),
            (format!("{tls} --tls-client-ca=a"), true, false),
            (
                "--tls-listen=[::1]:2 --tls-cert=c --tls-key=k --stale-reads-tls-listen=10.0.0.1:1"
                    .to_owned(),
                true,
                true,
            ),
        ] {
            let config = Config::parse_from(
                ["redoubt-proxy", "--endpoints=a:1"]
                    .into_iter()
                    .chain(flags.split(' ')),
            );
            let audit = Audit::new(Env::real(), config.upstream.clone().into(), &config);
            let found = (audit.remote_port.is_some(), audit.open_port.is_some());
            assert_eq!(found, (is_remote, is_open), "{flags}");
        }
    }
}
