//! Extends each error of the TLS library with its cause, and with advice on what the user should do.

use super::pem::parse;
use redoubt_types::Unavailable;
use std::io;
use std::time::{Duration, UNIX_EPOCH};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};
use x509_parser::oid_registry::OID_NIST_EC_P521;
use x509_parser::x509::X509Version;

const VERSION_1: &str = "the certificate is X.509 version 1, and only version 3 is supported; sign it again with an extension: \
     `openssl x509 -req -in REQUEST -CA CA -CAkey CA_KEY -extfile <(echo subjectAltName=DNS:HOST)`";
const NEW_KEY: &str = "`openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256`";

/// Explains why the TLS library can't use this certificate, although OpenSSL accepts it. Returns `None` if no such problem is known.
pub(super) fn unsupported_reason(der: &CertificateDer<'_>) -> Option<String> {
    let certificate = parse(der)?;
    if certificate.version() == X509Version::V1 {
        return Some(VERSION_1.to_owned());
    }
    let curve = certificate.public_key().algorithm.parameters.as_ref()?;
    (curve.as_oid().ok()? == OID_NIST_EC_P521).then(|| {
        format!("the certificate has a P-521 key, which is not supported; sign a certificate for a key made with {NEW_KEY}")
    })
}

/// Replaces the text of a TLS error with the result of [`describe`]. Returns other errors unchanged.
pub(super) fn explain(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(tls) => failure(error.kind(), tls),
        None => error,
    }
}

/// An error of the TLS library, in the words of [`describe`].
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct TlsFailure {
    text: String,
    code: Unavailable,
}

pub(super) fn failure(kind: io::ErrorKind, error: &Error) -> io::Error {
    use CertificateError::{ExpiredContext, NotValidYetContext};
    let code = match error {
        Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }) => {
            Unavailable::PeerCertificateExpired
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => Unavailable::OwnCertificateExpired,
        _ => Unavailable::Tls,
    };
    let text = describe(error);
    io::Error::new(kind, TlsFailure { text, code })
}

/// Returns the code of an error from [`failure`].
pub(crate) fn failure_code(error: &io::Error) -> Option<Unavailable> {
    Some(error.get_ref()?.downcast_ref::<TlsFailure>()?.code)
}

/// Whether `error` is an I/O error that the TLS library has caused.
pub fn is_tls_error(error: &(dyn std::error::Error + 'static)) -> bool {
    let inner = error.downcast_ref().and_then(io::Error::get_ref);
    inner.is_some_and(|inner| inner.is::<TlsFailure>() || inner.is::<Error>())
}

pub(super) fn describe(error: &Error) -> String {
    let advice = match error {
        Error::InvalidCertificate(fault) => match certificate_fault(fault) {
            Some(text) => return format!("invalid peer certificate: {text}"),
            None => return error.to_string(),
        },
        Error::AlertReceived(AlertDescription::CertificateExpired) => format!(
            "by the peer's clock, this program's certificate has expired or is not valid yet; this host's clock shows {}; \
             correct the clocks, or renew the certificate",
            date(UnixTime::now())
        ),
        Error::AlertReceived(AlertDescription::CertificateRevoked) => {
            "the peer's CA file lists this program's certificate as revoked; get a new certificate".to_owned()
        }
        Error::AlertReceived(AlertDescription::HandshakeFailure) => format!(
            "the peer needs a client certificate, or shares no algorithm with this program; if the peer has a P-521 key, \
             give it a key from {NEW_KEY}"
        ),
        _ => return error.to_string(),
    };
    format!("{error}: {advice}")
}

fn certificate_fault(fault: &CertificateError) -> Option<String> {
    Some(match fault {
        CertificateError::ExpiredContext { time, not_after } => format!(
            "certificate expired: it was valid until {}, and this host's clock shows {}; renew the certificate, or correct the clock",
            date(*not_after),
            date(*time)
        ),
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "certificate not valid yet: it is valid from {}, and this host's clock shows {}; correct this clock, \
             or the clock of the host that signed the certificate",
            date(*not_before),
            date(*time)
        ),
        CertificateError::Revoked => {
            "Revoked: the CA file lists it as revoked; give the peer a new certificate".to_owned()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "its CA signs with an algorithm that is not supported, such as P-521 or SHA-1; use a CA whose key is made with {NEW_KEY}"
        ),
        CertificateError::Other(other) => match other.to_string() {
            text if text.contains("UnsupportedCertVersion") => VERSION_1.to_owned(),
            text => text,
        },
        _ => return None,
    })
}

fn date(time: UnixTime) -> String {
    /// The formatter fails after the year 9999.
    const SECONDS_MAX: u64 = 253_402_300_799;
    let time = UNIX_EPOCH + Duration::from_secs(time.as_secs().min(SECONDS_MAX));
    humantime::format_rfc3339_seconds(time).to_string()
}
