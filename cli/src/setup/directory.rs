//! Writes a deployment's directory on the administrator's machine. It reads and checks everything before it writes, and connects to
//! nothing.
//!
//! Only the first run makes the authority and the passwords. A later run fails if one is missing, because the hosts would refuse a new one.
//! Only `--change-password` replaces the administrator's password.

use super::changes::is_outdated;
use super::choices::Choices;
use super::folder::{BOOTSTRAP, CERTIFICATES, MANIFEST, Manifest};
use super::host::Host;
use super::passwords::FormerPasswords;
use super::plan::{self, ARCHIVE_ENV, CA, CONFIG, FRONT, REMOTE, SERVER_CONFIG, Secrets, Texts};
use super::server_lines;
use crate::args::Setup;
use crate::certs::CertificateRole::{self, Front, Plain};
use crate::failure::Failure;
use crate::{archive, certs};
use redoubt_archive::Archive;
use redoubt_env::Env;
use redoubt_env::files::{if_found, read_password, remove_if_present};
use redoubt_resp::configuration::Lines;
use redoubt_security::{Authority, Role, Subject};
use serde::Serialize;
use std::path::Path;

const ADMIN: &str = "admin";
const CHOICES: &str = "admin/setup.json";
const AUTHORITY: &str = "admin/ca.pem";
pub(super) const PASSWORD: &str = "admin/password";
const FORMER_PASSWORDS: &str = "admin/former-passwords";
pub(super) const SERVER_LINES: &str = "admin/server-lines.conf";
const TOKEN: &str = "admin/metrics-token";
const VARIABLES: &str = "admin/archive.env";
const APP_PASSWORD: &str = "clients/password";

pub(super) const CERTIFICATE_DAYS: u32 = 825;
/// A host's copy of its folder may be left behind, so the `admin` certificate in it soon expires.
const BOOTSTRAP_DAYS: u32 = 7;

struct Directory<'a> {
    env: &'a Env,
    path: &'a Path,
}

/// A deployment whose choices are checked, and not written yet.
pub(super) struct Draft<'a> {
    dir: Directory<'a>,
    /// The absolute path of the directory.
    pub(super) absolute: String,
    pub(super) last: Option<Choices>,
    pub(super) choices: Choices,
    pub(super) secrets: Secrets,
}

impl<'a> Draft<'a> {
    /// Reads the directory, and applies `args`. A new mirror gets the passwords of its `source`. A mirror without server lines gets
    /// the source's.
    pub(super) fn read(
        env: &'a Env,
        path: &'a Path,
        args: &Setup,
        source: Option<&Draft<'_>>,
    ) -> Result<Draft<'a>, Failure> {
        let dir = Directory { env, path };
        let last = dir.last_choices(args)?;
        let mut choices =
            Choices::merge(last.as_ref(), source.map(|it| &it.choices), args).map_err(Failure::failed)?;
        let mut secrets = dir.secrets(&choices, args, last.is_none())?;
        if last.is_some() {
            certs::read(env, &path.join(AUTHORITY))?;
        } else if let Some(source) = source {
            secrets.app_password.clone_from(&source.secrets.app_password);
            secrets
                .former_passwords
                .clone_from(&source.secrets.former_passwords);
            if args.password_file.is_none() {
                secrets.password.clone_from(&source.secrets.password);
            }
        }
        secrets.server_lines = match (&args.server_config, &last, source) {
            (Some(file), ..) if file.as_os_str() == server_lines::NONE => Lines::default(),
            (Some(file), ..) => server_lines::read(env, file)?,
            (None, Some(last), _) if last.has_server_lines => dir.parse(SERVER_LINES, Lines::parse)?,
            (None, _, Some(source)) => source.secrets.server_lines.clone(),
            (None, _, None) => Lines::default(),
        };
        choices.has_server_lines = !secrets.server_lines.is_empty();
        choices.has_former_passwords = secrets.former_passwords.steps() > 0;
        let absolute = std::path::absolute(path).map_err(Failure::at("find", path))?;
        let not_text = || {
            Failure::failed(format!(
                "{} is not UTF-8: choose another directory",
                absolute.display()
            ))
        };
        let absolute = absolute
            .to_str()
            .ok_or_else(not_text)?
            .trim_end_matches('/')
            .to_owned();
        Ok(Draft {
            dir,
            absolute,
            last,
            choices,
            secrets,
        })
    }

    pub(super) fn path(&self) -> &Path {
        self.dir.path
    }

    /// Says which lines `--server-config` has given the servers.
    pub(super) fn describe_server_lines(&self, args: &Setup) -> String {
        let describe = |file: &Path| server_lines::describe(file, &self.secrets.server_lines);
        args.server_config.as_deref().map(describe).unwrap_or_default()
    }

    /// Returns the authority and its certificate. The first run makes them, and stores the passwords.
    pub(super) fn authority(&self) -> Result<(Authority, String), Failure> {
        let Directory { env, path } = self.dir;
        if self.last.is_none() {
            self.dir.store(&secret_files(&self.choices, &self.secrets))?;
        }
        Ok((
            certs::authority(env, &path.join(ADMIN))?.0,
            certs::read(env, &path.join(AUTHORITY))?,
        ))
    }
}

/// Writes the directory, and returns the hosts whose installed files have changed.
pub(super) fn write(draft: &Draft<'_>, should_renew: bool) -> Result<Vec<Host>, Failure> {
    let Draft {
        dir,
        absolute,
        last,
        choices,
        secrets,
    } = draft;
    let (env, admin, (authority, ca)) = (dir.env, format!("{absolute}/{ADMIN}"), draft.authority()?);

    if choices.has_former_passwords {
        // In the other order, an interruption would lose the old password's hash, which the hosts need.
        for (name, text) in [
            (FORMER_PASSWORDS, secrets.former_passwords.to_string()),
            (PASSWORD, format!("{}\n", secrets.password)),
        ] {
            dir.store(&Texts::from([(name.to_owned(), text)]))?;
        }
    }

    let mut files = plan::other_files(choices, &admin);
    if choices.has_server_lines {
        files.insert(SERVER_LINES.to_owned(), secrets.server_lines.to_string());
    }
    // Some clients' libraries can't read the revocation lists that follow the certificate.
    let without_lists =
        [&ca, &secrets.remote[0]].map(|ca| ca.split("-----BEGIN X509 CRL").next().unwrap_or_default());
    files.insert("clients/ca.pem".to_owned(), without_lists.concat());
    if choices.other_region.is_some() {
        files.extend(
            REMOTE
                .map(|name| format!("{ADMIN}/{name}"))
                .into_iter()
                .zip(secrets.remote.clone()),
        );
    }
    if choices.has_object_store() {
        files.insert(
            VARIABLES.to_owned(),
            plan::environment_file(&secrets.archive_variables),
        );
    }
    if should_renew || !dir.has_certificate(ADMIN) {
        files.extend(sign(env, &authority, ADMIN, Plain(Role::Admin), None)?);
    }
    files.insert(format!("{FRONT}/ca.pem"), ca.clone());
    if should_renew || !dir.has_certificate(FRONT) {
        files.extend(sign(env, &authority, FRONT, Front, None)?);
    }
    let mut changed = Vec::new();
    for host in &choices.hosts {
        let mut own = plan::host_files(choices, secrets, host);
        own.insert(CA.to_owned(), ca.clone());
        // A host that returns to the list may have revoked certificates.
        let may_keep = !should_renew && last.as_ref().is_some_and(|last| last.hosts.contains(host));
        for (folder, role) in CERTIFICATES {
            if !(may_keep && dir.has_certificate(&format!("{host}/{folder}"))) {
                own.extend(sign(env, &authority, folder, Plain(role), Some(host))?);
            }
        }
        if own.iter().any(|(name, text)| {
            dir.read(&format!("{host}/{name}"))
                .is_none_or(|old| is_outdated(&old, text))
        }) {
            changed.push(host.clone());
        }
        let manifest = Manifest {
            host: host.clone(),
            admin_config: format!("{admin}/{CONFIG}"),
            choices: choices.clone(),
        };
        own.insert(MANIFEST.to_owned(), to_json(&manifest)?);
        own.extend(sign(env, &authority, BOOTSTRAP, Plain(Role::Admin), Some(host))?);
        files.extend(
            own.into_iter()
                .map(|(name, text)| (format!("{host}/{name}"), text)),
        );
    }
    dir.store(&files)?;
    dir.remove_unused_secrets(choices, &files)?;
    // The choices come last. If the run is interrupted, the same command then finds the same changes of the hosts.
    dir.store(&Texts::from([(CHOICES.to_owned(), to_json(choices)?)]))?;
    if !choices.has_server_lines {
        let path = dir.path.join(SERVER_LINES);
        remove_if_present(env.files().as_ref(), &path).map_err(Failure::at("remove", &path))?;
    }
    Ok(changed)
}

impl Directory<'_> {
    /// Returns the choices of the last run, or `None` if the directory is missing or empty.
    fn last_choices(&self, args: &Setup) -> Result<Option<Choices>, Failure> {
        let (shown, record) = (self.path.display(), self.path.join(CHOICES));
        let names = if_found(self.env.files().list(self.path)).map_err(Failure::at("list", self.path))?;
        if names.is_none_or(|names| names.is_empty()) {
            return match args.hosts.is_empty() {
                true => Err(Failure::failed(format!(
                    "{shown} holds no deployment: check the path, or begin one with `redoubt setup {shown} HOST HOST HOST --archive URL`"
                ))),
                false => Ok(None),
            };
        }
        if !record.try_exists().unwrap_or(true) {
            return Err(Failure::failed(format!(
                "{shown} holds other files, and no {CHOICES}: choose a new or empty directory"
            )));
        }
        let damaged = |e: serde_json::Error| {
            Failure::failed(format!(
                "{} is damaged ({e}): restore it from a copy",
                record.display()
            ))
        };
        serde_json::from_str(&certs::read(self.env, &record)?)
            .map(Some)
            .map_err(damaged)
    }

    fn secrets(&self, choices: &Choices, args: &Setup, is_first_run: bool) -> Result<Secrets, Failure> {
        let read =
            |path: &Path| read_password(self.env.files().as_ref(), path).map_err(Failure::at("read", path));
        let make = || String::from_iter(self.env.random_bytes::<24>().map(|byte| format!("{byte:02x}")));
        let keep_or_make = |name: &str, is_needed: bool| match is_first_run {
            _ if !is_needed => Ok(String::new()),
            true => Ok(make()),
            false => read(&self.path.join(name))
                .map_err(|e| e.with_message(format!("{e}: restore it from a copy"))),
        };
        let mut password = keep_or_make(PASSWORD, choices.user.is_some())?;
        let given = args.password_file.as_deref().map(read).transpose()?;
        let mut former = FormerPasswords::default();
        if !is_first_run && (choices.has_former_passwords || self.path.join(FORMER_PASSWORDS).exists()) {
            former = self.parse(FORMER_PASSWORDS, FormerPasswords::parse)?;
        }
        let (shown, is_interrupted) = (self.path.display(), former.is_interrupted(&password));
        if args.change_password && (former.accepted().is_none() || is_interrupted) {
            if given.as_ref() == Some(&password) {
                return Err(Failure::failed(
                    "--password-file has the current password: write the new one into that file, or leave it out to get a random one",
                ));
            }
            former.begin_change(&password);
            password = given.unwrap_or_else(make);
        } else if is_interrupted {
            return Err(Failure::failed(format!(
                "a change of the password was interrupted: repeat `redoubt setup {shown} --change-password`"
            )));
        } else if let Some((given, file)) = given.zip(args.password_file.as_ref()) {
            if !is_first_run && given != password {
                let remedy = match former.accepted() {
                    Some(_) => "finish the last change with --drop-old-password, before you begin another",
                    None => "add --change-password to replace that, or leave out --password-file",
                };
                let file = file.display();
                return Err(Failure::failed(format!(
                    "{file} has another password than {shown}/{PASSWORD}: {remedy}"
                )));
            }
            password = given;
        }
        if args.drop_old_password {
            if former.steps() == 0 {
                return Err(Failure::failed(format!(
                    "this deployment has only one password: begin with `redoubt setup {shown} --change-password`"
                )));
            }
            former.finish_change();
        }
        let [ca, cert, key] = REMOTE.map(|name| match choices.other_region {
            Some(_) => certs::read(self.env, &self.path.join(ADMIN).join(name)),
            None => Ok(String::new()),
        });
        Ok(Secrets {
            remote: [ca?, cert?, key?],
            password,
            former_passwords: former,
            server_lines: Lines::default(),
            app_password: keep_or_make(APP_PASSWORD, choices.has_app_user())?,
            metrics_token: keep_or_make(TOKEN, true)?,
            archive_variables: self.archive_variables(choices, args)?,
        })
    }

    /// Returns the store's variables, and checks them with its URL.
    fn archive_variables(&self, choices: &Choices, args: &Setup) -> Result<Vec<(String, String)>, Failure> {
        let Some(url) = choices.archive.as_ref().filter(|_| choices.has_object_store()) else {
            return Ok(Vec::new());
        };
        let kept = Some(self.path.join(VARIABLES)).filter(|file| file.exists());
        let variables = match args.archive_env.as_ref().or(kept.as_ref()) {
            Some(file) => archive::read_variables(self.env, file)?,
            None => Vec::new(),
        };
        // A variable may name a file that only the hosts have.
        let mut without_files = variables.clone();
        without_files.retain(|(_, value)| !value.starts_with('/'));
        Archive::at_with(url, &without_files)?;
        if let Some((file, prefix)) = args.archive_env.as_ref().zip(Archive::variable_prefix(url))
            && !variables.iter().any(|(name, _)| name.starts_with(prefix))
        {
            return Err(Failure::failed(format!(
                "{} has no variable for this store: write lines such as {prefix}NAME=value (docs/guides/archive.md)",
                file.display()
            )));
        }
        Ok(variables)
    }

    /// Reads a file that an earlier run has stored.
    fn parse<T>(&self, name: &str, parse: fn(&str) -> Result<T, String>) -> Result<T, Failure> {
        let (path, remedy) = (self.path.join(name), "restore it from a copy");
        let text = certs::read(self.env, &path).map_err(|e| e.with_message(format!("{e}: {remedy}")))?;
        parse(&text).map_err(|why| Failure::failed(format!("{}: {why}: {remedy}", path.display())))
    }

    fn read(&self, name: &str) -> Option<String> {
        certs::read(self.env, &self.path.join(name)).ok()
    }

    fn has_certificate(&self, folder: &str) -> bool {
        ["cert.pem", "key.pem"]
            .iter()
            .all(|name| self.path.join(folder).join(name).exists())
    }

    /// Writes the files. Only the owner can read them and enter their folders.
    fn store(&self, texts: &Texts) -> Result<(), Failure> {
        let files = self.env.files();
        for (name, text) in texts {
            let path = self.path.join(name);
            let parent = path.parent().unwrap_or(self.path);
            if !parent.is_dir() {
                files.create_dir(parent).map_err(Failure::at("make", parent))?;
            }
            for folder in parent.ancestors().take(name.split('/').count()) {
                files
                    .make_private(folder)
                    .map_err(Failure::at("protect", folder))?;
            }
            certs::write(&path, text)?;
        }
        Ok(())
    }

    /// Removes the files with secrets that a host needed only for earlier choices.
    fn remove_unused_secrets(&self, choices: &Choices, written: &Texts) -> Result<(), Failure> {
        let hosts = choices.hosts.iter();
        let names = hosts
            .flat_map(|host| [ARCHIVE_ENV, SERVER_CONFIG, REMOTE[2]].map(|name| format!("{host}/{name}")));
        for name in names.filter(|name| !written.contains_key(name)) {
            let path = self.path.join(name);
            remove_if_present(self.env.files().as_ref(), &path).map_err(Failure::at("remove", &path))?;
        }
        Ok(())
    }
}

fn secret_files(choices: &Choices, secrets: &Secrets) -> Texts {
    let all = [
        (TOKEN, &secrets.metrics_token, true),
        (PASSWORD, &secrets.password, choices.user.is_some()),
        (APP_PASSWORD, &secrets.app_password, choices.has_app_user()),
    ];
    let needed = all.into_iter().filter(|(_, _, is_needed)| *is_needed);
    needed
        .map(|(name, secret, _)| (name.to_owned(), format!("{secret}\n")))
        .collect()
}

/// Returns a new certificate and its key, as files in `folder`. Only the certificates of the administrator and of the fronts have no host.
fn sign(
    env: &Env,
    authority: &Authority,
    folder: &str,
    role: CertificateRole,
    host: Option<&Host>,
) -> Result<Texts, Failure> {
    let subject = Subject {
        name: match host {
            Some(host) => format!("{}-{host}", role.name()),
            None => role.name().to_owned(),
        },
        role: role.role(),
        hosts: Vec::from_iter(host.map(Host::to_string)),
        days: if folder == BOOTSTRAP {
            BOOTSTRAP_DAYS
        } else {
            CERTIFICATE_DAYS
        },
    };
    let signed = role.sign(env, authority, &subject, &[])?;
    Ok(Texts::from([
        (format!("{folder}/cert.pem"), signed.cert),
        (format!("{folder}/key.pem"), signed.key),
    ]))
}

fn to_json(value: &impl Serialize) -> Result<String, Failure> {
    let text = serde_json::to_string_pretty(value);
    text.map(|text| text + "\n")
        .map_err(|e| Failure::failed(format!("can't store the choices: {e}")))
}
