//! Merges the arguments with the choices of the last run, and checks the result. This module is pure, and knows no secret.

use super::host::Host;
use crate::args::Setup;
use redoubt_client::parse_address;
use serde::{Deserialize, Serialize};

pub(super) const DEFAULT_USER: &str = "default";
/// The applications' user.
pub(super) const APP_USER: &str = "app";
/// The cluster refuses a tenth member.
const HOSTS_MAX: usize = 9;
/// The units' sandbox hides these directories.
const HIDDEN_DIRECTORIES: [&str; 5] = ["/home/", "/root/", "/run/user/", "/tmp/", "/var/tmp/"];

/// The description of a deployment. It is stored as JSON, so a new field needs a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Choices {
    pub(super) hosts: Vec<Host>,
    /// How many of the first hosts run a cell. `None` means all.
    cells: Option<usize>,
    pub(super) archive: Option<String>,
    /// The period for `archive-keep`, or `all`. `None` means the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    archive_keep: Option<String>,
    /// The period for `archive-drill-every`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) drill_every: Option<String>,
    pub(super) server: String,
    pub(super) sentinel_master: String,
    pub(super) plain: bool,
    /// The user with which Redoubt logs in to the servers, or `None` if they have no password.
    pub(super) user: Option<String>,
    /// The running master that the first host's proxy uses instead of its own server.
    pub(super) adopt: Option<String>,
    /// Whether the first run had `--adopt`. Applications then keep their logins.
    began_with_adoption: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) other_region: Option<OtherRegion>,
    /// Whether the directory has a file with the lines that all servers share.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_server_lines: bool,
    /// Whether the directory and each folder have a file of former passwords.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_former_passwords: bool,
}

/// The other deployment of a pair, at the time of the last `--mirror-of`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OtherRegion {
    /// The absolute path of its directory.
    pub(super) dir: String,
    pub(super) endpoints: Vec<String>,
    pub(super) cells: Vec<Host>,
    pub(super) is_source: bool,
}

impl Choices {
    /// Applies `args` to the choices of the `last` run. A new mirror begins with the server and the logins of its `source`. The error is a
    /// sentence for the user.
    pub(super) fn merge(
        last: Option<&Choices>,
        source: Option<&Choices>,
        args: &Setup,
    ) -> Result<Choices, String> {
        let adopt = match args.adopt.as_deref() {
            None => last.and_then(|last| last.adopt.clone()),
            Some("none") => None,
            Some(address) => Some(parse_address(address).map_err(|why| format!("--adopt: {why}"))?),
        };
        let user = (!args.no_password).then(|| args.user.clone().unwrap_or(DEFAULT_USER.to_owned()));
        let inherited = source.map(|source| Choices {
            hosts: Vec::new(),
            cells: None,
            archive: None,
            ..source.clone()
        });
        let mut choices = last.cloned().or(inherited).unwrap_or_else(|| Choices {
            server: "redis-server".to_owned(),
            sentinel_master: "mymaster".to_owned(),
            user,
            began_with_adoption: adopt.is_some(),
            ..Choices::default()
        });
        choices.other_region.take_if(|_| args.mirror_of.is_some());
        if !args.hosts.is_empty() {
            let hosts = args.hosts.iter().map(|host| Host::parse(host));
            choices.hosts = hosts.collect::<Result<_, _>>()?;
        }
        choices.cells = args.cells.or(choices.cells);
        choices.archive = args
            .archive
            .clone()
            .or(choices.archive)
            .filter(|_| !args.no_archive);
        choices.archive_keep = args.archive_keep.clone().or(choices.archive_keep);
        let drill_every = args.drill_every.clone().or(choices.drill_every);
        choices.drill_every = drill_every.filter(|every| every != "never");
        choices.server = args.server.clone().unwrap_or(choices.server);
        choices.sentinel_master = args.sentinel_master.clone().unwrap_or(choices.sentinel_master);
        choices.plain = (choices.plain || args.plain) && !args.no_plain;
        choices.adopt = adopt;
        choices.check_hosts()?;
        choices.check_archive(args, last.is_none())?;
        choices.check_login(args, last.is_none())?;
        choices.check_password_change(args, last.is_none())?;
        check_word("--sentinel-master", &choices.sentinel_master)?;
        if !["redis-server", "valkey-server"].contains(&choices.server.as_str()) {
            check_path("--server", &choices.server, Some("redis-server, valkey-server"))?;
        }
        Ok(choices)
    }

    fn check_hosts(&self) -> Result<(), String> {
        let (hosts, count) = (&self.hosts, self.hosts.len());
        if let Some((_, twice)) = hosts
            .iter()
            .enumerate()
            .find(|(i, host)| hosts[..*i].contains(*host))
        {
            return Err(format!("the host {twice} is named twice: name each host once"));
        }
        if !(3..=HOSTS_MAX).contains(&count) || count.is_multiple_of(2) {
            return Err(format!(
                "name 3, 5, 7 or 9 hosts after the directory, not {count}: a majority of them must run, so an even number is no \
                 safer than one host fewer. To change the hosts, name all that you want to have"
            ));
        }
        match self.cells {
            Some(cells) if !(1..=count).contains(&cells) => Err(format!(
                "--cells {cells} does not fit {count} hosts: give --cells a number from 1 to {count}"
            )),
            _ => Ok(()),
        }
    }

    fn check_archive(&self, args: &Setup, is_first_run: bool) -> Result<(), String> {
        if self.archive.is_none() && is_first_run && !args.no_archive {
            return Err("say where the backup goes with --archive URL, or pass --no-archive".to_owned());
        }
        if args.archive_env.is_some() && !self.has_object_store() {
            return Err(
                "--archive-env needs an object store: add --archive s3://bucket/path, or leave it out"
                    .to_owned(),
            );
        }
        if self.archive.is_none() && (args.archive_keep.is_some() || args.drill_every.is_some()) {
            return Err(
                "--archive-keep and --drill-every need an archive: add --archive URL, or leave them out"
                    .to_owned(),
            );
        }
        for (flag, period) in [
            ("--archive-keep", self.archive_keep()),
            ("--drill-every", self.drill_every.as_deref()),
        ] {
            period
                .map(redoubt_config::duration)
                .transpose()
                .map_err(|why| format!("{flag}: {why}"))?;
        }
        let stores = "s3://bucket/path, gs://bucket/path, az://container/path";
        match (self.archive_directory(), &self.archive) {
            (Some(directory), _) => check_path("--archive", directory, Some(stores)),
            (None, Some(url)) if url.starts_with("memory:") => Err(format!(
                "--archive {url} keeps nothing: write {stores} or an absolute path"
            )),
            _ => Ok(()),
        }
    }

    fn check_login(&self, args: &Setup, is_first_run: bool) -> Result<(), String> {
        let names_login = args.password_file.is_some() || args.no_password;
        if self.adopt.is_some() && !self.began_with_adoption {
            return Err(
                "--adopt needs a new deployment with the old master's password: choose another directory"
                    .to_owned(),
            );
        }
        if self.adopt.is_some() && is_first_run && !names_login {
            return Err("--adopt needs the old master's password: add --password-file FILE, or --no-password if it has none".to_owned());
        }
        let Some(user) = &self.user else {
            return match args.password_file {
                Some(_) => Err("this deployment has no password, and a later run can't add one: leave out --password-file".to_owned()),
                None => Ok(()),
            };
        };
        if args.no_password {
            return Err(
                "this deployment has a password, and a later run can't remove it: leave out --no-password"
                    .to_owned(),
            );
        }
        if args.user.as_ref().is_some_and(|other| other != user) {
            return Err(format!(
                "this deployment logs in as {user}, and a later run can't change that: leave out --user"
            ));
        }
        if user == APP_USER && self.has_app_user() {
            return Err(format!(
                "--user {APP_USER} is the applications' user: choose another name"
            ));
        }
        check_word("--user", user)
    }

    fn check_password_change(&self, args: &Setup, is_first_run: bool) -> Result<(), String> {
        let flag = match (args.change_password, args.drop_old_password) {
            (true, _) => "--change-password",
            (_, true) => "--drop-old-password",
            _ => return Ok(()),
        };
        if is_first_run || self.user.is_none() {
            return Err(format!(
                "this deployment has no password to change: leave out {flag}"
            ));
        }
        match &self.adopt {
            Some(old) => Err(format!(
                "{flag} can't change the old master {old}: finish the move first, with `--adopt none` (docs/guides/sentinel.md)"
            )),
            None => Ok(()),
        }
    }

    /// Returns the hosts that run a cell.
    pub(super) fn cells(&self) -> &[Host] {
        let first = self.cells.and_then(|cells| self.hosts.get(..cells));
        first.unwrap_or(&self.hosts)
    }

    /// Returns the source's deployment, if this one gets its dataset as a mirror.
    pub(super) fn source(&self) -> Option<&OtherRegion> {
        self.other_region.as_ref().filter(|other| other.is_source)
    }

    /// Whether no cell may begin an empty dataset.
    pub(super) fn awaits_dataset(&self) -> bool {
        self.adopt.is_some() || self.source().is_some()
    }

    pub(super) fn standbys(&self) -> usize {
        self.cells().len().saturating_sub(1)
    }

    pub(super) fn has_app_user(&self) -> bool {
        self.user.is_some() && !self.began_with_adoption
    }

    /// Returns the user with which Redoubt logs in, unless that is `default`.
    pub(super) fn own_user(&self) -> Option<&str> {
        self.user.as_deref().filter(|user| *user != DEFAULT_USER)
    }

    pub(super) fn has_object_store(&self) -> bool {
        self.archive.is_some() && self.archive_directory().is_none()
    }

    /// Returns the period for which the archive keeps old writes, or `None` if it keeps all.
    pub(super) fn archive_keep(&self) -> Option<&str> {
        Some(self.archive_keep.as_deref().unwrap_or("30d")).filter(|period| *period != "all")
    }

    /// Returns the archive's path, if the archive is a directory.
    pub(super) fn archive_directory(&self) -> Option<&str> {
        let url = self.archive.as_deref()?;
        url.strip_prefix("file://")
            .or((!url.contains("://")).then_some(url))
    }
}

fn check_word(flag: &str, word: &str) -> Result<(), String> {
    match !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(()),
        false => Err(format!(
            "{flag} {word:?} is not a name: use ASCII letters, digits or punctuation, without spaces"
        )),
    }
}

/// Checks a path that a unit must reach. It goes into the unit's drop-in without quotes. `alternatives` are the flag's other values.
pub(super) fn check_path(flag: &str, path: &str, alternatives: Option<&str>) -> Result<(), String> {
    let alternatives = alternatives
        .map(|values| format!("{values} or "))
        .unwrap_or_default();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-_.+".contains(&byte);
    if !path.starts_with('/') || !path.bytes().all(is_plain) || path.split('/').any(|part| part == "..") {
        return Err(format!(
            "{flag} {path:?} can't be used on the hosts: write {alternatives}an absolute path of letters, digits and /-_.+"
        ));
    }
    match HIDDEN_DIRECTORIES
        .iter()
        .find(|hidden| format!("{path}/").starts_with(**hidden))
    {
        Some(hidden) => Err(format!(
            "{flag} {path} is in {hidden}, which the services can't see: choose a path elsewhere, such as in /opt or /mnt"
        )),
        None => Ok(()),
    }
}
