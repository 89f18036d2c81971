//! `redoubt setup --mirror-of`: gives two deployments each other's nodes, and a certificate from each other's authority.
//!
//! No other run reads the second directory. So an administrator can repair one region while the other's directory is out of reach.

use super::choices::OtherRegion;
use super::directory::{self, CERTIFICATE_DAYS, Draft};
use super::{plan, steps};
use crate::args::Setup;
use crate::certs::CertificateRole;
use crate::failure::Failure;
use redoubt_env::Env;
use redoubt_security::{Role, Subject};
use std::path::Path;

/// Writes both directories, and returns the remaining steps.
pub(super) fn write(env: &Env, path: &Path, source_path: &Path, args: &Setup) -> Result<String, Failure> {
    let source_args = Setup {
        mirror_of: args.mirror_of.clone(),
        ..Setup::default()
    };
    let mut source = Draft::read(env, source_path, &source_args, None)?;
    let mut mirror = Draft::read(env, path, args, Some(&source))?;
    check(&mirror, &source).map_err(Failure::failed)?;
    introduce(env, &mut mirror, &source, true)?;
    introduce(env, &mut source, &mirror, false)?;
    let changed = directory::write(&mirror, args.renew)?;
    directory::write(&source, false)?;
    let further = steps::pairing(path, &mirror.choices, source_path, &source.choices);
    let steps = steps::after_writing(path, mirror.last.as_ref(), &mirror.choices, &changed, further);
    Ok(mirror.describe_server_lines(args) + &steps)
}

fn check(mirror: &Draft<'_>, source: &Draft<'_>) -> Result<(), String> {
    let (own, other, shown) = (&mirror.choices, &source.choices, source.path().display());
    if let Some(host) = own.hosts.iter().find(|host| other.hosts.contains(host)) {
        return Err(format!(
            "the host {host} belongs to {shown}: give the mirror its own directory and hosts"
        ));
    }
    for (draft, partner) in [(source, mirror), (mirror, source)] {
        let known = draft.last.as_ref().and_then(|last| last.other_region.as_ref());
        let endpoints = plan::endpoints(&partner.choices);
        let is_partner = |known: &OtherRegion| {
            known.dir == partner.absolute || known.endpoints.iter().any(|it| endpoints.contains(it))
        };
        if let Some(known) = known.filter(|known| !is_partner(known)) {
            let dir = draft.path().display();
            return Err(format!(
                "{dir} is paired with {}: to replace that region, first run `redoubt setup {dir} --mirror-of none`",
                known.dir
            ));
        }
    }
    if (&own.user, &mirror.secrets.password) != (&other.user, &source.secrets.password) {
        return Err(format!(
            "a mirror needs the user and password of {shown}: choose a new directory, and leave out --password-file. If only one \
             region has changed its password, repeat that change in the other"
        ));
    }
    if mirror.secrets.app_password != source.secrets.app_password {
        return Err(format!(
            "{shown} has another password for applications: copy the current clients/password to the other directory"
        ));
    }
    match (&own.sentinel_master, own.plain) == (&other.sentinel_master, other.plain) {
        true => Ok(()),
        false => Err(format!(
            "Sentinel clients could not follow a switch: choose --sentinel-master and --plain as in {shown}"
        )),
    }
}

/// Lets the nodes of `draft` read those of `other`.
fn introduce(env: &Env, draft: &mut Draft<'_>, other: &Draft<'_>, is_source: bool) -> Result<(), Failure> {
    let (authority, ca) = other.authority()?;
    let subject = Subject {
        name: "other-region".to_owned(),
        role: Role::Reader,
        hosts: Vec::new(),
        days: CERTIFICATE_DAYS,
    };
    let signed = CertificateRole::Mirror.sign(env, &authority, &subject, &[])?;
    draft.secrets.remote = [ca, signed.cert, signed.key];
    draft.choices.other_region = Some(OtherRegion {
        dir: other.absolute.clone(),
        endpoints: plan::endpoints(&other.choices),
        cells: other.choices.cells().to_vec(),
        is_source,
    });
    Ok(())
}
