//! Defines the agent's flags for virtual IPs.

use super::authority;
use redoubt_client::parse_listed_address;
use redoubt_env::Env;
use redoubt_env::files::read_password;
use redoubt_types::JournalName;
use redoubt_vip::{MasterQuery, VirtualIp};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub(crate) struct AddressFlags {
    /// Virtual IPs of masters that no operator manages, separated by commas. `journal:NAME=IP/PREFIX` follows the writer of a
    /// journal; this host's cell must have the agent's name. `sentinel:NAME=IP/PREFIX` follows a master that Sentinels monitor.
    #[arg(long, value_name = "KIND:NAME=IP/PREFIX", value_delimiter = ',', value_parser = parse_virtual_ip)]
    virtual_ip: Vec<VirtualIp>,

    /// All journal nodes, `host:port`, separated by commas. Only --virtual-ip uses them.
    #[arg(long, value_delimiter = ',', value_parser = parse_listed_address)]
    endpoints: Vec<String>,

    /// All Sentinels, `host:port`, separated by commas.
    #[arg(long, value_delimiter = ',', value_parser = parse_listed_address)]
    sentinels: Vec<String>,

    /// File with one line: the Sentinels' password.
    #[arg(long, value_name = "FILE")]
    sentinel_password_file: Option<PathBuf>,

    /// The interface for all virtual IPs. By default each goes to the interface whose network holds it.
    #[arg(long, value_name = "NAME")]
    pub(super) interface: Option<String>,

    /// Leave the virtual IPs in place on a clean stop, for maintenance. They stay until the agent runs again, even after a failover.
    #[arg(long)]
    pub(crate) leave_addresses: bool,
}

impl AddressFlags {
    /// Returns the addresses of `--virtual-ip`, each with its voters: the journal nodes or Sentinels that say which host has the master.
    /// The error says what is wrong with the flags.
    pub(crate) fn virtual_ips(&self) -> Result<Vec<VirtualIp>, String> {
        let mut all: Vec<VirtualIp> = Vec::new();
        for mut vip in self.virtual_ip.iter().cloned() {
            let (flag, voters) = match vip.authority.question {
                MasterQuery::Sentinel(_) => ("--sentinels", &self.sentinels),
                _ => ("--endpoints", &self.endpoints),
            };
            vip.authority = authority(voters, vip.authority.question);
            if vip.authority.voters.is_empty() {
                return Err(format!("--virtual-ip {} needs {flag}", vip.ip));
            }
            if all.iter().any(|other| other.ip == vip.ip) {
                return Err(format!("--virtual-ip lists {} twice", vip.ip));
            }
            all.push(vip);
        }
        Ok(all)
    }

    pub(super) fn sentinel_password(&self, env: &Env) -> io::Result<Option<String>> {
        let Some(path) = &self.sentinel_password_file else {
            return Ok(None);
        };
        let explain =
            |error| io::Error::other(format!("--sentinel-password-file {}: {error}", path.display()));
        read_password(&**env.files(), path).map(Some).map_err(explain)
    }
}

/// Parses one entry of `--virtual-ip`. The result has no voters yet, because they come from `--endpoints` or `--sentinels`.
fn parse_virtual_ip(text: &str) -> Result<VirtualIp, String> {
    const FORM: &str = "write journal:NAME=IP/PREFIX or sentinel:NAME=IP/PREFIX";
    let (master, address) = text.trim().rsplit_once('=').ok_or(FORM)?;
    let (kind, name) = master.split_once(':').ok_or(FORM)?;
    let query = match kind {
        "journal" => MasterQuery::Writer(JournalName::parse(name).map_err(|error| error.to_string())?),
        "sentinel" if !name.is_empty() => MasterQuery::Sentinel(name.to_owned()),
        _ => return Err(FORM.to_owned()),
    };
    let (ip, prefix) = address.split_once('/').ok_or(FORM)?;
    let ip: IpAddr = ip.parse().map_err(|_| format!("{ip:?} is not an IP address"))?;
    let bits = if ip.is_ipv4() { 32 } else { 128 };
    let prefix = prefix.parse().ok().filter(|prefix| (1..=bits).contains(prefix));
    Ok(VirtualIp {
        instance: name.to_owned(),
        ip,
        prefix: prefix.ok_or_else(|| format!("the prefix length must be from 1 to {bits}"))?,
        authority: authority(&[], query),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, Command, FromArgMatches};

    fn parse(list: &str) -> Result<Vec<VirtualIp>, String> {
        let matches = AddressFlags::augment_args(Command::new("agent"))
            .try_get_matches_from(["agent", "--endpoints", "a:1,b:1,a:1,", "--virtual-ip", list])
            .map_err(|error| error.to_string())?;
        AddressFlags::from_arg_matches(&matches).unwrap().virtual_ips()
    }

    #[test]
    fn a_voter_that_is_listed_twice_has_one_vote() {
        let parsed = parse("journal:orders=fd00::1/64").unwrap();
        assert_eq!(Vec::from_iter(&parsed[0].authority.voters), ["a:1", "b:1"]);
    }

    #[test]
    fn wrong_flags_are_refused_with_the_reason() {
        let rows = [
            ("10.0.0.1/24", "write journal:NAME"),
            ("etcd:a=10.0.0.1/24", "write journal:NAME"),
            ("journal:a=10.0.0.1", "write journal:NAME"),
            ("journal:A=10.0.0.1/24", "a journal name"),
            ("journal:a=host/24", "not an IP address"),
            ("journal:a=10.0.0.1/33", "from 1 to 32"),
            ("sentinel:a=10.0.0.1/24", "needs --sentinels"),
            ("journal:a=10.0.0.1/24,journal:b=10.0.0.1/8", "twice"),
        ];
        for (list, expected) in rows {
            let error = parse(list).unwrap_err();
            assert!(error.contains(expected), "{list}: {error}");
        }
    }
}
