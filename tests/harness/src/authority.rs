//! Issues certificates for a test.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, Issuer, KeyPair};
use redoubt_security::ClusterTls;
use std::path::{Path, PathBuf};

/// A certificate authority that writes its certificates to files.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: PathBuf,
    name: &'static str,
}

impl Authority {
    /// Creates an authority and writes its certificate to `dir`, under `name`.
    pub fn new(dir: &Path, name: &'static str) -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        let issuer = CertifiedIssuer::self_signed(params, key).expect("a certificate");
        std::fs::write(dir.join(format!("{name}.ca")), issuer.pem()).expect("a file");
        Authority {
            issuer,
            dir: dir.to_owned(),
            name,
        }
    }

    /// Returns the path of the authority's own certificate.
    pub fn ca(&self) -> String {
        path(&self.dir.join(format!("{}.ca", self.name)))
    }

    /// Issues a certificate for loopback. Returns the paths of the certificate and its key.
    pub fn sign(&self, owner: &str) -> (String, String) {
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(names).expect("names");
        params.distinguished_name.push(DnType::CommonName, owner);
        let cert = params.signed_by(&key, &self.issuer).expect("a certificate");
        let (cert_file, key_file) = (
            self.dir.join(format!("{owner}.crt")),
            self.dir.join(format!("{owner}.key")),
        );
        std::fs::write(&cert_file, cert.pem()).expect("a file");
        std::fs::write(&key_file, key.serialize_pem()).expect("a file");
        (path(&cert_file), path(&key_file))
    }
}

fn path(file: &Path) -> String {
    file.to_string_lossy().into_owned()
}

/// Signs a certificate for `organization` with the CA that `redoubt certs` wrote to `dir`. `name` is the new certificate's common name.
pub fn sign_with_cluster_ca(dir: &Path, name: Option<&str>, organization: &str) -> ClusterTls {
    let read = |file: &str| std::fs::read_to_string(dir.join(file)).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&read("ca.pem"), KeyPair::from_pem(&read("ca-key.pem")).unwrap());
    let (mut subject, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    if let Some(name) = name {
        subject.distinguished_name.push(DnType::CommonName, name);
    }
    subject
        .distinguished_name
        .push(DnType::OrganizationName, organization);
    let cert = subject.signed_by(&key, &issuer.unwrap()).unwrap();
    let write = |ending: &str, pem: String| {
        let file = dir.join(format!("{organization}.{ending}"));
        std::fs::write(&file, pem).unwrap();
        Some(file)
    };
    ClusterTls {
        cluster_ca: Some(dir.join("ca.pem")),
        cluster_cert: write("crt", cert.pem()),
        cluster_key: write("key", key.serialize_pem()),
    }
}
