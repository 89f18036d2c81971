//! Reads the copy of a host's folder, and checks that it is complete and that its certificates work.

use super::choices::Choices;
use super::host::Host;
use super::passwords::FormerPasswords;
use super::plan::{self, ARCHIVE_ENV, CA, FORMER_PASSWORDS, PASSWORD, Secrets, TOKEN, Texts, Unit};
use crate::args::Journal;
use crate::failure::Failure;
use crate::{archive, certs, connect};
use redoubt_archive::Archive;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_env::files::read_password;
use redoubt_env::net::Net;
use redoubt_env::net::tls::{ClientFiles, Identity, ServerFiles, TlsNet, TlsServer};
use redoubt_security::{Caller, ClusterTls, Role};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(super) const MANIFEST: &str = "setup.json";
/// The folder of each installed certificate, and its role.
pub(super) const CERTIFICATES: [(&str, Role); 3] = [
    ("tls/node", Role::Node),
    (WRITER, Role::Writer),
    (READER, Role::Reader),
];
pub(super) const WRITER: &str = "tls/writer";
pub(super) const READER: &str = "tls/reader";
/// The folder of the `admin` certificate that forms the cluster. It is never installed.
pub(super) const BOOTSTRAP: &str = "bootstrap";

const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);

/// Describes a host's folder.
#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) host: Host,
    /// The path of the administrator's configuration, on the administrator's machine.
    pub(super) admin_config: String,
    pub(super) choices: Choices,
}

/// A complete folder.
pub(super) struct Folder {
    pub(super) path: PathBuf,
    pub(super) manifest: Manifest,
    /// The files to install.
    pub(super) files: Texts,
    pub(super) former_passwords: FormerPasswords,
    /// The archive, if it is in an object store.
    pub(super) store: Option<Archive>,
}

impl Folder {
    pub(super) fn read(env: &Env, path: &Path) -> Result<Folder, Failure> {
        let remedy = "copy the whole folder DIR/HOST that `redoubt setup DIR` wrote, and name that copy";
        let incomplete = |e: Failure| e.with_message(format!("{e}: {remedy}"));
        let read = |name: &str| certs::read(env, &path.join(name)).map_err(incomplete);
        let manifest: Manifest = serde_json::from_str(&read(MANIFEST)?).map_err(|e| {
            Failure::failed(format!(
                "{} describes no host ({e}): {remedy}",
                path.join(MANIFEST).display()
            ))
        })?;
        let choices = &manifest.choices;
        let planned = plan::host_files(choices, &Secrets::default(), &manifest.host);
        let pairs =
            CERTIFICATES.map(|(folder, _)| [format!("{folder}/cert.pem"), format!("{folder}/key.pem")]);
        let mut files = Texts::new();
        for name in planned
            .into_keys()
            .chain(pairs.into_iter().flatten())
            .chain([CA.to_owned()])
        {
            let text = read(&name)?;
            files.insert(name, text);
        }
        for name in [PASSWORD, TOKEN]
            .into_iter()
            .filter(|name| files.contains_key(*name))
        {
            let file = path.join(name);
            let password = read_password(env.files().as_ref(), &file);
            password.map_err(Failure::at("read", &file)).map_err(incomplete)?;
        }
        let former_passwords = FormerPasswords::parse(files.get(FORMER_PASSWORDS).map_or("", String::as_str));
        let former_passwords = former_passwords.map_err(|why| {
            incomplete(Failure::failed(format!(
                "{}: {why}",
                path.join(FORMER_PASSWORDS).display()
            )))
        })?;
        let store = match choices.archive.as_ref().filter(|_| choices.has_object_store()) {
            Some(url) => Some(Archive::at_with(
                url,
                &archive::read_variables(env, &path.join(ARCHIVE_ENV))?,
            )?),
            None => None,
        };
        Ok(Folder {
            path: path.to_owned(),
            manifest,
            files,
            former_passwords,
            store,
        })
    }

    pub(super) fn units(&self) -> &'static [Unit] {
        Unit::of(&self.manifest.choices, &self.manifest.host)
    }

    /// Returns `env` with the certificate in `folder`, for connections to the nodes.
    pub(super) fn towards_nodes(&self, env: &Env, folder: &str) -> Result<Env, Failure> {
        let tls = ClusterTls {
            cluster_ca: Some(self.path.join(CA)),
            ..certs::files_in(&self.path.join(folder))
        };
        tls.towards_nodes(env).map_err(|e| Failure::io("use TLS", &e))
    }

    /// Returns a client of the deployment's nodes, with the certificate in `folder`.
    pub(super) fn client(&self, env: &Env, folder: &str) -> Result<Client, Failure> {
        let nodes = Journal::default_at(plan::endpoints(&self.manifest.choices).into(), None);
        Ok(connect::client(&self.towards_nodes(env, folder)?, nodes))
    }

    /// Checks that a peer would accept the certificate in `folder` as this host's, with `role`.
    pub(super) async fn check_certificate(&self, env: &Env, folder: &str, role: Role) -> Result<(), Failure> {
        let checked = env
            .timeout(HANDSHAKE_DEADLINE, self.shake_hands(env, folder, role))
            .await;
        let flag = if folder == BOOTSTRAP { "" } else { " --renew" };
        checked.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|e| {
            Failure::failed(format!(
                "{} can't be used: {e}. Check this host's clock. Then run `redoubt setup DIR{flag}` on the administrator's machine, \
                 copy the folder again, and repeat this command",
                self.identity(folder).cert.display()
            ))
        })
    }

    /// Shows the certificate to this process on loopback. That checks its key, authority, name, dates and revocation.
    async fn shake_hands(&self, env: &Env, folder: &str, role: Role) -> io::Result<()> {
        let (identity, client_ca) = (self.identity(folder), None);
        let server = TlsServer::new(Arc::clone(env.files()), ServerFiles { identity, client_ca })?;
        let (ca, identity) = (self.path.join(CA), None);
        let (files, name) = (ClientFiles { ca, identity }, Some(self.manifest.host.to_string()));
        let client = TlsNet::new(Arc::clone(env.net()), Arc::clone(env.files()), files, name)?;
        let client = client.demanding(Arc::new(move |certificate| match Caller::of(certificate)? {
            caller if caller.roles.contains(&role) => Ok(()),
            other => Err(io::Error::other(format!("{other}, and needs the role {role}"))),
        }));
        let mut listener = env.net().listen("127.0.0.1:0").await?;
        let address = listener.local_addr();
        let accept = async {
            let (conn, _) = listener.accept().await?;
            server.accept(conn).await
        };
        // The client's error names the fault.
        let (connected, _accepted) = tokio::join!(client.connect(&address), accept);
        connected.map(drop)
    }

    fn identity(&self, folder: &str) -> Identity {
        Identity {
            cert: self.path.join(folder).join("cert.pem"),
            key: self.path.join(folder).join("key.pem"),
        }
    }
}
