//! Reads and parses the PEM files of one TLS server or client.

use crate::files::{Files, decode_text, read_small};
use redoubt_types::limits::PEM_BYTES_MAX;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::{Error, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

/// The PEM files with a program's own certificate chain and its key.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate, followed by the intermediate certificates.
    pub cert: PathBuf,
    /// The key.
    pub key: PathBuf,
}

/// The expiry time of a loaded certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// The file that holds the certificate.
    pub file: PathBuf,
    /// The certificate's subject.
    pub subject: String,
    /// The certificate's serial number, in hexadecimal.
    pub serial: String,
    /// Whether the program trusts the certificate as a CA. Otherwise the program shows it to its peers.
    pub is_ca: bool,
    /// The last second at which the certificate is valid, as a Unix timestamp.
    pub unix_seconds: u64,
    /// The first second at which the certificate is valid, as a Unix timestamp.
    pub valid_from_unix_seconds: u64,
}

/// The content of all files, read at one time.
#[derive(PartialEq, Eq)]
pub(super) struct PemFiles {
    /// The certificate chain and its key.
    pub(super) identity: Option<(PemFile, PemFile)>,
    pub(super) ca: Option<PemFile>,
}

impl PemFiles {
    pub(super) fn read(
        files: &dyn Files,
        identity: Option<&Identity>,
        ca: Option<&Path>,
    ) -> io::Result<Self> {
        let read = |path: &Path| PemFile::read(files, path);
        let ca = ca.map(read).transpose()?;
        let identity = match identity {
            Some(own) => Some((read(&own.cert)?, read(&own.key)?)),
            None => None,
        };
        Ok(PemFiles { identity, ca })
    }

    pub(super) fn expiries(&self) -> Vec<Expiry> {
        let own = self.identity.iter().flat_map(|(cert, _)| cert.expiries(false));
        own.chain(self.ca.iter().flat_map(|ca| ca.expiries(true)))
            .collect()
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct PemFile {
    path: PathBuf,
    text: Vec<u8>,
}

impl PemFile {
    fn read(files: &dyn Files, path: &Path) -> io::Result<Self> {
        let text = read_small(files, path, PEM_BYTES_MAX).map_err(|error| file_error(path, error))?;
        // The PEM parser skips a block whose `-----BEGIN` is not at the start of a line. That happens if a user has appended a
        // revocation list to a file that did not end with a line break.
        let text = decode_text(&text).replace("----------BEGIN ", "-----\n-----BEGIN ");
        Ok(PemFile {
            path: path.to_owned(),
            text: text.into_bytes(),
        })
    }

    pub(super) fn key(&self) -> io::Result<PrivateKeyDer<'static>> {
        PrivateKeyDer::from_pem_slice(&self.text).map_err(|error| self.malformed(&error))
    }

    /// Returns the file's certificates. Fails if there are none.
    pub(super) fn certificates(&self) -> io::Result<Vec<CertificateDer<'static>>> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.text).collect();
        match all.map_err(|error| self.malformed(&error))? {
            none if none.is_empty() => Err(self.error("the file holds no certificate")),
            all => Ok(all),
        }
    }

    /// Returns the CAs in the file. An intermediate CA is left out if a revocation list in the same file revokes it.
    pub(super) fn roots(&self) -> io::Result<RootCertStore> {
        let (mut roots, revoked) = (RootCertStore::empty(), self.revoked()?);
        for certificate in self.certificates()? {
            if !revoked.contains(&certificate) {
                roots.add(certificate).map_err(|error| self.error(error))?;
            }
        }
        Ok(roots)
    }

    /// The entries of all revocation lists in a CA file. A list's signature does not matter, because the file itself is trusted.
    pub(super) fn revoked(&self) -> io::Result<RevokedCertificates> {
        let mut revoked = BTreeSet::new();
        for der in CertificateRevocationListDer::pem_slice_iter(&self.text) {
            let der = der.map_err(|error| self.malformed(&error))?;
            let (_, list) = CertificateRevocationList::from_der(&der)
                .map_err(|error| self.error(format!("a revocation list is invalid: {error}")))?;
            let entries = list.iter_revoked_certificates();
            revoked
                .extend(entries.map(|entry| (list.issuer().as_raw().to_vec(), entry.serial().to_bytes_be())));
        }
        Ok(RevokedCertificates(revoked))
    }

    fn expiries(&self, is_ca: bool) -> Vec<Expiry> {
        let expiry = |der: &CertificateDer<'_>| {
            let certificate = parse(der)?;
            Some(Expiry {
                file: self.path.clone(),
                subject: certificate.subject().to_string(),
                serial: certificate.serial.to_str_radix(16),
                is_ca,
                unix_seconds: valid_until(&certificate),
                valid_from_unix_seconds: u64::try_from(certificate.validity().not_before.timestamp())
                    .unwrap_or(0),
            })
        };
        let certificates = self.certificates().unwrap_or_default();
        certificates.iter().filter_map(expiry).collect()
    }

    pub(super) fn error(&self, error: impl ToString) -> io::Error {
        file_error(&self.path, error)
    }

    /// Describes a parse error without quoting the file. The PEM parser's own message would quote the bad line. If a key file has lost its
    /// line breaks, that line contains the whole private key.
    fn malformed(&self, error: &Error) -> io::Error {
        match error {
            Error::MissingSectionEnd { .. } => self.error("the PEM file lacks an -----END line"),
            Error::IllegalSectionStart { .. } => self.error("the PEM file has a bad -----BEGIN line"),
            other => self.error(other),
        }
    }
}

/// Revoked certificates, each as its issuer's name and its serial number.
#[derive(Debug)]
pub(super) struct RevokedCertificates(BTreeSet<(Vec<u8>, Vec<u8>)>);

impl RevokedCertificates {
    /// Whether the certificate is revoked. If the set is not empty, a certificate that can't be parsed counts as revoked too.
    pub(super) fn contains(&self, der: &CertificateDer<'_>) -> bool {
        let is_listed = |certificate: X509Certificate<'_>| {
            let issuer = certificate.issuer().as_raw().to_vec();
            self.0.contains(&(issuer, certificate.serial.to_bytes_be()))
        };
        !self.0.is_empty() && parse(der).is_none_or(is_listed)
    }
}

pub(super) fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    Some(X509Certificate::from_der(der).ok()?.1)
}

/// Returns the certificate's expiry, in seconds since 1970.
pub(super) fn valid_until(certificate: &X509Certificate<'_>) -> u64 {
    u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0)
}

fn file_error(path: &Path, error: impl ToString) -> io::Error {
    io::Error::other(format!("{}: {}", path.display(), error.to_string()))
}
