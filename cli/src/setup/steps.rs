//! Words the steps that are left to the administrator. This module is pure.

use super::choices::{Choices, OtherRegion};
use super::directory;
use super::folder::{BOOTSTRAP, CERTIFICATES};
use super::host::{Host, listed};
use super::plan::{self, CA, CONFIG, ETC, NODE_PORT, PAGE_PORT, PASSWORD, PEER_PORT, PLAIN, TLS, TOKEN};
use crate::args::Setup;
use crate::quote::shell_word;
use std::path::Path;

/// Returns the command that makes `new` a member, in place of `old` if that is given.
pub(super) fn member_command(admin_config: &str, old: Option<&str>, new: &Host) -> String {
    let change = old.map_or("add".to_owned(), |old| format!("replace {}", shell_word(old)));
    let (config, address) = (shell_word(admin_config), shell_word(new.at(NODE_PORT)));
    format!("redoubt --config {config} member {change} {address}")
}

/// Says what the directory holds and what comes next. `changed` has the hosts whose installed files this run has changed.
pub(super) fn after_writing(
    path: &Path,
    last: Option<&Choices>,
    choices: &Choices,
    changed: &[Host],
    further_steps: Vec<String>,
) -> String {
    let dir = path.to_string_lossy();
    let dir = dir.trim_end_matches('/');
    let mut text = format!(
        "{dir} has a folder for each host: {}. Cells run on {}.\n\
         Keep {dir} safe and off the hosts: it holds the passwords and the authority's key.\n",
        listed(&choices.hosts),
        listed(choices.cells())
    );
    let kept = choices.archive_keep().map_or("all writes".to_owned(), |period| {
        format!("the writes of the last {period}")
    });
    text += &match (choices.archive_directory(), &choices.archive) {
        (Some(archive), _) => format!(
            "The archive keeps {kept}. All hosts must share {archive}: mount one file system there, such as NFS, and give the user \
             redoubt the same id on all hosts.\n"
        ),
        (None, Some(_)) => format!("The archive keeps {kept}.\n"),
        (None, None) => "There is no archive, so the loss of all hosts loses the data.\n".to_owned(),
    };
    if choices.user.is_none() {
        text += "There is no password, so anyone who reaches a host can read and write. The verdict will warn of that.\n";
    }
    let steps = match last {
        None => first_steps(dir, choices),
        Some(last) if !last.hosts.iter().any(|host| choices.hosts.contains(host)) => {
            text += "No host stays, so these hosts form a new, EMPTY cluster. To fill it from the archive, see docs/run/disasters.md. To \
                     move a running cluster, run this command again with its hosts, and then replace one host at a time.\n";
            first_steps(dir, choices)
        }
        Some(last) => later_steps(dir, last, choices, changed),
    };
    let numbered = steps
        .iter()
        .chain(&further_steps)
        .zip(1..)
        .map(|(step, number): (&String, u32)| format!("\n{number}. {step}\n"));
    (text + &String::from_iter(numbered)).trim_end().to_owned()
}

fn step(sentence: &str, commands: impl IntoIterator<Item = String>) -> String {
    let commands = commands.into_iter().map(|command| format!("\n     {command}"));
    format!("{sentence}{}", String::from_iter(commands))
}

fn install_step<'a>(
    sentence: &str,
    dir: &str,
    hosts: impl IntoIterator<Item = &'a Host>,
    flag: &str,
) -> String {
    let command = |host: &Host| {
        format!("redoubt setup --install {host}{flag}    # on {host}, with a copy of {dir}/{host}")
    };
    step(sentence, hosts.into_iter().map(command))
}

fn preparation(choices: &Choices) -> String {
    format!(
        "install the package and {}, and let the hosts reach each other's ports {NODE_PORT} and {PEER_PORT}",
        choices.server
    )
}

fn first_steps(dir: &str, choices: &Choices) -> Vec<String> {
    let sentence =
        "Copy each folder to its host, and run this as root, in any order. The last host forms the cluster:";
    let last = match (&choices.adopt, choices.hosts.first()) {
        (Some(old), Some(first)) => step(
            &format!("Adopt the old master, on {first}:"),
            [adopt_command(choices, old)],
        ),
        _ => format!(
            "Give applications the files in {dir}/clients, and add {dir}/prometheus.yaml to your monitoring."
        ),
    };
    vec![
        format!("On each host, {}.", preparation(choices)),
        install_step(sentence, dir, &choices.hosts, ""),
        last,
    ]
}

fn later_steps(dir: &str, last: &Choices, choices: &Choices, changed: &[Host]) -> Vec<String> {
    let added = Vec::from_iter(choices.hosts.iter().filter(|host| !last.hosts.contains(host)));
    let mut removed = Vec::from_iter(last.hosts.iter().filter(|host| !choices.hosts.contains(host)));
    // `--install` pairs the old and the new hosts in this order too.
    removed.sort_by_key(|host| host.to_string());
    let config = format!("{dir}/admin/{CONFIG}");
    let mut steps = Vec::new();
    if !added.is_empty() {
        let sentence = format!(
            "On each new host, {}. Copy its folder there, and run as root:",
            preparation(choices)
        );
        steps.push(install_step(&sentence, dir, added.iter().copied(), ""));
    }
    if !added.is_empty() || !removed.is_empty() {
        let old = |index: usize| removed.get(index).map(|host| host.as_str());
        let joins = added
            .iter()
            .enumerate()
            .map(|(index, new)| member_command(&config, old(index), new));
        let leaves = removed.iter().skip(added.len());
        let leaves =
            leaves.map(|host| format!("redoubt --config {} member remove {host}", shell_word(&config)));
        steps.push(step(
            "Change the members, from this machine:",
            joins.chain(leaves),
        ));
    }
    steps.extend(
        removed
            .iter()
            .map(|host| removal_step(dir, host, choices.other_region.as_ref())),
    );
    let updated = Vec::from_iter(changed.iter().filter(|host| !added.contains(host)));
    if !updated.is_empty() {
        let sentence =
            "Copy each changed folder to its host, and run this as root, on one host after the other:";
        steps.push(install_step(sentence, dir, updated, " --replace"));
    }
    if last.cells() != choices.cells() {
        steps.push(format!(
            "Give applications the new {dir}/clients/addresses or {dir}/clients/front, and monitoring the new {dir}/prometheus.yaml."
        ));
    }
    if steps.is_empty() {
        let sentence = "No setting has changed. To install a host again, copy its folder there, and run this as root. Add --replace \
                        on a host that lacks an earlier change:";
        steps.push(install_step(sentence, dir, &choices.hosts, ""));
    }
    steps
}

/// Returns the steps that follow the installation of a mirror's hosts.
pub(super) fn pairing(path: &Path, mirror: &Choices, source_path: &Path, source: &Choices) -> Vec<String> {
    let source_dir = source_path.to_string_lossy();
    let sentence = format!(
        "Let both regions reach each other's port {NODE_PORT}. Copy each of the source's folders to its host again, and run this as root, \
         on one host after the other:"
    );
    vec![
        install_step(
            &sentence,
            source_dir.trim_end_matches('/'),
            &source.hosts,
            " --replace",
        ),
        step(
            "If this region replaces a destroyed one, run `redoubt mirror remove` at the source. Unless the journals are paired already, run \
             this on this machine:",
            [add_mirror_command(mirror, &path.join("admin"), source_path)],
        ),
    ]
}

/// Returns the step that repeats a change of the Sentinels in the other region.
pub(super) fn matching_sentinels(last: &Choices, choices: &Choices) -> Option<String> {
    let (other, name) = (
        shell_word(&choices.other_region.as_ref()?.dir),
        &choices.sentinel_master,
    );
    let plain = if choices.plain { "--plain" } else { "--no-plain" };
    ((&last.sentinel_master, last.plain) != (name, choices.plain)).then(|| step(
        "Sentinel clients can follow a switch only if both regions have this change. Unless the other region has it, run:",
        [format!("redoubt setup {other} --sentinel-master {} {plain}", shell_word(name))],
    ))
}

/// Returns the step that repeats a change of the password or of the servers' lines in the other region.
pub(super) fn matching_secrets(path: &Path, choices: &Choices, args: &Setup) -> Option<String> {
    let other = shell_word(&choices.other_region.as_ref()?.dir);
    let file = |name: &str| shell_word(&*path.join(name).to_string_lossy());
    let mut flags = String::new();
    if args.change_password {
        flags += &format!(" --change-password --password-file {}", file(directory::PASSWORD));
    }
    if args.drop_old_password {
        flags += " --drop-old-password";
    }
    if args.server_config.is_some() {
        let lines = choices.has_server_lines.then(|| file(directory::SERVER_LINES));
        flags += &format!(" --server-config {}", lines.as_deref().unwrap_or("none"));
    }
    let sentence = "Both regions need this change. Unless the other region has it, run this, and install that region's folders too:";
    (!flags.is_empty()).then(|| step(sentence, [format!("redoubt setup {other}{flags}")]))
}

/// Returns the step that finishes a change of the administrator's password.
pub(super) fn dropping_the_old_password(path: &Path) -> String {
    let sentence = format!(
        "Once every host has its folder, the new password in {} works, and so does the old one. When no client uses the old one, run:",
        path.join(directory::PASSWORD).display()
    );
    let dir = shell_word(&*path.to_string_lossy());
    step(&sentence, [format!("redoubt setup {dir} --drop-old-password")])
}

pub(super) fn pairing_again(path: &Path, other: &OtherRegion) -> String {
    let (own, remote) = (shell_word(&*path.to_string_lossy()), shell_word(&other.dir));
    let (mirror, source) = if other.is_source {
        (own, remote)
    } else {
        (remote, own)
    };
    step(
        "Give both regions each other's current hosts, and new certificates:",
        [format!("redoubt setup {mirror} --mirror-of {source}")],
    )
}

/// `admin` is the folder of the mirror's administrator, and `source` is the source's directory.
pub(super) fn add_mirror_command(mirror: &Choices, admin: &Path, source: &Path) -> String {
    format!(
        "redoubt --config {} mirror add --to {} --to-admin {}",
        shell_word(&*source.join("admin").join(CONFIG).to_string_lossy()),
        shell_word(plan::endpoints(mirror).join(",")),
        shell_word(&*admin.to_string_lossy())
    )
}

fn removal_step(dir: &str, host: &Host, other: Option<&OtherRegion>) -> String {
    let folders = CERTIFICATES.iter().map(|(folder, _)| *folder).chain([BOOTSTRAP]);
    let flags = folders.map(|folder| {
        format!(
            " --revoke {}",
            shell_word(format!("{dir}/{host}/{folder}/cert.pem"))
        )
    });
    let sentence = format!(
        "If {host} still runs, run `systemctl disable --now redoubt.target` there. If others may read its disk, revoke its certificates \
         before you delete {dir}/{host}:"
    );
    let revoke = format!(
        "redoubt certs {}{}",
        shell_word(format!("{dir}/admin")),
        String::from_iter(flags)
    );
    let revoke_remote = other.map(|other| {
        let (authority, cert) = (
            format!("{}/admin", other.dir),
            format!("{dir}/{host}/{}", plan::REMOTE[1]),
        );
        format!(
            "redoubt certs {} --revoke {}",
            shell_word(authority),
            shell_word(cert)
        )
    });
    step(
        &sentence,
        revoke_remote
            .into_iter()
            .chain([revoke, format!("redoubt setup {}", shell_word(dir))]),
    )
}

/// Returns the flag that names the user with which Redoubt logs in, unless that is `default`.
fn user_flag(choices: &Choices) -> String {
    let flag = choices
        .own_user()
        .map(|user| format!(" --user {}", shell_word(user)));
    flag.unwrap_or_default()
}

/// Returns the flag that names a host's password file, if the deployment has a password.
fn password_flag(choices: &Choices) -> String {
    String::from_iter(
        choices
            .user
            .iter()
            .map(|_| format!(" --password-file {ETC}/{PASSWORD}")),
    )
}

/// Returns the command with which root adopts the master `old`, on the first host.
pub(super) fn adopt_command(choices: &Choices, old: &str) -> String {
    format!(
        "redoubt adopt {}{}{}",
        shell_word(old),
        password_flag(choices),
        user_flag(choices)
    )
}

/// Says how root brings back an earlier cluster's data from the archive at `url`.
pub(super) fn restore_advice(choices: &Choices, url: &str) -> String {
    format!(
        "This deployment is EMPTY, and the archive holds an earlier cluster. To bring its data back, run this on a host with a cell, \
         before applications write:\n    redoubt restore --archive {} --latest --with-settings --into redis://127.0.0.1:{}{}\n",
        shell_word(url),
        PLAIN.clients,
        password_flag(choices)
    )
}

/// Says how root on `host` uses the running deployment.
pub(super) fn usage(choices: &Choices, host: &Host) -> String {
    let cells = choices.cells();
    let cell = cells
        .iter()
        .find(|cell| *cell == host)
        .or(cells.first())
        .unwrap_or(host);
    let program = if choices.server.ends_with("valkey-server") {
        "valkey-cli"
    } else {
        "redis-cli"
    };
    let login = choices
        .user
        .as_ref()
        .map(|_| format!("REDISCLI_AUTH=\"$(cat {ETC}/{PASSWORD})\" "));
    format!(
        "Try it:\n    {}{program} --tls --cacert {ETC}/{CA} -h {cell} -p {}{} ping\n\
         After `ssh -L {PAGE_PORT}:127.0.0.1:{PAGE_PORT} {host}`, the page is at http://127.0.0.1:{PAGE_PORT}/. It asks for the token in {ETC}/{TOKEN}.",
        login.unwrap_or_default(),
        TLS.clients,
        user_flag(choices),
    )
}
