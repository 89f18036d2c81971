//! Reads a caller's name and roles from its certificate.

use std::fmt;
use std::io;
use std::net::IpAddr;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// A certificate lists its roles in the organization (`O`) fields of its subject. An organization is a role if it starts with this prefix.
pub(crate) const PREFIX: &str = "redoubt:";
/// The role of the other region's nodes. It is the reader's role, with the right to read users and parameters.
pub(crate) const MIRROR: &str = "mirror";
/// The role of a front. It may watch the writer and forward clients, but reads no data from the journal.
pub(crate) const FRONT: &str = "front";

/// A caller's rights. An administrator has all rights of a writer, and a writer has all rights of a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Role {
    /// May read the journal.
    Reader,
    /// May read and write the journal. This is the role of a cell, whose replay also makes bases.
    Writer,
    /// May read, write, change the members, and run all other administrative commands.
    Admin,
    /// A journal node. It may read, and make the calls between nodes, which no other role may make.
    Node,
}

impl Role {
    const ALL: [Role; 4] = [Role::Reader, Role::Writer, Role::Admin, Role::Node];

    /// Returns the role's name as certificates spell it.
    pub fn name(self) -> &'static str {
        match self {
            Role::Reader => "reader",
            Role::Writer => "writer",
            Role::Admin => "admin",
            Role::Node => "node",
        }
    }

    /// Returns the value of the organization (`O`) field that grants this role, such as `redoubt:reader`.
    pub fn organization(self) -> String {
        format!("{PREFIX}{}", self.name())
    }

    /// Whether this role includes all rights of `needed`.
    fn covers(self, needed: Role) -> bool {
        match (self, needed) {
            (Role::Node, Role::Reader | Role::Node) => true,
            (Role::Node, _) | (_, Role::Node) => false,
            (held, needed) => held >= needed,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A peer that has presented a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// The certificate's common name.
    pub name: String,
    /// The roles that apply to all journals, and to operations on the nodes as a whole.
    pub roles: Vec<Role>,
    /// The roles that apply to only one journal, each with that journal's name.
    pub limited: Vec<(Role, String)>,
}

impl Caller {
    /// Reads the caller from a certificate in DER.
    ///
    /// # Errors
    /// When the certificate can't be parsed.
    pub fn of(der: &[u8]) -> io::Result<Caller> {
        Caller::parse_with_limit_flag(der).map(|(caller, _)| caller)
    }

    /// Whether a certificate in DER has the role `mirror`, and no other role. Its [`Caller`] is a reader.
    pub fn is_mirror(der: &[u8]) -> bool {
        only_grant(der).is_some_and(|grant| grant.split('@').next() == Some(MIRROR))
    }

    /// Reads a certificate in DER that has the role `front`, and no other role. The result is a reader of the front's journals, so the
    /// caller MUST limit it to the rights of a front. [`Caller::of`] gives such a certificate no role.
    pub fn of_front(der: &[u8]) -> Option<Caller> {
        let (mut caller, grant) = (Caller::of(der).ok()?, only_grant(der)?);
        caller.grant(&format!("{}{}", Role::Reader, grant.strip_prefix(FRONT)?));
        caller.may_in_some(Role::Reader).then_some(caller)
    }

    /// Works like [`Caller::of`], for the first certificate of a PEM file.
    ///
    /// # Errors
    /// When the file holds no certificate.
    pub fn of_pem(pem: &[u8]) -> io::Result<Caller> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem).map_err(io::Error::other)?;
        Caller::of(&pem.contents)
    }

    /// The DNS names and IP addresses for which the first certificate of a PEM file is valid.
    ///
    /// # Errors
    /// When the file holds no certificate.
    pub fn hosts_of_pem(pem: &[u8]) -> io::Result<Vec<String>> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem).map_err(io::Error::other)?;
        let certificate = pem.parse_x509().map_err(io::Error::other)?;
        let extension = certificate.subject_alternative_name().map_err(io::Error::other)?;
        let names = extension.iter().flat_map(|found| &found.value.general_names);
        let hosts = names.filter_map(|name| match *name {
            GeneralName::DNSName(name) => Some(name.to_owned()),
            GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
            GeneralName::IPAddress(ip) => Some(IpAddr::from(<[u8; 16]>::try_from(ip).ok()?).to_string()),
            _ => None,
        });
        Ok(hosts.collect())
    }

    /// Reads the caller from a certificate. Also returns whether the certificate limits any role to certain journals. Such a limit counts
    /// even if the role's name is unknown, as in `redoubt:Reader@carts`.
    fn parse_with_limit_flag(der: &[u8]) -> io::Result<(Caller, bool)> {
        let (_, certificate) = X509Certificate::from_der(der).map_err(io::Error::other)?;
        let subject = certificate.subject();
        let name = subject.iter_common_name().find_map(|name| name.as_str().ok());
        let organizations = subject.iter_organization().filter_map(|name| name.as_str().ok());
        let mut caller = Caller {
            name: name.unwrap_or_default().to_owned(),
            ..Caller::default()
        };
        let mut is_limited = false;
        for grant in organizations.filter_map(|name| name.strip_prefix(PREFIX)) {
            caller.grant(grant);
            is_limited |= grant.contains('@');
        }
        Ok((caller, is_limited))
    }

    /// If the certificate is limited to certain journals, checks that it may read `journal`. A certificate without a limit always passes.
    /// To check the role as well, use [`crate::PortRoles`].
    ///
    /// # Errors
    /// When the certificate is limited to other journals, or can't be parsed. A limited role with a mistyped name gives access to no
    /// journal.
    pub fn check_limit(certificate: Option<&[u8]>, journal: &str) -> io::Result<()> {
        match certificate.map(Caller::parse_with_limit_flag).transpose()? {
            Some((caller, true)) if !caller.may_in(Role::Reader, journal) => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!("{caller}, so it can't use this port of journal {journal}"),
            )),
            _ => Ok(()),
        }
    }

    /// Adds a role that has the form `ROLE` or `ROLE@JOURNAL,JOURNAL`. An older version of Redoubt that does not support limits reads the
    /// second form as an unknown role, and so grants nothing.
    fn grant(&mut self, grant: &str) {
        let role = |name| {
            Role::ALL
                .into_iter()
                .find(|known| known.name() == name)
                .or((name == MIRROR).then_some(Role::Reader))
        };
        let Some((name, journals)) = grant.split_once('@') else {
            return self.roles.extend(role(grant));
        };
        // The node role can't be limited to certain journals, because a node stores every journal.
        if let Some(role) = role(name).filter(|role| *role != Role::Node) {
            let journals = journals
                .split(',')
                .map(|journal| (role, journal.trim().to_owned()));
            self.limited.extend(journals);
        }
    }

    /// Returns all of the caller's roles, including those that are limited to certain journals.
    pub fn all_roles(&self) -> impl Iterator<Item = Role> {
        let limited = self.limited.iter().map(|(role, _)| *role);
        self.roles.iter().copied().chain(limited)
    }

    /// Whether the caller has the rights of `needed` in at least one journal.
    pub fn may_in_some(&self, needed: Role) -> bool {
        self.all_roles().any(|role| role.covers(needed))
    }

    /// Whether the caller has the rights of `needed` in `journal`.
    pub fn may_in(&self, needed: Role, journal: &str) -> bool {
        let mut limited = self.limited.iter();
        self.may(needed) || limited.any(|(role, name)| name == journal && role.covers(needed))
    }

    /// Whether the caller has the rights of `needed` in all journals.
    pub fn may(&self, needed: Role) -> bool {
        self.roles.iter().any(|role| role.covers(needed))
    }
}

/// Returns the certificate's role with its limits, if it has exactly one.
fn only_grant(der: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let organizations = certificate.subject().iter_organization();
    let mut grants = organizations.filter_map(|name| name.as_str().ok()?.strip_prefix(PREFIX));
    grants
        .next()
        .filter(|_| grants.next().is_none())
        .map(str::to_owned)
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limited = self.limited.iter();
        let limited = limited.map(|(role, journal)| format!("{role} of {journal}"));
        let roles: Vec<_> = self.roles.iter().map(Role::to_string).chain(limited).collect();
        write!(f, "the certificate of {:?} has ", self.name)?;
        match &*roles {
            [] => f.write_str("no role"),
            roles => write!(f, "the role {}", roles.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_role_counts_in_its_journals_only() {
        let mut caller = Caller::default();
        for grant in [
            "writer@orders,carts",
            "reader@default",
            "node@orders",
            "root@orders",
        ] {
            caller.grant(grant);
        }
        assert!(caller.may_in(Role::Writer, "carts") && caller.may_in(Role::Reader, "orders"));
        assert!(caller.may_in(Role::Reader, "default") && !caller.may_in(Role::Writer, "default"));
        assert!(!caller.may_in(Role::Reader, "order") && !caller.may(Role::Reader));
        assert!(caller.may_in_some(Role::Writer));
        assert!(!caller.may_in_some(Role::Node) && !caller.may_in_some(Role::Admin));
    }

    #[test]
    fn a_mistyped_limit_opens_no_port() {
        let opens = |organization: &str, journal| {
            let mut subject = rcgen::CertificateParams::default();
            subject
                .distinguished_name
                .push(rcgen::DnType::OrganizationName, organization);
            let certificate = subject.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            Caller::check_limit(Some(certificate.der()), journal).is_ok()
        };
        assert!(opens("redoubt:reader@carts", "carts") && opens("an application", "carts"));
        for organization in [
            "redoubt:reader@carts",
            "redoubt:Reader@carts",
            "redoubt:node@carts",
        ] {
            assert!(!opens(organization, "orders"), "{organization}");
        }
    }

    #[test]
    fn a_role_covers_those_below_it_and_only_nodes_are_nodes() {
        let may = |role, needed| {
            let caller = Caller {
                roles: vec![role],
                ..Caller::default()
            };
            caller.may(needed)
        };
        for (role, allowed) in [
            (Role::Reader, vec![Role::Reader]),
            (Role::Writer, vec![Role::Reader, Role::Writer]),
            (Role::Admin, vec![Role::Reader, Role::Writer, Role::Admin]),
            (Role::Node, vec![Role::Reader, Role::Node]),
        ] {
            for needed in Role::ALL {
                assert_eq!(may(role, needed), allowed.contains(&needed), "{role} {needed}");
            }
        }
        assert!(!Caller::default().may(Role::Reader));
    }
}
