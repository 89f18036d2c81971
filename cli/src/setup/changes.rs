//! Compares a folder with the installed files. It decides whether the folder may replace them, and which units must stop for that. This
//! module is pure.

use super::choices::APP_USER;
use super::passwords::FormerPasswords;
use super::plan::{
    ARCHIVE_ENV, CA, CONFIG, ETC, FORMER_PASSWORDS, PASSWORD, SERVER_CONFIG, TOKEN, Texts, Unit, drop_in,
};

#[cfg(test)]
mod tests;

/// Returns where a file of the folder is installed.
pub(super) fn installed_path(name: &str) -> String {
    match name.strip_prefix("systemd/") {
        Some(drop_in) => format!("/etc/systemd/system/{drop_in}"),
        None => format!("{ETC}/{name}"),
    }
}

/// Returns whether `new` replaces any `installed` file. The error is a sentence for the user.
pub(super) fn check(installed: &Texts, new: &Texts, may_replace: bool) -> Result<bool, String> {
    let other_deployment = "Use the folder of the deployment that runs here. If that is lost, see docs/run/disasters.md. To give this host \
                            to another deployment WITHOUT ITS DATA, run `systemctl stop 'redoubt-*'`, and move away /etc/redoubt/tls, \
                            /etc/redoubt/secrets and the folders in /var/lib/redoubt, which hold the data";
    if let Some((old, new)) = installed.get(CA).zip(new.get(CA)) {
        let (old, new, path) = (old.trim(), new.trim(), installed_path(CA));
        let first_certificate = old.split_inclusive("-----END CERTIFICATE-----").next();
        if !new.contains(first_certificate.unwrap_or_default()) {
            return Err(format!(
                "{path} is another authority, which is never overwritten. {other_deployment}"
            ));
        }
        if old != new && old.starts_with(new) {
            return Err(format!(
                "{path} has revocations that the folder lacks: run `redoubt setup DIR` again, and copy the new folder"
            ));
        }
    }
    let (old_steps, new_steps) = (former_passwords(installed).steps(), former_passwords(new).steps());
    if new_steps < old_steps {
        return Err(
            "the folder is older than this host's last change of the password: run `redoubt setup DIR` again, and copy the new folder. If \
             DIR is an old copy, first put this host's /etc/redoubt/secrets/password and former-passwords into DIR/admin"
                .to_owned(),
        );
    }
    if let Some(old) = installed.get(PASSWORD)
        && new.get(PASSWORD) != Some(old)
        && !former_passwords(new).contains(old.trim_end_matches('\n'))
    {
        let path = installed_path(PASSWORD);
        return Err(format!(
            "{path} is another password, which only `redoubt setup DIR --change-password` replaces. {other_deployment}"
        ));
    }
    let differs = |name: &&String| {
        let old = installed
            .get(*name)
            .filter(|old| *name != CONFIG || !is_sample(old));
        old.is_some() && old != new.get(*name)
    };
    let differing = Vec::from_iter(new.keys().filter(differs).map(|name| installed_path(name)));
    match differing.is_empty() || may_replace {
        true => Ok(!differing.is_empty()),
        false => Err(format!(
            "the folder differs from {}: add --replace to install it",
            differing.join(", ")
        )),
    }
}

/// A damaged file counts as none, so that a folder can replace it.
fn former_passwords(files: &Texts) -> FormerPasswords {
    let text = files.get(FORMER_PASSWORDS).map_or("", String::as_str);
    FormerPasswords::parse(text).unwrap_or_default()
}

/// Whether a running server gets the change of this line by a command.
fn is_login(line: &str) -> bool {
    ["user ", "requirepass ", "masterauth "]
        .iter()
        .any(|name| line.starts_with(name))
}

/// Whether the server's users or lines change. The cells then differ until each host has its new folder.
pub(super) fn makes_cells_differ(installed: &Texts, new: &Texts) -> bool {
    let texts = installed.get(SERVER_CONFIG).zip(new.get(SERVER_CONFIG));
    texts.is_some_and(|(old, new)| is_outdated(old, new))
}

/// Whether a configuration is the package's sample, of any release. The sample sets only the paths of the certificates.
fn is_sample(config: &str) -> bool {
    effective_lines(config).all(|line| line.starts_with('[') || line.starts_with("cluster-"))
}

/// The applications' password changes by `ACL SETUSER`, and the journal's copy of that user then overrides this line of the server's file.
fn is_app_user(line: &str) -> bool {
    line.starts_with(&format!("user \"{APP_USER}\" "))
}

/// Whether a running host needs the `new` text of a file.
pub(super) fn is_outdated(old: &str, new: &str) -> bool {
    let matters = |line: &&str| !is_app_user(line);
    old.lines().filter(matters).ne(new.lines().filter(matters))
}

fn effective_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Returns the units whose settings change, and those that the host does not run. `wanted` has the units that it runs.
pub(super) fn units_to_stop(installed: &Texts, new: &Texts, wanted: &[Unit]) -> Vec<Unit> {
    let must_stop = |unit: Unit| !wanted.contains(&unit) || settings(unit, installed) != settings(unit, new);
    // The proxy hands over when it stops, so it must stop before its server.
    let with_server = |unit: &Unit| must_stop(*unit) || (*unit == Unit::Proxy && must_stop(Unit::Server));
    Vec::from_iter(Unit::ALL.into_iter().filter(with_server))
}

/// Returns the lines of `files` that `unit` reads only at its start. Every service reads new certificates by itself.
pub(super) fn settings(unit: Unit, files: &Texts) -> Vec<&str> {
    let lines = |name: &str| effective_lines(files.get(name).map_or("", String::as_str));
    let (table, unused_keys, other_file): (&str, &[&str], &str) = match unit {
        Unit::Journal => ("[node]", &["endpoints", "redis-server"], ""),
        Unit::Ui => ("[cli]", &["redis-server"], TOKEN),
        Unit::Replay => ("[replay]", &[], ARCHIVE_ENV),
        Unit::Proxy => ("[proxy]", &["redis-server"], ""),
        Unit::Server => ("", &[], SERVER_CONFIG),
    };
    let mut found = Vec::from_iter(lines(&drop_in(unit.name())));
    found.extend(lines(other_file).filter(|line| !is_login(line)));
    // A running replay would still admit replicas with the old password.
    found.extend(
        files
            .get(PASSWORD)
            .filter(|_| unit == Unit::Replay)
            .map(String::as_str),
    );
    // The shared keys come before the first table. The server does not read this file.
    let mut applies = unit != Unit::Server;
    for line in lines(CONFIG) {
        if line.starts_with('[') {
            applies = line == table;
        } else if applies && !unused_keys.iter().any(|key| line.starts_with(*key)) {
            found.push(line);
        }
    }
    // Releases write the lines in different orders. Only the order of lines with the same name matters.
    found.sort_by_key(|line| line.split([' ', '=']).next());
    found
}
