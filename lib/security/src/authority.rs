//! Signs the certificates of a cluster's programs with a private CA. It does no I/O.

use crate::Role;
use crate::caller::{FRONT, MIRROR, PREFIX};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use std::io;
use time::{Duration, OffsetDateTime};
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

/// How many days the CA's own certificate is valid. The time is long, because a new CA certificate requires renewing all other
/// certificates.
const AUTHORITY_DAYS: i64 = 20 * 365;
/// How far a certificate is backdated, because a peer's clock may be behind.
const BACKDATED: Duration = Duration::hours(1);

/// The reason that a CA can't be opened or can't sign.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The subject or the key is invalid.
    #[error(transparent)]
    Unusable(#[from] rcgen::Error),
    /// The CA's certificate can't be parsed.
    #[error("the CA's file holds no valid certificate")]
    NoCertificate,
    /// The key does not match the CA's certificate, so no peer would accept its signatures.
    #[error("the CA's key does not match its certificate")]
    OtherKey,
}

/// A certificate and its key, in PEM.
#[derive(Clone)]
pub struct Pem {
    /// The certificate.
    pub cert: String,
    /// The private key.
    pub key: String,
}

/// The subject of a certificate.
#[derive(Clone, Debug)]
pub struct Subject {
    /// Its display name.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// Its host names and IP addresses.
    pub hosts: Vec<String>,
    /// The certificate's validity in days.
    pub days: u32,
}

/// A CA that can sign certificates and revocation lists.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates a CA, and returns its certificate and key.
    ///
    /// # Errors
    /// When no key can be generated.
    pub fn create(name: &str, now: OffsetDateTime) -> Result<Pem, AuthorityError> {
        let mut params = params(name, now, AUTHORITY_DAYS);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        let cert = params.self_signed(&key)?.pem();
        Ok(Pem {
            cert,
            key: key.serialize_pem(),
        })
    }

    /// Opens a CA from its certificate and key.
    ///
    /// # Errors
    /// When either is invalid, or they don't match.
    pub fn open(ca: &Pem) -> Result<Authority, AuthorityError> {
        let key = KeyPair::from_pem(&ca.key)?;
        let (_, pem) = parse_x509_pem(ca.cert.as_bytes()).map_err(|_| AuthorityError::NoCertificate)?;
        let cert = pem.parse_x509().map_err(|_| AuthorityError::NoCertificate)?;
        if *cert.public_key().subject_public_key.data != *key.public_key_raw() {
            return Err(AuthorityError::OtherKey);
        }
        let issuer = Issuer::from_ca_cert_pem(&ca.cert, key)?;
        Ok(Authority { issuer })
    }

    /// Issues a certificate for `subject`, with a new key.
    ///
    /// # Errors
    /// When the subject's hosts are invalid.
    pub fn sign(&self, subject: &Subject, now: OffsetDateTime) -> Result<Pem, AuthorityError> {
        self.sign_limited(subject, &[], now)
    }

    /// Works like [`Authority::sign`], but the certificate grants its role only for the journals in `journals`. If the list is empty, the
    /// role applies to all journals.
    ///
    /// # Errors
    /// When the subject's hosts are invalid.
    pub fn sign_limited(
        &self,
        subject: &Subject,
        journals: &[&str],
        now: OffsetDateTime,
    ) -> Result<Pem, AuthorityError> {
        self.sign_as(subject.role.name(), subject, journals, now)
    }

    /// Works like [`Authority::sign_limited`], for the nodes of another region. The certificate has the role `mirror` instead of the subject's.
    ///
    /// # Errors
    /// When the subject's hosts are invalid.
    pub fn sign_mirror(
        &self,
        subject: &Subject,
        journals: &[&str],
        now: OffsetDateTime,
    ) -> Result<Pem, AuthorityError> {
        self.sign_as(MIRROR, subject, journals, now)
    }

    /// Works like [`Authority::sign_limited`], for a front. The certificate has the role `front` instead of the subject's.
    ///
    /// # Errors
    /// When the subject's hosts are invalid.
    pub fn sign_front(
        &self,
        subject: &Subject,
        journals: &[&str],
        now: OffsetDateTime,
    ) -> Result<Pem, AuthorityError> {
        self.sign_as(FRONT, subject, journals, now)
    }

    fn sign_as(
        &self,
        role: &str,
        subject: &Subject,
        journals: &[&str],
        now: OffsetDateTime,
    ) -> Result<Pem, AuthorityError> {
        let organization = match journals {
            [] => format!("{PREFIX}{role}"),
            some => format!("{PREFIX}{role}@{}", some.join(",")),
        };
        let mut params = params(&subject.name, now, i64::from(subject.days));
        params.subject_alt_names = CertificateParams::new(subject.hosts.clone())?.subject_alt_names;
        params
            .distinguished_name
            .push(DnType::OrganizationName, organization);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ClientAuth,
            ExtendedKeyUsagePurpose::ServerAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let cert = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Pem {
            cert,
            key: key.serialize_pem(),
        })
    }

    /// Signs a revocation list with the first certificate of `pem` as its only entry. A CA file may hold several lists, and all apply.
    ///
    /// # Errors
    /// When `pem` holds no certificate of this authority.
    pub fn revoke(&self, pem: &[u8], now: OffsetDateTime) -> io::Result<String> {
        let missing = || io::Error::other("the file holds no certificate");
        let (_, pem) = parse_x509_pem(pem).map_err(|_| missing())?;
        let certificate = pem.parse_x509().map_err(|_| missing())?;
        let params = CertificateRevocationListParams {
            this_update: now,
            next_update: now + Duration::days(AUTHORITY_DAYS),
            crl_number: now.unix_timestamp().unsigned_abs().into(),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: SerialNumber::from_slice(certificate.raw_serial()),
                revocation_time: now,
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = params.signed_by(&self.issuer).map_err(io::Error::other)?;
        let (_, signed) = CertificateRevocationList::from_der(list.der()).map_err(io::Error::other)?;
        if signed.issuer().as_raw() != certificate.issuer().as_raw() {
            return Err(io::Error::other(format!(
                "the certificate was signed by another CA, namely {}",
                certificate.issuer()
            )));
        }
        if certificate.subject().as_raw() == certificate.issuer().as_raw() {
            return Err(io::Error::other(
                "it is the CA's own certificate; replace the CA instead",
            ));
        }
        list.pem().map_err(io::Error::other)
    }
}

fn params(name: &str, now: OffsetDateTime, days: i64) -> CertificateParams {
    let mut cert_params = CertificateParams::default();
    cert_params.distinguished_name = rcgen::DistinguishedName::new();
    cert_params.distinguished_name.push(DnType::CommonName, name);
    cert_params.not_before = now - BACKDATED;
    cert_params.not_after = now + Duration::days(days);
    cert_params
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Caller;

    #[test]
    fn a_signed_certificate_carries_the_subjects_name_and_role() {
        let now = OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap();
        let ca = Authority::create("a cluster", now).unwrap();
        let subject = Subject {
            name: "cell-a".to_owned(),
            role: Role::Writer,
            hosts: vec!["10.0.0.1".to_owned(), "a.example".to_owned()],
            days: 30,
        };
        // Open it twice, as two runs of a program would.
        for _ in 0..2 {
            let signed = Authority::open(&ca).unwrap().sign(&subject, now).unwrap();
            let (_, pem) = x509_parser::pem::parse_x509_pem(signed.cert.as_bytes()).unwrap();
            let caller = Caller::of(&pem.contents).unwrap();
            assert_eq!((&*caller.name, &*caller.roles), ("cell-a", &[Role::Writer][..]));
        }
        let other = Authority::create("another", now).unwrap();
        let mixed = Pem {
            cert: ca.cert,
            key: other.key,
        };
        assert!(Authority::open(&mixed).is_err());
    }
}
