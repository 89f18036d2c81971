//! Parses the members file, and makes all checks that need no running quorum. This module is pure.

#[cfg(test)]
mod tests;

use crate::Service;
use redoubt_client::parse_address;
use redoubt_workload::{Settings, check_name, from_toml};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The most members that a journal can have.
pub(crate) const MEMBERS_MAX: usize = 9;
const HUNG_AFTER: Duration = Duration::from_secs(30);
const REPLACE_AFTER: Duration = Duration::from_secs(600);
/// The minimum for `hung-after` and `replace-after`. With a shorter time, a normal start would count as a failure.
const DELAY_MIN: Duration = Duration::from_secs(1);

// The flags of etcd that the operator sets, and that the file must not set.
pub(crate) const PEER_URL: &str = "initial-advertise-peer-urls";
pub(crate) const CLIENT_URL: &str = "advertise-client-urls";
pub(crate) const CLUSTER: &str = "initial-cluster";
pub(crate) const STATE: &str = "initial-cluster-state";
pub(crate) const TOKEN: &str = "initial-cluster-token";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MembersFile {
    pub(crate) hung_after: Duration,
    pub(crate) replace_after: Duration,
    pub(crate) tls: Option<TlsFiles>,
    /// Sorted by name, and never empty.
    pub(crate) members: Vec<ListedMember>,
}

/// A member's entry in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListedMember {
    pub(crate) name: String,
    /// The host that runs the member, or `None` if the operator does not run it.
    pub(crate) host: Option<String>,
    /// Where its peers reach it: `host:port` for the journal, a URL for etcd.
    pub(crate) address: String,
    /// Where clients reach the member. A journal node uses the same address for peers and clients.
    pub(crate) client: String,
    pub(crate) settings: Settings,
}

/// The files with which the operator connects to etcd.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TlsFiles {
    pub(crate) ca: PathBuf,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawFile {
    count: Option<usize>,
    hung_after: Option<String>,
    replace_after: Option<String>,
    tls: Option<TlsFiles>,
    #[serde(default)]
    settings: toml::Table,
    #[serde(default)]
    members: BTreeMap<String, RawMember>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawMember {
    host: Option<String>,
    address: String,
    client: Option<String>,
    #[serde(default)]
    settings: toml::Table,
}

impl MembersFile {
    pub(crate) fn parse(service: Service, bytes: &[u8]) -> Result<Self, String> {
        let raw: RawFile = from_toml(bytes)?;
        match (raw.members.len(), raw.count) {
            (0, _) => return Err("it lists no members".to_owned()),
            (found, Some(count)) if found != count => {
                return Err(format!(
                    "`count` is {count}, but the file lists {found} members: check that the file is complete"
                ));
            }
            (found, _) if found > MEMBERS_MAX => {
                return Err(format!(
                    "it lists {found} members, and the limit is {MEMBERS_MAX}"
                ));
            }
            _ => {}
        }
        let members = raw.members.iter().map(|(name, member)| {
            parse_member(service, name, member, &raw.settings).map_err(|why| format!("member {name}: {why}"))
        });
        let file = MembersFile {
            hung_after: parse_delay("hung-after", raw.hung_after, HUNG_AFTER)?,
            replace_after: parse_delay("replace-after", raw.replace_after, REPLACE_AFTER)?,
            members: members.collect::<Result<_, _>>()?,
            tls: raw.tls,
        };
        file.check_addresses()?;
        file.check_tls(service)?;
        Ok(file)
    }

    fn check_addresses(&self) -> Result<(), String> {
        let mut owners = BTreeMap::new();
        for member in &self.members {
            let name = &member.name;
            for socket in [socket(&member.address), socket(&member.client)] {
                if let Some(other) = owners.insert(socket, name).filter(|other| *other != name) {
                    return Err(format!("{other} and {name} have the same address, {socket}"));
                }
            }
        }
        Ok(())
    }

    fn check_tls(&self, service: Service) -> Result<(), &'static str> {
        match &self.tls {
            Some(_) if service == Service::Journal => Err("[tls] is only for etcd: use --cluster-ca instead"),
            Some(tls) if tls.cert.is_some() != tls.key.is_some() => {
                Err("[tls] needs both `cert` and `key`, or neither")
            }
            None if self.members.iter().any(|m| m.client.starts_with("https:")) => {
                Err("a client URL with https needs [tls]")
            }
            _ => Ok(()),
        }
    }
}

/// The `host:port` of an address that may be a URL.
pub(crate) fn socket(address: &str) -> &str {
    address.split_once("://").map_or(address, |(_, socket)| socket)
}

/// Extracts the addresses of journal nodes from a members file that does not parse as a whole. Each line is parsed on its own.
pub(crate) fn salvage_addresses(bytes: &[u8]) -> Vec<String> {
    let address = |line| {
        let table: toml::Table = toml::from_str(line).ok()?;
        host_and_port(table.get("address")?.as_str()?).ok()
    };
    let text = String::from_utf8_lossy(bytes);
    let addresses = text.split(['\r', '\n']).filter_map(address);
    addresses.take(MEMBERS_MAX).collect()
}

fn parse_member(
    service: Service,
    name: &str,
    raw: &RawMember,
    common: &toml::Table,
) -> Result<ListedMember, String> {
    match &raw.host {
        Some(host) => check_name(name).and(check_name(host))?,
        None if !raw.settings.is_empty() => {
            return Err("`settings` needs `host`, because only a host's agent applies settings".to_owned());
        }
        None => {}
    }
    let (address, client) = match (service, &raw.client) {
        (Service::Journal, None) => (host_and_port(&raw.address)?, host_and_port(&raw.address)?),
        (Service::Journal, Some(_)) => return Err("`client` is only for etcd members".to_owned()),
        (Service::Etcd, Some(client)) => (url(&raw.address)?, url(client)?),
        (Service::Etcd, None) => {
            return Err("`client` is missing: give the URL for etcd's clients".to_owned());
        }
    };
    if service == Service::Etcd && socket(&address) == socket(&client) {
        return Err("`address` and `client` must differ in host or port".to_owned());
    }
    let settings = common.iter().chain(&raw.settings);
    let settings = settings.map(|(key, value)| Ok((key.clone(), setting(service, key, value)?)));
    Ok(ListedMember {
        name: name.to_owned(),
        host: raw.host.clone(),
        address,
        client,
        settings: settings.collect::<Result<_, String>>()?,
    })
}

fn setting(service: Service, key: &str, value: &toml::Value) -> Result<String, String> {
    if !key.starts_with(|c: char| c.is_ascii_lowercase())
        || !key.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    {
        return Err(format!(
            "{key:?} is not a setting: write a flag's name without the leading dashes"
        ));
    }
    if is_reserved(service, key) {
        return Err(format!(
            "the operator controls {key}: remove it from the settings"
        ));
    }
    match value {
        toml::Value::String(text) => Ok(text.clone()),
        toml::Value::Integer(number) => Ok(number.to_string()),
        toml::Value::Boolean(flag) => Ok(flag.to_string()),
        _ => Err(format!("{key} must be a string, a whole number or a boolean")),
    }
}

/// Whether this flag is reserved. The members file must not set a reserved flag.
fn is_reserved(service: Service, flag: &str) -> bool {
    match service {
        Service::Journal => matches!(flag, "name" | "listen" | "dir"),
        Service::Etcd => {
            matches!(flag, PEER_URL | CLIENT_URL | CLUSTER | STATE | TOKEN)
                || matches!(flag, "name" | "data-dir" | "wal-dir" | "config-file")
                || matches!(flag, "force-new-cluster" | "enable-grpc-gateway")
                || flag.starts_with("discovery")
        }
    }
}

/// Parses an address, and normalizes the spelling of an IP address, since members are matched by address.
fn host_and_port(text: &str) -> Result<String, String> {
    let address = parse_address(text)?;
    match address.parse::<SocketAddr>() {
        Ok(socket) if socket.ip().is_unspecified() => {
            Err(format!("other hosts can't reach the wildcard address {address}"))
        }
        Ok(socket) => Ok(socket.to_string()),
        Err(_) => Ok(address),
    }
}

fn url(text: &str) -> Result<String, String> {
    match text.trim().split_once("://").unwrap_or(("http", text)) {
        (scheme @ ("http" | "https"), rest) => Ok(format!(
            "{scheme}://{}",
            host_and_port(rest.trim_end_matches('/'))?
        )),
        (scheme, _) => Err(format!("write http:// or https://, not {scheme}://")),
    }
}

fn parse_delay(key: &str, text: Option<String>, default: Duration) -> Result<Duration, String> {
    match text.map_or(Ok(default), |text| redoubt_config::duration(&text)) {
        Ok(duration) if duration < DELAY_MIN => Err(format!("{key} must be at least {DELAY_MIN:?}")),
        parsed => parsed.map_err(|why| format!("{key}: {why}")),
    }
}
