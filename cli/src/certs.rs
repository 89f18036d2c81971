//! `redoubt certs`: writes the certificates with which a cluster's programs authenticate each other.

use crate::args::Certs;
use crate::failure::Failure;
use crate::{output, small_files};
use CertificateRole::{Front, Mirror, Plain};
use redoubt_env::Env;
use redoubt_env::files::{RealFiles, write_private};
use redoubt_security::{Authority, AuthorityError, Caller, ClusterTls, Pem, Role, Subject};
use redoubt_types::JournalName;
use std::io;
use std::path::Path;
use time::OffsetDateTime;

/// The CA's certificate. Every host gets a copy.
const CA: &str = "ca.pem";
/// The CA's private key.
const CA_KEY: &str = "ca-key.pem";
/// The certificate in each subject's directory.
const CERT: &str = "cert.pem";
const KEY: &str = "key.pem";

/// The role that a certificate names. Mirrors and fronts are readers with further rights, and have no [`Role`] of their own.
#[derive(Clone, Copy)]
pub(crate) enum CertificateRole {
    Plain(Role),
    Mirror,
    Front,
}

impl CertificateRole {
    pub(crate) fn role(self) -> Role {
        match self {
            Plain(role) => role,
            Mirror | Front => Role::Reader,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Plain(role) => role.name(),
            Mirror => "mirror",
            Front => "front",
        }
    }

    /// Returns a new certificate with this role, and its key. It is valid for all journals if `journals` is empty.
    pub(crate) fn sign(
        self,
        env: &Env,
        authority: &Authority,
        subject: &Subject,
        journals: &[&str],
    ) -> Result<Pem, Failure> {
        let signed = match self {
            Plain(_) => authority.sign_limited(subject, journals, now(env)),
            Mirror => authority.sign_mirror(subject, journals, now(env)),
            Front => authority.sign_front(subject, journals, now(env)),
        };
        signed.map_err(|e| Failure::failed(format!("can't issue a certificate for {}: {e}", subject.name)))
    }
}

/// Issues and revokes the requested certificates, and prints their paths.
///
/// # Errors
/// When the existing CA can't be used, or a file can't be written.
pub(crate) fn issue_and_revoke(env: &Env, args: &Certs) -> Result<(), Failure> {
    if !args.revoke.is_empty() {
        // Check that the CA exists, so that a mistyped directory name does not create a new CA.
        read(env, &args.dir.join(CA))?;
    }
    let (authority, is_new) = authority(env, &args.dir)?;
    if !args.revoke.is_empty() {
        revoke(env, args, &authority)?;
    }
    let journals: Vec<_> = args.journals.iter().map(JournalName::as_str).collect();
    let mut subjects = Vec::from_iter(requested(args).map(|(kind, name)| (kind, name, &journals[..])));
    if is_new && args.admin.is_empty() {
        subjects.push((Plain(Role::Admin), "admin", &[]));
    }
    if subjects.is_empty() && args.revoke.is_empty() {
        return Err(Failure::failed(
            "the certificate authority exists already, and no certificate was requested: add --node, --cell, --reader, --mirror, --front or --admin",
        ));
    }
    for (kind, name, journals) in subjects {
        let mut subject = subject(kind.role(), name, args.days);
        let mut role = kind.name().to_owned();
        if let Some(first) = journals.first() {
            // Add the journal to the name, which is also the directory's name. Cells of different journals may share a host, and must not
            // overwrite each other's files.
            subject.name = format!("{}@{first}", subject.name);
            role = format!("{role} of {}", journals.join(", "));
        }
        sign(env, &args.dir, &authority, &subject, journals, kind)?;
        let subject_dir = args.dir.join(&subject.name);
        output::line(&format!("{}  {role}", subject_dir.display()));
    }
    Ok(())
}

/// Appends a revocation list to the CA file for each certificate of `--revoke`. Revokes none of them if one can't be revoked.
fn revoke(env: &Env, args: &Certs, authority: &Authority) -> Result<(), Failure> {
    let path = args.dir.join(CA);
    let mut ca = read(env, &path)?;
    for file in &args.revoke {
        let list = authority.revoke(read(env, file)?.as_bytes(), now(env));
        let list = list.map_err(|e| Failure::failed(format!("{} can't be revoked: {e}", file.display())))?;
        ca = format!("{}\n{list}", ca.trim_end());
    }
    write(&path, &ca)?;
    for file in &args.revoke {
        output::line(&format!(
            "{}  will count as revoked once you have copied the new {} to every host",
            file.display(),
            path.display()
        ));
    }
    copy_ca(env, &args.dir, &ca)
}

/// Updates the CA file in each host's directory. Otherwise a host that is set up again would lose the revocations.
fn copy_ca(env: &Env, dir: &Path, ca: &str) -> Result<(), Failure> {
    let names = env.files().list(dir);
    for name in names.map_err(Failure::at("list", dir))? {
        let subject_dir = dir.join(name);
        if read(env, &subject_dir.join(CERT)).is_ok() {
            write(&subject_dir.join(CA), ca)?;
        }
    }
    Ok(())
}

fn requested(args: &Certs) -> impl Iterator<Item = (CertificateRole, &str)> {
    let all = [
        (Plain(Role::Node), &args.node),
        (Plain(Role::Writer), &args.cell),
        (Plain(Role::Reader), &args.reader),
        (Mirror, &args.mirror),
        (Front, &args.front),
        (Plain(Role::Admin), &args.admin),
    ];
    all.into_iter()
        .flat_map(|(role, names)| names.iter().map(move |name| (role, name.as_str())))
}

/// Builds a subject. For a node or a cell, `name` lists all its host names, separated by commas. Readers and admins have no host.
fn subject(role: Role, name: &str, days: u32) -> Subject {
    let hosts: Vec<_> = name.split(',').map(|host| host.trim().to_owned()).collect();
    let kind = match role {
        Role::Node => "node-",
        Role::Writer => "cell-",
        Role::Reader | Role::Admin => "",
    };
    Subject {
        name: format!("{kind}{}", hosts[0]),
        role,
        hosts: if kind.is_empty() { Vec::new() } else { hosts },
        days,
    }
}

/// Opens or creates the CA in `dir`. Also returns whether it is new.
pub(crate) fn authority(env: &Env, dir: &Path) -> Result<(Authority, bool), Failure> {
    let read = |name| small_files::read_text(env.files().as_ref(), &dir.join(name));
    let unusable = |error: AuthorityError| {
        Failure::failed(format!(
            "the certificate authority in {} can't be used: {error}",
            dir.display()
        ))
    };
    let (ca_pem, is_new) = match (read(CA), read(CA_KEY)) {
        (Ok(cert), Ok(key)) => (Pem { cert, key }, false),
        (Err(a), Err(b)) if [a.kind(), b.kind()] == [io::ErrorKind::NotFound; 2] => {
            // Each CA has a unique name, so a peer can report that a certificate comes from another CA.
            let name = format!("Redoubt cluster {:08x}", env.random_nonzero() as u32);
            let new = Authority::create(&name, now(env)).map_err(unusable)?;
            env.files().create_dir(dir).map_err(Failure::at("make", dir))?;
            write(&dir.join(CA_KEY), &new.key)?;
            write(&dir.join(CA), &new.cert)?;
            (new, true)
        }
        // Never replace the CA while one of its two files exists. A new CA would invalidate all certificates that the old CA has signed.
        (Err(error), _) => return Err(Failure::at("read", &dir.join(CA))(error)),
        (_, Err(error)) => return Err(Failure::at("read", &dir.join(CA_KEY))(error)),
    };
    Ok((Authority::open(&ca_pem).map_err(unusable)?, is_new))
}

fn sign(
    env: &Env,
    dir: &Path,
    authority: &Authority,
    subject: &Subject,
    journals: &[&str],
    role: CertificateRole,
) -> Result<(), Failure> {
    check_directory(env, dir, subject)?;
    let signed = role.sign(env, authority, subject, journals)?;
    let subject_dir = dir.join(&subject.name);
    env.files()
        .create_dir(&subject_dir)
        .map_err(Failure::at("make", &subject_dir))?;
    write(&subject_dir.join(CA), &read(env, &dir.join(CA))?)?;
    write(&subject_dir.join(KEY), &signed.key)?;
    write(&subject_dir.join(CERT), &signed.cert)
}

/// Checks that the subject's certificate may be written to the directory that has the subject's name. If that directory already holds a
/// certificate, both certificates must have the same role, as in a renewal.
fn check_directory(env: &Env, dir: &Path, subject: &Subject) -> Result<(), Failure> {
    let Subject { name, role, .. } = subject;
    if Path::new(name).file_name() != Some(name.as_ref()) {
        return Err(Failure::failed(format!(
            "{name:?} can't name a certificate, because it is not a valid name for a subdirectory of {}",
            dir.display()
        )));
    }
    let path = dir.join(name).join(CERT);
    let existing = small_files::read(env.files().as_ref(), &path).and_then(|pem| Caller::of_pem(&pem));
    match existing {
        Ok(existing) if existing.all_roles().any(|other| other != *role) => Err(Failure::failed(format!(
            "can't overwrite {}, because {existing}: choose another name for the new {role} certificate",
            path.display()
        ))),
        _ => Ok(()),
    }
}

pub(crate) fn read(env: &Env, path: &Path) -> Result<String, Failure> {
    small_files::read_text(env.files().as_ref(), path).map_err(Failure::at("read", path))
}

pub(crate) fn write(path: &Path, text: &str) -> Result<(), Failure> {
    write_private(&RealFiles, path, text.as_bytes()).map_err(Failure::at("write", path))
}

fn now(env: &Env) -> OffsetDateTime {
    let seconds = env.wall().ms() / 1000;
    OffsetDateTime::from_unix_timestamp(seconds as i64).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// Returns the files in the directory of one certificate.
pub(crate) fn files_in(dir: &Path) -> ClusterTls {
    ClusterTls {
        cluster_ca: Some(dir.join(CA)),
        cluster_cert: Some(dir.join(CERT)),
        cluster_key: Some(dir.join(KEY)),
    }
}

/// Issues a certificate for the loopback address in `dir`. `dev up` issues new ones at each start.
pub(crate) fn for_loopback(
    env: &Env,
    dir: &Path,
    role: CertificateRole,
    name: &str,
) -> Result<ClusterTls, Failure> {
    let subject = Subject {
        name: name.to_owned(),
        role: role.role(),
        hosts: vec!["127.0.0.1".to_owned(), "localhost".to_owned()],
        days: 3650,
    };
    sign(env, dir, &authority(env, dir)?.0, &subject, &[], role)?;
    Ok(files_in(&dir.join(name)))
}
