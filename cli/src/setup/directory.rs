//! Writes a deployment's directory on the administrator's machine. It reads and checks everything before it writes, and connects to
//! nothing.
//!
//! Only the first run makes the authority and the passwords. A later run fails if one is missing, because the hosts would refuse a new one.

use super::changes::is_outdated;
use super::choices::Choices;
use super::folder::{BOOTSTRAP, CERTIFICATES, MANIFEST, Manifest};
use super::host::Host;
use super::plan::{self, ARCHIVE_ENV, CA, CONFIG, REMOTE, SERVER_CONFIG, Secrets, Texts};
use crate::args::Setup;
use crate::failure::Failure;
use crate::{archive, certs};
use redoubt_archive::Archive;
use redoubt_env::Env;
use redoubt_env::files::{if_found, read_password, remove_if_present};
use redoubt_security::{Authority, Role, Subject};
use serde::Serialize;
use std::path::Path;

const ADMIN: &str = "admin";
const CHOICES: &str = "admin/setup.json";
const AUTHORITY: &str = "admin/ca.pem";
const PASSWORD: &str = "admin/password";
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
    /// Reads the directory, and applies `args`. A new mirror gets the passwords of its `source`.
    pub(super) fn read(
        env: &'a Env,
        path: &'a Path,
        args: &Setup,
        source: Option<&Draft<'_>>,
    ) -> Result<Draft<'a>, Failure> {
        let dir = Directory { env, path };
        let last = dir.last_choices(args)?;
        let choices =
            Choices::merge(last.as_ref(), source.map(|it| &it.choices), args).map_err(Failure::failed)?;
        let mut secrets = dir.secrets(&choices, args, last.is_none())?;
        if last.is_some() {
            certs::read(env, &path.join(AUTHORITY))?;
        } else if let Some(source) = source {
            secrets.app_password.clone_from(&source.secrets.app_password);
            if args.password_file.is_none() {
                secrets.password.clone_from(&source.secrets.password);
            }
        }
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

    let mut files = plan::other_files(choices, &admin);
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
        files.extend(sign(env, &authority, ADMIN, Role::Admin, None)?);
    }
    let mut changed = Vec::new();
    for host in &choices.hosts {
        let mut own = plan::host_files(choices, secrets, host);
        own.insert(CA.to_owned(), ca.clone());
        // A host that returns to the list may have revoked certificates.
        let may_keep = !should_renew && last.as_ref().is_some_and(|last| last.hosts.contains(host));
        for (folder, role) in CERTIFICATES {
            if !(may_keep && dir.has_certificate(&format!("{host}/{folder}"))) {
                own.extend(sign(env, &authority, folder, role, Some(host))?);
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
        own.extend(sign(env, &authority, BOOTSTRAP, Role::Admin, Some(host))?);
        files.extend(
            own.into_iter()
                .map(|(name, text)| (format!("{host}/{name}"), text)),
        );
    }
    dir.store(&files)?;
    dir.remove_unused_secrets(choices, &files)?;
    // The choices come last. If the run is interrupted, the same command then finds the same changes of the hosts.
    dir.store(&Texts::from([(CHOICES.to_owned(), to_json(choices)?)]))?;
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
        let keep_or_make = |name: &str, is_needed: bool| match is_first_run {
            _ if !is_needed => Ok(String::new()),
            true => Ok(String::from_iter(
                self.env.random_bytes::<24>().map(|byte| format!("{byte:02x}")),
            )),
            false => read(&self.path.join(name))
                .map_err(|e| e.with_message(format!("{e}: restore it from a copy"))),
        };
        let mut password = keep_or_make(PASSWORD, choices.user.is_some())?;
        if let Some(file) = &args.password_file {
            let given = read(file)?;
            if !is_first_run && given != password {
                return Err(Failure::failed(format!(
                    "{} has another password than {}, and a later run never changes it: leave out --password-file",
                    file.display(),
                    self.path.join(PASSWORD).display()
                )));
            }
            password = given;
        }
        let [ca, cert, key] = REMOTE.map(|name| match choices.other_region {
            Some(_) => certs::read(self.env, &self.path.join(ADMIN).join(name)),
            None => Ok(String::new()),
        });
        Ok(Secrets {
            remote: [ca?, cert?, key?],
            password,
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
        archive::at_with(url, &without_files)?;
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

/// Returns a new certificate and its key, as files in `folder`. Only the administrator's own certificate has no host.
fn sign(
    env: &Env,
    authority: &Authority,
    folder: &str,
    role: Role,
    host: Option<&Host>,
) -> Result<Texts, Failure> {
    let subject = Subject {
        name: host.map_or(role.to_string(), |host| format!("{role}-{host}")),
        role,
        hosts: Vec::from_iter(host.map(Host::to_string)),
        days: if folder == BOOTSTRAP {
            BOOTSTRAP_DAYS
        } else {
            CERTIFICATE_DAYS
        },
    };
    let signed = authority.sign(&subject, certs::now(env));
    let signed = signed
        .map_err(|e| Failure::failed(format!("can't issue a certificate for {}: {e}", subject.name)))?;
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
