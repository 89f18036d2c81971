//! Defines the settings of an instance that a site interprets, such as the server's version.
//!
//! A description carries each option as a line `redoubt-KEY VALUE` of [`Server::config`]. A site removes these lines before it starts the
//! server. An older site passes them on, and its server refuses to start. So no site can ignore an option.
//!
//! A program parses the lines when it receives or loads a description, and keeps the result: see [`ParsedWorkload`].

use crate::{Server, Workload, check_name};
use serde::{Deserialize, Serialize, Serializer};
use std::fmt;
use std::num::NonZeroU16;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::str::FromStr;

const PREFIX: &str = "redoubt-";
const RESTART_CHARS_MAX: usize = 100;

/// A workload together with its parsed options. Its JSON is exactly that of the [`Workload`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Workload", into = "Workload")]
pub struct ParsedWorkload {
    workload: Workload,
    options: Options,
}

impl ParsedWorkload {
    /// Returns the options. A member of a quorum has none set.
    pub fn options(&self) -> &Options {
        &self.options
    }
}

impl Deref for ParsedWorkload {
    type Target = Workload;

    fn deref(&self) -> &Workload {
        &self.workload
    }
}

impl TryFrom<Workload> for ParsedWorkload {
    type Error = String;

    fn try_from(workload: Workload) -> Result<Self, String> {
        let options = workload
            .server()
            .map_or(Ok(Options::default()), Server::parse_options)?;
        Ok(ParsedWorkload { workload, options })
    }
}

impl From<ParsedWorkload> for Workload {
    fn from(parsed: ParsedWorkload) -> Workload {
        parsed.workload
    }
}

/// The options of one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Options {
    /// The server that the site must run. Without it, the site runs its default server.
    pub version: Option<Version>,
    /// Any text. A change of the text makes the containers outdated.
    pub restart: Option<String>,
    /// The secret with a second password, which the server accepts too.
    pub second_secret: Option<String>,
    /// The secret with the proxy's certificate for clients. With it, clients must use TLS.
    pub tls_secret: Option<String>,
    /// Whether clients need a certificate from the CA in `tls_secret`.
    pub tls_client_certificates: bool,
    /// The port for Sentinel clients.
    pub sentinel_port: Option<u16>,
    /// Whether the cells serve one shard of a dataset.
    pub shard: bool,
    /// The number of read replicas on the site, in addition to the workload's containers. It is never 0.
    pub read_replicas: Option<u32>,
    /// The port on which read replicas serve reads. The default is the first port after the cell's own.
    pub read_port: Option<u16>,
}

impl Options {
    /// Sets the option that the declaration calls `key`.
    ///
    /// # Errors
    /// When the key is unknown, or the value is invalid. The message names the key.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let name = || check_name(value).map(|()| Some(value.to_owned()));
        let switch = || value.parse().map_err(|_| "it must be true or false".to_owned());
        let port = || NonZeroU16::from_str(value).map_err(|_| "it must be 1 to 65535".to_owned());
        let count = || u32::from_str(value).map_err(|_| "it must be a whole number".to_owned());
        let outcome = match key {
            "version" => value.parse().map(|version| self.version = Some(version)),
            "restart" => restart_text(value).map(|text| self.restart = Some(text)),
            "second-secret" => name().map(|name| self.second_secret = name),
            "tls-secret" => name().map(|name| self.tls_secret = name),
            "tls-client-certificates" => switch().map(|is_on| self.tls_client_certificates = is_on),
            "shard" => switch().map(|is_on| self.shard = is_on),
            "sentinel-port" => port().map(|port| self.sentinel_port = Some(port.get())),
            "read-replicas" => count().map(|count| self.read_replicas = (count > 0).then_some(count)),
            "read-port" => port().map(|port| self.read_port = Some(port.get())),
            _ => Err("this version of Redoubt does not know the option".to_owned()),
        };
        outcome.map_err(|why| format!("{key}: {why}"))
    }

    /// Returns the key and the value of each option that is set.
    pub fn entries(&self) -> impl Iterator<Item = (&'static str, String)> + use<> {
        let switch = |is_on: bool| is_on.then(|| "true".to_owned());
        let all = [
            ("version", self.version.as_ref().map(Version::to_string)),
            ("restart", self.restart.clone()),
            ("second-secret", self.second_secret.clone()),
            ("tls-secret", self.tls_secret.clone()),
            ("tls-client-certificates", switch(self.tls_client_certificates)),
            ("sentinel-port", self.sentinel_port.map(|port| port.to_string())),
            ("shard", switch(self.shard)),
            ("read-replicas", self.read_replicas.map(|count| count.to_string())),
            ("read-port", self.read_port.map(|port| port.to_string())),
        ];
        all.into_iter().filter_map(|(key, value)| Some((key, value?)))
    }

    /// Returns the proxy's flags for its client ports. `address` turns a port into the address to listen on. `tls_dir` has the files
    /// `cert.pem`, `key.pem` and `ca.pem` of the secret `tls_secret`.
    pub fn listener_flags(
        &self,
        port: u16,
        address: impl Fn(u16) -> String,
        tls_dir: &str,
    ) -> Vec<(&'static str, String)> {
        let sentinel = |flag: &'static str| self.sentinel_port.map(|port| (flag, address(port)));
        if self.tls_secret.is_none() {
            let listen = ("listen", address(port));
            return [listen].into_iter().chain(sentinel("sentinel")).collect();
        }
        let mut flags = vec![
            ("listen", "none".to_owned()),
            ("tls-listen", address(port)),
            ("tls-cert", format!("{tls_dir}/cert.pem")),
            ("tls-key", format!("{tls_dir}/key.pem")),
        ];
        let authority = ("tls-client-ca", format!("{tls_dir}/ca.pem"));
        flags.extend(self.tls_client_certificates.then_some(authority));
        flags.extend(sentinel("sentinel-tls-listen"));
        flags
    }
}

fn restart_text(text: &str) -> Result<String, String> {
    let is_short = (1..=RESTART_CHARS_MAX).contains(&text.chars().count());
    match is_short && !text.contains(char::is_control) {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "it must be one line of 1 to {RESTART_CHARS_MAX} characters"
        )),
    }
}

impl Server {
    /// Returns the lines of `config` that are meant for the server.
    pub fn directives(&self) -> Vec<String> {
        let directives = self.config.iter().filter(|line| !line.starts_with(PREFIX));
        directives.cloned().collect()
    }

    /// Replaces the options in `config`.
    pub fn set_options(&mut self, options: &Options) {
        self.config = self.directives();
        let lines = options
            .entries()
            .map(|(key, value)| format!("{PREFIX}{key} {value}"));
        self.config.extend(lines);
    }

    /// Parses the options in `config`.
    ///
    /// # Errors
    /// When an option is unknown or invalid. The message names its key.
    pub fn parse_options(&self) -> Result<Options, String> {
        let mut options = Options::default();
        for option in self.config.iter().filter_map(|line| line.strip_prefix(PREFIX)) {
            let (key, value) = option.split_once(' ').unwrap_or((option, ""));
            options.set(key, value)?;
        }
        Ok(options)
    }
}

/// A server's product and its exact version, such as `redis 7.4.1` or `valkey 8.1.8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    product: &'static str,
    numbers: [u16; 3],
}

impl Version {
    /// Returns `redis` or `valkey`.
    pub fn product(&self) -> &'static str {
        self.product
    }

    /// Returns the number, such as `7.4.1`.
    pub fn number(&self) -> String {
        let [major, minor, patch] = self.numbers;
        format!("{major}.{minor}.{patch}")
    }

    /// Returns the server program below `servers_dir`, such as `redis-7.4.1/bin/redis-server`.
    pub fn program(&self, servers_dir: &Path) -> PathBuf {
        let product = self.product;
        servers_dir.join(format!("{product}-{}/bin/{product}-server", self.number()))
    }
}

impl FromStr for Version {
    type Err = String;

    fn from_str(text: &str) -> Result<Version, String> {
        let parse = || {
            let (product, number) = text.split_once(' ')?;
            let product = ["redis", "valkey"]
                .into_iter()
                .find(|known| known.eq_ignore_ascii_case(product))?;
            let numbers: Result<Vec<u16>, _> = number.split('.').map(str::parse).collect();
            let numbers = numbers.ok()?.try_into().ok()?;
            Some(Version { product, numbers })
        };
        parse().ok_or_else(|| {
            "write a product and three numbers, such as \"redis 7.4.1\" or \"valkey 8.1.8\"".to_owned()
        })
    }
}

impl Serialize for Version {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.product, self.number())
    }
}
