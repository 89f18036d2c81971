//! Builds the settings of a TLS server or client from its files, and checks a peer's certificate against them.

use super::explain::unsupported_reason;
use super::pem::{Expiry, PemFile, PemFiles, RevokedCertificates};
use super::stream::Peer;
use std::io;
use std::sync::Arc;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    ServerConfig, SignatureScheme,
};

/// The settings that were built from one version of the files.
pub(super) struct LoadedConfig<C> {
    pub(super) config: Arc<C>,
    pub(super) expiries: Vec<Expiry>,
    trust: Trust,
}

enum Trust {
    /// A server that asks for no certificate.
    AnyClient,
    Clients(Arc<ClientVerifier>),
    Servers(Arc<WebPkiServerVerifier>, RevokedCertificates),
}

impl<C> LoadedConfig<C> {
    /// Checks the peer of an established connection.
    ///
    /// A client's certificate must be valid now. For a server's certificate, it is enough that it was valid at the handshake. The reason is
    /// that a server renews its certificate without notifying its clients, so an established connection still has the old certificate. The
    /// expiry of that old certificate must not disconnect the proxy from its server.
    pub(super) fn check(&self, peer: &Peer) -> Result<(), Error> {
        let (leaf, rest) = peer.chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        match (&self.trust, &peer.server_name) {
            (Trust::AnyClient, _) => Ok(()),
            (Trust::Clients(verifier), _) => {
                verifier.verify_client_cert(leaf, rest, UnixTime::now()).map(drop)
            }
            (Trust::Servers(verifier, revoked), name) => {
                let name = name.as_ref().ok_or(Error::UnsupportedNameType)?;
                verifier.verify_server_cert(leaf, rest, name, &[], peer.handshake_time)?;
                refuse_revoked(revoked, &peer.chain)
            }
        }
    }

    /// Runs only those checks of [`LoadedConfig::check`] that a full handshake leaves out.
    pub(super) fn check_after_full_handshake(&self, peer: &Peer) -> Result<(), Error> {
        match &self.trust {
            Trust::Servers(_, revoked) => refuse_revoked(revoked, &peer.chain),
            Trust::AnyClient | Trust::Clients(_) => Ok(()),
        }
    }
}

#[expect(deprecated, reason = "the other provider needs more than a C compiler")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

pub(super) fn server(files: &PemFiles) -> io::Result<LoadedConfig<ServerConfig>> {
    let provider = provider();
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    let (builder, trust) = match &files.ca {
        None => (builder.with_no_client_auth(), Trust::AnyClient),
        Some(ca) => {
            let chains = WebPkiClientVerifier::builder_with_provider(Arc::new(ca.roots()?), provider).build();
            let verifier = Arc::new(ClientVerifier {
                chains: chains.map_err(|error| ca.error(error))?,
                revoked: ca.revoked()?,
            });
            (
                builder.with_client_cert_verifier(verifier.clone()),
                Trust::Clients(verifier),
            )
        }
    };
    let identity = files.identity.as_ref().ok_or(io::ErrorKind::InvalidInput)?;
    Ok(LoadedConfig {
        config: with_identity(identity, |chain, key| builder.with_single_cert(chain, key))?,
        expiries: files.expiries(),
        trust,
    })
}

pub(super) fn grpc_server(files: &PemFiles) -> io::Result<LoadedConfig<ServerConfig>> {
    let mut loaded = server(files)?;
    Arc::make_mut(&mut loaded.config).alpn_protocols = vec![b"h2".to_vec()];
    Ok(loaded)
}

pub(super) fn client(files: &PemFiles) -> io::Result<LoadedConfig<ClientConfig>> {
    let provider = provider();
    let ca = files.ca.as_ref().ok_or(io::ErrorKind::InvalidInput)?;
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(ca.roots()?), Arc::clone(&provider))
        .build()
        .map_err(|error| ca.error(error))?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_webpki_verifier(Arc::clone(&verifier));
    let config = match &files.identity {
        None => Arc::new(builder.with_no_client_auth()),
        Some(identity) => with_identity(identity, |chain, key| builder.with_client_auth_cert(chain, key))?,
    };
    Ok(LoadedConfig {
        config,
        expiries: files.expiries(),
        trust: Trust::Servers(verifier, ca.revoked()?),
    })
}

fn with_identity<C>(
    (cert, key): &(PemFile, PemFile),
    finish: impl FnOnce(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) -> Result<C, Error>,
) -> io::Result<Arc<C>> {
    let (key, chain) = (key.key()?, cert.certificates()?);
    let cause = chain.first().and_then(unsupported_reason);
    let config =
        finish(chain, key).map_err(|error| cert.error(cause.unwrap_or_else(|| error.to_string())))?;
    Ok(Arc::new(config))
}

fn refuse_revoked<'a, 'der: 'a>(
    revoked: &RevokedCertificates,
    chain: impl IntoIterator<Item = &'a CertificateDer<'der>>,
) -> Result<(), Error> {
    match chain.into_iter().any(|certificate| revoked.contains(certificate)) {
        true => Err(CertificateError::Revoked.into()),
        false => Ok(()),
    }
}

/// Refuses a revoked client during the handshake, so that the client learns the reason.
#[derive(Debug)]
struct ClientVerifier {
    chains: Arc<dyn ClientCertVerifier>,
    revoked: RevokedCertificates,
}

impl ClientCertVerifier for ClientVerifier {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if let Some(cause) = unsupported_reason(leaf) {
            return Err(CertificateError::Other(OtherError(Arc::new(io::Error::other(cause)))).into());
        }
        let verified = self.chains.verify_client_cert(leaf, rest, now)?;
        refuse_revoked(&self.revoked, [leaf].into_iter().chain(rest))?;
        Ok(verified)
    }

    /// Also offers P-521, although P-521 certificates are refused. A client with such a certificate then sends it, and the refusal can name
    /// the cause. Otherwise that client would send no certificate.
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.chains.supported_verify_schemes();
        schemes.push(SignatureScheme::ECDSA_NISTP521_SHA512);
        schemes
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains
            .verify_tls13_signature(message, certificate, signature)
    }
}
